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

from oasis import video
from oasis.data.opencv import OpenCVMissing
from oasis.extras.repair.find import COLOURLESS, DAMAGED, MISSING, REPEATED, RUINED
from oasis.extras.repair.quality import LUMA_WEIGHTS
from oasis.model.feather import run_in_tiles
from oasis.model.oasis import Oasis
from oasis.score.metrics.flow import OPENCV_SIDE, dis_flow
from oasis.score.metrics.warping import sample_along_flow
from oasis.upscale.choice import cheapest_tiling
from oasis.video import pixels
from oasis.video.source import Pixels

Picture = Float[Tensor, "1 3 h w"]
"""A frame in [-1, 1]."""
_NOISE = 4 / 127.5  # by which a codec's frames differ where nothing else does
_USUAL_RATIO = 2.0
"""The squared difference of two images of a frame over the squared error of their mean, where it is not measured."""


class Guess(NamedTuple):
    """What a bad frame may look like, made in two ways from good ones.

    `doubt`: by how much these two differ around every pixel, `error`: by how much their mean, `picture`, is probably
    wrong there; both are mean squares.
    """

    picture: Picture
    doubt: Float[Tensor, "1 1 h w"]
    error: Float[Tensor, "1 1 h w"]

    @classmethod
    def from_two(cls, one: Picture, other: Picture) -> "Guess":
        """Return the mean of two images, whose error is taken to be the usual one for their difference."""
        doubt = _local_mean_square(one - other)
        return cls((one + other) / 2, doubt, doubt / _USUAL_RATIO)


@torch.no_grad()
def restore_frames(
    model: Oasis, frames: Sequence[Pixels], defects: Mapping[int, str], places: Sequence[int] | None = None
) -> list[Pixels]:
    """Return the bad frames of a stretch of video anew; keys of `defects` are their places in it, values what is wrong.

    With `places` only those of them: the others are known to be bad, and cost next to nothing.

    Frames that are ruined in parts, or only repeat the one before, are made of what is left of them and of good frames
    on both sides, interpolated along the motion; those without colours take only these. The others still show motion
    and coarse structure: the network estimates them at half the video's size, and details come from good frames that
    are
    moved onto this estimate. At the ends of a scene, frames that show nothing of it continue the motion of the good
    ones beside them.
    """
    places = list(defects) if places is None else places
    stretch = _Stretch(
        clip=[video.to_network(video.frames_to_tensor(frame)[None]) for frame in frames],
        good=[place for place in range(len(frames)) if place not in defects],
    )
    blurred = []
    for place, defect in defects.items():
        if (picture := stretch.from_neighbours(place, defect)) is not None:
            stretch.clip[place] = picture
        elif place in places:
            blurred.append(place)
    if blurred:
        # One good frame before the bad ones: these then fill latent frames of their own.
        start = max(min(places) - 1, 0) if max(places) + 1 < len(frames) else 0
        for place, estimate in zip(blurred, stretch.estimates(model, blurred, start), strict=True):
            stretch.clip[place] = stretch.with_details(place, estimate)
    dtype = torch.uint8 if frames[0].dtype == np.uint8 else torch.uint16
    levels = (video.from_network(stretch.clip[place], dtype) for place in places)
    return [rearrange(each, "1 c h w -> h w c").contiguous().numpy() for each in levels]


@dataclass(kw_only=True)
class _Stretch:
    """Frames of a scene while the bad ones are replaced, the places of the good ones, and what was interpolated."""

    clip: list[Picture]
    good: list[int]
    interpolated: dict[int, Guess] = field(default_factory=dict)
    _errors: dict[tuple[int, int], Float[Tensor, "1 1 h w"] | None] = field(default_factory=dict)

    def from_neighbours(self, place: int, defect: str) -> Picture | None:
        """Return a bad frame as good ones alone can make it; None if the network must estimate it."""
        sides = _nearest_good_frames(self.good, place)
        if not sides:
            return None
        if len(sides) == 2 and sides[0] < place < sides[1]:
            return self._between(place, defect, *sides)
        return self._at_an_end(place, defect)

    def _between(self, place: int, defect: str, before: int, after: int) -> Picture | None:
        picture = self.clip[place]
        guess = self.interpolated[place] = self._measured_interpolation(place, before, after)
        if defect == COLOURLESS:
            return _with_colours_of(picture, guess.picture)
        if defect in (RUINED, DAMAGED):
            return _replace_where_better(picture, guess, in_parts=True)
        if defect in (REPEATED, MISSING) or _is_copy(picture, self.clip[before], self.clip[after]):
            return guess.picture
        return None

    def _measured_interpolation(self, place: int, before: int, after: int) -> Guess:
        """Return the interpolation of a frame, with the error that the same way makes on good frames beside it."""
        guess = _interpolate(self.clip, before, after, place)
        if (before, after) not in self._errors:
            self._errors[before, after] = _interpolation_error(self.clip, self.good, before, after)
        if (error := self._errors[before, after]) is None:
            return guess
        distance = min(place - before, after - place)  # it was 1 where the error was measured
        return guess._replace(error=distance * (guess.doubt * error).sqrt())

    def _at_an_end(self, place: int, defect: str) -> Picture | None:
        picture = self.clip[place]
        guess = _extrapolate(self.clip, self.good, place)
        if defect == COLOURLESS:
            return _with_colours_of(picture, guess.picture)
        if defect == MISSING or _shows_another_picture(picture, guess.picture):
            return guess.picture
        if defect in (RUINED, DAMAGED):
            return _replace_where_better(picture, guess, in_parts=True)
        return None

    def estimates(self, model: Oasis, places: Sequence[int], start: int) -> Sequence[Picture]:
        """Return the network's estimates of the frames at some places; it sees all from `start` on."""
        certain = [_certain_parts(self.clip[place], self.interpolated.get(place)) for place in places]
        seen = torch.stack(self.clip[start:], dim=2)
        shown_places = [place - start for place in places]
        return _network_estimate(model, seen, shown_places, torch.stack(certain, dim=2)).unbind(2)

    def with_details(self, place: int, estimate: Picture) -> Picture:
        """Return the estimate of a frame with the details of the two nearest good ones, which are moved onto it."""
        neighbours = [self.clip[side] for side in _nearest_good_frames(self.good, place)]
        if len(neighbours) < 2:
            return estimate
        guess = Guess.from_two(*(_warp(neighbour, _optical_flow(estimate, neighbour)) for neighbour in neighbours))
        if place in self.interpolated:
            guess = _combine(guess, self.interpolated[place])
        return _replace_where_better(estimate, guess, in_parts=False)


def _with_colours_of(picture: Picture, other: Picture) -> Picture:
    """Return the light of an image in the colours of another."""
    light = torch.einsum("bchw,c->bhw", picture - other, torch.from_numpy(LUMA_WEIGHTS))
    return other + light[:, None]


def _nearest_good_frames(good: Sequence[int], place: int) -> list[int]:
    """Return the good frames nearest to a place: one on each side, or two on one side if there is no other."""
    before, after = [each for each in good if each < place], [each for each in good if each > place]
    return [before[-1], after[0]] if before and after else (before[-2:] or after[:2])


def _is_copy(picture: Picture, before: Picture, after: Picture) -> bool:
    """Return whether an image only shows the one before again."""
    return bool((picture - before).abs().mean() < 0.1 * (after - before).abs().mean())


def _certain_parts(picture: Picture, guess: Guess | None) -> Picture:
    """Return a guess, NaN where it is in doubt by more than noise, or the image shows something else."""
    if guess is None:
        return torch.full_like(picture, torch.nan)
    away = _local_mean(picture - guess.picture).abs().amax(dim=1, keepdim=True)
    return guess.picture.masked_fill((away > 3 * _NOISE) | (guess.doubt > _NOISE**2), torch.nan)


def _network_estimate(
    model: Oasis, clip: Float[Tensor, "1 3 t h w"], places: list[int], certain: Float[Tensor, "1 3 n h w"]
) -> Float[Tensor, "1 3 n h w"]:
    """Return the network's estimate of some frames at the video's own size, except in tiles where all is certain."""

    def estimate_tile(tile: Float[Tensor, "1 3 s h w"]) -> list[Float[Tensor, "1 3 n h w"]]:
        seen, guesses = tile.split([clip.shape[2], len(places)], dim=2)
        if not guesses.isnan().any():
            return [guesses]
        size = tile.shape[3:]
        half = _resize(seen[0].transpose(0, 1), (-(-size[0] // 2), -(-size[1] // 2)))
        larger = model(half.transpose(0, 1)[None].to(model.device, model.dtype))[0, :, places]
        return [_resize(larger.transpose(0, 1).float().cpu(), size).transpose(0, 1)[None]]

    choose_tiling = model.tiling if model.device.type == "cuda" else cheapest_tiling
    tiling = choose_tiling(-(-clip.shape[3] // 2), -(-clip.shape[4] // 2))
    size = (2 * tiling.height, 2 * tiling.width)
    overlap = 2 * tiling.overlap
    return run_in_tiles(estimate_tile, torch.cat([clip, certain], dim=2), size, overlap, 1, frames=len(places))


def _resize(frames: Float[Tensor, "t 3 y x"], size: tuple[int, ...]) -> Float[Tensor, "t 3 h w"]:
    return F.interpolate(frames, size=tuple(size), mode="bicubic", antialias=True).clamp(-1, 1)


def _combine(guess: Guess, measured: Guess) -> Guess:
    """Return the mean of two guesses, each counting the more the less it is wrong.

    Only one has a measured error. What that does not explain of their difference is the error of the other.
    """
    unexplained = _unexplained(_local_mean_square(guess.picture - measured.picture), measured)
    ratio = (unexplained / guess.doubt.mean().clamp(min=1e-9)).clamp(min=1 / (2 * _USUAL_RATIO))
    error = guess.doubt * ratio
    total = (error + measured.error).clamp(min=1e-9)
    picture = guess.picture + error / total * (measured.picture - guess.picture)
    return Guess(picture, guess.doubt, error * measured.error / total)


def _replace_where_better(picture: Picture, guess: Guess, *, in_parts: bool) -> Picture:
    """Mix an image with a guess, each counting the more the less it is wrong.

    The image is wrong by what the error of the guess does not explain of their difference: around every pixel, if it
    is bad in parts, else everywhere alike.
    """
    difference = _local_mean_square(picture - guess.picture)
    error = (difference - guess.error).clamp(min=0) if in_parts else _unexplained(difference, guess)
    share = error / (error + guess.error).clamp(min=1e-9)
    return picture + _local_mean(share) * (guess.picture - picture)


def _unexplained(difference: Float[Tensor, "1 1 h w"], guess: Guess) -> Float[Tensor, ""]:
    """Return how much of a difference from a guess its error leaves, all over the image; a tenth at least."""
    return (difference - guess.error).mean().clamp(min=difference.mean() / 10)


def _interpolation_error(
    clip: Sequence[Picture], good: Sequence[int], before: int, after: int
) -> Float[Tensor, "1 1 h w"] | None:
    """Return how wrong interpolations between two good frames are: `Guess.error` squared, for each unit of doubt.

    These two are interpolated themselves, each between the other and the next good frame; None if there is no such.
    """
    trials = [
        (_interpolate(clip, first, last, known), clip[known])
        for known, first, last in ((before, before - 1, after), (after, before, after + 1))
        if {first, last} <= set(good)
    ]
    if not trials:
        return None
    doubt = torch.stack([trial.doubt for trial, _ in trials]).mean()
    error = torch.stack([_local_mean_square(trial.picture - truth) for trial, truth in trials]).mean(dim=0)
    return error.mean() / doubt.clamp(min=1e-9) * _local_mean(_local_mean(error))


def _interpolate(clip: Sequence[Picture], first: int, last: int, place: int) -> Guess:
    """Return the mean of two frames, each moved towards the other as far as the place is away.

    The motion is estimated in both directions; around every pixel that one counts after which the two are more alike.
    """
    before = clip[first]
    after = clip[last]
    share = (place - first) / (last - first)
    there, back = _optical_flow(before, after), _optical_flow(after, before)
    one = _warp(before, -share * there), _warp(after, (1 - share) * there)
    other = _warp(before, share * back), _warp(after, (share - 1) * back)
    is_worse = _local_mean_square(one[0] - one[1]) > _local_mean_square(other[0] - other[1])
    return Guess.from_two(*(torch.lerp(*pair, _local_mean(is_worse.float())) for pair in zip(one, other, strict=True)))


def _extrapolate(clip: Sequence[Picture], good: Sequence[int], place: int) -> Guess:
    """Return the nearest good frame, moved on as it moved before, for a place that has good frames on one side only.

    It stays as it is if that was nearer to the ground truth one frame earlier, or if there are too few good frames to
    tell.
    """
    near, *others = sorted(good, key=lambda each: abs(each - place))
    picture = clip[near]
    distance = abs(place - near)
    unknown = torch.full_like(picture[:, :1], _NOISE**2)
    if len(others) < 2:
        return Guess(picture, unknown, unknown)
    far, farther = others[:2]
    errors = [_local_mean_square(clip[near] - guess) for guess in (_move_on(clip, far, farther, near), clip[far])]
    if errors[0].mean() < errors[1].mean():
        return Guess(_move_on(clip, near, far, place), unknown, distance * errors[0] + unknown)
    return Guess(picture, unknown, distance * errors[1] + unknown)


def _move_on(clip: Sequence[Picture], near: int, far: int, place: int) -> Picture:
    """Return the frame `near`, moved on to a place by the motion from `far` to it."""
    return _warp(clip[near], abs(place - near) / abs(near - far) * _optical_flow(clip[near], clip[far]))


def _shows_another_picture(picture: Picture, guess: Picture) -> bool:
    """Return whether an image is unlike a guess even where both are coarse: what it shows helps nobody."""
    difference = F.avg_pool2d(picture - guess, 8, ceil_mode=True, count_include_pad=False)
    return float(difference.abs().mean()) > 3 * _NOISE


def _local_mean_square(difference: Picture) -> Float[Tensor, "1 1 h w"]:
    """Return the mean square around every pixel."""
    return _local_mean(difference.square()).mean(dim=1, keepdim=True)


def _local_mean(values: Float[Tensor, "1 c h w"]) -> Float[Tensor, "1 c h w"]:
    """Return weighted means over the 13 x 13 pixels around every pixel."""
    for _ in range(2):
        values = F.avg_pool2d(values, 7, stride=1, padding=3, count_include_pad=False)
    return values


def _warp(picture: Picture, flow: Float32[ndarray, "h w 2"]) -> Picture:
    return sample_along_flow(picture, torch.from_numpy(flow)[None], "bicubic")


def _optical_flow(first: Picture, second: Picture) -> Float32[ndarray, "h w 2"]:
    """Return the way of every pixel from one image to another; without OpenCV, or in tiny images, none moves."""
    height, width = first.shape[2:]
    if min(height, width) >= OPENCV_SIDE:
        try:
            return dis_flow(
                *(
                    pixels.rgb_to_grey(rearrange(video.from_network(each), "1 c h w -> h w c").numpy())
                    for each in (first, second)
                )
            )
        except OpenCVMissing as error:
            warnings.warn(f"{error}; degraded frames are restored without motion compensation until then", stacklevel=1)
    return np.zeros((height, width, 2), np.float32)
