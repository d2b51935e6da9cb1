"""Upscale each scene of a video on its own."""

import itertools
from collections.abc import Iterable, Iterator

from jaxtyping import UInt8
from numpy import ndarray

from oasis.stack.interface import Frame, Output, Stream


def in_scenes(inner: Stream, *, find_cuts: bool) -> Stream:
    """Call `inner` for each scene. One starts where a frame says so and, with `find_cuts`, at every hard cut."""
    from oasis.video.cuts import mark_scene_cuts  # the light package lacks its dependencies

    def stream(frames: Iterable[Frame]) -> Iterator[Output]:
        scene = 0

        def scene_of(marked: tuple[Frame, bool]) -> int:
            nonlocal scene
            scene += marked[0].starts_scene or marked[1]
            return scene

        for _, marked in itertools.groupby(mark_scene_cuts(frames, _levels if find_cuts else None), scene_of):
            yield from inner(frame for frame, _ in marked)

    return stream


def _levels(frame: Frame) -> UInt8[ndarray, "h w 3"]:
    from oasis.video.pixels import to_8_bits

    pixels = frame.pixels
    if pixels.is_floating_point():
        pixels = (pixels.float() + 1).mul_(127.5).clamp_(0, 255).round_().byte()
    return to_8_bits(pixels.permute(1, 2, 0).contiguous().numpy(force=True))
