"""The timing protocol for models that the benchmark runs itself; commands and folders of outputs do not use it.

Every model upscales the same random clip from 8-bit frames in memory to 8-bit frames in memory: once to warm up, then
in `TURNS` interleaved rounds. On a CPU the whole clip would take minutes, so each distinct piece of it is timed and
counted as often as it occurs. Rounds during which other processes loaded the machine are left out.

A table with a model whose work depends on the content, as with key frames, shows the times on its dataset instead.
"""

import contextlib
import math
import statistics
import time
from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
from typing import Any, Literal

import numpy as np
import torch

from oasis.attention.kernels import attend
from oasis.attention.patterns.grid import Grid
from oasis.benchmark.methods import inference
from oasis.benchmark.methods.model import ModelMethod
from oasis.benchmark.methods.network import NetworkMethod
from oasis.benchmark.methods.protocol import InferenceProtocol
from oasis.benchmark.methods.stopwatch import Stopwatch
from oasis.benchmark.progress import logger
from oasis.core.files import tables
from oasis.core.runs.formatting import format_duration
from oasis.core.runs.precision import exact_float32
from oasis.core.runs.timing import rounds
from oasis.core.runs.timing.machine import MachineState, machine_record, machine_state
from oasis.core.runs.timing.rounds import MIN_ROUNDS, measure
from oasis.core.runs.user_code import reporting_errors
from oasis.errors import UserError
from oasis.networks.loader import LoadedModel
from oasis.networks.stack.capabilities import capabilities_of
from oasis.networks.upscaler import Network
from oasis.profiling.clips import Size, count_clip
from oasis.profiling.gpu.module_costs import format_size
from oasis.routing.shares import THIRDS, patterns_by_shares

SIZE = (32, 180, 320)
"""Frames, height and width of the timed input. The output is 1280x720 like most test sets, and as long as UDM10."""
FRAME_PIECE, CLIP_PIECE = 2, 4
"""Frames that are timed on a CPU, for models that work frame by frame and for those that take a whole clip."""
_TOLERANCE = 0.1
"""A short piece stands for a longer clip only if their FLOPs per frame differ by less than this fraction."""
TURNS = MIN_ROUNDS
PROGRESS_SECONDS = 15
HOW_TO_SKIP = " (--no-timing skips the timing)"
LENGTHS, FRAME = (1, 3, 5, 9), (16, 24)
"""Latent frames on which attention is timed, and the tokens of each; nine stand for 33 frames."""
HEADS, HEAD_WIDTH = 12, 64
"""The timed attention layer has the heads of Wan2.1-1.3B at half their width."""
ATTENTION = {
    "dense": "global",
    "a third each": THIRDS,
    **{name: name for name in ("frame", "window-8x8", "window-3x5x5")},
}
"""Head patterns of each timed attention layer, by its label in the plot."""


@dataclass(frozen=True, kw_only=True)
class TimedCall:
    """One call of a model or an attention layer.

    Attributes:
        subject: The name of the method, or the label of the layer.
        what: Which of the two it is.
        case: The size of the whole clip, or the token grid.
        dtype: The precision.
        count: How often the call occurs in the whole clip.
        turn: The round in which it was timed.
        seconds: Its wall-clock time.
        busy: Whether other processes loaded the machine meanwhile.
    """

    subject: str
    what: Literal["model", "attention"]
    case: Sequence[int]
    dtype: str
    count: float = 1
    turn: int = 0
    seconds: float = 0.0
    busy: bool = False


Calls = dict[Callable[[], Any], TimedCall]
"""Functions to time, with their descriptions."""


def describe_size() -> str:
    """Return the size of the timed clip in words."""
    return f"{SIZE[0]} frames of {SIZE[2]}x{SIZE[1]}"


def pieces(network: Network, protocol: InferenceProtocol, size: Size) -> Mapping[Size, float]:
    """Return the sizes on which a network is timed for a clip of `size`, and how often each counts."""
    frames, height, width = size
    capabilities = capabilities_of(network)
    if network.device.type != "cpu":
        return {size: 1}
    if capabilities.gives_single_frames:
        return {(FRAME_PIECE, height, width): frames / FRAME_PIECE}
    piece = (network.padded((CLIP_PIECE, height, width))[0], height, width)
    if protocol.tiling or capabilities.is_tiled or piece[0] >= frames:
        return protocol.calls(size)
    count = network.padded(size)[0] / piece[0]
    return {piece: count} if capabilities.is_resumable or _grows_linearly(network, piece, count, size) else {size: 1}


def frames_per_round(model: ModelMethod, device: str) -> float:
    """Estimate the frames that the `pieces` of a model amount to, without loading it."""
    if device != "cpu":
        return SIZE[0]
    if model.summary.gives_single_frames or not model.protocol.tiling:
        return FRAME_PIECE if model.summary.gives_single_frames else CLIP_PIECE
    calls = model.protocol.calls(SIZE)
    return SIZE[0] * sum(map(math.prod, calls)) / sum(count * math.prod(size) for size, count in calls.items())


def _grows_linearly(network: Network, piece: Size, count: float, size: Size) -> bool:
    """Return whether the FLOPs show that a piece stands for the clip. Without a count, they show nothing."""
    with contextlib.suppress(UserError), reporting_errors("counting"):  # the FLOP count reports its failures
        flops = count_clip(network, size).total
        return abs(count * count_clip(network, piece).total - flops) < _TOLERANCE * flops
    return False


def model_calls(name: str, loaded: LoadedModel, protocol: InferenceProtocol, size: Size) -> Calls:
    """Return a call for each piece of a clip of `size`."""
    call = TimedCall(subject=name, what="model", case=size, dtype=protocol.dtype)
    one_scene = replace(protocol, cuts=False)  # every random frame would look like a cut

    @exact_float32()
    def upscale_piece(frames: torch.Tensor) -> None:
        for _ in inference.upscale(loaded, one_scene, frames):
            pass

    def random_frames(length: int, height: int, width: int) -> torch.Tensor:
        generator = torch.Generator().manual_seed(0)
        return torch.randint(0, 256, (length, 3, height, width), dtype=torch.uint8, generator=generator)

    counted = [(random_frames(*piece), count) for piece, count in pieces(loaded.model, protocol, size).items()]
    return {partial(upscale_piece, frames): replace(call, count=count) for frames, count in counted}


def _attention_calls(device: str) -> Calls:
    """Return a call of one layer's self-attention for each clip length and set of patterns."""
    dtype = _attention_dtype(device)
    calls: Calls = {}
    for length in LENGTHS:
        grid, generator = Grid(length, *FRAME), torch.Generator().manual_seed(0)
        qkv = torch.randn(3, 1, HEADS, grid.tokens, HEAD_WIDTH, generator=generator).to(device, getattr(torch, dtype))
        for label, shares in ATTENTION.items():
            patterns = patterns_by_shares(shares, HEADS)
            call = partial(torch.inference_mode()(attend), qkv[0], qkv[1], qkv[2], patterns, grid)
            calls[call] = TimedCall(subject=label, what="attention", case=(length, *FRAME), dtype=dtype)
    return calls


def _attention_dtype(device: str) -> str:
    return "float32" if device == "cpu" else "bfloat16"


def time_calls(calls: Calls, turns: int, device: str) -> list[TimedCall]:
    """Time all calls in interleaved rounds after one warm-up round, and return each call of each round."""
    wall_clock = rounds.wall_clock(device)
    timed_calls: list[TimedCall] = []
    started = reported = time.monotonic()

    def clock_with_load(call: Callable[[], Any]) -> float:
        nonlocal reported
        if timed_calls and (now := time.monotonic()) > reported + PROGRESS_SECONDS:
            reported, done = now, len(timed_calls) / ((turns + 1) * len(calls))
            logger.info(f"timing: {done:.0%} done, about {format_duration((now - started) * (1 / done - 1))} left")
        turn = len(timed_calls) // len(calls) - 1  # negative during the warm-up
        stopwatch = Stopwatch()
        seconds = wall_clock(call)
        timed_calls.append(replace(calls[call], turn=turn, seconds=seconds, busy=stopwatch.elapsed().busy))
        return seconds

    measure({str(index): call for index, call in enumerate(calls)}, turns, warm_up=1, clock=clock_with_load)
    return [call for call in timed_calls if call.turn >= 0]


def timing_rows(timed_calls: Sequence[TimedCall], device: str) -> tuple[list[tables.Timing], list[str]]:
    """Return a row for each subject and case, and the subjects that were only timed on a busy machine.

    Quantiles are over the undisturbed rounds, if there are any. Ratios are to the first subject of a case, by round.
    """
    cases = defaultdict[tuple[str, str], dict[str, list[TimedCall]]](dict)
    for call in timed_calls:
        cases[call.what, format_size(call.case)].setdefault(call.subject, []).append(call)
    rows, busy_subjects = [], set()
    for (_, case), calls_by_subject in cases.items():
        baseline = next(iter(calls_by_subject))
        baseline_seconds = _seconds_by_turn(calls_by_subject[baseline])
        for subject, calls in calls_by_subject.items():
            seconds = _seconds_by_turn(calls)
            busy_seconds = _seconds_by_turn([call for call in calls if call.busy])
            undisturbed = [total for turn, total in seconds.items() if busy_seconds.get(turn, 0.0) < total / 10]
            if not undisturbed:
                busy_subjects.add(subject)
            counted = undisturbed or list(seconds.values())
            p20, p50, p80 = np.quantile(counted, (0.2, 0.5, 0.8)).tolist()
            row = tables.Timing(
                subject=subject,
                what=calls[0].what,
                phase="total",
                case=case,
                backend="",
                dtype=calls[0].dtype,
                device="cpu" if device == "cpu" else "cuda",
                cache="warm",
                p20=p20,
                p50=p50,
                p80=p80,
                ratio=statistics.median(total / baseline_seconds[turn] for turn, total in seconds.items()),
                baseline=baseline,
                rounds=len(counted),
                peak_mib=None,
                frames=SIZE[0] if calls[0].what == "model" else 0,
            )
            rows.append(row)
    return rows, sorted(busy_subjects)


def _seconds_by_turn(calls: Sequence[TimedCall]) -> dict[int, float]:
    """Add up the pieces of a clip in each round."""
    seconds: dict[int, float] = {}
    for call in calls:
        seconds[call.turn] = seconds.get(call.turn, 0.0) + call.count * call.seconds
    return seconds


def describe_machine(device: str, before: MachineState | None = None) -> dict[str, Any]:
    """Return the fingerprint of a file of timings; `before` is the machine's state when they began."""
    now = machine_state(device)
    record = machine_record(device, before or now, now, kernels={}, harness_overhead=0.0)
    del record["kernels"], record["harness_overhead"]
    if before is None:
        record["throttled"] = None
    return record | {"measured_with": "time.perf_counter", "size": describe_size()}


def time_together(networks: Sequence[NetworkMethod], device: str, *, attention: bool) -> list[TimedCall]:
    """Time built-in networks against each other, with their identities as subjects.

    `attention` also times one attention layer by pattern and clip length. Raises UserError if a network fails.
    """
    calls: Calls = {}
    for identity, network in {network.identity: network for network in networks}.items():
        calls |= model_calls(identity, network.loaded, network.protocol, SIZE)
    with reporting_errors(f"{', '.join(network.name for network in networks)} could not be timed{HOW_TO_SKIP}"):
        timed_calls = time_calls(calls, TURNS, device)
    return timed_calls + (time_calls(_attention_calls(device), TURNS, device) if attention else [])


def seconds_per_frame(rows: Sequence[tables.Timing]) -> dict[str, float]:
    """Return the medians among some rows by method, for a frame of 320x180."""
    pixels = 180 * 320 / (SIZE[1] * SIZE[2])
    return {row.subject: row.p50 / row.frames * pixels for row in rows if row.frames}
