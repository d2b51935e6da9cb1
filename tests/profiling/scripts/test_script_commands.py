"""`oasis flops`, `oasis profile` and `oasis bench` on scripts: their files, their errors, and the sums behind them."""

import json
import os
import runpy
import signal
import subprocess
import sys
import time
from pathlib import Path

import numpy as np
import pandas as pd
import psutil
import pytest
import torch
import torch.nn.functional as F
from messages import assert_mentions
from torch import nn

from oasis.cli import main
from oasis.data.video.reading import read_clip
from oasis.data.video.target import write_clip
from oasis.data.video.timestamps import FPS
from oasis.errors import UserError
from oasis.profiling.flops import count_flops
from oasis.profiling.scripts.jobs import Job, Reports
from oasis.profiling.scripts.programs import CommandLine
from oasis.profiling.scripts.read_only import landlock_version
from oasis.profiling.scripts.times import ScriptTimes
from oasis.profiling.table import CostRow, CostTable
from oasis.routing import RoutingTable
from oasis.routing.candidates import Candidates

SCRIPT = str(Path(__file__).with_name("miniatures") / "pipeline_script.py")
TOKENS = 3 * 8 * 12
ATTENTION = 4 * 16 * (TOKENS + 3) ** 2
FLOPS = {
    "vae.encoder": 2 * 4 * TOKENS * 3 * 4,
    "transformer": 2 * TOKENS * 16 * 16 + 2 * (TOKENS + 3) * 16 * 48 + ATTENTION,
    "vae.decoder": 2 * TOKENS * 16 * 3 * 64,
}
PARAMETERS = 16 + 17 * 16 + 17 * 48 + 16 * 192 + 3


def command() -> list[str]:
    return ["--device", "cpu", "--", sys.executable, SCRIPT, "data/lq/a", "output"]


@pytest.fixture(autouse=True)
def beside_two_clips(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    for seed, name in enumerate("ab"):
        lq = torch.randint(0, 256, (3, 3, 16, 24), dtype=torch.uint8, generator=torch.Generator().manual_seed(seed))
        for folder, frames in (("lq", lq), ("gt", F.interpolate(lq, scale_factor=4, mode="bilinear"))):
            Path("data", folder).mkdir(parents=True, exist_ok=True)
            write_clip(Path("data", folder, name), frames, FPS)


@pytest.mark.slow
@pytest.mark.usefixtures("warm_processes")
def test_flops_and_times_are_listed_by_part() -> None:
    assert main(["flops", "--time", "--csv", "cost.csv", "--plot", "shares.png", *command()]) == 0
    rows = pd.read_csv("cost.csv", index_col="module")
    assert rows["flops"][list(FLOPS)].to_dict() == FLOPS
    assert tuple(rows.loc["total", ["flops", "parameters"]]) == (sum(FLOPS.values()), PARAMETERS)
    assert rows["flops"]["transformer: attention"] == ATTENTION
    seconds = rows["seconds"]
    assert seconds[list(FLOPS)].sum() == pytest.approx(seconds["total"])
    assert seconds[["total", "loading", "rest of the script"]].sum() == pytest.approx(seconds["whole command"])
    assert Path("shares.png").read_bytes().startswith(b"\x89PNG")


@pytest.mark.slow
@pytest.mark.usefixtures("undrawn", "warm_processes")
def test_a_profiled_routing_equals_its_mask_in_the_benchmark(monkeypatch: pytest.MonkeyPatch) -> None:
    assert (
        main(["profile", "--patterns", "frame", "--rule", "uniform:pattern=frame", "--out", "heads", *command()]) == 0
    )
    (recording,) = json.loads(Path("heads/explorer/maps.json").read_text())["recordings"]
    assert recording["layers"]["0"]["placement"]["frames"] == [0, 1, 2]
    with monkeypatch.context() as patch:
        patch.setenv("MASK", "1")
        for clip in "ab":
            runpy.run_path(SCRIPT)["main"](f"data/lq/{clip}", f"masked/{clip}", "cpu")
    bench = ["bench", "--data", "data", "--metrics", "psnr", "--workers", "1", "--device", "cpu", "--out", "out"]
    bench += ["--method", "masked=masked", "--method", f"routed={SCRIPT} {{input}} {{output}}"]
    assert main([*bench, "--routing", "heads/routing.json", "--cost-size", "3x12x16"]) == 0
    table = pd.read_csv("out/table.csv", index_col="method")
    assert table["value"]["routed"] == pytest.approx(table["value"]["masked"], abs=1e-3)
    assert 0 < table["model_seconds_per_frame"]["routed"] < table["file_to_file_seconds_per_frame"]["routed"]
    (scores,) = Path("out/results/measured").glob("routed-*.csv")
    stated = json.loads(pd.read_csv(scores)["fingerprint"].dropna().sum())["bench"]
    assert "profiled on the test clips a" in stated["warnings"][0]
    pairs = 3 * 48 * 51 + 3 * 147  # a frame has 48 tokens, which see each other and the text
    flops = 4 * 16 * pairs + (sum(FLOPS.values()) - ATTENTION) / 2
    assert 3 * table["flops_per_frame"]["routed"] == pytest.approx(flops, rel=2e-2)
    assert f"parameters: {PARAMETERS}" in Path("out/methods/routed.yaml").read_text()


@pytest.mark.slow
@pytest.mark.exhaustive
@pytest.mark.usefixtures("undrawn")
def test_summaries_are_chosen_for_a_command_with_placeholders() -> None:
    command = ["--model", f"{SCRIPT} {{input}} {{output}}", "--device", "cpu", "--data", "large"]
    write_clip(Path("large"), read_clip(Path("data/gt/a")).frames, FPS)
    assert main(["profile", *command, "--crop", "32x32", "--summaries", "--explorer-detail", "0", "--out", "out"]) == 0
    errors = Candidates.load(Path("out/summaries.csv")).rows.groupby("pattern")["error"].mean()
    largest = max((name for name in errors.index if name.startswith("frame+") and "summary" in name), key=len)
    assert 0 < errors[largest] < errors["frame+text3"]
    table = RoutingTable.load(Path("out/routing-summaries.json"))
    assert (table.probe["grid"], table.probe["clips"]) == ([3, 16, 16], ["large"])


@pytest.mark.parametrize(
    ("arguments", "facts"),
    [
        (["--", sys.executable, "-I", "-c", "pass"], "-I PYTHONPATH"),
        (["--", "true"], "language"),
        (["--", sys.executable, "-c", "pass"], "torch"),
        (["--", sys.executable, "-c", "raise KeyError('mine')"], "KeyError mine"),
        (["--", "no-such-program"], "no-such-program"),
        (["--"], "command"),
        (["--clone", ".", "--", "true"], "--clone"),
        (["--clone", "."], "--clone tiny"),
    ],
)
@pytest.mark.parametrize("command", ["flops", "profile"])
def test_what_cannot_be_measured_is_an_error(command: str, arguments: list[str], facts: str, capsys) -> None:
    assert main([command, *arguments]) == 2
    assert_mentions(capsys.readouterr().err, facts)


def test_a_torch_below_every_floor_stops_the_script_at_its_import() -> None:
    Path("torch.py").write_text("__version__ = '1.7.1+cu110'")
    with pytest.raises(UserError) as error:
        CommandLine([sys.executable, "-c", "import torch; open('ran', 'w')"]).run(Job(name="count"))
    assert_mentions(str(error.value), "1.7.1+cu110 1.12 2.0 bench")
    assert not Path("ran").exists()


@pytest.mark.slow
def test_an_interrupt_ends_even_the_processes_that_have_left_their_parent() -> None:
    # A shell starts background jobs with SIGINT ignored, and their children inherit that.
    code = "import signal; signal.signal(signal.SIGINT, signal.default_int_handler)\n"
    code += "from oasis.profiling.scripts import jobs, programs; import sys; "
    code += "programs.CommandLine(sys.argv[1:]).run(jobs.Job())"
    shell = "(setsid sleep 100 & echo $! >> pids); echo $$ >> pids; mv pids started; exec sleep 100"
    ours = subprocess.Popen([sys.executable, "-c", code, "sh", "-c", shell], stderr=subprocess.DEVNULL)
    while ours.poll() is None and not os.path.exists("started"):
        time.sleep(0.05)
    started = [psutil.Process(int(pid)) for pid in Path("started").read_text().split()]
    ours.send_signal(signal.SIGINT)
    assert ours.wait() == -signal.SIGINT
    assert len(started) == 2
    assert [process for process in started if process.is_running() and process.status() != psutil.STATUS_ZOMBIE] == []


@pytest.mark.parametrize(
    ("spans", "seconds"),
    [([(2, 6), (2, 5)], 4), ([(2, 3), (8, 9)], 2), ([(2, 4), (3, 6), (5, 8), (7, 9)], 7)],
    ids=["ranks", "one after the other", "rolling pool"],
)
def test_processes_are_timed_for_as_long_as_any_runs_the_model(spans, seconds) -> None:
    entry = {"kind": "call", "caller": "", "span": "module", "callee": "a", "part": "a", "signature": ""}
    entries = [entry | {"process": process} for process in range(len(spans))]
    calls = np.array([(n, *span, 0, 0, False, 0) for n, span in enumerate(spans)], Reports([]).calls.dtype)
    times = ScriptTimes.of(Reports(entries, 0, 10, calls))
    assert (times.modules, times.loading, times.rest) == (seconds, 2, 8 - seconds)


@pytest.mark.parametrize(("sparse", "facts"), [(0, "75.0% 4.00x"), (25, "50.0% 2.00x sparse"), (75, "nothing")])
def test_the_bound_of_routing_leaves_out_sparse_kernels(sparse: int, facts: str) -> None:
    table = CostTable(rows=[], total=CostRow("total", flops=100), attention={"routable": 75 - sparse, "sparse": sparse})
    assert_mentions(table.routing_bound(), facts)


@pytest.mark.slow
def test_attention_that_is_written_out_is_told_from_other_products() -> None:
    class Products(nn.Module):
        def forward(self, x):
            return (x @ x.mT) @ x, (x @ x.mT).softmax(-1) @ x

    count = count_flops(Products(), torch.ones(2, 5, 4))
    assert (count.attention_by_kind["explicit"], count.total) == (4 * 2 * 25 * 4, 8 * 2 * 25 * 4)


ATTENDING = """
import sys, torch
torch.manual_seed(0)
class Net(torch.nn.Conv3d):
    def forward(self, x):
        x = super().forward(x).flatten(2).mT[:, None].contiguous()
        return torch.nn.functional.scaled_dot_product_attention(x, x, x)
with open("result.txt", "w") as file:
    print(Net(3, 8, 1)(torch.rand(1, 3, 2, 4, 4)).std().item(), file=file)
"""


@pytest.mark.slow
@pytest.mark.skipif(not landlock_version(), reason="needs Landlock")
def test_routed_results_and_those_of_noise_never_replace_the_users(capsys) -> None:
    Path("attention.py").write_text(ATTENDING)
    typed, result = ["--", sys.executable, "attention.py"], Path("result.txt")
    assert main(["profile", "--rule", "uniform:pattern=frame", "--explorer-detail", "0", "--out", "heads", *typed]) == 0
    own, routed = result.read_text(), ["flops", "--routing", "heads/routing.json"]
    for arguments in (
        [*routed, *typed, "data/lq/a", "output"],
        [*routed, *typed],
        ["flops", "--size", "1x16x16", "--model", "attention.py {input}"],
    ):
        assert main(arguments) == 2 and "{output}" in capsys.readouterr().err
        assert result.read_text() == own
    result.unlink()
    assert main([*routed, "--time", *typed]) == 0
    assert result.read_text() != own
