"""Everything that `--model` accepts, behind one calling convention. `loader` is the way in.

`published` has the baselines, `loading` reads research code and file formats, and `reduced` reads the folders that an
analysis saves. `stack` runs a network on video, with `keyframes` if asked to, and `deploy` runs it outside PyTorch.
This module loads a published network by its name.
"""

import importlib
from pathlib import Path
from typing import Any

from oasis.core import files
from oasis.core.files.pth import read_pth
from oasis.data import weights
from oasis.model import spandrel
from oasis.networks.base import SCALE, Bicubic, PublishedNetwork, SingleImage
from oasis.networks.loaded import LoadedModel
from oasis.networks.loading import checkpoints, ncnn
from oasis.networks.published.basicvsr import from_mmagic

BICUBIC = "bicubic"
ONNX_SUFFIX = ".onnx"
NAMES = (BICUBIC, *(name for name, weight in weights.WEIGHTS.items() if weight.network))
"""The names of all published networks. They are the names of their weights, which also tell the training data."""


def build(name: str) -> PublishedNetwork:
    """Build a network that is implemented in this package, with random weights."""
    if name == BICUBIC:
        return SingleImage(name, SCALE, Bicubic())
    return importlib.import_module(f"oasis.networks.published.{weights.WEIGHTS[name].network}").build(name)


def is_onnx(source: str | Path) -> bool:
    """Return whether a source is named like an ONNX file, which `onnx_model.load_onnx` loads."""
    return Path(source).suffix.lower() == ONNX_SUFFIX


def load(source: str) -> LoadedModel:
    """Load a network in `NAMES` with its published weights, or a weights file that spandrel supports.

    Raises:
        weights.MissingWeights: If the weights were not downloaded.
        UserError: If the file has the wrong hash or does not fit the network exactly.
    """
    if source == BICUBIC:
        return LoadedModel(build(source), source, "")
    is_named = source in NAMES
    path = weights.find_weights(source) if is_named else Path(source)
    module = weights.WEIGHTS[source].network if is_named else "spandrel"
    assumed: tuple[str, ...] = ()
    if module == "spandrel":
        chosen, line = checkpoints.find_network(path, spandrel.is_recognised) or (None, "")
        upscaler = spandrel.SpandrelNetwork(path, chosen)
        published: PublishedNetwork = SingleImage(Path(source).stem, upscaler.scale, upscaler)
        assumed = (f"{published.name}: {line}",) if line else ()
    elif module in ("basicvsrpp", "realbasicvsr"):  # MMagic's checkpoints; averaged weights are preferred
        published = build(source)
        checkpoints.load_weights(published.network, path, rename=from_mmagic)
    else:
        published = build(source)
        if path.suffix == ncnn.SUFFIX:
            state: Any = ncnn.read_weights(path, published.network)
        elif module == "realesrgan":  # spandrel names its layers otherwise than the authors' files
            state = spandrel.SpandrelNetwork(path).network.state_dict()
        else:
            state = read_pth(path)
        published.network.load_state_dict(state.get("params", state))  # BasicSR nests them under "params"
    return LoadedModel(published.eval().requires_grad_(False), published.name, files.sha256(path), assumed=assumed)
