"""What the reader of benchmarks/README.md brings."""

import functools
from pathlib import Path

from brought import clips, film


def larger_clips(folder: Path) -> None:
    """Write two videos of the size that the judge of cuts needs."""
    for seed, name in enumerate("ab"):
        film(folder / f"{name}.mkv", 17, 216, 328, seed=seed)


WEIGHTS = ("alexnet", "vgg16", "dists")
FILES = {"clean": functools.partial(clips, count=9), "clips": larger_clips}
