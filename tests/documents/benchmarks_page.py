"""Input files for the examples of benchmarks/README.md."""

from pathlib import Path

from user_files import film


def larger_clips(folder: Path) -> None:
    """Write two videos of the size that the judge of cuts needs."""
    for seed, name in enumerate("ab"):
        film(folder / f"{name}.mkv", 17, 216, 328, seed=seed)


FILES = {"clips": larger_clips}
