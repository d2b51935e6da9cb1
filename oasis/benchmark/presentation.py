"""What an experiment says about its tables and figures. None of it needs a method to run again."""

from dataclasses import dataclass

from oasis.benchmark import options
from oasis.benchmark.options import Kind, check_options, nested, option
from oasis.score import registry

LABEL = options.matching(r"[A-Za-z0-9_:./+-]*", "a LaTeX label of letters, digits and _:./+-, such as tab:main")


def _metric(word: str) -> str:
    (_,) = registry.parse_names(options.TEXT.convert(word))
    return word.lower()


@dataclass(frozen=True, kw_only=True)
class _Checked:
    def __post_init__(self) -> None:
        check_options(self)


@dataclass(frozen=True, kw_only=True)
class TableStyle(_Checked):
    """A table's first sentence, its LaTeX label, and the titles of its methods in their order."""

    caption: str = option(options.TEXT, "")
    label: str = option(LABEL, "")
    methods: tuple[str, ...] = option(options.TEXTS, ())


@dataclass(frozen=True, kw_only=True)
class Tables(_Checked):
    """The tables of a paper. That of the costs has the methods of the main one, unless it names its own."""

    main: TableStyle = option(nested(TableStyle), TableStyle())
    costs: TableStyle = option(nested(TableStyle), TableStyle())
    ablation: TableStyle = option(nested(TableStyle), TableStyle())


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
