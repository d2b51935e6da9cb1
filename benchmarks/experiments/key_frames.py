"""Measure what key frames save and lose on whole frames, against the same reduced model on every frame.

    python benchmarks/experiments/key_frames.py --gt Vid4/GT --reduced runs/atlas/rlfn/reduced
    python benchmarks/experiments/key_frames.py --gt VIDEOS --frames 100:133 --reduced runs/atlas/span-48/reduced
    python benchmarks/experiments/key_frames.py --lq VideoLQ --frames 17 --rounds 1 --reduced runs/real/reduced

Run it on idle cores, or with --cpu-time.

Each folder must be in the result folder of a published single-image network's analysis. Ground
truth is degraded first; footage without it (--lq) is scored by NIQE, and by LPIPS to the original. Clips are upscaled
from 8-bit frames in memory to 8-bit frames in memory. In each round, key frames upscale the whole clip. The other
models upscale the next part of it, so that they see each frame once. The models take turns after every frame.

Each clip's row replaces the stored one, and its worst tile is drawn into --work: the original, every frame, key frames
and the ground truth, at three consecutive frames.
"""

import argparse
import json
import statistics
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pandas as pd
import torch
from PIL import Image

import oasis
from oasis.core import files
from oasis.core.runs.timing.machine import processor_name
from oasis.core.runs.timing.rounds import Seconds
from oasis.data.video.tensors import from_network
from oasis.networks.deploy.deployment import OPENVINO, Deployment
from oasis.networks.reduced.graphs import frame_graph
from oasis.networks.stack.build import upscale_frames
from oasis.networks.stack.capabilities import capabilities_of
from oasis.networks.upscaler import Network
from oasis.redundancy import quality
from oasis.redundancy.executing.exporting import export_frame
from oasis.redundancy.inputs.samples import Cropping, Sample, read_samples
from oasis.redundancy.options import DEGRADATIONS, MAX_SIDE
from oasis.redundancy.reducing import tiles
from oasis.score.metrics import of_tensors

STORED = Path(__file__).parents[2] / "reports" / "redundancy" / "key_frames.csv"
MAX_CLIPS, FEW_FRAMES = 30, 3
SCORED = slice(3, None, 4)
"""The frames that are scored without ground truth; key frames fall on them least often."""
REDUCED = ("every_frame", "key_frames")
Clock = Callable[[], float]
Outputs = dict[str, torch.Tensor]


def run(model: Network, clip: Sample) -> Iterator[tuple[torch.Tensor, float]]:
    return ((from_network(output.pixels), output.computed) for output in upscale_frames(model, clip.lq))


def load_models(network: str, folder: Path, *, lossless: bool) -> dict[str, Network]:
    """Load what is compared. Each clip gets new copies, because OpenVINO compiles only the first few sizes."""
    models = {"original": oasis.load_model(network).model}
    if lossless:
        model = models["lossless"] = oasis.load_model(network).model
        Deployment(OPENVINO, [frame_graph(model, export_frame(model))]).install(model)
    models["every_frame"] = oasis.load_model(folder, key_frames=False).model
    return models | {"key_frames": oasis.load_model(folder).model}


def upscale_in_turns(
    models: dict[str, Network], clip: Sample, rounds: int, *, is_unchanged: bool, clock: Clock = time.perf_counter
) -> tuple[Outputs, Seconds, list[float]]:
    """Return the output of each model, its seconds per round for the whole clip, and the shares with key frames.

    If the reduced network `is_unchanged`, its output stands for the original's, which is timed on a few frames only.
    """
    for name, model in models.items():  # reduced models compile the sizes of their regions
        capabilities_of(model).takes_crops()  # a trial on first use
        list(run(model, clip if rounds > 1 and name in REDUCED else clip.part(slice(1))))
    streams = {name: run(model, clip) for name, model in models.items()}
    frames, seconds = {name: list[Any]() for name in models}, {name: list[float]() for name in models}
    for part in clip.lq.tensor_split(rounds):
        streams["key_frames"], frames["key_frames"] = run(models["key_frames"], clip), []
        parts = {
            "key_frames": clip.lq,
            "lossless": part[:FEW_FRAMES],
            "original": part[:FEW_FRAMES] if is_unchanged else part,
        }
        counts = {name: len(parts.get(name, part)) for name in models}
        for name in models:
            seconds[name].append(0.0)
        turns = [(index / count, name) for name, count in counts.items() for index in range(count)]
        for _, name in sorted(turns):
            start = clock()
            frames[name].append(next(streams[name]))
            seconds[name][-1] += (clock() - start) * len(clip.lq) / counts[name]
    if is_unchanged:
        frames["original"] = frames["every_frame"]
    outputs = {name: torch.stack([frame for frame, _ in frames[name]]) for name in ("original", *REDUCED)}
    return outputs, seconds, [share for _, share in frames["key_frames"]]


def compare(
    models: dict[str, Network],
    clip: Sample,
    rounds: int,
    image: Path,
    *,
    is_unchanged: bool,
    clock: Clock = time.perf_counter,
    scored: bool = True,
) -> dict[str, Any]:
    """Return the row of one clip, and draw its worst tile."""
    rounds = min(rounds, len(clip.lq))
    outputs, seconds, shares = upscale_in_turns(
        models, clip, rounds, is_unchanged=is_unchanged or not scored, clock=clock
    )
    row: dict[str, Any] = {"clip": clip.name, "frames": len(clip.lq), "size": "x".join(map(str, clip.lq.shape[2:]))}
    row |= {"computed": statistics.fmean(shares), "rounds": rounds}
    row |= {f"{name}_seconds": statistics.fmean(times) for name, times in seconds.items()}
    row |= {f"{name}_rounds": " ".join(f"{value:.4g}" for value in seconds[name]) for name in REDUCED}
    if not scored:
        return row
    for name, frames in outputs.items():
        scores = quality.scores(frames / 255, clip.gt, "cpu", lpips_frames=8)
        row |= {f"{name}_{metric}": scores.get(metric) for metric in ("psnr", "lpips")}
        if clip.gt is None:
            row[f"{name}_niqe"] = oasis.evaluate(frames[SCORED], metrics=["niqe@basicsr"])["mean"].item()
            row[f"{name}_distance"] = of_tensors.lpips(frames[SCORED] / 255, outputs["original"][SCORED], "cpu")
        row |= {f"{name}_flicker": quality.flicker(frames / 255, clip)}
    if (transferred := torch.tensor(shares) < 1).any():
        row["sharpness"] = quality.sharpness_ratio(outputs["key_frames"][transferred], outputs["original"][transferred])
    found = tiles.compare_tiles(outputs["key_frames"], outputs["every_frame"], clip)
    draw_tile([*outputs.values(), *([] if clip.gt is None else [clip.gt])], found["crops"]["worst"], image)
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
    clips = parser.add_mutually_exclusive_group(required=True)
    clips.add_argument("--gt", type=Path, help="a folder of clean clips")
    clips.add_argument("--lq", type=Path, help="a folder of real footage")
    parser.add_argument("--degradation", choices=DEGRADATIONS, default="bicubic", help="how --gt becomes the input")
    parser.add_argument("--crop", type=int, nargs=2, default=(MAX_SIDE, MAX_SIDE), help="LQ rows and columns")
    parser.add_argument("--reduced", type=Path, nargs="+", required=True, help="reduced models")
    parser.add_argument("--frames", type=frame_range, default="50", help="of each clip: [START:]STOP[:STEP]")
    parser.add_argument("--rounds", type=int, default=6, choices=range(1, 9), help="six give a confidence interval")
    parser.add_argument("--lossless", action="store_true", help="also time the original as one graph in OpenVINO")
    parser.add_argument("--cpu-time", action="store_true", help="count the CPU time of one thread, on a busy machine")
    parser.add_argument("--no-scores", action="store_true", help="only measure the time")
    parser.add_argument("--work", type=Path, default=Path("runs/key-frames"), help="folder for the images")
    parser.add_argument("--out", type=Path, default=STORED, help="the table to update")
    args = parser.parse_args()
    if args.cpu_time:
        torch.set_num_threads(1)
    options: dict[str, Any] = {
        "clock": time.process_time if args.cpu_time else time.perf_counter,
        "scored": not args.no_scores,
    }
    args.work.mkdir(parents=True, exist_ok=True)
    for folder in args.reduced:
        network = json.loads((folder.parent / "redundancy.json").read_text(encoding="utf-8"))["model"]
        recipe = json.loads((folder / "reduced.json").read_text(encoding="utf-8"))
        size, scale = tuple(args.crop), oasis.load_model(network).model.scale
        cropping = Cropping(
            frames=args.frames.stop, crop=size, scale=scale, max_clips=MAX_CLIPS, degradation=args.degradation
        )
        for clip in read_samples(args.lq, args.gt, cropping):
            row = {"network": network, "start": args.frames.start or 0, "step": args.frames.step or 1}
            image = args.work / f"{network}-{clip.name}-{row['step']}.png"
            models = load_models(network, folder, lossless=args.lossless)
            row |= compare(
                models, clip.part(args.frames), args.rounds, image, is_unchanged=not recipe["steps"], **options
            )
            table = pd.DataFrame([row | {"processor": processor_name("cpu"), "threads": torch.get_num_threads()}])
            print(table.round(4).to_csv(index=False), flush=True)
            if args.out.exists():
                table = pd.concat([pd.read_csv(args.out, dtype={"clip": str}), table])
            files.write_csv(args.out, table.drop_duplicates(["network", "clip", "step"], keep="last"), 4)


if __name__ == "__main__":
    main()
