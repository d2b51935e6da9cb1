"""What a benchmark is asked to do. The command line, Python and an experiment's file all fill this one request.

Every command imports this module for its help, so it must import quickly, and in the light package.
"""

import math
import re
from collections.abc import Mapping
from dataclasses import dataclass, replace
from functools import cached_property
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple

from oasis.benchmark.entries import DATASETS, DatasetEntry, MethodEntry
from oasis.benchmark.leaderboard.columns import dataset_metrics, metrics_named
from oasis.benchmark.options import DEFAULT_METRICS, DTYPE, INPUTS, LISTS, METRICS, ROUTINGS, TILE, nested
from oasis.benchmark.presentation import Figures, Tables
from oasis.core import options
from oasis.core.options import COUNT, SWITCH, Kind, check_options, option
from oasis.core.runs.dist import Engine
from oasis.core.runs.limits import available_cpus
from oasis.core.vary import Lists, check_names
from oasis.data.cards.dataset import DatasetCard
from oasis.errors import UserError
from oasis.profiling.record import COST_SIZE
from oasis.routing import RoutingTable
from oasis.score import registry
from oasis.score.align import policy
from oasis.score.devices import choose_device

if TYPE_CHECKING:
    from oasis.score.custom_metrics import CustomMetric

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
    functions: "tuple[CustomMetric, ...]"


@dataclass(frozen=True, kw_only=True)
class BenchRequest:
    """The options of a benchmark, each with its check and its help. Raises UserError if one is invalid.

    The fields are in the order of an experiment's file.

    Attributes:
        name: Makes the labels of its tables unique.
        workdir: The folder in which commands and the user's code run.
        device: The device that the user chose. With "cpu", commands are kept from the GPU too.
        study_heads: Also compare KL-based with random routings of `model`, on the built-in clips.
        methods: The methods. Without any, the default ones run.
        vary: The values of each placeholder in the methods.
        tables: The methods, captions and labels of the tables.
        figures: What the figures show.
        engine: Whether jobs run on this machine or on a Ray cluster.
        functions: The in-memory custom metrics that `metrics` names.
        added_methods: How many of the last `methods` were added to those of an experiment's file.
    """

    name: str = option(options.matching("[A-Za-z0-9-]*", "a word of letters, digits and hyphens"), "")
    workdir: Path = option(options.PATH, Path())
    data: tuple[DatasetEntry, ...] = option(
        DATASETS,
        (),
        usage="--data FOLDER...  folder of test sets as they are distributed, of GT/LQ (or HR/LR) pairs, or of GT "
        "clips, whose low-quality input is then generated; repeatable (default: four built-in clips)",
    )
    sets: tuple[str, ...] = option(
        options.NAMES, (), group="subsets", usage="--sets NAMES  only these test sets, such as reds4,udm10"
    )
    inputs: str | None = option(
        INPUTS,
        group="experts",
        usage="--inputs NAMES  low-quality inputs as named by `oasis datasets show`, such as bi,bd, dove or all, or "
        "the name of your own LQ folder (default: one per test set)",
    )
    clips: int | None = option(COUNT, group="subsets", usage="--clips N  only the first N clips of each test set")
    limit: int | None = option(
        options.integer(2), group="subsets", usage="--limit N  only the first N frames of each clip; the table says so"
    )
    metrics: tuple[str, ...] = option(
        METRICS,
        (),
        group="experts",
        usage="--metrics NAMES  metrics from `oasis metrics`, or FILE.py:FUNCTION for your own, instead of those that "
        'papers report for each test set; "default" stands for those, as in default,niqe',
    )
    align: str = option(
        Kind("a string", _policy),
        "",
        group="experts",
        usage="--align POLICY  allowed differences between output and ground truth, as in `oasis score`",
    )
    sample: int | None = option(
        COUNT, group="estimates", usage="--sample N  score only N random frames of each clip, the same for all methods"
    )
    budget: float | None = option(
        DURATION,
        group="estimates",
        usage="--budget DURATION  enlarge the sample until this time is spent, such as 30m, 2h or 600 (seconds); "
        "repeat the command to go on",
    )
    seed: int = option(
        options.WHOLE, 0, group="estimates", usage="--seed INT  seed of the sample and of the controls (default: 0)"
    )
    cost_size: str = option(
        Kind("frames x height x width, such as 32x180x320", _cost_size),
        COST_SIZE,
        usage="--cost-size TxHxW  frames, height and width of the input clip on which the FLOPs, runtime and peak "
        f"memory of every method are measured (default: {COST_SIZE})",
    )
    timing: bool = option(
        SWITCH, True, usage="--no-timing  leave out the runtime, which can take minutes to measure on a CPU"
    )
    device: str | None = option(options.matching(r"cpu|cuda(:\d+)?", "cpu or cuda"))
    model: str = option(
        options.TEXT,
        "tiny",
        group="experts",
        usage='--model NETWORK  what "oasis" stands for: tiny (default), or the folder of a trained OASIS model; any '
        "other model is benchmarked like a --method",
    )
    study_heads: bool = option(SWITCH, False)
    methods: tuple[MethodEntry, ...] = option(Kind("a list of methods", tuple), ())
    dtype: str | None = option(
        DTYPE,
        group="protocol",
        usage="--dtype DTYPE  float32, bfloat16 or float16 (default: the model's; bfloat16 for OASIS and DOVE on a "
        "GPU)",
    )
    tile: str | None = option(
        TILE,
        group="protocol",
        usage="--tile TxHxW  frames per chunk and LQ pixels per tile, or 'whole' (default: whole, except for OASIS and "
        "key frames)",
    )
    routing: tuple[RoutingTable | str, ...] = option(
        ROUTINGS,
        (),
        group="protocol",
        usage="--routing FILE  routing.json from `oasis profile`, HEADS.csv:RULE with a rule of `oasis route` (add "
        ",statistic=NAME for another loss), or 'none'; repeat it for a row each (default: the routing that the model "
        "was trained with, if any); a script takes it only after its --method",
    )
    names: tuple[str, ...] = option(
        options.TEXTS,
        (),
        group="scripts",
        usage="--names PAIR  OUTPUT=CLIP or a template such as '{clip}_x4'; repeatable; before any --method, for all",
    )
    vary: Lists = option(LISTS, {})
    controls: int = option(
        options.integer(0, MAX_CONTROLS),
        0,
        group="ablations",
        usage="--controls INT  compare each routing with this many random ones of equal cost",
    )
    reported: Path | None = option(
        options.PATH,
        group="paper",
        usage="--reported FILE  CSV of results from other papers (columns: method, dataset, then psnr, ssim, ...); "
        "they are added to table.tex, marked, with their digits unchanged",
    )
    tables: Tables = option(nested(Tables), Tables())
    figures: Figures = option(nested(Figures), Figures())

    out: Path = option(
        options.PATH,
        Path("runs", "bench"),
        is_stored=False,
        usage="--out OUT  folder for the tables, the HTML report and the per-clip scores (default: runs/bench, or the "
        "folder of the run whose experiment --config is)",
    )
    work: Path | None = option(
        options.PATH,
        is_stored=False,
        group="experts",
        usage="--work WORK  cache folder for clips, outputs and scores, from which an interrupted run resumes "
        "(default: OUT/work)",
    )
    workers: int = option(
        COUNT,
        1,
        is_stored=False,
        group="experts",
        usage=f"--workers N={available_cpus()}  the most jobs at a time; fewer run if memory is short, and one per GPU",
    )
    engine: Engine = option(options.ENGINE, "local", is_stored=False)
    timeout: float | None = option(
        DURATION,
        is_stored=False,
        group="experts",
        usage="--timeout DURATION  end a call of a command or of file.py:Name after this time, such as 30m; its clips "
        "fail",
    )
    fetch: bool = option(
        SWITCH, False, is_stored=False, usage="--fetch  first download missing weights of metrics and of small networks"
    )
    cache: bool = option(
        SWITCH, True, is_stored=False, usage="--no-cache  run every method again instead of reusing its cached outputs"
    )
    delete_outputs: bool = option(
        SWITCH,
        False,
        is_stored=False,
        group="experts",
        usage="--delete-outputs  delete each output that the benchmark made, once it is scored and previewed",
    )
    keep_versions: int = option(
        COUNT,
        2,
        is_stored=False,
        group="experts",
        usage="--keep-versions N=2  keep the outputs of the last N versions of each name; all scores are kept",
    )
    functions: "tuple[CustomMetric, ...]" = option(Kind("a list of metrics", tuple), (), is_stored=False)
    added_methods: int = option(options.WHOLE, 0, is_stored=False)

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
        from oasis.score import custom_metrics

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
