"""Turn an analysis into a reduced model for one tolerance: the per-frame model, key frames, and the TensorRT file."""

import warnings
from collections.abc import Sequence
from dataclasses import dataclass, replace

from oasis.core.runs.precision import exact_float32
from oasis.redundancy.analysis import Analysis
from oasis.redundancy.executing.execution import Result
from oasis.redundancy.executing.timing import describe_noise
from oasis.redundancy.options import MIN_PSNR, Tolerance
from oasis.redundancy.ranking.axis import Variant
from oasis.redundancy.reducing import tensorrt
from oasis.redundancy.reducing.key_frames import KeyFrameOutcome, KeyFrameSearch
from oasis.redundancy.reducing.reduction import Candidate, Reduction
from oasis.redundancy.reducing.search import key_of

NO_LPIPS = (
    f"without ground truth and without the LPIPS weights, a model must stay within {MIN_PSNR:g} dB of the original; "
    "that rejects most int8, pruning and key frames on real footage, so run `oasis fetch alexnet` and analyse again"
)


@dataclass(frozen=True, kw_only=True)
class Outcome:
    """All that was measured for a tolerance.

    Attributes:
        executed: The variants of single axes with their timings, then the candidates; the last is `final`.
        reduction: The search for the model that computes every frame.
        key_frames: What key frames add to it.
        tensorrt: The int8 file for TensorRT, if it was tried.
        problems: What could not be measured or verified.
    """

    executed: Sequence[tuple[Variant, Result]]
    reduction: Reduction
    key_frames: KeyFrameOutcome
    tensorrt: tensorrt.TensorRTFile | None
    problems: Sequence[str]

    @property
    def final(self) -> Candidate | None:
        """The model whose folder is handed over."""
        return self.key_frames.accepted or self.reduction.best

    @property
    def rejected(self) -> list[tuple[Candidate, str]]:
        """The models that were not, with the reason."""
        return [*self.reduction.rejected, *self.key_frames.rejected]


@exact_float32()
def reduce_within(analysis: Analysis, tolerance: Tolerance, finetune: int = 0) -> Outcome:
    """Time the variants of an analysis, and search for its reduced model. Each problem on the way is a warning."""
    reducer = analysis.reducer
    if not reducer.verifier.has_gt and tolerance.min_psnr is None and not analysis.record["lpips"]:
        warnings.warn(NO_LPIPS, stacklevel=2)  # now, and not after the search
    timings = reducer.time_variants(analysis.executed, tolerance)
    flops = [reducer.flops_as_timed(variant, result) for variant, result in analysis.executed]
    reduction, key_frames = reducer.search(tolerance, finetune), KeyFrameOutcome()
    if "frames" in analysis.plans:
        key_frames = KeyFrameSearch(reducer).run(reduction.best, tolerance)
    file = tensorrt.make_file(reducer, reduction.best, tolerance)
    outcome = Outcome(executed=(), reduction=reduction, key_frames=key_frames, tensorrt=file, problems=())

    candidates = [*(model for model, _ in outcome.rejected), *filter(None, [reduction.best, key_frames.accepted])]
    timings |= {key_of(model.variant, model.finetune): model.result["timing"] or {} for model in candidates}
    executed = []
    for (variant, result), ratio in zip(analysis.executed, flops, strict=True):
        is_simulated = variant.has_int8 and not reducer.timer.has_openvino
        result = result | {"flops_ratio": ratio, "timing": timings.get(key_of(variant), {})}
        executed.append((replace(variant, execution="simulated") if is_simulated else variant, result))
    executed += [
        *key_frames.variants,
        *((model.variant, model.result) for model in candidates if model.result["clips"]),
    ]

    problems = [*reduction.problems, *describe_noise(reducer.timer.unclear)]
    for clip, why in outcome.final.verification["skipped"].items() if outcome.final else ():
        problems.append(f"{clip} is not verified, because the original fails on it ({why})")
    for problem in problems:
        warnings.warn(problem, stacklevel=2)
    return replace(outcome, executed=executed, problems=problems)
