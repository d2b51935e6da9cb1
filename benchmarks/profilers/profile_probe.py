"""Check the times that `oasis flops` gives for scripts against a stopwatch, and the memory that it needs.

Three scripts are measured: docs/infer.py, the same with a compiled transformer, and one around the trained autoencoder
of Stable Diffusion, which is downloaded (335 MB). The stopwatch is around the model's lines, in runs without the probe
that take turns with the others. Its first clip does not count.

Arguments:
    --clips N=4     clips of a timed run
    --rounds N=5    runs of each kind
    --only NAMES=example,compiled,autoencoder,memory  what to measure
"""

import contextlib
import json
import shutil
import statistics
import subprocess
import sys
import tempfile
import time
from collections import defaultdict
from dataclasses import replace
from pathlib import Path

import torch

from oasis.attention.patterns import GLOBAL
from oasis.cli.programs import run_script
from oasis.core.runs.limits import frozen_objects
from oasis.data.video.target import write_clip
from oasis.data.video.timestamps import FPS
from oasis.profiling.scripts.costs import ScriptCount
from oasis.profiling.scripts.jobs import Job, Reports
from oasis.profiling.scripts.kinds import measure_kinds
from oasis.profiling.scripts.programs import CommandLine
from oasis.profiling.scripts.rounds import PLAIN, time_rounds, with_interval
from oasis.routing import RoutingTable

EXAMPLE = Path(__file__).resolve().parents[2] / "docs" / "infer.py"
STOPWATCH = """
import atexit, json, pathlib, re, time

laps = []

def stopwatch(function):
    def call(*args):
        start = time.perf_counter()
        result = function(*args)
        laps.append(time.perf_counter() - start)
        return result
    return call

@atexit.register
def save():
    pathlib.Path("laps.json").write_text(json.dumps(laps))
    with open("peaks.txt", "a") as file:
        print(re.search(r"VmHWM:\\s*(\\d+)", pathlib.Path("/proc/self/status").read_text())[1], file=file)
"""
AUTOENCODER = """
import torch
from diffusers import AutoencoderKL

vae = AutoencoderKL.from_pretrained("stabilityai/sd-vae-ft-mse")

@stopwatch
@torch.no_grad()
def round_trip(frame):
    return vae.decode(vae.encode(frame).latent_dist.mode()).sample

for clip in pathlib.Path("clips").iterdir():
    round_trip(torch.rand(1, 3, 64, 96)).numpy()
"""
MANY_CALLS = """
import sys, torch

layers = torch.nn.Sequential(*(torch.nn.Conv2d(3, 3, 1) for _ in range(10))).requires_grad_(False)
for _ in range(int(sys.argv[1]) // len(layers)):
    frame = torch.rand(1, 3, 16, 16)
    for layer in layers:
        frame = layer(frame).tanh()
"""
CALLS = 2000


def source_of(name: str) -> str:
    """Return a script that keeps a stopwatch."""
    if name == "autoencoder":
        return STOPWATCH + AUTOENCODER
    source = EXAMPLE.read_text(encoding="utf-8").replace("\ndef predict(", "\n@stopwatch\ndef predict(")
    if name == "compiled":
        source = source.replace("Transformer().eval()", "torch.compile(Transformer().eval())")
    return STOPWATCH + source


def unrestricted_routing(program: CommandLine, part: str) -> RoutingTable:
    """Return a routing in which every head of a part is global."""
    options = {"patterns": ["frame"], "queries": 4, "detail": 0, "part": part}
    reports = program.run(Job(name="statistics", options=options))
    watched = reports.of("watched")[0]
    layers = {entry["layer"]: "G" * len(entry["heads"]) for entry in reports.of("layer")}
    return RoutingTable(
        model=watched["model"],
        weights_sha256=watched["weights_sha256"],
        patterns={"G": GLOBAL},
        layers=tuple(layers.values()),
    )


def check_times(name: str, clips: int, rounds: int) -> None:
    Path("script.py").write_text(source_of(name), encoding="utf-8")
    program = CommandLine([sys.executable, "script.py", "clips", "output"])

    def run(job: Job, purpose: str) -> Reports:
        return program.run(job)

    routed = Job(routing=unrestricted_routing(program, "decoder" if name == "autoencoder" else "transformer"))
    counted = program.run(replace(routed, name="count"))
    routed = replace(routed, positions=counted.positions)
    plan = ScriptCount.of(counted).plan
    calls = program.run(Job())
    ratios = defaultdict[str, list[float]](list)
    for _ in range(rounds):
        subprocess.run(program.arguments, check=True, capture_output=True)
        stopwatch = clips * statistics.fmean(json.loads(Path("laps.json").read_text(encoding="utf-8"))[1:])
        kinds = measure_kinds(run, Job(), plan, calls, trace=False)
        timed = time_rounds(run, routed, plan)
        assert timed.is_warm(PLAIN)
        (seconds,) = timed.seconds(PLAIN)
        ratios["warm time / stopwatch"].append(seconds / stopwatch)
        ratios["sum of kinds / warm time"].append(sum(sum(x[""].values()) for x in kinds.parts.values()) / seconds)
        ratios["speed-up credited to a routing that restricts nothing"] += timed.speed_ups()
        ratios["the same over the script as it is"] += timed.speed_ups(PLAIN)
    for what, values in ratios.items():
        print(f"{name}: {what}: {with_interval(values, '{:.2f}')}", flush=True)


def check_memory() -> None:
    Path("script.py").write_text(STOPWATCH + MANY_CALLS, encoding="utf-8")
    command = [sys.executable, "-c", f"{STOPWATCH}\nfrom oasis.cli import main\nmain()", "flops", "--time", "--"]
    for calls in (CALLS, 10 * CALLS):
        Path("peaks.txt").unlink(missing_ok=True)
        subprocess.run([*command, sys.executable, "script.py", str(calls)], check=True, capture_output=True)
        peaks = (int(line) // 1024 for line in Path("peaks.txt").read_text(encoding="utf-8").split())
        print("{} calls: peak MiB when counted {}, timed {}, split by kind {}; OASIS {}".format(calls, *peaks))
        program = CommandLine([sys.executable, "script.py", str(calls)])
        with frozen_objects():  # or one pass of the garbage collector through torch takes longer than the count
            start = time.process_time()
            ScriptCount.of(program.run(Job(name="count")))
        print(f"{calls} calls: OASIS reads and counts their trace in {time.process_time() - start:.2f} CPU s")


def profile_probe(clips: int, rounds: int, only: str) -> None:
    with tempfile.TemporaryDirectory() as folder, contextlib.chdir(folder):
        Path("clips").mkdir()
        write_clip(Path("clips", "0"), torch.randint(0, 256, (17, 3, 48, 80), dtype=torch.uint8), FPS)
        for number in range(1, clips):
            shutil.copytree("clips/0", f"clips/{number}")
        for name in only.split(","):
            if name == "memory":
                check_memory()
            else:
                check_times(name, clips, rounds)


if __name__ == "__main__":
    raise SystemExit(run_script(__doc__, profile_probe))
