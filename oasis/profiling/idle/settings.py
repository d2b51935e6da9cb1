"""Compare the recordings of one model at several settings and sizes. Nothing is extrapolated."""

import math
from collections import Counter, defaultdict
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path

import matplotlib
from matplotlib.figure import Figure

from oasis.core import files
from oasis.core.files import cells, tables
from oasis.core.pages import plotting
from oasis.core.pages.html import render_template
from oasis.errors import errors_as_warnings
from oasis.profiling.data_sheet import RESERVED_BYTES, Gpu
from oasis.profiling.gpu.verdict import on_range, warnings_on
from oasis.profiling.idle.peak import Peak, format_bytes
from oasis.profiling.idle.text import ExactRedundancy

TABLE, FIGURE = "settings.csv", "settings.png"
SIZE_COLUMNS = ("frames", "height", "width")
RESULT_COLUMNS = (
    *("peak_bytes", "host_bytes", "host_bytes_without_weights", "flops", "extra_flops", "estimated_seconds"),
    *("fits", "largest_holder", "trace", "error"),
)


@dataclass(frozen=True, kw_only=True)
class SettingCosts:
    """What one recording gave. It keeps no trace alive.

    Attributes:
        size: Frames, height and width of the input, as far as they are known.
        values: The value of each name.
        label: The size and the values, as far as they differ between the settings.
        error: Why there is no recording, or "".
        trace: The file of the recording, relative to the result folder.
        holders: The bytes at the peak by holder.
        host_holders: The same for the host's peak without weights.
        seconds: The estimated time on each GPU, with that of moving weights.
        verdicts: Whether it fits each GPU, in words.
        fitting: The GPUs that it fits.
    """

    size: tuple[int, ...]
    values: Mapping[str, str]
    label: str
    error: str = ""
    trace: str = ""
    peak_bytes: int = 0
    host_bytes: int = 0
    flops: int = 0
    holders: Mapping[str, int] = field(default_factory=dict)
    host_holders: Mapping[str, int] = field(default_factory=dict)
    seconds: Mapping[Gpu, float] = field(default_factory=dict)
    verdicts: Mapping[Gpu, str] = field(default_factory=dict)
    fitting: Sequence[Gpu] = ()
    warnings: Sequence[str] = ()

    def with_result(self, result: ExactRedundancy, flops: int, trace: str) -> "SettingCosts":
        """Return the setting with the figures of its recording."""
        memory, forecasts = result.memory, [forecast for forecast, _ in result.estimates]
        return replace(
            self,
            size=(self.size or tuple(result.size)) if result.size else (),
            trace=trace,
            peak_bytes=memory.peak_bytes,
            host_bytes=memory.host.bytes,
            flops=flops,
            holders=_bytes_by_holder(memory.peak),
            host_holders=_bytes_by_holder(memory.host_data),
            seconds={x.gpu: x.seconds + x.transfer_seconds for x in forecasts},
            verdicts={x.gpu: x.verdict for x in forecasts},
            fitting=[x.gpu for x in forecasts if x.fits],
            warnings=[on_range(forecasts[0]), *warnings_on(forecasts)] if forecasts else [],
        )


def _bytes_by_holder(peak: Peak) -> dict[str, int]:
    sizes = Counter[str]()
    for row in peak.rows:
        sizes[row.holder] += row.bytes
    return dict(sizes)


@dataclass(frozen=True)
class Comparison:
    """Some settings of a model, estimated for some GPUs, if any; `print` shows the answer."""

    title: str
    settings: Sequence[SettingCosts]
    gpus: Sequence[Gpu]

    @property
    def recorded(self) -> list[SettingCosts]:
        """The settings that did not fail."""
        return [setting for setting in self.settings if not setting.error]

    def extra_flops(self, setting: SettingCosts) -> float:
        """Return the share by which a setting's FLOPs exceed the fewest at its size, as overlapping tiles do."""
        fewest = min(other.flops for other in self.recorded if other.size == setting.size)
        return setting.flops / fewest - 1 if fewest else 0.0

    def table(self) -> list[list[str]]:
        """Return the headings, and a row for each recorded setting."""
        largest = max(setting.peak_bytes for setting in self.recorded)
        timed = self.gpus[:1]
        rows = [
            ["setting", "peak", "host RAM", *("seconds" for _ in timed), "extra work", *(x.title for x in self.gpus)]
        ]
        for setting in self.recorded:
            host = format_bytes(setting.host_bytes) if setting.host_bytes else ""
            seconds = [f"{float(f'{setting.seconds[gpu]:.3g}'):g}" for gpu in timed]
            costs = [format_bytes(setting.peak_bytes, largest), host, *seconds, f"{self.extra_flops(setting):.0%}"]
            rows.append([setting.label, *costs, *(setting.verdicts[gpu] for gpu in self.gpus)])
        return rows

    def heading(self) -> str:
        """Return what the figures are."""
        if self.gpus:
            return f"{self.title}: ESTIMATES from shapes, with the peak and the seconds on the {self.gpus[0].title}."
        return f"{self.title}: the peaks are counted from its tensors. --gpu adds times, and the GPUs that it fits."

    def conclusions(self) -> Iterator[str]:
        """Yield the fastest setting that fits each GPU, what grows with each frame, and what qualifies that."""
        yield from map(self._fastest_on, self.gpus)
        yield from self._growth()
        if any(setting.values for setting in self.settings):
            yield "Tiles and chunks change the output; `oasis bench --vary` shows what they cost in quality."
        warnings = dict.fromkeys(warning for setting in self.recorded for warning in setting.warnings)
        yield from (x for x in warnings if not any(other != x and other.startswith(x[:-1]) for other in warnings))
        yield from (f"Warning: {x.label} failed: {x.error}" for x in self.settings if x.error)

    def _fastest_on(self, gpu: Gpu) -> str:
        """Name the fastest setting at the largest size that fits. Times at different sizes do not compete."""
        fitting = [setting for setting in self.recorded if gpu in setting.fitting]
        if not fitting:
            return f"{gpu.title}: none of these settings fits."
        best = min(fitting, key=lambda setting: (-math.prod(setting.size), setting.seconds[gpu]))
        at_size = ", at the largest size that does" if len({x.size for x in self.recorded}) > 1 else ""
        return f"{gpu.title}: the fastest that fits{at_size}: {best.label} ({best.seconds[gpu]:.3g} s)."

    def _growth(self) -> Iterator[str]:
        """Yield the growth between the two longest clips of settings that are otherwise equal."""
        groups = defaultdict[object, list[SettingCosts]](list)
        for setting in sorted((x for x in self.recorded if x.size), key=lambda setting: setting.size):
            groups[setting.size[1:], tuple(setting.values.values())].append(setting)
        for shorter, longer in (group[-2:] for group in groups.values() if len(group) > 1):
            frames = longer.size[0] - shorter.size[0]
            growths = [f"{_per_frame(shorter.holders, longer.holders, frames)} to the peak"]
            if longer.host_holders:
                growths.append(f"{_per_frame(shorter.host_holders, longer.host_holders, frames)} to the host's RAM")
            lengths = f"From {shorter.size[0]} to {longer.size[0]} frames"
            rest = longer.label.partition("x")[2]
            yield f"{lengths} of {rest}, each frame adds {' and '.join(growths)}."

    def __str__(self) -> str:
        return "\n".join([self.heading(), *tables.align_columns(self.table(), right=True), "", *self.conclusions()])


def _per_frame(before: Mapping[str, int], after: Mapping[str, int], frames: int) -> str:
    """Return the growth of a peak for each frame, with the holder that grows most."""
    growth = (sum(after.values()) - sum(before.values())) / frames
    if growth <= 0:
        return "nothing"
    holder = max(after, key=lambda name: after[name] - before.get(name, 0))
    size = format_bytes(growth) if growth >= 2**20 else f"{growth / 2**10:,.0f} KiB"
    return f"{size} (most in {holder})"


def write_table(comparison: Comparison, folder: Path) -> None:
    """Write settings.csv."""
    names = list(comparison.settings[0].values)
    rows = []
    for setting in comparison.settings:
        size = (*setting.size, None, None, None)[: len(SIZE_COLUMNS)]
        rows.append([*size, *setting.values.values(), *_results_of(setting, comparison)])
    files.write_text(folder / TABLE, cells.csv_of_rows([*SIZE_COLUMNS, *names, *RESULT_COLUMNS], rows))


def _results_of(setting: SettingCosts, comparison: Comparison) -> list[object]:
    if setting.error:
        return [*(None for _ in RESULT_COLUMNS[:-1]), setting.error]
    return [
        *(setting.peak_bytes, setting.host_bytes, sum(setting.host_holders.values())),
        *(setting.flops, comparison.extra_flops(setting), next(iter(setting.seconds.values()), None)),
        *("; ".join(gpu.title for gpu in setting.fitting), next(iter(setting.holders), ""), setting.trace, ""),
    ]


def write_page(comparison: Comparison, folder: Path) -> None:
    """Write the page and its figure."""
    with errors_as_warnings(FIGURE):
        plotting.save_figure(draw_settings(comparison), folder / FIGURE)
    text = render_template("profiling/idle/settings.html.j2", result=comparison, figure=FIGURE, table=TABLE)
    files.write_text(folder / "index.html", text)


@matplotlib.rc_context(plotting.STYLE)
def draw_settings(comparison: Comparison) -> Figure:
    """Draw the peak, the host's RAM and the time of each setting as bars, with the memory of the GPUs."""
    recorded = comparison.recorded
    largest = max(setting.peak_bytes for setting in recorded)
    unit, size = ("GiB", 2**30) if largest >= 2**30 else ("MiB", 2**20)
    panels = {f"peak ({unit})": [setting.peak_bytes / size for setting in recorded]}
    if any(setting.host_bytes for setting in recorded):
        panels[f"host RAM ({unit})"] = [setting.host_bytes / size for setting in recorded]
    for gpu in comparison.gpus[:1]:
        panels["estimated seconds"] = [setting.seconds[gpu] for setting in recorded]
    panels["extra work (%)"] = [100 * comparison.extra_flops(setting) for setting in recorded]
    figure = plotting.new_figure(1.4 + 0.32 * len(recorded))
    grid = figure.subplots(1, len(panels), sharey=True)
    for axes, (label, values) in zip(grid, panels.items(), strict=True):
        axes.barh(range(len(recorded)), values, color="0.6")
        axes.set(xlabel=label, xlim=(0, None if any(values) else 1))
    grid[0].set_yticks(range(len(recorded)), [plotting.wrap(setting.label, 2.5) for setting in recorded])
    grid[0].invert_yaxis()
    near = [gpu for gpu in comparison.gpus if gpu.capacity_gib * 2**30 < 3 * largest]
    for gpu, color in zip(near, plotting.palette(len(near)), strict=True):
        limit = (gpu.capacity_gib * 2**30 - RESERVED_BYTES) / size
        grid[0].axvline(limit, color=color, linestyle="--", label=f"limit of the {gpu.title}")
        grid[0].set_xlim(0, max(1.05 * limit, grid[0].get_xlim()[1]))
    if near:
        figure.legend(loc="outside lower center", ncols=3)
    return figure
