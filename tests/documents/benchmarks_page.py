"""Input files for the examples of benchmarks/README.md."""

from pathlib import Path

from user_files import write_video


def larger_clips(folder: Path) -> None:
    """Write two videos of the size that the judge of cuts needs."""
    for seed, name in enumerate("ab"):
        write_video(folder / f"{name}.mkv", 17, 216, 328, seed=seed)


FILES = {"clips": larger_clips}
