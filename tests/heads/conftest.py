"""Pipelines written once for all tests of the adapters."""

from collections.abc import Callable
from pathlib import Path

import pytest
import torch
from mini_pipelines import frames, pipeline

from oasis.data.video.target import write_clip


@pytest.fixture(scope="session")
def folder_of(tmp_path_factory: pytest.TempPathFactory) -> Callable[[str], Path]:
    """Return a function from a kind to a pipeline's folder, which no test may change."""
    root = tmp_path_factory.mktemp("pipelines")

    def find(kind: str) -> Path:
        return root / kind if (root / kind).is_dir() else pipeline(root / kind, kind)

    return find


@pytest.fixture(scope="session")
def clips(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Two clips that no test may change."""
    folder = tmp_path_factory.mktemp("clips")
    for seed, name in enumerate(("a.mkv", "b.mkv")):
        write_clip(folder / name, frames(9, 32, 48, seed=seed), 25)
    return folder


@pytest.fixture
def no_page(monkeypatch: pytest.MonkeyPatch) -> None:
    """Leave out the figures of `oasis profile`, which take most of the time."""
    monkeypatch.setattr("oasis.heads.profile.page.write_page", lambda folder: [])


@pytest.fixture
def exact(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let diffusers work in float64 throughout: its norms and modulations ask for float32 by `.float()`."""
    monkeypatch.setattr(torch.Tensor, "float", torch.Tensor.double)
