"""What a benchmark is asked to do. The command line, Python and an experiment's file all fill this one request."""

import math
import re
from collections.abc import Mapping
from dataclasses import dataclass, replace
from functools import cached_property
from pathlib import Path
from typing import Any, NamedTuple

from oasis.benchmark import options
from oasis.benchmark.entries import DATASETS, DatasetEntry, MethodEntry
from oasis.benchmark.leaderboard.columns import dataset_metrics, metrics_named
from oasis.benchmark.options import DEFAULT_METRICS, Kind, check_options, nested, option
from oasis.benchmark.presentation import Figures, Tables
from oasis.core.runs.dist import Engine
from oasis.core.vary import Lists, check_names
from oasis.data.cards.dataset import DatasetCard
from oasis.errors import UserError
from oasis.profiling.record import COST_SIZE
from oasis.routing import RoutingTable
from oasis.score import custom_metrics, registry
from oasis.score.align import policy
from oasis.score.custom_metrics import CustomMetric
from oasis.score.devices import choose_device

MAX_CONTROLS = 32
MAX_COST_PIXELS = 10**9
_UNIT_SECONDS = {"": 1, "s": 1, "m": 60, "min": 60, "h": 3600, "d": 86400}


def _seconds(budget: str | float) -> float:
    """Return the seconds of a time such as 600, "30m" or "1h30m"."""
    text = str(budget).strip().lower()
    number = r"(\d{1,12}(?:\.\d+)?|\.\d+)"
    unit = "(min|[smhd])"
    if re.fullmatch(f"{number}|({number} *{unit} *)+", text):
        parts = re.findall(f"{number} *{unit}?", text)
        if seconds := sum(float(value) * _UNIT_SECONDS[name] for value, name in parts):
            return seconds
    raise ValueError


DURATION = Kind("a positive time in s, m, h or d, such as 30m, or plain seconds", _seconds)


def _cost_size(value: Any) -> str:
    sides = [int(side) for side in (value.lower().split("x") if isinstance(value, str) else map(str, value))]
    if len(sides) != 3 or min(sides) < 1:
        raise ValueError
    if math.prod(sides) > MAX_COST_PIXELS:
        raise UserError(f"a clip of {value} has more than {MAX_COST_PIXELS:,} pixels; pass a smaller one")
    return "x".join(map(str, sides))


def _policy(text: str) -> str:
    policy.parse_policy(options.TEXT.convert(text) or "none")
    return text


def format_budget(seconds: float) -> str:
    """Return a time as a value of --budget, rounded up: "45m", "1h40m", "28h" or "3d4h"."""
    minutes = math.ceil(seconds / 60)
    if minutes < 60:
        return f"{minutes}m"
    if minutes <= 600:
        hours, rest = divmod(10 * math.ceil(minutes / 10), 60)
        return f"{hours}h{rest}m" if rest else f"{hours}h"
    if (hours := math.ceil(minutes / 60)) < 48:
        return f"{hours}h"
    days, rest = divmod(hours, 24)
    return f"{days}d{rest}h" if rest else f"{days}d"


class ResolvedMetrics(NamedTuple):
    """The `names` in each list of metrics, where custom ones have those of tables, and the `functions` of those."""

    names: Mapping[tuple[str, ...], str]
    functions: tuple[CustomMetric, ...]


@dataclass(frozen=True, kw_only=True)
class BenchRequest:
    """The options of a benchmark, under the names of `oasis bench --help`. Raises UserError if one is invalid.

    Attributes:
        name: Makes the labels of its tables unique.
        workdir: The folder in which commands and the user's code run.
        data: The test sets, or folders of them. Without any, the built-in clips are used.
        sets: The names of the datasets to keep; by default all.
        inputs: The LQ inputs of the datasets that name none of their own; see `find_datasets`.
        clips: The number of clips per dataset, or None for all.
        limit: The number of frames per clip, or None for all.
        metrics: Replaces the standard metrics of each dataset that has none of its own. It may name custom ones.
        align: As in `oasis score`.
        sample: The most frames per clip that are scored, or None for no limit.
        budget: The seconds after which the run ends, or None for no limit.
        seed: The seed of the sample, and of the first control.
        cost_size: The frames x height x width of the input clip on which the costs of every method are measured.
        timing: Measure the runtime, and show it in the tables.
        device: The device that the user chose. With "cpu", commands are kept from the GPU too.
        model: The model that "oasis" stands for.
        study_heads: Also compare KL-based with random routings of that model, on the built-in clips.
        methods: The methods. Without any, the default ones run.
        dtype: The precision of the models that have none of their own.
        tile: Their chunks and tiles, likewise.
        routing: Their routings, likewise.
        names: The naming rules of the commands and folders of outputs that have none of their own.
        vary: The values of each placeholder in the methods.
        controls: The number of random routings of equal cost for each routing.
        reported: A CSV file of results from other papers.
        tables: The methods, captions and labels of the tables.
        figures: What the figures show.
        out: The folder of the results.
        work: The folder of the caches; by default in `out`.
        workers: The most jobs at a time.
        engine: Whether jobs run on this machine or on a Ray cluster.
        timeout: The seconds after which a call of a command or of file.py:Name is ended, or None for no limit.
        fetch: Download missing weights first.
        cache: Reuse the outputs of earlier runs.
        delete_outputs: Delete the outputs that the benchmark made, once they are scored and previewed.
        keep_versions: Of how many versions of each name the outputs are kept. All scores are.
        functions: The in-memory custom metrics that `metrics` names.
        added_methods: How many of the last `methods` were added to those of an experiment's file.
    """

    name: str = option(options.matching("[A-Za-z0-9-]*", "a word of letters, digits and hyphens"), "")
    workdir: Path = option(options.PATH, Path())
    data: tuple[DatasetEntry, ...] = option(DATASETS, ())
    sets: tuple[str, ...] = option(options.NAMES, ())
    inputs: str | None = option(options.INPUTS)
    clips: int | None = option(options.integer(1))
    limit: int | None = option(options.integer(2))
    metrics: tuple[str, ...] = option(options.METRICS, ())
    align: str = option(Kind("a string", _policy), "")
    sample: int | None = option(options.integer(1))
    budget: float | None = option(DURATION)
    seed: int = option(options.integer(0), 0)
    cost_size: str = option(Kind("frames x height x width, such as 32x180x320", _cost_size), COST_SIZE)
    timing: bool = option(options.SWITCH, True)
    device: str | None = option(options.matching(r"cpu|cuda(:\d+)?", "cpu or cuda"))
    model: str = option(options.TEXT, "tiny")
    study_heads: bool = option(options.SWITCH, False)
    methods: tuple[MethodEntry, ...] = option(Kind("a list of methods", tuple), ())
    dtype: str | None = option(options.DTYPE)
    tile: str | None = option(options.TILE)
    routing: tuple[RoutingTable | str, ...] = option(options.ROUTINGS, ())
    names: tuple[str, ...] = option(options.TEXTS, ())
    vary: Lists = option(options.LISTS, {})
    controls: int = option(options.integer(0, MAX_CONTROLS), 0)
    reported: Path | None = option(options.PATH)
    tables: Tables = option(nested(Tables), Tables())
    figures: Figures = option(nested(Figures), Figures())

    out: Path = option(options.PATH, Path("runs", "bench"), is_stored=False)
    work: Path | None = option(options.PATH, is_stored=False)
    workers: int = option(options.integer(1), 1, is_stored=False)
    engine: Engine = option(options.one_of("local", "ray"), "local", is_stored=False)
    timeout: float | None = option(DURATION, is_stored=False)
    fetch: bool = option(options.SWITCH, False, is_stored=False)
    cache: bool = option(options.SWITCH, True, is_stored=False)
    delete_outputs: bool = option(options.SWITCH, False, is_stored=False)
    keep_versions: int = option(options.integer(1), 2, is_stored=False)
    functions: tuple[CustomMetric, ...] = option(Kind("a list of metrics", tuple), (), is_stored=False)
    added_methods: int = option(options.integer(0), 0, is_stored=False)

    def __post_init__(self) -> None:
        check_options(self)

    def check_together(self) -> None:
        """Raise UserError if options contradict each other. An experiment's file and its overrides count together."""
        if not self.can_sample and self.asks_for_estimates:
            raise UserError(
                f"--align {self.align} selects the scored frames itself, so --sample and --budget do not apply; "
                "leave them out, or shorten the clips with --limit in place of --align"
            )
        if self.functions and self.engine != "local":
            raise UserError("an in-memory metric cannot be sent to a cluster; pass it as 'FILE.py:FUNCTION'")
        check_names(self.vary, [text for entry in (self.shared, *self.methods) for text in entry.texts()])

    @property
    def shared(self) -> MethodEntry:
        """The options that apply to all methods."""
        return MethodEntry(source="", dtype=self.dtype, tile=self.tile, routing=self.routing, names=self.names)

    def with_shared(self, entry: MethodEntry) -> "BenchRequest":
        """Return the request with other options for all methods."""
        return replace(self, dtype=entry.dtype, tile=entry.tile, routing=entry.routing, names=entry.names)

    @cached_property
    def chosen_device(self) -> str:
        """The device that models and metrics run on."""
        return self.device if self.device and self.device != "cuda" else choose_device(self.device)

    @cached_property
    def resolved_metrics(self) -> ResolvedMetrics:
        """The requested metrics. Custom ones are loaded when this is first read."""
        lists = dict.fromkeys([self.metrics, *(entry.metrics for entry in self.data)])
        resolved = {metrics: custom_metrics.resolve(",".join(metrics)) for metrics in lists}
        loaded = [function for _, functions in resolved.values() for function in functions]
        names = {metrics: text for metrics, (text, _) in resolved.items()}
        return ResolvedMetrics(names, custom_metrics.unique([*self.functions, *loaded]))

    def metrics_on(self, card: DatasetCard, own: tuple[str, ...]) -> tuple[str, ...]:
        """Return the full names of the metrics for a dataset, whose item of `data` may have its `own`."""
        words = registry.split_words(self.resolved_metrics.names[own or self.metrics]) or [DEFAULT_METRICS]
        groups = (dataset_metrics(card) if word == DEFAULT_METRICS else metrics_named(word, card) for word in words)
        return tuple(dict.fromkeys(name for group in groups for name in group))

    @property
    def metric_words(self) -> list[str]:
        """All that it names as metrics, for any dataset."""
        return [*self.metrics, *(word for entry in self.data for word in entry.metrics)]

    @property
    def allowed(self) -> policy.Policy:
        """The differences that `align` allows."""
        return policy.parse_policy(self.align or "none")

    @property
    def can_sample(self) -> bool:
        """Whether the frames to score are known before any output exists."""
        return not (self.allowed.common or self.allowed.frames)

    @property
    def asks_for_estimates(self) -> bool:
        """Whether the run may end before all frames are scored."""
        return self.sample is not None or self.budget is not None

    @property
    def studies_heads(self) -> bool:
        """Whether OASIS's head routing is also evaluated: if asked for, or by default on the built-in clips."""
        is_default = not (self.methods or self.sets or self.data)
        return (self.study_heads or is_default) and not self.asks_for_estimates
