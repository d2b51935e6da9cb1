"""The note that names the frames for which a metric is undefined. It is stored in the `reason` of a row."""

import re
from collections.abc import Iterable, Mapping

from oasis.core.files.tables import Score
from oasis.core.runs.formatting import format_ranges, runs_of

MAX_RANGES = 20
"""The number of frame ranges that a note lists; frames.csv shows which frames were scored."""
UNAVOIDABLE = "as for the ground truth or input"


def describe(metric: str, causes: Mapping[int, str], selected: int) -> str:
    """Return the note on frames that are left out, with their `causes` by number; "" if there are none."""
    if not causes:
        return ""
    return f"{_list_frames(metric, causes)}, {UNAVOIDABLE}: {len(causes)} of {selected} frames left out"


def describe_ruined(metric: str, causes: Mapping[int, str], *, has_source: bool) -> str:
    """Return why there is no mean: frames lack a score, and the method may be the cause."""
    remedy = "the ground truth or input has a score there, so check the method"
    if not has_source:
        remedy = "if the input is blank there too, pass it with --lq"
    return f"{_list_frames(metric, causes)}, and a mean of the other frames could flatter the method; {remedy}"


def _list_frames(metric: str, causes: Mapping[int, str]) -> str:
    ranges = [format_ranges(run) for run in runs_of(causes)]
    listed = ", ".join(ranges[:MAX_RANGES]) + (" and later ones" if len(ranges) > MAX_RANGES else "")
    noun = "frames" if len(causes) > 1 else "frame"
    cause = ", or ".join(list(dict.fromkeys(causes.values()))[:3])
    return f"{metric} is undefined for {noun} {listed} ({cause})"


def count(reason: str) -> int:
    """Return the number of frames that were left out according to a row's `reason`."""
    match = re.search(r": (\d+) of \d+ frames left out", reason)
    return int(match[1]) if match else 0


def notes(rows: Iterable[Score]) -> list[str]:
    """Return a line for each value that leaves frames out, with its method and clip."""
    return [f"{row.method}, {row.clip}: {row.reason}" for row in rows if row.status == "ok" and count(row.reason)]
