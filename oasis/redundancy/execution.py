"""Build variants, score them on clips, and time them beside the original; in this process or in workers."""

import functools
import math
import statistics
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any

import torch
from torch import Tensor, nn

from oasis.networks import loader
from oasis.profiling.flops import count_flops
from oasis.redundancy import quality
from oasis.redundancy.axes import apply_steps
from oasis.redundancy.axes.regions import Composite
from oasis.redundancy.axis import Variant
from oasis.redundancy.gradients import OUT_OF_MEMORY
from oasis.redundancy.network import Network, run
from oasis.redundancy.options import Options
from oasis.redundancy.samples import Sample
from oasis.runs.timing.rounds import TOTAL, wall_clock

MIN_SECONDS = 0.1
MAX_ROUNDS = 7
"""On each clip, timing repeats until the original has run for `MIN_SECONDS`, but at most so many times."""
TIMED = ("real", "hooked")
Result = dict[str, Any]
"""`flops_ratio`, and `clips`: the scores and the time ratio on each clip. A variant that failed has an `error`."""


@dataclass(frozen=True)
class Judge:
    """Clips with the original model's outputs, against which variants are scored and timed."""

    samples: Sequence[Sample]
    outputs: Sequence[Tensor]
    device: str
    with_lpips: bool

    def execute(
        self, network: Network, variants: Sequence[Variant], models: Sequence[nn.Module], *, rounds: int = 1
    ) -> list[Result]:
        """Score variants and time them in turns with the original: at least `rounds` times per clip, or not at all."""
        frames = slice(None) if isinstance(models[0], Composite) else network.frames
        results = [self._begin(network, variant, model) for variant, model in zip(variants, models, strict=True)]
        for number, whole in enumerate(self.samples):
            sample, original = whole.part(frames), self.outputs[number][:, :, frames]
            live = {at: models[at] for at, result in enumerate(results) if "error" not in result}
            timed = [at for at in live if rounds and variants[at].execution in TIMED]
            outputs, ratios = self._run_in_turns(network, live, timed, sample, original, rounds)
            baseline = self._scores(original, sample)
            for at, output in outputs.items():
                if output.isfinite().all():
                    row = self._compare(output, original, sample, baseline)
                    results[at]["clips"].append(row | {"time_ratio": ratios.get(at, math.nan)})
                else:
                    results[at]["error"] = f"it gives no finite output for {sample.name}"
        return results

    def _begin(self, network: Network, variant: Variant, model: nn.Module) -> Result:
        """Count a variant's FLOPs, which also warms it up and shows whether it runs at all."""
        ratio = variant.flops_ratio
        try:
            if ratio is None:
                total = network.count.total
                ratio = count_flops(model, network.example).total / total if total else math.nan
            elif variant.execution in TIMED:
                run(model, network.example)
        except (RuntimeError, TypeError, *OUT_OF_MEMORY) as error:  # such as an operator without a 16-bit kernel
            return {"error": f"{type(error).__name__}: {error}".splitlines()[0][:200]}
        return {"flops_ratio": ratio, "clips": []}

    def _run_in_turns(
        self,
        network: Network,
        models: Mapping[int, nn.Module],
        timed: Sequence[int],
        sample: Sample,
        original: Tensor,
        rounds: int,
    ) -> tuple[dict[int, Tensor], dict[int, float]]:
        """Return the output of every model, and for the `timed` ones the median ratio to the original's time."""
        lq, outputs = sample.input(self.device), dict[int, Tensor]()

        def call(at: int) -> None:
            model = models.get(at, network.model)
            # A composite only edits the original's output, which is known.
            outputs[at] = model.replace_tiles(lq.cpu(), original) if isinstance(model, Composite) else _tried(model, lq)

        for at in models.keys() - set(timed):
            call(at)
        order = [*timed[:1], -1, *timed[1:]] if timed else []
        seconds: dict[int, list[float]] = {at: [] for at in order}
        while order and (
            len(seconds[-1]) < rounds or (sum(seconds[-1]) < MIN_SECONDS and len(seconds[-1]) < MAX_ROUNDS)
        ):
            for at in order:
                seconds[at].append(seconds_of(functools.partial(call, at), self.device))
            order.reverse()
        outputs.pop(-1, None)
        pairs = {at: zip(seconds[at], seconds[-1], strict=True) for at in timed}
        return outputs, {at: statistics.median(own / base for own, base in each) for at, each in pairs.items()}

    def _scores(self, output: Tensor, sample: Sample) -> dict[str, float]:
        return quality.scores(quality.to_frames(output), sample.gt, self.device if self.with_lpips else None)

    def _compare(self, output: Tensor, original: Tensor, sample: Sample, baseline: Mapping[str, float]) -> Result:
        own = self._scores(output, sample)
        return {
            "clip": sample.name,
            "psnr_to_original": quality.psnr_between(quality.to_frames(output), quality.to_frames(original)),
            "psnr_original": baseline.get("psnr", math.nan),
            **{f"{name}_change": own.get(name, math.nan) - baseline.get(name, math.nan) for name in ("psnr", "lpips")},
        }


def _tried(model: nn.Module, lq: Tensor) -> Tensor:
    """Return a model's output, or NaN if it fails on this clip, so that one variant cannot end the analysis."""
    try:
        return run(model, lq)
    except (RuntimeError, *OUT_OF_MEMORY):
        return torch.tensor(math.nan)


def seconds_of(function: Callable[[], object], device: str) -> float:
    """Return the wall time of one call, with the device synchronised."""
    return wall_clock(device)(function)[TOTAL]


def build(network: Network, variant: Variant) -> nn.Module:
    """Return a variant of the network, refitted on its calibration clips."""
    return apply_steps(network.copy(), variant.steps, network)


@dataclass(frozen=True, kw_only=True)
class Job:
    """One batch of variants. Other processes load the model from `spec`; this one uses `network`."""

    key: str
    variants: Sequence[Variant]
    judge: Judge
    spec: loader.ModelSpec | None
    calibration: Sequence[Sample]
    options: Options
    network: Network | None = field(default=None, repr=False)

    def for_worker(self) -> "Job":
        """Return the job without what cannot be sent to another process."""
        return replace(self, network=None)


_loaded: dict[str, Network] = {}
"""A worker's model, by the key of the analysis."""


def run_job(job: Job) -> dict[str, Any]:
    """Execute one batch, and return its results as JSON values."""
    network = job.network or _network_of_worker(job)
    models = [build(network, variant) for variant in job.variants]
    return {"results": job.judge.execute(network, job.variants, models)}


def _network_of_worker(job: Job) -> Network:
    if job.key not in _loaded:
        assert job.spec is not None
        torch.set_num_threads(1)  # the other workers have the other cores
        _loaded.clear()
        _loaded[job.key] = Network(loader.load(job.spec, device=job.options.device).model, job.calibration, job.options)
        run(_loaded[job.key].model, _loaded[job.key].example)  # warm-up
    return _loaded[job.key]
