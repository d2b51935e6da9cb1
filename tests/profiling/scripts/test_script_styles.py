"""However a script is written, its model has the same parameters, FLOPs, time and output."""

import runpy
import sys
from pathlib import Path

import numpy as np
import pytest

import oasis
from oasis.attention.patterns import GLOBAL
from oasis.heads.weight_hash import weights_sha256
from oasis.profiling.scripts.costs import ScriptCount
from oasis.profiling.scripts.jobs import Job
from oasis.profiling.scripts.programs import CommandLine
from oasis.profiling.scripts.times import ScriptTimes
from oasis.routing import FRAME, RoutingTable

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("warm_processes")]
SCRIPT = str(Path(__file__).with_name("miniatures") / "styles_script.py")
STYLES = "call forward restore list container blocks inference offloaded freed parallel thread processes".split()  # noqa: SIM905
CLIPS = 2


@pytest.mark.parametrize("draw", [0, *(pytest.param(n, marks=pytest.mark.exhaustive) for n in (1, 2))])
@pytest.mark.parametrize("style", STYLES)
@pytest.mark.sampled(50)
def test_costs_do_not_depend_on_the_style(style, draw, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    seed = draw * len(STYLES) + STYLES.index(style)
    script = runpy.run_path(SCRIPT)
    net = script["Net"](seed)
    depth = len(net.transformer.blocks)
    expected = oasis.profile_model(net, script["SIZE"], device="cpu", layout="bcthw", value_range="0..1")
    unobserved = script["main"]("call", seed)
    command = CommandLine([sys.executable, SCRIPT, style, str(seed)])

    dense = ScriptCount.of(command.run(Job(name="count")))
    assert (dense.parameters, dense.flops) == (expected.parameters, CLIPS * expected.flops)
    assert not dense.left_out
    np.testing.assert_array_equal(np.load("output.npy"), unobserved)

    with monkeypatch.context() as patch:
        patch.setenv("CLOCK", "clock")
        timed = command.run(Job(name="time"))
    assert not dense.plan.obstacle(timed)
    assert ScriptTimes.of(timed, dense.plan).modules == pytest.approx(CLIPS * (8 + 3 * depth))
    np.testing.assert_array_equal(np.load("output.npy"), unobserved)

    routing = RoutingTable(
        model="Transformer",
        weights_sha256=weights_sha256(net.transformer),
        patterns={"G": GLOBAL, "F": FRAME},
        layers=("GF",) * depth,
    )
    reports = command.run(Job(name="count", routing=routing))
    routed = ScriptCount.of(reports)
    saved = dense.attention["routable"] // 3  # half of the heads see one of three frames
    assert (routed.parameters, routed.flops) == (dense.parameters, dense.flops - saved)
    assert (dense.saved_flops, routed.saved_flops) == (0, saved)
    traced = np.load("output.npy")
    assert not np.array_equal(traced, unobserved)

    replayed = command.run(Job(name="time", routing=routing, positions=reports.positions))
    assert not routed.plan.obstacle(replayed)
    np.testing.assert_array_equal(np.load("output.npy"), traced)
