"""Find the scenes of a video, and keep sliding windows within them."""

import itertools
from collections.abc import Iterable, Iterator
from dataclasses import replace

from jaxtyping import UInt8
from numpy import ndarray

from oasis.networks.stack.capabilities import SlidingWindow
from oasis.networks.stack.interface import Frame, twice


def with_cuts(frames: Iterable[Frame]) -> Iterator[Frame]:
    """Let a scene start at every hard cut, too."""
    from oasis.data.video.cuts import mark_scene_cuts  # the light package lacks its dependencies

    for frame, is_cut in mark_scene_cuts(frames, _levels):
        yield replace(frame, starts_scene=frame.starts_scene or is_cut)


def with_windows(frames: Iterable[Frame], network: SlidingWindow | None) -> Iterator[Frame]:
    """Give each frame its `window`, if there is such a network, so that any chunk or process can upscale it exactly."""
    if network is None:
        yield from frames
        return
    cuts = 0

    def scene_of(frame: Frame) -> int:
        nonlocal cuts
        cuts += frame.starts_scene
        return cuts

    for _, scene in itertools.groupby(frames, scene_of):
        targets, ahead = twice(scene)
        for frame, window in zip(targets, network.windows(other.pixels for other in ahead), strict=True):
            yield replace(frame, window=window)


def _levels(frame: Frame) -> UInt8[ndarray, "h w 3"]:
    from oasis.data.video.pixels import to_8_bits

    pixels = frame.pixels
    if pixels.is_floating_point():
        pixels = (pixels.float() + 1).mul_(127.5).clamp_(0, 255).round_().byte()
    return to_8_bits(pixels.permute(1, 2, 0).contiguous().numpy(force=True))
