"""Find a model's calling convention by running it on a few tiny synthetic clips.

Shapes establish the layout, scale, window and size limits. Content establishes value ranges, because a restored frame,
scaled back down, resembles its input. What remains assumed is tried on photographs by `photo_trial`.
"""

import bisect
import math
import warnings
from collections.abc import Iterator, Mapping
from dataclasses import replace

import torch
from torch import Tensor

from oasis.attention.capture.hooks import eager_mode
from oasis.core.observer import cuda_calls
from oasis.core.runs.precision import exact_float32
from oasis.core.runs.seeding import seeded
from oasis.errors import UserError
from oasis.networks.loading import align_corners, photo_trial
from oasis.networks.loading.custom import CustomNetwork
from oasis.networks.loading.trial import BROKEN_DB, Fit, Trial, trial_clip
from oasis.networks.spec import Convention, format_layout
from oasis.score.metric_conventions import RANGES

_STEPS = (1, 2, 3, 4, 5, 6, 7, 8, 10, 12, 14, 16, 24, 32, 48, 64)
_SHORT_CLIP, _LONG_CLIP = 3, 6
"""Flow and propagation, which often limit the sizes, start with the second or third frame, or with a key frame."""
_OFFSET_DB, _FAITHFUL_DB, _EXACT_DB = 12.0, 28.0, 38.0
"""PSNR between input and downscaled output: an offset of 1/4, the same image, and beyond doubt."""
_LEARNED_PARAMETERS = 10_000
"""A trained network of this size has no reason to be much less faithful in its own range than in another."""


class StateLeakError(UserError):
    """The model keeps state that cannot be reset in this process."""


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
    trial = _Detection(model)
    with warnings.catch_warnings(record=True) as caught, torch.no_grad(), exact_float32(), eager_mode():
        warnings.simplefilter("ignore")  # the model sees many inputs that it was not made for
        warnings.filterwarnings("always", align_corners.DEFAULT_WARNING)
        fit = trial.with_state(trial.first_fit())
        fit = trial.with_lengths(fit)
        fit, problems = trial.with_ranges(fit) if trained else (fit, [])
        fit = trial.with_sizes(trial.as_single_frames(fit))  # in a wrong range, other frames may seem to have no effect
        bordered = trial.mistaken_border(fit)
        rival = None if bordered else trial.rival_layout(fit)
        trial.find_cuda_calls(fit)
    if bordered:
        model.convention = replace(trial.declared, scale=bordered.scale, lost_pixels=bordered.lost_pixels)
        return detect(model, trained=trained)
    if rival and _is_clearly_better(rival, fit):
        model.convention = replace(trial.declared, layout=rival.convention.layout)
        return detect(model, trained=trained)
    if rival and not _is_clearly_better(fit, rival):
        problems.append(_unclear_layout(model, fit, rival))
    detected = replace(fit.convention, redirect_cuda=True) if trial.needs_cuda else fit.convention
    model.convention = replace(
        detected, value_range=detected.value_range or "0..1", channels=detected.channels or "rgb"
    )
    model.scale = detected.scale or 1
    if trained:
        with warnings.catch_warnings(), torch.no_grad(), exact_float32(), eager_mode():
            warnings.simplefilter("ignore")
            photo_trial.check_convention(model, trial.rivals(model.convention))
    leaves_corners_open = any(str(warning.message).startswith(align_corners.DEFAULT_WARNING) for warning in caught)
    if trained and leaves_corners_open and detected.align_corners is None:
        problems.append(
            f"{model.name} calls grid_sample without align_corners; if it was trained with PyTorch before 1.3, pass "
            "--align-corners"
        )
    return problems


def _unclear_layout(model: CustomNetwork, fit: Fit, rival: Fit) -> str:
    """Raise UserError, or return a warning if the model has no weights, or gives no image anyway."""
    problem = (
        f"the layout of {model.name} is assumed: it also takes {format_layout(str(rival.convention.layout))}, with "
        f"another result; pass --layout {fit.convention.layout} or --layout {rival.convention.layout}"
    )
    if fit.best_fidelity() > BROKEN_DB and list(model.parameters()):
        raise UserError(problem)
    return problem


class _Detection(Trial):
    """Refines a call that works, one property of the convention at a time."""

    suspected_ranges: dict[str, str] | None = None

    def rivals(self, convention: Convention) -> list[Mapping[str, str]]:
        """Return the changes of a convention that neither the user nor the trial has ruled out."""
        rivals: list[Mapping[str, str]] = []
        if not self.declared.value_range and convention.value_range == "0..1":
            rivals += filter(None, [self.suspected_ranges, {"value_range": "-1..1"}])
        if not self.declared.channels and convention.channels == "rgb":
            rivals.append({"channels": "bgr"})
        return rivals

    def with_state(self, fit: Fit) -> Fit:
        """Find out whether one call changes the result of the next."""
        if self.declared.stateful is not None:
            return fit
        other = trial_clip(len(fit.inputs), *fit.inputs.shape[2:], seed=1)

        self.model.convention = replace(fit.convention, stateful=not self.is_function)
        with self.model.running():  # leaves a module as it was
            self.rerun(fit, other, stateful=False)
            stateful = not _agree(fit, self.rerun(fit, fit.inputs, stateful=False))
        if not stateful:
            return replace(fit, convention=replace(fit.convention, stateful=False))
        with_resets = [self.rerun(fit, inputs, stateful=True) for inputs in (fit.inputs, fit.inputs, other, fit.inputs)]
        can_reset = _agree(with_resets[1], with_resets[3])
        if not can_reset and not self._is_only_noisy(fit, other):
            raise StateLeakError(
                f"{self.model.name} keeps state between calls that cannot be reset, so one clip would affect the next. "
                "Keep the state in attributes of a module, or benchmark the code by its path (file.py:Name)"
            )
        return replace(fit, convention=replace(fit.convention, stateful=can_reset))

    def _is_only_noisy(self, fit: Fit, other: Tensor) -> bool:
        """Return whether results vary as much after the same clip as after another one."""
        runs = [self.rerun(fit, inputs, stateful=False) for inputs in (other, fit.inputs, fit.inputs, fit.inputs)]
        outputs = [run.output.float() for run in runs[1:] if run]
        if len(outputs) < 3:
            return False
        after_other, after_same = (outputs[0] - outputs[1]).std(), (outputs[1] - outputs[2]).std()
        return bool(0.8 * after_same < after_other < 1.25 * after_same)

    def with_lengths(self, fit: Fit) -> Fit:
        """Find which clip lengths work."""
        length, _, height, width = fit.inputs.shape
        convention = fit.convention
        if convention.window:
            return self._with_window(fit)
        if convention.cell or not convention.takes_clips:
            return fit
        if convention.frame_multiple is None and convention.max_frames is None:
            step = next((step for step in _STEPS[:12] if self.works(fit, length + step, height, width)), None)
            if step is None:
                return replace(fit, convention=_with_fixed_length(convention, length))
            rule = f"{step}n+{length % step}" if length % step else step
            convention = replace(convention, frame_multiple=rule if step > 1 else None)
        if convention.min_frames is None:
            shorter = sorted({convention.padded_length(count) for count in range(1, length + 1)})
            index = bisect.bisect_left(shorter[:-1], True, key=lambda count: self.works(fit, count, height, width))
            convention = replace(convention, min_frames=shorter[index] if index else None)
        return replace(fit, convention=convention)

    def _with_window(self, fit: Fit) -> Fit:
        length, _, height, width = fit.inputs.shape
        longer = trial_clip(length + 2, height, width)
        if self.declared.window is None and self.rerun(fit, longer, window=length + 2):
            raise UserError(
                f"{self.model.name} returns one frame for any number of input frames; set the window length with "
                "--window N"
            )
        if self.declared.window is None and self.rerun(fit, longer[1:], window=length + 1):
            raise UserError(
                f"{self.model.name} takes windows of {length} and of {length + 1} frames; set the length that it was "
                "trained with as --window N"
            )
        if self.declared.window_target is not None:
            return fit
        scores = [max(fit.fidelity(window_target=i, output_range=name) for name in RANGES) for i in range(length)]
        is_clear = max(scores) > max(_FAITHFUL_DB, scores[length // 2] + 3)
        target = scores.index(max(scores)) if is_clear else None
        return replace(fit, convention=replace(fit.convention, window_target=target))

    def as_single_frames(self, fit: Fit) -> Fit:
        """Recognize a module that treats time as the batch axis. Frame by frame it needs far less memory."""
        if self.declared.layout or self.is_function or fit.convention.layout != "tchw" or fit.convention.min_frames:
            return fit
        if fit.convention.cell or not fit.convention.takes_clips or fit.convention.frame_multiple:
            return fit
        singles = [self.rerun(fit, frame[None]) for frame in fit.inputs]
        pairs = zip(singles, fit.output, strict=True)
        if not all(single and _same(single.output[0], frame, strictness=10) for single, frame in pairs):
            return fit
        return Fit(replace(fit.convention, layout="bchw"), fit.inputs[:1], fit.output[:1])

    def with_sizes(self, fit: Fit) -> Fit:
        """Find the multiple and the minimum of height and width."""
        side = fit.inputs.shape[2]
        length = _trial_length(fit.convention, _SHORT_CLIP)
        steps = (step for step in _STEPS if side % step == 0)
        multiple = fit.convention.size_multiple or next((step for step in steps if self._allows_step(fit, step)), side)
        smaller = range(multiple * math.ceil(4 / multiple), side, multiple)
        minimum = fit.convention.min_size
        if minimum is None and smaller and not self.works(fit, length, smaller[0], smaller[0]):
            index = bisect.bisect_left(smaller, True, 1, key=lambda size: self.works(fit, length, size, size))
            minimum = smaller[index] if index < len(smaller) else side
        return replace(fit, convention=replace(fit.convention, size_multiple=multiple, min_size=minimum or 1))

    def mistaken_border(self, fit: Fit) -> Convention | None:
        """Notice a lost border that is a multiple of the trial's size, and so looked like a smaller scale."""
        if self.declared.size_multiple or fit.convention.size_multiple != fit.inputs.shape[2]:
            return None
        return self.with_border(fit.convention, fit.inputs)

    def rival_layout(self, fit: Fit) -> Fit | None:
        """Return the most faithful layout that gives another result: three frames can pass for the three colours."""
        if self.declared.layout or len(fit.inputs) == 1 or fit.fidelity() >= _EXACT_DB:
            return None
        layouts = [layout for layout in ("tchw", "btchw", "bcthw", "cthw", "bchw") if layout != fit.convention.layout]
        convention = replace(fit.convention, output_layout=self.declared.output_layout)
        runs = [run for layout in layouts for run in self.run(replace(convention, layout=layout), fit.inputs)]
        rivals = [run for run in runs if run.output.shape == fit.output.shape and not _agree(run, fit)]
        return max(rivals, key=Fit.best_fidelity, default=None)

    def find_cuda_calls(self, fit: Fit) -> None:
        """Notice code that names CUDA while it runs there, since a copy of the model must also run on a CPU."""
        if self.model.device.type == "cuda" and self.declared.redirect_cuda is None:
            self.model.convention = fit.convention
            with self.model.running(), seeded(), cuda_calls.watched() as watch:
                self.model.call(fit.inputs)
            self.needs_cuda = watch.names_cuda

    def _allows_step(self, fit: Fit, step: int) -> bool:
        """Return whether sides can grow by `step`, in a short clip and in a longer one."""
        side = fit.inputs.shape[2]
        short, long = (_trial_length(fit.convention, frames) for frames in (_SHORT_CLIP, _LONG_CLIP))
        if not self.works(fit, short, side + step, side + 3 * step):
            return False
        return self.works(fit, long, side + 2 * step, side + step) or not self.works(fit, long, side, side)

    def with_ranges(self, fit: Fit) -> tuple[Fit, list[str]]:
        """Leave the default range only if it clearly fails and another clearly works; question the rest."""
        name, score = self.model.name, fit.fidelity()
        if score >= _EXACT_DB:
            return fit, []
        swapped = replace(fit, output=fit.output.flip(1))
        if fit.output.shape[1] == 3 and swapped.fidelity() > max(score + 5, _FAITHFUL_DB):
            raise UserError(f"{name} swaps red and blue; it must return the channel order (RGB or BGR) that it gets")
        # Among equally exact candidates, the first wins.
        best = max(self._range_candidates(fit), key=lambda candidate: min(candidate.fidelity(), _EXACT_DB))
        gain = best.fidelity() - score if best.fidelity() >= _FAITHFUL_DB else 0.0
        # A moderate constant offset also shrinks in a wider range, so it is no evidence of one.
        has_offset = score > _OFFSET_DB and fit.fidelity(centred=True) >= _FAITHFUL_DB
        is_offset = has_offset and not best.convention.output_range
        is_broken = score < BROKEN_DB and not is_offset
        is_learned = sum(parameter.numel() for parameter in self.model.parameters()) > _LEARNED_PARAMETERS
        if (is_broken and gain) or (is_learned and gain > 10 and score < _FAITHFUL_DB + 2):
            return best, []
        if gain > 8:
            better = best.convention
            ranges = str(better.value_range), str(better.output_range or better.value_range)
            self.suspected_ranges = {"value_range": ranges[0], "output_range": ranges[1]}
            advice = f"--value-range {ranges[0]} --output-range {ranges[1]}"
            return fit, [f"{name} reproduces its input to {score:.0f} dB, and {gain:.0f} dB better with {advice}"]
        if score < BROKEN_DB:
            return fit, [
                f"the output of {name} does not resemble its input ({score:.0f} dB after downscaling); check its "
                "weights, --value-range and --layout"
            ]
        return fit, []

    def _range_candidates(self, fit: Fit) -> Iterator[Fit]:
        """Yield the result under every pair of ranges that was not ruled out, equal ranges first."""
        ranges = [self.declared.value_range] if self.declared.value_range else list(RANGES)
        runs = [self.rerun(fit, fit.inputs, value_range=name) for name in ranges]
        yield from filter(None, runs)
        yield fit
        for run in filter(None, () if self.declared.output_range else runs):
            yield from (replace(run, convention=replace(run.convention, output_range=name)) for name in RANGES)


def _trial_length(convention: Convention, frames: int) -> int:
    """Return the number of frames of one call for a clip of about `frames`."""
    if not convention.takes_clips:
        return convention.window or 1
    lengths = [convention.padded_length(count) for count in range(1, frames + 1)]
    return max(length for length in lengths if length <= (convention.max_frames or length))


def _with_fixed_length(convention: Convention, length: int) -> Convention:
    if length == 1 and convention.layout == "tchw":
        return replace(convention, layout="bchw")
    return replace(convention, min_frames=length, max_frames=length)


def _is_clearly_better(fit: Fit, other: Fit) -> bool:
    return fit.best_fidelity() > max(BROKEN_DB, other.best_fidelity() + 3)


def _agree(first: Fit | None, second: Fit | None) -> bool:
    return first is not None and second is not None and _same(first.output, second.output)


def _same(first: Tensor, second: Tensor, strictness: float = 1) -> bool:
    """Compare outputs up to the rounding of nondeterministic kernels."""
    tolerance = 1e-4 if first.element_size() >= 4 else 2e-2
    first, second = first.float().nan_to_num(), second.float().nan_to_num()
    return bool((first - second).abs().max() <= tolerance / strictness * first.abs().max())
