"""What the reader of README.md brings."""

from pathlib import Path

UPSCALE = """import torch


def upscale(frames):
    return torch.nn.functional.interpolate(frames, scale_factor=4)
"""


def method(path: Path) -> None:
    path.write_text(UPSCALE)


FILES = {"my_vsr.py": method}
