"""Adapt a user's module or function, whatever its calling convention, to the interface of the built-in networks."""

import contextlib
import functools
import itertools
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from typing import Any

import numpy as np
import torch
import torch.nn.functional as F
from jaxtyping import Float
from PIL import Image
from torch import Tensor, nn

from oasis.core.luma import BT601_LIMITED
from oasis.core.observer import cuda_calls
from oasis.core.runs.sections import section
from oasis.core.runs.seeding import seeded
from oasis.core.runs.user_code import SHARED_STATE, ImportScope
from oasis.errors import UserError
from oasis.model.tiling import Tiling
from oasis.networks import cells, traits
from oasis.networks.base import PublishedNetwork
from oasis.networks.loading import align_corners, border, gradient_checkpointing
from oasis.networks.spec import Convention
from oasis.networks.stack.capabilities import Capabilities, SlidingWindow
from oasis.networks.stack.chunking import sliding_windows
from oasis.networks.stack.interface import twice
from oasis.networks.state import preserved_state
from oasis.score.metric_conventions import RANGES

CHUNK_FRAMES = 33
"""Frames that `oasis upscale` passes to a video model at a time, unless --tile says otherwise."""
NETWORK = "network"
"""The section in which the user's code runs, without our conversion of its input and its output."""
_LUMA: list[float] = BT601_LIMITED.tolist()
_mid_clip: set[int] = set()
"""The `id` of each stateful module or function that is between two outputs of a clip."""


class FunctionModule(nn.Module):
    """A plain callable as a module without parameters. `reload` returns a fresh instance of the callable."""

    def __init__(self, function: Callable[..., Any], reload: Callable[[], Callable[..., Any]] | None = None) -> None:
        super().__init__()
        self.owner = lambda: function  # deep copies share a lambda, so the callable is never copied
        self.reload = reload

    def forward(self, *inputs: Any) -> Any:
        """Call the function."""
        return self.owner()(*inputs)

    @contextlib.contextmanager
    def temporary_state(self) -> Iterator[None]:
        """Discard the state that the callable accumulates in a block, as far as that is possible."""
        owner = self.owner()
        try:
            with preserved_state(owner):
                yield
        finally:
            if self.reload is not None:
                fresh = self.reload()
                self.owner = lambda: fresh
            elif callable(reset := getattr(owner, "reset", None)):
                reset()


class CustomNetwork(PublishedNetwork):
    """A user's model behind the common call: ``(1, 3, t, h, w)`` RGB in [-1, 1], of any length and size.

    Attributes:
        network: The wrapped module.
        convention: How `network` is called.
        method: The method of `network` that is called instead of ``forward``, if any.
        scope: The imports that the user's code needs while it runs.
    """

    def __init__(
        self, name: str, network: nn.Module, convention: Convention, method: str = "", scope: ImportScope | None = None
    ) -> None:
        super().__init__(name, convention.scale or 1, network)
        self.convention, self.method, self.scope = convention, method, scope or ImportScope()

    @property
    def capabilities(self) -> Capabilities:
        """What follows from the convention."""
        convention = self.convention
        target = convention.target_index
        if convention.stateful or convention.cell:
            context = "recurrent"
        else:
            context = "clip" if convention.takes_clips else "window" if convention.window else "none"
        return self._declare(
            context=context,
            window=(target, (convention.window or 1) - 1 - target),
            max_frames=convention.max_frames if convention.takes_clips and not self._is_plain_cell else 1,
            is_user_code=True,
            sliding_window=SlidingWindow(self._windows, self.upscale_window) if context == "window" else None,
            upscale_lazily=None if context == "none" else self.upscale_lazily,
            carries_state=lambda: bool(convention.cell) or traits.carries_state(self),
        )

    def forward(self, lq: Float[Tensor, "1 3 t h w"]) -> Float[Tensor, "1 3 t y x"]:
        """Upscale a clip."""
        if (clip := self._on_key_frames(lq)) is not None:
            return clip
        with self.running():
            pieces = [_from_unit(piece, lq) for piece in self.upscale_frames(self._to_unit(lq[0].transpose(0, 1)))]
        return (pieces[0] if len(pieces) == 1 else torch.cat(pieces)).transpose(0, 1)[None]

    def pieces(self, lq: Float[Tensor, "1 3 t h w"]) -> Iterator[Float[Tensor, "3 y x"]]:
        """Yield the frames of each call of the user's model."""
        return self.upscale_lazily(lq[0].unbind(1))

    def upscale_window(self, window: Sequence[Float[Tensor, "3 h w"]]) -> Float[Tensor, "3 y x"]:
        """Return the output for one window of frames in [-1, 1]."""
        with self.environment():
            return _from_unit(self._restore(self._to_unit(torch.stack(list(window))), 1)[0], window[0])

    def upscale_lazily(self, frames: Iterable[Float[Tensor, "3 h w"]]) -> Iterator[Float[Tensor, "3 y x"]]:
        """Yield what `forward` gives for a clip in [-1, 1], and hold only the frames of one call of the user's model.

        A stateful model cannot start another clip until the iterator is exhausted or closed.
        """
        if not self.convention.takes_clips:
            outputs: Iterator[Tensor] = map(self.upscale_window, self._windows(frames))
        else:
            outputs = self._cell_outputs(frames) if self._is_plain_cell else self._clip_outputs(iter(frames))
        with self._fresh_state(), contextlib.ExitStack() as stack:
            if self.convention.stateful:
                _mid_clip.add(self._state_id)
                stack.callback(_mid_clip.remove, self._state_id)
            yield from outputs

    def _windows(self, frames: Iterable[Tensor]) -> Iterator[list[Tensor]]:
        reach = (self.convention.window or 1) - 1  # padding may take frames from beyond the other end of a window
        return sliding_windows(frames, reach, functools.partial(window_indices, convention=self.convention))

    def _clip_outputs(self, frames: Iterator[Tensor]) -> Iterator[Tensor]:
        while chunk := list(itertools.islice(frames, self._chunk_length)):
            padded = self._padded_in_time(self._to_unit(torch.stack(chunk)))
            with self.environment():
                output = self._raw_output(padded, len(padded))
            for number, frame in enumerate(chunk):  # converting all at once would copy the largest tensor
                yield _from_unit(self._to_rgb(output[number, None], padded[number, None])[0], frame)
            del output

    def _cell_outputs(self, frames: Iterable[Tensor]) -> Iterator[Tensor]:
        frames, ahead = twice(frames)
        inputs = (self._to_input(self._padded_in_space(self._to_unit(frame[None])))[0] for frame in ahead)
        outputs = _run_cell(self.environment()(self._step), inputs, self.convention)
        for frame, output in zip(frames, outputs, strict=True):
            unit = self._to_unit(frame[None])
            checked = self._checked(output, output, self._padded_in_space(unit), 1)
            yield _from_unit(self._to_rgb(checked, unit)[0], frame)

    @property
    def _is_plain_cell(self) -> bool:
        """Whether it is a cell whose clips are neither split nor padded."""
        convention = self.convention
        takes_any_length = all(convention.padded_length(length) == length for length in (1, 2))
        return bool(convention.cell) and takes_any_length and not convention.max_frames

    @property
    def _chunk_length(self) -> int | None:
        """The most frames that are within `max_frames` after padding."""
        if (limit := self.convention.max_frames) is None:
            return None
        return next(length for length in range(limit, 0, -1) if self.convention.padded_length(length) <= limit)

    @property
    def _state_id(self) -> int:
        return id(self.network.owner() if isinstance(self.network, FunctionModule) else self.network)

    def _to_unit(self, frames: Float[Tensor, "t 3 h w"]) -> Float[Tensor, "t 3 h w"]:
        frames = (frames.to(torch.promote_types(frames.dtype, torch.float32)) + 1) / 2
        return frames if frames.dtype in (self.dtype, torch.float32) else frames.float()

    def isolated(self) -> Any:
        """A stateful model is reset after every clip anyway."""
        return seeded() if self.convention.stateful else super().isolated()

    @contextlib.contextmanager
    def running(self) -> Iterator[None]:
        """Provide the user's imports for one clip, and reset a stateful model afterwards."""
        with self._fresh_state(), self.environment():
            yield

    @contextlib.contextmanager
    def _fresh_state(self) -> Iterator[None]:
        if not self.convention.stateful:
            yield
            return
        network = self.network
        with SHARED_STATE:  # threads take turns
            if self._state_id in _mid_clip:
                raise UserError(
                    f"{self.name} keeps its state in itself, and is still upscaling another clip; finish or close "
                    "that stream first, or load a second instance of the model"
                )
            with network.temporary_state() if isinstance(network, FunctionModule) else preserved_state(network):
                yield

    @contextlib.contextmanager
    def environment(self) -> Iterator[None]:
        """Provide the user's imports and device for a call into their code, without gradient checkpointing."""
        with contextlib.ExitStack() as stack:
            if not torch.compiler.is_compiling():
                stack.enter_context(self.scope.entered())
                if not self.training:
                    stack.enter_context(gradient_checkpointing.disabled())
            if self.convention.redirect_cuda and self.device.type != "cuda":
                stack.enter_context(cuda_calls.redirected(self.device))
            if self.convention.align_corners:
                stack.enter_context(align_corners.AlignedCorners())
            yield

    def upscale_frames(self, frames: Float[Tensor, "t 3 h w"]) -> Iterator[Float[Tensor, "_ 3 y x"]]:
        """Yield the upscaled clip piece by piece, RGB in 0..1 and not clamped. Call this inside `running`."""
        convention = self.convention
        if not convention.takes_clips:
            for number in range(len(frames)):
                yield self._restore(frames[window_indices(number, len(frames), convention)], 1)
            return
        for chunk in frames.split(self._chunk_length or len(frames)):
            padded = self._padded_in_time(chunk)
            yield self._restore(padded, len(padded))[: len(chunk)]

    def call(self, frames: Float[Tensor, "t 3 h w"]) -> Any:
        """Convert RGB frames in 0..1 to the model's convention, without padding, and return its raw result.

        The results of a cell are returned as one tensor, ``(t, c, h, w)``.
        """
        inputs = self._to_input(frames)
        if self.convention.cell:
            return torch.cat(list(_run_cell(self._step, [inputs[n] for n in range(len(inputs))], self.convention)))
        return self._step(_to_layout(inputs, self.convention.layout or "tchw").contiguous())

    def _step(self, *inputs: Any) -> Any:
        with section(NETWORK):
            return (getattr(self.network, self.method) if self.method else self.network)(*inputs)

    def _to_input(self, frames: Float[Tensor, "t 3 h w"]) -> Float[Tensor, "t c i j"]:
        convention = self.convention
        frames = _bicubic(frames.to(self.device), convention.pre_upsample or 1)
        if convention.channels == "y":
            frames = luma(frames)
        elif convention.channels == "bgr":
            frames = _reversed_channels(frames)
        return _from_unit_range(frames, convention.value_range or "0..1").to(self.dtype)

    def _padded_in_time(self, frames: Tensor) -> Tensor:
        missing = self.convention.padded_length(len(frames)) - len(frames)
        return torch.cat([frames, frames[-1:].expand(missing, -1, -1, -1)]) if missing else frames

    def _padded_in_space(self, frames: Tensor) -> Tensor:
        return _pad(frames, *(self.convention.padded_side(side) - side for side in frames.shape[2:]))

    def _restore(self, frames: Float[Tensor, "t 3 h w"], count: int) -> Float[Tensor, "n 3 y x"]:
        return self._to_rgb(self._raw_output(frames, count), frames)

    def _raw_output(self, frames: Float[Tensor, "t 3 h w"], count: int) -> Float[Tensor, "n c i j"]:
        """Return `count` frames in the model's range and channels, with their padding."""
        convention = self.convention
        padded = self._padded_in_space(frames)
        if convention.cell:
            result = output = self.call(padded)
        else:
            result = as_tensor(select(self.call(border.add(padded, convention)), convention.output_key))
            layout = convention.output_layout or convention.layout or ""
            if convention.window and result is not None and result.ndim < len(layout):  # one frame needs no time axis
                layout = layout.replace("t", "")
            output = None if result is None else from_layout(result, layout)
            output = None if output is None else border.trim(output, convention)
        return self._checked(output, result, padded, count)

    def _checked(self, output: Tensor | None, result: Tensor | None, padded: Tensor, count: int) -> Tensor:
        channels = 1 if self.convention.channels == "y" else 3
        expected = (count, channels, *(self.scale * side for side in padded.shape[2:]))
        if output is None or output.shape != expected:
            actual = "no tensor" if result is None else f"shape {tuple(result.shape)}"
            raise UserError(
                f"{self.name} returned {actual} for {len(padded)} frames of {padded.shape[3]}x{padded.shape[2]}, but "
                f"{count} frames of {expected[3]}x{expected[2]} were expected; declare its limits with "
                "--size-multiple, --frame-multiple or --max-frames"
            )
        return output

    def _to_rgb(self, output: Float[Tensor, "n c y x"], frames: Float[Tensor, "t 3 h w"]) -> Float[Tensor, "n 3 y x"]:
        """Convert a raw output to RGB in 0..1 without padding; luma gets its colours from the enlarged input."""
        convention = self.convention
        output = to_unit_range(output, convention.output_range or convention.value_range or "0..1").to(self.device)
        height, width = (self.scale * side for side in frames.shape[2:])
        if output.shape[2:] != (height, width):
            output = output[..., :height, :width]
        if convention.channels == "y":
            targets = frames if len(output) == len(frames) else frames[convention.target_index][None]
            colour = _bicubic(targets, self.scale).to(self.device)
            return colour + (output - luma(colour)) / sum(_LUMA)
        return _reversed_channels(output) if convention.channels == "bgr" else output

    def tiling(self, height: int, width: int) -> Tiling:
        """Return whole frames, in chunks that overlap if the model looks at neighbouring frames."""
        convention, whole_frames = self.convention, super().tiling(height, width)
        if convention.is_frame_wise:
            return whole_frames
        frames = convention.max_frames or convention.padded_length(max(CHUNK_FRAMES, 4 * (convention.window or 0)))
        shared = min(max(4, convention.window or 0), frames // 4)
        return replace(whole_frames, frames=frames, overlap_frames=shared)

    def padded(self, size: tuple[int, int, int]) -> tuple[int, int, int]:
        """Return the size that the model really processes."""
        convention = self.convention
        return convention.padded_length(size[0]), convention.padded_side(size[1]), convention.padded_side(size[2])


def _from_unit(frames: Tensor, like: Tensor) -> Tensor:
    """Map 0..1 to [-1, 1] in the type of `like`. In float64 that can be undone exactly."""
    return (frames * 2).to(torch.promote_types(frames.dtype, like.dtype)).sub_(1).to(like.dtype)


def _run_cell(
    step: Callable[..., Any], frames: Iterable[Float[Tensor, "c h w"]], convention: Convention
) -> Iterator[Float[Tensor, "1 c y x"]]:
    """Run a recurrent cell over frames that already have its channels and range."""
    frames = iter(frames)
    if (first := next(frames, None)) is None:
        return

    def join(window: list[Tensor]) -> Tensor:
        return _to_layout(torch.stack(window), convention.layout or "bchw").contiguous()

    arguments = cells.parse(str(convention.cell))
    scale = (convention.scale or 1) // (convention.pre_upsample or 1)
    initial = [cells.initial_value(argument, first[None], scale) for argument in arguments]
    is_reflected = convention.window_padding in ("reflection", "reflection_circle")
    three_frames = Convention(window=3, window_padding="reflection" if is_reflected else "replicate")
    neighbours = functools.partial(window_indices, convention=three_frames)
    windows = sliding_windows(itertools.chain([first], frames), 1, neighbours)
    output_of = functools.partial(_cell_output, convention=convention)
    for output in cells.unroll(step, arguments, initial, windows, join, output_of):
        if (frame := _as_frame(output, convention)) is not None:
            yield frame


def _cell_output(result: Any, convention: Convention) -> Tensor:
    """Return the entry of a cell's result that is the restored frame: the declared one, or else the largest."""
    key = convention.output_key
    entries = cells.entries(result) if key is None else [select(result, key)]
    frames: list[Tensor] = [entry for entry in entries if _as_frame(entry, convention) is not None]
    largest = [frame for frame in frames if frame.numel() == max(map(torch.numel, frames))]
    if not largest or not all(frame is largest[0] or torch.equal(frame, largest[0]) for frame in largest):
        problem = "several frames" if largest else "no frame"
        raise UserError(f"the cell returned {problem}; select the restored frame with --output-key")
    return largest[0]


def _as_frame(value: Any, convention: Convention) -> Float[Tensor, "1 c h w"] | None:
    layouts = [convention.output_layout] if convention.output_layout else [convention.layout or "bchw", "bchw"]
    for layout in layouts if isinstance(value, Tensor) else ():
        frame = from_layout(value, layout)
        if frame is not None and frame.shape[:2] == (1, 1 if convention.channels == "y" else 3):
            return frame
    return None


def window_indices(number: int, length: int, convention: Convention) -> list[int]:
    """Return the frames of a clip of `length` that form the window around frame `number`."""
    size, last = convention.window or 1, length - 1
    first = number - convention.target_index
    indices = list(range(first, first + size))
    if convention.window_padding == "reflection":
        indices = [last - abs(last - abs(index)) for index in indices]
    elif convention.window_padding == "reflection_circle":  # frames from beyond the other end of the window
        end = indices[-1]
        indices = [end - index if index < 0 else first - (index - last) if index > last else index for index in indices]
    return [min(max(index, 0), last) for index in indices]


def select(result: Any, key: int | str | None) -> Any:
    """Return the part of a result that a dotted path of indices, keys and attributes names; None if it is missing."""
    if isinstance(result, Mapping) and key in result:
        return result[key]
    for part in filter(None, ("" if key is None else str(key)).split(".")):
        if isinstance(result, tuple | list) and part.lstrip("-").isdecimal():
            result = result[int(part)] if -len(result) <= int(part) < len(result) else None
        elif isinstance(result, Mapping):
            result = {str(name): value for name, value in result.items()}.get(part)
        else:
            result = getattr(result, part, None)
    return result


def as_tensor(value: Any) -> Tensor | None:
    """Return a tensor, array, image or list of frames as one tensor; None for anything else."""
    if isinstance(value, np.ndarray | Image.Image):
        array = np.array(value)
        return torch.from_numpy(np.ascontiguousarray(array)) if array.dtype.kind in "fiu" else None
    if isinstance(value, list) and value:
        frames = [frame for frame in map(as_tensor, value) if frame is not None]
        if len(frames) == len(value) and len({frame.shape for frame in frames}) == 1:
            return torch.stack([frame[0] if frame.ndim == 4 and len(frame) == 1 else frame for frame in frames])
    return value if isinstance(value, Tensor) else None


def from_layout(tensor: Tensor, layout: str) -> Tensor | None:
    """Return a tensor with the given axes as ``(t, c, h, w)``; None if it cannot have these axes."""
    if tensor.ndim != len(layout) or (layout.startswith("b") and len(tensor) != 1):
        return None
    if "t" not in layout:
        tensor, layout = tensor if layout.startswith("b") else tensor[None], "t" + layout.removeprefix("b")
    elif layout.startswith("b"):
        tensor, layout = tensor[0], layout[1:]
    return tensor.permute([layout.index(axis) for axis in "tchw"])


def to_unit_range(frames: Tensor, value_range: str) -> Tensor:
    """Map frames from one of `RANGES` to 0..1, in at least float32."""
    low, high = RANGES[value_range]
    frames = frames.to(torch.promote_types(frames.dtype, torch.float32))
    frames = frames - low if low else frames
    return frames if high - low == 1 else frames / (high - low)


def _from_unit_range(frames: Tensor, value_range: str) -> Tensor:
    """Return a copy, because some models modify their input. Needless arithmetic would end up in exported graphs."""
    low, high = RANGES[value_range]
    frames = frames.clone() if high - low == 1 else frames * (high - low)
    return frames + low if low else frames


def _reversed_channels(frames: Float[Tensor, "t 3 h w"]) -> Float[Tensor, "t 3 h w"]:
    """Swap red and blue. `flip` would export as a slice with a negative step, which not all runtimes have."""
    return torch.cat(frames.split([1, 1, 1], dim=1)[::-1], dim=1)


def luma(frames: Float[Tensor, "t 3 h w"]) -> Float[Tensor, "t 1 h w"]:
    """Return BT.601 luma in 16/255..235/255, as MATLAB's rgb2ycbcr does."""
    return (frames * frames.new_tensor(_LUMA)[:, None, None]).sum(dim=1, keepdim=True) + 16 / 255


def _to_layout(frames: Tensor, layout: str) -> Tensor:
    order = ["tchw".index(axis) for axis in layout.removeprefix("b")]
    if "t" in layout:
        return frames.permute(order)[None] if layout.startswith("b") else frames.permute(order)
    stack = frames if len(frames) == 1 else torch.cat(frames.split([1] * len(frames)), dim=1)
    return stack.permute(0, *order) if layout.startswith("b") else stack.permute(0, *order)[0]


def _pad(frames: Tensor, rows: int, columns: int) -> Tensor:
    if not rows and not columns:
        return frames
    mode = "reflect" if rows < frames.shape[2] and columns < frames.shape[3] else "replicate"
    return F.pad(frames, (0, columns, 0, rows), mode=mode)


def _bicubic(frames: Tensor, scale: int) -> Tensor:
    if scale == 1:
        return frames
    if torch.jit.is_tracing():  # type: ignore[attr-defined]  # ONNX runtimes lack this interpolation
        return _bicubic_by_convolution(frames, scale)
    return F.interpolate(frames, scale_factor=scale, mode="bicubic", antialias=True)


def _bicubic_by_convolution(frames: Float[Tensor, "t 3 h w"], scale: int) -> Float[Tensor, "t 3 y x"]:
    """Apply Keys's kernel (a = -0.5) for each output phase; at the borders its weights are normalised, as in Pillow."""
    distance = np.abs(np.arange(-2, 3) - ((np.arange(scale) + 0.5) / scale - 0.5)[:, None])
    near, far = np.polyval([1.5, -2.5, 0, 1], distance), np.polyval([-0.5, 2.5, -4, 2], distance)
    taps = np.where(distance <= 1, near, far * (distance < 2))
    kernels = np.einsum("pi,qj->pqij", taps, taps).reshape(-1, 1, 5, 5)
    weight = torch.tensor(np.tile(kernels, (4, 1, 1, 1)), dtype=frames.dtype)
    planes = torch.cat([frames, torch.ones_like(frames[:, :1])], dim=1)
    enlarged = F.pixel_shuffle(F.conv2d(planes, weight, padding=2, groups=4), scale)
    return enlarged[:, :3] / enlarged[:, 3:]
