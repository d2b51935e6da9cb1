"""Build variants and score them on crops of clips, in this process or in workers."""

import math
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import cached_property
from typing import Any

import torch
from torch import Tensor, nn

from oasis.deploy.deployment import Deployment
from oasis.deploy.quantization import Int8Parameters
from oasis.networks import loader
from oasis.networks.inference import forward_clip
from oasis.networks.reduced.steps import is_static_int8
from oasis.networks.state import seeded
from oasis.profiling.flops import count_flops
from oasis.redundancy import quality, static_int8
from oasis.redundancy.axes import apply_steps
from oasis.redundancy.axes.regions import Composite
from oasis.redundancy.axis import Variant
from oasis.redundancy.gradients import OUT_OF_MEMORY
from oasis.redundancy.network import Network
from oasis.redundancy.options import Options
from oasis.redundancy.preparation import prepare, use_default_dtype
from oasis.redundancy.samples import Sample
from oasis.runs.precision import exact_float32
from oasis.runs.timing.rounds import TOTAL, wall_clock

Result = dict[str, Any]
"""`flops_ratio`, and `clips`: the scores on each clip. A variant that failed has an `error` instead."""
_FAILURES = (RuntimeError, TypeError, *OUT_OF_MEMORY)  # such as an operator without a 16-bit kernel


@dataclass(frozen=True)
class Evaluator:
    """Clips with the original model's outputs, against which variants are scored."""

    samples: Sequence[Sample]
    outputs: Sequence[Tensor]
    device: str
    with_lpips: bool

    @property
    def lpips_device(self) -> str | None:
        """Where LPIPS is computed; None if it is not."""
        return self.device if self.with_lpips else None

    def score(self, network: Network, variant: Variant, model: nn.Module) -> Result:
        """Count a variant's FLOPs, and score it on every clip. A failure costs this variant, not the analysis."""
        try:
            with network.untimed.installed(model):
                return self._score(network, model, variant.flops_ratio)
        except _FAILURES as error:
            return _failure(error)

    def _score(self, network: Network, model: nn.Module, flops_ratio: float | None) -> Result:
        frames, clips = slice(None) if isinstance(model, Composite) else network.frames, []
        for whole_sample, whole_output in zip(self.samples, self.outputs, strict=True):
            sample, original = whole_sample.part(frames), whole_output[:, :, frames]
            if isinstance(model, Composite):  # it only edits the original's output, which is known
                output = model.replace_tiles(sample.input("cpu"), original)
            elif flops_ratio is None:
                output, flops_ratio = _run_and_count(network, model, sample.input(self.device))
            else:
                output = forward_clip(model, sample.input(self.device))
            clips.append(self._score_clip(output, original, sample))
        return {"flops_ratio": flops_ratio, "clips": clips}

    def _score_clip(self, output: Tensor, original: Tensor, sample: Sample) -> dict[str, Any]:
        if not output.isfinite().all():
            raise RuntimeError(f"it gives no finite output for {sample.name}")
        key, reference = (sample.name, len(sample.lq)), quality.to_frames(original)
        if key not in self._baselines:
            self._baselines[key] = quality.scores(reference, sample.gt, self.lpips_device)
        return quality.compare(quality.to_frames(output), reference, sample, self._baselines[key], self.lpips_device)

    @cached_property
    def _baselines(self) -> dict[tuple[str, int], Mapping[str, Any]]:
        """The original's scores, by the name of the clip and its length."""
        return {}


def _run_and_count(network: Network, model: nn.Module, lq: Tensor) -> tuple[Tensor, float]:
    """Return a variant's output and its share of the original's FLOPs; from one pass if the clip has the usual size."""
    outputs = list[Tensor]()
    is_usual = lq.shape == network.example.shape
    with model.register_forward_hook(lambda _, __, output: outputs.append(output.float())), seeded():
        flops = count_flops(model, lq if is_usual else network.example).total
    total = network.count.total
    return outputs[-1] if is_usual else forward_clip(model, lq), flops / total if total else math.nan


def _failure(error: BaseException) -> Result:
    if isinstance(error, OUT_OF_MEMORY):
        return {"error": "it does not fit into memory"}
    return {"error": f"{type(error).__name__}: {error}".splitlines()[0][:200]}


def seconds_of(function: Callable[[], object], device: str) -> float:
    """Return the wall time of one call, with the device synchronised."""
    return wall_clock(device)(function)[TOTAL]


def build(network: Network, variant: Variant) -> nn.Module:
    """Return a variant of the network, refitted on its calibration clips."""
    only_wraps = all(step.axis in ("frames", "regions") for step in variant.steps)
    return apply_steps(network.model if only_wraps and variant.steps else network.copy(), variant.steps, network)


@dataclass(frozen=True, kw_only=True)
class Job:
    """One batch of variants. Other processes load the model from `spec`; this one uses `network`."""

    key: str
    variants: Sequence[Variant]
    evaluator: Evaluator
    spec: loader.ModelSpec | None
    calibration: Sequence[Sample]
    options: Options
    folds: Mapping[str, Any]
    untimed: Deployment
    network: Network | None = field(default=None, repr=False)
    int8: Mapping[str, Int8Parameters] | None = field(default=None, repr=False)

    def for_worker(self) -> "Job":
        """Return the job without what cannot be sent to another process, and with the calibration that it needs."""
        assert self.network is not None
        needs_int8 = any(is_static_int8(step) for variant in self.variants for step in variant.steps)
        int8 = static_int8.parameters_of_original(self.network) if needs_int8 else None
        return replace(self, network=None, int8=int8)


_loaded: dict[str, Network] = {}
"""A worker's model, by the key of the analysis."""


@exact_float32()
def run_job(job: Job) -> dict[str, Any]:
    """Execute one batch, one variant at a time, and return its results as JSON values."""
    network = job.network or _network_of_worker(job)
    if job.int8 is not None:
        static_int8.adopt_parameters(network, job.int8)
    return {"results": [_execute(network, job.evaluator, variant) for variant in job.variants]}


def _execute(network: Network, evaluator: Evaluator, variant: Variant) -> Result:
    try:
        return evaluator.score(network, variant, build(network, variant))
    except _FAILURES as error:
        return _failure(error)


def _network_of_worker(job: Job) -> Network:
    if job.key not in _loaded:
        assert job.spec is not None
        torch.set_num_threads(1)  # the other workers have the other cores
        _loaded.clear()
        model = loader.load(job.spec, device=job.options.device).model
        prepare(model, job.folds)
        use_default_dtype(model, job.options.device)
        _loaded[job.key] = Network(model, job.calibration, job.options)
        _loaded[job.key].untimed = job.untimed
    return _loaded[job.key]
