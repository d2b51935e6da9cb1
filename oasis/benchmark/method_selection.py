"""Turn the methods of a request into the rows of its tables: one for each setting, routing and control."""

from collections import Counter
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field, replace
from pathlib import Path

from oasis.benchmark import method_loading
from oasis.benchmark.entries import DENSE, MethodEntry
from oasis.benchmark.experiment import variables
from oasis.benchmark.leaderboard.site import GT_NAME
from oasis.benchmark.methods import exclusive_gpus, network_choices
from oasis.benchmark.methods.base import Method
from oasis.benchmark.methods.command import CommandMethod
from oasis.benchmark.methods.network import NetworkMethod
from oasis.benchmark.methods.routing_notes import routed_title, without_routing
from oasis.benchmark.request import BenchRequest
from oasis.benchmark.row_routings import RoutingReader, RowRouting
from oasis.benchmark.store.store import ResultStore
from oasis.core import vary
from oasis.core.pages.html import file_name
from oasis.errors import UserError
from oasis.routing import RoutingTable

PAIR = "oasis"
"""The method that stands for two: the request's `model`, dense and routed."""


@dataclass(frozen=True, kw_only=True)
class Variant:
    """How a row comes from the request.

    Attributes:
        entry: The index of its method there.
        base: That method in the row's setting, without title and routing.
        base_title: Its title without setting and routing.
        setting: Its values of --vary, as tables may show them.
        routing: The routing that was chosen for it.
        is_asked: False for a control, and for a dense model that was added to compare with.
        control_of: The row whose cost a control has.
    """

    entry: int
    base: MethodEntry
    base_title: str = ""
    setting: vary.Setting = field(default_factory=dict)
    routing: RowRouting | None = None
    is_asked: bool = True
    control_of: Method | None = None


def with_all_methods(request: BenchRequest) -> BenchRequest:
    """Return a request that names the default methods if it had none, and the kind of each."""
    entries = request.methods or map(MethodEntry.of, network_choices.default_networks(will_download=request.fetch))
    methods = []
    for entry in entries:
        first = {name: values[0] for name, values in request.vary.items()}
        methods.append(replace(entry, kind=method_loading.kind_of(_in_setting(entry, first))))
    return replace(request, methods=tuple(methods), study_heads=request.study_heads or request.studies_heads)


def choose_methods(request: BenchRequest, heads: Path, store: ResultStore) -> dict[Method, Variant]:
    """Return the rows of a request in its order. User code is loaded and tried; networks are not yet.

    Args:
        request: The methods and their options.
        heads: See `network_choices.choose_networks`.
        store: Has what earlier runs found out about the methods.

    Raises:
        UserError: If something is not a method, or if two methods have the same name.
    """
    builder = _Builder(request, heads, store)
    rows: dict[Method, Variant] = {}
    for index, entry in enumerate(request.methods):
        rows |= builder.asked_rows(index, entry)
    rows = dict(builder.with_comparisons(rows))
    if request.controls and not any(variant.control_of for variant in rows.values()):
        raise UserError(
            f"--controls is {request.controls}, but no method has a routing; add --routing, or leave it out"
        )
    for method in rows:
        method.uses_cache = request.cache
        method.may_lack_frames = not request.can_sample
        if isinstance(method, CommandMethod):
            exclusive_gpus.check_free(request.chosen_device, method.title)
            method.on_cpu = request.device == "cpu"
    counts = Counter([GT_NAME, *(method.name.casefold() for method in rows)])
    if duplicate := next((method for method in rows if counts[method.name.casefold()] > 1), None):
        raise UserError(f"the name {duplicate.title!r} is already taken; give each method a unique name with NAME=WHAT")
    return rows


def with_added_methods_shown(request: BenchRequest, variants: Iterable[Variant]) -> BenchRequest:
    """Return a request whose main table, if it has a choice of methods, ends with those that were just added."""
    first_added = len(request.methods) - request.added_methods
    added = (variant.base_title for variant in variants if variant.entry >= first_added)
    return replace(request, tables=request.tables.showing(added))


def _in_setting(entry: MethodEntry, setting: vary.Setting) -> MethodEntry:
    """Return an entry with the values of its placeholders and variables."""
    entry = entry.filled(setting)
    if entry.source is None:
        raise UserError("--vary leaves a method empty; list only values that name one")
    if entry.kind == "object":
        return entry
    return replace(entry, source=variables.expanded(entry.source, is_command=entry.is_command))


@dataclass
class _Builder:
    request: BenchRequest
    heads: Path
    store: ResultStore
    routings: RoutingReader = field(default_factory=RoutingReader)

    def asked_rows(self, index: int, entry: MethodEntry) -> dict[Method, Variant]:
        """Return the rows of an entry, under distinct titles."""
        entry = self._with_shared_options(entry)
        rows = {}
        for variant, is_swept in self._variants(index, entry):
            for method in self._load(variant):
                rows[method] = replace(variant, base_title=without_routing(method.title))
                _name_row(method, variant, entry, is_swept=is_swept)
        counts = Counter(method.title for method in rows)
        for method, variant in rows.items():
            if counts[method.title] > 1 and variant.routing:  # routings of equal cost are told apart by their files
                method.title = f"{method.title.removesuffix(')')}: {variant.routing.label})"
        return rows

    def _variants(self, index: int, entry: MethodEntry) -> Iterator[tuple[Variant, bool]]:
        """Yield each routing in each setting that affects it or its method, and whether it has a placeholder."""
        for number, routing in enumerate(entry.routing or [None], start=1):
            one = replace(entry, routing=(routing,) if routing else ())
            lists = vary.lists_for(one.texts(), self.request.vary)
            is_swept = isinstance(routing, str) and bool(vary.lists_for([routing], lists))
            for setting in vary.settings_of(lists, len(entry.routing) or 1):
                filled = _in_setting(one, setting)
                variant = Variant(
                    entry=index,
                    base=replace(filled, title="", cite="", routing=()),
                    setting=vary.shown(setting, lists),
                    routing=self.routings.read(filled.routing[0], number) if filled.routing else None,
                )
                yield variant, is_swept

    def _with_shared_options(self, entry: MethodEntry) -> MethodEntry:
        """Return an entry with the options for all methods that apply to its kind, unless it has its own."""
        shared = self.request.shared
        allowed = {"command": ("routing", "names"), "outputs": ("names",)}.get(entry.kind or "")
        takes = ("names",) if allowed else ("dtype", "tile", "routing")
        for name in ("dtype", "tile", "routing", "names"):
            if getattr(entry, name) and name not in (allowed or takes):
                users = "commands and folders of outputs" if name == "names" else "models"
                raise UserError(f"--{name} applies to {users}, and {entry.title or entry.source} is none; leave it out")
        entry = replace(entry, **{name: getattr(entry, name) or getattr(shared, name) for name in takes})
        if entry.source == PAIR and entry.routing:
            others = (routing for routing in entry.routing if routing != DENSE)
            return replace(entry, source=self.request.model, routing=(DENSE, *others))
        return entry

    def _load(self, variant: Variant) -> list[Method]:
        entry = replace(variant.base, title=self.request.methods[variant.entry].title)
        routing = variant.routing.value if variant.routing else None
        return method_loading.load(entry, routing, self.request, self.heads, self.store)

    def with_comparisons(self, rows: dict[Method, Variant]) -> Iterator[tuple[Method, Variant]]:
        """Yield the rows with their controls. A sweep of routings or a control also gets the dense model."""
        dense = [variant.base for method, variant in rows.items() if variant.base.source != PAIR and not method.routing]
        for method, variant in rows.items():
            table = method.routing if variant.base.source != PAIR else None
            entry = self._with_shared_options(self.request.methods[variant.entry])
            base_lists = vary.lists_for(replace(entry, routing=()).texts(), self.request.vary)
            is_swept = variant.setting.keys() != base_lists.keys()
            if table and (is_swept or self.request.controls) and variant.base not in dense:
                dense.append(variant.base)
                setting = {name: variant.setting[name] for name in base_lists}
                yield self._dense_row(replace(variant, setting=setting, is_asked=False), entry)
            yield method, variant
            if table:
                yield from self._controls(method, variant, table)

    def _dense_row(self, variant: Variant, entry: MethodEntry) -> tuple[Method, Variant]:
        variant = replace(variant, routing=self.routings.read(DENSE, 0))
        (method,) = self._load(variant)
        _name_row(method, variant, entry, is_swept=False)
        return method, variant

    def _controls(self, method: Method, variant: Variant, table: RoutingTable) -> Iterator[tuple[Method, Variant]]:
        routing = variant.routing or RowRouting(table, "that it was trained with")
        for number in range(1, self.request.controls + 1):
            random = self.routings.control(routing, table, self.request.seed + number - 1)
            control = replace(variant, routing=RowRouting(random, ""), is_asked=False, control_of=method)
            (row,) = self._load(control)
            row.name = file_name(f"{method.name}-random-{number}")
            row.title = f"{method.title}, random {number}"
            yield row, control


def _name_row(method: Method, variant: Variant, entry: MethodEntry, *, is_swept: bool) -> None:
    """Add the setting to the name of a row, and the routing unless the user's title or the setting tells it apart."""
    if variant.setting:
        method.title = f"{without_routing(method.title)} ({vary.describe(variant.setting)})"
        method.name = file_name(method.title)
    if variant.routing is None:
        return
    has_own = isinstance(method, NetworkMethod) and method.choice.table is not None
    is_unusual = not entry.title and not is_swept and (method.routing is not None or has_own)
    if len(entry.routing) > 1 or is_unusual or not variant.is_asked:
        method.name = file_name(f"{method.name.removesuffix('-dense')}-{variant.routing.label}")
        method.title = method.title if is_swept else routed_title(method.title, method.routing)
