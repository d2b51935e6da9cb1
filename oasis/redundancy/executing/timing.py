"""Time variants as they will be run: in their runtime, on whole frames, in turns with the original."""

import contextlib
import functools
import math
import statistics
import warnings
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from dataclasses import asdict, dataclass
from functools import cached_property
from typing import Any, cast

import torch
from jaxtyping import Float
from torch import Tensor, nn

from oasis.core.runs import failures
from oasis.core.runs.seeding import seeded
from oasis.core.runs.timing import comparison
from oasis.core.runs.timing.rounds import Seconds, ratios_of, seconds_of
from oasis.core.runs.user_code import describe_error
from oasis.data.video.regions import WORTHWHILE
from oasis.data.video.tensors import to_network
from oasis.errors import UserError
from oasis.networks.deploy import runtime
from oasis.networks.deploy.deployment import CHANNELS_LAST, EAGER, OPENVINO, Deployment
from oasis.networks.deploy.export import ExportError
from oasis.networks.keyframes.overhead import transfer_call
from oasis.networks.keyframes.selection import MAX_INTERVAL
from oasis.networks.keyframes.settings import KeyFrameSettings
from oasis.networks.stack.build import upscale_frames
from oasis.networks.stack.capabilities import Model, capabilities_of
from oasis.redundancy.cache import Cache
from oasis.redundancy.executing import exporting
from oasis.redundancy.executing.exporting import ExportPlan
from oasis.redundancy.inputs.original_model import OriginalModel, has_convolutions, is_lossless
from oasis.redundancy.inputs.samples import Frames
from oasis.redundancy.options import Workload
from oasis.redundancy.ranking.axis import Variant

HOPELESS = 5
"""A variant of one axis that takes this many times as long as the baseline is timed only if the budget allows."""
MAX_CALL_SHARE = 1 / 60
"""Frames are cropped if one call of the original would take a larger share of the budget."""
CUDA_SIZE, CUDA_SECONDS = (360, 640), 0.05
"""On CUDA, smaller frames or shorter rounds would mostly time kernel launches and synchronisation."""
BASELINE = "the original in"
EVERY_FRAME_LENGTH = 2
"""Beside key frames, a model whose frames all take the same time is timed on so many of each clip."""
OVERHEAD_ROUNDS = 3
"""The fastest of so many rounds gives the overhead of key frames; the first one may compile the model."""
MIN_CROP = 36
"""The smallest side to which a budget crops frames; some flow pyramids fail at 32 pixels."""
_FAILURES = (RuntimeError, UserError, MemoryError)
_Others = Mapping[str, tuple[str, Sequence[Callable[[], Any]]]]
"""Calls to time instead of a synthetic clip, by name, with the name of the model that must be installed for them."""
Timing = dict[str, Any]
"""For each of `aggregation.TIMES`, a ratio for every round, and the clip's `size`; or an `error`."""


@dataclass(frozen=True)
class Runnable:
    """A model with the way in which it runs. `simulated` is what its int8 layers gave for `saving.probe_of`."""

    model: nn.Module
    deployment: Deployment
    simulated: Tensor | None = None


class Timer:
    """Finds the fastest lossless way to run the original, and times variants against it. Results are cached.

    Args:
        network: The original.
        cache: The cache.
        workload: The frame size and the budget.
        frame_size: The size of the held-out clips.

    Attributes:
        unclear: The time ratios of each decision that noise left open, by what was compared.
    """

    def __init__(self, network: OriginalModel, cache: Cache, workload: Workload, frame_size: tuple[int, int]) -> None:
        self.network, self.cache, self.workload, self.frame_size = network, cache, workload, frame_size
        self.unclear: dict[str, list[float]] = {}
        self.threads = torch.get_num_threads()
        self.openvino = runtime.unavailable_reason() or runtime.version()
        self._settings = {**asdict(workload), "frames": frame_size, "threads": self.threads, "openvino": self.openvino}

    @property
    def key(self) -> dict[str, Any]:
        """What a timing against the lossless baseline depends on."""
        return {**self._settings, "plan": asdict(self.export_plan), "baseline": [self.baseline["mode"], self.size]}

    @property
    def size(self) -> tuple[int, int, int]:
        """Frames, height and width of the clip on which choices are timed."""
        frames, height, width = self.baseline["size"]
        return frames, height, width

    @cached_property
    def export_plan(self) -> ExportPlan:
        """How the original exports to ONNX."""
        if reason := runtime.unavailable_reason():
            return ExportPlan(reason=reason)

        def plan() -> dict[str, Any]:
            on_cpu = self.network.model if self.network.options.device == "cpu" else self.network.copy().cpu()
            with_parts = self.network.options.runtime == "openvino"
            return asdict(exporting.plan_export(self.network, on_cpu, with_parts=with_parts))

        return ExportPlan.from_json(self.cache.record("export", plan, openvino=self.openvino))

    @property
    def has_openvino(self) -> bool:
        """Whether variants can run in OpenVINO, and so in int8."""
        return self.network.options.runtime == "openvino" and self.export_plan.share > 0

    @cached_property
    def baseline(self) -> Mapping[str, Any]:
        """The fastest lossless `mode`, the `seconds` of each mode in every round, and the `size` of the clip."""
        return self.cache.record("baseline", self._measure_baseline, **self._settings, plan=asdict(self.export_plan))

    def seconds_per_pixel(self, mode: str = EAGER) -> float:
        """Return the time of the original for one LQ pixel of one frame; in eager PyTorch if `mode` was not timed."""
        seconds = self.baseline["seconds"]
        return float(statistics.median(seconds.get(mode, seconds[EAGER])) / math.prod(self.baseline["size"]))

    @property
    def lossless(self) -> Deployment:
        """The fastest lossless deployment of the original."""
        return self._openvino if self.baseline["mode"] == OPENVINO else Deployment(self.baseline["mode"])

    def deploy(self, variant: Variant, model: nn.Module) -> Deployment:
        """Return how a variant runs: int8 in OpenVINO, 16-bit types and hooks in PyTorch, the rest as the baseline."""
        mode = self.baseline["mode"]
        if variant.has_int8:
            mode = OPENVINO
        elif variant.execution == "hooked":
            mode = EAGER
        elif half_types := [step.settings["dtype"] for step in variant.steps if step.axis == "precision"]:
            mode = self._memory_format(model, half_types[0])
        return self._deployment(model, mode)

    def is_faster(self, what: str, ratios: Sequence[float]) -> bool:
        """Decide by the time ratios of some rounds. If noise leaves it open, the answer is no; see `unclear`."""
        if (verdict := comparison.verdict(ratios)) == "unclear":
            self.unclear[what] = list(ratios)
        return verdict == "faster"

    def compare(self, variant: Runnable, to_beat: float = 1.0) -> Timing:
        """Time a variant until it is clear whether it beats a share of the lossless time. It is never reported."""

        def relative(seconds: Seconds) -> list[list[float]]:
            return [[ratio / to_beat for ratio in ratios_of(seconds["variant"], seconds["lossless"])]]

        runnables = {"lossless": Runnable(self.network.model, self.lossless), "variant": variant}
        seconds = self._rounds_to_decide(runnables, self.size, relative)
        return {"time_ratio_lossless": ratios_of(seconds["variant"], seconds["lossless"]), "size": self.size}

    def compare_with_both(self, variant: Runnable | None, *, final: bool = True) -> Timing:
        """Time a variant for the report, in the same rounds as the given network and the lossless baseline.

        Args:
            variant: The variant; None for the lossless baseline itself.
            final: It is the reduced model, which gets a longer clip and more rounds than a variant of one axis.
        """
        runnables, (given, mode, name) = self._beside_references(variant)

        def to_lossless(seconds: Seconds) -> list[list[float]]:
            return [ratios_of(seconds[name], seconds[mode if variant else given])]

        if final:
            seconds = self._rounds_to_decide(runnables, self.final_size, to_lossless, self.workload.budget / 20)
        elif variant is None or not self._is_hopeless(variant):
            seconds = self._rounds(runnables, self.size, lambda _: self.workload.budget / 100)
        else:
            return {}
        references = {"time_ratio": given, "time_ratio_lossless": mode}
        ratios = {column: ratios_of(seconds[name], seconds[other]) for column, other in references.items()}
        return {**ratios, "size": self.final_size if final else self.size}

    def compare_on_clips(
        self, variant: Runnable, clips: Sequence[Frames], key_frames: KeyFrameSettings, *, final: bool
    ) -> Timing:
        """Time a model with key frames on real clips, in the same rounds as itself on every frame and the references.

        Args:
            variant: The model.
            clips: The LQ clips. They are shortened, and then cropped, if the budget needs that.
            key_frames: The settings.
            final: It is the reduced model, which gets longer rounds, and more if they are needed.
        """
        is_original = variant.model is self.network.model
        runnables, (given, mode, name) = self._beside_references(None if is_original else variant)
        allowance = self.workload.budget / (20 if final else 100)
        timed = _within(clips, allowance / self._seconds_of(variant) * math.prod(self.size))
        is_constant = capabilities_of(variant.model).gives_single_frames and not any(map(_has_still_parts, timed))
        starts = [clip[: EVERY_FRAME_LENGTH if is_constant else None] for clip in timed]
        share = sum(clip.numel() for clip in starts) / sum(clip.numel() for clip in timed)
        others = {
            key: (key, [functools.partial(_upscale, runnables[key].model, lq) for lq in starts]) for key in runnables
        }
        others["key frames"] = (
            name,
            [functools.partial(_upscale, variant.model, lq, key_frames=key_frames) for lq in timed],
        )

        def ratios(seconds: Seconds, reference: str = name) -> list[float]:
            return [share * ratio for ratio in ratios_of(seconds["key frames"], seconds[reference])]

        if final:
            seconds = self._rounds_to_decide(runnables, self.size, lambda seconds: [ratios(seconds)], allowance, others)
        else:
            seconds = self._rounds(runnables, self.size, lambda _: allowance, others)
        references = {"time_ratio": given, "time_ratio_lossless": mode, "time_ratio_every_frame": name}
        size = [sum(map(len, timed)), *max((clip.shape[2:] for clip in timed), key=math.prod)]
        is_whole = all(part.shape[2:] == clip.shape[2:] for part, clip in zip(timed, clips, strict=True))
        return {column: ratios(seconds, other) for column, other in references.items()} | {
            "size": size,
            "whole": is_whole,
        }

    def key_frame_overhead(self, variant: Runnable, clips: Sequence[Frames]) -> float | None:
        """Return the time to match and transfer a frame, as a share of a model's time for a frame.

        Both are timed on the start of the first clip that moves. Returns None if there is no such clip.
        """
        for clip in clips:
            (lq,) = _within([clip[: MAX_INTERVAL + 1]], (MAX_INTERVAL + 1) * math.prod(self.size[1:]))
            frames = to_network(lq).to(self.network.options.device)
            transfer = transfer_call(frames, capabilities_of(variant.model).scale)
            if transferred := transfer():
                upscale = functools.partial(_upscale, variant.model, lq[:1])
                with variant.deployment.installed(variant.model):
                    rounds = [(self._time([transfer]), self._time([upscale])) for _ in range(OVERHEAD_ROUNDS)]
                transfer_seconds, frame_seconds = map(min, zip(*rounds, strict=True))
                return round(transfer_seconds / transferred / frame_seconds, 2)
        return None

    def _beside_references(self, variant: Runnable | None) -> tuple[dict[str, Runnable], tuple[str, str, str]]:
        """Return what is timed by name, and the names of the given network, the lossless baseline and the variant."""
        mode, given = self.lossless.mode, "given" if self.network.is_simplified else EAGER
        runnables = {
            given: Runnable(self.network.given, Deployment()),
            mode: Runnable(self.network.model, self.lossless),
        }
        return runnables | ({"variant": variant} if variant else {}), (given, mode, "variant" if variant else mode)

    @property
    def final_size(self) -> tuple[int, int, int]:
        """Frames, height and width of the clip on which a reduced model is timed."""
        _, height, width = self.size
        return self._frames(self.workload.budget / 100 / (self.seconds_per_pixel() * height * width)), height, width

    def release(self) -> None:
        """Free the memory of the compiled baseline."""
        if "_openvino" in vars(self):
            self._openvino.release()

    def _measure_baseline(self) -> dict[str, Any]:
        model, size = self.network.model, self._size()
        deployments = [Deployment(), *self._lossless_alternatives()]
        runnables = {deployment.mode: Runnable(model, deployment) for deployment in deployments}
        # A whole graph gives a portable file. Nothing else is a reason to leave eager PyTorch in a tie.
        default = OPENVINO if OPENVINO in runnables and self.export_plan.whole else EAGER

        def to_default(seconds: Seconds) -> list[list[float]]:
            return [ratios_of(rounds, seconds[default]) for rounds in seconds.values()]

        try:
            seconds = self._rounds_to_decide(runnables, size, to_default)
        except _FAILURES as error:
            problem = f"the model does not run on frames of {size[1]}x{size[2]} ({describe_error(error)[:120]})"
            if self.workload.size is not None:
                raise UserError(f"{problem}; use a smaller --size") from error
            warnings.warn(f"{problem}, so it is timed on a crop; set another size with --size", stacklevel=2)
            failures.note()
            size = size[0], self.network.example.shape[3], self.network.example.shape[4]
            seconds = self._rounds_to_decide(runnables, size, to_default)
        ratios = dict(zip(seconds, to_default(seconds), strict=True))
        faster = [mode for mode in ratios if self.is_faster(f"{BASELINE} {mode}", ratios[mode])]
        mode = min(faster, key=lambda mode: statistics.median(ratios[mode]), default=default)
        return {"mode": mode, "seconds": seconds, "size": size}

    def _memory_format(self, model: nn.Module, dtype: str) -> str:
        """Return the faster mode in PyTorch for a 16-bit type, whose kernels may prefer another one than float32's."""

        def time_both() -> dict[str, Any]:
            timings = {mode: self.compare(Runnable(model, Deployment(mode))) for mode in (EAGER, CHANNELS_LAST)}
            return {"mode": min(timings, key=lambda mode: statistics.median(timings[mode]["time_ratio_lossless"]))}

        if CHANNELS_LAST not in self.baseline["seconds"]:
            return EAGER
        return str(self.cache.record("memory-format", time_both, dtype=dtype, **self.key)["mode"])

    def _seconds_of(self, variant: Runnable) -> float:
        lq = clip_of_size(self.network.example, self.size)
        with variant.deployment.installed(variant.model):
            self._warm_up(variant, lq)
            return self._time([functools.partial(_upscale, variant.model, lq)])

    def _is_hopeless(self, variant: Runnable) -> bool:
        seconds = self._seconds_of(variant)
        lossless = statistics.median(self.baseline["seconds"][self.baseline["mode"]])
        return seconds > HOPELESS * lossless and comparison.LOOKS[0] * seconds > self.workload.budget / 10

    def _lossless_alternatives(self) -> list[Deployment]:
        """Return the other ways in which the original runs, and gives the same output."""
        model, lq = self.network.model, self.network.small_example
        alternatives = [Deployment(CHANNELS_LAST)] if has_convolutions(model) else []
        with contextlib.suppress(ExportError):
            alternatives += [self._openvino] if self.has_openvino else []
        return [deployment for deployment in alternatives if is_lossless(model, deployment, lq)]

    @cached_property
    def _openvino(self) -> Deployment:
        return self._deployment(self.network.model, OPENVINO)

    def _deployment(self, model: nn.Module, mode: str) -> Deployment:
        return exporting.deploy(self.network, model, self.export_plan) if mode == OPENVINO else Deployment(mode)

    def _size(self) -> tuple[int, int, int]:
        """Return the clip to time. The clips' frames are cropped if a call would take too much of the budget."""
        example, limit = self.network.example, self.workload.budget * MAX_CALL_SHARE
        per_pixel = min(self._seconds(example) for _ in range(2)) / example[0, 0].numel()
        frame = self.frame_size if example.is_cpu else max(self.frame_size, CUDA_SIZE, key=math.prod)
        size = self.workload.size or shrunk(frame, limit / per_pixel / self._frames(affordable=0))
        frames = self._frames(self.workload.budget / 100 / (per_pixel * math.prod(size)))
        has_attention = any("attention" in name or "bmm" in name for name in self.network.count.by_operator)
        if has_attention and self.workload.size is None:  # its time may grow with the square of the area
            with contextlib.suppress(*_FAILURES):  # the rounds report it
                seconds = self._seconds(clip_of_size(example, (frames, *size)))
                size = shrunk(size, math.prod(size) * math.sqrt(limit / seconds))
        return frames, *size

    def _seconds(self, lq: Tensor) -> float:
        return self._time([functools.partial(_upscale, self.network.model, lq)])

    def _frames(self, affordable: float) -> int:
        """Return the length of a timed clip: one frame shows the cost of an image or sliding-window network."""
        if capabilities_of(self.network.model).gives_single_frames:
            return 1
        return min(max(int(affordable), 2), self.network.example.shape[2])

    def _rounds_to_decide(
        self,
        runnables: Mapping[str, Runnable],
        size: tuple[int, int, int],
        ratios: Callable[[Seconds], list[list[float]]],
        to_refine: float = 0.0,
        others: _Others | None = None,
    ) -> Seconds:
        """Time until some ratios are clear or half of the budget is spent; `to_refine` seconds go to precision."""

        def is_clear(seconds: Seconds) -> bool:
            return all(comparison.verdict(values) != "unclear" for values in ratios(seconds))

        def allowance(seconds: Seconds) -> float:
            if not is_clear(seconds):
                return self.workload.budget / 2
            return 0.0 if all(map(comparison.is_precise, ratios(seconds))) else to_refine

        seconds = self._rounds(runnables, size, allowance, others)
        if not is_clear(seconds):
            failures.note()  # the machine may be quieter next time
        return seconds

    def _rounds(
        self,
        runnables: Mapping[str, Runnable],
        size: tuple[int, int, int],
        allowance: Callable[[Seconds], float],
        others: _Others | None = None,
    ) -> Seconds:
        """Return the seconds of every round by name. Switching the runtime happens outside the clock."""
        lq = clip_of_size(self.network.example, size)
        with contextlib.ExitStack() as stack:
            calls, installers = {}, dict[str, Any]()
            for name, runnable in runnables.items():
                installers[name] = functools.partial(runnable.deployment.installed, runnable.model)
                if runnable.model is not self.network.model:  # installing it again would discard its 16-bit weights
                    stack.enter_context(installers[name]())
                    installers[name] = contextlib.nullcontext
                if others is None:
                    with installers[name]():
                        repeats = self._warm_up(runnable, lq)
                    call = functools.partial(_upscale, runnable.model, lq)
                    calls[name] = functools.partial(self._time, [call], repeats, installers[name])
            for name, (model, functions) in (others or {}).items():
                calls[name] = functools.partial(self._time, functions, 1, installers[model])
                if not lq.is_cpu or runnables[model].deployment.mode == OPENVINO:
                    calls[name]()  # compiles for these sizes
            return comparison.time_in_turns(calls, allowance)

    def _warm_up(self, runnable: Runnable, lq: Tensor) -> int:
        """Compile what an installed model needs, and return how many calls fill one round."""
        calls = [functools.partial(_upscale, runnable.model, lq)]
        if not lq.is_cpu or runnable.deployment.needs_warm_up(lq.shape):  # on a CPU, only OpenVINO needs it
            self._time(calls)
        return 1 if lq.is_cpu else math.ceil(CUDA_SECONDS / self._time(calls))

    def _time(
        self,
        calls: Sequence[Callable[[], Any]],
        repeats: int = 1,
        installed: Callable[[], contextlib.AbstractContextManager[None]] = contextlib.nullcontext,
    ) -> float:
        def repeated(call: Callable[[], Any]) -> None:
            for _ in range(repeats):
                call()

        with installed(), seeded(), failures.noting_out_of_memory():
            timed = (call if repeats == 1 else functools.partial(repeated, call) for call in calls)
            return sum(seconds_of(call, self.network.options.device) for call in timed) / repeats


def _upscale(model: nn.Module, lq: Float[Tensor, "1 3 t h w"] | Frames, **options: Any) -> None:
    """Run a model as `oasis upscale` does, on a real clip or on a synthetic one, which has no cuts."""
    if not hasattr(model, "tiling"):  # a variant that only ranks, such as one with hooks, never meets the stack
        torch.no_grad()(model)(lq)
        return
    frames, is_real = (lq, True) if lq.ndim == 4 else (lq[0].transpose(0, 1), False)
    deque(upscale_frames(cast(Model, model), frames, find_cuts=is_real, check=False, **options), maxlen=0)


def _within(clips: Sequence[Frames], pixels: float) -> list[Frames]:
    """Return the start of each clip, cropped at the centre if one group of frames has more than its share of pixels."""
    areas = sum(math.prod(clip.shape[2:]) for clip in clips)
    length, parts = int(max(MAX_INTERVAL + 1, min(pixels / areas, max(map(len, clips))))), []
    for clip in clips:
        whole = clip.shape[2], clip.shape[3]
        height, width = shrunk(whole, math.prod(whole) * pixels / (length * areas))
        top, left = (whole[0] - height) // 2, (whole[1] - width) // 2
        parts.append(clip[:length, :, top : top + height, left : left + width].contiguous())
    return parts


def _has_still_parts(clip: Frames) -> bool:
    """Return whether so little changes in some frame that a model without key frames may skip the rest."""
    return bool(((clip[1:] != clip[:-1]).any(1).float().mean((1, 2)) <= WORTHWHILE / 2).any())


def describe_noise(unclear: Mapping[str, Sequence[float]]) -> list[str]:
    """Return one warning about all decisions that noise left open, or none."""
    cases = "; ".join(f"{what}: {describe_speed(ratios)} in {len(ratios)} rounds" for what, ratios in unclear.items())
    advice = "run again on idle cores, or raise --budget"
    return [f"not chosen, because the machine was too noisy to show a speed-up ({advice}): {cases}"] if cases else []


def describe_speed(ratios: Sequence[float]) -> str:
    """Return the speed-up that some time ratios show, with its 95 % confidence interval."""
    median, low, high = comparison.median_with_interval(ratios)
    remark = ", not significant" if low < 1 < high else ""
    return f"{1 / median:.2f}x ({1 / high:.2f} to {1 / low:.2f}{remark})"


def shrunk(size: tuple[int, int], max_pixels: float) -> tuple[int, int]:
    """Return the largest crop with the same aspect ratio and at most so many pixels."""
    factor = math.sqrt(max_pixels / (size[0] * size[1]))
    if factor >= 1:
        return size
    height, width = (min(side, max(MIN_CROP, int(factor * side) // 4 * 4)) for side in size)
    return height, width


def clip_of_size(example: Tensor, size: tuple[int, int, int]) -> Float[Tensor, "1 3 t h w"]:
    """Repeat a calibration clip in space and time; time does not depend on the content."""
    frames, height, width = size
    repeats = -(-height // example.shape[3]), -(-width // example.shape[4])
    return example.repeat(1, 1, -(-frames // example.shape[2]), *repeats)[:, :, :frames, :height, :width].contiguous()
