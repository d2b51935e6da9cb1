"""Compare `oasis repair` with training-free baselines by PSNR, on videos that were damaged with real tools.

    python benchmarks/checks/judge_repair.py clips/

A centre crop of the first frames of each video is damaged in four ways: by a low bit rate, by a truncated packet, by
a dropped frame that is replaced with the previous one, and by tape streaks. All methods are told which frames are
damaged.

Arguments:
    clips IN            a folder of videos, or of folders of images
    --model MODEL=tiny  an OASIS model
    --csv OUT.csv       also write the table
"""

from collections.abc import Callable
from fractions import Fraction
from itertools import islice
from pathlib import Path

import av
import numpy as np
import pandas as pd
import torch
from av.video.frame import VideoFrame
from jaxtyping import UInt8
from numpy import ndarray

from oasis.cli.programs import run_script
from oasis.core import files
from oasis.data.clips import find_clips
from oasis.data.video import pixels
from oasis.data.video.source import frame_arrays
from oasis.data.video.warp import sample_along_flow
from oasis.extras.repair.detection import REPEATED, RUINED, SOFT
from oasis.extras.repair.restore import restore_frames
from oasis.extras.repair.run import plan_stretches
from oasis.model.loading import load_model
from oasis.model.oasis import Oasis
from oasis.score.metrics.flow import dis_flow
from oasis.score.metrics.psnr import psnr_from_mse

Clip = UInt8[ndarray, "t h w 3"]
Damaged = tuple[Clip, dict[int, str]]
FRAMES, SIZE, FIRST_BAD = 13, (96, 160), 6
"""Frames, rows and columns that are taken of every video, and the first frame that is damaged."""


def h264(clip: Clip, quality: int, *, shorten: int | None = None, **options: str) -> Clip:
    """Return a clip after x264; packet `shorten` loses two thirds, and the decoder conceals the damage."""
    encoder, decoder = av.CodecContext.create("libx264", "w"), av.CodecContext.create("h264", "r")
    encoder.height, encoder.width, encoder.pix_fmt = *SIZE, "yuv420p"
    encoder.time_base, encoder.framerate, encoder.thread_count = Fraction(1, 25), Fraction(25), 1
    encoder.options = {"crf": str(quality), "bf": "0", "preset": "fast", **options}
    decoder.thread_count, decoder.options = 1, {"flags": "+output_corrupt"}
    packets = []
    for number, image in enumerate(clip):
        frame = VideoFrame.from_ndarray(np.ascontiguousarray(image), format="rgb24").reformat(format="yuv420p")
        frame.pts = number
        packets += encoder.encode(frame)
    content = [bytes(packet) for packet in (*packets, *encoder.encode(None))]
    if shorten is not None:
        content[shorten] = content[shorten][: len(content[shorten]) // 3]
    frames = [frame for packet in content for frame in decoder.decode(av.Packet(packet))] + decoder.decode(None)
    return np.stack([frame.to_ndarray(format="rgb24") for frame in frames])


def starve_codec(clip: Clip) -> Damaged:
    fine, poor = h264(clip, 12), h264(clip, 46)
    fine[FIRST_BAD : FIRST_BAD + 4] = poor[FIRST_BAD : FIRST_BAD + 4]
    return fine, dict.fromkeys(range(FIRST_BAD, FIRST_BAD + 4), SOFT)


def truncate_packet(clip: Clip) -> Damaged:
    whole, truncated = h264(clip, 14, g="4"), h264(clip, 14, shorten=FIRST_BAD - 1, g="4")
    return truncated, {
        number: RUINED for number in range(FRAMES) if np.abs(truncated[number].astype(int) - whole[number]).mean() > 0.3
    }


def drop_frame(clip: Clip) -> Damaged:
    return np.stack([*clip[:FIRST_BAD], clip[FIRST_BAD - 1], *clip[FIRST_BAD + 1 :]]), {FIRST_BAD: REPEATED}


def add_tape_streaks(clip: Clip) -> Damaged:
    generator, frame = np.random.default_rng(1), clip[FIRST_BAD].copy()
    for row in generator.integers(0, SIZE[0] - 3, 14):
        start, length = generator.integers(0, SIZE[1] // 2), generator.integers(30, SIZE[1])
        frame[row : row + generator.integers(1, 4), start : start + length] = generator.choice([20, 230, 255])
    return np.stack([*clip[:FIRST_BAD], frame, *clip[FIRST_BAD + 1 :]]), {FIRST_BAD: RUINED}


DAMAGE: dict[str, Callable[[Clip], Damaged]] = {
    "few bits": starve_codec,
    "cut packet": truncate_packet,
    "dropped": drop_frame,
    "tape": add_tape_streaks,
}


def untrained_repairs(clip: Clip, bad: dict[int, str], index: int) -> dict[str, ndarray]:
    """Return a bad frame as repaired by each training-free baseline."""
    good = [number for number in range(len(clip)) if number not in bad]
    sides = max(number for number in good if number < index), min(number for number in good if number > index)
    share = (index - sides[0]) / (sides[1] - sides[0])
    frame, before, after = (clip[number].astype(float) for number in (index, *sides))
    nearest = before if share <= 0.5 else after
    warped = _warp(nearest, _optical_flow(low_pass(frame), low_pass(nearest)))
    flow = _optical_flow(before, after)
    return {
        "as it is": frame,
        "blend": (before + after) / 2,
        "own + details": low_pass(frame) + nearest - low_pass(nearest),
        "own + moved": low_pass(frame) + warped - low_pass(warped),
        "interpolated": (_warp(before, -share * flow) + _warp(after, (1 - share) * flow)) / 2,
    }


def _optical_flow(one: ndarray, other: ndarray) -> ndarray:
    return dis_flow(*(pixels.rgb_to_grey(image.round().clip(0, 255).astype(np.uint8)) for image in (one, other)))


def _warp(frame: ndarray, flow: ndarray) -> ndarray:
    image = torch.from_numpy(frame).permute(2, 0, 1)[None].double()
    return sample_along_flow(image, torch.from_numpy(flow).double()[None])[0].permute(1, 2, 0).numpy()


def low_pass(frame: ndarray) -> ndarray:
    """Return a frame reduced four times and enlarged again."""
    small = pixels.shrink_by_area(frame, SIZE[0] // 4, SIZE[1] // 4)
    large = torch.nn.functional.interpolate(torch.from_numpy(small).permute(2, 0, 1)[None], size=SIZE, mode="bicubic")
    return large[0].permute(1, 2, 0).numpy()


def psnr(frame: ndarray, gt: ndarray) -> float:
    return psnr_from_mse(float(np.square(frame.astype(float).clip(0, 255) - gt).mean()), data_range=255)


def score_methods(model: Oasis, clip: Clip, damaged: Clip, bad: dict[int, str]) -> "pd.Series[float]":
    """Return the mean PSNR of the bad frames of a clip after each repair method."""
    ((span, numbers),) = plan_stretches(bad, [], FRAMES)
    defects = {number - span.start: bad[number] for number in numbers}
    repaired_frames = restore_frames(model, list(damaged[span.start : span.stop]), defects)
    results = [
        {
            repair: psnr(frame, clip[number])
            for repair, frame in (untrained_repairs(damaged, bad, number) | {"oasis repair": repaired_frame}).items()
        }
        for number, repaired_frame in zip(numbers, repaired_frames, strict=True)
    ]
    return pd.DataFrame(results).mean()


def evaluate_repairs(clips: Path, model: str, csv: Path | None) -> None:
    network, rows = load_model(model).model, list[dict[str, object]]()
    for name, path in find_clips(clips).items():
        clip = np.stack(list(islice(frame_arrays(path), FRAMES)))
        top, left = ((side - cropped) // 2 for side, cropped in zip(clip.shape[1:3], SIZE, strict=True))
        clip = clip[:, top : top + SIZE[0], left : left + SIZE[1]]
        for kind, damage in DAMAGE.items():
            damaged, bad = damage(clip)
            if bad:  # a static video loses nothing with a packet
                rows.append({"clip": name, "damage": kind, **score_methods(network, clip, damaged, bad)})
                print(pd.DataFrame(rows[-1:]).to_string(index=False, header=len(rows) == 1, float_format="%9.2f"))
    table = pd.DataFrame(rows)
    best = table.drop(columns=["clip", "damage", "oasis repair"]).max(axis=1)
    print(table.groupby("damage", sort=False).mean(numeric_only=True).to_string(float_format="%9.2f"))
    print(
        f"closer to the ground truth than all baselines in {(table['oasis repair'] > best).sum()} of {len(table)} cases"
    )
    if csv:
        files.write_csv(csv, table)


if __name__ == "__main__":
    raise SystemExit(run_script(__doc__, evaluate_repairs, ("damage", "oasis repair")))
