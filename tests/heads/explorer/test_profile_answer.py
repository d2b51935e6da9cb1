"""The answer and the explorer of `oasis profile`, as typed."""

import contextlib
import json
import shlex
import shutil
from pathlib import Path

import pandas as pd
import pytest
import torch
from explorer_pages import assert_rounded
from mini_models import checkpoint, moving

from oasis.cli import main
from oasis.data import clips
from oasis.data.video.target import write_clip
from oasis.data.video.tensors import to_network
from oasis.heads.models import load
from oasis.heads.profile.answer import read_answer
from oasis.heads.profile.comparison import find_sample
from oasis.heads.profile.page import write_page
from oasis.model.loading import load_model
from oasis.routing import RoutingTable

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("undrawn")]
NAME = "<img src=x onerror=window.executed=1>'{{7*7}}"
CLIP = moving(10, 16, 24)


def profile(root: Path, out: Path, options: str = "") -> int:
    paths = [f"--model={root / 'my model'}", f"--data={root / NAME}.mkv", f"--out={out}"]
    return main(["profile", *paths, "--frames=5", "--patterns=frame,window-4x4", *options.split()])


@pytest.fixture(scope="module")
def root(tmp_path_factory, undrawn) -> Path:
    folder = tmp_path_factory.mktemp("answer")
    checkpoint(folder / "my model", heads=4)
    write_clip(folder / f"{NAME}.mkv", CLIP, 25)
    with contextlib.chdir(folder):
        assert profile(folder, folder / "run", "--steps 900 --statistic out_err") == 0
    return folder


def test_psnr_is_that_of_the_loaded_models_on_the_following_frames(root, tmp_path) -> None:
    routed, random = root / "run/routing.json", tmp_path / "random.json"
    assert main(["route", str(root / "run/heads.csv"), f"--rule=random:seed=0,like={routed}", f"--out={random}"]) == 0
    lq = to_network(CLIP[5:]).transpose(0, 1)[None]
    dense = load_model(root / "my model").model(lq)
    for row, path in zip(read_answer(root / "run").rows[2:], (routed, random), strict=True):
        output = load_model(root / "my model", RoutingTable.load(path)).model(lq)
        psnr = -10 * ((output - dense) / 2).square().mean().log10().item()
        assert float(row[-1].removesuffix(" dB")) == pytest.approx(psnr, abs=0.06)
        assert row[1] == f"{RoutingTable.load(routed).ratio:.0%}"


def test_the_printed_command_scores_both_models(root, tmp_path, capsys, monkeypatch) -> None:
    monkeypatch.chdir(root)
    (tmp_path / "gt").mkdir()
    write_clip(tmp_path / "gt/clip.mkv", moving(5, 64, 96), 25)
    _, *words = shlex.split(read_answer(root / "run").command)
    options = [f"--data={tmp_path / 'gt'}", f"--out={tmp_path / 'out'}", "--metrics=psnr", "--no-timing", "--workers=1"]
    assert main([*words, *options]) == 0
    assert {"dense", "routed"} <= set(capsys.readouterr().out.split())


def test_the_page_shows_the_answer_and_the_model_at_each_timestep(root, read, tmp_path) -> None:
    reader = read(root / "run/index.html", "layer=1&head=2&query=1,3,7")
    rows = [tuple(row.split("\t")) for row in reader.find(".comparison tr").all_inner_texts()]
    assert rows == read_answer(root / "run").rows
    assert NAME in reader.text("#storage-note") and reader.text("body").count("local") == 1
    adapter = load(str(root / "my model"))
    for index, timestep in enumerate((399, 900)):
        calls = []
        with adapter.at_timestep(timestep), torch.no_grad():
            adapter.run(CLIP[:5], calls.append)
        query, key = calls[1].query[0, 2].view(2, 8, 12, -1)[1, 3, 7], calls[1].key[0, 2]
        reader.find("#pass").select_option(index=index)
        assert_rounded(reader.weights(), (key @ query / 12**0.5).softmax(0))

    assert reader.download("#save-routing").read_bytes() == (root / "run/routing.json").read_bytes()
    reader.find("#budget").press("ArrowRight")
    options = ["--rule=budget:ratio=0.55", "--statistic=out_err", f"--out={tmp_path / 'routing.json'}"]
    assert main(["route", str(root / "run/heads.csv"), *options]) == 0
    assert reader.download("#save-routing").read_bytes() == (tmp_path / "routing.json").read_bytes()
    reader.tab.set_viewport_size({"width": 380, "height": 800})
    assert reader.find("html").evaluate("page => page.scrollWidth") <= 380


def test_all_text_follows_the_slider_also_after_back(root, read) -> None:
    reader = read(root / "run/index.html")
    reader.find("body").evaluate("() => document.querySelectorAll('details').forEach(one => one.open = true)")
    before = reader.text("body")
    reader.find("#budget").press("End")
    assert "dB" in before and "dB" not in reader.text("body") and "restricts no head" in reader.text("#result")
    assert "keeps all" in reader.text("#query-summary") and not (reader.pixels() == (0x5D, 0xFF, 0x8F)).all(-1).any()
    chosen = reader.find("table:has(th:text-is('chosen')) td:nth-child(3)")
    assert set(chosen.all_inner_texts()) == {"global"}
    shown, stored = (
        pd.read_csv(reader.download("summary a:text-matches('^means')")),
        pd.read_csv(root / "run/means.csv"),
    )
    assert set(stored["chosen"]) != {"global"}
    pd.testing.assert_frame_equal(shown, stored.assign(chosen="global"))
    with reader.tab.expect_download() as download:
        reader.find("#save-routing").click()
    *words, scored = shlex.split(reader.text("pre:visible"))
    assert words == shlex.split(read_answer(root / "run").command)[:-1]
    assert scored == download.value.suggested_filename != "routing.json"
    assert RoutingTable.load(download.value.path()).ratio == 1

    reader.tab.wait_for_function("location.hash.includes('budget=100')")
    result = reader.text("#result"), reader.find("#budget").input_value()
    reader.tab.goto("about:blank")
    reader.tab.go_back()
    assert (reader.text("#result"), reader.find("#budget").input_value()) == result


def test_a_new_routing_does_not_inherit_measurements(root, read, tmp_path) -> None:
    run = shutil.copytree(root / "run", tmp_path / "run")
    assert main(["route", str(run / "heads.csv"), "--rule=uniform:pattern=window"]) == main(["plot", str(run)]) == 0
    reader = read(run / "index.html")
    assert "dB" not in reader.text("body") and set(reader.find("#heads button").all_inner_texts()) == {"W"}


def test_without_its_maps_a_run_is_plotted_with_figures(root, tmp_path) -> None:
    run = shutil.copytree(root / "run", tmp_path / "run", ignore=shutil.ignore_patterns("explorer"))
    assert '.png"' not in (run / "index.html").read_text(encoding="utf-8")
    with pytest.warns(UserWarning, match="maps.json"):
        write_page(run)
    assert "looks.png" in (run / "index.html").read_text(encoding="utf-8")


def test_a_run_with_large_maps_gets_a_second_page(root, read, tmp_path, monkeypatch) -> None:
    run = shutil.copytree(root / "run", tmp_path / "run")
    monkeypatch.setattr("oasis.heads.explorer.page.MAX_PAGE_BYTES", 0)
    write_page(run)
    reader = read(run / "index.html")
    assert "1x1x1 of 2x8x12" in reader.text("#storage-note")
    reader.find(".hint a").click()
    reader.tab.wait_for_url("**/explorer/index.html")
    assert "2x8x12 of 2x8x12" in reader.text("#storage-note")


def test_without_held_out_frames_the_answer_says_so(root, tmp_path, capsys) -> None:
    assert profile(root, tmp_path, "--frames 9") == 0
    printed = capsys.readouterr()
    assert "HELD-OUT" in printed.out and "\r" not in printed.err and len(printed.err.splitlines()) < 9


@pytest.mark.parametrize("others", [0, 1e6])
def test_times_on_a_busy_machine_are_marked(root, tmp_path, monkeypatch, capsys, others: float) -> None:
    monkeypatch.setattr("oasis.core.runs.timing.load.LoadWatch._seconds_of_others", iter([0, others]).__next__)
    monkeypatch.setattr("oasis.heads.profile.page.write_page", lambda folder: None)
    assert profile(root, tmp_path, "--rounds 2") == 0
    assert ("UNRELIABLE" in capsys.readouterr().out) == bool(others)


def test_summaries_get_a_row_and_do_not_outlive_their_run(root, tmp_path) -> None:
    assert profile(root, tmp_path, "--summaries") == 0
    answer = read_answer(tmp_path)
    assert "summary" in answer.rows[-1][0] and answer.command.endswith("routing-summaries.json")
    assert main(["route", str(tmp_path / "summaries.csv"), "--statistic=kl_mean"]) == 2
    assert main(["route", str(tmp_path / "summaries.csv"), "--rule=budget:ratio=0.3"]) == 0
    assert RoutingTable.load(tmp_path / "routing-summaries.json").ratio <= 0.3

    assert profile(root, tmp_path, "--rounds 0 --explorer-detail 0") == 0
    assert {path.parent.name for path in tmp_path.rglob("*summaries.*")} == {"replaced-1", "replaced-2"}
    assert (tmp_path / "replaced-2/explorer").is_dir()
    assert not json.loads((tmp_path / "run.json").read_text()).keys() & {"explorer", "comparison"}
    assert (tmp_path / "heads.csv").read_bytes() == (root / "run/heads.csv").read_bytes()


@pytest.mark.parametrize("option", ["--rounds=-1", "--explorer-detail=nan", "--explorer-clip=other"])
def test_invalid_options_are_named(root, tmp_path, capsys, option: str) -> None:
    assert profile(root, tmp_path, option) == 2
    assert option.partition("=")[0] in capsys.readouterr().err


@pytest.mark.usefixtures("quick")
@pytest.mark.parametrize("data", clips.BUILTIN)
def test_built_in_clips_are_compared_on_other_frames(data: str) -> None:
    profiled = clips.load_selected_clips(data, clips.ClipSelection())
    sample = find_sample(data, clips.ClipSelection(), profiled[0], clean=False)
    assert sample.held_out and sample.frames.shape == profiled[0].lq.shape
    assert all((clip.lq.float() - sample.frames).abs().mean() > 5 for clip in profiled)
