"""Find a model's calling convention by running it on a few tiny synthetic clips.

Shapes establish the layout, scale, window and size limits. Content establishes value ranges, because a restored frame,
scaled back down, resembles its input. Channel order cannot be established, so RGB is assumed.
"""

import bisect
import contextlib
import dataclasses
import functools
import math
import re
import sys
import warnings
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, replace
from typing import Any

import torch
import torch.nn.functional as F
from torch import Tensor

from oasis.errors import UserError
from oasis.networks import custom
from oasis.networks.custom import CustomNetwork, FunctionModule
from oasis.networks.spec import LAYOUTS, RANGES, Convention, format_layout
from oasis.networks.state import seeded
from oasis.runs.user_code import describe_error

_LAYOUTS = ("tchw", "btchw", "bcthw", "bchw")
_LENGTHS = (2, 5, 7, 3, 4, 1, 6, 8, 9, 16, 17, 25, 33)  # 3 can be mistaken for the channels, and 1 for a window
_SIDES = (32, 64, 96, 56, 60, 128)
_STEPS = (1, 2, 3, 4, 5, 6, 7, 8, 10, 12, 14, 16, 24, 32, 48, 64)
_OUTPUT_NAMES = ("output", "out", "sr", "pred", "prediction", "result", "sample", "frames", "video")
_OFFSET_DB, _BROKEN_DB, _FAITHFUL_DB, _EXACT_DB = 12.0, 20.0, 28.0, 38.0
"""PSNR between input and downscaled output: an offset of 1/4, another image, the same image, and beyond doubt."""
_LEARNED_PARAMETERS = 10_000
"""A trained network of this size has no reason to be much less faithful in its own range than in another."""


class NoConventionError(UserError):
    """The model failed on every trial clip."""


class StateLeakError(UserError):
    """The model keeps state that cannot be reset in this process."""


@dataclass(frozen=True)
class _Fit:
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
        difference = F.avg_pool2d(output, convention.scale or 1) - inputs
        error = float((difference - centred * difference.mean(dim=(2, 3), keepdim=True)).square().mean())
        return -10 * math.log10(max(error, 1e-10)) if math.isfinite(error) else -math.inf

    def best_fidelity(self) -> float:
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


def detect(model: CustomNetwork, *, trained: bool = True) -> list[str]:
    """Complete `model.convention` by trial. Declared fields are kept.

    Args:
        model: The model, with the declared part of its convention.
        trained: Whether its weights are trained. The output of random weights says nothing about value ranges.

    Returns:
        Warnings about output that looks wrong.

    Raises:
        UserError: If no convention works, or if the result is ambiguous.
    """
    trial = _Trial(model)
    with warnings.catch_warnings(), torch.no_grad(), _without_compilation():
        warnings.simplefilter("ignore")  # the model sees many inputs that it was not made for
        fit = trial.with_state(trial.first_fit())
        fit = trial.with_lengths(fit)
        fit, doubts = trial.with_ranges(fit) if trained else (fit, [])
        fit = trial.with_sizes(trial.as_single_frames(fit))  # in a wrong range, other frames may seem to have no effect
    found = fit.convention
    model.convention = replace(found, value_range=found.value_range or "0..1", channels=found.channels or "rgb")
    model.scale = found.scale or 1
    return doubts


def _without_compilation() -> contextlib.AbstractContextManager[Any]:
    """Keep `torch.compile` from compiling for every trial size."""
    is_in_use = "torch._dynamo" in sys.modules and hasattr(torch.compiler, "set_stance")
    return torch.compiler.set_stance("force_eager") if is_in_use else contextlib.nullcontext()


class _Trial:
    def __init__(self, model: CustomNetwork) -> None:
        self.model, self.declared = model, model.convention
        self.is_function = isinstance(model.network, FunctionModule)
        self.failures: dict[str, str] = {}  # the first for each layout

    def run(self, convention: Convention, inputs: Tensor) -> list[_Fit]:
        """Call the model once, and return every way to read its result as upscaled frames."""
        self.model.convention = convention
        try:
            with self.model.running(), seeded():
                result = self.model.call(inputs)
        except (Exception, SystemExit) as error:
            self.failures.setdefault(str(convention.layout), describe_error(error))
            return []
        if convention.output_key is None:
            parts = list(_tensors_in(result))
        else:
            parts = [(convention.output_key, custom.as_tensor(custom.select(result, convention.output_key)))]
        tensors = {key: part.cpu() for key, part in parts if part is not None}
        fits = (_read(replace(convention, output_key=key), inputs, part) for key, part in tensors.items())
        shapes = ", ".join(str(tuple(part.shape)) for part in tensors.values()) or f"a {type(result).__name__}"
        found = [fit for fit in fits if fit]
        if not found:
            self.failures.setdefault(str(convention.layout), f"returned {shapes} for {len(inputs)} frames")
        return found

    def again(self, fit: _Fit, inputs: Tensor, **changes: Any) -> _Fit | None:
        """Run a known convention on other input; return None unless the result has the same form."""
        convention = replace(fit.convention, **changes)
        return next((each for each in self.run(convention, inputs) if each.convention == convention), None)

    def works(self, fit: _Fit, frames: int, height: int, width: int) -> bool:
        return self.again(fit, trial_clip(frames, height, width)) is not None

    def first_fit(self) -> _Fit:
        declared = self.declared
        start = replace(declared, stateful=not self.is_function if declared.stateful is None else declared.stateful)
        for channels in [declared.channels] if declared.channels else [None, "y"]:
            for frames, side in self._sizes():
                if fit := self._best_layout(replace(start, channels=channels), trial_clip(frames, side, side)):
                    return fit
        attempts = "; ".join(f"{format_layout(layout)}: {failure}" for layout, failure in self.failures.items())
        raise NoConventionError(
            f"{self.model.name} did not upscale a trial clip in any layout. {attempts}. Declare how it is called with "
            "--layout, --window, --min-frames, --min-size, --size-multiple or --value-range"
        )

    def _sizes(self) -> Iterator[tuple[int, int]]:
        """Yield lengths and sides to try, the cheap ones first, and then the numbers that error messages mention."""
        declared = self.declared
        sides = list(dict.fromkeys(map(declared.padded_side, _SIDES)))
        lengths = [declared.window] if declared.window else list(dict.fromkeys(map(declared.padded_length, _LENGTHS)))
        lengths = [length for length in lengths if length <= (declared.max_frames or length)]
        yield from ((length, side) for side in sides[:2] for length in lengths[:6])
        yield from ((length, side) for side in sides[:2] for length in lengths[6:])
        yield from ((length, side) for side in sides[2:] for length in lengths[:6])
        messages = re.sub(r"\(\S+, line \d+\)", "", " ".join(self.failures.values()))
        for number in sorted({int(each) for each in re.findall(r"\b[1-9]\d{1,2}\b", messages) if int(each) <= 256}):
            yield lengths[0], declared.padded_side(number)
            if not declared.window and number <= 100:
                yield declared.padded_length(number), sides[0]

    def _best_layout(self, convention: Convention, inputs: Tensor) -> _Fit | None:
        """Return the first layout that works, unless a later one gives a clearly more faithful result."""
        best = None
        for layout in [convention.layout] if convention.layout else _LAYOUTS:
            if fits := self.run(replace(convention, layout=layout), inputs):
                fit = self._one_output(fits)
                best = fit if best is None or fit.best_fidelity() > best.best_fidelity() + 3 else best
                if best.best_fidelity() > 40:
                    break
        return best

    def _one_output(self, fits: list[_Fit]) -> _Fit:
        largest = max(fit.output.numel() for fit in fits)
        fits = [fit for fit in fits if fit.output.numel() == largest]
        fits = [fit for fit in fits if fit.best_fidelity() > _BROKEN_DB] or fits
        fits = [fit for fit in fits if str(fit.convention.output_key).lower() in _OUTPUT_NAMES] or fits
        if all(torch.equal(fit.output, fits[0].output) for fit in fits[1:]):
            return fits[0]
        keys = " or ".join(str(fit.convention.output_key) for fit in fits)
        raise UserError(f"{self.model.name} returns several clips; select the final one with --output-key {keys}")

    def with_state(self, fit: _Fit) -> _Fit:
        """Find out whether one call changes the result of the next."""
        if self.declared.stateful is not None:
            return fit
        other = trial_clip(len(fit.inputs), *fit.inputs.shape[2:], seed=1)

        self.model.convention = replace(fit.convention, stateful=not self.is_function)
        with self.model.running():  # leaves a module as it was
            self.again(fit, other, stateful=False)
            stateful = not _agree(fit, self.again(fit, fit.inputs, stateful=False))
        if not stateful:
            return replace(fit, convention=replace(fit.convention, stateful=False))
        with_resets = [self.again(fit, inputs, stateful=True) for inputs in (fit.inputs, fit.inputs, other, fit.inputs)]
        can_reset = _agree(with_resets[1], with_resets[3])
        if not can_reset and not self._is_only_noisy(fit, other):
            raise StateLeakError(
                f"{self.model.name} keeps state between calls that cannot be reset, so one clip would affect the next. "
                "Keep the state in attributes of a module, or benchmark the code by its path (file.py:Name)"
            )
        return replace(fit, convention=replace(fit.convention, stateful=can_reset))

    def _is_only_noisy(self, fit: _Fit, other: Tensor) -> bool:
        """Return whether results vary as much after the same clip as after another one."""
        runs = [self.again(fit, inputs, stateful=False) for inputs in (other, fit.inputs, fit.inputs, fit.inputs)]
        outputs = [run.output.float() for run in runs[1:] if run]
        if len(outputs) < 3:
            return False
        after_other, after_same = (outputs[0] - outputs[1]).std(), (outputs[1] - outputs[2]).std()
        return bool(0.8 * after_same < after_other < 1.25 * after_same)

    def with_lengths(self, fit: _Fit) -> _Fit:
        """Find which clip lengths work."""
        length, _, height, width = fit.inputs.shape
        convention = fit.convention
        if convention.window:
            return self._with_window(fit)
        if not convention.takes_clips:
            return fit
        if convention.frame_multiple is None and convention.max_frames is None:
            step = next((step for step in _STEPS[:12] if self.works(fit, length + step, height, width)), None)
            if step is None:
                return replace(fit, convention=_with_fixed_length(convention, length))
            rule = f"{step}n+{length % step}" if length % step else step
            convention = replace(convention, frame_multiple=rule if step > 1 else None)
        if convention.min_frames is None:
            shorter = sorted({convention.padded_length(each) for each in range(1, length + 1)})
            index = bisect.bisect_left(shorter[:-1], True, key=lambda each: self.works(fit, each, height, width))
            convention = replace(convention, min_frames=shorter[index] if index else None)
        return replace(fit, convention=convention)

    def _with_window(self, fit: _Fit) -> _Fit:
        length, _, height, width = fit.inputs.shape
        longer = trial_clip(length + 2, height, width)
        if self.declared.window is None and self.again(fit, longer, window=length + 2):
            raise UserError(
                f"{self.model.name} returns one frame for any number of input frames; set the window length with "
                "--window N"
            )
        if self.declared.window_target is not None:
            return fit
        scores = [max(fit.fidelity(window_target=at, output_range=name) for name in RANGES) for at in range(length)]
        is_clear = max(scores) > max(_FAITHFUL_DB, scores[length // 2] + 3)
        target = scores.index(max(scores)) if is_clear else None
        return replace(fit, convention=replace(fit.convention, window_target=target))

    def as_single_frames(self, fit: _Fit) -> _Fit:
        """Recognize a module that treats time as the batch axis. Frame by frame it needs far less memory."""
        if self.declared.layout or self.is_function or fit.convention.layout != "tchw" or fit.convention.min_frames:
            return fit
        if not fit.convention.takes_clips or fit.convention.frame_multiple:
            return fit
        singles = [self.again(fit, frame[None]) for frame in fit.inputs]
        if not all(
            single and _same(single.output[0], frame, strictness=10)
            for single, frame in zip(singles, fit.output, strict=True)
        ):
            return fit
        convention = replace(fit.convention, layout="bchw", output_layout=fit.convention.output_layout)
        return _Fit(convention, fit.inputs[:1], fit.output[:1])

    def with_sizes(self, fit: _Fit) -> _Fit:
        """Find the multiple and the minimum of height and width."""
        side = fit.inputs.shape[2]
        length = fit.convention.window or fit.convention.padded_length(1)
        steps = (step for step in _STEPS if side % step == 0)
        multiple = fit.convention.size_multiple or next(
            (step for step in steps if self.works(fit, length, side + step, side + 3 * step)), side
        )
        smaller = range(multiple * math.ceil(4 / multiple), side, multiple)
        minimum = fit.convention.min_size
        if minimum is None and smaller and not self.works(fit, length, smaller[0], smaller[0]):
            index = bisect.bisect_left(smaller, True, 1, key=lambda each: self.works(fit, length, each, each))
            minimum = smaller[index] if index < len(smaller) else side
        return replace(fit, convention=replace(fit.convention, size_multiple=multiple, min_size=minimum or 1))

    def with_ranges(self, fit: _Fit) -> tuple[_Fit, list[str]]:
        """Leave the default range only if it clearly fails and another clearly works; question the rest."""
        name, score = self.model.name, fit.fidelity()
        if score >= _EXACT_DB:
            return fit, []
        if fit.output.shape[1] == 3 and replace(fit, output=fit.output.flip(1)).fidelity() > max(
            score + 5, _FAITHFUL_DB
        ):
            raise UserError(f"{name} swaps red and blue; it must return the channel order (RGB or BGR) that it gets")
        best = max(self._readings(fit), key=lambda each: min(each.fidelity(), _EXACT_DB))  # the first that is good
        gain = best.fidelity() - score if best.fidelity() >= _FAITHFUL_DB else 0.0
        # A moderate constant offset also shrinks in a wider range, so it is no evidence of one.
        is_offset = (
            score > _OFFSET_DB and fit.fidelity(centred=True) >= _FAITHFUL_DB and not best.convention.output_range
        )
        is_broken = score < _BROKEN_DB and not is_offset
        is_learned = sum(each.numel() for each in self.model.parameters()) > _LEARNED_PARAMETERS
        if (is_broken and gain) or (is_learned and gain > 10 and score < _FAITHFUL_DB + 2):
            return best, []
        if gain > 8:
            found = best.convention
            advice = f"--value-range {found.value_range} --output-range {found.output_range or found.value_range}"
            return fit, [f"{name} reproduces its input to {score:.0f} dB, and {gain:.0f} dB better with {advice}"]
        if score < _BROKEN_DB:
            return fit, [
                f"the output of {name} does not resemble its input ({score:.0f} dB after downscaling); check its "
                "weights, --value-range and --layout"
            ]
        return fit, []

    def _readings(self, fit: _Fit) -> Iterator[_Fit]:
        """Yield the result under every pair of ranges that was not ruled out, equal ranges first."""
        ranges = [self.declared.value_range] if self.declared.value_range else list(RANGES)
        runs = [self.again(fit, fit.inputs, value_range=name) for name in ranges]
        yield from filter(None, runs)
        yield fit
        for run in filter(None, () if self.declared.output_range else runs):
            yield from (replace(run, convention=replace(run.convention, output_range=name)) for name in RANGES)


def _with_fixed_length(convention: Convention, length: int) -> Convention:
    if length == 1 and convention.layout == "tchw":
        return replace(convention, layout="bchw")
    return replace(convention, min_frames=length, max_frames=length)


def _tensors_in(
    result: Any, key: str | None = None, depth: int = 3
) -> Iterator[tuple[int | str | None, Tensor | None]]:
    """Yield the tensors in a result with their `output_key`."""
    yield key, custom.as_tensor(result)
    if dataclasses.is_dataclass(result) and not isinstance(result, Mapping):
        result = {field.name: getattr(result, field.name) for field in dataclasses.fields(result)}
    items = (
        result.items() if isinstance(result, Mapping) else enumerate(result) if isinstance(result, tuple | list) else ()
    )
    for name, value in items if depth else ():
        yield from _tensors_in(value, str(name) if key is None else f"{key}.{name}", depth - 1)


def _read(convention: Convention, inputs: Tensor, result: Tensor) -> _Fit | None:
    """Interpret a tensor as the upscaled frames of `inputs`, or as one of them."""
    layouts = [convention.output_layout] if convention.output_layout else [str(convention.layout), "bchw", *LAYOUTS]
    for layout in layouts:
        output = custom.from_layout(result, layout)
        if output is None or not (scale := _scale_of(convention, inputs, output)):
            continue
        is_window = len(output) == 1 and (len(inputs) > 1 or convention.window is not None)
        output_layout = convention.output_layout if layout == convention.layout else layout
        found = replace(convention, scale=scale, window=len(inputs) if is_window else None, output_layout=output_layout)
        return _Fit(found, inputs, output)
    return None


def _scale_of(convention: Convention, inputs: Tensor, output: Tensor) -> int:
    """Return the scale if `output` has the shape of one or of all upscaled frames, else 0."""
    scale = convention.scale or output.shape[2] // inputs.shape[2]
    frame = (1 if convention.channels == "y" else 3, scale * inputs.shape[2], scale * inputs.shape[3])
    has_all_frames = convention.takes_clips and len(output) == len(inputs)
    return scale if output.shape[1:] == frame and (has_all_frames or len(output) == 1) else 0


def _agree(first: _Fit | None, second: _Fit | None) -> bool:
    return first is not None and second is not None and _same(first.output, second.output)


def _same(first: Tensor, second: Tensor, strictness: float = 1) -> bool:
    """Compare outputs up to the rounding of nondeterministic kernels."""
    tolerance = 1e-4 if first.element_size() >= 4 else 2e-2
    first, second = first.float().nan_to_num(), second.float().nan_to_num()
    return bool((first - second).abs().max() <= tolerance / strictness * first.abs().max())
