"""The ONNX files of a reduced folder, and the methods of the model for which they stand in."""

import functools
from collections.abc import Sequence
from typing import Any

from torch import Tensor, nn

from oasis.networks.base import SingleImage
from oasis.networks.deploy.deployment import Graph
from oasis.networks.deploy.parts import Part
from oasis.networks.deploy.runtime import Session
from oasis.networks.inference import root_of

MODEL_FILE, FLOAT_FILE, PARTS_FOLDER = "model.onnx", "model-float.onnx", "parts"


def frame_graph(model: nn.Module, content: bytes) -> Graph:
    """Return the file that upscales a whole frame as what stands in for the model's computation of a frame."""
    if isinstance(model, SingleImage):
        return Graph(MODEL_FILE, content, "network", "forward", functools.partial(_run_on_image, model.white))
    return Graph(MODEL_FILE, content, "", "_restore", _run_on_window)


def part_graph(model: nn.Module, part: Part, content: bytes) -> Graph:
    """Return the file of a part as what stands in for its method."""
    prefix = next(name for name, module in model.named_modules() if module is root_of(model))
    return Graph(f"{PARTS_FOLDER}/{part.name}.onnx", content, f"{prefix}.{part.module}".strip("."), part.method, part)


def _run_on_image(white: float, session: Session, args: Sequence[Any], _: Any) -> Tensor | None:
    return session(args[0] / white)[0].mul_(white) if len(args) == 1 and len(args[0]) == 1 else None


def _run_on_window(session: Session, args: Sequence[Any], _: Any) -> Tensor:
    return session(args[0].flatten(0, 1)[None])[0]
