from pathlib import Path

import numpy as np
import pytest
from PIL import Image, ImageFilter
from skimage import data

METHODS = """
import torch.nn.functional as F

def linear(x):
    return F.interpolate(x, scale_factor=4, mode="bilinear")
"""


@pytest.fixture
def project(tmp_path, monkeypatch):
    """Work in a project with two clips, the blurred outputs of three methods, and some code."""
    root = tmp_path / "project"
    for clip, top in (("a", 0), ("011", 200)):
        for index in range(2):
            frame = Image.fromarray(np.ascontiguousarray(data.astronaut()[top : top + 64, index : index + 64]))
            for name, radius in (("clips", 0), ("sharp", 0.6), ("soft", 1.0), ("blurry", 1.5)):
                (root / name / clip).mkdir(parents=True, exist_ok=True)
                frame.filter(ImageFilter.GaussianBlur(radius)).save(root / name / clip / f"{index:08}.png")
    monkeypatch.chdir(root)
    Path("mine.py").write_text(METHODS)
    return root
