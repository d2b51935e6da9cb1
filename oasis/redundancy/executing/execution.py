"""Build variants and score them on crops of clips."""

import math
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

from torch import Tensor, nn

from oasis.core.runs.failures import is_out_of_memory
from oasis.core.runs.seeding import seeded
from oasis.networks.deploy.quantization import Int8Parameters
from oasis.networks.inference import forward_clip, is_frame_wise
from oasis.profiling.flops import count_flops
from oasis.redundancy import quality
from oasis.redundancy.inputs.original_model import OriginalModel
from oasis.redundancy.inputs.refit import InputStatistics
from oasis.redundancy.inputs.samples import Frames, Sample
from oasis.redundancy.ranking import static_int8
from oasis.redundancy.ranking.axes import apply_steps
from oasis.redundancy.ranking.axes.regions import Composite
from oasis.redundancy.ranking.axis import Variant

Result = dict[str, Any]
"""`flops_ratio`, and `clips`: the scores on each clip. A variant that failed has an `error` instead."""
NO_MEMORY = "it does not fit into memory"
_FAILURES = (RuntimeError, TypeError, MemoryError)  # such as an operator without a 16-bit kernel


@dataclass(frozen=True)
class Evaluator:
    """Clips with the original model's outputs, against which variants are scored."""

    samples: Sequence[Sample]
    outputs: Sequence[Tensor]
    device: str
    with_lpips: bool
    _baselines: dict[tuple[str, int], Mapping[str, Any]] = field(default_factory=dict, init=False)
    """The original's scores, by the name of the clip and its length."""

    @property
    def lpips_device(self) -> str | None:
        """Where LPIPS is computed; None if it is not."""
        return self.device if self.with_lpips else None

    def score(self, network: OriginalModel, variant: Variant, model: nn.Module) -> Result:
        """Count a variant's FLOPs, and score it on every clip. A failure costs this variant, not the analysis."""
        try:
            self._score_original(network, slice(None) if isinstance(model, Composite) else network.frame_slice)
            with network.scoring_deployment.installed(model):
                return self._score(network, model, variant.flops_ratio)
        except _FAILURES as error:
            return _failure(error)

    def _score_original(self, network: OriginalModel, frames: slice) -> None:
        def upscale(lq: Frames) -> Frames:
            return quality.to_levels(quality.to_frames(network.output(Sample("flipped", lq, None))))

        for whole_sample, whole_output in zip(self.samples, self.outputs, strict=True):
            sample = whole_sample.part(frames)
            if (key := (sample.name, len(sample.lq))) not in self._baselines:
                original, device = quality.to_frames(whole_output[:, :, frames]), self.lpips_device
                self._baselines[key] = quality.scores(original, sample.gt, device) | quality.self_distances(
                    quality.to_levels(original), sample, upscale, device, is_frame_wise=is_frame_wise(network.model)
                )

    def _score(self, network: OriginalModel, model: nn.Module, flops_ratio: float | None) -> Result:
        frames, clips = slice(None) if isinstance(model, Composite) else network.frame_slice, []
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
        return quality.compare(quality.to_frames(output), reference, sample, self._baselines[key], self.lpips_device)


def _run_and_count(network: OriginalModel, model: nn.Module, lq: Tensor) -> tuple[Tensor, float]:
    """Return a variant's output and its share of the original's FLOPs; from one pass if the clip has the usual size."""
    outputs = list[Tensor]()
    is_usual = lq.shape == network.example.shape
    with model.register_forward_hook(lambda _, __, output: outputs.append(output.float())), seeded():
        flops = count_flops(model, lq if is_usual else network.example).total
    total = network.count.total
    output = outputs[-1] if is_usual else forward_clip(model, lq)
    flops_ratio = flops / total if total else math.nan
    return output, flops_ratio


def _failure(error: BaseException) -> Result:
    if is_out_of_memory(error):
        return {"error": NO_MEMORY}
    return {"error": f"{type(error).__name__}: {error}".splitlines()[0][:200]}


def build(network: OriginalModel, variant: Variant) -> nn.Module:
    """Return a variant of the network, refitted on its calibration clips."""
    only_wraps = all(step.axis in ("frames", "regions") for step in variant.steps)
    return apply_steps(network.model if only_wraps and variant.steps else network.copy(), variant.steps, network)


@dataclass(frozen=True)
class Batch:
    """Variants that one worker executes, with what was calibrated for them, so that it need not calibrate again."""

    variants: Sequence[Variant]
    evaluator: Evaluator
    int8: Mapping[str, Int8Parameters] | None = None
    statistics: Mapping[tuple[str, ...], InputStatistics] = field(default_factory=dict)

    @classmethod
    def of(cls, network: OriginalModel, variants: Sequence[Variant], evaluator: Evaluator) -> "Batch":
        """Return a batch with the calibration that its variants need."""
        axes = {step.axis for variant in variants for step in variant.steps}
        int8 = static_int8.parameters_of_original(network) if any(variant.has_int8 for variant in variants) else None
        statistics = network.cached_statistics if "channels" in axes else {}
        return cls(variants, evaluator, int8, statistics)


def run_batch(network: OriginalModel, batch: Batch) -> list[Result]:
    """Execute one variant at a time, and return the results as JSON values."""
    network.cached_statistics |= batch.statistics
    if batch.int8 is not None:
        network.int8_parameters = batch.int8
    return [_execute(network, batch.evaluator, variant) for variant in batch.variants]


def _execute(network: OriginalModel, evaluator: Evaluator, variant: Variant) -> Result:
    try:
        return evaluator.score(network, variant, build(network, variant))
    except _FAILURES as error:
        return _failure(error)
