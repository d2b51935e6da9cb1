"""Measure what key frames save and lose on whole frames, against the same reduced model on every frame.

    python benchmarks/experiments/key_frames.py --gt Vid4/GT --reduced runs/atlas/rlfn/reduced
    python benchmarks/experiments/key_frames.py --gt VIDEOS --frames 100:133 --reduced runs/atlas/span-48/reduced

Run it on idle cores. Each folder must be in the result folder of a published single-image network's analysis. Clips are
downscaled bicubically, and upscaled from 8-bit frames in memory to 8-bit frames in memory. In each round, key frames
upscale the whole clip. The original and the model on every frame, whose times do not depend on the content, upscale the
next part of it, so that they see each frame once.

Each clip's row replaces the stored one, and its worst tile is drawn into --work: the original, every frame, key frames
and the ground truth, at three consecutive frames.
"""

import argparse
import contextlib
import json
import statistics
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from unittest import mock

import pandas as pd
import torch
from PIL import Image

import oasis
from oasis import files
from oasis.keyframes.stream import KeyFrameStream, Output
from oasis.networks.key_frames import key_frames_of
from oasis.redundancy import quality
from oasis.redundancy.inputs.samples import Cropping, Sample, read_samples
from oasis.redundancy.options import MAX_SIDE
from oasis.redundancy.reducing import tiles
from oasis.runs.timing.machine import processor_name
from oasis.upscale import upscale
from oasis.upscale.network import Network

STORED = Path(__file__).parents[2] / "reports" / "redundancy" / "key_frames.csv"
MAX_CLIPS = 30
Outputs = dict[str, torch.Tensor]


def run(model: Network, clip: Sample) -> torch.Tensor:
    return torch.stack(list(upscale(model, clip.lq, model.tiling(*clip.lq.shape[2:]))))


@contextlib.contextmanager
def recording_shares() -> Iterator[list[float]]:
    """Record the share of each frame that goes through the network."""
    shares, outputs = list[float](), KeyFrameStream.outputs

    def recorded(stream: KeyFrameStream) -> Iterator[Output]:
        for output in outputs(stream):
            shares.append(output.computed)
            yield output

    with mock.patch.object(KeyFrameStream, "outputs", recorded):
        yield shares


def upscale_in_turns(models: dict[str, Network], clip: Sample, rounds: int) -> tuple[Outputs, dict[str, float]]:
    """Return the output of each model, and its seconds for the whole clip."""
    pieces = {name: list[torch.Tensor]() for name in models}
    seconds = dict.fromkeys(models, 0.0)
    for model in models.values():
        run(model, clip.part(slice(1)))
    for number, frames in enumerate(torch.arange(len(clip.lq)).tensor_split(rounds)):
        for name in list(models)[:: -1 if number % 2 else 1]:
            part, start = clip if name == "key_frames" else clip.part(frames), time.perf_counter()
            pieces[name].append(run(models[name], part))
            seconds[name] += time.perf_counter() - start
        del pieces["key_frames"][1:]
    seconds["key_frames"] /= rounds
    return {name: torch.cat(parts) for name, parts in pieces.items()}, seconds


def compare(models: dict[str, Network], clip: Sample, rounds: int, image: Path) -> dict[str, Any]:
    """Return the row of one clip, and draw its worst tile."""
    assert clip.gt is not None
    rounds = min(rounds, len(clip.lq))
    with recording_shares() as shares:
        outputs, seconds = upscale_in_turns(models, clip, rounds)
    shares = shares[-len(clip.lq) :]
    row: dict[str, Any] = {"clip": clip.name, "frames": len(clip.lq), "size": "x".join(map(str, clip.lq.shape[2:]))}
    row |= {"computed": statistics.fmean(shares), "rounds": rounds}
    for name, frames in outputs.items():
        scores = quality.scores(frames / 255, clip.gt, "cpu", lpips_frames=8)
        row |= {f"{name}_{metric}": scores.get(metric) for metric in ("psnr", "lpips")}
        row |= {f"{name}_flicker": quality.flicker(frames / 255, clip), f"{name}_seconds": seconds[name]}
    if (transferred := torch.tensor(shares) < 1).any():
        row["sharpness"] = quality.sharpness_ratio(outputs["key_frames"][transferred], outputs["original"][transferred])
    found = tiles.compare_tiles(outputs["key_frames"], outputs["every_frame"], clip)
    draw_tile([*outputs.values(), clip.gt], found["crops"]["worst"], image)
    return row | {"worst_tile": found["worst_tile"]}


def draw_tile(videos: list[torch.Tensor], crop: dict[str, Any], path: Path) -> None:
    first = max(0, min(crop["frame"] - 1, len(videos[0]) - 3))
    rows, columns = (slice(start, start + tiles.CROP) for start in crop["corner"])
    sheet = torch.cat([torch.cat(list(frames[first : first + 3, :, rows, columns]), 2) for frames in videos], 1)
    Image.fromarray(sheet.permute(1, 2, 0).contiguous().numpy()).save(path)


def frame_range(text: str) -> slice:
    """Parse STOP, START:STOP or START:STOP:STEP."""
    return slice(*map(int, text.split(":")))


@torch.no_grad()
def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--gt", type=Path, required=True, help="a folder of clean clips")
    parser.add_argument("--reduced", type=Path, nargs="+", required=True, help="reduced models with key frames")
    parser.add_argument("--frames", type=frame_range, default="50", help="of each clip: [START:]STOP[:STEP]")
    parser.add_argument("--rounds", type=int, default=3, choices=range(1, 9), help="timed rounds")
    parser.add_argument("--work", type=Path, default=Path("runs/key-frames"), help="folder for the images")
    parser.add_argument("--out", type=Path, default=STORED, help="the table to update")
    args = parser.parse_args()
    args.work.mkdir(parents=True, exist_ok=True)
    for folder in args.reduced:
        network = json.loads((folder.parent / "redundancy.json").read_text(encoding="utf-8"))["model"]
        models = {"original": oasis.load_model(network).model}
        models["every_frame"] = oasis.load_model(folder, key_frames=False).model
        models["key_frames"] = oasis.load_model(folder).model
        if key_frames_of(models["key_frames"]) is None:
            parser.error(f"{folder} does not use key frames")
        size, scale = (MAX_SIDE, MAX_SIDE), models["original"].scale
        cropping = Cropping(frames=args.frames.stop, crop=size, scale=scale, max_clips=MAX_CLIPS, degradation="bicubic")
        for clip in read_samples(None, args.gt, cropping):
            row = {"network": network, "start": args.frames.start or 0, "step": args.frames.step or 1}
            image = args.work / f"{network}-{clip.name}-{row['step']}.png"
            row |= compare(models, clip.part(args.frames), args.rounds, image)
            table = pd.DataFrame([row | {"processor": processor_name("cpu"), "threads": torch.get_num_threads()}])
            print(table.round(4).to_csv(index=False), flush=True)
            if args.out.exists():
                table = pd.concat([pd.read_csv(args.out, dtype={"clip": str}), table])
            files.write_csv(args.out, table.drop_duplicates(["network", "clip", "step"], keep="last"), 4)


if __name__ == "__main__":
    main()
