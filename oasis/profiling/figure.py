"""Draw where the cost of a model is: the shares of its parts, and each part's time by kind of operator."""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace

import matplotlib
from matplotlib.axes import Axes
from matplotlib.figure import Figure

from oasis.core.pages import plotting
from oasis.core.pages.stacked_bars import GREY, draw_stacked
from oasis.profiling import kinds
from oasis.profiling.table import CostRow, CostTable

MAX_PARTS = 8
OTHERS = "rest of the model"
KIND_COLORS = {**dict(zip(kinds.KINDS, matplotlib.color_sequences["Set2"], strict=False)), kinds.OTHER: GREY}


@matplotlib.rc_context(plotting.STYLE)
def draw_costs(table: CostTable) -> Figure:
    """Draw the measured costs of a table, and below them the estimated ones, as far as it has them."""
    blocks = [(table, "time", "seconds")] if table.total.seconds else []
    if table.total.estimated_seconds:
        estimate = replace(
            table, rows=list(map(_as_if_timed, table.rows)), total=_as_if_timed(table.total), is_warm=True
        )
        blocks.append((estimate, "estimated time", f"estimated seconds on the {table.gpu},"))
    rows = [height for block in blocks for height in _heights(block[0])]
    figure = plotting.new_figure(0.4 + 0.6 * len(rows) + 0.45 * sum(rows))
    panels = iter(figure.subplots(len(rows), height_ratios=rows, squeeze=False)[:, 0])
    for block in blocks:
        _draw_block(panels, *block)
    figure.axes[0].set_title(f"Where the cost of {table.title} is", parse_math=False)
    return figure


def _as_if_timed(row: CostRow) -> CostRow:
    return row._replace(seconds=row.estimated_seconds, kinds=row.estimated_kinds)


def _heights(table: CostTable) -> list[float]:
    parts = _largest(table)
    with_kinds = sum(bool(part.kinds) for part in parts)
    return [max(2, len(parts) / 2), *([max(3, with_kinds)] if with_kinds else [])]


def _draw_block(panels: Iterator[Axes], table: CostTable, time: str, unit: str) -> None:
    """Draw the parts' shares of FLOPs and time, and below them their time by kind, if that is known."""
    parts = _largest(table)
    label = f"{time}, {table.total.seconds:.3g} s" + ("" if table.is_warm else "\nwith warm-up")
    shares = {
        "FLOPs": _in_percent({part.module: part.flops or 0 for part in parts}),
        label: _in_percent({part.module: part.seconds or 0 for part in parts}),
    }
    colors = dict(zip((part.module for part in parts), plotting.palette(len(parts)), strict=True))
    axes = next(panels)
    draw_stacked(axes, shares, colors | {OTHERS: GREY}, "{:.0f}%")
    axes.set(xlim=(0, 100), xlabel="share (%)")
    if by_kind := {part.module: part.kinds for part in parts if part.kinds}:
        axes = next(panels)
        draw_stacked(axes, by_kind, KIND_COLORS, "{:.2g}")
        axes.set_xlabel(f"{unit} by kind of operator", parse_math=False)


def _in_percent(values: Mapping[str, float]) -> dict[str, float]:
    return {name: 100 * value / (sum(values.values()) or 1) for name, value in values.items()}


def _largest(table: CostTable) -> Sequence[CostRow]:
    """Return the slowest parts in their order, and all other work as one."""
    slowest = sorted(table.parts(), key=lambda part: (part.seconds or 0, part.flops or 0))[-MAX_PARTS:]
    parts = [part for part in table.parts() if part in slowest]
    total = table.total
    flops = (total.flops or 0) - sum(part.flops or 0 for part in parts)
    seconds = (total.seconds or 0) - sum(part.seconds or 0 for part in parts)
    if flops <= 0 and seconds < 0.001 * (total.seconds or 0):
        return parts
    by_kind = {
        kind: max(0.0, time - sum((part.kinds or {}).get(kind, 0) for part in parts))
        for kind, time in (total.kinds or {}).items()
    }
    return [*parts, CostRow(OTHERS, flops=max(flops, 0), seconds=max(seconds, 0), kinds=by_kind)]
