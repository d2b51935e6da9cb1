"""Benchmark data loading (on the fly and from shards) and training steps, as ratios within one run.

`python benchmarks/profilers/profile_training.py --preset tiny` needs no data: it trains on the built-in clips.
With `--csv FILE` rows are appended, with the CPU, the number of threads and the torch version.

Arguments:
    --preset {presets}=tiny  the training preset
    --crops N=32   crops per size in the shards
    --steps N=5    timed training steps, after two warm-up steps
    {device}
    --csv OUT.csv  also append the rows to this file
"""

import dataclasses
import itertools
import tempfile
import time
from functools import partial
from pathlib import Path

import pandas as pd
import torch
from scripts import append_rows, run_script

from oasis.cli.options import DEVICE_OPTION
from oasis.core.runs.timing.machine import processor_name
from oasis.core.runs.timing.rounds import measure
from oasis.score.devices import choose_device
from oasis.train import shards
from oasis.train.dataset import ClipCrops, Corpus, builtin_training_clips
from oasis.train.initialisation import new_model
from oasis.train.loop import TrainingRun, train
from oasis.train.parallel import Processes
from oasis.train.perceptual import load_features
from oasis.train.shards import Shards
from oasis.train.stages import PRESETS, Preset, Stage, need_latents

ROUNDS = 5


def profile_training(preset: str, crops: int, steps: int, device: str | None, csv: Path | None) -> None:
    what, where = PRESETS[preset], choose_device(device)
    size = what.stages[-1].sizes[0]
    clips = ClipCrops({name: clip.hr for name, clip in itertools.islice(builtin_training_clips(), 4)}, what.family)
    with tempfile.TemporaryDirectory() as temporary:
        shards.write_shards(Path(temporary) / "shards", clips, [size], crops, seed=0)
        stored = Shards(Path(temporary) / "shards")
        corpora = {"on the fly": Corpus(clips, [size], seed=0), "shards": Corpus(stored, [size], seed=0)}
        batches = {name: partial(next, map(corpus.batch, itertools.count())) for name, corpus in corpora.items()}
        seconds = {name: time.p50 for name, time in measure(batches, ROUNDS, warm_up=0).items()}
        rows = [
            {"what": f"batch {name}", "seconds": median, "ratio": seconds["on the fly"] / median}
            for name, median in seconds.items()
        ]
        for stage in what.stages:
            if what.config.vae.kind == "small" or not need_latents([stage]):
                source = stored if size in stage.sizes else clips
                rows.append(time_training_steps(what, steps, stage, source, where, Path(temporary) / stage.name))
    table = pd.DataFrame(rows).assign(
        preset=preset,
        crop=f"{size.batch}x{size.name}",
        device=processor_name(where),
        threads=torch.get_num_threads(),
        torch=torch.__version__,
    )
    print(table.to_string(index=False))
    append_rows(csv, table)


def time_training_steps(
    preset: Preset, count: int, stage: Stage, source: ClipCrops | Shards, where: str, folder: Path
) -> dict[str, object]:
    """Time `count` whole steps of a stage, crops of the first size, with everything that the loop does."""
    if where == "cuda":
        torch.cuda.reset_peak_memory_stats()  # or a stage would show what one before it took
    model = new_model(preset, source, stage.sizes[:1], seed=0)
    model.dit.checkpointing = preset.checkpointing
    seconds = []
    for number, steps in enumerate((1, 2, 2 + count)):  # the first run pays for imports and caches
        run = TrainingRun(
            source=source,
            schedule=preset.schedule,
            stages=(dataclasses.replace(stage, sizes=stage.sizes[:1], steps=steps, warmup=1),),
            folder=folder / str(number),
            seed=0,
            bf16=preset.bf16,
            features=load_features("random") if "perceptual" in stage.losses else None,
            processes=Processes(device=where),
        )
        started = time.perf_counter()
        train(model, run)
        seconds.append(time.perf_counter() - started)
    peak = torch.cuda.max_memory_allocated() / 2**20 if where == "cuda" else None
    return {"what": f"step {stage.name}", "seconds": (seconds[2] - seconds[1]) / count, "peak_mib": peak}


if __name__ == "__main__":
    raise SystemExit(
        run_script(
            __doc__, profile_training, ("what", "seconds", "preset"), presets="|".join(PRESETS), device=DEVICE_OPTION
        )
    )
