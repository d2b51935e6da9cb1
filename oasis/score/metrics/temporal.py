"""Temporal consistency metrics (tOF, tLP, flicker), and sharpness to interpret them."""

from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

import numpy as np
from jaxtyping import Bool, UInt8
from numpy import ndarray
from scipy import ndimage

from oasis.score.metrics import flow, perceptual
from oasis.score.metrics.meter import Frame, FramePair, Framewise, PairScore, Pairwise, Setting, known, scored_region

STATIC_CHANGE = 2
MIN_STATIC_SHARE = 0.001
"""The share of static pixels that a pair needs to count."""


def make(names: Sequence[str], setting: Setting) -> Framewise | Pairwise:
    """Return the meter of `tof@...`, `tlp@...` and `flicker@...`, or of `sharpness@laplacian` alone.

    Raises `weights.MissingWeights` without those of RAFT or LPIPS, ValueError for clips that are too short.
    """
    if names[0].startswith("sharpness"):
        return Framewise(dict.fromkeys(names, sharpness), setting)
    return Pairwise({name: _SCORES[name](name, setting) for name in names}, setting)


def sharpness(output: Frame, reference: Frame | None) -> float:
    """Return the variance of OpenCV's Laplacian (3x3, four neighbours) of grey, 0..255."""
    return float(ndimage.laplace(output.grey, output=np.float64, mode="mirror").var())


def static_pixels(previous: UInt8[ndarray, "h w 3"], later: UInt8[ndarray, "h w 3"]) -> Bool[ndarray, "h w"]:
    """Return the static pixels: they and their 8 neighbours change by at most STATIC_CHANGE in every channel."""
    is_static = np.all(_absolute_change(previous, later) <= STATIC_CHANGE, axis=-1)
    return ndimage.binary_erosion(is_static, np.ones((3, 3)), border_value=1)


def _flicker_of_static_pixels(name: str, setting: Setting) -> PairScore:
    """Return the score of `flicker@static`: mean change of the output, 0..255, where the reference is static."""
    max_share = 0.0

    def score(number: int, before: FramePair, now: FramePair) -> float | str:
        nonlocal max_share
        is_static = static_pixels(known(before.reference).rgb, known(now.reference).rgb)
        max_share = max(max_share, share := float(is_static.mean()))
        if share < MIN_STATIC_SHARE:
            return (
                f"at most {max_share:.3%} of the reference's pixels are static, but {MIN_STATIC_SHARE:.1%} are needed"
            )
        return float(_absolute_change(before.output.rgb, now.output.rgb)[is_static].mean())

    return score


def _absolute_change(previous: UInt8[ndarray, "h w 3"], later: UInt8[ndarray, "h w 3"]) -> UInt8[ndarray, "h w 3"]:
    return np.maximum(previous, later) - np.minimum(previous, later)


def _flicker_of_vbench(name: str, setting: Setting) -> PairScore:
    return lambda number, before, now: (255 - float(_absolute_change(before.output.rgb, now.output.rgb).mean())) / 255


def _compare_changes(change: Callable[[Frame, Frame], Any], score: Callable[[Any, Any], float]) -> PairScore:
    """Return a score that compares the output's frame-to-frame change with the reference's."""
    return lambda number, before, now: score(
        change(before.output, now.output), change(known(before.reference), known(now.reference))
    )


def _farneback_difference(name: str, setting: Setting) -> PairScore:
    inside = scored_region(name, setting)
    return _compare_changes(
        lambda previous, later: flow.farneback_flow(previous.grey, later.grey),
        lambda ours, theirs: float(np.linalg.norm((ours - theirs).astype(np.float64), axis=-1)[inside].mean()),
    )


def _raft_difference(name: str, setting: Setting) -> PairScore:
    # The official code never calls eval(), so its batch norms use the statistics of the current input.
    network = flow.load_raft(flow.TORCHVISION, setting.device).train()
    estimate = flow.Raft(network=network, updates=12, sees=(0, 1), device=setting.device)
    return _compare_changes(
        lambda previous, later: estimate(later.tensor, previous.tensor),
        lambda ours, theirs: 10 * float(np.abs(ours - theirs).mean(dtype=np.float64)),
    )


def _lpips_change(name: str, setting: Setting, factor: int) -> PairScore:
    rows, columns = scored_region(name, setting)
    lpips = perceptual.lpips_network("alex", setting.device)
    return _compare_changes(
        lambda previous, later: float(lpips(*(frame.tensor[..., rows, columns] for frame in (previous, later)))),
        lambda ours, theirs: factor * abs(ours - theirs),
    )


_SCORES: dict[str, Callable[[str, Setting], PairScore]] = {
    "tof@tecogan": _farneback_difference,
    "tof@farneback": _farneback_difference,
    "tof@stablevsr": _raft_difference,
    "tlp@tecogan": partial(_lpips_change, factor=100),
    "tlp@stablevsr": partial(_lpips_change, factor=1000),
    "flicker@static": _flicker_of_static_pixels,
    "flicker@vbench": _flicker_of_vbench,
}
