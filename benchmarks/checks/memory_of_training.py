"""Compare the dry run of `wan-cut` with a real run on the CPU, and measure what saving and resuming add to the RAM.

Each setup trains two steps in float32 under torchrun, saves, and resumes for a third. Memory is the sum of the ranks'
anonymous pages, sampled every 10 ms. Mapped files are left out, because the ranks share them and Linux can drop them.

Arguments:
    --setups TEXT=ddp:1,ddp:2,fsdp:2  strategies and numbers of ranks
    --stage latent|pixel=pixel  the stage of the preset
    --crop TEXT=5x64x64    frames, height and width of the crops, one per rank
    --rank-of FOLDER       internal: be one rank of the run in this folder
"""

import contextlib
import json
import os
import re
import subprocess
import sys
import tempfile
import threading
import time
from dataclasses import replace
from pathlib import Path
from unittest import mock

import numpy as np
import pandas as pd

from oasis.cli.programs import run_script
from oasis.train import loop, memory_estimate, state
from oasis.train.dataset import ClipCrops
from oasis.train.forecast import Forecast
from oasis.train.parallel import Parallel, Processes
from oasis.train.run import TrainingSettings, run_training
from oasis.train.shards import write_shards
from oasis.train.stages import PRESETS, CropSize, Stage, write_stages

PRESET = replace(PRESETS["wan-cut"], bf16=False)


def anonymous_bytes() -> int:
    """Return the memory of this process that no file backs."""
    return 1024 * int(re.findall(r"RssAnon:\s+(\d+)", Path("/proc/self/status").read_text(encoding="utf-8"))[0])


def run_rank(folder: Path, parallel: Parallel) -> None:
    """Train until a checkpoint after the second step or later, and write the peak memory and what saving added."""
    samples = []
    save = loop.Trainer._save

    def sample() -> None:
        while True:
            samples.append(anonymous_bytes())
            time.sleep(0.01)

    def save_and_stop(trainer: loop.Trainer, step: int) -> None:
        if step > 1:
            first, before = len(samples), anonymous_bytes()
            save(trainer, step)
            result = {"peak": max(samples), "saving": max([before, *samples[first:]]) - before}
            (folder / f"rank-{os.environ['RANK']}.json").write_text(json.dumps(result), encoding="utf-8")
            raise InterruptedError

    threading.Thread(target=sample, daemon=True).start()
    loop.SAVE_SECONDS = 0.0
    settings = TrainingSettings(
        preset="wan-cut", shards=folder / "shards", stages=folder / "stages.json", bf16=False, parallel=parallel
    )
    with mock.patch.object(loop.Trainer, "_save", save_and_stop), contextlib.suppress(InterruptedError):
        run_training(settings, folder / "run")


def launch(folder: Path, processes: Processes) -> pd.Series:
    """Start or resume the run, and return the sums of what its ranks measured."""
    torchrun = f"-m torch.distributed.run --standalone --local-addr=127.0.0.1 --nproc-per-node={processes.world} --"
    arguments = [__file__, "--setups", processes.parallel, "--rank-of", str(folder)]
    subprocess.run([sys.executable, *torchrun.split(), *arguments], check=True)
    return pd.DataFrame(json.loads(path.read_bytes()) for path in folder.glob("rank-*.json")).sum()


def measure(stage: Stage, processes: Processes, folder: Path) -> dict[str, float]:
    """Return estimated and measured bytes."""
    (size,) = stage.sizes
    generator = np.random.default_rng(0)
    clips = ClipCrops(
        {"noise": generator.integers(0, 256, (size.frames, size.height, size.width, 3), "uint8")}, PRESET.family
    )
    latents = generator.normal(size=memory_estimate.latent_shape(PRESET.config, size))
    write_shards(folder / "shards", clips, [size], 1, seed=0, encoder=lambda _: latents)
    write_stages(folder / "stages.json", [stage])
    new = launch(folder, processes)
    resumed = launch(folder, processes)
    forecast = Forecast(preset=PRESET, stages=[stage], table=None, crops={size.name: 1}, processes=processes)
    return {
        "dry run": memory_estimate.host_bytes(PRESET.config, processes, forecast.peak_bytes[stage.name]),
        "peak": new["peak"],
        "peak, resumed": resumed["peak"],
        "added by saving": max(new["saving"], resumed["saving"]),
        "disk, dry run": memory_estimate.disk_bytes(PRESET.config, [stage]),
        "two checkpoints": 2 * (folder / "run" / state.FILE).stat().st_size,
    }


def main(setups: str, stage: str, crop: str, rank_of: Path | None) -> None:
    """Print a line per setup."""
    if rank_of:
        run_rank(rank_of, "fsdp" if setups == "fsdp" else "ddp")
        return
    frames, height, width = map(int, crop.split("x"))
    template = {item.name: item for item in PRESET.stages}[stage]
    for parallel, ranks in re.findall(r"(ddp|fsdp):(\d+)", setups):
        size = CropSize(batch=int(ranks), frames=frames, height=height, width=width)
        short = replace(template, steps=4, sizes=(size,), accumulate=1)
        with tempfile.TemporaryDirectory() as folder:
            row = measure(short, Processes(world=int(ranks), parallel=parallel), Path(folder))
        print(f"{parallel}:{ranks}", *(f"{name} {value / 1e9:.2f} GB" for name, value in row.items()), sep="; ")


if __name__ == "__main__":
    sys.exit(run_script(__doc__, main))
