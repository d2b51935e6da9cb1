"""The metrics of each dataset's protocol, their column labels, and the column that sorts a table."""

from collections import Counter
from collections.abc import Collection, Sequence

from oasis.data.cards import DatasetCard
from oasis.report.board.cells import Column
from oasis.score import registry
from oasis.score.registry import Metric

FULL_REFERENCE = (
    "psnr@y",
    "ssim@y",
    "lpips@alex",
    "dists@pyiqa-every10",
    "ewarp_excess@dis-full-occ-x1000",
    "dover@fused",
)
NO_REFERENCE = (
    "musiq@pyiqa-every10",
    "clipiqa@dove-every10",
    "niqe@pyiqa-every10",
    "dover@fused",
    "ewarp@dis-output-full-occ-x1000",
    "sharpness@laplacian",
)
"""No-reference metrics. Sharpness needs no weights and balances the warping error, which rewards blur."""
ON_DOVE_INPUT = ("psnr@pyiqa", "ssim@pyiqa", *FULL_REFERENCE[2:4], "clipiqa@dove-every10", *FULL_REFERENCE[4:])
NO_REFERENCE_LABELS = {
    "musiq": "MUSIQ",
    "clipiqa": "CLIP-IQA",
    "niqe": "NIQE",
    "fastervqa": "FasterVQA",
    "dover": "DOVER",
    "ewarp": "Warping error",
    "sharpness": "Sharpness",
}
"""Labels of the main columns for datasets without ground truth, by metric family. A protocol's label comes first."""
WON_BY_BLUR = ("ewarp", "flicker")
"""Metric families that reward blur."""
_NEVER_LEADING = (*WON_BY_BLUR, "clipiqa")
"""Families that never sort a table. Rounding pixels by one or two levels can reverse the order by CLIP-IQA."""
_VARIANTS = {
    **dict.fromkeys(("psnr@rgb", "psnr@pyiqa", "ssim@rgb", "clipiqa@pyiqa"), "RGB"),
    **dict.fromkeys(("psnr@y", "ssim@y"), "Y"),
    "ssim@pyiqa": "full-range Y",
}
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


def _has_dove_protocol(card: DatasetCard) -> bool:
    return card.protocol_classic.get("profile") == "dove"


def describe_protocol(card: DatasetCard, names: Collection[str]) -> str:
    """Return a caption's sentence on how PSNR and SSIM were computed, and whether that is the dataset's protocol."""
    used = [name for name in names if family(name) in ("psnr", "ssim")]
    if not used or card.task == "built-in":
        return ""
    usual = dataset_metrics(card)[:2]
    if _has_dove_protocol(card):
        if set(usual).issuperset(used):
            return f"Scored with DOVE's protocol: PSNR on RGB, SSIM on luma, no border crop ({', '.join(used)})"
        return f"Scored with {', '.join(used)}; papers on this input use DOVE's protocol (--metrics dove)"
    if card.task == "own" or set(usual).issuperset(used):
        return f"Protocol: {', '.join(used)}"
    return f"Protocol: {', '.join(used)}; the usual protocol of this dataset is {', '.join(usual)}"


def family(name: str) -> str:
    """Return the part of a metric's name before "@"."""
    return name.partition("@")[0]


def metric_label(metric: Metric) -> str:
    """Return the common name of a metric. Only the papers' protocols with RAFT are called E*warp."""
    return metric.label or NO_REFERENCE_LABELS.get(family(metric.name), metric.name)


def reported_decimals(metric: Metric) -> int:
    """Return the number of decimals that papers report for a metric."""
    return _DECIMALS.get(family(metric.name), metric.digits)


def metric_columns(names: Collection[str], card: DatasetCard | None) -> list[Column]:
    """Return a column per metric, main ones first; the main variant of a family is that of the dataset's protocol."""
    preferred = [*(dataset_metrics(card) if card else ()), *registry.PROFILES["leaderboard"].measures]
    by_use = sorted(names, key=lambda name: (preferred.index(name) if name in preferred else len(preferred), name))
    present = [registry.find(name) for name in by_use]
    has_gt = any(metric.needs_gt for metric in present)
    builtin = [metric for metric in present if not registry.find_custom(metric.name)]
    main = _full_reference_columns(builtin) if has_gt else _no_reference_columns(builtin)
    others = [registry.find(name) for name in sorted(names) if name not in {column.key for column in main}]
    return main + [Column(metric.name, metric.name, metric.better, main=not main, measure=metric) for metric in others]


def _full_reference_columns(present: Sequence[Metric]) -> list[Column]:
    first_by_position = {metric.place: metric for metric in reversed(present) if metric.place}
    main = [first_by_position[position] for position in sorted(first_by_position)]
    main += [metric for metric in present if metric.name.startswith("clipiqa@dove")][:1]
    return [_main_column(metric) for metric in main]


def _no_reference_columns(present: Sequence[Metric]) -> list[Column]:
    first_by_label = {metric_label(metric): metric for metric in reversed(present)}
    main = [metric for name in NO_REFERENCE_LABELS for metric in first_by_label.values() if family(metric.name) == name]
    return [_main_column(metric) for metric in main]


def _main_column(metric: Metric) -> Column:
    """Return the column of a metric, whose name includes the colour space where protocols differ in it."""
    label = metric_label(metric)
    variant = _VARIANTS.get(registry.split_name(metric.name).base)
    return Column(f"{label} ({variant})" if variant else label, metric.name, metric.better, measure=metric)


def sort_column(columns: Sequence[Column], counts: Counter[str]) -> Column | None:
    """Return the first main column that may sort a table among those with the most values (`counts`, by key)."""
    filled = [column for column in columns if column.main and counts[column.key]]
    eligible = [column for column in filled if family(column.key) not in _NEVER_LEADING]
    return max(eligible, key=lambda column: counts[column.key], default=None)
