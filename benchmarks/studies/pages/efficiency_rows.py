"""The rows of the efficiency report, from the stored traces of full-size methods."""

import re
from collections import Counter
from pathlib import Path
from typing import Any

from oasis.profiling.gpu.devices import load_gpu
from oasis.profiling.gpu.verdict import Forecast
from oasis.profiling.idle.work import find_work
from oasis.profiling.kinds import FUSABLE
from oasis.profiling.scripts.cost_table import estimate_trace
from oasis.profiling.table import CostTable
from oasis.profiling.trace.file import SUFFIX, load_trace, reading
from oasis.profiling.trace.model import Trace

GPU = "a100"
SIZES = {"720p": (33, 180, 320), "1080p": (33, 270, 480)}
MEMORY_SIZE = "720p"
"""The size at which the report shows idle memory."""
EDITED = "edited"
"""The subfolder with the traces of scripts in which the largest `FOLLOWED_FINDINGS` were removed."""
FOLLOWED_FINDINGS = {"DOVE": 4, "SeedVR2-3B": 3}
SMALL_GPU = "rtx4090"
"""The GPU with 24 GB for which the report names a setting."""
FITTING = "24gb"
"""The subfolder with the traces of methods that need `FITTING_OPTIONS` for that GPU."""
FITTING_OPTIONS = {"DOVE": "--tile_size_hw 240 240 --overlap_hw 64 32"}
SHOWN_HOLDERS = 3
CARDS_BY_SIZE = ("rtx3060", "rtx4080", "rtx4090", "rtx5090", "l40s", "a100", "h200")
STAGES = {
    "encoder": r"\bencoder|LQ_proj",
    "decoder": "[dD]ecoder|^vae$",
    "denoiser": r"\b(dit|transformer|unet|generator|model)\b",
}
"""The stage of a part, by its name."""
REPEATS = {"Upscale-A-Video": 30, "STAR": 7}
"""How often the denoiser in a method's trace counts. The steps of a sampler have equal shapes, so few are recorded."""


def rows_of_traces(folder: Path) -> list[dict[str, Any]]:
    """Return a row for each trace in a folder. Raises UserError if one is damaged."""
    rows = []
    for size in SIZES:
        for path in sorted(folder.glob(f"*-{size}{SUFFIX}")):
            with reading(path):
                row = {"size": size, **row_of(load_trace(path), with_memory=size == MEMORY_SIZE)}
            if (edited := folder / EDITED / path.name).is_file():
                with reading(edited):
                    row["edited_gib"] = row_of(load_trace(edited))["estimated_gib"]
            if (fitting := folder / FITTING / path.name).is_file():
                with reading(fitting):
                    row["fitting"] = _fitting_setting(load_trace(fitting))
            rows.append(row)
    return rows


def _fitting_setting(trace: Trace) -> dict[str, Any] | None:
    """Return the options of a trace and what they cost, or None unless it fits the `SMALL_GPU`."""
    _, (forecast,) = estimate_trace(trace, [load_gpu(GPU)])
    if not load_gpu(SMALL_GPU).holds(forecast.peak_bytes):
        return None
    return {
        "options": FITTING_OPTIONS[trace.metadata.title],
        "gib": forecast.peak_bytes / 2**30,
        "seconds": forecast.seconds + forecast.transfer_seconds,
    }


def row_of(trace: Trace, *, with_memory: bool = False) -> dict[str, Any]:
    """Return the totals of a method, its estimated seconds by stage and by kind of operator, and its idle memory."""
    table, (forecast,) = estimate_trace(trace, [load_gpu(GPU)])
    row = {
        "method": trace.metadata.title,
        "code": "their script" if trace.metadata.is_script else "our copy",
        **figures_of(table, REPEATS.get(trace.metadata.title, 1)),
    }
    return row | _memory_of(forecast, FOLLOWED_FINDINGS.get(trace.metadata.title, 0)) if with_memory else row


def _memory_of(forecast: Forecast, followed: int) -> dict[str, Any]:
    memory = forecast.idle_memory
    peaks = {"peak": memory.peak_bytes, "resident": memory.resident_bytes, "needed": memory.needed_bytes}
    largest = sorted(memory.findings, key=lambda finding: -finding.bytes)
    return {
        **{f"{name}_gib": size / 2**30 for name, size in peaks.items()},
        **{f"{name}_card": _smallest_card(size) for name, size in peaks.items()},
        "fits_small_gpu": load_gpu(SMALL_GPU).holds(memory.peak_bytes),
        "peak_module": memory.peak.module,
        "holders": [(row.holder, row.bytes / 2**30) for row in memory.peak.rows[:SHOWN_HOLDERS]],
        "findings": [(finding.kind, finding.part, finding.bytes / 2**30) for finding in largest],
        "promised_gib": memory.peak_without(largest[:followed]) / 2**30,
        "redundant_share": find_work(forecast.scopes, forecast.gpu).redundant_share,
    }


def _smallest_card(peak_bytes: int) -> str:
    """Return the first GPU that holds a peak, with a mark if fragmentation may decide that."""
    for card in map(load_gpu, CARDS_BY_SIZE):
        if card.holds(peak_bytes):
            return f"{card.title} †" if card.is_nearly_full(peak_bytes) else card.title
    return "none"


def figures_of(table: CostTable, repeats: int = 1) -> dict[str, Any]:
    """Return the figures of an estimate whose denoiser counts several times."""
    total = table.total
    flops = total.flops or 0
    by_kind = Counter(total.estimated_kinds or {})
    by_stage = dict.fromkeys(STAGES, 0.0)
    routable = table.routable_seconds[""]
    for part in table.parts():
        stage = next((name for name, pattern in STAGES.items() if re.search(pattern, part.module)), "")
        further = repeats - 1 if stage == "denoiser" else 0
        flops += further * (part.flops or 0)
        routable += further * table.routable_seconds.get(part.module, 0)
        by_kind.update({kind: further * time for kind, time in (part.estimated_kinds or {}).items()})
        if stage:
            by_stage[stage] += (1 + further) * (part.estimated_seconds or 0)
    return {
        "parameters": total.parameters,
        "flops": flops,
        "estimated_gib": (total.estimated_peak_bytes or 0) / 2**30,
        "fits": table.cards[0].fits,
        "estimated_seconds": sum(by_kind.values()),
        "estimated_routable": routable,
        "estimated_fusable": sum(by_kind[kind] for kind in FUSABLE),
        "estimated_transfers": sum(row.estimated_seconds or 0 for row in table.beside_the_model),
        **{f"estimated_{name}": time for name, time in (by_stage | by_kind).items()},
    }
