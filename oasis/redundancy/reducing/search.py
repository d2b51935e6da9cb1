"""Choose how far to quantise and prune, from the calibration clips and from smooth footage.

The axes share one budget, because importance is the same quantity for all of them. Their errors are nearly independent,
so a combination uses about the sum of what its parts use of the tolerance, and need not be built to be ruled out.
"""

import bisect
import functools
import itertools
import json
import math
from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import asdict, dataclass, field, replace
from functools import cached_property

import torch
from torch import nn

from oasis.core import runs
from oasis.core.runs.user_code import describe_error
from oasis.networks.deploy.quantization import always_gains
from oasis.networks.key_frames import unsuitable_reason
from oasis.networks.reduced.steps import HALF_TYPES, Step
from oasis.redundancy import quality
from oasis.redundancy.cache import Cache
from oasis.redundancy.executing.aggregation import mean_scores
from oasis.redundancy.executing.execution import Evaluator, Result
from oasis.redundancy.inputs import generated_clips
from oasis.redundancy.inputs.original_model import OriginalModel
from oasis.redundancy.inputs.samples import Sample
from oasis.redundancy.options import Tolerance
from oasis.redundancy.ranking import static_int8
from oasis.redundancy.ranking.axes import AXES
from oasis.redundancy.ranking.axes.precision import STATIC_INT8
from oasis.redundancy.ranking.axis import Plan, Removal, Variant, merge_units
from oasis.redundancy.ranking.module_times import priced_by_time

PRUNING_SHARES = (0.04, 0.06, 0.08, 0.1, 0.125, 0.15, 0.18, 0.22, 0.26, 0.3, 0.36, 0.43, 0.5, 0.6, 0.7)
"""Shares of the model's time that combinations try to remove."""
INT8_SHARES = (1.0, 0.99, 0.97, 0.94, 0.9, 0.85, 0.8, 0.7, 0.6, 0.45, 0.3)
"""Shares of the quantisable FLOPs that they try to run in int8."""
HALF_TYPE_TIME = 0.4
"""The expected time in a 16-bit type, as a share of the lossless time."""
TRADED_LEVELS = 3
"""Levels of int8 that are tried from the strongest acceptable one: a milder one leaves more to pruning."""
BESIDE_KEY_FRAMES = (0.1, 0.125)
"""In self-distances, int8 and key frames need most of the tolerance, and gain more from it than pruning. Beside both,
pruning must save the first share of the time, with at most the second share of the target."""
FILTER_FLOPS, CHEAP_FILTER, MIN_FILTER_GAIN = 4000, 0.04, 0.03
"""The noise filter takes about as long as so many FLOPs for each output pixel. Up to this share of the model's, it is
preferred, because a mean over clips can hide noise in a sky. Otherwise it must be expected to save this share."""
FILTERED = " with a noise filter"
MIN_OPTIONAL_SHARE = 0.05
"""Linear, transposed and depthwise layers are tried in int8 if they have at least this share of the FLOPs."""
FLOAT32, INT8, INT8_EVERYWHERE = "float32", "int8", "int8, also in linear, transposed and depthwise layers"
_VERBS = {name: axis.verb for name, axis in AXES.items() if axis.verb}
_NOUNS = {"blocks": ("block or branch", "blocks or branches")}


@dataclass(frozen=True)
class Change:
    """A level of pruning or of precision, and the share of the lossless time that it is expected to leave."""

    steps: tuple[Step, ...] = ()
    description: str = ""
    time: float = 1.0

    @property
    def is_filtered(self) -> bool:
        """Whether it is int8 with a noise filter."""
        return any(step.settings.get("denoised") for step in self.steps)


@dataclass(frozen=True)
class Proposal:
    """A precision and a pruning, with the share of the tolerance that they use together on the calibration clips."""

    family: str
    precision: Change
    pruning: Change
    used: float
    finetune: int = 0

    @property
    def variant(self) -> Variant:
        """The combination as a variant."""
        phrases = [self.pruning.description, f"{self.finetune} steps of distillation" if self.finetune else ""]
        description = ", ".join(filter(None, [*phrases, self.precision.description])) or "unchanged"
        return _as_variant(self.pruning.steps + self.precision.steps, description)

    @property
    def expected_time(self) -> float:
        """An optimistic estimate of its share of the lossless time. It only decides what is worth timing."""
        return self.precision.time * self.pruning.time


UNCHANGED = Proposal(FLOAT32, Change(), Change(), 0.0)


@dataclass
class Search:
    """Proposes combinations. Every evaluation is cached, so another tolerance reuses them.

    Attributes:
        held_out: Says how clips are scored; its own clips are not used here.
        build: Returns the model of a variant after some steps of distillation.
        time_shares: Returns the measured share of each module in the time. Without any, FLOPs stand for time.
        rejected_times: By family, the expected time of a proposal that failed; only milder ones are proposed.
        failures: Why changes could not be evaluated, by their descriptions.
    """

    network: OriginalModel
    plans: Mapping[str, Plan]
    held_out: Evaluator
    cache: Cache
    build: Callable[[Variant, int], nn.Module]
    time_shares: Callable[[], Mapping[str, float]] = dict
    rejected_times: dict[str, float] = field(default_factory=dict)
    failures: dict[str, str] = field(default_factory=dict)

    def families(self, in_graph: Callable[[str], bool]) -> dict[str, list[Change]]:
        """Return the levels of each precision that has kernels here, from the strongest to the mildest.

        Only layers for whose name `in_graph` is true can run in int8.
        """
        plan = self.plans.get("precision", Plan())
        removals = [removal for removal in plan.removals if in_graph(removal.module)]
        core = [removal for removal in removals if always_gains(self.network.root.get_submodule(removal.module))]
        families = {INT8: self._int8_levels(core, len(plan.removals))}
        optional = sum(removal.flops for removal in removals) - sum(removal.flops for removal in core)
        if optional > MIN_OPTIONAL_SHARE * self.network.count.total:
            families[INT8_EVERYWHERE] = self._int8_levels(removals, len(plan.removals))
        is_float32 = getattr(self.network.model, "dtype", None) == torch.float32
        for variant in itertools.chain(*plan.batches):
            if variant.name in HALF_TYPES and variant.execution == "real" and is_float32:
                families[variant.name] = [Change(variant.steps, variant.name, HALF_TYPE_TIME)]
        return {name: levels for name, levels in families.items() if levels} | {FLOAT32: [Change()]}

    def propose(
        self,
        family: str,
        levels: Sequence[Change],
        axes: Sequence[str],
        tolerance: Tolerance,
        target: float,
        finetune: int,
        *,
        can_filter: bool = False,
    ) -> list[Proposal]:
        """Return the strongest level of a precision that uses less than `target`, and its best mix with pruning.

        With `can_filter`, the same for int8 with a noise filter comes first, if that pays.
        """
        proposals = self._propose(family, levels, axes, tolerance, target, finetune)
        if not can_filter or family not in (INT8, INT8_EVERYWHERE):
            return proposals
        pixels = self.network.output(self.network.calibration[0])[0, 0].numel()
        cost, bound = FILTER_FLOPS * pixels / self.network.count.total, proposals[0].precision.time if proposals else 1
        is_cheap, settings = cost <= CHEAP_FILTER, STATIC_INT8 | {"denoised": True}
        stronger = [
            Change((replace(level.steps[0], settings=settings),), level.description + FILTERED, level.time + cost)
            for level in levels
            if level.time <= (bound if is_cheap else bound * (1 - MIN_FILTER_GAIN) - cost)
        ]
        filtered = self._propose(family, stronger, axes, tolerance, target, finetune)
        return filtered if filtered and is_cheap else filtered + proposals

    def reject(self, proposal: Proposal, time: float) -> None:
        """Propose only what is expected to take longer. A failure without the noise filter says nothing with it."""
        if proposal.pruning.steps and proposal.precision.steps:  # the same precision may pass without the pruning
            time = min(time, math.nextafter(proposal.precision.time, 0))
        for suffix in ("", FILTERED) if proposal.precision.is_filtered else ("",):
            self.rejected_times[proposal.family + suffix] = time

    def _propose(
        self,
        family: str,
        levels: Sequence[Change],
        axes: Sequence[str],
        tolerance: Tolerance,
        target: float,
        finetune: int,
    ) -> list[Proposal]:
        def combine(precision: Change, pruning: Change, finetune_steps: int = 0) -> Proposal:
            name = family + FILTERED if precision.is_filtered else family
            if precision.time * pruning.time <= self.rejected_times.get(name, 0):
                return Proposal(family, precision, pruning, math.inf, finetune_steps)
            used = self._used(precision, pruning, finetune_steps, tolerance, target)
            return Proposal(family, precision, pruning, used, finetune_steps)

        def fits(precision: Change, pruning: Change) -> bool:
            return combine(precision, pruning).used < target

        first = _count_while(levels, lambda level: not fits(level, Change()))
        if first == len(levels):
            return []
        # For the strongest acceptable precision and the next milder ones, find the strongest pruning that still fits.
        # With distillation, the next three prunings are tried too. Only the fastest mix is returned.
        ladder, mixes = self._pruning_levels(axes), list[Proposal]()
        if levels[first].steps and self._key_frames_need_room(tolerance):
            saving, share = BESIDE_KEY_FRAMES
            ladder = [pruning for pruning in ladder if pruning.time <= 1 - saving]
            ladder = ladder[: _count_while(ladder, lambda pruning: combine(Change(), pruning).used < share * target)]
        can_prune = bool(ladder) and (finetune > 0 or fits(Change(), ladder[0]))
        for precision in levels[first : first + TRADED_LEVELS] if can_prune else ():
            # Only a pruning that beats the best mix so far is worth evaluating.
            bound = min((mix.expected_time for mix in mixes), default=levels[first].time)
            useful = [pruning for pruning in ladder if precision.time * pruning.time < bound]
            fitting = _count_while(useful, functools.partial(fits, precision))
            mixes += [combine(precision, pruning) for pruning in useful[:fitting][-1:]]
            if finetune and precision is levels[first]:
                stronger = reversed(useful[fitting : fitting + 3])
                distilled = (combine(precision, pruning, finetune) for pruning in stronger)
                mixes += itertools.islice((mix for mix in distilled if mix.used < target), 1)
        unpruned = [combine(levels[first], Change())] if levels[first].steps else []
        return unpruned + sorted(mixes, key=lambda mix: mix.expected_time)[:1]

    def _key_frames_need_room(self, tolerance: Tolerance) -> bool:
        """Against ground truth they gain about as much as they lose, and `min_psnr` rules them out."""
        is_self_judged = self.held_out.samples[0].gt is None and self.held_out.with_lpips and tolerance.min_psnr is None
        return is_self_judged and "frames" in self.plans and not unsuitable_reason(self.network.model)

    def _int8_levels(self, removals: Sequence[Removal], total_layers: int) -> list[Change]:
        quantized = list(itertools.accumulate(removal.flops for removal in removals))
        counts = {bisect.bisect_right(quantized, share * quantized[-1]) for share in INT8_SHARES} if removals else set()
        has_vnni = torch.cpu._is_vnni_supported() or not torch.cpu._is_avx2_supported()
        saving_per_flop = (0.75 if has_vnni else 0.5) / max(self.network.count.total, 1)  # an estimate
        return [
            Change(
                (Step("precision", merge_units(removals[:count]), STATIC_INT8),),
                f"{count} of {total_layers} layers in int8",
                1 - saving_per_flop * quantized[count - 1],
            )
            for count in sorted(counts - {0}, reverse=True)
        ]

    def _pruning_levels(self, axes: Sequence[str]) -> list[Change]:
        """Return the cheapest removals of some axes together, for each of `PRUNING_SHARES`."""
        removals = [(axis, removal) for axis in axes if axis in _VERBS for removal in self.plans[axis].removals]
        shares = self.time_shares() if removals else {}
        removals = [(axis, priced_by_time(removal, shares, self.network.flops)) for axis, removal in removals]
        removals.sort(key=lambda pair: pair[1].error_per_flop)
        saved = list(itertools.accumulate(removal.flops for _, removal in removals))
        total = max(self.network.count.total, 1)
        counts = {min(len(removals), bisect.bisect_left(saved, share * total) + 1) for share in PRUNING_SHARES}
        # A cheap removal must not be hidden behind a large one that follows it.
        for count in range(1, len(removals)):
            if removals[count][1].flops > PRUNING_SHARES[0] * total and saved[count - 1] > 0.02 * total:
                counts.add(count)
        times = {count: max(0.05, 1 - saved[count - 1] / total) for count in sorted(counts - {0})}
        return [_pruning(removals[:count], self.plans, time) for count, time in times.items()]

    def _used(self, precision: Change, pruning: Change, finetune: int, tolerance: Tolerance, target: float) -> float:
        """Return the largest share of any limit that two changes use together; from `target` on, a lower bound."""
        used = Counter[tuple[str, str]]()
        for change, finetune_steps in ((precision, 0), (pruning, finetune)):
            for group, result in self._results(change, finetune_steps):
                if "error" in result:
                    return math.inf
                shares = quality.tolerance_used(mean_scores(result["clips"]), tolerance)
                used.update({(group, name): share for name, share in shares.items()})
                if max(used.values()) >= target:
                    return max(used.values())
        return max(used.values(), default=0.0)

    def _results(self, change: Change, finetune: int) -> Iterator[tuple[str, Result]]:
        """Yield the scores of a change on each group of clips. The model is only built if one is not cached."""
        variant = replace(_as_variant(change.steps, change.description), flops_ratio=1.0)
        build = functools.cache(functools.partial(self.build, variant, finetune))

        def score(evaluator: Evaluator) -> Result:
            try:
                return evaluator.score(self.network, variant, build())
            except (RuntimeError, MemoryError) as error:
                return {"error": describe_error(error)[:200]}

        for group, evaluator in self._evaluators.items() if change.steps else ():
            key = {"model": key_of(variant, finetune), "clips": [clip.digest for clip in evaluator.samples]}
            result = self.cache.record("search", functools.partial(score, evaluator), **key)
            if "error" in result:
                self.failures[change.description] = result["error"]
            yield group, result

    @cached_property
    def _evaluators(self) -> dict[str, Evaluator]:
        """The smooth clips come first: they are shorter, and a change that fails on them needs no other clips."""
        smooth = [clip for clip in self.network.calibration if clip.is_smooth]
        smooth = smooth or generated_clips.smooth_samples("train", static_int8.generated_cropping(self.network))
        others = [clip for clip in self.network.calibration if not clip.is_smooth]
        evaluators = {"smooth": self._evaluator(smooth), "calibration": self._evaluator(others)}
        return {group: evaluator for group, evaluator in evaluators.items() if evaluator.samples}

    def _evaluator(self, clips: Sequence[Sample]) -> Evaluator:
        if self.held_out.samples[0].gt is None:  # these clips have ground truth, but the user's criterion counts
            clips = [replace(clip, gt=None) for clip in clips]
        outputs = [(clip, self.network.output(clip)) for clip in clips]
        finite = [(clip, output) for clip, output in outputs if output.isfinite().all()]
        return replace(self.held_out, samples=[clip for clip, _ in finite], outputs=[output for _, output in finite])


def _count_while(levels: Sequence[Change], passes: Callable[[Change], bool]) -> int:
    """Return how many of the first levels pass. The very first is tried before the others: often it decides."""
    if not levels or not passes(levels[0]):
        return 0
    return bisect.bisect_left(levels, True, 1, key=lambda level: not passes(level))


def _pruning(removals: Sequence[tuple[str, Removal]], plans: Mapping[str, Plan], time: float) -> Change:
    blocks = tuple(f"{name}." for axis, removal in removals if axis == "blocks" for name in removal.units)
    # What lies inside a removed block goes with it.
    remaining = [pair for pair in removals if not all(key.startswith(blocks) for key in pair[1].units)]
    steps, phrases = [], []
    for axis, verb in _VERBS.items():
        if selected := [removal for name, removal in remaining if name == axis]:
            count = sum(removal.count for removal in selected)
            steps.append(Step(axis, merge_units(selected), plans[axis].settings))
            singular, plural = _NOUNS.get(axis, (axis.removesuffix("s"), axis))
            phrases.append(f"{count} {plural if count > 1 else singular} {verb}")
    return Change(tuple(steps), ", ".join(phrases), time)


def _as_variant(steps: Sequence[Step], description: str) -> Variant:
    return Variant(axis="combined", name="combined", level=0, description=description, steps=tuple(steps))


def key_of(variant: Variant, finetune: int = 0) -> str:
    """Return what identifies a model in the cache. Variants with the same steps share it, and so their figures."""
    steps = json.dumps([asdict(step) for step in variant.steps], sort_keys=True)
    return runs.hash_of_values(steps=steps, finetune=finetune)[:16]
