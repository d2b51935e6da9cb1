"""What an experiment says about its tables and figures. None of it needs a method to run again."""

import re
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, replace
from itertools import accumulate

from oasis.benchmark.leaderboard.cells import OF_METHODS, PSNR_TO_DENSE
from oasis.benchmark.options import nested
from oasis.core import options
from oasis.core.options import Kind, check_options, option
from oasis.errors import UserError
from oasis.score import registry

_USUAL = ("main", "costs", "ablation")
LABEL = options.matching(r"[A-Za-z0-9_:./+-]*", "a LaTeX label of letters, digits and _:./+-, such as tab:main")


def _metric(word: str) -> str:
    (_,) = registry.parse_names(options.TEXT.convert(word))
    return word.lower()


def _columns(value: object) -> tuple[str, ...]:
    cells = [[part.strip().lower() for part in name.split("/")] for name in options.NAMES.convert(value)]
    for parts in cells:
        scores = [part if part == PSNR_TO_DENSE else _metric(part) for part in parts if part not in OF_METHODS]
        if 0 < len(scores) < len(parts):
            raise UserError(f"{'/'.join(parts)} puts a score and a cost into one cell; give each a column")
    return tuple(dict.fromkeys(map("/".join, cells)))


def _latex(text: object) -> str:
    """Reject what would swallow the rest of a caption."""
    unescaped = re.sub(r"(?s)\\.", "", options.TEXT.convert(text))
    depths = [0, *accumulate({"{": 1, "}": -1}.get(char, 0) for char in unescaped)]
    if min(depths) < 0 or depths[-1] or unescaped.count("$") % 2 or "%" in unescaped or unescaped.endswith("\\"):
        raise UserError(rf"{text!s:.60} must close each {{ and $, and write % as \%")
    return str(text)


@dataclass(frozen=True, kw_only=True)
class _Checked:
    def __post_init__(self) -> None:
        check_options(self)


@dataclass(frozen=True, kw_only=True)
class TableStyle(_Checked):
    """The layout of a table.

    Attributes:
        caption: The first sentence of its caption, as plain text.
        latex_caption: That sentence in LaTeX, for the .tex files.
        label: Its LaTeX label.
        methods: The titles of its methods, in their order.
        methods_as: Whether they are "rows" or "columns".
        datasets: Its datasets, in their order.
        columns: Its metrics and costs, in their order. Those with "/" between them share a cell.
    """

    caption: str = option(options.TEXT, "")
    latex_caption: str = option(Kind("a string of LaTeX", _latex), "")
    label: str = option(LABEL, "")
    methods: tuple[str, ...] = option(options.TEXTS, ())
    methods_as: str = option(options.one_of("rows", "columns"), "")
    datasets: tuple[str, ...] = option(options.TEXTS, ())
    columns: tuple[str, ...] = option(Kind("a list of metrics and costs, such as [params, psnr/ssim]", _columns), ())


def _others(styles: Mapping[str, TableStyle]) -> dict[str, TableStyle]:
    for name, style in dict(styles).items():
        if not re.fullmatch("[a-z0-9-]{1,40}", name) or name in _USUAL or not isinstance(style, TableStyle):
            raise UserError(f"{name!r} must be a new name of small letters, digits and hyphens, with a table's keys")
    return dict(styles)


_OTHERS = Kind("a mapping of names to further tables with the keys of `main`", _others, each=TableStyle)


@dataclass(frozen=True, kw_only=True)
class Tables(_Checked):
    """The tables of a paper. All but the ablation have the methods of the main one, unless they name their own."""

    main: TableStyle = option(nested(TableStyle), TableStyle())
    costs: TableStyle = option(nested(TableStyle), TableStyle())
    ablation: TableStyle = option(nested(TableStyle), TableStyle())
    others: Mapping[str, TableStyle] = option(_OTHERS, {})

    @property
    def by_name(self) -> dict[str, TableStyle]:
        """Each table by its name."""
        return {"main": self.main, "costs": self.costs, "ablation": self.ablation, **self.others}

    @classmethod
    def of(cls, by_name: Mapping[str, TableStyle]) -> "Tables":
        """Return the tables that have these styles."""
        usual = {name: by_name[name] for name in _USUAL}
        return cls(**usual, others={name: style for name, style in by_name.items() if name not in usual})

    def showing(self, titles: Iterable[str]) -> "Tables":
        """Return the tables with some more methods in the main one, if that has a choice of methods."""
        methods = tuple(dict.fromkeys([*self.main.methods, *titles])) if self.main.methods else ()
        return replace(self, main=replace(self.main, methods=methods))


@dataclass(frozen=True, kw_only=True)
class Teaser(_Checked):
    """The plot of a metric on a dataset against a cost; by default, of the first table and the metric that sorts it."""

    dataset: str = option(options.TEXT, "")
    metric: str = option(Kind("one metric", _metric), "")
    cost: str = option(options.one_of("runtime", "flops"), "runtime")


@dataclass(frozen=True, kw_only=True)
class Figures(_Checked):
    """The figures of a paper.

    Attributes:
        methods: The titles of their methods; by default those of the main table.
        teaser: The plot of quality against cost.
        comparison: The regions of the crops, as CLIP[:FRAME[:X,Y,WxH]]; by default one for each dataset.
        temporal: The regions whose middle rows give the temporal profiles; by default around the crops.
    """

    methods: tuple[str, ...] = option(options.TEXTS, ())
    teaser: Teaser = option(nested(Teaser), Teaser())
    comparison: tuple[str, ...] = option(options.TEXTS, ())
    temporal: tuple[str, ...] = option(options.TEXTS, ())
