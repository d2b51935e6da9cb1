"""The answer of `oasis profile`, for the terminal and the page: what a routing saves and what it changes."""

import math
import textwrap
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from oasis.core import files
from oasis.core.files import records, tables
from oasis.core.runs.formatting import ROUGH_SPREAD, describe_rounds, format_measured
from oasis.errors import UserError
from oasis.routing import RoutingTable, candidates
from oasis.score.metrics.psnr import psnr_from_mse

DENSE, ROUTED, RANDOM, SUMMARIES = "dense", "routed", "random", "summaries"
LABELS = {
    ROUTED: "routed",
    RANDOM: "random routing, equal cost",
    SUMMARIES: "routed with summary keys",
}
FILES = {ROUTED: "routing.json", SUMMARIES: candidates.ROUTING_FILE}
COLUMNS = ("model", "attention FLOPs", "time", "speed-up", "PSNR to dense")
NOT_COMPARED = "The routing was not compared with the dense model on held-out frames."
BENCH_HINT = "Score it against ground truth (add --data FOLDER for test sets that were not profiled):"
COMPARE_HINT = "To compare dense, routed and random without touching your outputs, let OASIS choose the paths:"


@dataclass(frozen=True)
class Answer:
    """A table whose first row is its header, notes on how it was measured, and the next command with its `hint`."""

    rows: Sequence[Sequence[str]] = ()
    notes: Sequence[str] = ()
    command: str = ""
    hint: str = BENCH_HINT

    def lines(self, width: int) -> list[str]:
        """Return the answer as text; only the notes are wrapped."""
        lines = list(tables.align_columns(self.rows, right=True)) if self.rows else []
        lines += textwrap.wrap(" ".join(self.notes), width, break_on_hyphens=False)
        return [*lines, "", self.hint, f"  {self.command}"] if self.command else lines

    def for_budget(self, ratio: float, file_name: str) -> dict[str, str]:
        """Return the `note`, `hint` and `command` for a routing of the explorer's slider, which was not measured."""
        rule = f"--rule budget:ratio={ratio}"
        hint, command = self.hint, f"{self.command} {rule}"
        if self.hint == BENCH_HINT:
            hint = f"Save {file_name} into your working folder. {hint}"
            command = f"{self.command.rpartition(' --routing ')[0]} --routing {file_name}"
        return {
            "note": f"This routing was not measured. To measure it, profile with {rule}.",
            "hint": hint,
            "command": command,
        }


def routing_hash(table: RoutingTable) -> str:
    """Return a hash of the pattern of every head."""
    return files.sha256_of_text(",".join(pattern.name for pattern in table.pattern_by_head.values()))


def read_answer(folder: Path) -> Answer:
    """Return the answer of a profiling run, without the measurements of a routing that was replaced since.

    Raises:
        UserError: If run.json or a routing is invalid.
    """
    record = records.parse_file(folder / "run.json", lambda file: file.value)
    command = record.get("bench", "")
    summaries = RoutingTable.load(folder / FILES[SUMMARIES]) if (folder / FILES[SUMMARIES]).is_file() else None
    about_summaries = [candidates.describe_summaries(summaries)] if summaries else []
    about_model = list(map(str, record.get("notes", ())))
    if "comparison" not in record:
        notes = [*about_model, NOT_COMPARED, *about_summaries]
        return Answer((), notes, record["compare"], COMPARE_HINT) if "compare" in record else Answer((), notes, command)
    try:
        comparison = record["comparison"]
        measured, notes = dict(comparison["routings"]), _notes(comparison, comparison.get("device", record["device"]))
        for name in [name for name in FILES if name in measured]:
            path = folder / FILES[name]
            if not path.is_file() or routing_hash(RoutingTable.load(path)) != measured[name]["patterns_sha256"]:
                del measured[name]
                notes.insert(0, f"{path.name} has changed; run `oasis profile` with its --rule to measure it.")
        if ROUTED in measured:
            notes = _caveats(comparison) + notes
        else:
            measured.pop(RANDOM, None)
        labels = LABELS
        if summaries and not candidates.count_summarised_heads(summaries):
            labels = LABELS | {SUMMARIES: "routed, summary keys dropped"}
        rows = [_row(labels[name], values, comparison) for name, values in measured.items()]
        return Answer([COLUMNS, *_dense_rows(comparison), *rows], about_model + notes + about_summaries, command)
    except (KeyError, TypeError) as error:
        raise UserError(f"{folder / 'run.json'}: invalid comparison ({error}). Run `oasis profile` again.") from error


def _dense_rows(comparison: Mapping[str, Any]) -> list[tuple[str, ...]]:
    seconds = f"{format_measured(comparison['dense_seconds'], comparison.get('dense_spread'))} s"
    if "control" not in comparison:
        return [(DENSE, "100%", seconds, "1x", "-")]
    plain = f"{format_measured(comparison['plain_seconds'], None)} s"
    return [(f"{DENSE}, as it is", "100%", plain, "-", "-"), (f"{DENSE}, the control", "100%", seconds, "1x", "-")]


def _psnr(mse: float) -> str:
    return f"{psnr_from_mse(mse, data_range=1):.1f} dB" if mse else "identical"


def _row(label: str, measured: Mapping[str, Any], comparison: Mapping[str, Any]) -> tuple[str, ...]:
    ratio = measured["time_ratio"]
    spreads = measured.get("ratio_spread"), comparison.get("dense_spread")
    seconds = format_measured(
        ratio * comparison["dense_seconds"], None if None in spreads else math.hypot(*filter(None, spreads))
    )
    speed_up = f"{format_measured(1 / ratio, spreads[0])}x"
    if bounds := measured.get("ratio_bounds"):
        speed_up += f" ({1 / bounds[1]:.2f} to {1 / bounds[0]:.2f})"
    return label, f"{measured['attention_flops_ratio']:.0%}", f"{seconds} s", speed_up, _psnr(measured["mse"])


def _caveats(comparison: Mapping[str, Any]) -> list[str]:
    routed, random = comparison["routings"][ROUTED], comparison["routings"][RANDOM]
    ratio = routed["time_ratio"]
    low, high = routed.get("ratio_bounds") or (ratio, ratio)
    notes = []
    if comparison.get("busy"):
        notes.append("UNRELIABLE TIMES: other programs were using the CPU.")
    elif low <= 1 <= high or abs(1 - ratio) <= (routed.get("ratio_spread") or ROUGH_SPREAD) * ratio:
        notes.append("The routing's effect on the time is within the noise; more --rounds can resolve it.")
    elif ratio > 1:
        notes.append("The routing saved no time.")
    if noise := comparison.get("dense_mse"):
        notes.append(f"TWO DENSE RUNS ALREADY DIFFER, by a PSNR of {_psnr(noise)}; a routing cannot come closer.")
    elif comparison.get("replay_differs"):
        notes.append("The timed runs replayed token positions and gave other outputs; the PSNR is that of traced runs.")
    if routed["mse"] > random["mse"] + (noise or 0):
        notes.append("The random routing stayed closer to the dense output; try another --statistic.")
    return notes


def _notes(comparison: Mapping[str, Any], device: str) -> list[str]:
    frames = f"{comparison['frames']} ({'x'.join(map(str, comparison['size']))})"
    source = f"Measured on frames that were not profiled: {frames}."
    if not comparison["held_out"]:
        source = (
            f"NO HELD-OUT FRAMES: measured on the profiled frames of {frames}, which favours the routing. Pass longer "
            "clips or fewer --frames."
        )
    rounds = describe_rounds(comparison["rounds"], comparison.get("dense_spread"))
    notes = [source, f"Time: {comparison['timed']} on {device}, {rounds}."]
    routed = comparison["routings"][ROUTED]
    if "ratio_bounds" in routed:
        notes.append("The two routings of equal cost share one time.")
    if routed.get("ratio_bounds"):
        interval = "the range of the rounds" if routed["ratio_spread"] is None else "a 95 % confidence interval"
        notes.append(f"Brackets give {interval}.")
    if control := comparison.get("control"):
        notes.append(f"Speed-ups are the routings' own: {control}.")
    if SUMMARIES in comparison["routings"]:
        notes.append("Summary keys are our addition, after SVG-EAR; their heads are not chosen by KL.")
    return notes
