"""Restore degraded frames from their remaining content, their good neighbours and the network's estimate."""

import warnings
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

import numpy as np
import torch
import torch.nn.functional as F
from einops import rearrange
from jaxtyping import Float, Float32
from numpy import ndarray
from torch import Tensor

from oasis.data.opencv import OpenCVMissing
from oasis.data.video import pixels
from oasis.data.video.tensors import frames_to_tensor, from_network, to_network
from oasis.data.video.upright import Pixels
from oasis.data.video.warp import sample_along_flow
from oasis.extras.repair.detection import COLOURLESS, DAMAGED, MISSING, REPEATED, RUINED
from oasis.extras.repair.quality import LUMA_WEIGHTS
from oasis.model.feather import run_in_tiles
from oasis.model.oasis import Oasis
from oasis.score.metrics.flow import OPENCV_SIDE, dis_flow
from oasis.upscaling.defaults import cheapest_tiling

Frame = Float[Tensor, "1 3 h w"]
"""A frame in [-1, 1]."""
_NOISE = 4 / 127.5  # typical codec noise between otherwise identical frames
_USUAL_RATIO = 2.0
"""Default ratio of the squared difference between two predictions to the squared error of their mean."""


class Guess(NamedTuple):
    """A prediction of a bad frame: the mean of two estimates from good frames.

    `doubt` is the local mean squared difference between the two estimates, and `error` is the expected local mean
    squared error of `frame`.
    """

    frame: Frame
    doubt: Float[Tensor, "1 1 h w"]
    error: Float[Tensor, "1 1 h w"]

    @classmethod
    def from_two(cls, one: Frame, other: Frame) -> "Guess":
        """Average two estimates, deriving the error from their difference with `_USUAL_RATIO`."""
        doubt = _local_mean_square(one - other)
        return cls((one + other) / 2, doubt, doubt / _USUAL_RATIO)


@torch.no_grad()
def restore_frames(
    model: Oasis, frames: Sequence[Pixels], defects: Mapping[int, str], indices: Sequence[int] | None = None
) -> list[Pixels]:
    """Restore the bad frames in a stretch of video. `defects` maps their indices in `frames` to their defects.

    If `indices` is given, only those frames are returned; other defects still count as bad, at almost no cost.

    Partly ruined and repeated frames are rebuilt from their intact parts and from motion-compensated interpolation of
    the good frames on both sides; colourless frames take only their colour from it. Other bad frames still show motion
    and coarse structure: the network estimates them from half resolution, and detail is warped onto that estimate from
    good frames. At the ends of a scene, frames with no usable content are extrapolated from the adjacent good frames.
    """
    indices = list(defects) if indices is None else indices
    stretch = _Stretch(
        clip=[to_network(frames_to_tensor(frame)[None]) for frame in frames],
        good=[index for index in range(len(frames)) if index not in defects],
    )
    blurred = []
    for index, defect in defects.items():
        if (restored := stretch.from_neighbours(index, defect)) is not None:
            stretch.clip[index] = restored
        elif index in indices:
            blurred.append(index)
    if blurred:
        # Start one good frame before the bad ones, so that they get latent frames of their own.
        start = max(min(indices) - 1, 0) if max(indices) + 1 < len(frames) else 0
        for index, estimate in zip(blurred, stretch.estimates(model, blurred, start), strict=True):
            stretch.clip[index] = stretch.with_details(index, estimate)
    dtype = torch.uint8 if frames[0].dtype == np.uint8 else torch.uint16
    levels = (from_network(stretch.clip[index], dtype) for index in indices)
    return [rearrange(frame, "1 c h w -> h w c").contiguous().numpy() for frame in levels]


@dataclass(kw_only=True)
class _Stretch:
    """The working state of a restoration: the frames, the indices of the good ones, and the interpolations."""

    clip: list[Frame]
    good: list[int]
    interpolated: dict[int, Guess] = field(default_factory=dict)
    _errors: dict[tuple[int, int], Float[Tensor, "1 1 h w"] | None] = field(default_factory=dict)

    def from_neighbours(self, index: int, defect: str) -> Frame | None:
        """Reconstruct a bad frame from good frames alone; return None if it needs the network."""
        sides = _nearest_good_frames(self.good, index)
        if not sides:
            return None
        if len(sides) == 2 and sides[0] < index < sides[1]:
            return self._between(index, defect, *sides)
        return self._at_an_end(index, defect)

    def _between(self, index: int, defect: str, before: int, after: int) -> Frame | None:
        frame = self.clip[index]
        guess = self.interpolated[index] = self._measured_interpolation(index, before, after)
        if defect == COLOURLESS:
            return _with_colours_of(frame, guess.frame)
        if defect in (RUINED, DAMAGED):
            return _replace_where_better(frame, guess, in_parts=True)
        if defect in (REPEATED, MISSING) or _is_copy(frame, self.clip[before], self.clip[after]):
            return guess.frame
        return None

    def _measured_interpolation(self, index: int, before: int, after: int) -> Guess:
        """Interpolate a frame, calibrating the error by interpolating the adjacent good frames the same way."""
        guess = _interpolate(self.clip, before, after, index)
        if (before, after) not in self._errors:
            self._errors[before, after] = _interpolation_error(self.clip, self.good, before, after)
        if (error := self._errors[before, after]) is None:
            return guess
        distance = min(index - before, after - index)  # the error was measured at distance 1
        return guess._replace(error=distance * (guess.doubt * error).sqrt())

    def _at_an_end(self, index: int, defect: str) -> Frame | None:
        frame = self.clip[index]
        guess = _extrapolate(self.clip, self.good, index)
        if defect == COLOURLESS:
            return _with_colours_of(frame, guess.frame)
        if defect == MISSING or _shows_other_content(frame, guess.frame):
            return guess.frame
        if defect in (RUINED, DAMAGED):
            return _replace_where_better(frame, guess, in_parts=True)
        return None

    def estimates(self, model: Oasis, indices: Sequence[int], start: int) -> Sequence[Frame]:
        """Return the network's estimates of the frames at `indices`, given all frames from `start` on."""
        certain = [_certain_parts(self.clip[index], self.interpolated.get(index)) for index in indices]
        context = torch.stack(self.clip[start:], dim=2)
        offsets = [index - start for index in indices]
        return _network_estimate(model, context, offsets, torch.stack(certain, dim=2)).unbind(2)

    def with_details(self, index: int, estimate: Frame) -> Frame:
        """Add detail to an estimated frame by warping the two nearest good frames onto it."""
        neighbours = [self.clip[side] for side in _nearest_good_frames(self.good, index)]
        if len(neighbours) < 2:
            return estimate
        guess = Guess.from_two(*(_warp(neighbour, _optical_flow(estimate, neighbour)) for neighbour in neighbours))
        if index in self.interpolated:
            guess = _combine(guess, self.interpolated[index])
        return _replace_where_better(estimate, guess, in_parts=False)


def _with_colours_of(frame: Frame, other: Frame) -> Frame:
    """Combine the luma of `frame` with the chroma of `other`."""
    light = torch.einsum("bchw,c->bhw", frame - other, torch.from_numpy(LUMA_WEIGHTS))
    return other + light[:, None]


def _nearest_good_frames(good: Sequence[int], index: int) -> list[int]:
    """Return the nearest good frames: one on each side if possible, otherwise up to two on one side."""
    before, after = [other for other in good if other < index], [other for other in good if other > index]
    return [before[-1], after[0]] if before and after else (before[-2:] or after[:2])


def _is_copy(frame: Frame, before: Frame, after: Frame) -> bool:
    """Return whether a frame repeats the previous one."""
    return bool((frame - before).abs().mean() < 0.1 * (after - before).abs().mean())


def _certain_parts(frame: Frame, guess: Guess | None) -> Frame:
    """Return the guess, with NaN where its doubt exceeds the noise or it disagrees with the frame."""
    if guess is None:
        return torch.full_like(frame, torch.nan)
    away = _local_mean(frame - guess.frame).abs().amax(dim=1, keepdim=True)
    return guess.frame.masked_fill((away > 3 * _NOISE) | (guess.doubt > _NOISE**2), torch.nan)


def _network_estimate(
    model: Oasis, clip: Float[Tensor, "1 3 t h w"], indices: list[int], certain: Float[Tensor, "1 3 n h w"]
) -> Float[Tensor, "1 3 n h w"]:
    """Estimate frames with the network at the input resolution, skipping tiles where `certain` has no NaN."""

    def estimate_tile(tile: Float[Tensor, "1 3 s h w"]) -> list[Float[Tensor, "1 3 n h w"]]:
        context, guesses = tile.split([clip.shape[2], len(indices)], dim=2)
        if not guesses.isnan().any():
            return [guesses]
        size = tile.shape[3:]
        half = _resize(context[0].transpose(0, 1), (-(-size[0] // 2), -(-size[1] // 2)))
        larger = model(half.transpose(0, 1)[None].to(model.device, model.dtype))[0, :, indices]
        return [_resize(larger.transpose(0, 1).float().cpu(), size).transpose(0, 1)[None]]

    choose_tiling = model.tiling if model.device.type == "cuda" else cheapest_tiling
    tiling = choose_tiling(-(-clip.shape[3] // 2), -(-clip.shape[4] // 2))
    size = (2 * tiling.height, 2 * tiling.width)
    overlap = 2 * tiling.overlap
    return run_in_tiles(estimate_tile, torch.cat([clip, certain], dim=2), size, overlap, 1, frames=len(indices))


def _resize(frames: Float[Tensor, "t 3 y x"], size: tuple[int, ...]) -> Float[Tensor, "t 3 h w"]:
    return F.interpolate(frames, size=tuple(size), mode="bicubic", antialias=True).clamp(-1, 1)


def _combine(guess: Guess, measured: Guess) -> Guess:
    """Average two guesses, weighted by inverse error.

    Only `measured` has a measured error. The part of their difference that it does not explain is attributed to
    `guess`.
    """
    unexplained = _unexplained(_local_mean_square(guess.frame - measured.frame), measured)
    ratio = (unexplained / guess.doubt.mean().clamp(min=1e-9)).clamp(min=1 / (2 * _USUAL_RATIO))
    error = guess.doubt * ratio
    total = (error + measured.error).clamp(min=1e-9)
    mean = guess.frame + error / total * (measured.frame - guess.frame)
    return Guess(mean, guess.doubt, error * measured.error / total)


def _replace_where_better(frame: Frame, guess: Guess, *, in_parts: bool) -> Frame:
    """Blend a frame with a guess, weighted by inverse error.

    The frame's error is the part of their difference that the guess's error does not explain. It is estimated locally
    with `in_parts`, and globally otherwise.
    """
    difference = _local_mean_square(frame - guess.frame)
    error = (difference - guess.error).clamp(min=0) if in_parts else _unexplained(difference, guess)
    share = error / (error + guess.error).clamp(min=1e-9)
    return frame + _local_mean(share) * (guess.frame - frame)


def _unexplained(difference: Float[Tensor, "1 1 h w"], guess: Guess) -> Float[Tensor, ""]:
    """Return the mean difference from a guess that its error does not explain, at least a tenth of the total."""
    return (difference - guess.error).mean().clamp(min=difference.mean() / 10)


def _interpolation_error(
    clip: Sequence[Frame], good: Sequence[int], before: int, after: int
) -> Float[Tensor, "1 1 h w"] | None:
    """Estimate the interpolation error between two good frames, as `Guess.error` squared per unit of doubt.

    Each of the two frames is itself interpolated from the other and its outer neighbour. Returns None if neither outer
    neighbour is good.
    """
    trials = [
        (_interpolate(clip, first, last, known), clip[known])
        for known, first, last in ((before, before - 1, after), (after, before, after + 1))
        if {first, last} <= set(good)
    ]
    if not trials:
        return None
    doubt = torch.stack([trial.doubt for trial, _ in trials]).mean()
    error = torch.stack([_local_mean_square(trial.frame - gt) for trial, gt in trials]).mean(dim=0)
    return error.mean() / doubt.clamp(min=1e-9) * _local_mean(_local_mean(error))


def _interpolate(clip: Sequence[Frame], first: int, last: int, index: int) -> Guess:
    """Interpolate the frame at `index` by warping the frames `first` and `last` to it and averaging them.

    Flow is estimated in both directions; each pixel uses the direction for which the warped frames agree better.
    """
    before, after = clip[first], clip[last]
    share = (index - first) / (last - first)
    forward, back = _optical_flow(before, after), _optical_flow(after, before)
    one = _warp(before, -share * forward), _warp(after, (1 - share) * forward)
    other = _warp(before, share * back), _warp(after, (share - 1) * back)
    is_worse = _local_mean_square(one[0] - one[1]) > _local_mean_square(other[0] - other[1])
    return Guess.from_two(*(torch.lerp(*pair, _local_mean(is_worse.float())) for pair in zip(one, other, strict=True)))


def _extrapolate(clip: Sequence[Frame], good: Sequence[int], index: int) -> Guess:
    """Extrapolate the motion of the nearest good frame, for a frame with good frames on one side only.

    The nearest frame is copied instead if copying was more accurate one frame earlier, or if there are too few good
    frames to tell.
    """
    near, *others = sorted(good, key=lambda other: abs(other - index))
    frame = clip[near]
    distance = abs(index - near)
    unknown = torch.full_like(frame[:, :1], _NOISE**2)
    if len(others) < 2:
        return Guess(frame, unknown, unknown)
    far, farther = others[:2]
    errors = [_local_mean_square(clip[near] - guess) for guess in (_move_on(clip, far, farther, near), clip[far])]
    if errors[0].mean() < errors[1].mean():
        return Guess(_move_on(clip, near, far, index), unknown, distance * errors[0] + unknown)
    return Guess(frame, unknown, distance * errors[1] + unknown)


def _move_on(clip: Sequence[Frame], near: int, far: int, index: int) -> Frame:
    """Extrapolate frame `near` to `index`, using the motion from `far` to `near`."""
    return _warp(clip[near], abs(index - near) / abs(near - far) * _optical_flow(clip[near], clip[far]))


def _shows_other_content(frame: Frame, guess: Frame) -> bool:
    """Return whether a frame differs from a guess even at low resolution, so that its content is useless."""
    difference = F.avg_pool2d(frame - guess, 8, ceil_mode=True, count_include_pad=False)
    return float(difference.abs().mean()) > 3 * _NOISE


def _local_mean_square(difference: Frame) -> Float[Tensor, "1 1 h w"]:
    """Return the mean square around every pixel."""
    return _local_mean(difference.square()).mean(dim=1, keepdim=True)


def _local_mean(values: Float[Tensor, "1 c h w"]) -> Float[Tensor, "1 c h w"]:
    """Return weighted means over the 13 x 13 pixels around every pixel."""
    for _ in range(2):
        values = F.avg_pool2d(values, 7, stride=1, padding=3, count_include_pad=False)
    return values


def _warp(frame: Frame, flow: Float32[ndarray, "h w 2"]) -> Frame:
    return sample_along_flow(frame, torch.from_numpy(flow)[None], "bicubic")


def _optical_flow(first: Frame, second: Frame) -> Float32[ndarray, "h w 2"]:
    """Return the optical flow between two frames; it is zero without OpenCV and for tiny frames."""
    height, width = first.shape[2:]
    if min(height, width) >= OPENCV_SIDE:
        try:
            images = (rearrange(from_network(frame), "1 c h w -> h w c").numpy() for frame in (first, second))
            return dis_flow(*map(pixels.rgb_to_grey, images))
        except OpenCVMissing as error:
            warnings.warn(f"{error}; degraded frames are restored without motion compensation until then", stacklevel=1)
    return np.zeros((height, width, 2), np.float32)
