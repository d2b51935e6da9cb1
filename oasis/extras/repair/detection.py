"""Detect degraded frames by comparison with their neighbours. Doubtful frames count as good."""

import functools
import itertools
from collections import deque
from collections.abc import Callable, Container, Iterable, Iterator, Sequence, Set
from dataclasses import dataclass, field
from pathlib import Path
from statistics import fmean
from typing import NamedTuple, TypeAlias

import numpy as np
from jaxtyping import Bool, Float32
from numpy import ndarray

from oasis.data.video import cuts, folders, pixels
from oasis.data.video.source import Source, describe_source, with_missing_images
from oasis.data.video.upright import Pixels
from oasis.extras.repair.flashes import is_flash
from oasis.extras.repair.quality import FrameQuality, measure_quality

LONGEST_DEFECT = 8
"""Maximum number of consecutive bad frames; longer stretches are considered part of the content."""
SOFT = "details are lost"
NOISY = "noise"
RUINED = "the picture is ruined"
REPEATED = "the frame before is shown again"
DAMAGED = "damaged in the file"
MISSING = "there is no such picture"
COLOURLESS = "its colours are lost"
SOFT_SHARE = 0.2
"""A soft frame has at most this fraction of its neighbours' detail energy."""
_LIGHT_SHARES = 0.6, 1.4  # brightness range of a soft frame relative to its neighbours; excludes fades and flashes
# A noisy frame exceeds its neighbours' noise energy by this factor plus this margin (60 is 3 grey levels).
_NOISE = (4.0, 60.0)
_LONGEST_RUIN = 3  # maximum number of consecutive ruined frames within a scene
# In a ruined region: the maximum difference between the neighbours, and the minimum from them, in levels.
_ALIKE, _UNLIKE = 8.0, 25.0
# Minimum ruined fraction of a frame, and its minimum ratio to the fraction that motion causes in nearby frames.
_PART, _USUAL = 0.12, 4.0
_MIN_INTACT = 0.27  # a ruined frame retains this fraction of what its neighbours share; less means a different image
_TWO_TONES = 0.7  # minimum fraction of pixels near the brightness extremes in a two-tone image
_SAME_DRAWING = 0.7  # minimum luma correlation between two versions of the same drawing
_SAME_SCENE = 0.6  # minimum fraction of similar pixels between nearby frames of the same scene
_LIGHT_LEFT = 20.0  # maximum luma difference, in levels, of a frame that lost only its colour
_SNOW = 4000.0  # noise energy of TV static, even in its flattest blocks
_SUDDEN = 0.25  # minimum ruined fraction in the first and last frames of a long ruined run
_MOVING = 0.3  # maximum fraction of a ruined region that moves in the surrounding frames
_FLAT = 12.0  # maximum contrast of a blank frame, in levels
_REPEAT_SHARE = 0.15  # maximum change in a repeated frame, as a fraction of the usual change
_JUMP = 0.4  # minimum change after a repeat, on a scale from one frame's change (0) to two frames' (1)
_LONGEST_FREEZE = 3  # maximum number of consecutive repeated frames
_COLOUR_LEFT = 0.25  # maximum colour spread of a colourless frame, relative to its neighbours
_MIN_COLOUR = 3.0  # colour spread, in levels, below which a video counts as monochrome
_FIELD_BALANCES = 0.3, 0.8  # one field is blank below the first value; both are intact above the second
_SLOWEST = 0.3  # usual change, in levels, below which a repeated frame is harmless

Neighbourhood: TypeAlias = Sequence[FrameQuality | None]
"""A window centred on one frame; entries outside the video or the scene are None."""


class _AnalysedFrame(NamedTuple):
    """The scene index and quality features of an analysed frame."""

    scene: int
    quality: FrameQuality


@dataclass(kw_only=True)
class Survey:
    """The result of one pass over a video: its degraded frames with their defects, and its scene cuts."""

    bad: dict[int, str] = field(default_factory=dict)
    cuts: list[int] = field(default_factory=list)
    broken: Container[int] = ()
    """Frames that the decoder reports as damaged; they are not used to judge other frames."""
    _interruptions: set[int] = field(default_factory=set)
    """First frames of short interruptions after which the previous scene resumes."""

    def observe(self, frames: Iterable[tuple[Pixels, bool]]) -> Iterator[tuple[Pixels, bool]]:
        """Pass (frame, starts_scene) pairs through, recording defects with a delay of a few frames."""
        length = 2 * LONGEST_DEFECT + 1
        window: deque[_AnalysedFrame | None] = deque([None] * length, maxlen=length)
        number = -1
        for number, (frame, starts_scene) in enumerate(frames):
            if starts_scene:
                self.cuts.append(number)
            quality = None if number in self.broken else measure_quality(pixels.to_8_bits(frame))
            window.append(None if quality is None else _AnalysedFrame(len(self.cuts), quality))
            self._classify_frame(window, number - LONGEST_DEFECT)
            yield frame, starts_scene
        for last_number in range(number + 1 - LONGEST_DEFECT, number + 1):
            window.append(None)
            self._classify_frame(window, last_number)
        self.cuts = self.scenes_without(self.bad, number + 1)

    def _classify_frame(self, window: Sequence[_AnalysedFrame | None], number: int) -> None:
        """Judge frame `number`, which is at the centre of the window."""
        # Flashes are left out before any test, so that none takes them, or the frames between them, for damage.
        qualities = [other.quality if other else None for other in window]
        window = [None if is_flash(qualities, index) else other for index, other in enumerate(window)]
        middle = window[LONGEST_DEFECT]
        if middle is None:
            return
        neighbourhood = [other.quality if other and other.scene == middle.scene else None for other in window]
        defect = defect_of_frame(neighbourhood)
        is_short_scene = sum(other is not None for other in neighbourhood) <= LONGEST_DEFECT
        before = _nearest_of_another_scene(middle, list(window)[:LONGEST_DEFECT][::-1])
        after = _nearest_of_another_scene(middle, list(window)[LONGEST_DEFECT:])
        if is_short_scene and before and after and _is_same_scene(before, after):
            self._interruptions.add(self.cuts[middle.scene - 1])
            defect = defect or _defect_between_scenes(middle.quality, before, after)
        if defect:
            self.bad[number] = defect

    def scenes_without(self, bad: Container[int], count: int) -> list[int]:
        """Return the cuts of a video of `count` frames, dropping scenes that consist only of bad frames.

        Such a scene is merged into the previous one, and also with the next if the same scene resumes. At the start of
        the video it is merged into the next scene.
        """
        left_out = set[int]()
        for first, stop in itertools.pairwise([0, *self.cuts, count]):
            if all(number in bad for number in range(first, stop)):
                left_out |= {first, stop} if first in self._interruptions or not first else {first}
        return [number for number in self.cuts if number not in left_out]


def _nearest_of_another_scene(frame: _AnalysedFrame, others: Iterable[_AnalysedFrame | None]) -> FrameQuality | None:
    return next((other.quality for other in others if other and other.scene != frame.scene), None)


def survey_frames(frames: Iterable[Pixels], broken: Container[int] = ()) -> Survey:
    """Analyse frames in one streaming pass. `broken` lists those that the decoder reports as damaged."""
    result = Survey(broken=broken)
    deque(result.observe(cuts.mark_scene_cuts(frames, pixels.to_8_bits)), maxlen=0)
    return result


def survey_clip(path: Path) -> tuple[Source, Survey, list[int]]:
    """Read a clip once; return its source with gaps filled, its survey, and the numbers of missing images.

    A missing image is analysed as a repeat of the previous one.
    """
    surveys: list[Survey] = []

    def observe(frames: Iterator[Pixels], broken: Container[int]) -> None:
        if path.is_dir():
            paths, _, _ = folders.frames_without_gaps(path, LONGEST_DEFECT)
            groups = zip(frames, itertools.groupby(paths), strict=True)
            frames = (frame for frame, (_, repeats) in groups for _ in repeats)
        surveys.append(survey_frames(frames, broken))

    source, missing = with_missing_images(describe_source(path, observe=observe), LONGEST_DEFECT)
    return source, surveys[0], missing


def defect_of_frame(neighbourhood: Neighbourhood) -> str:
    """Return the defect of the centre frame, or "" if it has none."""
    frame = neighbourhood[LONGEST_DEFECT]
    assert frame is not None
    distances = list(_neighbour_distances(neighbourhood))
    for back, ahead in distances:
        if defect := _defect_between(neighbourhood, back, ahead):
            return defect
    for back, ahead in distances:
        if defect := _lost_part(*_frame_and_neighbours(neighbourhood, back, ahead)):
            return defect
    return REPEATED if not _is_flat(frame) and _is_repeated(neighbourhood) else ""


def _frame_and_neighbours(
    neighbourhood: Neighbourhood, back: int, ahead: int
) -> tuple[FrameQuality, FrameQuality, FrameQuality]:
    """Return the centre frame and the frames at distances `back` and `ahead`, which must exist."""
    frame, before, after = (neighbourhood[LONGEST_DEFECT + offset] for offset in (0, -back, ahead))
    assert frame is not None and before is not None and after is not None
    return frame, before, after


def _defect_between(neighbourhood: Neighbourhood, back: int, ahead: int) -> str:
    """Return the centre frame's defect or "", assuming that the frames `back` and `ahead` of it are good."""
    frame, before, after = _frame_and_neighbours(neighbourhood, back, ahead)
    # A frame that goes blank gradually is part of a fade.
    if _changes_at_once(neighbourhood, back, ahead) and _shows_nothing(frame, before, after):
        return RUINED
    is_ruined = _is_ruined(neighbourhood, back, ahead)
    if is_ruined and _is_flat(frame):
        return RUINED
    if _is_soft(frame, before, after):
        return SOFT
    # Between soft frames one with fine texture, such as grass, would pass for noisy.
    are_soft = (np.maximum(before.details, after.details) < SOFT_SHARE * frame.details).all()
    if not are_soft and _is_noisy(frame, before, after) and not _is_intentional(frame, before, after):
        return NOISY
    return RUINED if is_ruined else ""


def _is_ruined(neighbourhood: Neighbourhood, back: int, ahead: int) -> bool:
    """Return whether much of the centre frame differs from two neighbours, other than by motion or by design."""
    frame, before, after = _frame_and_neighbours(neighbourhood, back, ahead)
    return (
        (back + ahead <= _LONGEST_RUIN + 1 or _is_sudden(neighbourhood, back, ahead))
        and (share := ruined_share(frame, before, after)) > _PART
        and share > _USUAL * _share_ruined_by_motion(neighbourhood)
        and not _is_intentional(frame, before, after)
        and _stands_still_around(neighbourhood, back, ahead)
    )


def _is_soft(frame: FrameQuality, before: FrameQuality, after: FrameQuality) -> bool:
    darkest, brightest = _LIGHT_SHARES
    lights = before.brightness, after.brightness
    is_lit = darkest * min(lights) < frame.brightness < brightest * max(lights)
    return is_lit and bool((frame.details < SOFT_SHARE * np.minimum(before.details, after.details)).all())


def _lost_part(frame: FrameQuality, before: FrameQuality, after: FrameQuality) -> str:
    """Return the defect of a frame that lacks its colour or one of its two fields, or ""."""
    blank, whole = _FIELD_BALANCES
    if frame.field_balance < blank and min(before.field_balance, after.field_balance) > whole:
        return RUINED
    usual_spread = min(before.colour_spread, after.colour_spread)
    if usual_spread < _MIN_COLOUR or frame.colour_spread > _COLOUR_LEFT * usual_spread:
        return ""
    light_stays = all(
        _difference_of_levels(frame.grey_levels, other.grey_levels) < _LIGHT_LEFT / 2 for other in (before, after)
    )
    return COLOURLESS if light_stays else ""


def _neighbour_distances(neighbourhood: Neighbourhood) -> Iterator[tuple[int, int]]:
    """Yield the (back, ahead) distances of all frame pairs that could enclose a run of bad frames."""
    for back, ahead in itertools.product(range(1, LONGEST_DEFECT + 1), repeat=2):
        sides = neighbourhood[LONGEST_DEFECT - back], neighbourhood[LONGEST_DEFECT + ahead]
        if back + ahead <= LONGEST_DEFECT + 1 and None not in sides:
            yield back, ahead


def ruined_share(frame: FrameQuality, before: FrameQuality, after: FrameQuality) -> float:
    """Return the fraction of a frame that differs from both neighbours where they agree; 0 for a flash."""
    darker, lighter = _unlike_parts(frame, before, after)
    return 0.0 if lighter.sum() > 9 * darker.sum() else float((darker | lighter).mean())


def _unlike_parts(
    frame: FrameQuality, before: FrameQuality, after: FrameQuality
) -> tuple[Bool[ndarray, "h w"], Bool[ndarray, "h w"]]:
    """Return masks of where a frame is darker and lighter than both neighbours, where those agree.

    A difference in one RGB channel is enough, since a frame may have lost only its colour.
    """
    differences = frame.colours - before.colours, frame.colours - after.colours
    alike = (np.abs(before.thumbnail - after.thumbnail) < _ALIKE) & (_largest_difference(before, after) < 2 * _ALIKE)
    darker, lighter = (
        (_largest_channel(np.minimum(sign * differences[0], sign * differences[1])) > _UNLIKE) & alike
        for sign in (-1, 1)
    )
    return darker, lighter


def _largest_difference(one: FrameQuality, other: FrameQuality) -> Float32[ndarray, "h w"]:
    return _largest_channel(np.abs(one.colours - other.colours))


def _largest_channel(image: Float32[ndarray, "h w 3"]) -> Float32[ndarray, "h w"]:
    """Return `image.max(axis=-1)`, for which NumPy takes many times as long."""
    return np.maximum(np.maximum(image[..., 0], image[..., 1]), image[..., 2])


def _is_intentional(frame: FrameQuality, before: FrameQuality, after: FrameQuality) -> bool:
    """Return whether a frame differs intentionally, like an impact frame in animation or a very short shot.

    Such a frame is the same drawing in different colours, or shares nothing with its neighbours. Damage instead leaves
    parts intact, shows a flat colour or static, or removes the colour and preserves the luma.
    """
    if _is_flat(frame) or frame.noise > _SNOW:
        return False
    if _is_in_two_tones(frame, (before, after)):
        return True
    intact = np.minimum(_largest_difference(frame, before), _largest_difference(frame, after)) < 2 * _ALIKE
    if intact.mean() > _MIN_INTACT * (_largest_difference(before, after) < 2 * _ALIKE).mean():
        return False
    unlike = np.logical_or(*_unlike_parts(frame, before, after))
    if not unlike.any():
        return False
    return float(np.abs(frame.thumbnail - before.thumbnail)[unlike].mean()) > _LIGHT_LEFT


def _is_in_two_tones(frame: FrameQuality, neighbours: Iterable[FrameQuality]) -> bool:
    """Return whether a frame is a two-tone version of a neighbour, or the negative of one."""
    light = frame.thumbnail.ravel()
    margin = (light.max() - light.min()) / 10
    at_an_end = (light < light.min() + margin) | (light > light.max() - margin)
    if at_an_end.mean() < _TWO_TONES:
        return False
    others = (other.thumbnail.ravel() for other in neighbours if not _is_flat(other))
    # Require higher contrast than the neighbour, so that two-tone videos, such as text, are judged normally.
    return any(
        abs(np.corrcoef(light, other)[0, 1]) > _SAME_DRAWING and light.std() > 1.5 * other.std() for other in others
    )


def _is_flat(frame: FrameQuality) -> bool:
    """Return whether a frame is a single colour, apart from a few pixels."""
    return frame.contrast < _FLAT


def _is_noisy(frame: FrameQuality, before: FrameQuality, after: FrameQuality) -> bool:
    noise_factor, noise_margin = _NOISE
    return frame.noise > noise_factor * max(before.noise, after.noise) + noise_margin


def _stands_still_around(neighbourhood: Neighbourhood, back: int, ahead: int) -> bool:
    """Return whether the region where the centre frame differs from its neighbours is static before and after them.

    If it moves, one of the neighbours must be an older image that a decoder used to fill a gap, and this frame is good.
    The neighbours are at distances `back` and `ahead`.
    """
    first, last = LONGEST_DEFECT - back, LONGEST_DEFECT + ahead
    frame, before, after = _frame_and_neighbours(neighbourhood, back, ahead)
    unlike = np.logical_or(*_unlike_parts(frame, before, after))
    moving = [
        float((_largest_difference(near, far)[unlike] > _UNLIKE).mean())
        for near, far in ((before, neighbourhood[first - 1]), (after, neighbourhood[last + 1]))
        if far is not None
    ]
    return max(moving, default=0.0) < _MOVING


def _changes_at_once(neighbourhood: Neighbourhood, back: int, ahead: int) -> bool:
    """Return whether the image changes abruptly both after the frame `back` and before the frame `ahead`.

    Fades and objects passing the camera change the image gradually instead.
    """
    first, last = LONGEST_DEFECT - back, LONGEST_DEFECT + ahead
    sides = neighbourhood[first : first + 2], neighbourhood[last - 1 : last + 1]
    return all(
        one is not None and other is not None and float(np.abs(one.colours - other.colours).mean()) > 2 * _ALIKE
        for one, other in sides
    )


def _is_sudden(neighbourhood: Neighbourhood, back: int, ahead: int) -> bool:
    """Return whether the run between two frames starts and ends abruptly, with ruined frames at both ends."""
    if not _changes_at_once(neighbourhood, back, ahead):
        return False
    first, last = LONGEST_DEFECT - back, LONGEST_DEFECT + ahead
    before, second, last_but_one, after = (neighbourhood[index] for index in (first, first + 1, last - 1, last))
    assert before is not None and second is not None and last_but_one is not None and after is not None
    return all(ruined_share(frame, before, after) > _SUDDEN for frame in (second, last_but_one))


def _shows_nothing(frame: FrameQuality, before: FrameQuality, after: FrameQuality) -> bool:
    """Return whether a frame within a scene is blank, or has lost its colour but not its luma.

    Frames are compared by their histograms, which are invariant to motion.
    """
    if _difference_of_levels(before.colour_levels, after.colour_levels) > _ALIKE or _is_flat(before):
        return False
    if _is_flat(frame):
        return frame.brightness < _LIGHT_SHARES[1] * max(before.brightness, after.brightness)  # else it is a flash
    light_stays = _difference_of_levels(frame.grey_levels, before.grey_levels) < _LIGHT_LEFT / 2
    return light_stays and _difference_of_levels(frame.colour_levels, before.colour_levels) > _LIGHT_LEFT


def _difference_of_levels(one: Float32[ndarray, "n c"], other: Float32[ndarray, "n c"]) -> float:
    return float(np.abs(one - other).mean())


def _is_same_scene(before: FrameQuality, after: FrameQuality) -> bool:
    """Return whether two frames that are a few apart show the same scene."""
    return (
        float((_largest_difference(before, after) < _UNLIKE).mean()) > _SAME_SCENE
        or _difference_of_levels(before.colour_levels, after.colour_levels) < _ALIKE
    )


def _defect_between_scenes(frame: FrameQuality, before: FrameQuality, after: FrameQuality) -> str:
    """Return the defect of a frame between two nearby cuts, or "" if it belongs to a short shot.

    `before` and `after` are the frames before the first cut and after the second; they show the same scene.
    """
    if frame.noise > _SNOW:
        return NOISY
    if _shows_nothing(frame, before, after):
        return RUINED
    if ruined_share(frame, before, after) > _PART and not _is_intentional(frame, before, after):
        return RUINED
    return _lost_part(frame, before, after)


def _share_ruined_by_motion(neighbourhood: Neighbourhood) -> float:
    """Return the largest `ruined_share` among frames far from the centre, as a baseline for motion."""
    shares = []
    for index in range(1, len(neighbourhood) - 1):
        before, frame, after = neighbourhood[index - 1 : index + 2]
        if abs(index - LONGEST_DEFECT) > _LONGEST_RUIN + 1 and before and frame and after:
            shares.append(ruined_share(frame, before, after))
    return max(shares, default=0.0)


def _is_repeated(neighbourhood: Neighbourhood) -> bool:
    """Return whether a frame is part of a short freeze in a moving scene that is followed by a jump.

    Frequent repeats, as in animation, are considered part of the content.
    """
    thumbnails = {index: frame.thumbnail for index, frame in enumerate(neighbourhood) if frame is not None}

    @functools.cache
    def change(last: int, count: int) -> float:
        return float(np.abs(thumbnails[last] - thumbnails[last - count]).mean())

    return any(
        _is_frozen(range(first, first + length), thumbnails.keys(), change)
        for length in range(1, _LONGEST_FREEZE + 1)
        for first in range(LONGEST_DEFECT - length + 1, LONGEST_DEFECT + 1)
    )


def _is_frozen(run: range, indices: Set[int], change: Callable[[int, int], float]) -> bool:
    """Return whether the frames in `run` are static, no nearby frames are, and the next frame jumps.

    A jump is a change that matches the number of skipped frames rather than a single frame. `change(last, count)` is
    the difference between the frames at `last` and `last - count`.
    """
    leap = len(run) + 1
    if not indices >= {*range(run.start - 1 - leap, run.stop + leap + 2)}:
        return False
    around = [*range(run.start - 5, run.start), *range(run.stop + 1, run.stop + 6)]
    min_step = min(change(last, 1) for last in around if {last - 1, last} <= indices)
    step_within = max(change(last, 1) for last in run)
    usual_step = fmean(change(last, 1) for last in (run.start - 2, run.start - 1, run.stop + 1, run.stop + 2))
    if usual_step <= _SLOWEST or not step_within < _REPEAT_SHARE * usual_step < min_step:
        return False
    usual_leap = fmean(change(last, leap) for last in (run.start - 1, run.stop + leap, run.stop + leap + 1))
    return (
        2 * step_within < min_step
        and usual_leap > 1.15 * usual_step
        and usual_step + _JUMP * (usual_leap - usual_step) < change(run.stop, 1) < 3 * usual_leap
    )
