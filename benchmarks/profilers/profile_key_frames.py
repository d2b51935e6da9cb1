"""Time a network on every frame, with key frames, and the transfer between them alone, on a built-in clip.

The clip's motion is synthetic, so it shows what the transfer costs, and not what a real video saves.

Arguments:
    --model NAME=bicubic     a network that upscales single frames
    --clip TxHxW=33x180x320  frames, height and width of the input
"""

import functools
import statistics

import torch
import torch.nn.functional as F
from profiler import Profile, run_profiler

import oasis
from oasis.cli.values import parse_sizes
from oasis.data import builtin
from oasis.data.video.regions import Box
from oasis.data.video.tensors import frames_to_tensor, to_network
from oasis.networks.key_frames import key_frames_of
from oasis.networks.keyframes.stream import KeyFrameStream
from oasis.networks.stack.build import upscale_frames


@torch.no_grad()
def run(timings: Profile, model: str, clip: str) -> list[str]:
    length, height, width = parse_sizes("--clip", clip, 3)
    every_frame = oasis.load_model(model, device=timings.setting.device, dtype=timings.setting.dtype, key_frames=False)
    fast = oasis.load_model(every_frame, key_frames=True).model
    scene = builtin.render_clip("china-pan", frames=length, height=4 * height, width=4 * width, degraded=False).hr
    frames = to_network(frames_to_tensor(scene))
    frames = F.interpolate(frames, (height, width), mode="bicubic", antialias=True).to(fast.device, fast.dtype)
    lq, key_frames = frames.transpose(0, 1)[None], key_frames_of(fast)
    assert key_frames is not None
    known = every_frame.model(lq)[0]

    def transfer() -> None:
        def network(number: int, crop: Box | None) -> torch.Tensor:
            return known[:, number] if crop is None else known[:, number][(..., *crop.slices(fast.scale))]

        for _ in KeyFrameStream(frames, network, fast.scale, key_frames).outputs():
            pass

    calls = {"every frame": functools.partial(every_frame.model, lq), "key frames": functools.partial(fast, lq)}
    fields = {name: {"subject": name} for name in (*calls, "transfer")}
    common = {"what": "model", "backend": every_frame.name, "case": clip, "baseline": "every frame", "frames": length}
    timings.time({**calls, "transfer": transfer}, fields, {}, clock=None, **common)
    share = statistics.fmean(output.computed for output in upscale_frames(fast, frames))
    return [f"The network computed {share:.0%} of the frames."]


if __name__ == "__main__":
    raise SystemExit(run_profiler(__doc__, run))
