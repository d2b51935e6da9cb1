"""Temporal consistency metrics (tOF, tLP, flicker), and sharpness to interpret them."""

from collections.abc import Callable, Sequence
from functools import lru_cache, partial
from typing import Any

import numpy as np
from jaxtyping import Bool, UInt8
from numpy import ndarray
from scipy import ndimage

from oasis.score.metrics import flow, lpips_features, sharing
from oasis.score.metrics.meter import Frame, FramePair, Framewise, PairScore, Pairwise, Setting, known, scored_region

STATIC_CHANGE = 2
MIN_STATIC_SHARE = 0.001
"""The share of static pixels that a pair needs to count."""
Change = Callable[[Frame, Frame], Any]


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
    red, green, blue = np.moveaxis(_absolute_change(previous, later) <= STATIC_CHANGE, -1, 0)
    is_static = np.pad(red & green & blue, 1, constant_values=True)
    is_static = is_static[:-2] & is_static[1:-1] & is_static[2:]
    return is_static[:, :-2] & is_static[:, 1:-1] & is_static[:, 2:]


def _flicker_of_static_pixels(name: str, setting: Setting) -> PairScore:
    """Return the score of `flicker@static`: mean change of the output, 0..255, where the reference is static."""
    max_share = 0.0

    def score(number: int, before: FramePair, now: FramePair) -> float | str:
        nonlocal max_share
        first, second = known(before.reference), known(now.reference)
        is_static = sharing.once(name, (first, second), lambda: static_pixels(first.rgb, second.rgb))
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


def _compare_changes(name: str, make_change: Callable[[], Change], score: Callable[[Any, Any], float]) -> PairScore:
    """Return a score that compares the output's frame-to-frame change with the reference's."""
    of_output, of_reference = make_change(), make_change()

    def compare(number: int, before: FramePair, now: FramePair) -> float:
        frames = known(before.reference), known(now.reference)
        return score(of_output(before.output, now.output), sharing.once(name, frames, lambda: of_reference(*frames)))

    return compare


def _farneback_difference(name: str, setting: Setting) -> PairScore:
    inside = scored_region(name, setting)

    def change(previous: Frame, later: Frame) -> ndarray:
        return flow.farneback_flow(previous.grey, later.grey)[inside]

    def distance(ours: ndarray, theirs: ndarray) -> float:
        squares = np.square(ours - theirs, dtype=np.float64)
        return float(np.sqrt(squares[..., 0] + squares[..., 1]).mean())

    return _compare_changes(name, lambda: change, distance)


def _raft_difference(name: str, setting: Setting) -> PairScore:
    # The official code never calls eval(), so its batch norms use the statistics of the current input.
    network = flow.load_raft(flow.TORCHVISION, setting.device).train()
    estimate = flow.Raft(network=network, updates=12, sees=(0, 1), device=setting.device)

    def change(previous: Frame, later: Frame) -> ndarray:
        return estimate(later.tensor, previous.tensor)

    return _compare_changes(
        name, lambda: change, lambda ours, theirs: 10 * float(np.abs(ours - theirs).mean(dtype=np.float64))
    )


def _lpips_change(name: str, setting: Setting, factor: int) -> PairScore:
    inside = scored_region(name, setting)
    lpips = lpips_features.load("alex", setting.device)

    def make_change() -> Change:
        features = lru_cache(maxsize=1)(lambda frame: list(lpips.features(frame.rgb[inside])))  # for the next pair
        return lambda previous, later: lpips.distance(features(previous), features(later))

    return _compare_changes(name, make_change, lambda ours, theirs: factor * abs(ours - theirs))


_SCORES: dict[str, Callable[[str, Setting], PairScore]] = {
    "tof@tecogan": _farneback_difference,
    "tof@farneback": _farneback_difference,
    "tof@stablevsr": _raft_difference,
    "tlp@tecogan": partial(_lpips_change, factor=100),
    "tlp@stablevsr": partial(_lpips_change, factor=1000),
    "flicker@static": _flicker_of_static_pixels,
    "flicker@vbench": _flicker_of_vbench,
}
