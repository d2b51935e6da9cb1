"""Recognise camera flashes and lightning, which are neither damage nor a reference for other frames."""

from collections.abc import Sequence

from oasis.extras.repair.quality import FrameQuality

_MIN_LIFT = 6.0  # levels by which a flash raises the mean brightness
_MAX_DROP = 0.5  # mean levels by which the sorted colours may fall, through motion
_NOISE_FACTOR = 4.0  # a flash may have this much more noise energy than its gain explains,
_NOISE_MARGIN = 60.0  # and this much on top
_MIN_FIELD_BALANCE = 0.3  # below it one field is blank, which no light does


def is_flash(frames: Sequence[FrameQuality | None], index: int) -> bool:
    """Return whether one of some consecutive frames has more light than is usual, and than there is on both sides."""
    if (frame := frames[index]) is None:
        return False
    ordered = sorted(filter(None, frames), key=lambda other: other.brightness)
    if not _is_lit_up(frame, ordered[(len(ordered) - 1) // 2]):
        return False
    sides = (list(filter(None, side)) for side in (frames[:index], frames[index + 1 :]))
    return all(any(_is_lit_up(frame, other) for other in side) for side in sides if side)


def _is_lit_up(frame: FrameQuality, unlit: FrameQuality) -> bool:
    """Compare histograms, which motion hardly changes. Light darkens nothing, and amplifies noise only by its gain."""
    if frame.brightness < unlit.brightness + _MIN_LIFT or frame.field_balance < _MIN_FIELD_BALANCE:
        return False
    if (unlit.colour_levels - frame.colour_levels).clip(min=0).mean() > _MAX_DROP:
        return False
    row_gains = (frame.thumbnail.mean(axis=1) + 1) / (unlit.thumbnail.mean(axis=1) + 1)  # a shutter may roll
    return frame.noise <= _NOISE_FACTOR * float(row_gains.max()) ** 2 * unlit.noise + _NOISE_MARGIN
