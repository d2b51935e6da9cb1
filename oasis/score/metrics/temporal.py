"""Temporal consistency metrics (tOF, tLP, flicker), and sharpness to interpret them."""

from collections.abc import Callable, Sequence
from functools import lru_cache, partial

import torch
from jaxtyping import Bool, Shaped
from torch import Tensor
from torch.nn import functional

from oasis.score.metrics import flow, lpips_features, sharing
from oasis.score.metrics.batch import grey
from oasis.score.metrics.meter import Frame, FramePair, Framewise, PairScore, Pairwise, Setting, known, scored_region

STATIC_CHANGE = 2
MIN_STATIC_SHARE = 0.001
"""The share of static pixels that a pair needs to count."""
Change = Callable[[Frame, Frame], Tensor]


def make(names: Sequence[str], setting: Setting) -> Framewise | Pairwise:
    """Return the meter of `tof@...`, `tlp@...` and `flicker@...`, or of `sharpness@laplacian` alone.

    Raises `weights.MissingWeights` without those of RAFT or LPIPS, ValueError for clips that are too short.
    """
    if names[0].startswith("sharpness"):
        return Framewise(dict.fromkeys(names, sharpness), setting)
    return Pairwise({name: _SCORES[name](name, setting) for name in names}, setting)


def sharpness(output: Frame, reference: Frame | None) -> Tensor:
    """Return the variance of OpenCV's Laplacian (3x3, four neighbours) of grey, 0..255."""
    levels = grey(output.rounded.pixels)
    padded = functional.pad(levels, (1, 1, 1, 1), "reflect" if min(levels.shape[1:]) > 1 else "replicate")[0]
    laplacian = padded[:-2, 1:-1] + padded[2:, 1:-1] + padded[1:-1, :-2] + padded[1:-1, 2:] - 4 * levels
    return laplacian.double().var(correction=0)


def static_pixels(previous: Frame, later: Frame) -> Bool[Tensor, "h w"]:
    """Return the static pixels: they and their 8 neighbours change by at most STATIC_CHANGE in every channel."""
    red, green, blue = (_absolute_change(previous, later) <= STATIC_CHANGE).unbind(-1)
    is_static = functional.pad(red & green & blue, (1, 1, 1, 1), value=True)
    is_static = is_static[:-2] & is_static[1:-1] & is_static[2:]
    return is_static[:, :-2] & is_static[:, 1:-1] & is_static[:, 2:]


def _flicker_of_static_pixels(name: str, setting: Setting) -> PairScore:
    """Return the score of `flicker@static`: mean change of the output, 0..255, where the reference is static."""
    max_share = 0.0

    def find_static(first: Frame, second: Frame) -> tuple[Tensor, int]:
        is_static = static_pixels(first, second)
        return is_static, int(is_static.count_nonzero())  # it decides whether the pair counts

    def score(number: int, before: FramePair, now: FramePair) -> Tensor | str:
        nonlocal max_share
        frames = known(before.reference), known(now.reference)
        is_static, count = sharing.once(name, frames, lambda: find_static(*frames))
        max_share = max(max_share, share := count / is_static.numel())
        if share < MIN_STATIC_SHARE:
            return (
                f"at most {max_share:.3%} of the reference's pixels are static, but {MIN_STATIC_SHARE:.1%} are needed"
            )
        changes = _absolute_change(before.output, now.output) * is_static[..., None]
        return changes.sum(dtype=torch.float64) / (3 * count)

    return score


def _absolute_change(previous: Frame, later: Frame) -> Shaped[Tensor, "h w 3"]:
    return (previous.pixels.maximum(later.pixels) - previous.pixels.minimum(later.pixels))[0]


def _flicker_of_vbench(name: str, setting: Setting) -> PairScore:
    return lambda number, before, now: (255 - _absolute_change(before.output, now.output).double().mean()) / 255


def _compare_changes(
    name: str, make_change: Callable[[], Change], distances: Callable[[Tensor, Tensor], Tensor]
) -> PairScore:
    """Return a score that is the mean distance between the output's frame-to-frame change and the reference's."""
    of_output, of_reference = make_change(), make_change()

    def compare(number: int, before: FramePair, now: FramePair) -> Tensor:
        frames = known(before.reference), known(now.reference)
        theirs = sharing.once(name, frames, lambda: of_reference(*frames))
        return distances(of_output(before.output, now.output), theirs).mean()

    return compare


def _farneback_difference(name: str, setting: Setting) -> PairScore:
    inside = scored_region(name, setting)

    def change(previous: Frame, later: Frame) -> Tensor:
        return torch.from_numpy(flow.farneback_flow(previous.grey, later.grey)[inside])

    return _compare_changes(
        name, lambda: change, lambda ours, theirs: torch.hypot(*(ours - theirs).double().unbind(-1))
    )


def _raft_difference(name: str, setting: Setting) -> PairScore:
    # The official code never calls eval(), so its batch norms use the statistics of the current input.
    network = flow.load_raft(flow.TORCHVISION, setting.device, training=True)
    estimate = flow.Raft(network=network, updates=12, sees=(0, 1), device=setting.device)

    def change(previous: Frame, later: Frame) -> Tensor:
        return estimate(later.tensor, previous.tensor)

    return _compare_changes(name, lambda: change, lambda ours, theirs: 10 * (ours - theirs).abs().double())


def _lpips_change(name: str, setting: Setting, factor: int) -> PairScore:
    rows, columns = scored_region(name, setting)
    lpips = lpips_features.load("alex", setting.device)

    def make_change() -> Change:
        @lru_cache(maxsize=1)  # for the next pair
        def features(frame: Frame) -> list[Tensor]:
            return list(lpips.features(frame.pixels[:, rows, columns]))

        return lambda previous, later: lpips.distance(features(previous), features(later))

    return _compare_changes(name, make_change, lambda ours, theirs: factor * (ours - theirs).abs())


_SCORES: dict[str, Callable[[str, Setting], PairScore]] = {
    "tof@tecogan": _farneback_difference,
    "tof@farneback": _farneback_difference,
    "tof@stablevsr": _raft_difference,
    "tlp@tecogan": partial(_lpips_change, factor=100),
    "tlp@stablevsr": partial(_lpips_change, factor=1000),
    "flicker@static": _flicker_of_static_pixels,
    "flicker@vbench": _flicker_of_vbench,
}
