"""Runtime and FLOPs of each method per 320x180 input frame, and its peak memory, from the stored results."""

import re
from collections import Counter
from functools import lru_cache

import pandas as pd

from oasis.benchmark.leaderboard.rows import Rows
from oasis.core.runs.formatting import counted

ONE_RUN = ["file", "what", "case", "device", "cache"]
"""Times are compared only if all of these are equal."""
TIMED = "180x320"
"""The preferred input size (height x width) for timings; its 4x output is 1280x720."""


@lru_cache(maxsize=1)
def seconds_per_frame(rows: Rows) -> pd.DataFrame:
    """Return the seconds per output frame by method, which apply to all datasets.

    They come from the timing run with the most scored methods, preferring runs on input of size `TIMED`.
    """
    timings = rows.timings
    runs = timings[(timings["phase"] == "total") & (timings["frames"] > 0)]
    runs = runs[runs["what"].isin(("model", "pipeline"))]
    runs = runs[runs["subject"].isin(rows.summary["method"])]
    runs = runs.drop_duplicates([*ONE_RUN, "subject"])
    runs = runs.assign(**{name: runs[name] / runs["frames"] for name in ("p20", "p50", "p80")})
    groups = [part for _, part in runs.groupby(ONE_RUN, sort=True)]
    usual = [part for part in groups if str(part["case"].iloc[0]).endswith(f"x{TIMED}")]
    return max(usual or groups, key=len, default=runs).set_index("subject")


def flops_per_frame(costs: pd.DataFrame) -> "pd.Series[float]":
    """Return FLOPs per `TIMED` frame by method: executed FLOPs where available, and otherwise fvcore's count."""
    totals = costs[(costs["phase"] == "total") & costs["case"].astype(str).str.endswith(f"x{TIMED}")]
    by_kind = {kind: part.drop_duplicates("subject").set_index("subject") for kind, part in totals.groupby("kind")}
    preferred = [by_kind[kind] for kind in ("executed", "fvcore") if kind in by_kind]
    counts = pd.concat(preferred or [totals.set_index("subject")])
    counts = counts[~counts.index.duplicated()]
    return counts["flops"] / counts["case"].map(lambda case: int(case.partition("x")[0])).astype(float)


def memory_clip(rows: Rows, dataset: str) -> str:
    """Return the clip size for which most methods on a dataset have a peak memory, or "". No other is shown."""
    files = rows.scores["file"][rows.scores["dataset"] == dataset].unique()
    sizes = Counter(size for file in files for size in rows.conditions[file].peak_bytes)
    return max(sizes, key=lambda size: (sizes[size], size.endswith(f"x{TIMED}"), size), default="")


def frame_size(clip: str) -> str:
    """Return "320x180" for a clip of "32x180x320"."""
    return "x".join(reversed(clip.split("x")[1:]))


def describe_clip(clip: str) -> str:
    """Return "32 frames of 320x180" for "32x180x320"."""
    return f"{counted(int(clip.partition('x')[0]), 'frame')} of {frame_size(clip)}"


def is_split(clip: str, protocol: str) -> bool:
    """Return whether a protocol in the words of `InferenceProtocol` cuts a clip of this size into chunks or tiles."""
    limits = (r"(\d+)(?:-frame chunks| frames per call)", r"x(\d+) tiles", r"(\d+)x\d+ tiles")
    pairs = zip(limits, map(int, clip.split("x")), strict=True)
    return any(int(limit) < length for pattern, length in pairs for limit in re.findall(pattern, protocol))


def describe_memory(clip: str) -> str:
    """Return how the peak memory on a clip of this size was obtained."""
    size = describe_clip(clip)
    return f"the peak of tensors and weights in a model's largest call on {size}, counted for its dtype and device"


def describe_timing(runs: pd.DataFrame) -> str:
    """Return how the times of `seconds_per_frame` were taken."""
    first = runs.iloc[0]
    clip = f"{frame_size(first['case'])} input frame in a {first['case'].partition('x')[0]}-frame clip"
    rounds = " to ".join(map(str, sorted({runs["rounds"].min(), runs["rounds"].max()})))
    return f"seconds per {clip}, median of {rounds} rounds"


def short_hardware(name: str) -> str:
    """Return the name of a CPU or GPU without its trademark signs and filler words."""
    return " ".join(re.sub(r"\((R|TM)\)|\b(\d+-Core )?Processor\b", "", name).split())
