"""The settings of a benchmark run."""

import math
import re
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path
from typing import Any, NamedTuple, TypeAlias

from oasis.benchmark.methods.protocol import Overrides
from oasis.benchmark.methods.script_spec import ScriptSpec
from oasis.core.runs.arguments import check_arguments
from oasis.core.runs.dist import Engine
from oasis.errors import UserError
from oasis.networks.loader import LoadedModel, Routing
from oasis.networks.spec import ModelSpec
from oasis.score import custom_metrics, registry
from oasis.score.align import policy
from oasis.score.custom_metrics import CustomMetric

MethodSource: TypeAlias = str | Path | ModelSpec | ScriptSpec | LoadedModel | Callable[..., Any]
"""A method: a name that OASIS knows, a model, a folder of outputs, FILE.py:NAME, a command, or a function."""
_UNIT_SECONDS = {"": 1, "s": 1, "m": 60, "min": 60, "h": 3600, "d": 86400}


def parse_budget(budget: str | float | None) -> float | None:
    """Return the seconds of a time such as 600, "30m" or "1h30m". Raises UserError unless it is a positive time."""
    if budget is None:
        return None
    text = str(budget).strip().lower()
    number = r"(\d{1,12}(?:\.\d+)?|\.\d+)"
    unit = "(min|[smhd])"
    if re.fullmatch(f"{number}|({number} *{unit} *)+", text):
        parts = re.findall(f"{number} *{unit}?", text)
        if seconds := sum(float(value) * _UNIT_SECONDS[name] for value, name in parts):
            return seconds
    raise UserError(f"--budget is {budget!r}; pass a positive time in s, m, h or d, such as 30m, or plain seconds")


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
    """A list of metrics in which custom ones have their `names` in tables, and the `functions` of those."""

    names: str
    functions: tuple[CustomMetric, ...]


@dataclass(frozen=True, kw_only=True)
class BenchRequest:
    """The settings of a benchmark run.

    Attributes:
        data: A folder of test sets or plain clips, or None for the built-in clips.
        model: The model that "oasis" stands for.
        methods: Names of networks, or models as the loader takes them. If this is None and `named` is empty, the
            default methods run.
        named: Pairs of a name and a method. An empty name is derived from the method.
        sets: See `find_datasets`.
        inputs: See `find_datasets`.
        clips: The number of clips per dataset, or None for all.
        frames: The number of frames per clip, or None for all.
        metrics: Replaces the standard metrics of each dataset. It may name custom metrics, as in `oasis score`.
        functions: The in-memory custom metrics that `metrics` names.
        align: As in `oasis score`.
        scripts_on_cpu: Whether commands are kept from the GPU, with their CUDA calls redirected.
        may_download: Download missing weights first.
        timed: Measure the run time of networks.
        cache: Reuse the outputs of earlier runs.
        versions: Cache keys of in-memory methods by title; "" applies to all.
        reported: A CSV file of results from other papers.
        figure: Regions for the qualitative figure.
        dtypes: Precisions by a method's title or by its index in `named`; "" applies to all models.
        tiles: Values of --tile, likewise.
        routings: Values of --routing, likewise. Several under one key give a row each.
        names: Rules that map the names of outputs to clips, likewise; "" applies to all folders and commands.
        engine: Whether jobs run on this machine or on a Ray cluster.
        delete_outputs: Delete the outputs that the benchmark made, once they are scored and previewed.
        keep_versions: Of how many versions of each name the outputs are kept. All scores are.
        sample: The most frames per clip that are scored, or None for no limit.
        budget: The seconds after which the run ends, or None for no limit.
        seed: The seed of the sample.
    """

    data: Path | None = None
    model: str = "tiny"
    methods: tuple[str, ...] | None = None
    named: tuple[tuple[str, MethodSource], ...] = ()
    sets: tuple[str, ...] | None = None
    inputs: str | None = None
    clips: int | None = None
    frames: int | None = None
    metrics: str | None = None
    align: str = ""
    device: str = "cpu"
    scripts_on_cpu: bool = False
    may_download: bool = False
    timed: bool = True
    cache: bool = True
    versions: tuple[tuple[str, str], ...] = ()
    reported: Path | None = None
    figure: tuple[str, ...] = ()
    dtypes: tuple[tuple[str | int, str], ...] = ()
    tiles: tuple[tuple[str | int, str], ...] = ()
    routings: tuple[tuple[str | int, Routing], ...] = ()
    names: tuple[tuple[str | int, str], ...] = ()
    engine: Engine = "local"
    delete_outputs: bool = False
    keep_versions: int = 2
    sample: int | None = None
    budget: float | None = None
    seed: int = 0
    functions: tuple[CustomMetric, ...] = ()

    def __post_init__(self) -> None:
        counts = {"clips": self.clips, "sample": self.sample, "seed": self.seed, "keep_versions": self.keep_versions}
        check_arguments(counts, as_options=True)
        if self.frames is not None and not (isinstance(self.frames, int) and self.frames >= 2):
            raise UserError(f"--limit is {self.frames!r}; it must be an integer of at least 2")
        registry.parse_names(self.resolved_metrics.names or "basic")
        if not self.can_sample and self.asks_for_estimates:
            raise UserError(
                f"--align {self.align} selects the scored frames itself, so --sample and --budget do not apply; "
                "leave them out, or shorten the clips with --limit in place of --align"
            )
        for key, _ in (*self.dtypes, *self.tiles):
            self.overrides(key)

    @cached_property
    def resolved_metrics(self) -> ResolvedMetrics:
        """The requested metrics. Custom ones are loaded when this is first read."""
        names, loaded = custom_metrics.resolve(self.metrics or "")
        return ResolvedMetrics(names, custom_metrics.unique([*self.functions, *loaded]))

    def overrides(self, *keys: str | int) -> Overrides:
        """Return the precision and tiles that were chosen under one of these keys, or else for all models."""

        def chosen(values: dict[str | int, str]) -> str | None:
            return next((values[key] for key in keys if key != "" and key in values), values.get(""))

        return Overrides(chosen(dict(self.dtypes)), chosen(dict(self.tiles)), dict(self.routings).get(""))

    def routings_of(self, keys: Sequence[object]) -> list[Routing]:
        """Return the routings that were chosen under these keys."""
        return [routing for key, routing in self.routings if key in keys]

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
        """Whether OASIS's head routing is also evaluated: if "oasis" is named, or by default on the built-in clips."""
        if self.asks_for_estimates:
            return False
        if self.methods is None:
            return not (self.named or self.sets) and self.data is None
        return "oasis" in self.methods
