"""One table and one routing for a UNet with a ControlNet. CI runs the script on torch 2.0, and times it on 1.12."""

import contextlib
import json
import os
import re
import shlex
import sys
from pathlib import Path

import numpy as np
import pandas as pd
import pytest
from PIL import Image

from oasis.cli import main
from oasis.errors import UserError
from oasis.profiling.gpu.devices import load_gpu
from oasis.profiling.scripts.cost_table import measure_cost
from oasis.profiling.scripts.costs import ScriptCount
from oasis.profiling.scripts.jobs import Job
from oasis.profiling.scripts.programs import CommandLine
from oasis.routing import RoutingTable
from oasis.routing.heads import read_heads

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("undrawn")]
PYTHON = os.environ.get("OASIS_SCRIPT_PYTHON", sys.executable)
OLDEST_PYTHON = os.environ.get("OASIS_OLDEST_PYTHON", "")
needs_torch_1 = pytest.mark.skipif(not OLDEST_PYTHON, reason="needs an environment with torch 1; see `tox -e torch112`")
SCRIPT = str(Path(__file__).with_name("miniatures") / "unet_script.py")
PATTERNS = ["frame", "window-4x4"]
LAYERS = ["controlnet.fine", "controlnet.coarse", "unet.fine", "unet.coarse", "unet.motion"]
# Each term is sequences x tokens^2 x heads x width. The UNet runs twice, and the ControlNet once.
DENSE_FLOPS = 4 * (3 * (4 * 120**2 * 2 * 4 + 4 * 30**2 * 5 * 16) + 2 * 120 * 4**2 * 3 * 32)
PARAMETERS = 2 * (32 + 264 + 288 + 2808) + 3368 + 27


@pytest.fixture(scope="module")
def clip(tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = tmp_path_factory.mktemp("unet") / "street"
    folder.mkdir()
    for number, frame in enumerate(np.random.default_rng(0).integers(0, 256, (4, 10, 12, 3), "uint8")):
        Image.fromarray(frame).save(folder / f"{number}.png")
    return folder


def script(clip: Path, output: Path, python: str) -> CommandLine:
    return CommandLine([python, SCRIPT, str(clip), str(output)])


@pytest.fixture(scope="module")
def profiled(clip: Path, warm_script_python: str) -> Path:
    out = clip.with_name("run")
    options = ["--device", "cpu", "--patterns", ",".join(PATTERNS), "--explorer-detail", "0.01", "--summaries"]
    command = script(clip, clip.with_name("dense"), warm_script_python)
    with clip.with_name("printed.txt").open("w") as printed, contextlib.redirect_stdout(printed):
        assert main(["profile", "--out", str(out), *options, "--", *command.arguments]) == 0
    return out


def frames_in(folder: Path) -> np.ndarray:
    return np.stack([np.array(Image.open(path)) for path in sorted(folder.iterdir())]).astype(int)


@pytest.mark.exhaustive
def test_the_table_has_every_layer_with_its_name_and_flops(profiled: Path) -> None:
    heads = read_heads(profiled / "heads.csv").query("pattern == 'frame'")
    layers = heads.groupby("layer").last()
    assert (layers["part"] + "." + layers["module"]).tolist() == LAYERS
    assert layers[["head", "T", "H", "W"]].to_numpy().tolist() == [*[[1, 1, 10, 12], [4, 1, 5, 6]] * 2, [2, 4, 1, 1]]
    assert heads["dense_flops"].sum() == DENSE_FLOPS
    assert RoutingTable.load(profiled / "routing-summaries.json").layer_names == LAYERS
    for name in ("routing.json", "routing-summaries.json"):  # by which the benchmark recognises the clip
        assert len(RoutingTable.load(profiled / name).probe["thumbnails"]) == 1


def test_the_routing_keeps_its_share_of_the_flops_and_equals_plain_masks(
    profiled: Path,
    clip: Path,
    warm_script_python: str,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    path = tmp_path / "routing.json"
    assert main(["route", str(profiled / "heads.csv"), "--rule", "budget:ratio=0.25", "--out", str(path)]) == 0
    assert set(LAYERS) <= set(capsys.readouterr().out.split())
    table = RoutingTable.load(path)
    assert 0.23 < table.ratio <= 0.25 and "F" in table.layers[-1]
    page = (profiled / "index.html").read_text(encoding="utf-8")
    groups = json.loads(re.search(r'id="explorer-data">(.*?)</script>', page)[1])["groups"]
    assert [group["numbers"] for group in groups] == [[0, 2], [1, 3], [4]]
    of_slider = {routing["file"] for group in groups for routing in group["routings"] if routing["name"] == "25%"}
    assert of_slider == {path.read_text(encoding="utf-8")}

    count = ScriptCount.of(script(clip, tmp_path / "routed", PYTHON).run(Job(name="count", on_cpu=True, routing=table)))
    assert sum(count.attention.values()) == pytest.approx(table.ratio * DENSE_FLOPS)
    assert count.parameters == PARAMETERS
    monkeypatch.setenv("MASKS", str(path))
    script(clip, tmp_path / "masked", warm_script_python).run(Job(on_cpu=True))
    routed = frames_in(tmp_path / "routed")
    assert abs(routed - frames_in(tmp_path / "masked")).max() <= 1
    assert abs(routed - frames_in(clip.with_name("dense"))).max() > 5


@pytest.mark.exhaustive
def test_the_printed_command_compares_on_other_frames_and_notices_noise(
    profiled: Path, clip: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    before = frames_in(clip.with_name("dense"))
    printed = clip.with_name("printed.txt").read_text().splitlines()
    _, *command, _summaries = shlex.split(next(line for line in printed if line.strip().startswith("oasis profile")))
    monkeypatch.setenv("NOISE", "2")
    assert main([*command, "--frames", "2", "--explorer-detail", "0", "--out", str(tmp_path)]) == 0
    comparison = json.loads((tmp_path / "run.json").read_bytes())["comparison"]
    routed, random = comparison["routings"].values()
    assert (comparison["frames"], comparison["replay_differs"]) == ("frames 2 to 3 of street", False)
    assert comparison["dense_mse"] == pytest.approx(0.5 / 255**2, rel=0.1)
    assert routed["mse"] > comparison["dense_mse"] and "ALREADY" in capsys.readouterr().out
    assert routed["attention_flops_ratio"] == random["attention_flops_ratio"] <= 0.5
    assert np.array_equal(frames_in(clip.with_name("dense")), before)


@pytest.mark.skipif(sys.executable == PYTHON, reason="needs an older environment; see `tox -e torch20`")
def test_the_kl_is_that_of_the_newest_torch(profiled: Path, clip: Path, tmp_path: Path) -> None:
    job = Job(name="statistics", on_cpu=True, options={"patterns": PATTERNS, "queries": 48, "detail": 0})
    layers = script(clip, tmp_path, sys.executable).run(job).of("layer")
    newest = pd.DataFrame(row for layer in layers for row in layer["heads"])
    for column in ("kl_mean", "kl_p95", "out_err", "entropy_mean"):
        assert read_heads(profiled / "heads.csv")[column].tolist() == pytest.approx(newest[column].tolist(), abs=1e-4)


@needs_torch_1
def test_torch_1_has_parameters_and_times(clip: Path, tmp_path: Path) -> None:
    cost = measure_cost(script(clip, tmp_path, OLDEST_PYTHON), Job(on_cpu=True), time=True)
    assert (cost.costs.total.parameters, cost.costs.total.flops) == (PARAMETERS, None)
    assert {part.module: part.calls for part in cost.costs.parts() if part.seconds} == {"controlnet": 1, "unet": 2}
    assert "torch 2.0" in cost.table()


@needs_torch_1
@pytest.mark.parametrize("job", [Job(name="statistics"), Job(name="count", gpu=load_gpu("a100"))])
def test_torch_1_is_stopped_at_once_for_other_jobs(clip: Path, tmp_path: Path, job: Job) -> None:
    with pytest.raises(UserError, match=r"parameters need Python 3\.8.*routing need Python 3\.9 and torch 2\.0"):
        script(clip, tmp_path / "out", OLDEST_PYTHON).run(job)
    assert not (tmp_path / "out").exists()
