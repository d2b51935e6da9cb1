"""Measure how well files overlap with a GPU, in scoring and in inference. A wait that releases the GIL stands for it.

A run without a wait decodes, hashes and checks the alignment; the decoding alone is timed in one thread. The wait of
a network is as long as reading and writing. py-spy samples the GIL, if it is on the PATH. The last row has the real
PSNR, and compares clips of two lengths.

Arguments:
    clip PATH          a video or a folder of frames, which are resized
    --height N=720     the rows of the frames, which are 16:9
    --frames N=100     the most frames
    --methods N=1      how many outputs are scored together
    --mp4              store the clips as H.264 instead of PNG
    --rounds N=3       the least value of so many rounds is reported
    --csv OUT.csv      also write the rows to this file
"""

import itertools
import os
import shutil
import signal
import subprocess
import tempfile
import time
from collections import deque, namedtuple
from collections.abc import Callable, Iterator
from functools import partial, reduce
from pathlib import Path
from unittest import mock

import numpy as np
import pandas as pd
import torch
from PIL import Image
from result_rows import append_rows, software_and_cores

import oasis
from oasis.benchmark.datasets.discovery import find_datasets
from oasis.benchmark.datasets.inputs import PreparedDataset
from oasis.benchmark.methods.inference import upscale, write_output
from oasis.benchmark.methods.protocol import InferenceProtocol
from oasis.cli.programs import run_script
from oasis.core.runs import allocator
from oasis.data.video.source import frame_arrays
from oasis.data.video.target import write_clip
from oasis.data.video.tensors import frames_to_tensor
from oasis.networks.base import SingleImage
from oasis.networks.loaded import LoadedModel
from oasis.score.metrics import perceptual, pixel
from oasis.score.request import ScoreRequest
from oasis.score.scoring import score_outputs
from oasis.upscaling.planning import upscale_file

SAMPLES_PER_SECOND = 200
Seconds = namedtuple("Seconds", "wall of_thread cpu")


def least_seconds(call: Callable[[Path], object], rounds: int, name: str = "") -> Seconds:
    """Time a function, which gets an empty folder, or a `name` in one."""
    clocks = time.perf_counter, time.thread_time, time.process_time
    measured = []
    for _ in range(rounds):
        with tempfile.TemporaryDirectory() as folder:
            start = np.array([clock() for clock in clocks])
            call(Path(folder, name))
            measured.append([clock() for clock in clocks] - start)
    return Seconds(*np.min(measured, axis=0))


def gil_seconds(call: Callable[[Path], object], samples: Path) -> float:
    if not shutil.which("py-spy"):
        return np.nan
    options = f"record --gil --nonblocking --format raw --rate {SAMPLES_PER_SECOND} --pid {os.getpid()}".split()
    with subprocess.Popen(["py-spy", *options, "--output", samples], stdout=subprocess.DEVNULL) as sampler:
        time.sleep(1)
        least_seconds(call, 1)
        sampler.send_signal(signal.SIGINT)
    return sum(int(line.rpartition(" ")[2]) for line in samples.read_text().splitlines()) / SAMPLES_PER_SECOND


def write_resized(path: Path, images: list[Image.Image], sizes: list[tuple[int, int]]) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    write_clip(path, (frames_to_tensor(np.array(reduce(Image.Image.resize, sizes, image))) for image in images), 25)


def read(clips: list[Path], _: Path) -> int:
    return sum(1 for clip in clips for _ in frame_arrays(clip))


def scoring(gt: Path, outputs: list[Path], pairs: int, rounds: int) -> Iterator[tuple[str, float]]:
    def wait(batch: torch.Tensor, *_: object, **__: object) -> torch.Tensor:
        time.sleep(total_wait / pairs / 3)
        return torch.ones(len(batch))

    def score(out: Path) -> None:
        requests = (ScoreRequest(outputs=path.parent, gt=gt.parent, metrics="psnr,ssim,lpips") for path in outputs)
        assert all(method.outcome.complete for method in score_outputs(*requests, out=out))

    with (
        mock.patch.dict(pixel.PROTOCOLS, dict.fromkeys(("psnr@y", "ssim@y"), pixel.Protocol(lambda x: x, wait))),
        mock.patch.object(perceptual, "_lpips", lambda name, network, region, batch, gt: wait(batch)),
    ):
        total_wait = 0.0
        total_wait = least_seconds(score, rounds).wall
        yield "scoring: run / wait as long as a run without one", least_seconds(score, rounds).wall / total_wait
        total_wait = least_seconds(partial(read, [gt, *outputs]), rounds).wall
        run = least_seconds(score, rounds)
        yield "scoring: run / wait as long as the decoding", run.wall / total_wait
        yield "scoring: ms of decoding per pair", 1000 * total_wait / pairs
        yield "scoring: ms of the launching thread per pair", 1000 * run.of_thread / pairs
        yield "scoring: ms under the GIL per pair", 1000 * gil_seconds(score, gt.parents[1] / "samples") / pairs


def further_pair(roots: list[Path], names: list[str], rounds: int) -> Iterator[tuple[str, float]]:
    def bench(root: Path, out: Path) -> None:
        methods = {name: root / name for name in names}
        oasis.bench(methods, data=root / "gt", metrics="psnr", device="cpu", out=out)

    short, long = (least_seconds(partial(bench, root), rounds).cpu for root in roots)
    decoding = least_seconds(partial(read, [next((roots[0] / name).iterdir()) for name in ("gt", *names)]), rounds)
    yield "oasis bench: CPU time of a further pair with PSNR / decoding", (long - short) / decoding.cpu


def inference(lq: Path, gt: Path, rounds: int) -> Iterator[tuple[str, float]]:
    frames = list(map(frames_to_tensor, frame_arrays(gt)))
    outputs = itertools.cycle([frame[None] / 255 for frame in frames[:8]])

    class Wait(torch.nn.Module):
        def forward(self, _: torch.Tensor) -> torch.Tensor:
            time.sleep(wait / len(frames))
            return next(outputs)

    model = LoadedModel(model=SingleImage("wait", 4, Wait()), name="wait", weights_sha256="")
    (clip,) = PreparedDataset(find_datasets(gt.parents[1])[0], None, gt.parents[2] / "work").clips
    commands: dict[str, tuple[str, Callable[[Path], object]]] = {
        "upscale": (gt.name, lambda path: upscale_file(model, lq, path)),
        "bench": ("stored.mkv", lambda path: write_output(model, InferenceProtocol(), clip, path, "wait")),
    }
    wait, inputs = 0.0, list(map(frames_to_tensor, frame_arrays(lq)))
    to_levels = least_seconds(lambda _: deque(upscale(model, InferenceProtocol(), inputs), 0), rounds).wall
    for command, (name, run) in commands.items():
        writing = least_seconds(partial(write_clip, frames=frames, fps=25, fast=True), rounds, name)
        files = least_seconds(partial(read, [lq]), rounds).wall + writing.wall
        wait = max(0.0, files - to_levels)  # a GPU does that too
        seconds = least_seconds(run, rounds, name)
        yield f"oasis {command}: ms of reading and writing per frame", 1000 * files / len(frames)
        yield f"oasis {command}: inference / wait", seconds.wall / (to_levels + wait)


def profile_overlap(
    clip: Path, height: int, frames: int, methods: int, mp4: bool, rounds: int, csv: Path | None
) -> None:
    allocator.keep_freed_memory()
    images = [Image.fromarray(rgb) for rgb in itertools.islice(frame_arrays(clip), frames)]
    size, small, file = (height * 16 // 9, height), (height * 4 // 9, height // 4), "clip.mp4" if mp4 else "clip"
    sizes = {f"method{n}": [(small[0] + n, small[1]), size] for n in range(methods)}
    with tempfile.TemporaryDirectory() as folder:
        root, twice = Path(folder, "once"), Path(folder, "twice")
        for name, steps in (sizes | {"gt": [size], "lq": [small]}).items():
            write_resized(root / name / file, images, steps)
            write_resized(twice / name / file, images + images[::-1], steps)
        rows = [
            *scoring(root / "gt" / file, [root / name / file for name in sizes], methods * len(images), rounds),
            *inference(root / "lq" / file, root / "gt" / file, rounds),
            *further_pair([root, twice], list(sizes), rounds),
        ]
    table = pd.DataFrame(rows, columns=["quantity", "value"])
    print(table.to_string(index=False, float_format="%.2f"))
    case = {"height": height, "frames": len(images), "methods": methods, "format": "mp4" if mp4 else "png"}
    append_rows(csv, table.assign(**case, **software_and_cores("torch", "av")))


if __name__ == "__main__":
    raise SystemExit(run_script(__doc__, profile_overlap, ("quantity", "value", "methods")))
