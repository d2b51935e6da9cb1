"""Time variants as they will be run: in their runtime, on whole frames, in turns with the original."""

import contextlib
import functools
import math
import statistics
import warnings
from collections.abc import Callable, Mapping, Sequence
from dataclasses import asdict, dataclass
from functools import cached_property
from typing import Any

import torch
from jaxtyping import Float
from torch import Tensor, nn

from oasis.deploy import runtime
from oasis.deploy.deployment import CHANNELS_LAST, EAGER, OPENVINO, Deployment
from oasis.deploy.export import ExportError
from oasis.errors import UserError
from oasis.networks.base import SingleImage
from oasis.networks.inference import forward_clip
from oasis.networks.loading.custom import CustomNetwork
from oasis.networks.state import seeded
from oasis.redundancy.cache import Cache
from oasis.redundancy.executing import execution, exporting
from oasis.redundancy.executing.exporting import ExportPlan
from oasis.redundancy.inputs.original_model import OUT_OF_MEMORY, OriginalModel, has_convolutions, is_lossless
from oasis.redundancy.options import Workload
from oasis.redundancy.ranking.axis import Variant
from oasis.runs import failures
from oasis.runs.timing import comparison
from oasis.runs.timing.comparison import Seconds, ratios_of
from oasis.runs.user_code import describe_error

HOPELESS = 5
"""A variant of one axis that takes this many times as long as the baseline is timed only if the budget allows."""
MAX_CALL_SHARE = 1 / 60
"""Frames are cropped if one call of the original would take a larger share of the budget."""
CUDA_SIZE, CUDA_SECONDS = (360, 640), 0.05
"""On CUDA, smaller frames or shorter rounds would mostly time kernel launches and synchronisation."""
BASELINE = "the original in"
EVERY_FRAME_LENGTH = 4
"""Beside key frames, a model is timed on so many frames of each clip: its time does not depend on the content."""
MIN_CROP = 36
"""The smallest side to which a budget crops frames; some flow pyramids fail at 32 pixels."""
_FAILURES = (RuntimeError, UserError, *OUT_OF_MEMORY)
_Others = Mapping[str, tuple[str, Sequence[Callable[[], Any]]]]
"""Further calls to time together, by name, with the name of the model that must be installed for them."""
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

    def can_time_whole(self, variant: Runnable, clips: Sequence[Tensor]) -> bool:
        """Return whether a model can upscale some clips in every round within the budget."""
        frames = sum(lq[0, 0].numel() for lq in clips) / math.prod(self.size)
        return frames * self._seconds_of(variant) <= self.workload.budget / 20

    def compare_on_clips(
        self,
        variant: Runnable,
        clips: Sequence[Tensor],
        calls: Sequence[Callable[[], Any]],
        *,
        whole: bool,
        final: bool,
    ) -> Timing:
        """Time a model with key frames against itself on every frame; the references run on one frame in each round.

        Args:
            variant: The model.
            clips: The LQ clips.
            calls: Upscale each clip with key frames.
            whole: Otherwise the calls leave the network's work on key frames out and return their LQ pixels, which are
                priced by the one frame of the same round.
            final: It is the reduced model, which gets more rounds if they are needed.
        """
        runnables, (given, mode, name) = self._beside_references(
            variant if variant.model is not self.network.model else None
        )
        starts = [lq[:, :, :EVERY_FRAME_LENGTH] for lq in clips]
        every_frame = [functools.partial(variant.model, lq) for lq in starts] if whole else []
        with variant.deployment.installed(variant.model), torch.no_grad():
            key_pixels = sum(0 if isinstance(result := call(), Tensor) else result for call in calls)  # also warms up
        pixels = sum(lq[0, 0].numel() for lq in clips)

        def to_every_frame(seconds: Seconds) -> list[list[float]]:
            if whole:
                share = sum(lq[0, 0].numel() for lq in starts) / pixels
                return [[share * ratio for ratio in ratios_of(seconds["key frames"], seconds["every frame"])]]
            per_pixel = [time / math.prod(self.size) for time in seconds[name]]
            return [[(ratio + key_pixels) / pixels for ratio in ratios_of(seconds["key frames"], per_pixel)]]

        others = {"key frames": (name, calls)} | ({"every frame": (name, every_frame)} if whole else {})
        if final:
            seconds = self._rounds_to_decide(runnables, self.size, to_every_frame, self.workload.budget / 20, others)
        else:
            seconds = self._rounds(runnables, self.size, lambda _: self.workload.budget / 100, others)
        ratios, timing = to_every_frame(seconds)[0], {}
        for column, other in {"time_ratio": given, "time_ratio_lossless": mode}.items():
            timing[column] = [
                ratio * share for ratio, share in zip(ratios, ratios_of(seconds[name], seconds[other]), strict=True)
            ]
        size = [sum(lq.shape[2] for lq in clips), *max((lq.shape[3:] for lq in clips), key=math.prod)]
        return {**timing, "time_ratio_every_frame": ratios, "size": size, "whole": whole}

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
            return self._time([functools.partial(variant.model, lq)])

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
        call = functools.partial(forward_clip, self.network.model, lq)
        return execution.seconds_of(call, self.network.options.device)

    def _frames(self, affordable: float) -> int:
        """Return the length of a timed clip: one frame shows the cost of an image or sliding-window network."""
        model = self.network.model
        convention = model.convention if isinstance(model, CustomNetwork) else None
        if isinstance(model, SingleImage) or (convention and not (convention.takes_clips or convention.stateful)):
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
                with installers[name]():
                    repeats = self._warm_up(runnable, lq)
                call = functools.partial(runnable.model, lq)
                calls[name] = functools.partial(self._time, [call], repeats, installers[name])
            for name, (model, functions) in (others or {}).items():
                calls[name] = functools.partial(self._time, functions, 1, installers[model])
            return comparison.time_in_turns(calls, allowance)

    def _warm_up(self, runnable: Runnable, lq: Tensor) -> int:
        """Compile what an installed model needs, and return how many calls fill one round."""
        calls = [functools.partial(runnable.model, lq)]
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

        with installed(), torch.no_grad(), seeded():
            timed = (call if repeats == 1 else functools.partial(repeated, call) for call in calls)
            return sum(execution.seconds_of(call, self.network.options.device) for call in timed) / repeats


def describe_noise(unclear: Mapping[str, Sequence[float]]) -> list[str]:
    """Return one warning about all decisions that noise left open, or none."""
    cases = "; ".join(f"{what}: {describe_speed(ratios)} in {len(ratios)} rounds" for what, ratios in unclear.items())
    advice = "run again on idle cores, or raise --budget"
    return [f"not chosen, because the machine was too noisy to show a speed-up ({advice}): {cases}"] if cases else []


def describe_speed(ratios: Sequence[float]) -> str:
    """Return the speed-up that some time ratios show, with its 95 % confidence interval."""
    median, low, high = comparison.median_with_interval(ratios)
    return f"{1 / median:.2f}x ({1 / high:.2f} to {1 / low:.2f}{', not significant' * (low < 1 < high)})"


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
