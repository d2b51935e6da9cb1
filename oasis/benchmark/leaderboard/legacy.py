"""The costs in the results of OASIS 0.7.0 and earlier, as records that state the protocol by which they were taken.

Those versions kept costs in the fingerprints of score files, and in CSV files by the name of the method.
"""

import re
from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Any, NamedTuple

import pandas as pd

from oasis.benchmark.leaderboard import datasets
from oasis.benchmark.leaderboard.conditions import FIELD, Conditions
from oasis.profiling.record import COUNTED, CostRecord, Quantity

DEMONSTRATION = "oasis-tiny-trained-routed"
"""The one demonstration model whose card did not say so."""
_FRAME = "x180x320"
_OF_COSTS = re.compile(
    "^The FLOPs of | has (no |the )?(parameters|FLOPs|time|a model)| saves nothing by| was timed on clip"
    "| could not be (counted|timed)"
)
"""Matches the caveats that were about costs."""
_UNTRUE = re.compile(r"Protocol: [^;]*|Scored with DOVE's protocol: .*|.* no FLOPs, because an earlier version .*")
"""Matches the caveats that only repeat the definitions of columns, and one that every user's model got."""


class ScoreFile(NamedTuple):
    """What the fingerprint of such a score file says."""

    method: str
    dataset: str
    stated: Mapping[str, Any]

    @classmethod
    def of(cls, fingerprint: Mapping[str, Any], *, is_estimate: bool) -> "ScoreFile | None":
        """Return None for a file in the current format."""
        stated = fingerprint.get(FIELD, {})
        dataset = fingerprint["dataset"] + datasets.ESTIMATES * is_estimate
        return None if "format" in stated else cls(fingerprint["method"], dataset, stated)

    @property
    def title(self) -> str:
        """The title of its dataset."""
        return self.stated.get("title") or datasets.title(self.dataset)


def upgraded(stated: Conditions, file: ScoreFile) -> Conditions:
    """Return conditions without what they said about costs. The time of a model's sample was not from file to file."""
    caveats = tuple(text for text in stated.caveats if not (_OF_COSTS.search(text) or _UNTRUE.fullmatch(text)))
    is_sample = file.dataset.endswith(datasets.ESTIMATES) and stated.protocol
    return replace(stated, caveats=caveats, seconds=None if is_sample else stated.seconds)


def cost_records(files: Mapping[str, ScoreFile], costs: pd.DataFrame, timings: pd.DataFrame) -> dict[str, CostRecord]:
    """Return a record for each score file, from these and from the CSV files of FLOPs and of times."""
    totals = costs[(costs["phase"] == "total") & costs["case"].astype(str).str.endswith(_FRAME)]
    timed = _timing_run(timings, {file.method for file in files.values()})
    records = {}
    for name, file in files.items():
        table = [other for other in files.values() if other.dataset == file.dataset]
        counts = totals[totals["subject"] == file.method]
        is_routed = any("heads are restricted" in text for text in file.stated.get("caveats", ()))
        record = CostRecord(
            flops=_flops(file, counts),
            memory=_memory(file, table),
            precision=next(iter(re.findall(r"b?float\d+", file.stated.get("protocol", ""))), ""),
            caveats=[x for x in file.stated.get("caveats", ()) if _OF_COSTS.search(x) and not _UNTRUE.fullmatch(x)],
        )
        if is_routed and set(counts["kind"]) == {"executed"}:  # only OASIS models have other kinds
            dense = Quantity(reason="OASIS 0.7.0 counted it without its routing; run it again")
            record = replace(record, flops=dense, memory=dense)
        records[name] = _with_time(record, file, table, timed)
    return records


def _flops(file: ScoreFile, counts: pd.DataFrame) -> Quantity:
    share = file.stated.get("computed") or 1
    if (flops := file.stated.get("flops")) is not None:
        return Quantity(value=share * flops, protocol=f"of 320x180, counted on the clips of {file.title}")
    for row in counts[counts["kind"].isin(("executed", "fvcore"))].sort_values("kind").to_dict("records"):
        protocol = "" if share == 1 else f"for the key frames of {file.title}"
        value = share * row["flops"] / int(row["case"].partition("x")[0])
        return Quantity(value=value, size=row["case"], protocol=protocol)
    return Quantity()


def _memory(file: ScoreFile, table: Sequence[ScoreFile]) -> Quantity:
    sizes = Counter(size for other in table for size in other.stated.get("peak_bytes", ()))
    peaks = file.stated.get("peak_bytes", {})
    size = max(peaks, key=lambda size: (sizes[size], size.endswith(_FRAME), size), default="")
    return Quantity(value=peaks[size], size=size, protocol=COUNTED) if size else Quantity()


def _timing_run(timings: pd.DataFrame, methods: set[str]) -> dict[str, dict[Any, Any]]:
    """Return the rows of the run on a random clip that has the most methods."""
    runs = timings[(timings["phase"] == "total") & (timings["frames"] > 0) & timings["subject"].isin(methods)]
    groups = runs[runs["what"].isin(("model", "pipeline"))].groupby(["file", "what", "case", "device", "cache"])
    best = max((part for _, part in groups), key=lambda x: (x["case"].iloc[0].endswith(_FRAME), len(x)), default=runs)
    return {row["subject"]: row for row in best.to_dict("records")[::-1]}


def _with_time(
    record: CostRecord, file: ScoreFile, table: Sequence[ScoreFile], timed: Mapping[str, Mapping[Any, Any]]
) -> CostRecord:
    """Add the time that a table showed, which depended on all its rows."""
    ran = [other for other in table if other.stated.get("seconds") is not None]
    stated = file.stated
    is_adaptive = any(other.stated.get(name) is not None for other in table for name in ("computed", "flops"))
    if any(x.stated.get("is_script") for x in ran) and all(x.stated.get("model_seconds") is not None for x in ran):
        seconds, how = stated.get("model_seconds"), "in the model" + ", with warm-up" * (not stated.get("is_warm"))
    elif ran and (is_adaptive or any(other.method not in timed for other in ran)):
        is_sample = file.dataset.endswith(datasets.ESTIMATES)
        seconds, how = stated.get("seconds"), "estimated from a sample" if is_sample else "including file I/O"
    elif run := timed.get(file.method):
        low, median, high = (run[name] / run["frames"] for name in ("p20", "p50", "p80"))
        device = run["processor"] or run["device"]
        time = Quantity(value=median, size=run["case"], protocol="on random frames, with TF32 off", hardware=device)
        return replace(record, time=time, device=device, spread=(low, high), rounds=run["rounds"], is_busy=run["busy"])
    else:
        return record
    device = stated.get("hardware", "")
    time = Quantity(value=seconds, protocol=f"on the clips of {file.title}, {how}", hardware=device)
    return replace(record, time=time, device=device, is_busy=bool(stated.get("busy")))
