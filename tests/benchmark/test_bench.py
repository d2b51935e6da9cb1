"""The benchmark end to end: a small network on copies of datasets in their published layouts."""

import contextlib
import functools
import io
import re
import shutil
import sys
from dataclasses import dataclass
from pathlib import Path

import mini_models
import numpy as np
import pytest
from bench_methods import use_cost_size
from messages import assert_mentions, raises_about
from PIL import Image

from oasis.benchmark import runner
from oasis.benchmark.costs import head_study, jobs, routing_fidelity
from oasis.benchmark.entries import MethodEntry
from oasis.benchmark.leaderboard import columns
from oasis.benchmark.leaderboard.rows import read_costs
from oasis.cli import main
from oasis.core import files
from oasis.core.files import tables
from oasis.data import builtin
from oasis.data.cards import methods as cards

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("small_traced_clip")]

FRAMES = 5


@dataclass(frozen=True)
class BenchRun:
    request: runner.BenchRequest
    out: Path
    log: list[str]

    def repeat(self) -> None:
        runner.Bench(self.request).run()

    def rows(self, method: str, dataset: str) -> dict[str, tables.Score]:
        path = self.out / "results" / "measured" / f"{method}-{dataset}.csv"
        return {row.measure: row for row in tables.read_rows(path, tables.Score)[0]}


def write_clip(folder: Path, seed: int, height: int = 96, width: int = 128) -> None:
    folder.mkdir(parents=True)
    for number, frame in enumerate(mini_models.moving(FRAMES, height, width, seed=seed)):
        Image.fromarray(np.ascontiguousarray(frame.permute(1, 2, 0).numpy())).save(folder / f"{number:08d}.png")


@pytest.fixture(scope="module")
def run(warm_python: str, tmp_path_factory: pytest.TempPathFactory):  # type: ignore[no-untyped-def]
    folder = tmp_path_factory.mktemp("bench")
    write_clip(folder / "sets/REDS/train/train_sharp/015", 0)
    write_clip(folder / "sets/VideoLQ/000", 1, 32, 48)
    for seed, name in enumerate(("calendar", "city", "foliage", "walk")):
        write_clip(folder / "sets/Vid4/GT" / name, seed)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(sys, "executable", warm_python)
        patch.setenv("OASIS_WEIGHTS", str(folder / "no-weights"))
        use_cost_size(patch, "2x24x32")
        patch.setattr(head_study, "LENGTHS", (1, 2))
        patch.setattr(head_study, "FRAME", (4, 6))
        patch.setattr(routing_fidelity, "RATIOS", (0.6,))
        patch.setattr(routing_fidelity, "SEEDS", 1)
        patch.setattr(routing_fidelity, "FRAMES", 5)
        patch.setattr(routing_fidelity, "CROP", (16, 24))
        small = functools.partial(builtin.render_clip, frames=5, height=64, width=96)
        patch.setattr(builtin, "render_clip", functools.cache(small))
        patch.setattr(jobs, "is_idle", lambda _: False)  # else it may be timed again
        mini_models.checkpoint(folder / "little")
        patch.chdir(folder)  # paths are relative, as people type them
        methods = [MethodEntry(source=name) for name in ("oasis", "bicubic", "imdn")]
        request = runner.BenchRequest(data="sets", model="little", methods=methods, study_heads=True, out="out")
        with contextlib.redirect_stderr(io.StringIO()) as output:
            assert runner.Bench(request).run().complete
        yield BenchRun(request, Path("out"), re.split("[\r\n]", output.getvalue()))


def test_datasets_are_found_and_missing_inputs_are_generated(run: BenchRun) -> None:
    assert any(line.startswith("REDS4, bi: 1 of 4 clips") and "generated" in line for line in run.log)
    assert any(line.startswith("VideoLQ: 1 of 50 clips") and "with its LQ input" in line for line in run.log)
    assert any(line.startswith("Vid4 (BI), ") and " left" in line for line in run.log)


def test_every_method_has_a_card_and_scores_on_every_dataset(run: BenchRun) -> None:
    assert set(cards.load_method_cards(run.out / "methods")) == {"little-dense", "little-routed", "bicubic"}
    dense, routed = (run.rows(f"little-{kind}", "vid4-bi") for kind in ("dense", "routed"))
    assert dense["psnr@y"].status == "ok" and dense["psnr@y"].value != routed["psnr@y"].value
    assert {"psnr@rgb", "ssim@rgb"} < set(run.rows("bicubic", "reds4-bi"))
    assert set(run.rows("bicubic", "videolq")) == set(columns.NO_REFERENCE)


def test_an_empty_cell_says_why_and_which_command_fills_it(run: BenchRun) -> None:
    lpips = run.rows("bicubic", "vid4-bi")["lpips@alex"]
    assert lpips.status == "unavailable" and "oasis fetch" in lpips.reason
    page = (run.out / "leaderboard-notes.md").read_text(encoding="utf-8")
    assert re.search(r"LPIPS (is|was) .*fetch", page) and re.search(r"DOVER (is|was) ", page)
    assert any("oasis fetch imdn" in line for line in run.log)


def test_the_page_has_a_table_for_each_dataset_and_figures(run: BenchRun) -> None:
    page = (run.out / "leaderboard.md").read_text(encoding="utf-8")
    titles = ("REDS4 (BI), 1 of 4 clips", "VideoLQ, 1 of 50", "Vid4 (BI), ")
    assert all(f"## {title}" in page for title in titles) and "## UDM10" not in page
    assert "UDM10" in (run.out / "leaderboard-notes.md").read_text(encoding="utf-8")
    for name in ("quality-time", "routings", "attention"):
        assert f"pictures/{name}.png" in page and min(Image.open(run.out / "pictures" / f"{name}.png").size) > 300
    assert "random routing" in page.lower() and "little-routed" in (run.out / "index.html").read_text()


def test_every_network_has_its_costs_and_attention_is_timed(run: BenchRun) -> None:
    names = ("little-dense", "little-routed", "bicubic")
    dense, routed, bicubic = (read_costs(run.out / "results" / "costs" / f"{name}.json") for name in names)
    assert dense.flops.value > routed.flops.value > bicubic.flops.value == 0
    assert min(dense.time.value, routed.time.value) > bicubic.time.value > 0
    rows, _ = tables.read_rows(run.out / "results" / "timings" / "head-study.csv", tables.Timing)
    assert {row.case for row in rows} == {"1x4x6", "2x4x6"}


@pytest.mark.exhaustive
def test_an_interrupted_run_resumes_to_the_same_bytes_and_computes_only_what_is_missing(run: BenchRun) -> None:
    def everything() -> dict[str, bytes]:
        paths = [path for path in sorted(run.out.rglob("*")) if path.is_file() and "work" not in path.parts]
        return {str(path.relative_to(run.out)): path.read_bytes() for path in paths}

    before, outputs = everything(), run.out / "work" / "outputs" / "vid4-bi"
    modified = (outputs / "bicubic" / "walk.mkv").stat().st_mtime_ns
    (outputs / "little-dense" / "city.mkv").unlink()
    for name in ("results", "methods", "frames", "pictures"):
        shutil.rmtree(run.out / name)
    run.repeat()
    assert (outputs / "little-dense" / "city.mkv").exists()
    assert everything() == before and (outputs / "bicubic" / "walk.mkv").stat().st_mtime_ns == modified


def test_routings_are_evaluated_again_if_their_rows_are_damaged_or_the_budgets_change(
    run: BenchRun, monkeypatch: pytest.MonkeyPatch
) -> None:
    work = run.out / "work"
    (heads_csv,) = work.glob("heads/*/heads.csv")
    path = routing_fidelity.measure_fidelity("little", "cpu", heads_csv, work)
    whole = path.read_text(encoding="utf-8")
    path.write_text("".join(whole.splitlines(keepends=True)[:-1]), encoding="utf-8")
    assert routing_fidelity.measure_fidelity("little", "cpu", heads_csv, work).read_text(encoding="utf-8") == whole
    monkeypatch.setattr(routing_fidelity, "RATIOS", (0.8,))
    monkeypatch.setattr(builtin, "builtin_clip_names", lambda split: ["chelsea-zoom"])
    rows, _ = tables.read_rows(routing_fidelity.measure_fidelity("little", "cpu", heads_csv, work), tables.Fidelity)
    assert min(row.attention_flops_ratio for row in rows) > 0.6


def test_a_locked_work_folder_is_rejected(run: BenchRun) -> None:
    with files.locked_folder(run.out / "work"), raises_about("work another"):
        run.repeat()


@pytest.mark.parametrize(
    ("arguments", "facts"),
    [
        (["--clips", "0"], "--clips 0 1"),
        (["--limit", "1"], "--limit 1 2"),
        (["--methods", "oasis,bycubic"], "bycubic mean bicubic oasis tiny"),
        (["--data", "nowhere"], "nowhere"),
        (["--sets", "reds4"], "--sets reds4"),
        (["--model", "none"], "--model 'none' tiny-routed"),
    ],
)
def test_the_command_refuses_in_one_sentence(
    arguments: list[str],
    facts: str,
    tmp_path: Path,
    capsys: pytest.CaptureFixture[str],
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.chdir(tmp_path)
    assert main(["bench", "--out", str(tmp_path / "out"), *arguments]) == 2
    error = capsys.readouterr().err
    assert_mentions(error, facts)
    assert error.startswith("error: ") and error.count("\n") == 1
    assert not (tmp_path / "out" / "results").exists()
