"""Warping error, E*_warp: the difference between a frame and the next one, warped back by the optical flow."""

import functools
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from typing import Literal, NamedTuple

import numpy as np
import torch
from einops import rearrange
from jaxtyping import Bool, Float, Float32, Real
from numpy import ndarray
from torch import Tensor
from torch.nn import functional

from oasis.score.metrics import flow, sharing
from oasis.score.metrics.meter import Frame, FramePair, PairScore, Pairwise, Setting, Unavailable, known
from oasis.score.registry import split_frames


class VisibleMotion(NamedTuple):
    """The flow from a frame to the next, and the mask of points that are occluded in the next."""

    flow: Float32[ndarray, "h w 2"]
    hidden: Bool[ndarray, "h w"]


@dataclass(frozen=True, kw_only=True)
class Protocol:
    """The source of the flow, and whether the rest is as in EvalCrafter: at half size, padded, summed over channels."""

    by: Literal["raft", "raft-things", "raft-exact", "dis", "true"]
    of: Literal["output", "reference"] = "reference"
    evalcrafter: bool = False

    def image(self, frame: Frame) -> Float[Tensor, "1 3 h w"]:
        """Return the image that is warped and scored, RGB in [0, 1]."""
        return halve_and_pad(frame.tensor) if self.evalcrafter else frame.tensor

    def error(self, previous: Frame, later: Frame, motion: VisibleMotion) -> float:
        """Return the warping error of a pair, not multiplied by 1000."""
        if self.evalcrafter:
            return 3 * warping_error(self.image(previous), self.image(later), motion)
        return warping_error(_as_batch(previous.rgb), _as_batch(later.rgb), motion) / 255**2


PROTOCOLS = {
    "lai-full-occ-x1000": Protocol(by="raft"),
    "lai-output-full-occ-x1000": Protocol(by="raft", of="output"),
    "dove-half-occ-x1000": Protocol(by="raft", of="output", evalcrafter=True),
    "dove-exact-half-occ-x1000": Protocol(by="raft-exact", of="output", evalcrafter=True),
    "dove-released-half-occ-x1000": Protocol(by="raft-things", of="output", evalcrafter=True),
    "dis-full-occ-x1000": Protocol(by="dis"),
    "dis-output-full-occ-x1000": Protocol(by="dis", of="output"),
    "true-flow-x1000": Protocol(by="true"),
}
RANGE_DIVIDED_TWICE = (-1.0, 2 / 255 - 1)
"""The range that RAFT gets for [0, 1] from a script that divides by 255 twice."""
STRIP_PIXELS = 80_000
"""Pixels that are warped at a time, so that temporary arrays stay in the CPU's cache."""


def _as_batch(image: Real[ndarray, "h w c"]) -> Real[Tensor, "1 c h w"]:
    return rearrange(torch.from_numpy(image), "h w c -> 1 c h w")


def _warp_strips(
    image: Real[Tensor, "1 c h w"], flow_map: Float[ndarray, "h w 2"]
) -> Iterator[tuple[slice, Float[ndarray, "c rows w"]]]:
    """Yield the result of `warp` in strips, each with its rows."""
    height, width = flow_map.shape[:2]
    step = max(1, STRIP_PIXELS // width)
    for top in range(0, height, step):
        rows = slice(top, top + step)
        grid = flow_map[rows].astype(np.float64)
        x, y = grid[..., 0], grid[..., 1]
        y += np.arange(height, dtype=np.float64)[rows, None]
        first, last = np.nan_to_num([y.min(), y.max() + 1]).clip(0, height - 1).astype(int)
        x += np.arange(width) - (width - 1) / 2  # to [-1, 1], in place
        x *= 2 / max(width - 1, 1)
        y -= (first + last) / 2
        y *= 2 / max(last - first, 1)
        source = image[:, :, first : last + 1].double()
        warped = functional.grid_sample(source, torch.from_numpy(grid)[None], padding_mode="border", align_corners=True)
        yield rows, warped[0].numpy()


def occlusion_mask(forward: Float[ndarray, "h w 2"], backward: Float[ndarray, "h w 2"]) -> Bool[ndarray, "h w"]:
    """Return the points at which forward and backward flow disagree, and those at motion boundaries.

    Lai et al. 2018 after Ruder et al. 2016; the thresholds of phoenix104104/fast_blind_video_consistency@bce0c7e.
    """
    hidden = np.empty(forward.shape[:2], dtype=bool)
    for rows, returned in _warp_strips(_as_batch(backward), forward):
        with_next_row = rearrange(forward[rows.start : rows.stop + 1], "h w c -> c h w").astype(np.float64, order="C")
        ahead = with_next_row[:, : returned.shape[1]]
        length = _squared_length(ahead)
        unmatched = _squared_length(ahead + returned) > 0.01 * (_squared_length(returned) + length) + 0.5
        gradient = np.zeros_like(length)
        gradient[:, :-1] = _squared_length(np.diff(ahead, axis=2))
        gradient[: with_next_row.shape[1] - 1] += _squared_length(np.diff(with_next_row, axis=1))
        hidden[rows] = unmatched | (gradient > 0.01 * length + 0.002)
    return hidden


def _squared_length(vectors: Float[ndarray, "c h w"]) -> Float[ndarray, "h w"]:
    return np.einsum("chw,chw->hw", vectors, vectors)


def warping_error(previous: Real[Tensor, "1 3 h w"], later: Real[Tensor, "1 3 h w"], motion: VisibleMotion) -> float:
    """Return the mean squared difference per channel of `later`, warped, and `previous` where it is not hidden.

    0 if everything is hidden, as in phoenix104104/fast_blind_video_consistency@bce0c7e.
    """
    visible = ~motion.hidden
    total = 0.0
    for rows, warped in _warp_strips(later, motion.flow):
        warped -= previous[0, :, rows].numpy()
        total += _squared_length(warped)[visible[rows]].sum()
    return float(total / max(1, later.shape[1] * int(np.count_nonzero(visible))))


def halve_and_pad(image: Float[Tensor, "1 3 h w"]) -> Float[Tensor, "1 3 y x"]:
    """Halve the image by means of 2x2 pixels, without an odd last row or column, and pad it to multiples of 8."""
    return flow.pad_to_eight(functional.interpolate(image, scale_factor=0.5, mode="bilinear", align_corners=False))


def make(names: Sequence[str], setting: Setting) -> Pairwise:
    """Return the meter of `ewarp@...` and `ewarp_excess@...`.

    Raises `weights.MissingWeights` without RAFT's, `Unavailable` without the exact flow, ValueError for too short
    clips.
    """
    scores: dict[str, PairScore] = {}
    stems = {name: split_frames(name)[0] for name in names}
    for key in {stem.partition("@")[2] for stem in stems.values()}:
        scores |= _make_scores(PROTOCOLS[key], key, setting)
    return Pairwise({name: scores[stem] for name, stem in stems.items()}, setting)


def _make_scores(protocol: Protocol, key: str, setting: Setting) -> dict[str, PairScore]:
    find_motion = _exact_motion(setting) if protocol.by == "true" else _estimated_motion(protocol, setting)
    follow = functools.lru_cache(maxsize=1)(find_motion)

    @functools.lru_cache(maxsize=1)
    def error(number: int, before: FramePair, now: FramePair) -> float | str:
        motion = follow(number, before, now)
        # A pair without a common point scores 0 in the published code, which here would count as perfect.
        if protocol.by == "true" and motion.hidden.all():
            return "every pixel is occluded in the next frame"
        return 1000 * protocol.error(before.output, now.output, motion)

    def excess(number: int, before: FramePair, now: FramePair) -> float | str:
        of_output = error(number, before, now)
        if isinstance(of_output, str):
            return of_output
        frames = known(before.reference), known(now.reference)
        of_reference = functools.partial(protocol.error, *frames, follow(number, before, now))
        if protocol.of == "output":
            return of_output - 1000 * of_reference()
        return of_output - 1000 * sharing.once(f"error {protocol}", frames, of_reference)

    return {f"ewarp@{key}": error, f"ewarp_excess@{key}": excess}


def _exact_motion(setting: Setting) -> Callable[[int, FramePair, FramePair], VisibleMotion]:
    true_flow = setting.true_flow
    if true_flow is None:
        raise Unavailable(f"{setting.clip}: the exact optical flow is known only for the built-in clips")
    return lambda number, before, now: VisibleMotion(*true_flow(number - 1))


def _estimated_motion(protocol: Protocol, setting: Setting) -> Callable[[int, FramePair, FramePair], VisibleMotion]:
    if protocol.by != "dis":
        weights = flow.TORCHVISION if protocol.by == "raft" else flow.THINGS
        sees = RANGE_DIVIDED_TWICE if protocol.by == "raft-exact" else (-1.0, 1.0)
        raft = flow.Raft(network=flow.load_raft(weights, setting.device), sees=sees, device=setting.device)

    def estimate(first: Frame, second: Frame) -> VisibleMotion:
        if protocol.by == "dis":
            dis = flow.dis_estimator()
            forward, backward = flow.dis_flow(first.grey, second.grey, dis), flow.dis_flow(second.grey, first.grey, dis)
        else:
            images = protocol.image(first), protocol.image(second)
            forward, backward = raft(*images), raft(*reversed(images))
        return VisibleMotion(forward, occlusion_mask(forward, backward))

    def follow(number: int, before: FramePair, now: FramePair) -> VisibleMotion:
        if protocol.of == "output":
            return estimate(before.output, now.output)
        first, second = known(before.reference), known(now.reference)
        return sharing.once(f"motion {protocol}", (first, second), lambda: estimate(first, second))

    return follow
