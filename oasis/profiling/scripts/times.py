"""Turn the calls of a timed run into the warm time of a script's model, by part.

A first call pays for lazy loading, the search for kernels and compilation. In the steady state it costs as much as the
later calls with the same shapes and FLOPs. If there are none, its own time must stand, and the result is not warm.
"""

from collections import Counter, defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

import numpy as np
import pandas as pd

from oasis.profiling.scripts.jobs import Entry, Reports
from oasis.profiling.scripts.model_rule import ScriptModel
from oasis.profiling.scripts.part_names import LOOSE
from oasis.profiling.trace.steps import Call, Run

MAX_COLD_SHARE = 0.05
"""A time is warm if the first calls that it must include are at most this share of it, which bounds its error."""
SIMILAR_WORK = (0.5, 1.5)
"""A first call, which may set up a state, gets the scaled time of later calls if it has this share of their FLOPs."""


def group_of(entry: Entry) -> str:
    """Name the calls of one callee with the same shapes."""
    return f"{entry['callee']} {entry['signature']}"


@dataclass(frozen=True, kw_only=True)
class TimingPlan:
    """What a counting run tells about the calls of a timed run. Its fields are JSON values.

    Attributes:
        parts: The part of each caller of the model, and "" for each module or product that is left out.
        required: For each caller that a timed run must show: its name, its calls, and the caller of the compiled
            function or CUDA graph that may hide it.
        inseparable: For such a caller that holds the model and something else, the name of the latter.
        calls: The model's calls in each group.
        work: The rounded FLOPs of the successive calls of each group in which they vary.
        has_loose_kernels: Whether a fused kernel of another package is called outside modules.
    """

    parts: dict[str, str] = field(default_factory=dict)
    required: dict[str, tuple[str, int, str]] = field(default_factory=dict)
    inseparable: dict[str, str] = field(default_factory=dict)
    calls: dict[str, int] = field(default_factory=dict)
    work: dict[str, list[float]] = field(default_factory=dict)
    has_loose_kernels: bool = False

    @classmethod
    def of(cls, model: ScriptModel) -> "TimingPlan":
        """Return the plan for the model of a trace."""
        calls = [call for run in model.trace.runs for call in run.calls]
        parts = model.parts | _parts_of_opaque_calls(calls, model.parts)
        within = {call.caller.key: call.within for call in reversed(calls)}
        by_caller = Counter[str]()
        by_group = Counter[str]()
        for call in calls:
            by_caller[call.caller.key] += call.repeats
            if call.caller.key in parts:
                by_group[group_of_call(call)] += call.repeats
        costly = {key: caller for key, caller in model.callers.items() if caller.has_cost}
        required = {key: caller for key, caller in costly.items() if key in parts or caller.record.is_nested}
        others = {key: caller for key, caller in costly.items() if key not in parts}
        return cls(
            parts=dict.fromkeys(model.left_out, "") | parts,
            required={key: (caller.name, by_caller[key], within[key]) for key, caller in required.items()},
            inseparable={within[key]: caller.name for key, caller in others.items() if within[key] in parts},
            calls=dict(+by_group),
            work={group: work for run in model.trace.runs for group, work in _varying_work(run).items()},
            has_loose_kernels=any(caller.record.callee.startswith("fused_attention ") for caller in required.values()),
        )

    def part_of(self, entry: Entry) -> str:
        """Return the part of a timed call, or "". Other content can take a branch that the counting run did not."""
        if entry["caller"] in self.parts:
            return self.parts[entry["caller"]]
        is_known = not self.parts or entry["part"] in self.parts.values()
        return entry["part"] if entry["span"] == "module" and is_known else ""

    def obstacle(self, reports: Reports) -> str:
        """Return why a timed run does not show exactly the counted work, or "" if it does."""
        timed = Counter[str]()
        for entry, calls in reports.calls_by_entry():
            timed[entry["caller"]] += len(calls)
        for key, name in self.inseparable.items():
            if timed[key]:
                return f"{name} is left out, but runs in one compiled function or CUDA graph with the model"
        for key, (name, number, within) in self.required.items():
            if timed[key] < number and not timed[within]:
                return (
                    f"{name} ran {number} times when it was counted, but was seen {timed[key]} times when it was "
                    "timed; the script may skip work that it has done before, or compiled code may hide it"
                )
        return ""


def group_of_call(call: Call) -> str:
    """Return the `group_of` a call in a trace."""
    return group_of({"callee": call.caller.callee, "signature": call.signature})


def _parts_of_opaque_calls(calls: Sequence[Call], parts: Mapping[str, str]) -> dict[str, str]:
    """Return the part of each compiled function or CUDA graph: the one that it holds, or else a row of its own."""
    held = defaultdict[str, set[str]](set)
    for call in calls:
        if call.within and call.caller.key in parts:
            held[call.within].add(parts[call.caller.key])
    names = {call.caller.key: call.caller.callee for call in calls}
    named = {key: (inner - {LOOSE}) or inner for key, inner in held.items()}
    return {key: inner.pop() if len(inner) == 1 else names[key] for key, inner in named.items()}


def _varying_work(run: Run) -> dict[str, list[float]]:
    work = defaultdict[str, list[float]](list)
    for call in run.calls:
        work[group_of_call(call)].append(float(f"{sum(step.flops for step in call.steps):.1e}"))
    return {group: flops for group, flops in work.items() if len(set(flops)) > 1}


def _table(reports: Reports) -> pd.DataFrame:
    """Return a row for each call, in the order of their starts, with its number in its process and group."""
    entries = reports.of("call")
    calls = pd.DataFrame(reports.calls)
    for name in ("process", "callee"):
        calls[name] = pd.Categorical([entry[name] for entry in entries])[reports.calls["entry"]]
    calls["group"] = pd.Categorical(list(map(group_of, entries)))[reports.calls["entry"]]
    calls["number"] = calls.groupby(["process", "group"], observed=True).cumcount()
    return calls


def model_calls(reports: Reports, plan: TimingPlan, *, warmed_up: bool = False) -> pd.DataFrame:
    """Return the model's calls in a timed run. With `warmed_up`, the run had further clips or repeats.

    The columns say how long each call took (`elapsed`) and what it costs in the steady state (`seconds`), whether it is
    a first call (`is_first`), one without a warm equal (`is_cold`), or one beyond those of the plan
    (`is_warm_up`). `low` and `high` are the 20th and 80th percentile of `seconds`.
    """
    entries = reports.of("call")
    calls = _table(reports)
    calls["part"] = pd.Categorical(list(map(plan.part_of, entries)))[reports.calls["entry"]]
    calls["is_first"] = (calls["number"] == 0) | calls["compiled"]
    calls["work"] = 0.0
    for group, work in plan.work.items():
        rows = calls["group"] == group
        calls.loc[rows, "work"] = np.take(work, calls["number"][rows], mode="wrap")
    calls = calls[calls["part"] != ""].copy()
    calls["elapsed"] = _shared_seconds(calls["start"].to_numpy(), calls["end"].to_numpy()) - calls["untimed"]
    calls["elapsed"] = calls["elapsed"].clip(lower=0)
    later = calls["elapsed"].mask(calls["is_first"])
    equals = later.groupby([calls["group"], calls["work"]], observed=True)
    usual = (
        calls[["elapsed", "work"]].mask(calls["is_first"]).groupby(calls["group"], observed=True).transform("median")
    )
    ratio = calls["work"] / usual["work"]
    scaled = usual["elapsed"] * ratio.where(ratio.between(*SIMILAR_WORK))
    calls["is_cold"] = equals.transform("median").fillna(scaled).isna()
    of_clip = np.array([plan.calls.get(group_of(entry), 0) * warmed_up for entry in entries])[calls["entry"]]
    by_group = calls.groupby("group", observed=True)["entry"]
    further = (by_group.transform("size") - of_clip).where(of_clip > 0, 0)
    calls["is_warm_up"] = by_group.cumcount() < further
    for name, share in {"low": 0.2, "seconds": 0.5, "high": 0.8}.items():
        steady = equals.transform("quantile", share).fillna(scaled)
        calls[name] = later.mask(further > 0).fillna(steady).fillna(calls["elapsed"])
    return calls


def _shared_seconds(starts: np.ndarray, ends: np.ndarray) -> np.ndarray:
    """Return the time of each call. Calls that overlap, in threads or processes, share each moment equally."""
    moments, positions = np.unique(np.concatenate([starts, ends]), return_inverse=True)
    first, last = np.split(positions, 2)
    running = np.cumsum(np.bincount(first, minlength=len(moments)) - np.bincount(last, minlength=len(moments)))
    elapsed = np.concatenate([[0.0], np.cumsum(np.diff(moments) / np.maximum(running[:-1], 1))])
    return elapsed[last] - elapsed[first]


@dataclass(frozen=True, kw_only=True)
class ScriptTimes:
    """The wall-clock times of one run of a script.

    Attributes:
        seconds: The time of each part in the steady state, as far as `is_warm`.
        peak_bytes: The most memory that torch held on one GPU while each part ran, weights included.
        loading: The seconds before the first call of the model.
        total: The seconds of the whole command.
        first_seconds: The time of each part's first calls.
        warm_up: What first calls and the warm-up clip took beyond `seconds`.
        is_warm: Whether the times are those of the steady state.
        peak: The most memory on one GPU from the first to the last call of the model, between its calls too.
        low: The seconds of all parts if each call that was made again took the 20th percentile of its times.
        high: The same for the 80th.
    """

    seconds: Mapping[str, float]
    peak_bytes: Mapping[str, int]
    loading: float
    total: float
    first_seconds: Mapping[str, float] = field(default_factory=dict)
    warm_up: float = 0.0
    is_warm: bool = False
    peak: int = 0
    low: float = 0.0
    high: float = 0.0

    @classmethod
    def of(cls, reports: Reports, plan: TimingPlan | None = None, *, warmed_up: bool = False) -> "ScriptTimes":
        """Add up the reports of a "time"; see `model_calls`. Without a `plan`, the model is all modules."""
        plan = plan or TimingPlan()
        calls = model_calls(reports, plan, warmed_up=warmed_up)
        timed = calls[~calls["is_warm_up"]]
        trials = calls.index[calls["is_first"] & ~calls["is_cold"]]  # their peaks include the trials of kernels
        peaks = calls[calls["peak"] > 0].drop(trials, errors="ignore").groupby("part", observed=True)["peak"].max()
        start = calls["start"].min() if len(calls) else reports.ended
        is_left_out = np.array([plan.parts.get(entry["caller"]) == "" for entry in reports.of("call")], dtype=bool)
        during = (reports.calls["start"] >= start) & (reports.calls["end"] <= calls["end"].max())
        during[trials] = False
        spans = reports.calls[during & ~is_left_out[reports.calls["entry"]]]
        between = spans["peak_before"][spans["start"] > start]
        return cls(
            seconds=timed.groupby("part", observed=True)["seconds"].sum().to_dict(),
            peak_bytes=peaks.to_dict(),
            loading=float(start - reports.started),
            total=reports.ended - reports.started,
            first_seconds=calls[calls["is_first"]].groupby("part", observed=True)["elapsed"].sum().to_dict(),
            warm_up=max(0.0, float(calls["elapsed"].sum() - timed["seconds"].sum())),
            is_warm=bool(timed["seconds"][timed["is_cold"]].sum() <= MAX_COLD_SHARE * timed["seconds"].sum()),
            peak=int(max(spans["peak"].max(initial=0), between.max(initial=0))),
            low=float(timed["low"].sum()),
            high=float(timed["high"].sum()),
        )

    @property
    def modules(self) -> float:
        """The seconds of all parts."""
        return sum(self.seconds.values())

    @property
    def rest(self) -> float:
        """The seconds that are neither loading nor the model, such as those of reading and writing frames."""
        return max(self.total - self.loading - self.modules - self.warm_up, 0.0)


@dataclass(frozen=True)
class ScriptKinds:
    """The result of the profiler's run.

    Attributes:
        parts: For each part, the seconds of each module by kind, children included. The part itself is "".
        missing: The parts with calls that could not be profiled.
        trace: The events of the profiled calls, for Perfetto.
        without_kernels: The missing parts whose GPU kernels the profiler did not report.
    """

    parts: dict[str, dict[str, dict[str, float]]] = field(default_factory=dict)
    missing: list[str] = field(default_factory=list)
    trace: list[dict[str, Any]] = field(default_factory=list)
    without_kernels: list[str] = field(default_factory=list)
