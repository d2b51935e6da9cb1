"""Upscale a clip with key frames, one output frame at a time."""

from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass

import torch
from jaxtyping import Float
from torch import Tensor

from oasis.data.video.regions import CELL, Box
from oasis.networks.keyframes.device import plain_float32
from oasis.networks.keyframes.resampling import Sampler
from oasis.networks.keyframes.selection import CONTEXT, MAX_INTERVAL, Step, Transferred, select, with_context
from oasis.networks.keyframes.settings import KeyFrameSettings
from oasis.networks.keyframes.transfer import KeyFrame, transfer

Network = Callable[[int, Box | None], Float[Tensor, "3 y x"]]
"""Returns the output for a frame, by its number, or for a crop of it; RGB in [-1, 1]."""


@dataclass(frozen=True)
class Output:
    """An output frame, and the share of its pixels that went through the network: 1 for a key frame, 0 for none."""

    frame: Float[Tensor, "y x 3"]
    computed: float


def peak_bytes(height: int, width: int, scale: int, frames: int) -> int:
    """Return the most memory that a stream takes for LQ frames of a size, without them and the network."""
    # Counted bytes per LQ pixel, while a group is matched or a frame is transferred. An output frame has 12 * scale**2.
    group = min(frames, MAX_INTERVAL + 1)
    most = max(130 * group + 160 * scale**2, 60 * group + 190 * scale**2)
    return (most + 6 * frames) * (height + 4) * (width + 4)


class KeyFrameStream:
    """Holds at most three key frames at a time, so that memory does not grow with the length of a clip.

    Args:
        frames: The LQ frames of one scene, RGB in [-1, 1], on the device of the network.
        network: Computes single output frames.
        scale: Its upscaling factor.
        settings: The settings.
    """

    def __init__(
        self, frames: Float[Tensor, "t 3 h w"], network: Network, scale: int, settings: KeyFrameSettings
    ) -> None:
        self.frames, self.network, self.scale, self.settings = frames, network, scale, settings
        self.size = frames.shape[2], frames.shape[3]
        self._keys: dict[int, KeyFrame] = {}
        self._samplers: dict[int, Sampler] = {}

    def steps(self, *, with_noise: bool = True) -> Iterator[Step]:
        """Yield a step for every frame that differs from the previous one.

        Without `with_noise`, the network is not asked what it removes, so all steps are known before it runs.
        """
        pairs = self.frames[1:], self.frames[:-1]
        repeats = map(torch.equal, *pairs) if self.frames.is_cpu else torch.eq(*pairs).flatten(1).all(1).tolist()
        distinct = [0] + [t for t, is_repeat in enumerate(repeats, 1) if not is_repeat]
        yield from select(self.frames, distinct, self.settings, self.key_frame if with_noise else None)

    def outputs(self, steps: Iterable[Step] | None = None) -> Iterator[Output]:
        """Yield all output frames. A frame that equals the previous one gets the same tensor."""
        count, frame = 0, None
        for step in self.steps() if steps is None else steps:
            number = step if isinstance(step, int) else step.number
            if frame is not None:
                yield from [Output(frame, 0.0)] * (number - count)
            output = Output(self._computed(step).output, 1.0) if isinstance(step, int) else self.transferred(step)
            count, frame = number + 1, output.frame
            yield output
        if frame is not None:
            yield from [Output(frame, 0.0)] * (len(self.frames) - count)

    def key_frame(self, number: int) -> KeyFrame:
        """Return a key frame in the memory layout that transfers need."""
        key = self._computed(number)
        with plain_float32(self.frames.device):
            key.output = key.output.contiguous()
        return key

    def _computed(self, number: int) -> KeyFrame:
        """Return a key frame. It is kept with the latest one before it, and with the next one after it."""
        if number not in self._keys:
            earlier = sorted(key for key in self._keys if key < number)
            later = sorted(key for key in self._keys if key > number)
            self._keys = {key: self._keys[key] for key in earlier[-1:] + later[:1]}
            output = self.network(number, None)
            with plain_float32(self.frames.device):
                frame = output.float().clamp(-1, 1).permute(1, 2, 0)
                self._keys[number] = KeyFrame(self.frames[number, None].float(), frame)
        return self._keys[number]

    def _new_frame(self) -> Float[Tensor, "y x 3"]:
        shape = self.scale * self.size[0], self.scale * self.size[1], 3
        return self.frames.new_empty(shape, dtype=torch.float32)

    def _sampler(self, number: int, keys: tuple[int, int]) -> Sampler:
        if number not in self._samplers:
            unused = next((key for key in self._samplers if key not in keys), None)
            sampler = (
                Sampler(self.size, self.scale, self.frames.device) if unused is None else self._samplers.pop(unused)
            )
            sampler.load(self._keys[number].output)
            self._samplers[number] = sampler
        return self._samplers[number]

    def transferred(self, step: Transferred) -> Output:
        """Return a frame that is no key frame."""
        before, after = step.keys
        keys = self.key_frame(before), self.key_frame(after)
        with plain_float32(self.frames.device):
            samplers = self._sampler(before, step.keys), self._sampler(after, step.keys)
            frame, pixels = self._new_frame(), 0
            transfer(self.frames[step.number, None].float(), keys, samplers, step.match, self.settings, frame)
        for region in step.regions:
            context = with_context(region, *self.size, multiple=CELL if self.settings.local else 2 * CELL)
            part = self.network(step.number, context)
            with plain_float32(frame.device):
                weights = self._fade(region[:2], context[:2])[:, None] * self._fade(region[2:], context[2:])
                frame[context.slices(self.scale)].lerp_(part.float().permute(1, 2, 0), weights[..., None])
            pixels += context.area
        return Output(frame, pixels / (self.size[0] * self.size[1]))

    def _fade(self, region: tuple[int, ...], context: tuple[int, ...]) -> Float[Tensor, "n"]:
        """Return the weight of a computed region along one axis. It fades out over half of the context."""
        pixels = torch.arange(self.scale * context[0], self.scale * context[1], device=self.frames.device)
        positions = (pixels.float() + 0.5) / self.scale
        outside = torch.maximum(region[0] - positions, positions - region[1])
        return (1 - outside / (CONTEXT / 2)).clamp_(0, 1)
