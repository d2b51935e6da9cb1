"""Detect scene cuts, ignoring changes of brightness, sharpness or noise and briefly corrupted frames."""

from collections import deque
from collections.abc import Callable, Iterable, Iterator
from itertools import combinations, pairwise, product
from typing import TypeAlias, TypeVar

import numpy as np
from jaxtyping import Float, UInt8
from numpy import ndarray

from oasis.data.video import pixels

# Minimum change at a scene cut, as the mean absolute difference in grey levels.
MIN_CHANGE = 10.0
# How many times larger the change of a scene cut is than the changes before and after it.
MIN_RATIO = 4.0
# Frames after a cut that must all differ from those before it, so that three flashed or damaged frames are not a cut.
LOOKAHEAD = 4
_BEFORE = LOOKAHEAD  # recent images kept, to recognise the scene again after such damage
_SAME = 0.5  # grey levels; frames with smaller changes show the same image, as in animation
_BLACK = 16  # offset added to all levels, to stabilise the normalisation of dark frames

_Item = TypeVar("_Item")
Thumbnail: TypeAlias = Float[ndarray, "h w"]


def find_scene_cuts(frames: Iterable[UInt8[ndarray, "h w 3"]]) -> tuple[int, ...]:
    """Return the numbers of the frames that start a new scene; finds hard cuts, not fades.

    Compares grey, slightly blurred thumbnails 32 pixels wide at equal brightness, so that quality hardly counts.
    """
    return tuple(number for number, (_, is_cut) in enumerate(mark_scene_cuts(frames, lambda frame: frame)) if is_cut)


def mark_scene_cuts(
    items: Iterable[_Item], get_image: Callable[[_Item], UInt8[ndarray, "h w 3"]] | None
) -> Iterator[tuple[_Item, bool]]:
    """Yield each item and whether it starts a new scene, buffering `LOOKAHEAD` items.

    `get_image` extracts an item's image. If it is None, no cuts are detected.
    """
    if get_image is None:
        yield from ((item, False) for item in items)
        return
    waiting: deque[tuple[_Item, Thumbnail]] = deque()
    scene: list[Thumbnail] = []

    def release_first() -> tuple[_Item, bool]:
        is_cut = _is_scene_cut(scene, [small for _, small in waiting])
        item, small = waiting.popleft()
        scene[:] = [small] if is_cut else _without_repeats([*scene, small])[-_BEFORE:]
        return item, is_cut

    for item in items:
        waiting.append((item, _thumbnail(get_image(item))))
        if len(waiting) == LOOKAHEAD:
            yield release_first()
    while waiting:
        yield release_first()


def _thumbnail(rgb: UInt8[ndarray, "h w 3"]) -> Float[ndarray, "y x"]:
    rows = _row_means(pixels.rgb_to_grey(rgb), max(1, round(32 * rgb.shape[0] / rgb.shape[1])))
    small = np.rint(_row_means(rows.T, 32).T)
    for _ in range(2):  # with weights of 1, 2, 1, so that sharp and soft images become alike
        wide = np.pad(small, 1, mode="edge")
        rows = wide[:-2] + 2 * wide[1:-1] + wide[2:]
        small = (rows[:, :-2] + 2 * rows[:, 1:-1] + rows[:, 2:]) / 16
    return small + _BLACK


def _row_means(image: ndarray, count: int) -> Float[ndarray, "count w"]:
    """Average equal bands of rows. `shrink_by_area` would wake the threads of BLAS, which then slow the network."""
    edges = np.linspace(0, len(image), count + 1)
    starts = np.minimum(edges.astype(int), len(image) - 1)
    sums = np.stack([image[start:stop].sum(0, np.float32) for start, stop in pairwise(starts)])
    return (sums + np.diff((edges - starts)[:, None] * image[starts], axis=0)) * (count / len(image))


def _is_scene_cut(before: list[Thumbnail], after: list[Thumbnail]) -> bool:
    if not before or (change := _difference(before[-1], after[0])) <= MIN_CHANGE:
        return False
    usual = _least_difference(before)
    if change <= MIN_RATIO * usual:  # fast motion ends here, before most pairs are compared
        return False
    after = _without_repeats(after)
    usual = max(usual, _least_difference(after))
    return min(_difference(*pair) for pair in product(before, after)) > max(MIN_CHANGE, MIN_RATIO * usual)


def _least_difference(images: list[Thumbnail]) -> float:
    return min((_difference(*pair) for pair in combinations(images, 2)), default=0.0)


def _without_repeats(images: list[Thumbnail]) -> list[Thumbnail]:
    distinct = images[:1]
    for image in images[1:]:
        if _difference(distinct[-1], image) > _SAME:
            distinct.append(image)
    return distinct


def _difference(one: Thumbnail, other: Thumbnail) -> float:
    # In grey levels, at the brightness of the brighter one.
    brightness, other_brightness = one.mean(), other.mean()
    return float(np.abs(one / brightness - other / other_brightness).mean() * max(brightness, other_brightness))
