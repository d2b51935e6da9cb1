"""Input files for the examples of docs/experiments.md."""

import functools
from pathlib import Path

from benchmarking_page import script
from user_files import clips

UPSCALE = "import torch\n\ndef upscale(frames):\n    return torch.nn.functional.interpolate(frames, scale_factor=4)\n"


def project(folder: Path) -> None:
    """Write the clips, and the script that only the experiment's file names."""
    clips(folder)
    script(folder.parent / "infer.sh")


FILES = {
    "clips": project,
    "calibration": functools.partial(clips, names=("a",)),
    "outputs/theirs": functools.partial(clips, noise=1),
    "my_vsr.py": lambda path: path.write_text(UPSCALE),
}
