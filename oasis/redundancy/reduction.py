"""Find the fastest combination of precision, channels, blocks and heads that stays within a tolerance.

The axes share one budget, because importance is the same quantity for all of them. The calibration clips choose how
much to remove. The held-out clips accept or reject candidates and time them, but never rank, refit or train.
"""

import bisect
import itertools
import json
import warnings
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import asdict, dataclass, replace
from functools import cached_property
from typing import Any

from safetensors.torch import load_model, save_model
from torch import nn

from oasis import runs
from oasis.redundancy.axis import IMPORTANCE, Cut, Plan, Step, Variant, merge_cuts
from oasis.redundancy.distillation import distil
from oasis.redundancy.execution import Judge, Result, build
from oasis.redundancy.gradients import NoGradient
from oasis.redundancy.network import Network, run
from oasis.redundancy.options import Tolerance
from oasis.redundancy.results import summary_row

LADDER = (0.02, 0.04, 0.06, 0.08, 0.1, 0.125, 0.15, 0.18, 0.22, 0.26, 0.3, 0.36, 0.43, 0.5, 0.6)
"""Shares of the model's FLOPs that combinations try to remove."""
MAX_TIME_RATIO = 0.98
"""A model that is not at least this much faster is not offered."""
ROUNDS, FINAL_ROUNDS = 1, 3
"""Timing rounds per clip: to choose among the candidates, and to measure the chosen one again."""
_WORDS = {"channels": "removed", "blocks": "removed", "heads": "restricted"}


@dataclass(frozen=True)
class Candidate:
    """A combination that ran on the held-out clips; `finetune` is its number of distillation steps."""

    variant: Variant
    finetune: int
    result: Result
    row: Mapping[str, Any]


@dataclass
class Reducer:
    """Searches combinations. Every evaluation is cached in `store`, so another tolerance reuses them."""

    network: Network
    plans: Mapping[str, Plan]
    executed: Sequence[tuple[Variant, Result]]
    held_out: Judge
    store: runs.Store

    def search(self, tolerance: Tolerance, finetune: int = 0) -> tuple[Candidate | None, list[Candidate]]:
        """Return the fastest candidate that the held-out clips accept, if any, and all that ran on them."""
        singles = self._best_single_axes(tolerance)
        precision, _ = singles.pop("precision", (None, None))
        # A combination must remove more than one axis alone does, unless a lower precision uses part of the tolerance.
        floor = max((1 - row["flops_ratio"] for _, row in singles.values() if not precision), default=0)
        floor *= self.network.count.total
        ladder = [
            _combined(cuts, self.plans, precision) for cuts in self._ladder if sum(cut.flops for _, cut in cuts) > floor
        ]
        reach = bisect.bisect_left(ladder, True, key=lambda variant: not self._passes_calibration(variant, tolerance))
        tried = list(self._descend(ladder[max(0, reach - 3) : reach], tolerance, 0))
        if finetune:
            tried += self._descend(ladder[reach : reach + 3], tolerance, finetune)
        alone = [[variant] for variant, _ in singles.values()]
        for parts in [*alone, *([[*each, precision] for each in [*alone, []]] if precision else [])]:
            steps, words = (
                [step for each in parts for step in each.steps],
                ", ".join(each.description for each in parts),
            )
            tried.append(self._judge(_as_combination(steps, words), tolerance, 0))
        tried = [each for each in {_key(each.variant, each.finetune): each for each in tried}.values() if each.row]
        return self._fastest(tried, tolerance), tried

    def _fastest(self, tried: list[Candidate], tolerance: Tolerance) -> Candidate | None:
        """Return the fastest accepted candidate, and put its new row into `tried`.

        It is timed again, because the fastest of several noisy measurements is a lucky one.
        """
        for at, each in sorted(enumerate(tried), key=lambda pair: pair[1].row["time_ratio"]):
            if each.row["within_tolerance"] and each.row["time_ratio"] <= MAX_TIME_RATIO:
                again = self._judge(each.variant, tolerance, each.finetune, FINAL_ROUNDS)
                tried[at] = again if again.row else each
                if again.row and again.row["within_tolerance"] and again.row["time_ratio"] <= MAX_TIME_RATIO:
                    return again
        return None

    def build(self, variant: Variant, finetune: int) -> nn.Module:
        """Return the model of a candidate."""
        model = build(self.network, variant)
        if finetune:

            def train(path: Any) -> None:
                distil(self.network, model, finetune)
                save_model(model, str(path))

            load_model(model, self.store.file(f"distilled-{_key(variant, finetune)}.safetensors", train))
        return model

    def _best_single_axes(self, tolerance: Tolerance) -> dict[str, tuple[Variant, Mapping[str, Any]]]:
        """Return by axis the executed variant that would make the best reduced model on its own, with its row."""
        rows = [
            (variant, summary_row(variant, result, tolerance))
            for variant, result in self.executed
            if (variant.selection, variant.execution) == (IMPORTANCE, "real") and variant.axis != "frames"
        ]
        rows.sort(key=lambda pair: (pair[1]["flops_ratio"], pair[1]["time_ratio"]), reverse=True)
        return {
            variant.axis: (variant, row)
            for variant, row in rows
            if row["within_tolerance"] and row["time_ratio"] <= (MAX_TIME_RATIO if variant.axis == "precision" else 1)
        }

    @cached_property
    def _ladder(self) -> list[list[tuple[str, Cut]]]:
        """The cheapest cuts of all axes together, for each share of `LADDER`."""
        cuts = [(axis, cut) for axis, plan in self.plans.items() for cut in plan.cuts]
        cuts.sort(key=lambda pair: pair[1].error_per_flop)
        saved = list(itertools.accumulate(cut.flops for _, cut in cuts))
        counts = {min(len(cuts), bisect.bisect_left(saved, share * self.network.count.total) + 1) for share in LADDER}
        return [cuts[:count] for count in sorted(counts) if count]

    @cached_property
    def _calibration(self) -> Judge:
        samples, device = self.network.calibration, self.network.options.device
        outputs = [run(self.network.model, sample.input(device)).cpu() for sample in samples]
        return replace(self.held_out, samples=samples, outputs=outputs)

    def _passes_calibration(self, variant: Variant, tolerance: Tolerance) -> bool:
        def evaluate() -> Result:
            uncounted = replace(variant, flops_ratio=1.0, execution="simulated")
            return self._calibration.execute(self.network, [uncounted], [self.build(variant, 0)], rounds=0)[0]

        result = self.store.record(f"search-{_key(variant, 0)}", evaluate)
        if "error" in result:
            return False
        if self.held_out.samples[0].gt is None:  # the built-in clips have ground truth, but the user's criterion counts
            return bool(summary_row(variant, result, tolerance)["psnr_to_original"] >= tolerance.min_psnr)
        return bool(summary_row(variant, result, tolerance)["within_tolerance"])

    def _descend(self, variants: Sequence[Variant], tolerance: Tolerance, finetune: int) -> Iterator[Candidate]:
        """Judge variants from the strongest down, until one is within the tolerance."""
        for variant in reversed(variants):
            yield (candidate := self._judge(variant, tolerance, finetune))
            if candidate.row.get("within_tolerance"):
                return

    def _judge(self, variant: Variant, tolerance: Tolerance, finetune: int, rounds: int = ROUNDS) -> Candidate:
        def evaluate() -> Result:
            return self.held_out.execute(self.network, [variant], [self.build(variant, finetune)], rounds=rounds)[0]

        try:
            result = self.store.record(f"reduced-{_key(variant, finetune)}-{rounds}", evaluate)
        except (RuntimeError, NoGradient, MemoryError) as error:  # training asks more of a model than ranking does
            if not finetune:
                raise
            warnings.warn(f"--finetune failed, so the model is reduced without it: {error}", stacklevel=2)
            result = {"error": str(error)}
        if "error" in result:
            return Candidate(variant, finetune, result, {})
        training = f", {finetune} steps of distillation" if finetune else ""
        words = variant.description.removesuffix(training) + training
        variant = replace(variant, description=words, level=round(1 - result["flops_ratio"], 4))
        return Candidate(variant, finetune, result, summary_row(variant, result, tolerance))


def _combined(cuts: Sequence[tuple[str, Cut]], plans: Mapping[str, Plan], precision: Variant | None) -> Variant:
    blocks = tuple(f"{name}." for axis, cut in cuts if axis == "blocks" for name in cut.units)
    # What lies inside a removed block goes with it.
    cuts = [(axis, cut) for axis, cut in cuts if not all(key.startswith(blocks) for key in cut.units)]
    by_axis = {axis: [cut for name, cut in cuts if name == axis] for axis in _WORDS}
    steps = [Step(axis, merge_cuts(own), plans[axis].settings) for axis, own in by_axis.items() if own]
    words = [_counted(sum(cut.count for cut in own), axis) for axis, own in by_axis.items() if own]
    if precision is not None:
        steps, words = [*steps, *precision.steps], [*words, precision.description]
    return _as_combination(steps, ", ".join(words))


def _counted(count: int, axis: str) -> str:
    return f"{count} {axis if count > 1 else axis.removesuffix('s')} {_WORDS[axis]}"


def _as_combination(steps: Sequence[Step], description: str) -> Variant:
    return Variant(axis="combined", name="combined", level=0, description=description, steps=tuple(steps))


def _key(variant: Variant, finetune: int) -> str:
    return runs.hash_of_values(steps=json.dumps([asdict(step) for step in variant.steps]), finetune=finetune)[:16]
