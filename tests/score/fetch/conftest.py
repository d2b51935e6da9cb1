import dataclasses
import hashlib
import threading
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from local_server import TOY, Server

from oasis.data import weights


@pytest.fixture
def server() -> Iterator[Server]:
    with Server() as running:
        thread = threading.Thread(target=running.serve_forever, kwargs={"poll_interval": 0.01})
        thread.start()
        yield running
        running.shutdown()
        thread.join()


@pytest.fixture
def hub(server: Server, monkeypatch: pytest.MonkeyPatch) -> None:
    """Make the server the Hugging Face Hub, as `HF_ENDPOINT` does before the import of its client."""
    from huggingface_hub import constants

    template = constants.HUGGINGFACE_CO_URL_TEMPLATE.replace(constants.ENDPOINT, server.address)
    monkeypatch.setattr(constants, "HUGGINGFACE_CO_URL_TEMPLATE", template)
    monkeypatch.setattr(constants, "ENDPOINT", server.address)
    monkeypatch.setattr(constants, "HF_HUB_OFFLINE", False)
    monkeypatch.setenv("HF_TOKEN", "hf_madeup")


@pytest.fixture
def folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Return the empty folder of weights."""
    monkeypatch.setenv("OASIS_WEIGHTS", str(tmp_path / "weights"))
    monkeypatch.delenv("OASIS_MIRROR", raising=False)
    return tmp_path / "weights"


@pytest.fixture
def toy(folder: Path, server: Server, monkeypatch: pytest.MonkeyPatch) -> weights.Weight:
    """Return weights that the server has."""
    server.files["/toy.pth"] = TOY
    weight = weights.Weight(
        name="toy",
        file="toy.pth",
        sha256=hashlib.sha256(TOY).hexdigest(),
        sources=(f"{server.address}/toy.pth",),
        licence="a licence, non-commercial",
        what="toy",
    )
    monkeypatch.setitem(weights.WEIGHTS, "toy", weight)
    return weight


@pytest.fixture
def publish(toy: weights.Weight, monkeypatch: pytest.MonkeyPatch) -> Callable[..., None]:
    """Return a function that changes what is known of these weights, such as their sources."""
    return lambda **changes: monkeypatch.setitem(weights.WEIGHTS, "toy", dataclasses.replace(toy, **changes))
