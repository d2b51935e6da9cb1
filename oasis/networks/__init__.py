"""Published networks to compare with; what `oasis upscale --model` takes beside models of our own.

Each has a module, whose `build` makes it, and a card of the same name (.yaml), which says where its weights come from;
those in spandrel.yaml are built by that package.
"""

import importlib
from pathlib import Path
from typing import Any, NamedTuple

from oasis import files
from oasis.data import weights
from oasis.files.pth import read_pth
from oasis.model import spandrel
from oasis.networks import ncnn
from oasis.networks.base import SCALE, Bicubic, PublishedNetwork, SingleImage


class LoadedPublishedNetwork(NamedTuple):
    """A published network with the SHA-256 of its weights; "" where it has none."""

    model: PublishedNetwork
    weights_sha256: str
    trained: bool = True


BICUBIC = "bicubic"
NAMES = (BICUBIC, *(name for name, weight in weights.WEIGHTS.items() if weight.network))
"""Networks by the names of their weights, which also say what they were trained on."""


def build(name: str) -> PublishedNetwork:
    """Return a network that has a module here as that makes it, with random weights."""
    if name == BICUBIC:
        return SingleImage(name, SCALE, Bicubic())
    return importlib.import_module(f"oasis.networks.{weights.WEIGHTS[name].network}").build(name)


def is_published(source: str) -> bool:
    """Return whether `load` takes a source: a name of NAMES, or a file that weights lie in."""
    return source in NAMES or Path(source).suffix.lower() in spandrel.SUFFIXES


def load(source: str) -> LoadedPublishedNetwork:
    """Return a network of NAMES with its published weights, or that of a file that spandrel knows.

    Every tensor must fit. `weights.MissingWeights` if weights are not on this machine, ValueError if they are others.
    """
    if source == BICUBIC:
        return LoadedPublishedNetwork(build(source), "")
    named = source in NAMES
    path = weights.find_weights(source) if named else Path(source)
    module = weights.WEIGHTS[source].network if named else "spandrel"
    if module == "spandrel":
        upscaler = spandrel.SpandrelNetwork(path)
        published: PublishedNetwork = SingleImage(Path(source).stem, upscaler.scale, upscaler)
    else:
        published = build(source)
        if path.suffix == ncnn.SUFFIX:
            state: Any = ncnn.read_weights(path, published.network)
        elif module == "realesrgan":  # spandrel names its layers otherwise than the authors' files
            state = spandrel.SpandrelNetwork(path).network.state_dict()
        else:
            state = read_pth(path)
        published.network.load_state_dict(state.get("params", state))  # BasicSR's files name what they hold
    return LoadedPublishedNetwork(published.eval().requires_grad_(False), files.sha256(path))
