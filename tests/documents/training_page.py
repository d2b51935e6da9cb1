"""Input files for the examples of docs/training.md."""

from pathlib import Path

from user_files import write_video


def other_videos(folder: Path) -> None:
    """Write a video that is none of those for training."""
    write_video(folder / "held-out.mkv", 2, 168, 168, seed=9)


FILES = {"OTHER": other_videos}
