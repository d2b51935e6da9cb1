"""The metrics of each dataset's protocol, their column labels, and the column that sorts a table."""

import math
from collections import Counter
from collections.abc import Collection, Sequence

from oasis.benchmark.leaderboard.cells import COSTS, Column
from oasis.data.cards.dataset import DatasetCard
from oasis.score import registry
from oasis.score.registry import Metric

FULL_REFERENCE = (
    "psnr@y",
    "ssim@y",
    "lpips@alex",
    "dists@pyiqa",
    "ewarp_excess@dis-full-occ-x1000",
    "dover@fused",
)
NO_REFERENCE = (
    "musiq@pyiqa",
    "clipiqa@dove",
    "niqe@pyiqa",
    "dover@fused",
    "ewarp@dis-output-full-occ-x1000",
    "sharpness@laplacian",
)
"""No-reference metrics. Sharpness needs no weights and balances the warping error, which rewards blur."""
ON_DOVE_INPUT = ("psnr@pyiqa", "ssim@pyiqa", *FULL_REFERENCE[2:4], "clipiqa@dove", *FULL_REFERENCE[4:])
WON_BY_BLUR = ("ewarp", "flicker")
"""Metric families that reward blur."""
_NEVER_LEADING = (*WON_BY_BLUR, "clipiqa")
"""Families that never sort a table. Rounding pixels by one or two levels can reverse the order by CLIP-IQA."""
FOLDED = {"zero": "is the mean of the clips' absolute values", "one": "is 1 plus the clips' mean distance from 1"}
"""What the mean of a metric with an ideal value is; see `Metric.folded`."""
_FAMILIES = list(dict.fromkeys(name.partition("@")[0] for name in registry.METRICS))
_DECIMALS = {"psnr": 2, "musiq": 2, "niqe": 2, "brisque": 2, "vmaf": 2, "ewarp": 2, "ewarp_excess": 2, "sharpness": 1}


def dataset_metrics(card: DatasetCard) -> tuple[str, ...]:
    """Return the metrics of a dataset's table, with the colour space and border crop that its card specifies."""
    if not card.has_gt:
        return NO_REFERENCE
    if _has_dove_protocol(card):
        return ON_DOVE_INPUT
    colours = "rgb" if card.protocol_classic.get("psnr", "").startswith("RGB") else "y"
    border = card.protocol_classic.get("crop_border", "0").partition(" ")[0]
    protocol = f"{colours}-crop{border}" if border.isdecimal() and int(border) else colours
    return (f"psnr@{protocol}", f"ssim@{protocol}", *FULL_REFERENCE[2:])


def metrics_named(word: str, card: DatasetCard | None) -> tuple[str, ...]:
    """Return what a word means on a dataset, wherever it is typed: on a published one, psnr is that of its papers."""
    names = registry.parse_names(word)
    protocol = dataset_metrics(card) if card and card.task != "own" else ()
    return tuple(name for name in protocol if family(name) == word) or names


def _has_dove_protocol(card: DatasetCard) -> bool:
    return card.protocol_classic.get("profile") == "dove"


def describe_protocol(card: DatasetCard, names: Collection[str]) -> str:
    """Return a sentence if PSNR or SSIM were not computed as the papers on a dataset compute them."""
    used = [name for name in names if family(name) in ("psnr", "ssim")]
    usual = dataset_metrics(card)[:2]
    if card.task in ("built-in", "own") or set(usual).issuperset(used):
        return ""
    option = "dove" if _has_dove_protocol(card) else ",".join(usual)
    titles = " and ".join(registry.find(name).title for name in usual)
    return f"Papers on this dataset report {titles} (--metrics {option})"


def family(name: str) -> str:
    """Return the part of a metric's name before "@"."""
    return name.partition("@")[0]


def reported_decimals(metric: Metric) -> int:
    """Return the number of decimals that papers report for a metric."""
    return _DECIMALS.get(family(metric.name), metric.digits)


def metric_columns(names: Collection[str], card: DatasetCard | None = None) -> list[Column]:
    """Return a column for every metric, in the order of papers. The protocol of a dataset's card precedes others."""
    usual = dataset_metrics(card) if card else ()
    ordered = sorted(names, key=lambda name: (position(name), name not in usual, "@own" in name, name))
    metrics = [registry.find(name) for name in ordered]
    counts = Counter(metric.title for metric in metrics)
    columns = []
    for metric in metrics:
        title = metric.title
        if counts[title] > 1:  # custom metrics with one name, or protocols without a variant
            title += f" [{metric.name.partition('@')[2]}]"
        better = "lower" if metric.better in FOLDED else metric.better
        columns.append(Column(title, metric.name, better, measure=metric, brief=FOLDED.get(metric.better, "")))
    return columns


def position(key: str) -> int:
    """Return the position of a column among those of other families. Custom metrics follow ours, and costs are last."""
    order = [*_FAMILIES, "", *COSTS]
    return order.index(family(key) if family(key) in order else "")


def sort_column(columns: Sequence[Column], counts: Counter[str]) -> Column | None:
    """Return the column that sorts a table: of those with the most values (`counts`, by key), the first by `place`."""
    eligible = [column for column in columns if counts[column.key] and family(column.key) not in _NEVER_LEADING]

    def priority(column: Column) -> tuple[int, float]:
        return -counts[column.key], registry.find(column.key).place or math.inf

    return min(eligible, key=priority, default=None)
