"""Run a model on key frames only. See `oasis.networks.keyframes` for the method."""

from collections import deque
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import replace

import torch
from jaxtyping import Float
from torch import Tensor

from oasis.data.video.regions import Box
from oasis.networks.deploy.runtime import running_crops
from oasis.networks.keyframes.settings import KeyFrameSettings
from oasis.networks.keyframes.stream import KeyFrameStream, Network
from oasis.networks.stack.capabilities import Capabilities
from oasis.networks.stack.interface import Frame, Made, Output, Stream


def on_key_frames(inner: Stream, capabilities: Capabilities, settings: KeyFrameSettings) -> Stream:
    """Call `inner` for the key frames of a short clip and for some regions, and transfer the rest from them.

    A model that cannot give single frames gets the key frames as a shorter clip.
    """

    def stream(frames: Iterable[Frame]) -> Iterator[Output]:
        clip = list(frames)
        lq = torch.stack([frame.pixels for frame in clip])
        has_regions = settings.regions and capabilities.gives_single_frames and len(clip) > 2
        usable = replace(settings, regions=has_regions and bool(capabilities.takes_crops()))
        if capabilities.gives_single_frames:
            network = single_frames(inner, clip)
            steps = None
        else:
            known: dict[int, Output] = {}
            network = lambda number, _: known[number].pixels  # noqa: E731
            steps = list(KeyFrameStream(lq, network, capabilities.scale, usable).steps(with_noise=False))
            keys = [step for step in steps if isinstance(step, int)]
            known.update(zip(keys, inner([clip[key] for key in keys]), strict=True))
        previous = None
        for frame, output in zip(
            clip, KeyFrameStream(lq, network, capabilities.scale, usable).outputs(steps), strict=True
        ):
            made: Made = (
                "repeated" if output.frame is previous else "computed" if output.computed == 1 else "transferred"
            )
            previous = output.frame
            yield Output(frame, output.frame.permute(2, 0, 1), made, output.computed)

    return stream


def single_frames(inner: Stream, clip: Sequence[Frame]) -> Network:
    """Return a function that gives the output for any one frame of a clip, or for a crop of it."""
    queue = deque[Frame]()
    consecutive = inner(iter(queue.popleft, None))  # one call, which may reuse what it made for the last key frame

    def network(number: int, crop: Box | None) -> Float[Tensor, "3 y x"]:
        if crop is None:
            queue.append(clip[number])
            return next(consecutive).pixels
        with running_crops():
            (output,) = inner([clip[number].transformed(lambda pixels: pixels[(..., *crop.slices())])])
        return output.pixels

    return network
