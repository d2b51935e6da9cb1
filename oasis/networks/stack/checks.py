"""Stop a run whose output is no image, before it is written."""

from collections.abc import Iterable, Iterator

import torch
from jaxtyping import Float
from torch import Tensor

from oasis.errors import UserError
from oasis.networks.stack.interface import Frame, Output, Stream

_FLAT, _STRUCTURED = 0.5, 4.0  # standard deviations of grey levels, of 255


def checked(inner: Stream, name: object) -> Stream:
    """Raise UserError if a frame of the video `name` has NaN or infinity, or one colour although its input has not."""

    def check(output: Output) -> Output:
        pixels = output.pixels
        where = f"{name}: frame {output.source.number}: the network returned"
        # A fast path, with one read from the device: the full check takes as long as some networks.
        if output.made == "repeated" or pixels.sum().isfinite() & (_contrast(pixels[:, ::4, ::4]) >= _FLAT):
            return output
        if not pixels.isfinite().all():
            raise UserError(f"{where} NaN or infinity; half precision may have overflowed, so try --dtype float32")
        if _contrast(pixels) < _FLAT and _contrast(output.source.pixels) > _STRUCTURED:
            raise UserError(
                f"{where} a flat, single-colour image for a textured input; check the weights, or try --dtype float32"
            )
        return output

    def stream(frames: Iterable[Frame]) -> Iterator[Output]:
        return map(check, inner(frames))

    return stream


def _contrast(pixels: Float[Tensor, "3 h w"]) -> Float[Tensor, ""]:
    """Return the largest standard deviation of a colour channel, in levels of 8 bits."""
    return torch.std(pixels.float().flatten(1), dim=1, correction=0).amax() * 127.5
