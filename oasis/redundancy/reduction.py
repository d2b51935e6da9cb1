"""Find the fastest model within a tolerance: time what the search proposes, verify it, and step back if it fails.

The held-out clips accept or reject finished models, but never rank, refit, calibrate or train.
"""

import functools
import math
import shutil
import statistics
import time
import warnings
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import cached_property
from pathlib import Path
from typing import Any

from safetensors.torch import load_model, save_model
from torch import nn
from tqdm import tqdm

from oasis import files, runs
from oasis.deploy.deployment import EAGER, OPENVINO
from oasis.networks.loader import LoadedModel
from oasis.networks.reduced import recipe
from oasis.networks.reduced.architecture import copy_folder, save_architecture
from oasis.networks.reduced.graphs import FLOAT_FILE, MODEL_FILE
from oasis.networks.reduced.steps import is_static_int8
from oasis.profiling.flops import count_flops
from oasis.redundancy import exporting, fresh_process, static_int8, verification
from oasis.redundancy.aggregation import mean_scores
from oasis.redundancy.axes import apply_steps
from oasis.redundancy.axes.blocks import BRANCH
from oasis.redundancy.axis import IMPORTANCE, Plan, Variant
from oasis.redundancy.distillation import distil
from oasis.redundancy.execution import Evaluator, Result
from oasis.redundancy.gradients import OUT_OF_MEMORY, NoGradient
from oasis.redundancy.options import Tolerance
from oasis.redundancy.original_model import OriginalModel
from oasis.redundancy.quality import is_within
from oasis.redundancy.removable_modules import flops_in_graph
from oasis.redundancy.search import FLOAT32, UNCHANGED, Change, Proposal, Search, key_of
from oasis.redundancy.timing import Runnable, Timer, Timing
from oasis.redundancy.verification import HELD_OUT, Verification, Verifier
from oasis.runs.limits import release_memory
from oasis.runs.user_code import describe_error

TARGET, ACCEPTED = 0.8, 0.9
"""Shares of the tolerance: what the search aims for, and what verification accepts. The rest is for unseen frames."""
MIN_TARGET = 0.001
"""Below this share, scores on crops cannot tell two proposals apart."""
MAX_ATTEMPTS = 4
MAX_TIME_RATIO = 0.97
"""A change is applied only if it takes at most this share of the measured time without it."""
MIN_TIMED_VARIANTS = 2
_LOSSLESS = Tolerance(max_drop=0.01, max_lpips=0.002, min_psnr=55, max_flicker=0.02)
"""What the unchanged model must keep to in another runtime, whatever the user tolerates."""
_FAILURES = (RuntimeError, TypeError, *OUT_OF_MEMORY)


@dataclass(frozen=True)
class Candidate:
    """A model that was saved and verified. Its `result` has the scores on the held-out clips, and its timing."""

    variant: Variant
    finetune: int
    result: Result
    verification: Verification
    mode: str


@dataclass(frozen=True)
class Reduction:
    """The outcome of a search: the model to hand over, and those that were rejected, with the reason."""

    best: Candidate | None
    rejected: Sequence[tuple[Candidate, str]]


@dataclass
class Reducer:
    """Builds, times, saves and verifies models. All results are cached in `store`, so another tolerance reuses them."""

    loaded: LoadedModel
    network: OriginalModel
    folds: Mapping[str, Any]
    plans: Mapping[str, Plan]
    held_out: Evaluator
    timer: Timer
    verifier: Verifier
    store: runs.Store
    _current: dict[str, Runnable] = field(default_factory=dict, repr=False)
    """The last model that was deployed. There is never more than one copy beside the original."""
    _failures: dict[str, dict[str, Any]] = field(default_factory=dict, repr=False)

    def time_variants(self, executed: Sequence[tuple[Variant, Result]], tolerance: Tolerance) -> dict[str, Timing]:
        """Time variants of single axes within a fifth of the budget, and return their timings by `key_of`.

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
            deadline, keys = time.monotonic() + self.timer.workload.budget / 5, list[str]()
            for key, variant in tqdm(variants.items(), desc="timing", unit="variant", leave=False):
                if len(keys) >= MIN_TIMED_VARIANTS and time.monotonic() > deadline:
                    break
                self._timing(variant, 0)
                keys.append(key)
            return {"keys": keys}

        _ = self.timer.baseline  # measure it now, so that it does not count against the deadline
        name = f"timed-{self.timer.key}-{runs.hash_of_values(keys=list(variants))[:8]}"
        return {key: self._timing(variants[key], 0) for key in self.store.record(name, time_within_budget)["keys"]}

    def flops_as_timed(self, variant: Variant, result: Result) -> float:
        """Return a variant's share of the FLOPs in the runtime that times it; `result` has the count in PyTorch."""
        if not variant.name.startswith(BRANCH) or not self._is_one_graph(self.timer.baseline["mode"]):
            return float(result["flops_ratio"])

        def count() -> dict[str, Any]:
            return {"flops": flops_in_graph(self.network, self.build(variant, 0))}

        return float(self.store.record(f"flops-{key_of(variant)}", count)["flops"] / self.network.count.total)

    def search(self, tolerance: Tolerance, finetune: int = 0, *, as_module: bool = False) -> Reduction:
        """Return the fastest model that passes verification; the unchanged one if no change does.

        With `as_module`, only changes that a PyTorch module can hold are tried. There is no result if no change passes,
        and either `as_module` is set or the unchanged model has no verified export.
        """
        self._architecture()
        self._search.rejected_times.clear()
        with_int8 = self.timer.has_openvino and not as_module
        families = self._search.families(lambda layer: with_int8 and self.timer.export_plan.covers(layer))
        axes, target, rejected = list(self.plans), TARGET, list[tuple[Candidate, str]]()
        for _ in range(MAX_ATTEMPTS):
            if (fastest := self._fastest(families, axes, tolerance, target, finetune)) is None:
                break
            proposal, timing = fastest
            candidate = self._verified(proposal, timing)
            used = verification.largest_share_used(candidate.verification, tolerance)
            if used <= ACCEPTED:
                # The fastest of several short measurements is a lucky one.
                timing = self._final_timing(proposal.variant, proposal.finetune)
                candidate = replace(candidate, result=candidate.result | {"timing": timing})
                if _median(timing) <= MAX_TIME_RATIO:
                    return self._finish(candidate, rejected)
            rejected.append((candidate, _reason(candidate, used)))
            if ACCEPTED < used < math.inf:  # it loses too much: aim lower
                self._search.rejected_times[proposal.family] = proposal.expected_time
                shrink = min(max(TARGET / used, 0.2), 0.75) / len(rejected)  # further after every rejection
                target = max(proposal.used * shrink, MIN_TARGET)
            elif proposal.pruning.steps:  # it did not run, or was no faster: give up pruning, then this precision
                axes = []
            else:
                del families[proposal.family]
        return self._finish(None if as_module else self._lossless(rejected), rejected)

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

            load_model(model, self.store.file(f"distilled-{key_of(pruned, finetune)}.safetensors", train))
        return apply_steps(model, precision, self.network)

    def folder_of(self, candidate: Candidate) -> Path:
        """Return the cached folder of a candidate: its ONNX files, and its recipe if the original has a `spec`."""
        return self._saved(candidate.variant, candidate.finetune)

    @cached_property
    def _search(self) -> Search:
        return Search(self.network, self.plans, self.held_out, self.store, self._build_or_warn)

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
    ) -> tuple[Proposal, Timing] | None:
        """Return the proposal with the least measured time. Pruning must beat the same precision without it.

        The first proposal usually wins, so it gets its final timing at once; the others get a shorter one.
        """
        best, best_time, time_proposal = None, 1.0, self._final_timing
        for family, levels in sorted(families.items(), key=lambda item: item[1][0].time):
            if family == FLOAT32 and best is not None and not best[0].pruning.steps and best_time < 0.7:
                continue  # what pruning could not add to this precision cannot beat it alone
            for proposal in self._search.propose(family, levels, axes, tolerance, target, finetune):
                if proposal.expected_time < best_time * 1.05:
                    timing, time_proposal = time_proposal(proposal.variant, proposal.finetune), self._timing
                    if _median(timing) <= MAX_TIME_RATIO * best_time:
                        best, best_time = (proposal, timing), _median(timing)
        return best

    def _lossless(self, rejected: list[tuple[Candidate, str]]) -> Candidate | None:
        """Return the unchanged model in its fastest runtime; None if that is the original as it is, without a file."""
        if self.timer.baseline["mode"] == EAGER and not self.timer.export_plan.whole:
            return None
        ratios = self.timer.baseline_ratios
        timing = {"time_ratio": ratios, "time_ratio_lossless": [1.0] * len(ratios), "size": self.timer.baseline["size"]}
        candidate = self._verified(UNCHANGED, timing)
        if (used := verification.largest_share_used(candidate.verification, _LOSSLESS)) > 1:
            rejected.append((candidate, _reason(candidate, used)))
            return None
        return candidate

    def _finish(self, best: Candidate | None, rejected: Sequence[tuple[Candidate, str]]) -> Reduction:
        self._release()
        for candidate, _ in rejected:
            shutil.rmtree(self._folder(candidate.variant, candidate.finetune), ignore_errors=True)
        return Reduction(best, rejected)

    def _runnable(self, variant: Variant, finetune: int) -> Runnable:
        """Return a variant as it is handed over: float layers in PyTorch, and any int8 layers in its graphs."""
        key = key_of(variant, finetune)
        if key not in self._current:
            model = self.build(variant, finetune)
            deployment = self.timer.deploy(variant, model)
            static_int8.detach_int8(model)
            self._current[key] = Runnable(model, deployment)
        return self._current[key]

    def _cached(self, name: str, compute: Callable[[], dict[str, Any]]) -> dict[str, Any]:
        """Return a record of the store. A failure is not stored, so that the next run tries again."""
        record = self._failures.get(name) or self.store.get(name)
        if record is None:
            record = compute()
            if "error" in record:
                self._failures[name] = record
            else:
                self.store.put(name, record)
        return record

    def _timing(self, variant: Variant, finetune: int) -> Timing:
        return self._measured("time", self.timer.compare, variant, finetune)

    def _final_timing(self, variant: Variant, finetune: int) -> Timing:
        timing = self._measured("final-time", self.timer.compare_with_both, variant, finetune)
        return {**timing, "size": list(self.timer.final_size)}

    def _measured(self, kind: str, compare: Callable[[Runnable], Timing], variant: Variant, finetune: int) -> Timing:
        def compute() -> dict[str, Any]:
            try:
                return compare(self._runnable(variant, finetune))
            except _FAILURES as error:
                warnings.warn(f"{variant.description} is not timed: {describe_error(error)[:200]}", stacklevel=2)
                return {"error": describe_error(error)[:200]}

        return self._cached(f"{kind}-{self.timer.key}-{key_of(variant, finetune)}", compute)

    def _verified(self, proposal: Proposal, timing: Timing) -> Candidate:
        variant, finetune = proposal.variant, proposal.finetune

        def verify() -> dict[str, Any]:
            total, runnable = self.network.count.total, self._runnable(variant, finetune)
            mode = runnable.deployment.mode
            if self._is_one_graph(mode) and any(step.axis == "blocks" for step in variant.steps):
                flops = flops_in_graph(self.network, runnable.model)
            else:
                flops = count_flops(runnable.model, self.network.example).total
            runnable.deployment.release()
            del runnable
            upscale = functools.partial(self._upscale, variant, finetune)
            return {"flops_ratio": flops / total if total else math.nan, "mode": mode, **self.verifier.verify(upscale)}

        record = self._cached(f"verified-{self.verifier.key}-{self._folder(variant, finetune).name}", verify)
        clips = verification.rows_of(record, HELD_OUT)
        result = {"flops_ratio": record["flops_ratio"], "clips": clips, "timing": timing}
        level = round(1 - record["flops_ratio"], 4)
        return Candidate(replace(variant, level=level), finetune, result, record, record["mode"])

    def _upscale(self, variant: Variant, finetune: int, clips: Sequence[Any]) -> Iterator[Any]:
        """Run a model from its saved folder in a new process. A module that exists only in memory runs here."""
        device = self.network.options.device
        if self.loaded.spec is None:
            runnable = self._runnable(variant, finetune)
            with runnable.deployment.installed(runnable.model):
                yield from (fresh_process.upscale(runnable.model, lq, device) for lq in clips)
        else:
            folder = self._saved(variant, finetune)
            is_small = self.network.count.stored_parameters < exporting.MAX_PARAMETERS
            self._release(keep_model=device == "cpu" and is_small)
            yield from fresh_process.upscale_in_new_process(folder, clips, device)

    def _release(self, *, keep_model: bool = False) -> None:
        for runnable in self._current.values():
            runnable.deployment.release()
        if not keep_model:
            self._current.clear()
        self.timer.release()
        release_memory()

    def _folder(self, variant: Variant, finetune: int) -> Path:
        mode = runs.hash_of_values(mode=self.timer.baseline["mode"])[:4]
        return self.store.folder / f"model-{key_of(variant, finetune)}-{mode}"

    def _saved(self, variant: Variant, finetune: int) -> Path:
        folder = self._folder(variant, finetune)
        if folder.is_dir():
            return folder
        with files.replacing_folder(folder) as staging:
            if self.loaded.spec is not None:
                self._save_recipe(staging, variant, finetune)
            if self.timer.export_plan.whole:
                self._save_graphs(staging, variant, finetune)
        return folder

    def _architecture(self) -> dict[str, Any]:
        """Save the original's architecture once. That builds it again, so no variant may exist meanwhile."""
        folder = self.store.folder / "architecture"
        is_saved = folder.is_dir() and self.store.get(folder.name) is not None
        if self.loaded.spec is not None and not is_saved:
            self._current.clear()
            with files.replacing_folder(folder) as staging:
                self.store.put(folder.name, save_architecture(staging, self.loaded))
        return self.store.get(folder.name) or {}

    def _save_recipe(self, folder: Path, variant: Variant, finetune: int) -> None:
        architecture = self._architecture()
        copy_folder(self.store.folder / "architecture", folder)
        runnable = self._runnable(variant, finetune)
        options: dict[str, Any] = {"folds": self.folds, "deployment": runnable.deployment, "architecture": architecture}
        recipe.save_reduced(folder, self.loaded, runnable.model, variant.steps, {}, **options)

    def _save_graphs(self, folder: Path, variant: Variant, finetune: int) -> None:
        graphs = self._runnable(variant, finetune).deployment.graphs
        steps = tuple(step for step in variant.steps if step.axis != "precision" or is_static_int8(step))
        if steps == variant.steps and self.network.options.device == "cpu":
            exported = exporting.export_frame(self._runnable(variant, finetune).model)
        else:  # without autocast, on the CPU
            exported = exporting.export_frame(self.build(replace(variant, steps=steps), finetune).cpu().float())
        (folder / FLOAT_FILE).write_bytes(exported)
        (folder / MODEL_FILE).write_bytes(graphs[0].content if graphs else exported)


def _median(timing: Timing) -> float:
    return statistics.median(timing.get("time_ratio_lossless") or [math.inf])


def _reason(candidate: Candidate, used: float) -> str:
    if error := candidate.verification.get("error") or candidate.result["timing"].get("error"):
        return f"failed: {error}"
    return f"used {100 * used:.0f} % of the tolerance" if used > ACCEPTED else "was no faster when timed again"
