"""Time variants as they will be run: in their runtime, on whole frames, in turns with the original."""

import contextlib
import functools
import math
import statistics
import warnings
from collections.abc import Mapping
from dataclasses import asdict, dataclass
from functools import cached_property
from typing import Any

import torch
from jaxtyping import Float
from torch import Tensor, nn

from oasis import runs
from oasis.deploy import runtime
from oasis.deploy.deployment import CHANNELS_LAST, EAGER, OPENVINO, Deployment
from oasis.deploy.export import ExportError
from oasis.errors import UserError
from oasis.networks.base import SingleImage
from oasis.networks.custom import CustomNetwork
from oasis.networks.inference import forward_clip
from oasis.networks.state import seeded
from oasis.redundancy import execution, exporting
from oasis.redundancy.axis import Variant
from oasis.redundancy.exporting import ExportPlan
from oasis.redundancy.gradients import OUT_OF_MEMORY
from oasis.redundancy.options import Workload
from oasis.redundancy.original_model import OriginalModel, has_convolutions, is_lossless
from oasis.runs.timing.rounds import measure
from oasis.runs.user_code import describe_error

MIN_ROUNDS, MAX_ROUNDS, MAX_FINAL_ROUNDS = 3, 7, 15
"""Rounds are added while they take less than a hundredth of the budget, or a twentieth for the reduced model."""
HOPELESS = 5
"""A variant that takes this many times as long as the baseline, as through a hook, gets only one round."""
TIE = 1.03
"""OpenVINO is the lossless baseline unless it takes longer than PyTorch by more than this: it gives a portable file."""
MIN_CROP = 36
"""The smallest side to which a budget crops frames; some flow pyramids fail at 32 pixels."""
_FAILURES = (RuntimeError, UserError, *OUT_OF_MEMORY)
Timing = dict[str, list[float]]
"""For each of `aggregation.TIMES`, a ratio for every round. `Reducer` adds the clip's `size`, or an `error`."""


@dataclass(frozen=True)
class Runnable:
    """A model with the way in which it runs."""

    model: nn.Module
    deployment: Deployment


class Timer:
    """Finds the fastest lossless way to run the original, and times variants against it. Results are cached.

    Args:
        network: The original.
        store: The cache.
        workload: The frame size and the budget.
        frame_size: The size of the held-out clips.
    """

    def __init__(
        self, network: OriginalModel, store: runs.Store, workload: Workload, frame_size: tuple[int, int]
    ) -> None:
        self.network, self.store, self.workload, self.frame_size = network, store, workload, frame_size
        self.threads = torch.get_num_threads()
        machine = {"threads": self.threads, "openvino": runtime.unavailable_reason() or runtime.version()}
        self.key = runs.hash_of_values(**asdict(workload), frame_size=frame_size, **machine)[:8]

    @cached_property
    def export_plan(self) -> ExportPlan:
        """How the original exports to ONNX."""
        if reason := runtime.unavailable_reason():
            return ExportPlan(reason=reason)

        def plan() -> dict[str, Any]:
            on_cpu = self.network.model if self.network.options.device == "cpu" else self.network.copy().cpu()
            with_parts = self.network.options.runtime == "openvino"
            return asdict(exporting.plan_export(self.network, on_cpu, with_parts=with_parts))

        return ExportPlan.from_json(self.store.record("export", plan))

    @property
    def has_openvino(self) -> bool:
        """Whether variants can run in OpenVINO, and so in int8."""
        return self.network.options.runtime == "openvino" and self.export_plan.share > 0

    @cached_property
    def baseline(self) -> Mapping[str, Any]:
        """The fastest lossless `mode`, the `seconds` of each mode in every round, and the `size` of the clip."""
        return self.store.record(f"baseline-{self.key}", self._measure_baseline)

    def seconds_per_pixel(self, mode: str = EAGER) -> float:
        """Return the time of the original for one LQ pixel of one frame; in eager PyTorch if `mode` was not timed."""
        seconds = self.baseline["seconds"]
        return float(statistics.median(seconds.get(mode, seconds[EAGER])) / math.prod(self.baseline["size"]))

    @property
    def baseline_ratios(self) -> list[float]:
        """The time of the lossless baseline as a share of that in eager PyTorch, for every round."""
        return _ratios(self.baseline["seconds"][self.baseline["mode"]], self.baseline["seconds"][EAGER])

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
        elif mode == OPENVINO and any(step.axis == "precision" for step in variant.steps):
            mode = CHANNELS_LAST if CHANNELS_LAST in self.baseline["seconds"] else EAGER
        return self._deployment(model, mode)

    def compare(self, variant: Runnable) -> Timing:
        """Time a variant against the lossless baseline. Its ratio to eager PyTorch follows from the baseline's."""
        runnables = {"lossless": Runnable(self.network.model, self.lossless), "variant": variant}
        seconds = self._rounds(runnables, self.baseline["size"], self.workload.budget / 100, MAX_ROUNDS)
        ratios = _ratios(seconds["variant"], seconds["lossless"])
        to_eager = statistics.median(self.baseline_ratios)
        return {"time_ratio": [to_eager * ratio for ratio in ratios], "time_ratio_lossless": ratios}

    def compare_with_both(self, variant: Runnable) -> Timing:
        """Time a reduced model for longer, in the same rounds as eager PyTorch and the lossless baseline."""
        runnables = {"variant": variant, EAGER: Runnable(self.network.model, Deployment())}
        runnables[self.lossless.mode] = Runnable(self.network.model, self.lossless)
        seconds = self._rounds(runnables, self.final_size, self.workload.budget / 20, MAX_FINAL_ROUNDS)
        references = {"time_ratio": EAGER, "time_ratio_lossless": self.lossless.mode}
        return {name: _ratios(seconds["variant"], seconds[mode]) for name, mode in references.items()}

    @property
    def final_size(self) -> tuple[int, int, int]:
        """Frames, height and width of the clip on which a reduced model is timed."""
        _, height, width = self.baseline["size"]
        return self._frames(self.workload.budget / 50 / (self.seconds_per_pixel() * height * width)), height, width

    def release(self) -> None:
        """Free the memory of the compiled baseline."""
        if "_openvino" in vars(self):
            self._openvino.release()

    def _measure_baseline(self) -> dict[str, Any]:
        model, size = self.network.model, self._size()
        deployments = [Deployment(), *self._lossless_alternatives()]
        runnables = {deployment.mode: Runnable(model, deployment) for deployment in deployments}
        try:
            seconds = self._rounds(runnables, size, self.workload.budget / 30, MAX_FINAL_ROUNDS)
        except _FAILURES as error:
            problem = f"the model does not run on frames of {size[1]}x{size[2]} ({describe_error(error)[:120]})"
            if self.workload.size is not None:
                raise UserError(f"{problem}; use a smaller --size") from error
            warnings.warn(f"{problem}, so it is timed on a crop; set another size with --size", stacklevel=2)
            size = size[0], self.network.example.shape[3], self.network.example.shape[4]
            seconds = self._rounds(runnables, size, self.workload.budget / 30, MAX_FINAL_ROUNDS)
        costs = {mode: statistics.median(_ratios(rounds, seconds[EAGER])) for mode, rounds in seconds.items()}
        bias = {CHANNELS_LAST: TIE, OPENVINO: 1 / TIE}  # a tie is no reason to change the layout
        return {
            "mode": min(costs, key=lambda mode: costs[mode] * bias.get(mode, 1.0)),
            "seconds": seconds,
            "size": size,
        }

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
        """Return the clip to time. The clips' frames are cropped if a call would take a twentieth of the budget."""
        example, limit = self.network.example, self.workload.budget / 20
        per_pixel = min(self._seconds(example) for _ in range(2)) / example[0, 0].numel()
        size = self.workload.size or shrunk(self.frame_size, limit / per_pixel / self._frames(affordable=0))
        frames = self._frames(self.workload.budget / 100 / (per_pixel * math.prod(size)))
        has_attention = any("attention" in name or "bmm" in name for name in self.network.count.by_operator)
        if has_attention and self.workload.size is None:  # its time may grow with the square of the area
            with contextlib.suppress(*_FAILURES):  # the rounds report it
                seconds = self._seconds(_clip_of_size(example, (frames, *size)))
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

    def _rounds(
        self, runnables: Mapping[str, Runnable], size: tuple[int, int, int], seconds: float, max_rounds: int
    ) -> dict[str, list[float]]:
        """Return the seconds of every round by name. Seeding and switching the runtime happen outside the clock."""
        lq, device = _clip_of_size(self.network.example, size), self.network.options.device
        recorded: dict[str, list[float]] = {name: [] for name in runnables}

        def time_call(name: str) -> None:
            model, deployment = runnables[name].model, runnables[name].deployment
            with deployment.installed(model), torch.no_grad(), seeded():
                recorded[name].append(execution.seconds_of(functools.partial(model, lq), device))

        calls = {name: functools.partial(time_call, name) for name in runnables}
        # On a CPU, only OpenVINO's first call differs enough from the others to need a warm-up.
        for name, runnable in runnables.items():
            if device != "cpu" or runnable.deployment.needs_warm_up(size):
                measure({name: calls[name]}, 1, warm_up=0)
                recorded[name].clear()
        measure(calls, 1, warm_up=0)
        first = {name: times[0] for name, times in recorded.items()}
        rounds = max(MIN_ROUNDS, min(max_rounds, int(seconds / sum(first.values()))))
        if rounds > 1 and first.get("variant", 0) <= HOPELESS * first.get("lossless", math.inf):
            measure(calls, rounds - 1, warm_up=0)
        return recorded


def shrunk(size: tuple[int, int], max_pixels: float) -> tuple[int, int]:
    """Return the largest crop with the same aspect ratio and at most so many pixels."""
    factor = math.sqrt(max_pixels / (size[0] * size[1]))
    if factor >= 1:
        return size
    height, width = (min(side, max(MIN_CROP, int(factor * side) // 4 * 4)) for side in size)
    return height, width


def _ratios(seconds: list[float], reference: list[float]) -> list[float]:
    return [time / other for time, other in zip(seconds, reference, strict=True)]


def _clip_of_size(example: Tensor, size: tuple[int, int, int]) -> Float[Tensor, "1 3 t h w"]:
    """Repeat a calibration clip in space; time does not depend on the content."""
    frames, height, width = size
    repeats = -(-height // example.shape[3]), -(-width // example.shape[4])
    return example[:, :, :frames].repeat(1, 1, 1, *repeats)[..., :height, :width].contiguous()
