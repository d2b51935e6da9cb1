"""Write the page on a model's exact redundancy, with its figure, memory.csv and peak.csv."""

from collections import defaultdict
from pathlib import Path

import matplotlib
import numpy as np
from matplotlib.axes import Axes
from matplotlib.figure import Figure

import oasis
from oasis.core import files
from oasis.core.files import cells
from oasis.core.pages import plotting
from oasis.core.pages.html import render_template
from oasis.errors import errors_as_warnings
from oasis.profiling.idle.findings import Finding, IdleMemory
from oasis.profiling.idle.peak import PeakRow, format_bytes, short_line
from oasis.profiling.idle.spans import KINDS
from oasis.profiling.idle.text import REMEDY_HEADINGS, ExactRedundancy
from oasis.profiling.trace.records import Line

TABLE, PEAK_TABLE, FIGURE = "memory.csv", "peak.csv", "memory.png"
COLUMNS = (
    *("kind", "part", "file", "line", "bytes", "peak_after_bytes", "user_file", "user_line"),
    *("last_read_file", "last_read_line", "needed_again", "transfer_seconds", "advice"),
    *("holder", "last_read_user_file", "last_read_user_line"),
)
PEAK_COLUMNS = ("device", "kind", "holder", "file", "line", "bytes", "count", "other_holders")
POINTS = 900
"""The most moments that the figure shows. Each is the highest of its neighbours."""
KIND_COLORS = dict(zip(KINDS, (plotting.COLORS[index] for index in (3, 1, 4, 0, 2)), strict=True))
_NARROWEST_LABEL = 0.07
_SPIKE_MARKERS = "vosD^P"
_HIGH_SPIKE = 0.7
"""A stage that reaches this share of the peak is always named."""


def write_page(redundancy: ExactRedundancy, folder: Path, page: str = "index.html") -> None:
    """Write the page, its figure and the table of findings into a folder."""
    memory = redundancy.memory
    fingerprint = {"oasis": oasis.__version__, "model": redundancy.title, "size": list(redundancy.size)}
    fingerprint |= {name: getattr(memory, name) for name in ("peak_bytes", "needed_bytes", "resident_bytes")}
    rows = [_row_of(finding) for finding in memory.findings]
    files.write_text(folder / TABLE, cells.csv_of_rows(COLUMNS, rows, fingerprint if rows else None))
    files.write_text(folder / PEAK_TABLE, cells.csv_of_rows(PEAK_COLUMNS, map(_peak_row_of, memory.peak_rows)))
    with errors_as_warnings(FIGURE):
        files.write_bytes(folder / FIGURE, plotting.render_figure(draw_memory(memory), "png"))
    text = render_template(
        "profiling/idle/memory.html.j2",
        result=redundancy,
        headings=REMEDY_HEADINGS,
        size=format_bytes,
        figure=FIGURE,
        table=TABLE,
        peak_table=PEAK_TABLE,
    )
    files.write_text(folder / page, text)


def _row_of(finding: Finding) -> list[object]:
    made, own, read = map(_cells_of, (finding.made_at, finding.user_line, finding.last_read_at))
    return [
        *(finding.kind, finding.part, *made, finding.bytes, finding.peak_after, *own, *read),
        *(finding.needed_again, finding.transfer_seconds or None, finding.advice),
        *(finding.holder, *_cells_of(finding.last_read_user_line)),
    ]


def _peak_row_of(row: PeakRow) -> list[object]:
    others = "; ".join(row.other_holders)
    return [row.device, row.kind, row.holder, *_cells_of(row.line), row.bytes, len(row.storages), others]


def _cells_of(line: Line | None) -> tuple[str | None, int | None]:
    return (line.file, line.number) if line else (None, None)


@matplotlib.rc_context(plotting.STYLE)
def draw_memory(memory: IdleMemory) -> Figure:
    """Draw the memory over the run: what is needed in grey, and each kind of idle memory in colour."""
    unit, size = ("GiB", 2**30) if memory.peak_bytes >= 2**30 else ("MiB", 2**20)
    used = np.flatnonzero(memory.in_use >= 0.01 * memory.peak_bytes)  # a script first loads its weights on the CPU
    shown = np.arange(used[0], used[-1] + 1)
    groups = np.array_split(shown, min(POINTS, len(shown)))
    moments = [steps[memory.in_use[steps].argmax()] for steps in groups]
    needed_by_step = np.clip(memory.in_use - sum(memory.idle.values()), 0, memory.needed_bytes)
    needed = np.array([needed_by_step[steps].max() for steps in groups]) / size  # it may peak at another step
    kinds = [kind for kind in KINDS if memory.idle[kind].max() > 0.002 * memory.peak_bytes]
    shares = {kind: np.maximum(memory.idle[kind][moments], 0) for kind in kinds}
    above = np.maximum(memory.in_use[moments] / size - needed, 0) / np.maximum(sum(shares.values()), 1)
    idle = {kind: share * above for kind, share in shares.items()}
    figure = plotting.new_figure(4.2)
    axes = figure.subplots()
    colors = ["0.72", *map(KIND_COLORS.__getitem__, idle)]
    axes.stackplot(moments, needed, *idle.values(), labels=["needed", *idle], colors=colors, linewidth=0, step="mid")
    for name, peak, style in (("peak", memory.peak_bytes, "-"), ("needed peak", memory.needed_bytes, "--")):
        label = f"{name}: {peak / size:,.1f} {unit}"
        axes.axhline(peak / size, color="0.15", linewidth=0.8, linestyle=style, label=label)
    short_stages = _mark_stages(axes, memory, len(shown))
    axes.set(xlabel="operators, in the order of the run", ylabel=f"memory ({unit})")
    axes.set(xlim=(shown[0] - 0.5, shown[-1] + 0.5), ylim=(0, 1.12 * max(memory.peak_bytes, 1) / size))
    _mark_spikes(axes, memory, size, short_stages)
    figure.legend(loc="outside lower center", ncols=4)
    return figure


def _mark_stages(axes: Axes, memory: IdleMemory, width: int) -> list[tuple[str, range]]:
    """Draw a bar above the axes for each stage that lasts long enough for its name. Return the other stages."""
    above = axes.get_xaxis_transform()
    short = []
    for name, steps in memory.stages:
        if len(steps) < _NARROWEST_LABEL * width:
            short.append((name, steps))
            continue
        ends = [steps.start, steps.stop - 1]
        axes.plot(ends, [1.02, 1.02], "|-", color="0.15", linewidth=0.8, transform=above, clip_on=False)
        axes.text(sum(ends) / 2, 1.04, name, ha="center", transform=above)
    return short


def _mark_spikes(axes: Axes, memory: IdleMemory, unit: int, stages: list[tuple[str, range]]) -> None:
    """Put a marker above each high spike of some stages, which the legend names. A peak outside them gets its line."""
    spikes = defaultdict[str, list[int]](list)
    if (step := memory.peak.step) and not any(step.index in steps for _, steps in memory.stages):
        spikes[short_line(step.user_line)].append(step.index)
    for name, steps in stages:
        at = steps.start + int(memory.in_use[steps.start : steps.stop].argmax())
        if memory.in_use[at] >= _HIGH_SPIKE * memory.peak_bytes:
            spikes[name].append(at)
    highest_first = sorted(spikes, key=lambda name: -memory.in_use[spikes[name]].max())
    for name, marker in zip(highest_first, _SPIKE_MARKERS, strict=False):
        heights = (memory.in_use[spikes[name]] + 0.03 * memory.peak_bytes) / unit
        axes.plot(spikes[name], heights, marker, color="0.15", markersize=4, clip_on=False, label=f"spike of {name}")
