"""What a table says about its scores. Exact and sampled tables get the same warnings from the same rows."""

import re
import textwrap
from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping

import pandas as pd

from oasis.report.board.estimates import NOT_SAMPLED
from oasis.score import bit_depth, undefined_frames

MAX_CLIPS = 3
MAX_REASON_LENGTH = 250
_ALIGNMENTS = {
    "as-is": "Shifts and colour changes were not corrected (--align as-is)",
    "unregistered": "Alignment with the input was not checked",
    "common": "Scored on the pixels and frames that the outputs have in common (--align common)",
}


def grouped(notes: Iterable[tuple[str, str]], everyone: Collection[str] = ()) -> Iterator[str]:
    """Yield each text of some (subject, text) pairs once, after its subjects unless they are `everyone`."""
    subjects = defaultdict[str, set[str]](set)
    for subject, text in notes:
        subjects[text].add(subject)
    for text, names in subjects.items():
        if names in ({""}, set(everyone)):
            yield text
        else:
            yield f"{'; '.join(sorted(names))}: {text}"


def failing_methods(scores: pd.DataFrame) -> set[str]:
    """Return the methods with failed clips or undefined frames, unless the others have as many there.

    A black output has no NIQE but a perfect warping error, so such a method must not lead in any column.
    """
    tried = scores[scores["status"] != "unavailable"]
    lost = tried["reason"].map(undefined_frames.count).astype(float).mask(tried["status"] == "failed", float("inf"))
    rivals = lost.groupby([tried["measure"], tried["clip"]], observed=True)
    unavoidable = rivals.transform("min").where(rivals.transform("size") > 1, 0)
    return set(tried["method"][lost > unavoidable])


def score_notes(scores: pd.DataFrame, names: Mapping[str, str]) -> Iterator[tuple[str, str]]:
    """Yield methods with the reasons that their rows give, failures first. `names` labels the metrics."""
    reasons = scores["reason"].astype(str)
    noted = scores[~reasons.isin(("", *bit_depth.NOTES)) & ~reasons.str.startswith(NOT_SAMPLED)]
    metrics = defaultdict[tuple[str, str], list[str]](list)
    for status, verb in {"failed": "failed on", "ok": "on", "unavailable": "not scored on"}.items():
        for (method, metric), part in noted[noted["status"] == status].groupby(["method", "measure"], observed=True):
            for text in _describe_clips(part):
                metrics[str(method), f"{verb} {text}"].append(names[str(metric)])
    for (method, text), affected in metrics.items():
        yield method, f"{'all metrics' if len(affected) == len(names) > 1 else ', '.join(affected)} {text}"


def _describe_clips(rows: pd.DataFrame) -> Iterator[str]:
    """Yield the first reasons of some rows, each with its clips."""
    by_reason = rows.groupby("reason", observed=True, sort=False)["clip"].unique()
    for reason, clips in by_reason.head(MAX_CLIPS).items():
        where = f"{len(clips)} clips" if len(clips) > MAX_CLIPS else ", ".join(clips)
        yield f"{where}: {textwrap.shorten(str(reason), MAX_REASON_LENGTH).replace('`', '').rstrip('.')}"
    if len(by_reason) > MAX_CLIPS:
        yield "further clips: see the scores per clip"


def alignment_notes(scores: pd.DataFrame) -> Iterator[tuple[str, str]]:
    """Yield methods with each `--align` option under which they were scored."""
    aligned = scores.loc[~scores["align"].isin(("none", "")), ["method", "align"]].drop_duplicates()
    for method, policy in aligned.itertuples(index=False):
        for option in policy.split(";"):
            if frames := re.fullmatch(r"frames:start=0,count=(\d+)", option):
                yield method, f"Scored on the first {frames[1]} frames of each clip"
            else:
                yield method, _ALIGNMENTS.get(option, f"Scored under --align {option}")
