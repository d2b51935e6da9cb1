"""Split the time of a script's parts by layer and by kind of operator, from a few calls under torch.profiler."""

from collections import defaultdict
from dataclasses import replace

import numpy as np
import pandas as pd

from oasis.profiling.breakdown import Split, without_overhead
from oasis.profiling.kinds import ATTENTION, CONVOLUTION, PRODUCT, seconds_by_kind
from oasis.profiling.scripts.jobs import Entry, Job, Reports
from oasis.profiling.scripts.rounds import Runner, timed_job
from oasis.profiling.scripts.times import ScriptKinds, TimingPlan, model_calls

SAMPLES = 4
"""The most calls with equal shapes that are profiled, so that memory and the trace do not grow with the clip."""


def measure_kinds(run: Runner, job: Job, plan: TimingPlan, timed: Reports, *, trace: bool) -> ScriptKinds:
    """Run a script once more, and profile some of the calls that were warm in its `timed` run."""
    calls = model_calls(timed, plan, warmed_up=job.is_warmed_up)
    groups = dict(iter(calls[~calls["is_warm_up"]].groupby("group", observed=True)))
    entries = timed.of("call")
    samples = {name: _sample(group, entries) for name, group in groups.items()}
    job = timed_job(job, plan)
    job = replace(job, name="kinds", options={**job.options, "trace": trace}, inputs={"samples": samples})
    splits = defaultdict[str, list[Entry]](list)
    for entry in run(job, "to split its time by kind").of("split"):
        splits[entry["group"]].append(entry)
    is_blind = bool(timed.gpus) and not any(entry["has_kernels"] for found in splits.values() for entry in found)
    sums = defaultdict[str, Split](lambda: defaultdict(lambda: defaultdict(float)))
    missing, without_kernels = [], []
    for name, group in groups.items():
        part = group["part"].iloc[0]
        if not splits[name]:
            missing.append(part)
        elif is_blind or any(map(_lacks_kernels, splits[name])):
            missing.append(part)
            without_kernels.append(part)
        else:
            _add(sums[part], _split_of_group(group, splits[name]), part=part)
    return ScriptKinds(
        {part: seconds_by_kind(split) for part, split in sums.items() if part not in missing},
        list(dict.fromkeys(missing)),
        [event for entries in splits.values() for entry in entries for event in entry["trace"]],
        list(dict.fromkeys(without_kernels)),
    )


def _is_on_gpu(sample: Entry) -> bool:
    return sample["has_kernels"] or "@cuda" in sample["group"]


def _lacks_kernels(sample: Entry) -> bool:
    """Return whether a profiled call must have launched kernels, but shows none. A view, for example, needs none."""
    used = {kind for seconds in sample["seconds"].values() for kind in seconds}
    return _is_on_gpu(sample) and not sample["has_kernels"] and not used.isdisjoint((CONVOLUTION, PRODUCT, ATTENTION))


def _split_of_group(group: pd.DataFrame, samples: list[Entry]) -> Split:
    """Return the split of some equal calls, from those that were profiled."""
    # Calls that overlap share their time, and so also that of their operators.
    sharing = group["elapsed"].sum() / max((group["end"] - group["start"] - group["untimed"]).sum(), 1e-9)
    split: Split = defaultdict(lambda: defaultdict(float))
    for sample in samples:
        _add(split, sample["seconds"], weight=sharing * len(group) / len(samples))
    if any(map(_is_on_gpu, samples)):
        return without_overhead(split, group["seconds"].sum(), root=next(iter(split)))
    return split


def _sample(group: pd.DataFrame, entries: list[Entry]) -> tuple[str, list[int]]:
    """Return the label of some equal calls, and the numbers of evenly spaced ones that are warm, if any are."""
    entry = entries[group["entry"].iloc[0]]
    numbers = np.unique(group["number"][group["is_cold"] | ~group["is_first"]])
    chosen = [int(part[len(part) // 2]) for part in np.array_split(numbers, SAMPLES) if len(part)]
    return entry["callee"] if entry["span"] == "module" else group["part"].iloc[0], chosen


def _add(sums: Split, split: Split, *, part: str = "", weight: float = 1.0) -> None:
    for label, seconds in split.items():
        for kind, time in seconds.items():
            sums[label.removeprefix(part).removeprefix(".")][kind] += weight * time
