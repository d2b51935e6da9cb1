import dataclasses
import runpy
import socket
from collections.abc import Callable, Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from oasis.data import weights


@pytest.fixture
def folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Return the empty folder of weights, in which any file may stand for the published ones."""
    monkeypatch.setenv("OASIS_WEIGHTS", str(tmp_path))
    for name, weight in weights.WEIGHTS.items():
        instead = weight.instead and dataclasses.replace(weight.instead, sha256=None)
        monkeypatch.setitem(weights.WEIGHTS, name, dataclasses.replace(weight, sha256=None, instead=instead))
    return tmp_path


@pytest.fixture
def recipe(shared: Callable[[str], Path]) -> SimpleNamespace:
    """Return what golden/recipe.py defines: it draws the weights with which others' code made the stored outputs."""
    return SimpleNamespace(**runpy.run_path(str(shared("golden/recipe.py"))))


@pytest.fixture(autouse=True)
def offline(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    """No measure may ask the network for anything, or find in a cache what it would else ask for."""
    attempts: list[Any] = []

    def block(*address: Any, **_: Any) -> None:
        attempts.append(address)
        raise OSError("tests of measures are offline")

    for owner, name in ((socket.socket, "connect"), (socket, "getaddrinfo"), (socket, "create_connection")):
        monkeypatch.setattr(owner, name, block)
    for variable in ("TORCH_HOME", "HF_HOME", "XDG_CACHE_HOME"):
        monkeypatch.setenv(variable, str(tmp_path / "cache"))
    yield
    assert not attempts
