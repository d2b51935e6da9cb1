"""Warm times and their split on a GPU, from the reports that a script's process would send."""

import numpy as np
import pytest

from oasis.profiling.scripts import call_log
from oasis.profiling.scripts.jobs import Job, Reports
from oasis.profiling.scripts.kinds import measure_kinds
from oasis.profiling.scripts.times import ScriptTimes, TimingPlan


def timed(calls, *, uses_gpu=True):
    """Return the reports of successive calls, each given as its part, its signature and its seconds."""
    entries, rows, now = [], [], 0.0
    for number, (part, signature, seconds) in enumerate(calls):
        names = dict.fromkeys(("caller", "callee", "part"), part)
        entries.append(dict(kind="call", process="0", span="module", signature=signature, uses_gpu=uses_gpu, **names))
        rows.append((number, now, now + seconds, 0, 0, False, 0))
        now += seconds
    if uses_gpu:
        entries.append({"kind": "gpu", "name": "H100"})
    return Reports(entries, 0, now, np.array(rows, list(call_log.FIELDS.items())))


def test_a_call_that_was_made_again_counts_once_as_the_median_and_without_the_peak_of_its_trials():
    reports = timed([("net", "clip", seconds) for seconds in (9, 1, 2, 6)])
    reports.calls["peak"] = 50, 7, 7, 7
    times = ScriptTimes.of(reports, TimingPlan(calls={"net clip": 1}), warmed_up=True)
    assert (times.modules, times.is_warm, times.peak, times.peak_bytes) == (2, True, 7, {"net": 7})
    assert (times.low, times.high) == pytest.approx((1.4, 4.4))


def test_memory_between_the_parts_counts_only_for_the_whole_model_and_that_of_loading_for_nothing():
    reports = timed([("encoder", "clip", 1), ("decoder", "clip", 1)])
    reports.calls["peak"], reports.calls["peak_before"] = (5, 3), (20, 9)
    times = ScriptTimes.of(reports, TimingPlan(), warmed_up=True)
    assert (times.peak_bytes, times.peak) == ({"encoder": 5, "decoder": 3}, 9)


def kinds_of(*samples):
    """Split three calls of 4 seconds for each sample: its part, device, kind, and whether it has kernels."""
    calls, entries = [], []
    for part, device, kind, has_kernels in samples:
        calls += 3 * [(part, f"@{device}", 4)]
        split = {"group": f"{part} @{device}", "seconds": {part: {"other": 7}, f"{part}.layer": {kind: 3}}}
        entries.append({"kind": "split", "has_kernels": has_kernels, "trace": [], **split})
    return measure_kinds(lambda *_: Reports(entries), Job(), TimingPlan(), timed(calls), trace=False)


def test_the_idle_time_of_a_gpu_is_that_of_the_timed_run():
    net = kinds_of(("net", "cuda", "convolution", True)).parts["net"]
    assert (net["layer"]["convolution"], net[""]["other"], sum(net[""].values())) == (9, 3, 12)


def test_without_any_kernel_no_part_is_split():
    kinds = kinds_of(("net", "cpu", "elementwise", False))
    assert (kinds.parts, kinds.missing, kinds.without_kernels) == ({}, ["net"], ["net"])


def test_a_part_whose_kernels_are_lost_is_not_split_but_views_and_parts_on_the_cpu_are():
    kinds = kinds_of(
        ("vae", "cuda", "convolution", True),
        ("dit", "cuda", "attention", False),
        ("view", "cuda", "copies", False),
        ("text", "cpu", "matrix product", False),
    )
    assert (set(kinds.parts), kinds.without_kernels) == ({"vae", "view", "text"}, ["dit"])
