"""Recompute only the regions of a frame that changed since the previous one, for frame-wise models."""

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import replace
from itertools import pairwise
from statistics import fmean

from jaxtyping import Bool
from numpy import ndarray
from torch import Tensor

from oasis.data.video.regions import WORTHWHILE, Box, boxes_to_compute
from oasis.model.tiling import Tiling
from oasis.networks.deploy.runtime import running_crops
from oasis.networks.stack.capabilities import Capabilities
from oasis.networks.stack.interface import Frame, Output, Stream


def skipping_unchanged(inner: Stream, capabilities: Capabilities, tiling: Tiling) -> Stream:
    """Repeat the output for an equal frame, and call `inner` on crops where little has changed.

    Crops are used only if they give the pixels of the whole frame, up to rounding, and a frame is a single tile.
    """

    def stream(frames: Iterable[Frame]) -> Iterator[Output]:
        output = None
        for frame in frames:
            if (output := _reused(inner, capabilities, tiling, output, frame)) is None:
                (output,) = inner([frame])
            yield output

    return stream


def _reused(
    inner: Stream, capabilities: Capabilities, tiling: Tiling, previous: Output | None, frame: Frame
) -> Output | None:
    if previous is None or previous.source.pixels.shape != frame.pixels.shape:
        return None
    changed = (frame.pixels != previous.source.pixels).any(dim=0)
    if not (count := int(changed.count_nonzero())):
        return Output(frame, previous.pixels, "repeated", 0.0) if capabilities.is_deterministic() else None
    is_one_tile = changed.shape[0] <= tiling.height and changed.shape[1] <= tiling.width
    # With camera motion, skip even the trial of the radius.
    if count > WORTHWHILE / 2 * changed.numel() or not is_one_tile:
        return None
    return _recomputed(inner, capabilities, previous, frame, changed)


def _recomputed(
    inner: Stream, capabilities: Capabilities, previous: Output, frame: Frame, changed: Bool[Tensor, "h w"]
) -> Output | None:
    """Return the previous output with the receptive field of each change computed again, if that saves work."""
    radius = capabilities.crop_radius()
    if radius is None or (boxes := boxes_to_compute(changed.cpu().numpy(), radius)) is None:
        return None
    pixels = previous.pixels.clone()
    scale = capabilities.scale
    area = 0
    for box in boxes:
        affected = box.grown(radius, *changed.shape)
        top, _, left, _ = context = affected.grown(radius, *changed.shape)
        with running_crops():
            (part,) = inner([replace(frame, pixels=frame.pixels[(..., *context.slices())])])
        inside = Box(affected.top - top, affected.bottom - top, affected.left - left, affected.right - left)
        pixels[(..., *affected.slices(scale))] = part.pixels[(..., *inside.slices(scale))]
        area += context.area
    return Output(frame, pixels, computed=area / changed.numel())


def share_to_compute(frames: Sequence[ndarray], radius: int | None) -> float:
    """Return the fraction that is computed after the first frame, for a receptive field of this radius."""
    shares = []
    for previous, frame in pairwise(frames):
        changed = (frame != previous).any(axis=2)
        boxes = boxes_to_compute(changed, radius) if radius is not None and changed.any() else None
        areas = [box.grown(2 * (radius or 0), *changed.shape).area for box in boxes or ()]
        shares.append(sum(areas) / changed.size if boxes else float(changed.any()))
    return fmean(shares)
