"""One tiny study, made once: all sections on one page, numbers that a whole forward gives, nothing made twice."""

import dataclasses
import functools
import re
import shutil
import signal
import subprocess
import sys
from collections import Counter
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple
from urllib.parse import quote

import numpy as np
import pandas as pd
import pytest
import torch
from messages import assert_mentions, logged, raises_about
from mini_models import checkpoint, moving
from mini_pipelines import pipeline
from torch import Tensor

from oasis.attention.patterns import GLOBAL, window
from oasis.cli import main
from oasis.core.files import tables
from oasis.core.pages.sections import SECTION_FILE, read_section
from oasis.data import builtin
from oasis.data.clips import ClipSelection, load_selected_clips
from oasis.data.video.target import write_clip
from oasis.data.video.timestamps import FPS
from oasis.heads.studies import report as run
from oasis.heads.studies.frontier import measure as frontier
from oasis.heads.studies.frontier.tables import ARM_PAIRS, BUDGETS, RANDOM
from oasis.heads.studies.harm import measure as harm
from oasis.heads.studies.harm import tables as harm_tables
from oasis.heads.studies.similarity import measure as redundancy
from oasis.heads.studies.stability import conditions
from oasis.model.loading import load_model
from oasis.routing import FRAME, RoutingTable
from oasis.score.metrics.of_tensors import psnr_y

CUT = ClipSelection(frames=5, crop=(24, 24), clips=3)
RATIOS = (0.5, 0.7, 0.9)
TABLES = ("heads.csv", "harms.csv", "changes.csv")


def ask_for_little(patch: pytest.MonkeyPatch, *, pairs: int, **condition: object) -> None:
    """Let a study probe heads under one condition, and take few pairs and draws."""
    clips = tuple(builtin.builtin_clip_names("train")[:3])
    one = dataclasses.replace(conditions.REFERENCE, clips=clips, **condition)
    patch.setattr(conditions, "conditions_for_model", lambda model: (one,))
    patch.setattr(harm, "HarmRequest", functools.partial(harm.HarmRequest, pairs=pairs))
    patch.setattr(frontier, "FrontierRequest", functools.partial(frontier.FrontierRequest, seeds=2, ratios=RATIOS))


class Studied(NamedTuple):
    request: run.StudyRequest
    work: Path
    report: Path

    @property
    def harm_request(self) -> harm.HarmRequest:
        """What the study asks of `oasis harm`."""
        return harm.HarmRequest(model=self.request.model, cut=CUT, pairs=4)

    def again(self, **changes: object) -> list[str]:
        """Run the study, or what is missing of it, on few pairs, draws and conditions, and return its own notes."""
        with pytest.MonkeyPatch.context() as patch, logged() as output:
            ask_for_little(patch, pairs=4, frames=5, crop=(16, 16))
            request = dataclasses.replace(self.request, **changes)
            run.write_study(run.Report(request=request, work=self.work, out=self.report))
        return [line for line in output if re.match(r"\w+: \d+ s$|the code has changed", line)]


@pytest.fixture(scope="module")
def studied(quick: None, undrawn: None, tmp_path_factory: pytest.TempPathFactory) -> Studied:
    folder = tmp_path_factory.mktemp("study")
    model = checkpoint(folder / "little", layers=2, heads=2, trained=False)
    result = Studied(run.StudyRequest(model=str(model), cut=CUT), folder / "work", folder / "report")
    result.again()
    return result


def findings_of_report(report: Path, studies: set[str]) -> dict[str, str]:
    """Return what each section found, after a look at the page, the sections of these studies, and their files."""
    page, findings = (report / "index.html").read_text(encoding="utf-8"), {}
    for path in report.rglob(SECTION_FILE):
        name, section = path.parent.relative_to(report).as_posix(), read_section(path.parent)
        findings[name] = " ".join(finding.text for finding in section.findings)
        assert findings[name] and "nan" not in findings[name].split()
        assert section.title.replace("'", "&#39;") in page
        for image in (item["name"] for item in section.pictures):
            assert f'src="{quote(f"{name}/{image}.png")}"' in page and (path.parent / f"{image}.svg").is_file()
        assert all((path.parent / table["file"]).exists() for table in section.tables)
    assert {name.partition("/")[0] for name in findings} == studies
    return findings


def test_every_section_is_there_and_on_the_page(studied: Studied) -> None:
    findings = findings_of_report(studied.report, set(run.find_studies()))
    assert "KL" in findings["harm"] and "KL" in findings["frontier"]
    assert not any(read_section(studied.report / name).trained for name in findings)
    assert "UNTRAINED WEIGHTS" in (studied.report / "index.html").read_text(encoding="utf-8")
    rows = pd.read_csv(studied.report / "frontier" / "differences.csv")
    assert len(rows[rows["ratio"].isna()]) == 2 * len(ARM_PAIRS)
    for path in studied.report.rglob("index.html"):
        for link in re.findall(r'(?:href|src)="([^"#]+)"', path.read_text(encoding="utf-8")):
            assert (path.parent / link).exists(), (path, link)


@pytest.mark.exhaustive
def test_sections_of_other_clips_join_the_page_and_the_most_clips_answer(studied: Studied, tmp_path: Path) -> None:
    report = Path(shutil.copytree(studied.report, tmp_path / "report"))
    for name in ("harm", "frontier"):
        for path in Path(shutil.copytree(report / name, report / f"{name}-mine")).glob("*.csv"):
            text = path.read_text(encoding="utf-8")
            path.write_text(re.sub(r'("+data"+: "+)builtin-\w+', r"\1mine", text), encoding="utf-8")
    assert main(["study", "--out", str(report), "--pages"]) == 0
    page = (report / "index.html").read_text(encoding="utf-8")
    mine, built_in = (read_section(report / name).title for name in ("harm-mine", "harm"))
    assert mine in page and "3 videos" in mine and built_in in page and "3 built-in clips" in built_in
    opening = page[: page.index("<nav")]
    assert 'href="#harm"' in opening
    for path in (studied.report / "harm").iterdir():
        assert (report / "harm" / path.name).read_bytes() == path.read_bytes()


def test_only_what_is_missing_is_made_again_and_another_study_is_refused(studied: Studied, tmp_path: Path) -> None:
    (studied.report / "gallery" / SECTION_FILE).unlink()
    first, *others = studied.again()
    assert first.startswith("gallery: ") and (studied.report / "gallery" / SECTION_FILE).is_file()
    assert others == []
    with raises_about(f"{studied.report} seed 0 1"):
        studied.again(seed=1)
    write_clip(tmp_path / "mine.mkv", moving(5, 24, 24), 25)
    for data in ("builtin-test", str(tmp_path / "mine.mkv")):
        with raises_about(f"{studied.report} data None"):
            studied.again(data=data)


@pytest.mark.exhaustive
def test_the_sections_of_other_code_are_set_aside_and_written_again(studied: Studied) -> None:
    for path in (studied.report / "study.json", studied.work / "run.json"):
        path.write_text(re.sub(r'"oasis": "[^"]+"', '"oasis": "0.0.1"', path.read_text(encoding="utf-8")))
    harms = (studied.report / "harm/harms.csv").read_bytes()
    assert "replaced-1" in studied.again()[0]
    assert [(studied.report / name / "harm/harms.csv").read_bytes() for name in ("replaced-1", ".")] == [harms] * 2
    assert studied.again() == []


def whole_forward(model: str, lq: Tensor, layers: Sequence[str]) -> tuple[Tensor, Tensor]:
    """Return latents and pixels of the model on a routing by the letters of G, F and W."""
    patterns = {"G": GLOBAL, "F": FRAME, "W": window(8, 8)}
    sha256 = load_model(model).weights_sha256
    table = RoutingTable(model="little", weights_sha256=sha256, patterns=patterns, layers=tuple(layers))
    network = load_model(model, table).model
    clip = lq.transpose(0, 1)[None].float() / 127.5 - 1
    with torch.inference_mode():
        return network.latents(clip), (network(clip)[0].transpose(0, 1) + 1) / 2


def mean_squared_difference(one: Tensor, other: Tensor) -> float:
    return float((one - other).double().square().mean())


def test_harm_is_what_a_whole_forward_says(studied: Studied) -> None:
    rows, metadata = tables.read_rows(studied.report / "harm" / "harms.csv", tables.Harm)
    assert Counter(row.kind for row in rows) == {"head": 3 * 8, "layer": 3 * 4, "pair": 3 * 4}
    assert list(metadata["clips"]) == sorted(builtin.builtin_clip_names("train")[:3]) and metadata["grid"] == [
        2,
        12,
        12,
    ]
    clip = load_selected_clips("builtin-train", CUT)[0]
    row = next(row for row in rows if row.kind == "pair" and row.clip == clip.name)
    letters = np.full((2, 2), "G")
    for layer, head, name in zip(row.layers.split(","), row.heads.split(","), row.patterns.split(","), strict=True):
        letters[int(layer), int(head)] = name[0].upper()
    dense, changed = (
        whole_forward(studied.request.model, clip.lq, layers) for layers in (["GG", "GG"], map("".join, letters))
    )
    assert row.latent_mse == pytest.approx(mean_squared_difference(dense[0], changed[0]), rel=1e-3)
    assert row.pixel_mse == pytest.approx(mean_squared_difference(dense[1], changed[1]), rel=1e-3)
    assert row.psnr_to_dense == pytest.approx(-10 * np.log10(row.pixel_mse))
    assert row.psnr_y_loss == pytest.approx(psnr_y(dense[1], clip.hr) - psnr_y(changed[1], clip.hr), abs=2e-3)


def test_a_frontier_executes_what_load_model_routes_on_held_out_clips(studied: Studied) -> None:
    result, metadata = tables.read_rows(studied.report / "frontier" / "frontier.csv", tables.ExecutedRouting)
    clips = [sorted(builtin.builtin_clip_names(split)[:3]) for split in ("test", "train")]
    assert [list(metadata["clips"]), metadata["decided_on"]] == clips
    rows = pd.DataFrame(result)
    assert set(BUDGETS) < set(rows["arm"]) and {"uniform frame", "uniform window-8x8", "inverse KL"} < set(rows["arm"])
    stepped = rows[rows["ratio"].notna()]
    # The threshold's tau has steps, so it may end below; random arms cost what the budget over KL costs.
    assert (stepped["attention_flops_ratio"] <= stepped["ratio"] + 1e-9).all()
    costs = stepped.pivot_table(index="ratio", columns="arm", values="attention_flops_ratio")
    assert (costs[RANDOM] == costs["budget KL"]).all() and (costs["inverse KL"] == costs["budget KL"]).all()
    totals = stepped.pivot_table(index="ratio", columns="arm", values="kl_mean_total")
    assert (totals["budget KL"] <= totals["inverse KL"]).all() and (totals["budget KL"] < totals["inverse KL"]).any()
    one = next(row for row in result if row.arm == "budget harm" and {*row.layers} > {"/", "G"})
    clip = load_selected_clips("builtin-test", CUT)[0]
    (dense, _), (changed, _) = (
        whole_forward(studied.request.model, clip.lq, layers) for layers in (["GG", "GG"], one.layers.split("/"))
    )
    assert one.clip == clip.name and one.latent_mse == pytest.approx(mean_squared_difference(dense, changed), rel=1e-3)
    timed, _ = tables.read_rows(studied.report / "frontier" / "seconds.csv", tables.Timing)
    assert timed[0].subject == "dense" and timed[0].ratio == 1 and len(timed) >= 4


def test_the_sections_of_redundancy_have_a_row_for_all_that_is_compared_and_repeat_themselves(
    studied: Studied, tmp_path: Path
) -> None:
    redundancy.run(studied.request, tmp_path / "again", studied.report / "profile")
    counted = {}
    for path in sorted((studied.report / "redundancy").rglob("*.csv")):
        assert path.read_bytes() == (tmp_path / "again" / path.relative_to(studied.report / "redundancy")).read_bytes()
        counted[path.stem] = pd.read_csv(path)
    heads = counted["similarity"][counted["similarity"]["of"] == "head"]
    assert len(heads) == 3 * 6 and heads["cka"].between(0, 1 + 1e-6).all()  # pairs of 4 heads
    assert len(counted["skips"]) == 3 * 2 * 4 and len(counted["tokens"]) == 3 * 3 * 4


def test_what_does_not_fit_is_one_sentence(studied: Studied, tmp_path: Path, capsys) -> None:
    def output(*arguments: str) -> str:
        capsys.readouterr()
        assert main([*arguments, "--workers", "1", "--device", "cpu"]) == 2
        return capsys.readouterr().err

    mine, new = ["--model", studied.request.model], str(tmp_path / "new")
    small = ["--frames", "5", "--crop", "24x24", "--clips", "3"]
    other, harms = str(checkpoint(tmp_path / "other", seed=1)), ["--harms", str(studied.report / "harm")]
    for facts, arguments in {
        "pairs 4 7": ["harm", "--out", new, "--work", str(studied.work / "chunks"), *mine, *small, "--pairs", "7"],
        "patterns global": ["harm", "--out", new, *mine, "--patterns", "frame,global"],
        "--frames 0": ["harm", "--out", new, *mine, "--frames", "0"],
        "harms.csv": ["frontier", "--out", new, *mine],
        "seeds 1": ["frontier", "--out", new, *harms, *mine, "--seeds", "1"],
        "harm weights": ["frontier", "--out", new, *harms, "--model", other],
    }.items():
        assert_mentions(output(*arguments), facts)
    for model, facts in (("nope", "model 'nope'"), ("tiny-routed", "routed dense")):
        assert_mentions(output("study", "--out", str(tmp_path / "none"), "--model", model), facts)
        assert not (tmp_path / "none").exists()


def test_clips_of_a_user_have_no_ground_truth_and_cannot_judge_themselves(studied: Studied, tmp_path: Path) -> None:
    for folder, seed in (("decide", 1), ("judge", 2)):
        (tmp_path / folder).mkdir()
        write_clip(tmp_path / folder / "clip.mkv", iter(moving(5, 16, 16, seed=seed)), FPS)
    selection = ClipSelection(frames=5, crop=(16, 16))
    settings = {"model": studied.request.model, "cut": selection}
    request = harm.HarmRequest(**settings, data=str(tmp_path / "decide"), patterns=("window-4x4",), pairs=2)
    harm.write_harm_tables(request, tmp_path / "work", tmp_path / "harm")
    known = harm_tables.read_harm_arrays(tmp_path / "harm")
    assert known.clips == ("clip",) and set(known.harms) == {"latent_mse", "pixel_mse"}
    judged = frontier.FrontierRequest(**settings, harms=tmp_path / "harm", data=str(tmp_path / "judge"), seeds=2)
    frontier.write_frontier_table(judged, tmp_path / "work", tmp_path / "frontier")
    rows, _ = tables.read_rows(tmp_path / "frontier" / "frontier.csv", tables.ExecutedRouting)
    assert {row.psnr_y for row in rows} == {None}
    with raises_about("clip --data"):
        frontier.write_frontier_table(
            dataclasses.replace(judged, data=request.data), tmp_path / "work", tmp_path / "frontier"
        )
    with raises_about("frame 1x8x8"):
        harm.write_harm_tables(
            dataclasses.replace(request, patterns=("frame",), cut=ClipSelection(frames=1)), tmp_path, tmp_path
        )


STOPPED = """
import os, signal, sys
from oasis.cli import main
from oasis.core.runs.store import Store
put, done = Store.put, []
def put_and_die(self, name, record):
    put(self, name, record)
    done.append(name)
    if len(done) == 3:
        os.kill(os.getpid(), signal.SIGKILL)
Store.put = put_and_die
main(sys.argv[1:])
"""


@pytest.mark.usefixtures("warm_processes")
def test_a_run_that_was_killed_resumes_in_several_processes_to_the_bytes_of_one(tmp_path: Path) -> None:
    model, clips = checkpoint(tmp_path / "little"), tmp_path / "clips"
    clips.mkdir()
    for seed, name in enumerate(("a.mkv", "b.mkv")):
        write_clip(clips / name, moving(5, 16, 16, seed=seed), 25)
    size = ["--data", str(clips), "--frames", "5", "--crop", "16x16", "--pairs", "6", "--patterns", "frame,window-4x4"]
    arguments = [
        "harm",
        "--work",
        str(tmp_path / "killed"),
        "--out",
        str(tmp_path / "killed" / "harm"),
        "--model",
        str(model),
        *size,
        "--device",
        "cpu",
        "--workers",
        "1",
    ]
    stopped = subprocess.run([sys.executable, "-c", STOPPED, *arguments], capture_output=True, check=False)
    assert stopped.returncode == -signal.SIGKILL and len(list((tmp_path / "killed" / "chunks").glob("*-*.json"))) == 3
    request = harm.HarmRequest(
        model=str(model),
        data=str(clips),
        patterns=("frame", "window-4x4"),
        cut=ClipSelection(frames=5, crop=(16, 16)),
        pairs=6,
    )
    for name, workers in (("killed", 2), ("whole", 1)):
        harm.write_harm_tables(request, tmp_path / name, tmp_path / name / "harm", workers=workers)
    for name in TABLES:
        assert (tmp_path / "killed" / "harm" / name).read_bytes() == (tmp_path / "whole" / "harm" / name).read_bytes()


@pytest.mark.parametrize("kind", ["vace", pytest.param("cogvideox-1.0", marks=pytest.mark.exhaustive)])
@pytest.mark.slow
@pytest.mark.exhaustive
@pytest.mark.usefixtures("undrawn")
def test_a_pipeline_of_diffusers_has_the_whole_report(kind: str, quick: None, tmp_path: Path, monkeypatch) -> None:
    ask_for_little(monkeypatch, pairs=2, crop=(24, 36))  # each pair decodes a clip
    model = pipeline(tmp_path / "model", kind, **({"num_layers": 2, "vace_layers": [0]} if kind == "vace" else {}))
    request = run.StudyRequest(model=f"diffusers:{model}", cut=ClipSelection(frames=5, crop=(32, 144), clips=2))
    report = run.Report(request=request, work=tmp_path / "work", out=tmp_path / "report")
    run.write_study(report)
    findings_of_report(report.out, {*run.find_studies()} - {"reach"})
    left_out = {"layer", "self-attention", "mlp"} | (set() if kind == "cogvideox-1.0" else {"cross-attention"})
    skips = pd.read_csv(tmp_path / "report" / "redundancy" / "layers" / "skips.csv")
    assert set(skips["part"]) == left_out and (skips["latent_rel"] > 0).all()
