"""The values of a benchmark as CSV: at full precision, and beside that as the tables print them."""

from collections.abc import Sequence
from typing import Any

import pandas as pd

from oasis.benchmark.leaderboard import datasets
from oasis.benchmark.leaderboard.cells import COSTS, TEST, BoardTable, TableCell
from oasis.benchmark.leaderboard.conditions import Conditions
from oasis.benchmark.leaderboard.estimates import NOT_SAMPLED
from oasis.benchmark.leaderboard.measured import measured_tables
from oasis.benchmark.leaderboard.rows import Rows
from oasis.core.files import cells
from oasis.profiling.record import CostRecord
from oasis.score import registry

CSV_COLUMNS = (
    *("set", "input", "method", "measure", "protocol", "value"),
    *("clips", "clips_of", "frames", "status", "reason", "sampling_error"),
)
RECORD_COLUMNS = (
    *("model_seconds_per_frame", "file_to_file_seconds_per_frame", "model_time_is_warm"),
    *("peak_memory_bytes", "peak_memory_clip", "flops_per_frame", "cost_size"),
)
"""The costs at full precision. Only the time from file to file is not from the cost job."""
COST_COLUMNS = {"parameters": "params_m", "flops": "flops_g", "time": "runtime_s_per_frame", "memory": "memory_mib"}
PRINTED_COLUMNS = (
    "dataset_title",
    "method_title",
    "metric_title",
    "text",
    "mark",
    "significant",
    "test",
    *COST_COLUMNS.values(),
)
"""The last columns of table.csv and of leaderboard.csv."""
ALL_COLUMNS = (*CSV_COLUMNS, *RECORD_COLUMNS, *PRINTED_COLUMNS)
PrintedKey = tuple[str, str, str, str]
"""The dataset, metric, method and kind of a score."""


def printed_fields(tables: Sequence[BoardTable]) -> dict[PrintedKey, dict[str, Any]]:
    """Return the `PRINTED_COLUMNS` of every score in some tables."""
    fields = {}
    for table in tables:
        for line in table.lines:
            costs = {COST_COLUMNS[key]: cell.text for key, cell in table.cells_of(line).items() if key in COSTS}
            shared = {"dataset_title": table.dataset_title, "method_title": line.title, **costs}
            for column, cell in zip(table.columns, line.cells, strict=True):
                text = cell.text.replace("\N{MINUS SIGN}", "-")
                own = {"metric_title": column.name, "text": text, **_rank(cell)}
                fields[table.name, column.key, line.method, line.kind] = shared | own
    return fields


def _rank(cell: TableCell) -> dict[str, Any]:
    if cell.best:
        return {
            "mark": "best",
            "significant": cell.is_significant,
            "test": None if cell.is_significant is None else TEST,
        }
    return {"mark": "second"} if cell.second else {}


def value_rows(rows: Rows, tables: Sequence[BoardTable] = ()) -> list[dict[str, Any]]:
    """Return a row of `ALL_COLUMNS` for every dataset, method and metric, at full precision.

    `status` is "ok", "estimate", "incomplete" (only some clips have a value), or else the status of the clips.
    Only an estimate can have a `sampling_error`. The marks are those of `tables`, by default of the leaderboard.
    """
    expected = rows.scores.groupby("dataset", observed=True)["clip"].nunique()
    groups = rows.scores.groupby(["dataset", "method", "measure"], observed=True)
    printed = printed_fields(tables or measured_tables(rows))
    values = []
    for (dataset, method, metric), part in groups:
        row = _value_row(part, int(expected[dataset]))
        if mean := rows.estimates.get((dataset, metric, method)):
            reason = row["reason"].replace(NOT_SAMPLED, f"some clips are {NOT_SAMPLED}")
            row |= {"value": mean.value, "status": "estimate", "sampling_error": mean.bound.error}
            row["reason"] = "; ".join(filter(None, (mean.bound.reason, reason)))
        file = part["file"].iloc[0]
        row |= _stated_costs(rows.records[file], rows.conditions[file])
        row |= printed.get((str(dataset), str(metric), str(method), part["kind"].iloc[0]), {})
        values.append({name: row.get(name) for name in ALL_COLUMNS})
    return values


def _stated_costs(record: CostRecord, stated: Conditions) -> dict[str, Any]:
    """Return the `RECORD_COLUMNS`."""
    time, memory, flops = record["time"], record["memory"], record["flops"]
    is_warm = True if record.rounds else None
    peak = (int(memory.value), memory.size) if memory.value else (None, None)
    values = time.value, stated.seconds, is_warm, *peak, flops.value, flops.size or time.size or None
    return dict(zip(RECORD_COLUMNS, values, strict=True))


def _value_row(scores: pd.DataFrame, expected: int) -> dict[str, Any]:
    """Return the row of one method and metric on a dataset of `expected` benchmarked clips."""
    first = scores.iloc[0]
    scored = scores[scores["status"] == "ok"]
    failed = scores[scores["status"] != "ok"]
    notes = [f"{clip}: {reason}" for clip, reason in zip(scored["clip"], scored["reason"], strict=True) if reason]
    metric, _, protocol = first["measure"].partition("@")
    values = registry.find(first["measure"]).folded(scored["value"])
    status = "ok" if len(scored) == expected else "incomplete" if len(scored) else first["status"]
    return {
        "set": datasets.dataset_name(first["dataset"]),
        "input": datasets.input_name(first["dataset"]),
        "method": first["method"],
        "measure": metric,
        "protocol": protocol,
        "value": float(values.mean()) if len(scored) == expected else None,
        "clips": len(scored),
        "clips_of": datasets.clip_count(first["dataset"]) or expected,
        "frames": int(scored["frames"].sum()),
        "status": status,
        "reason": next(iter(failed["reason"]), "; ".join(notes)),
    }


def as_csv(rows: Rows, tables: Sequence[BoardTable] = ()) -> str:
    """Return `value_rows` as CSV."""
    return cells.csv_of_rows(ALL_COLUMNS, (list(row.values()) for row in value_rows(rows, tables)))
