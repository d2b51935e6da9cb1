"""Warping error, E*_warp: the difference between a frame and the next one, warped back by the optical flow."""

import functools
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from typing import Literal, NamedTuple

import torch
from jaxtyping import Bool, Float, Float64, Real
from torch import Tensor
from torch.nn import functional

from oasis.score.metrics import flow, sharing
from oasis.score.metrics.batch import row_strips
from oasis.score.metrics.meter import Frame, FramePair, PairScore, Pairwise, Setting, Unavailable, known
from oasis.score.registry import split_frames


class VisibleMotion(NamedTuple):
    """The flow from a frame to the next, and the mask of points that are occluded in the next."""

    flow: Float[Tensor, "h w 2"]
    hidden: Bool[Tensor, "h w"]


@dataclass(frozen=True, kw_only=True)
class Protocol:
    """The source of the flow, and whether the rest is as in EvalCrafter: at half size, padded, summed over channels."""

    by: Literal["raft", "raft-things", "raft-exact", "dis", "true"]
    of: Literal["output", "reference"] = "reference"
    evalcrafter: bool = False

    def image(self, frame: Frame) -> Float[Tensor, "1 3 h w"]:
        """Return the image that is warped and scored, RGB in [0, 1]."""
        return halve_and_pad(frame.tensor) if self.evalcrafter else frame.tensor

    def error(self, previous: Frame, later: Frame, motion: VisibleMotion) -> Float64[Tensor, ""]:
        """Return the warping error of a pair, not multiplied by 1000."""
        if self.evalcrafter:
            return 3 * warping_error(self.image(previous), self.image(later), motion)
        return warping_error(previous.pixels.permute(0, 3, 1, 2), later.pixels.permute(0, 3, 1, 2), motion) / 255**2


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


def _warp_strips(
    image: Real[Tensor, "1 c h w"], flow_map: Float[Tensor, "h w 2"]
) -> Iterator[tuple[slice, Float64[Tensor, "c rows w"]]]:
    """Yield an image sampled bilinearly along a flow, with repeated borders, in strips, each with its rows."""
    source = image.double()
    height, width, _ = flow_map.shape
    x, y = (torch.arange(side, dtype=torch.float64, device=image.device) - (side - 1) / 2 for side in (width, height))
    for rows in row_strips(height, width, image.device):
        grid = flow_map[rows].to(torch.float64, copy=True)
        grid[..., 0].add_(x).mul_(2 / max(width - 1, 1))
        grid[..., 1].add_(y[rows, None]).mul_(2 / max(height - 1, 1))
        yield rows, functional.grid_sample(source, grid[None], padding_mode="border", align_corners=True)[0]


def occlusion_mask(forward: Float[Tensor, "h w 2"], backward: Float[Tensor, "h w 2"]) -> Bool[Tensor, "h w"]:
    """Return the points at which forward and backward flow disagree, and those at motion boundaries.

    Lai et al. 2018 after Ruder et al. 2016; the thresholds of phoenix104104/fast_blind_video_consistency@bce0c7e.
    """
    hidden = []
    for rows, returned in _warp_strips(backward.permute(2, 0, 1)[None], forward):
        with_next_row = forward[rows.start : rows.stop + 1].permute(2, 0, 1).contiguous().double()
        ahead = with_next_row[:, : returned.shape[1]]
        length = _squared_length(ahead)
        unmatched = _squared_length(ahead + returned) > 0.01 * (_squared_length(returned) + length) + 0.5
        gradient = functional.pad(_squared_length(ahead.diff(dim=2)), (0, 1))
        gradient[: with_next_row.shape[1] - 1] += _squared_length(with_next_row.diff(dim=1))
        hidden.append(unmatched | (gradient > 0.01 * length + 0.002))
    return torch.cat(hidden)


def _squared_length(vectors: Float64[Tensor, "c h w"]) -> Float64[Tensor, "h w"]:
    total = vectors[0].square()
    for component in vectors[1:]:
        total.addcmul_(component, component)
    return total


def warping_error(
    previous: Real[Tensor, "1 3 h w"], later: Real[Tensor, "1 3 h w"], motion: VisibleMotion
) -> Float64[Tensor, ""]:
    """Return the mean squared difference per channel of `later`, warped, and `previous` where it is not hidden.

    0 if everything is hidden, as in phoenix104104/fast_blind_video_consistency@bce0c7e.
    """
    sums = [
        _squared_length(warped.sub_(previous[0, :, rows])).masked_fill_(motion.hidden[rows], 0).sum()
        for rows, warped in _warp_strips(later, motion.flow)
    ]
    return torch.stack(sums).sum() / (later.shape[1] * (~motion.hidden).sum()).clamp_(min=1)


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
    def error(number: int, before: FramePair, now: FramePair) -> Tensor | str:
        motion = follow(number, before, now)
        # A pair without a common point scores 0 in the published code, which here would count as perfect.
        if protocol.by == "true" and motion.hidden.all():
            return "every pixel is occluded in the next frame"
        return 1000 * protocol.error(before.output, now.output, motion)

    def excess(number: int, before: FramePair, now: FramePair) -> Tensor | str:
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
    return lambda number, before, now: VisibleMotion(
        *(torch.tensor(part, device=setting.device) for part in true_flow(number - 1))
    )


def _estimated_motion(protocol: Protocol, setting: Setting) -> Callable[[int, FramePair, FramePair], VisibleMotion]:
    if protocol.by != "dis":
        weights = flow.TORCHVISION if protocol.by == "raft" else flow.THINGS
        sees = RANGE_DIVIDED_TWICE if protocol.by == "raft-exact" else (-1.0, 1.0)
        raft = flow.Raft(network=flow.load_raft(weights, setting.device), sees=sees, device=setting.device)

    def estimate(first: Frame, second: Frame) -> VisibleMotion:
        if protocol.by == "dis":
            dis = flow.dis_estimator()
            flows = flow.dis_flow(first.grey, second.grey, dis), flow.dis_flow(second.grey, first.grey, dis)
            forward, backward = (torch.from_numpy(one).to(setting.device) for one in flows)
        else:
            forward, backward = raft(protocol.image(first), protocol.image(second), both_ways=True)
        return VisibleMotion(forward, occlusion_mask(forward, backward))

    def follow(number: int, before: FramePair, now: FramePair) -> VisibleMotion:
        if protocol.of == "output":
            return estimate(before.output, now.output)
        first, second = known(before.reference), known(now.reference)
        return sharing.once(f"motion {protocol}", (first, second), lambda: estimate(first, second))

    return follow
