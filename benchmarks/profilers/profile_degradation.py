"""Measure degraded frames per second for each recipe, in worker processes and including decoding, by step.

On a shared machine, compare frames per CPU second.

Arguments:
    --clip PLACE   a clean clip (default: a built-in one of 1280x720)
    --recipes [{recipes}...]  (default: all)
    --frames N=16  number of frames from the start of the clip
    --clips N=16   how many recipes are drawn for each name
    --workers N={cores}  number of processes
    --csv OUT.csv  also append the rows to this file
"""

import itertools
import os
import tempfile
import time
from collections import defaultdict
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path

import cv2
import pandas as pd
from scripts import append_rows, run_jobs, run_script, software_and_cores

from oasis.data import builtin
from oasis.data.degrade.recipes import NAMES, SCALE, apply_recipe, draw_recipe, generator_and_noise_seed
from oasis.data.degrade.stages import Frames, Stage
from oasis.data.video.source import clip_info, frame_arrays
from oasis.data.video.target import write_clip
from oasis.data.video.tensors import frames_to_tensor

STAGES = ("blur", "resize", "gaussian_noise", "poisson_noise", "jpeg", "video")


@dataclass
class Stopwatch:
    """CPU seconds of every kind of step; steps call each other for frames, and each is charged for its own work."""

    seconds: defaultdict[str, float] = field(default_factory=lambda: defaultdict(float))
    running: str = "rest"
    since: float = field(default_factory=time.process_time)

    def observe(self, stage: Stage, frames: Frames) -> Frames:
        """Pass frames on; what their making takes is the step's, except while it waits for a step before it."""
        while True:
            caller = self.switch(stage["op"])
            frame = next(frames, None)
            self.switch(caller)
            if frame is None:
                return
            yield frame

    def switch(self, step: str) -> str:
        """Charge the time since the last switch to the step that ran, let `step` run, and return who ran."""
        now, ran = time.process_time(), self.running
        self.seconds[ran] += now - self.since
        self.running, self.since = step, now
        return ran


def degrade_clip(clip: Path, frames: int, name: str, number: int) -> dict[str, float]:
    """Degrade the first frames of a clip by the `number`-th recipe that is drawn for a name.

    Return when that began and ended, how many frames there are, and the CPU seconds in all and of every kind of step.
    """
    cv2.setNumThreads(1)  # there is one worker per core
    start, cpu = time.monotonic(), time.process_time()  # the first has one origin for all processes of a machine
    pixels = list(itertools.islice(frame_arrays(clip), frames))
    generator, seed = generator_and_noise_seed(f"clip-{number}", 0)
    height, width = (side - side % SCALE for side in pixels[0].shape[:2])
    recipe = draw_recipe(name, generator, len(pixels), height, width)
    steps = Stopwatch()
    count = sum(1 for _ in apply_recipe(recipe, (frame[:height, :width] for frame in pixels), seed, steps.observe))
    times = {"start": start, "end": time.monotonic(), "frames": count, "cpu": time.process_time() - cpu}
    return times | {step: steps.seconds[step] for step in STAGES}


def measure_recipe(name: str, clip: Path, frames: int, clips: int, workers: int) -> dict[str, object]:
    """Degrade a clip by several recipes of a name, and return the row of the name."""
    results = pd.DataFrame(run_jobs(partial(degrade_clip, clip, frames, name), range(clips), workers))
    info, total, cpu = clip_info(clip), results["frames"].sum(), results["cpu"].sum()
    seconds = results[list(STAGES)].sum()
    seconds["rest"] = cpu - seconds.sum()  # decoding, drawing and rounding
    return {
        "recipe": name,
        "frames_per_s": total / (results["end"].max() - results["start"].min()),
        "frames_per_cpu_s": total / cpu,
        "slowest_clip_per_cpu_s": (results["frames"] / results["cpu"]).min(),
        "clips": clips,
        "frames": results["frames"][0],
        "height": info.height,
        "width": info.width,
        "workers": workers,
        **{f"{step}_ms": 1000 * spent / total for step, spent in seconds.items()},
    }


def profile_degradation(
    clip: Path | None, recipes: list[str] | None, frames: int, clips: int, workers: int, csv: Path | None
) -> None:
    rows = []
    with tempfile.TemporaryDirectory() as scratch:
        if not clip:
            clip, name = Path(scratch, "clip.mkv"), builtin.builtin_clip_names("test")[0]
            clear = builtin.render_clip(name, frames=frames, height=720, width=1280).hr
            write_clip(clip, frames_to_tensor(clear), builtin.FPS)
        for name in recipes or NAMES:
            rows.append(measure_recipe(name, clip, frames, clips, workers))
            print(pd.Series(rows[-1]).to_string(float_format="{:.1f}".format), end="\n\n", flush=True)
    append_rows(csv, pd.DataFrame(rows).assign(**software_and_cores("numpy", "opencv-python-headless", "av")))


if __name__ == "__main__":
    raise SystemExit(
        run_script(
            __doc__,
            profile_degradation,
            ("recipe", "frames_per_cpu_s", "workers"),
            recipes="|".join(NAMES),
            cores=os.cpu_count() or 1,
        )
    )
