"""Recompute only the regions of a frame that changed since the previous one, for frame-wise models."""

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import replace
from itertools import pairwise
from statistics import fmean

from numpy import ndarray

from oasis.deploy.runtime import running_crops
from oasis.model.tiling import Tiling
from oasis.stack.capabilities import Capabilities
from oasis.stack.interface import Frame, Output, Stream
from oasis.video.regions import WORTHWHILE, Box, boxes_to_compute


def skipping_unchanged(inner: Stream, capabilities: Capabilities, tiling: Tiling) -> Stream:
    """Repeat the output for an equal frame, and call `inner` on crops where little has changed.

    Crops are used only if they give the pixels of the whole frame, up to rounding, and a frame is a single tile.
    """

    def reuse(previous: Output, frame: Frame) -> Output | None:
        changed = (frame.pixels != previous.source.pixels).any(dim=0)
        if not (count := int(changed.count_nonzero())):
            return Output(frame, previous.pixels, "repeated", 0.0) if capabilities.is_deterministic() else None
        is_whole = tiling.height >= changed.shape[0] and tiling.width >= changed.shape[1]
        # With camera motion, skip even the trial of the radius.
        if not is_whole or count > WORTHWHILE / 2 * changed.numel() or (radius := capabilities.crop_radius()) is None:
            return None
        boxes = boxes_to_compute(changed.cpu().numpy(), radius)
        return None if boxes is None else recompute(previous, frame, boxes, radius)

    def recompute(previous: Output, frame: Frame, boxes: Sequence[Box], radius: int) -> Output:
        pixels, size, scale, area = previous.pixels.clone(), frame.pixels.shape[1:], capabilities.scale, 0
        for box in boxes:
            affected = box.grown(radius, *size)
            top, _, left, _ = context = affected.grown(radius, *size)
            with running_crops():
                (part,) = inner([replace(frame, pixels=frame.pixels[:, *context.slices()])])
            inside = Box(affected.top - top, affected.bottom - top, affected.left - left, affected.right - left)
            pixels[:, *affected.slices(scale)] = part.pixels[:, *inside.slices(scale)]
            area += context.area
        return Output(frame, pixels, computed=area / size.numel())

    def stream(frames: Iterable[Frame]) -> Iterator[Output]:
        output = None
        for frame in frames:
            is_comparable = output is not None and output.source.pixels.shape == frame.pixels.shape
            output = reuse(output, frame) if output and is_comparable else None  # which also frees its memory
            if output is None:
                (output,) = inner([frame])
            yield output

    return stream


def share_to_compute(frames: Sequence[ndarray], radius: int | None) -> float:
    """Return the fraction that is computed after the first frame, for a receptive field of this radius."""
    shares = []
    for previous, frame in pairwise(frames):
        changed = (frame != previous).any(axis=2)
        boxes = boxes_to_compute(changed, radius) if radius is not None and changed.any() else None
        areas = [box.grown(2 * (radius or 0), *changed.shape).area for box in boxes or ()]
        shares.append(sum(areas) / changed.size if boxes else float(changed.any()))
    return fmean(shares)
