"""Turn a loaded model, or a variant of it, into ONNX graphs: one for whole frames where possible, else parts."""

import contextlib
import functools
import json
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import torch
import torch.nn.functional as F
from jaxtyping import Float
from torch import Tensor, nn

from oasis.core.runs.seeding import seeded
from oasis.errors import UserError, one_line
from oasis.model.spandrel import SpandrelNetwork
from oasis.networks.deploy import export
from oasis.networks.deploy.deployment import OPENVINO, Deployment
from oasis.networks.deploy.export import ExportError, agrees, check_graph, export_graph
from oasis.networks.deploy.parts import Part, export_parts, find_parts
from oasis.networks.inference import convention_of, forward_clip, root_of
from oasis.networks.key_frames import unsuitable_reason
from oasis.networks.reduced.graphs import frame_graph, part_graph
from oasis.networks.stack.capabilities import capabilities_of
from oasis.profiling.recording.recorder import is_external
from oasis.redundancy.inputs.original_model import ALREADY_ONNX, OriginalModel

PROBES = ((3, 37, 45), (2, 70, 35), (2, 32, 96))
"""Frames, height and width. The first is traced, and is odd so that a model's own padding becomes part of the graph.

Heights and widths still differ after rounding up to 32 or 64, as flow pyramids do.
"""
MAX_PARAMETERS = 200_000_000
"""A larger model is not exported: its graphs would be two more copies of its weights."""
_PROPERTY = "oasis.convention"
_FREE_SIZE = {2: "height", 3: "width"}


@dataclass(frozen=True)
class ExportPlan:
    """How the original exports; its variants follow the same plan.

    Attributes:
        whole: Whether one graph upscales a frame.
        parts: Otherwise, the methods that run as graphs.
        modules: The outermost modules that run within the graphs.
        share: The share of the FLOPs that the graphs cover.
        reason: Why there is no graph for a whole frame.
    """

    whole: bool = False
    parts: Sequence[Part] = ()
    modules: Sequence[str] = ()
    share: float = 0.0
    reason: str = ""

    def covers(self, layer: str) -> bool:
        """Return whether a layer runs within a graph, and so can run in int8."""
        return any(not module or f"{layer}.".startswith(f"{module}.") for module in self.modules)

    @classmethod
    def from_json(cls, stored: Mapping[str, Any]) -> "ExportPlan":
        """Rebuild a plan from `dataclasses.asdict`."""
        return cls(**{**stored, "parts": [Part(**part) for part in stored["parts"]]})


def plan_export(network: OriginalModel, model: nn.Module, *, with_parts: bool) -> ExportPlan:
    """Find out how a float model on the CPU exports, by checking its graphs at several sizes and lengths.

    Raises:
        MemoryError: If memory runs out, or `torch.OutOfMemoryError`. That says nothing about the model.
    """
    if any(map(is_external, model.modules())):
        return ExportPlan(reason=ALREADY_ONNX)
    if network.count.stored_parameters > MAX_PARAMETERS:
        return ExportPlan(reason=f"it has more than {MAX_PARAMETERS // 10**6} M parameters")
    if unavailable := export.unavailable_reason():
        return ExportPlan(reason=unavailable)
    try:
        check_graph(export_frame(model), [frame_call(network, model, size) for size in PROBES])
        return ExportPlan(whole=True, modules=[""], share=1.0)
    except (RuntimeError, ValueError) as error:
        export.raise_if_out_of_memory(error)
        reason = one_line(error, 160)
    if not with_parts or not network.count.total:
        return ExportPlan(reason=reason)
    try:
        shares = {name: flops / network.count.total for name, flops in network.flops.items()}
        parts, modules = find_parts(
            root_of(model), shares, _probes(network, model), functools.partial(_environment, model)
        )
        share = min(1.0, sum(shares[name] for name in modules))
        plan = ExportPlan(parts=parts, modules=modules, share=share, reason=reason)
        return plan if parts and _keeps_the_output(network, model, plan) else ExportPlan(reason=reason)
    except (RuntimeError, ValueError) as error:  # the model takes only certain sizes
        export.raise_if_out_of_memory(error)
        return ExportPlan(reason=reason)


def deploy(network: OriginalModel, model: nn.Module, plan: ExportPlan) -> Deployment:
    """Export a variant, with its int8 layers if it has any.

    Raises:
        ExportError: If the variant cannot be traced.
    """
    if plan.whole:
        return Deployment(OPENVINO, [frame_graph(model, export_frame(model))])
    environment = functools.partial(_environment, model)
    parts = export_parts(root_of(model), plan.parts, _probes(network, model), environment)
    return Deployment(OPENVINO, [part_graph(model, part, content) for part, content in parts])


def export_frame(model: nn.Module) -> bytes:
    """Return the graph that upscales one frame: RGB in 0..1 at any size, with a window stacked as channels."""
    window, restore = _frame_function(model)
    example = torch.full((1, 3 * window, *PROBES[0][1:]), 0.5)
    convention = convention_of(model) or {}
    properties = {
        name: convention[name] for name in ("window", "window_target", "window_padding") if name in convention
    }
    metadata = {_PROPERTY: json.dumps({"scale": model.scale, **properties})}
    outputs = {"output": {dim: f"output_{name}" for dim, name in _FREE_SIZE.items()}}
    with seeded(), _environment(model):
        return export_graph(restore, model, [example], {"input": _FREE_SIZE}, outputs, metadata)


def export_clip(model: Any, example: Float[Tensor, "1 t 3 h w"]) -> bytes:
    """Return the graph that upscales clips of exactly the example's length and size, RGB in 0..1."""

    def restore(clip: Tensor) -> Tensor:
        if capabilities_of(model).is_user_code:
            pieces = list(model.upscale_frames(clip[0]))
        elif capabilities_of(model).is_frame_wise:
            pieces = list(map(_frame_function(model)[1], clip.unbind(1)))
        else:  # the network itself takes [-1, 1]
            return (model(clip.transpose(1, 2) * 2 - 1).transpose(1, 2) + 1) / 2
        return (pieces[0] if len(pieces) == 1 else torch.cat(pieces))[None]

    with seeded(), _environment(model):
        return export_graph(
            restore, model, [example], {"input": {}}, {"output": {}}, {_PROPERTY: json.dumps({"scale": model.scale})}
        )


def check_destination(path: Path) -> None:
    """Raise UserError unless a path is a new ONNX file, or one that OASIS exported."""
    if path.suffix.lower() != ".onnx" or path.is_dir():
        raise UserError(f"cannot export to {path}; name a file that ends in .onnx")
    if path.exists() and _PROPERTY.encode() not in path.read_bytes()[-4096:]:  # properties end the file
        raise UserError(f"{path} exists and was not exported by OASIS; name another file")


def frame_call(
    network: OriginalModel, model: nn.Module, size: tuple[int, int, int]
) -> tuple[list[Tensor], list[Tensor]]:
    """Return an input of `export_frame`'s graph, and the output that the model itself gives for it."""
    window, _ = _frame_function(model)
    clip = _probe(network, (window, *size[1:]))
    target = capabilities_of(model).window[0]
    return [(clip.transpose(1, 2).flatten(1, 2) + 1) / 2], [(forward_clip(model, clip)[:, :, target] + 1) / 2]


def _frame_function(model: Any) -> tuple[int, Callable[[Tensor], Tensor]]:
    """Return the frames in a model's window, and the function from them, stacked as channels, to one output frame."""
    if reason := unsuitable_reason(model):
        raise ExportError(reason)
    if not capabilities_of(model).is_user_code:
        white = model.white
        if isinstance(model.network, SpandrelNetwork):
            return 1, functools.partial(_call_spandrel, model.network.call)
        return 1, model.network if white == 1 else lambda image: model.network(image * white) / white
    convention = model.convention
    window = convention.window or 1
    is_plain = convention.channels not in ("y", "bgr") and (convention.pre_upsample or 1) == 1
    if window == 1 or (is_plain and "t" not in (convention.layout or "t")):  # the model takes the stack as it is
        return window, lambda stack: model._restore(stack, 1)
    return window, lambda stack: model._restore(torch.cat(stack.split([3] * window, dim=1)), 1)


def _call_spandrel(descriptor: Any, image: Tensor) -> Tensor:
    """Call a spandrel model. Its own padding branches on the size, so a trace of it would hold for one size only."""
    sizes, rules = image.shape[2:], descriptor.size_requirements
    if rules.multiple_of <= 1 and not rules.square:
        return descriptor._call_fn(descriptor.model, image).clamp(0, 1)
    padded: list[Any] = [torch.as_tensor(side).clamp(min=rules.minimum) for side in sizes]
    padded = [(side + rules.multiple_of - 1) // rules.multiple_of * rules.multiple_of for side in padded]
    padded = [torch.maximum(*padded)] * 2 if rules.square else padded
    for dim, side in enumerate(padded):
        last, positions = sizes[dim] - 1, torch.arange(side)
        image = image.index_select(dim + 2, (last - (positions - last).abs()).clamp(min=0))  # reflects
    output = descriptor._call_fn(descriptor.model, image).clamp(0, 1)
    return output[..., : descriptor.scale * sizes[0], : descriptor.scale * sizes[1]]


def _environment(model: Any) -> contextlib.AbstractContextManager[None]:
    return model.running() if capabilities_of(model).is_user_code else contextlib.nullcontext()


def _probe(network: OriginalModel, size: tuple[int, int, int]) -> Float[Tensor, "1 3 t h w"]:
    """Return a clip of some size, whose frames differ even if the calibration clips have only one."""
    frames, height, width = size
    scene = F.interpolate(network.example[0, :, :1].transpose(0, 1).cpu(), (height, width + frames), mode="bilinear")
    return torch.stack([scene[..., shift : shift + width] for shift in range(frames)], dim=2)


def _probes(network: OriginalModel, model: nn.Module) -> list[Callable[[], Tensor]]:
    return [functools.partial(forward_clip, model, _probe(network, size)) for size in PROBES]


def _keeps_the_output(network: OriginalModel, model: nn.Module, plan: ExportPlan) -> bool:
    """Return whether the parts work together: a graph lacks the side effects of its method."""
    probe = _probes(network, model)[1]  # not the size that was traced
    expected = probe()
    with deploy(network, model, plan).installed(model):
        return agrees(probe(), expected)
