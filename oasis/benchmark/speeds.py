"""The timing protocol of the benchmark, and its run under pytest-benchmark for built-in networks and attention.

Every model upscales the same random clip from 8-bit frames in memory to 8-bit frames in memory: once to warm up, then
`TURNS` times. On a CPU the whole clip would take minutes, so each distinct piece of it is timed and counted as often as
it occurs.
"""

import json
import os
import statistics
import subprocess
import sys
import tempfile
from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import numpy as np
import torch

import oasis
from oasis import files, runs, upscale
from oasis.benchmark.load import machine_is_idle
from oasis.benchmark.method_types import NetworkEntrant
from oasis.benchmark.methods import Method
from oasis.errors import UserError
from oasis.files import tables
from oasis.networks.base import Recurrent
from oasis.networks.custom import CustomNetwork
from oasis.profiling.clips import Size, works_frame_by_frame
from oasis.routing.shares import THIRDS
from oasis.runs.precision import exact_float32
from oasis.runs.timing.machine import MachineState, machine_record, machine_state, processor_name
from oasis.upscale.network import Network

VARIABLE = "OASIS_TIMED"
"""The environment variable with the path of the file that tells `timed.py` what to time."""
SIZE = (32, 180, 320)
"""Frames, height and width of the timed input. The output is 1280x720 like most test sets, and as long as UDM10."""
FRAME_PIECE, CLIP_PIECE = 2, 4
"""Frames that are timed on a CPU, for models that work frame by frame and for those that take a whole clip."""
TURNS = 3
HOW_TO_SKIP = " (--no-timing skips the timing)"
LENGTHS, FRAME = (1, 3, 5, 9), (16, 24)
"""Latent frames on which attention is timed, and the tokens of each; nine stand for 33 frames."""
ATTENTION = {
    "dense": "global",
    "a third each": THIRDS,
    **{name: name for name in ("frame", "window-8x8", "window-3x5x5")},
}
"""Head patterns of each timed attention layer, by its label in the plot."""


def describe_size() -> str:
    """Return the size of the timed clip in words."""
    return f"{SIZE[0]} frames of {SIZE[2]}x{SIZE[1]}"


def time_networks(networks: Sequence[NetworkEntrant], device: str, work: Path, *, attention: bool) -> Path:
    """Time networks, or reuse cached timings, and return the file of rows.

    `attention` also times one attention layer by pattern and clip length. WORK/speeds.json gets the raw results, for
    `pytest-benchmark compare`. Raises UserError if pytest fails.
    """
    ours_first = sorted(networks, key=lambda each: not each.method.ours)  # the first is the baseline
    wanted = {
        "methods": [_for_other_process(each.method) for each in ours_first],
        "pieces": [
            {"subject": each.name, "size": size, "count": count}
            for each in ours_first
            for size, count in pieces(each.loaded.model, SIZE).items()
        ],
        "attention": [
            {"subject": name, "patterns": patterns, "grid": [length, *FRAME]}
            for length in (LENGTHS if attention else ())
            for name, patterns in ATTENTION.items()
        ],
        "device": device,
        "size": SIZE,
        "turns": TURNS,
        "attention_dtype": "float32" if device == "cpu" else "bfloat16",
    }
    machine = processor_name(device), torch.get_num_threads(), torch.__version__
    weights = [each.identity for each in ours_first]
    key = runs.hash_of_values(weights=weights, machine=machine, oasis=oasis.__version__, **wanted)
    store = runs.Store(work / "times")
    name = f"{key[:16]}.csv"
    path = store.folder / name
    if path.exists() and (_was_busy(path) or not all(each.uses_cache for each in networks)):
        path.unlink()
    return store.file(name, lambda temporary: _write_times(wanted, work.absolute(), temporary))


def seconds_per_frame(path: Path) -> dict[str, float]:
    """Return the medians in a file of `time_networks` by method, for a frame of 320x180."""
    pixels = 180 * 320 / (SIZE[1] * SIZE[2])
    return {
        row.subject: row.p50 / row.frames * pixels for row in tables.read_rows(path, tables.Timing)[0] if row.frames
    }


def _was_busy(path: Path) -> bool:
    """Return whether cached timings were taken under load and the machine is idle now."""
    try:
        return bool(tables.read_rows(path, tables.Timing)[1].get("busy")) and machine_is_idle()
    except ValueError:  # a damaged file is replaced too
        return True


def _for_other_process(method: Method) -> dict[str, str | None]:
    model = str(Path(method.model).absolute()) if method.is_path else method.model
    return {**vars(method), "model": model, "routing": str(method.routing.absolute()) if method.routing else None}


def pieces(network: Network, size: Size) -> Mapping[Size, float]:
    """Return the sizes on which a network is timed for a clip of `size`, and how often each counts."""
    frames, height, width = size
    if network.device.type != "cpu":
        return {size: 1}
    if works_frame_by_frame(network):
        return {(FRAME_PIECE, height, width): frames / FRAME_PIECE}
    if not isinstance(network, Recurrent | CustomNetwork):
        return network.tiling(height, width).calls(size)
    length = network.padded((CLIP_PIECE, height, width))[0]
    return {(length, height, width): network.padded(size)[0] / length} if length < frames else {size: 1}


def timed_call(network: Network, piece: Size, size: Size) -> Callable[[], None]:
    """Return the function that is timed: it upscales a piece of the clip, and waits for the device."""
    frames, height, width = piece
    generator = torch.Generator().manual_seed(0)
    clip = torch.randint(0, 256, (frames, 3, height, width), dtype=torch.uint8, generator=generator)

    @torch.no_grad()
    @exact_float32()
    def upscale_clip() -> None:
        for _ in upscale.upscale(network, clip, network.tiling(*size[1:])):
            pass
        if network.device.type == "cuda":
            torch.cuda.synchronize(network.device)

    return upscale_clip


def describe_turn(subject: str, network: Network, size: Size, turn: int, count: float, *, busy: bool) -> dict[str, Any]:
    """Return the metadata that `rows_of_benchmarks` needs for one timed call."""
    dtype = str(network.dtype).removeprefix("torch.")
    return {
        "subject": subject,
        "what": "model",
        "case": size,
        "dtype": dtype,
        "turn": turn,
        "count": count,
        "busy": busy,
    }


def describe_machine(device: str, timer: str, before: MachineState | None = None) -> dict[str, Any]:
    """Return the fingerprint of a file of timings; `before` is the machine's state when they began."""
    now = machine_state(device)
    record = machine_record(device, before or now, now, kernels={}, harness_overhead=0.0)
    about = {name: value for name, value in record.items() if name not in ("kernels", "harness_overhead")}
    return about | {"measured_with": timer, "size": describe_size()} | ({} if before else {"throttled": None})


def _write_times(wanted: dict[str, Any], work: Path, path: Path) -> None:
    device = wanted["device"]
    before = machine_state(device)
    with tempfile.TemporaryDirectory(prefix="oasis-timing.") as scratch:
        results = _run_pytest_benchmark(wanted, work, Path(scratch))
    files.write_text(work / "speeds.json", json.dumps(results, indent=4) + "\n")
    rows, busy = rows_of_benchmarks(results, device)
    about = describe_machine(device, f"pytest-benchmark {results['version']}", before)
    tables.write_rows(path, tables.Timing, rows, about | {"busy": busy})


def _run_pytest_benchmark(wanted: dict[str, Any], work: Path, scratch: Path) -> dict[str, Any]:
    request, stored, settings = (scratch / name for name in ("timed.json", "speeds.json", "pytest.ini"))
    files.write_text(request, json.dumps(wanted, indent=1) + "\n")
    files.write_text(settings, "[pytest]\n")  # ignore the settings of an enclosing project
    command = [
        *(sys.executable, "-m", "pytest", "-q", "--tb=line", "-c", str(settings), "--noconftest"),
        *("-p", "no:cacheprovider", "-p", "pytest_benchmark.plugin", "--import-mode=importlib"),
        *(f"--benchmark-json={stored}", "--benchmark-quiet", str(Path(__file__).with_name("timed.py"))),
    ]
    environment = {name: value for name, value in os.environ.items() if not name.startswith("PYTEST_")}
    environment |= {
        VARIABLE: str(request),
        "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1",
        "PYTHONPATH": os.pathsep.join(
            map(os.path.abspath, filter(None, os.environ.get("PYTHONPATH", "").split(os.pathsep)))
        ),
        "OASIS_WEIGHTS": str(files.weights_folder().absolute()),
    }
    run = subprocess.run(command, env=environment, cwd=work, capture_output=True, text=True, check=False)
    if run.returncode:
        last_words = " ".join((run.stdout + run.stderr).split()[-60:])
        raise UserError(f"pytest-benchmark exited with status {run.returncode}: {last_words}")
    return dict(json.loads(stored.read_text(encoding="utf-8")))


@dataclass
class _Turn:
    """The seconds of all pieces of a subject in one turn, and of those that ran while the machine was busy."""

    seconds: float = 0.0
    busy_seconds: float = 0.0


def rows_of_benchmarks(results: dict[str, Any], device: str) -> tuple[list[tables.Timing], list[str]]:
    """Convert pytest-benchmark results to rows. Also return the subjects that were only timed on a busy machine.

    Quantiles are over the undisturbed turns, if there are any. Ratios are to the first subject of a case, turn by turn.
    """
    turns = defaultdict[tuple[str, str, str], dict[int, _Turn]](dict)
    dtypes = {}
    for each in results["benchmarks"]:
        about = each["extra_info"]
        dtypes[about["what"], about["subject"]] = about.get("dtype", "float32")
        turn = turns[about["what"], "x".join(map(str, about["case"])), about["subject"]].setdefault(
            about["turn"], _Turn()
        )
        seconds = about["count"] * each["stats"]["median"]
        turn.seconds += seconds
        turn.busy_seconds += seconds if about["busy"] else 0.0
    baselines = {key[:2]: key[2] for key in reversed(turns)}
    rows, busy = [], set()
    for (what, case, subject), own in turns.items():
        at_rest = [turn.seconds for turn in own.values() if turn.busy_seconds < turn.seconds / 10]
        if not at_rest:
            busy.add(subject)
        counted = at_rest or [turn.seconds for turn in own.values()]
        p20, p50, p80 = np.quantile(counted, (0.2, 0.5, 0.8)).tolist()
        baseline = baselines[what, case]
        first = turns[what, case, baseline]
        rows.append(
            tables.Timing(
                subject=subject,
                what="model" if what == "model" else "attention",
                phase="total",
                case=case,
                backend="",
                dtype=dtypes[what, subject],
                device="cpu" if device == "cpu" else "cuda",
                cache="warm",
                p20=p20,
                p50=p50,
                p80=p80,
                ratio=statistics.median(turn.seconds / first[number].seconds for number, turn in own.items()),
                baseline=baseline,
                rounds=len(counted),
                peak_mib=None,
                frames=SIZE[0] if what == "model" else 0,
            )
        )
    return rows, sorted(busy)
