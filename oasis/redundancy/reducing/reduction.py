"""Find the fastest model within a tolerance: time what the search proposes, verify it, and step back if it fails.

The held-out clips accept or reject finished models, but never rank, refit, calibrate or train.
"""

import functools
import math
import shutil
import statistics
import time
import warnings
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import cached_property
from pathlib import Path
from typing import Any

import torch
from safetensors.torch import load_model, save_model
from torch import nn
from tqdm import tqdm

from oasis.core.progress import logger
from oasis.core.runs.gradients import NoGradient
from oasis.core.runs.limits import release_memory
from oasis.core.runs.timing.comparison import MAX_TIME_RATIO
from oasis.core.runs.user_code import describe_error
from oasis.networks.deploy.deployment import EAGER, OPENVINO, Deployment
from oasis.networks.inference import forward_clip
from oasis.networks.loader import LoadedModel
from oasis.profiling.flops import count_flops
from oasis.redundancy.cache import Cache
from oasis.redundancy.executing import exporting
from oasis.redundancy.executing.aggregation import mean_scores
from oasis.redundancy.executing.execution import Evaluator, Result
from oasis.redundancy.executing.timing import BASELINE, Runnable, Timer, Timing, clip_of_size, shrunk
from oasis.redundancy.inputs.original_model import OriginalModel
from oasis.redundancy.options import Tolerance
from oasis.redundancy.quality import is_within
from oasis.redundancy.ranking import module_times, static_int8
from oasis.redundancy.ranking.axes import apply_steps
from oasis.redundancy.ranking.axes.blocks import BRANCH
from oasis.redundancy.ranking.axis import IMPORTANCE, Plan, Variant
from oasis.redundancy.ranking.removable_modules import flops_in_graph
from oasis.redundancy.reducing import fresh_process, verification
from oasis.redundancy.reducing.distillation import distil
from oasis.redundancy.reducing.saving import SavedFolder, Saver, probe_of
from oasis.redundancy.reducing.search import FLOAT32, UNCHANGED, Change, Proposal, Search, key_of
from oasis.redundancy.reducing.verification import HELD_OUT, Verification, Verifier

TARGET, ACCEPTED = 0.8, 0.9
"""Shares of the tolerance: what the search aims for, and what verification accepts. The rest is for unseen frames."""
NEAR_MISS = 2.0
"""A model that uses less than this share is followed by the next milder ones, and the target stays."""
MIN_TARGET = 0.001
"""Below this share, scores on crops cannot tell two proposals apart."""
MAX_ATTEMPTS = 4
MAX_PROFILED_PIXELS = 180 * 320
_LOSSLESS = Tolerance(max_drop=0.01, max_lpips=0.002, min_psnr=55, max_flicker=0.02)
"""What the unchanged model must keep to in another runtime, whatever the user tolerates."""
_FAILURES = (RuntimeError, TypeError, MemoryError)


@dataclass(frozen=True)
class Candidate:
    """A model that was saved and verified. Its `result` has the scores on the held-out clips, and its timing."""

    variant: Variant
    finetune: int
    result: Result
    verification: Verification
    mode: str
    folder: SavedFolder


@dataclass(frozen=True)
class Reduction:
    """The outcome of a search: the model to hand over, those that were rejected, and what could not be tried."""

    best: Candidate | None
    rejected: Sequence[tuple[Candidate, str]]
    problems: Sequence[str] = ()


@dataclass
class Reducer:
    """Builds, times, saves and verifies models. All results are cached, so another tolerance reuses them."""

    loaded: LoadedModel
    network: OriginalModel
    folds: Mapping[str, Any]
    plans: Mapping[str, Plan]
    held_out: Evaluator
    timer: Timer
    verifier: Verifier
    cache: Cache
    _current: dict[str, Runnable] = field(default_factory=dict, repr=False)
    """The last model that was deployed. There is never more than one copy beside the original."""

    def time_variants(self, executed: Sequence[tuple[Variant, Result]], tolerance: Tolerance) -> dict[str, Timing]:
        """Time variants of single axes within a tenth of the budget, and return their timings by `key_of`.

        The strongest acceptable variant of each curve comes first, because the report names it. Controls are not timed.
        """
        timeable = [(variant, result) for variant, result in executed if self._is_timeable(variant)]
        strongest, failed_curves = {}, set()
        for variant, result in timeable:
            if not is_within(mean_scores(result["clips"]), tolerance):
                failed_curves.add(variant.name)
            elif variant.name not in failed_curves:
                strongest[variant.name] = variant, result
        first = sorted(strongest.values(), key=lambda pair: (pair[0].axis != "precision", pair[1]["flops_ratio"]))
        variants = {key_of(variant): variant for variant, _ in (*first, *timeable)}

        def time_within_budget() -> dict[str, Any]:
            deadline, keys = time.monotonic() + self.timer.workload.budget / 10, list[str]()
            for key, variant in tqdm(variants.items(), desc="timing", unit="variant", leave=False):
                if keys and time.monotonic() > deadline:
                    break
                self._timing(variant, 0, final=False)
                keys.append(key)
            return {"keys": keys}

        _ = self.timer.baseline  # measure it now, so that it does not count against the deadline
        keys = self.cache.record("timed", time_within_budget, models=list(variants), **self.timer.key)["keys"]
        return {key: self._timing(variants[key], 0, final=False) for key in keys}

    def flops_as_timed(self, variant: Variant, result: Result) -> float:
        """Return a variant's share of the given FLOPs in the runtime that times it; `result` counts in PyTorch."""
        total = max(self.network.given_count.total, 1)
        if not variant.name.startswith(BRANCH) or not self._is_one_graph(self.timer.baseline["mode"]):
            return float(result["flops_ratio"] * (self.network.count.total / total))

        def count() -> dict[str, Any]:
            return {"flops": flops_in_graph(self.network, self.build(variant, 0))}

        return float(self.cache.record("flops", count, model=key_of(variant))["flops"] / total)

    def search(self, tolerance: Tolerance, finetune: int = 0, *, as_module: bool = False) -> Reduction:
        """Return the fastest model that passes verification; the unchanged one if no change does.

        With `as_module`, only changes that a PyTorch module can hold are tried. There is no result if no change passes,
        and either `as_module` is set or the unchanged model has no verified export.
        """
        self._current.clear()
        self.saver.architecture()
        self.proposals.rejected_times.clear()
        self.timer.unclear = {what: ratios for what, ratios in self.timer.unclear.items() if what.startswith(BASELINE)}
        with_int8 = self.timer.has_openvino and not as_module
        families = self.proposals.families(lambda layer: with_int8 and self.timer.export_plan.covers(layer))
        axes, target, rejected = list(self.plans), TARGET, list[tuple[Candidate, str]]()
        for _ in range(MAX_ATTEMPTS):
            if (proposal := self._fastest(families, axes, tolerance, target, finetune)) is None:
                break
            candidate = self._verified(proposal.variant, proposal.finetune)
            used = verification.largest_share_used(candidate.verification, tolerance)
            if used <= ACCEPTED:
                # The fastest of several timings is a lucky one, so the report gets new rounds.
                timing = self._timing(proposal.variant, proposal.finetune, final=True)
                candidate = replace(candidate, result=candidate.result | {"timing": timing})
                if self._beats(proposal.variant, timing, 1.0):
                    return self._finish(candidate, rejected)
            rejected.append((candidate, describe_rejection(candidate, tolerance)))
            if ACCEPTED < used < math.inf:
                target = self._aim_lower(proposal, used, target, len(rejected))
            elif proposal.pruning.steps:  # it did not run, or was no faster: give up pruning, then this precision
                axes = []
            else:
                del families[proposal.family]
        return self._finish(None if as_module else self._lossless(rejected), rejected)

    def _aim_lower(self, proposal: Proposal, used: float, target: float, rejections: int) -> float:
        """Rule out a proposal that lost too much, and return the next target; further after every rejection."""
        is_near = used < NEAR_MISS  # too close for the calibration clips to tell, so give up some of the saving
        saving = (1 - proposal.expected_time) * 0.9**rejections
        self.proposals.reject(proposal, 1 - saving if is_near else proposal.expected_time)
        shrink = min(max(TARGET / used, 0.2), 0.75) / rejections
        return target if is_near else max(proposal.used * shrink, MIN_TARGET)

    def build(self, variant: Variant, finetune: int) -> nn.Module:
        """Return the model of a variant. Distillation comes before any change of precision."""
        self._current.clear()
        precision = [step for step in variant.steps if step.axis == "precision"]
        pruned = replace(variant, steps=tuple(step for step in variant.steps if step not in precision))
        model = apply_steps(self.network.copy(), pruned.steps, self.network)
        if finetune:

            def train(path: Path) -> None:
                distil(self.network, model, finetune)
                save_model(model, str(path))

            load_model(model, self.cache.file("distilled", train, model=key_of(pruned, finetune)))
        return apply_steps(model, precision, self.network)

    @cached_property
    def saver(self) -> Saver:
        """What writes the folders."""
        return Saver(self.loaded, self.network, self.folds, self.cache, self.timer.export_plan)

    @cached_property
    def proposals(self) -> Search:
        """What proposes combinations."""
        return Search(self.network, self.plans, self.held_out, self.cache, self._build_or_warn, self._time_shares)

    def _time_shares(self) -> Mapping[str, float]:
        """Time the modules in the lossless baseline, or in PyTorch if that has parts."""

        def measure() -> dict[str, float]:
            network, lossless = self.network, self.timer.lossless
            size = self.timer.size[0], *shrunk(self.timer.size[1:], MAX_PROFILED_PIXELS)
            if self._is_one_graph(lossless.mode):
                (frames,), _ = exporting.frame_call(network, network.model, size)
                return module_times.time_shares(network, frames, lossless.graphs[0].content)
            with Deployment(lossless.mode).installed(network.model):
                return module_times.time_shares(network, clip_of_size(network.example, size))

        return self.cache.record("module-times", lambda: {"shares": measure()}, **self.timer.key)["shares"]

    def _build_or_warn(self, variant: Variant, finetune: int) -> nn.Module:
        try:
            return self.build(variant, finetune)
        except (RuntimeError, NoGradient, MemoryError) as error:  # training asks more of a model than ranking does
            if finetune:
                warnings.warn(f"--finetune failed, so the model is reduced without it: {error}", stacklevel=2)
            raise RuntimeError(str(error)) from error

    def _is_timeable(self, variant: Variant) -> bool:
        if variant.has_int8 and not self.timer.has_openvino:
            return False
        return variant.selection == IMPORTANCE and variant.execution in ("real", "hooked")

    def _is_one_graph(self, mode: str) -> bool:
        return mode == OPENVINO and self.timer.export_plan.whole

    def _fastest(
        self,
        families: Mapping[str, Sequence[Change]],
        axes: Sequence[str],
        tolerance: Tolerance,
        target: float,
        finetune: int,
    ) -> Proposal | None:
        """Return the proposal with the least measured time. Pruning must beat the same precision without it."""
        best, best_time = None, 1.0
        for family, levels in sorted(families.items(), key=lambda item: item[1][0].time):
            if family == FLOAT32 and best is not None and not best.pruning.steps and best_time < 0.7:
                continue  # what pruning could not add to this precision cannot beat it alone
            whole = self.timer.export_plan.whole
            proposals = self.proposals.propose(family, levels, axes, tolerance, target, finetune, can_filter=whole)
            best, best_time = self._fastest_in_family(proposals, best, best_time)
        return best

    def _fastest_in_family(
        self, proposals: Sequence[Proposal], best: Proposal | None, best_time: float
    ) -> tuple[Proposal | None, float]:
        """Return the best proposal so far with its time, after trying those of one precision.

        A precision that saves no time by itself is not mixed with pruning, whose saving would hide that.
        """
        useless = set[bool]()  # whether with or without the noise filter
        for proposal in proposals:
            if proposal.expected_time >= best_time * 1.05 or proposal.precision.is_filtered in useless:
                continue
            timing = self._timing(proposal.variant, proposal.finetune, to_beat=best_time)
            share = statistics.median(timing.get("time_ratio_lossless") or [math.nan])
            if self._beats(proposal.variant, timing, best_time):
                best, best_time = proposal, share
            elif share > MAX_TIME_RATIO and not proposal.pruning.steps:
                useless.add(proposal.precision.is_filtered)
        return best, best_time

    def _beats(self, variant: Variant, timing: Timing, to_beat: float) -> bool:
        ratios = [ratio / to_beat for ratio in timing.get("time_ratio_lossless", ())]
        return bool(ratios) and self.timer.is_faster(variant.description, ratios)

    def _lossless(self, rejected: list[tuple[Candidate, str]]) -> Candidate | None:
        """Return the unchanged model in its fastest runtime; None if that is the original as it is, without a file."""
        if self.timer.baseline["mode"] == EAGER and not (self.timer.export_plan.whole or self.network.is_simplified):
            return None
        candidate = self._verified(UNCHANGED.variant, 0)
        if verification.largest_share_used(candidate.verification, _LOSSLESS) > 1:
            rejected.append((candidate, describe_rejection(candidate, _LOSSLESS)))
            return None
        return replace(candidate, result=candidate.result | {"timing": self.lossless_timing()})

    def lossless_timing(self) -> Timing:
        """Return the timing of the lossless baseline, from other rounds than those that chose it."""
        return self._timing(UNCHANGED.variant, 0, final=True)

    def _finish(self, best: Candidate | None, rejected: Sequence[tuple[Candidate, str]]) -> Reduction:
        self.release()
        if best is not None:  # a report may still need its folder after a stricter search has rejected it
            self.cache.record("accepted", dict, files=best.folder.hashes)
        for candidate, _ in rejected:
            if self.cache.get("accepted", files=candidate.folder.hashes) is None:
                shutil.rmtree(candidate.folder.path, ignore_errors=True)
        problems = [f"{what} could not be scored ({why})" for what, why in self.proposals.failures.items()]
        return Reduction(best, rejected, problems)

    def runnable(self, variant: Variant, finetune: int) -> Runnable:
        """Return a variant as it is handed over: float layers in PyTorch, and any int8 layers in its graphs."""
        key = key_of(variant, finetune)
        if key not in self._current:
            model = self.build(variant, finetune)
            deployment = self.timer.deploy(variant, model)
            simulated = forward_clip(model, probe_of(self.network)) if variant.has_int8 else None
            static_int8.detach_int8(model)
            self._current[key] = Runnable(model, deployment, simulated)
        return self._current[key]

    def _timing(self, variant: Variant, finetune: int, **purpose: Any) -> Timing:
        """Time a variant for a choice (`to_beat`), or for the report (`final`)."""
        compare = self.timer.compare if "to_beat" in purpose else self.timer.compare_with_both

        def compute() -> Timing:
            try:
                runnable = self.runnable(variant, finetune) if variant.steps else None
                return compare(runnable, **purpose)  # type: ignore[arg-type]
            except _FAILURES as error:
                logger.info(f"{variant.description} is not timed: {describe_error(error)[:200]}")
                return {"error": describe_error(error)[:200]}

        return self.cache.record("time", compute, model=key_of(variant, finetune), **purpose, **self.timer.key)

    def saved(self, variant: Variant, finetune: int) -> Candidate:
        """Return a model with its folder, not yet verified. Raises RuntimeError if it cannot be saved."""

        def in_float32() -> nn.Module:
            steps = tuple(step for step in variant.steps if step.axis != "precision")
            if self.network.options.device == "cpu" and (variant.has_int8 or steps == variant.steps):
                return self.runnable(variant, finetune).model
            return self.build(replace(variant, steps=steps), finetune).cpu().float()

        def describe() -> dict[str, Any]:
            total, runnable = self.network.given_count.total, self.runnable(variant, finetune)
            if self._is_one_graph(runnable.deployment.mode):
                flops = flops_in_graph(self.network, runnable.model)
            else:
                flops = count_flops(runnable.model, self.network.example).total
            return {"flops_ratio": flops / total if total else math.nan, "mode": runnable.deployment.mode}

        key = {"model": key_of(variant, finetune), "mode": self.timer.baseline["mode"], "openvino": self.timer.openvino}
        record = self.cache.record("cost", describe, **key)
        folder = self.saver.save(variant, functools.partial(self.runnable, variant, finetune), in_float32, **key)
        variant = replace(variant, level=round(1 - record["flops_ratio"], 4))
        result = {"flops_ratio": record["flops_ratio"], "clips": [], "timing": {}}
        return Candidate(variant, finetune, result, {}, record["mode"], folder)

    def _verified(self, variant: Variant, finetune: int) -> Candidate:
        """Save a model, and verify it. The verification is cached under the hashes of the saved files."""
        try:
            saved = self.saved(variant, finetune)
        except _FAILURES as error:
            result = {"flops_ratio": math.nan, "clips": [], "timing": {}}
            folder = SavedFolder(self.cache.path("unsaved"), {})
            return Candidate(variant, finetune, result, {"error": describe_error(error)[:300]}, "", folder)
        upscale = functools.partial(self._upscale, variant, finetune, saved.folder.path)
        key = {"model": key_of(variant, finetune), "mode": saved.mode, "openvino": self.timer.openvino}
        verify = functools.partial(self.verifier.verify, upscale)
        record = self.cache.record("verified", verify, files=saved.folder.hashes, clips=self.verifier.key, **key)
        return replace(
            saved, result=saved.result | {"clips": verification.rows_of(record, HELD_OUT)}, verification=record
        )

    def _upscale(self, variant: Variant, finetune: int, folder: Path, clips: Sequence[Any]) -> Iterator[Any]:
        """Run a model from its saved folder in a new process. A module that exists only in memory runs here."""
        device = self.network.options.device
        if self.loaded.spec is None:
            runnable = self.runnable(variant, finetune)
            graphs = [
                replace(graph, content=(folder / graph.file).read_bytes()) for graph in runnable.deployment.graphs
            ]
            with Deployment(runnable.deployment.mode, graphs).installed(runnable.model):
                yield from (fresh_process.upscale(runnable.model, lq, device) for lq in clips)
        else:
            is_small = self.network.count.stored_parameters < exporting.MAX_PARAMETERS
            self.release(keep_model=device == "cpu" and is_small)
            yield from fresh_process.upscale_in_new_process(folder, clips, device)

    def release(self, *, keep_model: bool = False) -> None:
        """Free compiled graphs and cached memory, and the copy of the model unless it is to be kept."""
        for runnable in self._current.values():
            runnable.deployment.release()
        if not keep_model:
            self._current.clear()
        self.timer.release()
        release_memory()
        if self.network.options.device != "cpu":
            torch.cuda.empty_cache()


def describe_rejection(candidate: Candidate, tolerance: Tolerance) -> str:
    """Return why a model was not handed over."""
    if error := candidate.verification.get("error") or candidate.result["timing"].get("error"):
        return f"failed: {error}"
    used, phrase = verification.tightest_limit(candidate.verification, tolerance)
    return phrase if used > ACCEPTED else "was no faster in its final timing"
