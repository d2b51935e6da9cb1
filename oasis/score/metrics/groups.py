"""Create the meters for metrics given by their protocol names (`oasis.score.registry`)."""

import functools
import importlib
from collections.abc import Callable, Iterable, Sequence
from pathlib import Path
from typing import NamedTuple

import numpy as np
import torch
from jaxtyping import UInt8
from numpy import ndarray
from PIL import Image

from oasis.core.runs import allocator
from oasis.data import weights
from oasis.data.video.source import frame_arrays
from oasis.score import failed_checks, passed_checks, registry
from oasis.score.metrics.meter import Meter, NoScore, Setting, Unavailable, measure_clip
from oasis.score.registry import Example


class MeterGroup(NamedTuple):
    """Metrics that are computed together, and their meter."""

    names: tuple[str, ...]
    meter: Meter


def make_meters(names: Sequence[str], setting: Setting) -> tuple[list[MeterGroup], dict[str, Exception]]:
    """Return the meters for a clip, and the errors of the metrics that cannot run.

    `Unavailable` and `weights.MissingWeights` mean that something is missing on this machine; ValueError means that the
    metric does not apply to the clip.
    """
    groups: dict[str, list[str]] = {}
    errors: dict[str, Exception] = {}
    for name in names:
        metric = registry.find(name)
        is_skipped = any(weights.weights_state(weight) == "missing" for weight in metric.weights)  # its meter says so
        if min(setting.height, setting.width) < (min_side := metric.smallest) and not is_skipped:
            errors[name] = NoScore(
                f"{setting.clip}: frames of {setting.width}x{setting.height} pixels are too small for {name}, "
                f"which needs {min_side} on each side"
            )
        elif failure := failed_checks.reason(name) or _failure_on_gpu(name, setting.device):
            errors[name] = failed_checks.FailedCheck(failure)
        else:
            groups.setdefault(_group_key(name), []).append(name)
    allocator.release_freed_memory()  # of the alignment check and of the previous clip
    meters = [group for members in groups.values() for group in _make_together(members, setting, errors)]
    return meters, errors


def _failure_on_gpu(name: str, device: str) -> str | None:
    """Return why a metric must not run on this GPU, which first repeats the self-checks of its weights."""
    if not device.startswith("cuda"):
        return None
    needed = set(registry.find(name).weights)
    checked = (metric for metric in registry.METRICS.values() if metric.example and needed.issuperset(metric.weights))
    return next(filter(None, (_check_on_gpu(metric.name, device) for metric in checked)), None)


@functools.cache
def _check_on_gpu(name: str, device: str) -> str | None:
    metric, gpu = registry.find(name), torch.cuda.get_device_name(device)
    assert metric.example is not None
    path = passed_checks.input_path(metric.example)
    if passed_checks.has_passed(metric, gpu) or (path and not path.is_file()):
        return None
    try:
        value = measure_example([name], path, device)[name]
    except (Unavailable, weights.MissingWeights, ValueError, ImportError, RuntimeError):
        return None  # scoring meets the same error, and explains it
    if mismatch := describe_mismatch(name, metric.example, value):
        return f"its self-check failed on {gpu}: {mismatch}; pass --device cpu"
    passed_checks.record(metric, gpu)
    return None


def _make_together(names: list[str], setting: Setting, errors: dict[str, Exception]) -> list[MeterGroup]:
    """Return one meter for all metrics or, if that fails, one per metric. Errors are recorded in `errors`."""
    try:
        meter = maker_of(names[0])(names, setting)
    except (Unavailable, weights.MissingWeights, ValueError, ImportError, RuntimeError) as error:  # also of packages
        if len(names) > 1:
            return [group for name in names for group in _make_together([name], setting, errors)]
        errors[names[0]] = error
        return []
    return [MeterGroup(tuple(names), meter)]


def module_of(name: str) -> str:
    """Return the name of the module that computes a metric."""
    return f"oasis.score.metrics.{registry.find(name).module or name.partition('@')[0]}"


def maker_of(name: str) -> Callable[[Sequence[str], Setting], Meter]:
    """Return the function that creates the meter of a metric."""
    return importlib.import_module(module_of(name)).make


def _group_key(name: str) -> str:
    """Return the key of metrics that are computed together: their family, or the flow by which frames are warped.

    Other metrics get their own meter, because a failing meter fails all of its metrics: VIF is NaN on some frames, and
    flicker knows only at the end of a clip whether any pixels were static.
    """
    family, _, protocol = name.partition("@")
    if family in ("ewarp", "ewarp_excess"):
        return f"ewarp@{protocol}"
    return family if family in ("dover", "boundary", "colour", "seams") else name


Pixels = UInt8[ndarray, "h w 3"]


def example_frames() -> tuple[Pixels, Pixels]:
    """Return an output and its reference, RGB, 128x96: every fourth pixel of a pattern as a block, and the pattern."""
    y, x = np.mgrid[:96, :128]
    reference = np.stack([(x - 64) ** 2 + (y - 48) ** 2 >> 4, x + 2 * y, (x ^ y) * 2], axis=-1).astype(np.uint8)
    return reference[::4, ::4].repeat(4, axis=0).repeat(4, axis=1), reference


def measure_example(names: Sequence[str], path: Path | None, device: str = "cpu") -> dict[str, float]:
    """Return the values of protocols of one metric for the file `path`, or for `example_frames` if that is None."""
    if path is None:
        clips: list[Iterable[Pixels]] = [[frame] for frame in example_frames()]
    else:
        clips = [[np.array(Image.open(path).convert("RGB"))] if path.suffix == ".bmp" else frame_arrays(path)]
    # The clip's name seeds DOVER's sampling.
    results = measure_clip(maker_of(names[0]), names, *clips, clip="example", device=device)
    return {name: result.value for name, result in results.items()}


def describe_mismatch(name: str, example: Example, measured: float) -> str | None:
    """Return how a value differs from that of the official code, or None if it is within the tolerance."""
    if abs(measured - example.value) <= example.within:
        return None
    return (
        f"{name} gives {measured:.4f} on this machine (torch {torch.__version__}) where the official code gives "
        f"{example.value:.4f} ({example.source})"
    )
