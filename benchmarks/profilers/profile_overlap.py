"""Measure how well files overlap with a GPU, in scoring and in inference. A wait that releases the GIL stands for it.

The wait is as long as the work on files takes on one core: decoding, or reading and writing. That is timed in each
round. A GPU works behind the thread that launches its kernels, so the metrics' waits are queued. A network's wait
blocks, and the arithmetic on its output is looked up. Each ratio has a second row with a stricter wait. py-spy samples
the GIL, if it is on the PATH. The last row has the real PSNR, and compares clips of two lengths.

Arguments:
    clip PATH          a video or a folder of frames, which are resized
    --height N=720     the rows of the frames, which are 16:9
    --frames N=100     the most frames
    --methods N=1      how many outputs are scored together
    --mp4              store the clips as H.264 instead of PNG
    --rounds N=3       the median of so many rounds is reported
    --csv OUT.csv      also write the rows to this file
"""

import itertools
import os
import re
import shutil
import signal
import subprocess
import tempfile
import time
from collections import deque, namedtuple
from collections.abc import Callable, Iterator
from functools import partial, reduce
from pathlib import Path
from typing import Any
from unittest import mock

import numpy as np
import pandas as pd
import torch
from PIL import Image
from result_rows import append_rows, software_and_cores
from torch.overrides import TorchFunctionMode
from torch.utils._pytree import tree_leaves

import oasis
from oasis.benchmark.datasets.discovery import find_datasets
from oasis.benchmark.datasets.inputs import PreparedDataset
from oasis.benchmark.methods.inference import upscale, write_output
from oasis.benchmark.methods.protocol import InferenceProtocol
from oasis.cli.programs import run_script
from oasis.core.provenance import file_hashes
from oasis.core.runs import allocator
from oasis.data.video.source import frame_arrays
from oasis.data.video.target import write_clip
from oasis.data.video.tensors import frames_to_tensor
from oasis.networks.base import SingleImage
from oasis.networks.loaded import LoadedModel
from oasis.score.devices import torch_threads
from oasis.score.metrics import perceptual, pixel
from oasis.score.metrics.meter import Frame
from oasis.score.request import ScoreRequest
from oasis.score.scoring import score_outputs
from oasis.upscaling.planning import upscale_file

SAMPLES_PER_SECOND = 200
METRICS = ("psnr", "ssim", "lpips")
QUEUED_FRAMES = 2
"""By so many frames the launching thread may be ahead of the GPU."""
DISTINCT_OUTPUTS = 8
GT, LQ = "dataset/gt", "dataset/lq"
Seconds = namedtuple("Seconds", "wall of_thread cpu")


class DeviceQueue:
    """Stands for a GPU that needs `seconds` for so many `calls`. The caller may be `ahead` by some, until the last."""

    def __init__(self, seconds: float, calls: int, ahead: int) -> None:
        self._each, self._left, self._ahead = seconds / calls, calls, ahead
        self._idle_at = 0.0

    def launch(self) -> None:
        """Queue a call."""
        now = time.perf_counter()
        self._idle_at = max(now, self._idle_at) + self._each
        self._left -= 1
        time.sleep(max(0.0, self._idle_at - now - self._each * min(self._ahead, self._left)))


class CachedArithmetic(TorchFunctionMode):
    """Computes each function of some tensors, and of its own results, only once. A GPU would spare the host that."""

    def __init__(self, tensors: list[torch.Tensor]) -> None:
        super().__init__()
        self._known = {id(tensor): tensor for tensor in tensors}
        self._results: dict[object, object] = {}

    def __torch_function__(self, function: Callable[..., Any], _: object, args: Any = (), kwargs: Any = None) -> object:
        if not args or id(args[0]) not in self._known:
            return function(*args, **kwargs or {})
        key = function, str(kwargs), *(id(value) if torch.is_tensor(value) else str(value) for value in args)
        if key not in self._results:
            result = self._results[key] = function(*args, **kwargs or {})
            self._known |= {id(part): part for part in tree_leaves(result) if torch.is_tensor(part)}
        return self._results[key]


class WaitingNetwork(torch.nn.Module):
    """Returns given frames in turn, each after `seconds`."""

    def __init__(self, outputs: list[torch.Tensor]) -> None:
        super().__init__()
        self.seconds = 0.0
        self._outputs = itertools.cycle(outputs)

    def forward(self, _: torch.Tensor) -> torch.Tensor:
        """Wait."""
        time.sleep(self.seconds)
        return next(self._outputs)


def timed(call: Callable[[Path], object], name: str = "") -> Seconds:
    """Time a function, which gets an empty folder, or a `name` in one."""
    clocks = time.perf_counter, time.thread_time, lambda: time.process_time() + sum(os.times()[2:4])  # with ffmpeg
    with tempfile.TemporaryDirectory() as folder:
        start = np.array([clock() for clock in clocks])
        call(Path(folder, name))
        return Seconds(*[clock() for clock in clocks] - start)


def gil_seconds(call: Callable[[Path], object], samples: Path) -> float:
    if not shutil.which("py-spy"):
        return np.nan
    options = f"record --gil --nonblocking --format raw --rate {SAMPLES_PER_SECOND} --pid {os.getpid()}".split()
    with subprocess.Popen(["py-spy", *options, "--output", samples], stdout=subprocess.DEVNULL) as sampler:
        time.sleep(1)
        timed(call)
        sampler.send_signal(signal.SIGINT)
    counts = re.findall(rb"(?:^|\)) (\d+)$", samples.read_bytes(), re.MULTILINE)  # it can misread the names before them
    return sum(map(int, counts)) / SAMPLES_PER_SECOND


def write_resized(path: Path, images: list[Image.Image], sizes: list[tuple[int, int]]) -> None:
    """Write a video, or PNG files with Pillow's row filters, as other people's files have them."""
    resized = (reduce(Image.Image.resize, sizes, image) for image in images)
    (path.parent if path.suffix else path).mkdir(parents=True)
    if path.suffix:
        write_clip(path, (frames_to_tensor(np.array(image)) for image in resized), 25)
        return
    for number, image in enumerate(resized):
        image.save(path / f"{number:08d}.png", compress_level=1)


def read(clips: list[Path], _: Path) -> int:
    return sum(1 for clip in clips for _ in frame_arrays(clip))


def scoring(gt: Path, outputs: list[Path], pairs: int) -> Iterator[tuple[str, float]]:
    def score(seconds: float, ahead: int, out: Path) -> None:
        queue = DeviceQueue(seconds, len(METRICS) * pairs, ahead)

        def wait(batch: torch.Tensor, *_: object, **__: object) -> torch.Tensor:
            for _output in range(len(batch)):
                queue.launch()
            return torch.ones(len(batch))

        requests = (ScoreRequest(outputs=path.parent, gt=gt.parent, metrics=",".join(METRICS)) for path in outputs)
        stack = partial(Frame.batch, device="cpu:0")  # under this name, frames are copied into batches as for a GPU
        with (
            mock.patch.object(Frame, "batch", lambda images, _: stack(images)),
            mock.patch.dict(pixel.PROTOCOLS, dict.fromkeys(("psnr@y", "ssim@y"), pixel.Protocol(lambda x: x, wait))),
            mock.patch.object(perceptual, "_lpips", lambda name, network, region, batch, gt: wait(batch)),
        ):
            assert all(method.outcome.complete for method in score_outputs(*requests, out=out))

    decoding = timed(partial(read, [gt, *outputs])).wall
    queued = partial(score, decoding, QUEUED_FRAMES * len(METRICS) * len(outputs))
    run = timed(queued)
    yield "scoring: run / wait", run.wall / decoding
    yield "scoring: run / wait that blocks", timed(partial(score, decoding, 0)).wall / decoding
    yield "scoring: ms of decoding per pair", 1000 * decoding / pairs
    yield "scoring: ms of the launching thread per pair", 1000 * run.of_thread / pairs
    yield "scoring: ms under the GIL per pair", 1000 * gil_seconds(queued, gt.parents[1] / "samples") / pairs


def further_pair(short: Path, long: Path, names: list[str], rounds: int) -> float:
    """Return the CPU time that `oasis bench` needs more for the longer clips, divided by that of their decoding."""

    def bench(root: Path, out: Path) -> None:
        methods = {name: root / name for name in names}
        file_hashes.remembered.clear()  # as in a first run
        oasis.bench(methods, data=root / GT, metrics="psnr", device="cpu", out=out)

    clips = [next((short / name).iterdir()) for name in (GT, *names)]
    calls = partial(bench, short), partial(bench, long), partial(read, clips)
    # The least times, because a difference magnifies the noise of a shared machine.
    of_short, of_long, decoding = np.min([[timed(call).cpu for call in calls] for _ in range(rounds)], axis=0)
    return (of_long - of_short) / (2 * decoding)


def inference(lq: Path, gt: Path) -> Iterator[tuple[str, float]]:
    (clip,) = PreparedDataset(find_datasets(gt.parents[1])[0], None, gt.parents[2] / "work").clips
    count = clip.size.frames
    frames = list(map(frames_to_tensor, itertools.islice(frame_arrays(gt), DISTINCT_OUTPUTS)))
    outputs = [frame[None] / 255 for frame in frames]
    network = WaitingNetwork(outputs)
    model = LoadedModel(model=SingleImage("wait", 4, network), name="wait", weights_sha256="")
    commands: dict[str, tuple[str, Callable[[Path], object]]] = {
        "upscale": (gt.name, lambda path: upscale_file(model, lq, path)),
        "bench": ("stored.mkv", lambda path: write_output(model, InferenceProtocol(), clip, path, "wait")),
    }
    inputs, arithmetic = list(map(frames_to_tensor, frame_arrays(lq))), CachedArithmetic(outputs)
    for command, (name, run) in commands.items():
        write = partial(write_clip, frames=itertools.islice(itertools.cycle(frames), count), fps=25, fast=True)
        files = Seconds(*np.add(timed(partial(read, [lq])), timed(write, name)))
        yield f"oasis {command}: CPU ms of reading and writing per frame", 1000 * files.cpu / count
        with torch_threads(1), arithmetic:
            network.seconds = 0.0
            timed(run, name)  # fills the cache
            in_memory = timed(lambda _: deque(upscale(model, InferenceProtocol(), inputs), 0)).wall
            for kind, wait in (("wait", files.cpu), ("wait as long as the files take on all cores", files.wall)):
                network.seconds = max(0.0, wait - in_memory) / count  # a GPU does the arithmetic on inputs too
                yield f"oasis {command}: inference / {kind}", timed(run, name).wall / wait


def profile_overlap(
    clip: Path, height: int, frames: int, methods: int, mp4: bool, rounds: int, csv: Path | None
) -> None:
    allocator.keep_freed_memory()
    images = [Image.fromarray(rgb) for rgb in itertools.islice(frame_arrays(clip), frames)]
    size, small, file = (height * 16 // 9, height), (height * 4 // 9, height // 4), "clip.mp4" if mp4 else "clip"
    sizes = {f"method{n}": [(small[0] + n, small[1]), size] for n in range(methods)}
    with tempfile.TemporaryDirectory() as folder:
        root, thrice = Path(folder, "once"), Path(folder, "thrice")
        for name, steps in (sizes | {GT: [size], LQ: [small]}).items():
            write_resized(root / name / file, images, steps)
            write_resized(thrice / name / file, images + images[::-1] + images, steps)
        rows: list[tuple[str, float]] = []
        for _ in range(rounds):
            rows += scoring(root / GT / file, [root / name / file for name in sizes], methods * len(images))
            rows += inference(root / LQ / file, root / GT / file)
        ratio = further_pair(root, thrice, list(sizes), rounds)
        rows.append(("oasis bench: CPU time of a further pair with PSNR / decoding", ratio))
    table = pd.DataFrame(rows, columns=["quantity", "value"]).groupby("quantity", sort=False, as_index=False).median()
    print(table.to_string(index=False, float_format="%.2f"))
    case = {"height": height, "frames": len(images), "methods": methods, "format": "mp4" if mp4 else "png"}
    append_rows(csv, table.assign(**case, **software_and_cores("torch", "av")))


if __name__ == "__main__":
    raise SystemExit(run_script(__doc__, profile_overlap, ("quantity", "value", "methods")))
