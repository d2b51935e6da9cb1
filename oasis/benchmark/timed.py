"""The pytest-benchmark tests behind the benchmark's timings. Methods take turns, because shared machines drift.

`speeds.py` runs this file with pytest, and lists what to time in the file that `OASIS_TIMED` names.
"""

import json
import os
from functools import cache
from pathlib import Path
from typing import Any

import pytest
import torch
from pytest_benchmark.fixture import BenchmarkFixture

from oasis.benchmark.load import Stopwatch
from oasis.benchmark.methods import Method
from oasis.benchmark.speeds import VARIABLE, describe_turn, timed_call
from oasis.model.attention import attend
from oasis.routing.grid import Grid
from oasis.routing.shares import patterns_by_shares
from oasis.runs.precision import exact_float32
from oasis.upscale.network import Network

HEADS, HEAD_WIDTH = 12, 64
"""The timed attention layer has the heads of Wan2.1-1.3B at half their width."""


@cache
def _request() -> dict[str, Any]:
    """Return what to time, or nothing if pytest merely collects this file as part of the package."""
    if VARIABLE not in os.environ:
        return {"turns": 0, "methods": [], "pieces": [], "attention": []}
    return dict(json.loads(Path(os.environ[VARIABLE]).read_text(encoding="utf-8")))


@cache
def _network(name: str) -> Network:
    about = dict(next(each for each in _request()["methods"] if each["name"] == name))
    routing = about.pop("routing")
    return Method(**about, routing=routing and Path(routing)).load(_request()["device"]).model


def _dtype_name(dtype: torch.dtype) -> str:
    return str(dtype).removeprefix("torch.")


def _finish(device: torch.device) -> None:
    if device.type == "cuda":
        torch.cuda.synchronize(device)


@pytest.mark.parametrize("piece", _request()["pieces"], ids=str)
@pytest.mark.parametrize("turn", range(_request()["turns"]))
def test_method(benchmark: BenchmarkFixture, turn: int, piece: dict[str, Any]) -> None:
    """Time a method on a piece of the clip; the first turn starts with a warm-up call."""
    network, size = _network(piece["subject"]), _request()["size"]
    call = timed_call(network, piece["size"], size)
    if turn == 0:
        call()
    stopwatch = Stopwatch()
    benchmark.pedantic(call, rounds=1)
    busy = stopwatch.lap().busy
    benchmark.extra_info.update(describe_turn(piece["subject"], network, size, turn, piece["count"], busy=busy))


@pytest.mark.parametrize("case", _request()["attention"], ids=str)
@pytest.mark.parametrize("turn", range(_request()["turns"]))
def test_attention(benchmark: BenchmarkFixture, turn: int, case: dict[str, Any]) -> None:
    """Time one layer's self-attention; the first turn warms up."""
    grid, device = Grid(*case["grid"]), torch.device(_request()["device"])
    patterns = patterns_by_shares(case["patterns"], HEADS)
    generator = torch.Generator().manual_seed(0)
    dtype = getattr(torch, _request()["attention_dtype"])
    q, k, v = torch.randn(3, 1, HEADS, grid.tokens, HEAD_WIDTH, generator=generator).to(device, dtype)

    @torch.inference_mode()
    @exact_float32()
    def run_attention() -> None:
        attend(q, k, v, patterns, grid)
        _finish(device)

    stopwatch = Stopwatch()
    benchmark.pedantic(run_attention, rounds=1, warmup_rounds=int(turn == 0))
    benchmark.extra_info.update(
        subject=case["subject"],
        what="attention",
        case=case["grid"],
        dtype=_dtype_name(q.dtype),
        turn=turn,
        count=1,
        busy=stopwatch.lap().busy,
    )
