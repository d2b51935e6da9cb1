"""Load an ``.onnx`` file as a model. It runs on the CPU, in OpenVINO where that is correct."""

import contextlib
import copy
import hashlib
import itertools
import json
import math
from dataclasses import replace
from pathlib import Path
from typing import Any

import onnx
import torch
from torch import Tensor, nn

from oasis.core import files, runs
from oasis.core.runs.seeding import seeded
from oasis.errors import UserError, one_line
from oasis.networks.base import OVERLAP
from oasis.networks.deploy import runtime
from oasis.networks.deploy.deployment import OPENVINO
from oasis.networks.loaded import LoadedModel
from oasis.networks.loading import detection
from oasis.networks.loading.custom import CustomNetwork
from oasis.networks.loading.onnx_graph import GraphCost, OnnxGraph
from oasis.networks.loading.onnx_reference import ReferenceSession, checked
from oasis.networks.loading.sources import with_absolute_paths
from oasis.networks.loading.trial import NoConventionError, trial_clip
from oasis.networks.spec import Convention, ModelSpec, describe
from oasis.score.metric_conventions import RANGES

CONVENTION_KEY = "oasis.convention"
"""The metadata entry in which a file states fields of `Convention`, as JSON."""
_METADATA_DEFAULTS: dict[str, Any] = {"value_range": "0..1", "size_multiple": 1, "min_size": 1}
"""What holds for a file with that entry, unless the entry says otherwise."""
_FLOAT_TYPES = (onnx.TensorProto.FLOAT, onnx.TensorProto.FLOAT16, onnx.TensorProto.DOUBLE)
_TRIAL_SIDE, _MAX_SIDE = 32, 8192


class OnnxModule(nn.Module):
    """An ONNX graph as a module for inference. `oasis.profiling.flops` counts it, also on meta tensors.

    Args:
        model: The serialised graph.
    """

    def __init__(self, model: bytes) -> None:
        super().__init__()
        given = onnx.load_model_from_string(model)
        self.graph = OnnxGraph(given)
        model = model if self.graph.model is given else self.graph.model.SerializeToString()
        self.session: runtime.Session | ReferenceSession = runtime.Session(model)

    def forward(self, *inputs: Tensor) -> list[Tensor]:
        """Run the graph on the CPU, and return its outputs on the device of the first input."""
        if not any(tensor.is_meta for tensor in inputs):
            return [output.to(inputs[0].device) for output in self.session(*inputs)]
        shapes = [shape for shape in self.external_cost(*inputs).output_shapes if shape is not None]
        if len(shapes) < len(self.graph.model.graph.output):
            raise RuntimeError("the output size of the ONNX graph cannot be inferred")
        return [torch.empty(shape, device="meta") for shape in shapes]

    def external_cost(self, *inputs: Tensor) -> GraphCost:
        """Return the cost of one call; the FLOP counter cannot see what runs outside PyTorch."""
        return self.graph.cost([tensor.shape for tensor in inputs])


class OnnxUpscaler(nn.Module):
    """A graph with one input. If the file fixes height or width, frames are padded or split into overlapping tiles.

    Attributes:
        dims: The sizes of the input that the file fixes; None for the free ones.
        spatial_axes: The axes of height and width, counted from the end.
        scale: The scale that was declared; by default the smallest that covers a tile's output.
    """

    def __init__(self, model: bytes, path: Path, scale: int | None = None) -> None:
        super().__init__()
        self.graph, self.path, self.scale = OnnxModule(model), path, scale
        self.input_type, self.dims = _input_type_and_dims(self.graph.graph, path)
        self.spatial_axes = (-3, -2) if self.dims[-1] in (1, 3) else (-2, -1)

    def forward(self, frames: Tensor) -> Tensor:
        """Return the largest output of the graph in float32."""
        if frames.device.type not in ("cpu", "meta"):
            raise _cpu_only(self.path, frames.device)
        fixed = [None if axis - len(self.dims) in self.spatial_axes else size for axis, size in enumerate(self.dims)]
        fits = all(size in (None, actual) for size, actual in zip(fixed, frames.shape, strict=False))
        if frames.ndim != len(self.dims) or not fits:
            raise UserError(f"{self.path} takes {_format_dims(self.dims)}, not {_format_dims(frames.shape)}")
        frames = frames.round() if self.input_type == onnx.TensorProto.UINT8 else frames
        return self._run_tiled(frames, self.spatial_axes)

    def _run_tiled(self, frames: Tensor, axes: tuple[int, ...]) -> Tensor:
        if not axes:
            return self._run(frames)
        axis, tile, length = axes[0], self.dims[axes[0]], frames.shape[axes[0]]
        if tile is None or tile == length:
            return self._run_tiled(frames, axes[1:])

        def run_tile(start: int) -> Tensor:
            indices = torch.arange(start, start + tile).clamp(max=length - 1)
            return self._run_tiled(frames.index_select(axis, indices), axes[1:])

        output = run_tile(0)
        scale = self.scale or math.ceil(output.shape[axis] / tile)
        lost = scale * tile - output.shape[axis]
        border = math.ceil(lost / scale)
        if not 0 <= border < min(tile, length):
            raise UserError(f"{self.path} maps {tile} pixels to {output.shape[axis]}, and cannot upscale {length}")
        pieces = []
        for start, first, stop in _tile_spans(length - border, tile - border):
            output = run_tile(start) if start else output
            end = scale * length - lost if stop == length - border else scale * stop
            pieces.append(output.narrow(axis, scale * (first - start), end - scale * first))
        return torch.cat(pieces, dim=axis)

    def _run(self, frames: Tensor) -> Tensor:
        try:
            return max(self.graph(frames), key=Tensor.numel).float()
        except runtime.GraphError as error:
            raise UserError(f"{self.path} failed on an input of {_format_dims(frames.shape)}: {error}") from error


def load_onnx(
    spec: ModelSpec, device: str | torch.device = "cpu", dtype: str | None = None, name: str | None = None
) -> LoadedModel:
    """Load an ONNX file, and find out how it is called.

    The options in `spec` come first, then the file's metadata, then the shape of its input, then a short trial.

    Args:
        spec: The path of the file, and any declared fields of the calling convention.
        device: Must be the CPU.
        dtype: Must be None or ``"float32"``.
        name: The name for messages and tables; by default that of the file.

    Returns:
        The model, with its complete calling convention in `spec`.

    Raises:
        UserError: If the file is damaged, or if it is not an upscaler with one input.
        FileNotFoundError: If there is no such file.
    """
    path = files.existing_path(spec.source)
    _check_options(spec, torch.device(device), dtype)
    content, stored = _read(path)
    declared = replace(stored, **spec.declared())
    upscaler = OnnxUpscaler(content, path, declared.scale and declared.scale // (declared.pre_upsample or 1))
    model = CustomNetwork(name or path.stem, upscaler, _with_input_shape(declared, upscaler)).eval()
    runs_in, problems = _choose_runtime(model, path)
    upscaler.graph.session = copy.copy(upscaler.graph.session)  # forgets the sizes of the trial
    tiles, outputs = [upscaler.dims[axis] for axis in upscaler.spatial_axes], upscaler.graph.graph.model.graph.output
    how = f", in tiles of its fixed size {_format_dims(tiles)}" if any(tiles) else ""
    which = f", the first of the largest of its {len(outputs)} outputs (assumed)" if len(outputs) > 1 else ""
    line = f"{model.name}: {describe(model.convention, declared)}{which}; runs on the CPU in {runs_in}{how}"
    convention = model.convention.declared()
    return LoadedModel(
        model,
        model.name,
        hashlib.sha256(content).hexdigest(),
        spec=with_absolute_paths(replace(spec, **convention)),
        assumed=(line, *(f"warning: {problem}" for problem in problems)),
        code_sha256=runs.hash_of_values(convention=convention | ({} if runs_in == OPENVINO else {"runtime": runs_in})),
    )


def _choose_runtime(model: CustomNetwork, path: Path) -> tuple[str, list[str]]:
    """Complete the convention, and choose a session that is correct; return its name, and warnings."""
    upscaler: Any = model.network
    graph, noise, reason = upscaler.graph, _trial_input(upscaler, model.convention), ""
    try:
        graph(noise)
    except runtime.GraphError:
        with contextlib.suppress(runtime.GraphError):  # the size may be the cause
            graph.session, reason = checked(graph.session, noise)
    problems = _detect(model, path)
    try:
        if not reason:
            graph.session, reason = checked(graph.session, _probe(model))
    except runtime.GraphError as error:
        problems.append(f"{path} could not be checked against a second implementation: {error}")
    if not reason:
        return OPENVINO, problems
    is_reference = isinstance(graph.session, ReferenceSession)
    name = "ONNX's reference implementation" if is_reference else f"{OPENVINO} without int8 kernels"
    return name, [*problems, f"{model.name} runs in {name}, which is slower, because {reason}"]


def _probe(model: CustomNetwork) -> Tensor:
    """Return what the graph gets for a small clip with fine grain, in which every filter shows."""
    upscaler: Any = model.network
    convention, inputs = model.convention, list[Tensor]()
    frames = convention.window or (convention.padded_length(2) if convention.takes_clips else 1)
    clip = trial_clip(frames, *[convention.network_side(_TRIAL_SIDE + 2 * convention.margin)] * 2)
    with seeded(), upscaler.graph.register_forward_pre_hook(lambda _, arguments: inputs.extend(arguments)):
        model.call(torch.lerp(clip, torch.rand_like(clip), 0.2))
    return inputs[0]


def _check_options(spec: ModelSpec, device: torch.device, dtype: str | None) -> None:
    if device.type != "cpu":
        raise _cpu_only(spec.source, device)
    if spec.weights is not None:
        raise UserError(f"--weights does not apply to {spec.source}, which contains its weights; leave it out")
    if dtype not in (None, "float32"):
        raise UserError(f"--dtype {dtype} cannot convert the ONNX file {spec.source}; leave it out")
    if reason := runtime.unavailable_reason():
        raise UserError(f"{spec.source} cannot run: {reason}; reinstall the package openvino")


def _cpu_only(path: Path | str, device: torch.device) -> UserError:
    return UserError(f"{path}: OASIS runs ONNX files on the CPU only, but the device is {device}; pass --device cpu")


def _read(path: Path) -> tuple[bytes, Convention]:
    """Return the model with any external weights inside it, and the convention that its metadata states."""
    try:
        model = onnx.load(path, format="protobuf")  # accepts external weights only from the file's own folder
        content = model.SerializeToString()
    except (PermissionError, MemoryError):
        raise
    except Exception as error:  # protobuf and onnx have errors of their own
        reason = one_line(error, 200)
        raise UserError(
            f"{path} cannot be read as an ONNX model ({reason}); check that the file is complete, and that any file "
            "of external weights lies beside it"
        ) from error
    if not (model.graph.node and model.graph.output and model.opset_import):
        raise UserError(f"{path} contains no complete ONNX graph; check that the file is complete")
    text = next((entry.value for entry in model.metadata_props if entry.key == CONVENTION_KEY), None)
    if text is None:
        return content, Convention()
    try:
        stated = {key: value for key, value in json.loads(text).items() if value is not None}
        convention = Convention(**(_METADATA_DEFAULTS | stated))
        if convention.network_side(1 + 2 * convention.margin) * (convention.pre_upsample or 1) > _MAX_SIDE:
            raise UserError(f"its smallest input would exceed {_MAX_SIDE} pixels")
    except (AttributeError, TypeError, ValueError) as error:
        raise UserError(f"{path}: the metadata {CONVENTION_KEY} is invalid ({error}); export the file again") from error
    return content, convention


def _input_type_and_dims(graph: OnnxGraph, path: Path) -> tuple[int, tuple[int | None, ...]]:
    """Return the element type and the sizes of the graph's only input, or raise UserError if it cannot be frames."""
    if len(graph.inputs) != 1:
        names = ", ".join(repr(value.name) for value in graph.inputs) or "none"
        raise UserError(
            f"{path} has {len(graph.inputs)} inputs ({names}); export it with one input for the frames, or call it "
            "from a function and pass that as file.py:name"
        )
    input_type = graph.inputs[0].type.tensor_type
    dims = tuple(dim.dim_value if dim.dim_value > 0 else None for dim in input_type.shape.dim)
    if len(dims) not in (4, 5) or dims[0] not in (None, 1) or max(size or 0 for size in dims) > _MAX_SIDE:
        raise UserError(
            f"{path} takes an input of shape {_format_dims(dims) or '()'}; an upscaler takes 1 x channels x height x "
            "width, or 1 x frames x channels x height x width"
        )
    if input_type.elem_type not in (*_FLOAT_TYPES, onnx.TensorProto.UINT8):
        type_name = onnx.TensorProto.DataType.Name(input_type.elem_type).lower()
        raise UserError(f"{path} takes an input of type {type_name}; export it for float32, float16 or uint8")
    return input_type.elem_type, dims


def _with_input_shape(declared: Convention, upscaler: OnnxUpscaler) -> Convention:
    """Add what the shape and type of the input tell to the fields that were declared."""
    dims, is_channels_last = upscaler.dims, upscaler.spatial_axes == (-3, -2)
    implied: dict[str, Any] = {"stateful": False}
    if upscaler.input_type == onnx.TensorProto.UINT8:
        implied["value_range"] = "0..255"
    if len(dims) == 4:
        implied["layout"] = "bhwc" if is_channels_last else "bchw"
        channels = dims[3 if is_channels_last else 1] or 3
        is_luma = declared.channels == "y" or channels % 3 != 0
        window = channels if is_luma else channels // 3
        implied |= {"channels": "y" if is_luma else None, "window": window if window > 1 else None}
    elif is_channels_last:
        implied["layout"] = "bthwc"
    return Convention(**(implied | declared.declared()))


def _detect(model: CustomNetwork, path: Path) -> list[str]:
    """Complete the convention by trial, and return warnings."""
    upscaler: Any = model.network
    declared = model.convention
    if declared.is_complete:
        side = declared.padded_side(_TRIAL_SIDE)
        model(torch.zeros(1, 3, 1, side, side))
        return []
    if len(upscaler.dims) == 5 and not declared.min_frames:  # a fixed length is that of a window or of a clip
        lengths = [size for size in upscaler.dims[1 : upscaler.spatial_axes[0]] if size and size > 3]
        model.convention = replace(declared, min_frames=max(lengths, default=None))
    try:
        problems = detection.detect(model)
    except NoConventionError as error:
        raise UserError(
            f"{path} does not upscale a trial clip: {_describe_trial(upscaler, declared)}. It must return RGB or luma "
            "frames at an integer scale; if it needs certain sizes, declare them with --size-multiple or --min-size"
        ) from error
    if model.convention.window:
        model.convention = replace(model.convention, min_frames=declared.min_frames)
    return problems


def _trial_input(upscaler: OnnxUpscaler, declared: Convention) -> Tensor:
    """Return noise of the shape that the file asks for."""
    shape = [1, *(size or 3 for size in upscaler.dims[1:])]
    for axis in upscaler.spatial_axes:
        shape[axis] = upscaler.dims[axis] or declared.network_side(2 * _TRIAL_SIDE)
    with seeded():
        return torch.rand(shape) * RANGES[declared.value_range or "0..1"][1]


def _describe_trial(upscaler: OnnxUpscaler, declared: Convention) -> str:
    """Return what the graph does with `_trial_input`."""
    noise = _trial_input(upscaler, declared)
    try:
        outputs = upscaler.graph(noise)
    except runtime.GraphError as error:
        return str(error)
    return f"it maps {_format_dims(noise.shape)} to {' and '.join(_format_dims(output.shape) for output in outputs)}"


def _tile_spans(length: int, tile: int) -> list[tuple[int, int, int]]:
    """Return the start of each tile along an axis, and the first and the end of the pixels that are taken from it."""
    margin = min(OVERLAP, tile // 4)
    starts = [*range(0, length - tile, tile - 2 * margin), max(length - tile, 0)]
    seams = [(start + tile + following) // 2 for start, following in itertools.pairwise(starts)]
    return list(zip(starts, [0, *seams], [*seams, length], strict=True))


def _format_dims(dims: Any) -> str:
    return "x".join(str(size or "?") for size in dims)
