"""Run a model on tiny synthetic clips until one way of calling it returns upscaled frames."""

import dataclasses
import functools
import math
import re
import traceback
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, replace
from typing import Any

import torch
import torch.nn.functional as F
from torch import Tensor
from torch.nn.modules.module import register_module_forward_hook

from oasis.core.convention_options import LAYOUTS
from oasis.core.observer import cuda_calls
from oasis.core.runs.seeding import seeded
from oasis.core.runs.user_code import describe_error, is_library_file
from oasis.errors import UserError
from oasis.networks import cells
from oasis.networks.loading import border, custom
from oasis.networks.loading.custom import CustomNetwork, FunctionModule
from oasis.networks.spec import Convention, format_layout
from oasis.score.metric_conventions import RANGES
from oasis.score.metrics.psnr import psnr_from_mse

_LAYOUTS = ("tchw", "btchw", "bcthw", "bchw")
_LENGTHS = (2, 5, 7, 3, 4, 1, 6, 8, 9, 16, 17, 25, 33)  # 3 can be mistaken for the channels, and 1 for a window
_SIDES = (32, 64, 96, 56, 60, 128)
_OUTPUT_NAMES = ("output", "out", "sr", "pred", "prediction", "result", "sample", "frames", "video")
BROKEN_DB = 20.0
"""PSNR between the input and the downscaled output below which they are different images."""
_Progress = tuple[int, list[int]]
"""How far a call got: the number of modules that finished, and the lines of the user's code in its traceback."""


class NoConventionError(UserError):
    """The model failed on every trial clip."""


@dataclass(frozen=True)
class Fit:
    """A call that returned frames: the convention that explains them, the input, and the output as (t, c, h, w)."""

    convention: Convention
    inputs: Tensor
    output: Tensor

    def fidelity(self, *, centred: bool = False, **changes: Any) -> float:
        """Return the PSNR between the input and the downscaled output, if the output is read with these changes."""
        convention = replace(self.convention, **changes)
        output = custom.to_unit_range(self.output, convention.output_range or convention.value_range or "0..1")
        inputs = self.inputs[convention.target_index][None] if convention.window else self.inputs
        inputs = custom.luma(inputs) if convention.channels == "y" else inputs
        output = output.flip(1) if convention.channels == "bgr" else output
        if margin := convention.margin:
            output, inputs = border.trim(output, convention), inputs[..., margin:-margin, margin:-margin]
        difference = F.avg_pool2d(output, convention.scale or 1) - inputs
        if centred:
            difference = difference - difference.mean(dim=(2, 3), keepdim=True)
        error = float(difference.square().mean())
        return psnr_from_mse(error, data_range=1, max_psnr=100.0) if math.isfinite(error) else -math.inf

    def best_fidelity(self) -> float:
        """Return the `fidelity` in the output range that suits best."""
        return max(self.fidelity(output_range=name) for name in RANGES)


@functools.lru_cache(maxsize=8)
def trial_clip(frames: int, height: int, width: int, seed: int = 0) -> Tensor:
    """Return a smooth, colourful, panning clip of shape (t, 3, h, w) in 0..1. Callers must not modify it."""
    generator = torch.Generator().manual_seed(seed)
    size = (height, width + frames)
    scene = torch.zeros(1, 3, *size)
    for cell, weight in ((16, 0.6), (6, 0.3), (3, 0.1)):
        noise = torch.rand(1, 3, size[0] // cell + 2, size[1] // cell + 2, generator=generator)
        scene += weight * F.interpolate(noise, size=size, mode="bicubic")
    scene = (scene * 0.8 + torch.tensor([0.2, 0.1, 0.0])[:, None, None]).clamp(0, 1)
    return torch.cat([scene[..., number : number + width] for number in range(frames)])


class Trial:
    """Calls a model in many ways, and remembers why they failed."""

    def __init__(self, model: CustomNetwork) -> None:
        self.model, self.declared = model, model.convention
        self.is_function = isinstance(model.network, FunctionModule)
        self.failures: dict[str, tuple[_Progress, str]] = {}  # for each layout, that of the call that got furthest
        self.messages: dict[str, str] = {}  # the first from each place in the model
        self.largest_result: tuple[int, ...] = ()  # its shape in the last call
        self.wrong_results: dict[str, str] = {}
        self.needs_cuda = False
        self._tried_borders: set[tuple[Convention, int]] = set()

    def run(self, convention: Convention, inputs: Tensor) -> list[Fit]:
        """Call the model once, and return every way to read its result as upscaled frames."""
        convention = replace(convention, redirect_cuda=True) if self.needs_cuda else convention
        self.model.convention = convention
        self.largest_result, finished = (), set[int]()
        size = f"{len(inputs)} frames of {inputs.shape[3]}x{inputs.shape[2]}"
        try:
            with self.model.running(), seeded(), register_module_forward_hook(lambda m, *_: finished.add(id(m))):
                result = self.model.call(inputs)
        except (Exception, SystemExit) as error:
            self._note_failure(str(convention.layout), error, len(finished), size)
            if self._may_redirect(convention, error):
                self.needs_cuda, self.failures = True, {}
                return self.run(convention, inputs)
            return []
        parts: list[tuple[int | str | None, Tensor | None]]
        if convention.cell:
            parts = [(convention.output_key, result)]
        elif convention.output_key is None:
            parts = list(_tensors_by_key(result))
        else:
            parts = [(convention.output_key, custom.as_tensor(custom.select(result, convention.output_key)))]
        tensors = {key: part.cpu() for key, part in parts if part is not None}
        fits = (_interpret(replace(convention, output_key=key), inputs, part) for key, part in tensors.items())
        shapes = ", ".join(str(tuple(part.shape)) for part in tensors.values()) or f"a {type(result).__name__}"
        valid = [fit for fit in fits if fit]
        self.largest_result = max((tuple(part.shape) for part in tensors.values()), key=math.prod, default=())
        if not valid:
            self.wrong_results.setdefault(str(convention.layout), f"returned {shapes} for {size}")
        return valid

    def _note_failure(self, layout: str, error: BaseException, modules: int, size: str) -> None:
        """Keep the error that comes latest in the model; earlier ones only reject the size or the channels."""
        frames = traceback.walk_tb(error.__traceback__)
        progress = modules, [line for frame, line in frames if not is_library_file(frame.f_code.co_filename)]
        message = describe_error(error)
        self.messages.setdefault(f"{layout} {progress}", message)
        if layout not in self.failures or progress > self.failures[layout][0]:
            self.failures[layout] = progress, f"{message} for {size}"

    def with_border(self, convention: Convention, inputs: Tensor) -> Convention | None:
        """Return the convention with the scale and the border that the model loses, if it loses a constant one."""
        if convention.lost_pixels or convention.cell:
            return None
        frames, _, side, _ = inputs.shape
        shapes = []
        for width in (side, 2 * side):
            self.run(convention, trial_clip(frames, side, width))
            shapes.append(self.largest_result)
        scale, lost = border.measure(side, *shapes) or (0, 0)
        if not lost or self.declared.scale not in (None, scale):
            return None
        return replace(convention, scale=scale, lost_pixels=lost)

    def _may_redirect(self, convention: Convention, error: BaseException) -> bool:
        is_undecided = convention.redirect_cuda is None and self.model.device.type != "cuda"
        return is_undecided and cuda_calls.is_cuda_error(error)

    def rerun(self, fit: Fit, inputs: Tensor, **changes: Any) -> Fit | None:
        """Run a known convention on other input; return None unless the result has the same form."""
        convention = replace(fit.convention, **changes)
        fits = self.run(convention, inputs)
        convention = replace(convention, redirect_cuda=self.model.convention.redirect_cuda)
        return next((other for other in fits if other.convention == convention), None)

    def works(self, fit: Fit, frames: int, height: int, width: int) -> bool:
        """Return whether a known convention also works for a clip of another size."""
        return self.rerun(fit, trial_clip(frames, height, width)) is not None

    def first_fit(self) -> Fit:
        """Return the first call that works.

        Raises:
            NoConventionError: If there is none.
        """
        declared = self.declared
        start = replace(declared, stateful=not self.is_function if declared.stateful is None else declared.stateful)
        conventions = [start] if declared.channels else [start, replace(start, channels="y")]
        names, required = cells.argument_names(self._callable())
        is_cell = bool(declared.cell) or required > 1
        fit = None
        if is_cell or (len(names) > 1 and not declared.window):
            fit = next(filter(None, (self._cell_fit(convention, names) for convention in conventions)), None)
        if fit is None and not is_cell:
            self.failures, self.wrong_results = {}, {}
            fit = next(filter(None, map(self._plain_fit, conventions)), None)
        if fit is None:
            raise NoConventionError(self._cell_advice(names) if is_cell else self._advice())
        return fit

    def _callable(self) -> Callable[..., Any]:
        network = self.model.network
        if isinstance(network, FunctionModule):
            return network.owner()
        return getattr(network, self.model.method or "forward")

    def _plain_fit(self, convention: Convention) -> Fit | None:
        """Return a call with one argument. A clip of one frame comes last: it may only have skipped the alignment."""
        single_frame = None
        for frames, side in self._sizes():
            if single_frame and frames == 1:
                continue
            fit = self._best_layout(convention, trial_clip(frames, side, side))
            if fit and (frames > 1 or "t" not in str(fit.convention.layout)):
                return fit
            single_frame = single_frame or fit
        layout = single_frame.convention.layout if single_frame else None
        if layout and layout != "tchw" and (failure := self.failures.get(layout)):  # tchw may be a batch of one image
            raise UserError(
                f"{self.model.name} works only on a clip of one frame: it raises {failure[1]}. Declare the sizes that "
                "it needs with --min-size, --size-multiple or --min-frames, or pass --max-frames 1"
            )
        return single_frame

    def _sizes(self) -> Iterator[tuple[int, int]]:
        """Yield lengths and sides to try, the cheap ones first, and then the numbers that error messages mention."""
        declared = self.declared
        sides = list(dict.fromkeys(map(declared.network_side, _SIDES)))
        lengths = [declared.window] if declared.window else list(dict.fromkeys(map(declared.padded_length, _LENGTHS)))
        lengths = [length for length in lengths if length <= (declared.max_frames or length)]
        yield from ((length, side) for side in sides[:2] for length in lengths[:6])
        yield from ((length, side) for side in sides[:2] for length in lengths[6:])
        yield from ((length, side) for side in sides[2:] for length in lengths[:6])
        messages = re.sub(r"\(\S+, line \d+\)", "", " ".join(self.messages.values()))
        for number in sorted({int(match) for match in re.findall(r"\b[1-9]\d{1,2}\b", messages) if int(match) <= 256}):
            yield lengths[0], declared.network_side(number)
            if not declared.window and number <= 100:
                yield declared.padded_length(number), sides[0]

    def _best_layout(self, convention: Convention, inputs: Tensor) -> Fit | None:
        """Return the first layout that works, unless a later one gives a clearly more faithful result."""
        best = None
        for layout in [convention.layout] if convention.layout else _LAYOUTS:
            if fits := self._fits_with_any_border(replace(convention, layout=layout), inputs):
                fit = self._select_output(fits)
                best = fit if best is None or fit.best_fidelity() > best.best_fidelity() + 3 else best
                if best.best_fidelity() > 40:
                    break
        return best

    def _fits_with_any_border(self, convention: Convention, inputs: Tensor) -> list[Fit]:
        fits, attempt = self.run(convention, inputs), (convention, inputs.shape[2])
        if fits or not self.largest_result or attempt in self._tried_borders:
            return fits
        self._tried_borders.add(attempt)
        bordered = self.with_border(convention, inputs)
        return self.run(bordered, inputs) if bordered else []

    def _select_output(self, fits: list[Fit]) -> Fit:
        largest = max(fit.output.numel() for fit in fits)
        fits = [fit for fit in fits if fit.output.numel() == largest]
        fits = [fit for fit in fits if fit.best_fidelity() > BROKEN_DB] or fits
        fits = [fit for fit in fits if str(fit.convention.output_key).lower() in _OUTPUT_NAMES] or fits
        if all(torch.equal(fit.output, fits[0].output) for fit in fits[1:]):
            return fits[0]
        keys = " or ".join(str(fit.convention.output_key) for fit in fits)
        raise UserError(f"{self.model.name} returns several clips; select the final one with --output-key {keys}")

    def _cell_fit(self, convention: Convention, names: list[str]) -> Fit | None:
        """Return a way to run the model as a recurrent cell."""
        guesses = [convention.cell] if convention.cell else list(cells.guesses(names, self.model.network))
        for side in dict.fromkeys(map(convention.padded_side, _SIDES[:2])):
            inputs = trial_clip(3, side, side)
            for guess in (variant for cell in guesses for variant in _cell_conventions(replace(convention, cell=cell))):
                if fits := self.run(guess, inputs):
                    return fits[0] if convention.cell else self._best_frame_order(fits[0])
        return None

    def _best_frame_order(self, fit: Fit) -> Fit:
        """Swap two joined frames if the output then resembles its own frame clearly more."""
        swapped = str(fit.convention.cell).replace("previous+frame", "frame+previous")
        other = self.rerun(fit, fit.inputs, cell=swapped) if swapped != fit.convention.cell else None
        return other if other and other.best_fidelity() > fit.best_fidelity() + 3 else fit

    def _causes(self) -> str:
        layouts: dict[str, list[str]] = {}
        furthest_first = sorted(self.failures.items(), key=lambda item: item[1][0], reverse=True)
        failures = {layout: message for layout, (_, message) in furthest_first}
        for layout, cause in (failures | self.wrong_results).items():
            layouts.setdefault(cause, []).append(format_layout(layout))
        return "; ".join(f"{', '.join(names)}: {cause}" for cause, names in layouts.items())

    def _advice(self) -> str:
        body = ["output = {call}(clip)  # convert the input and the output here", "return output"]
        return (
            f"{self.model.name} did not upscale a trial clip in any layout. {self._causes()}. Declare how it is called "
            "with --layout, --window, --min-frames, --min-size, --size-multiple or --value-range. If that is not "
            f"enough, name a wrapper as the model:\n{self._wrapper(body)}"
        )

    def _cell_advice(self, names: list[str]) -> str:
        attempt = f"--cell {self.declared.cell}" if self.declared.cell else "any guess at their roles"
        others = ", ".join(names[1:]) or "state"
        body = [
            f"{others} = ...  # for the first frame",
            "outputs = []",
            "for frame in clip.unbind(1):",
            f"    outputs.append({{call}}(frame, {others}))  # also update {others}",
            "return torch.stack(outputs, 1)",
        ]
        return (
            f"{self.model.name} takes the arguments ({', '.join(names)}), and did not upscale a trial clip with "
            f"{attempt}. {self._causes()}. For a recurrent cell, give the role of each argument, as in --cell "
            f"frame,previous,state:64. The roles are {cells.CELL_HELP}. Otherwise name a wrapper that loops over the "
            f"frames as the model:\n{self._wrapper(body)}"
        )

    def _wrapper(self, body: list[str]) -> str:
        """Return the code of a subclass or function with the given body, in which ``{call}`` calls the model."""
        if self.is_function:
            call, header, indent = getattr(self._callable(), "__name__", "model"), "def wrapper(clip):", 4
        else:
            call, indent = f"super().{self.model.method or 'forward'}", 8
            header = f"class Wrapper({type(self.model.network).__name__}):\n    def forward(self, clip):"
        lines = [" " * indent + line.format(call=call) for line in body]
        return "\n".join([f"{header}  # (b, t, 3, h, w) to (b, t, 3, scale * h, scale * w)", *lines])


def _cell_conventions(convention: Convention) -> Iterator[Convention]:
    """Yield the layouts to try for a cell, and the scales if it needs an output before it has produced one."""
    arguments = cells.parse(str(convention.cell))
    joins_frames = any(len(argument.offsets) > 1 for argument in arguments)
    needs_scale = any(argument.role == "output" and not argument.channels for argument in arguments)
    layouts = ["bchw", "bcthw", "btchw"] if joins_frames else ["bchw"]
    for layout in [convention.layout] if convention.layout else layouts:
        for scale in (4, 2, 3, 1, 8) if needs_scale and not convention.scale else [convention.scale]:
            yield replace(convention, layout=layout, scale=scale)


def _tensors_by_key(
    result: Any, key: str | None = None, depth: int = 3
) -> Iterator[tuple[int | str | None, Tensor | None]]:
    """Yield the tensors in a result with their `output_key`."""
    yield key, custom.as_tensor(result)
    if dataclasses.is_dataclass(result) and not isinstance(result, Mapping):
        result = {field.name: getattr(result, field.name) for field in dataclasses.fields(result)}
    if isinstance(result, tuple | list):
        result = dict(enumerate(result))
    for name, value in result.items() if depth and isinstance(result, Mapping) else ():
        yield from _tensors_by_key(value, str(name) if key is None else f"{key}.{name}", depth - 1)


def _interpret(convention: Convention, inputs: Tensor, result: Tensor) -> Fit | None:
    """Interpret a tensor as the upscaled frames of `inputs`, or as one of them."""
    if convention.cell:
        scale = _scale_of(convention, inputs, result)
        return Fit(replace(convention, scale=scale), inputs, result) if scale else None
    layouts = [convention.output_layout] if convention.output_layout else [str(convention.layout), "bchw", *LAYOUTS]
    for layout in layouts:
        output = custom.from_layout(result, layout)
        if output is None or not (scale := _scale_of(convention, inputs, output)):
            continue
        is_window = len(output) == 1 and (len(inputs) > 1 or convention.window is not None)
        output_layout = convention.output_layout if layout == convention.layout else layout
        detected = replace(
            convention, scale=scale, window=len(inputs) if is_window else None, output_layout=output_layout
        )
        return Fit(detected, inputs, output)
    return None


def _scale_of(convention: Convention, inputs: Tensor, output: Tensor) -> int:
    """Return the scale if `output` has the shape of one or of all upscaled frames, else 0."""
    lost = convention.lost_pixels or 0
    scale = convention.scale or (output.shape[2] + lost) // inputs.shape[2]
    if min(inputs.shape[2:]) <= 2 * replace(convention, scale=scale or 1).margin:
        return 0
    frame = (1 if convention.channels == "y" else 3, scale * inputs.shape[2] - lost, scale * inputs.shape[3] - lost)
    has_all_frames = convention.takes_clips and len(output) == len(inputs)
    return scale if output.shape[1:] == frame and (has_all_frames or len(output) == 1) else 0
