"""Find the value range that a user's metric expects. Metrics of common packages do not all take 0..1."""

import inspect
from collections.abc import Callable, Mapping
from typing import Any

from oasis.errors import UserError

RANGES = {"0..1": (0.0, 1.0), "-1..1": (-1.0, 1.0), "0..255": (0.0, 255.0)}
_BY_DATA_RANGE = {1.0: "0..1", 2.0: "-1..1", 255.0: "0..255"}


def parse_range(value: object, ranges: Mapping[str, tuple[float, float]] = RANGES) -> str:
    """Return a key of `ranges` for text such as ``"-1..1"`` or a pair such as ``(-1, 1)``."""
    name = next((name for name, ends in ranges.items() if value in (name, ends, list(ends))), None)
    if name is None:
        raise UserError(f"value_range is {value!r}; choose one of {', '.join(ranges)}")
    return name


def is_lpips(metric: object) -> bool:
    """Return whether a metric is LPIPS from the lpips package or from torchmetrics, or a subclass of it."""
    classes = {(kind.__module__.partition(".")[0], kind.__name__) for kind in type(metric).__mro__}
    return bool(classes & {("lpips", "LPIPS"), ("torchmetrics", "LearnedPerceptualImagePatchSimilarity")})


def expected_range(metric: Callable[..., Any]) -> tuple[str, str]:
    """Return the range in which a metric wants its frames, and the evidence ("" if it was declared or is 0..1).

    The attribute ``value_range`` declares it. Otherwise LPIPS gets -1..1, and a ``data_range`` attribute or default
    argument (torchmetrics, piq, pytorch-msssim) decides.

    Raises:
        UserError: If ``data_range`` fits none of `RANGES`.
    """
    declared = getattr(metric, "value_range", None)
    if isinstance(declared, str | tuple | list):
        return parse_range(declared), ""
    if is_lpips(metric) and not getattr(metric, "normalize", False):
        return "-1..1", "LPIPS expects that"
    width = getattr(metric, "data_range", None)
    if width is None:
        width = _default_of(metric, "data_range")
    if width is None or callable(width):
        return "0..1", ""
    name = parse_range(width) if isinstance(width, tuple | list) else _BY_DATA_RANGE.get(float(width))
    if name is None:
        raise UserError(f"the metric has data_range={width}, but frames are passed in 0..1; use data_range=1.0")
    return name, "" if name == "0..1" else f"its data_range is {width}"


def _default_of(metric: Callable[..., Any], name: str) -> Any:
    try:
        parameter = inspect.signature(getattr(metric, "forward", metric)).parameters.get(name)
    except ValueError:  # written in C
        return None
    return None if parameter is None or parameter.default is parameter.empty else parameter.default
