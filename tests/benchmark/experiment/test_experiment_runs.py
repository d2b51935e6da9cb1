"""Repeat an experiment, extend it, draw it again after an edit, and join it with another."""

import csv
import html
import os
import random
import re
import shutil
import sys
from pathlib import Path

import pytest
import torch
import torch.nn.functional as F
from messages import assert_mentions, raises_about
from PIL import Image

import oasis
from oasis.cli import main

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("project", "only_tables", "no_alignment_check")]
BENCH = "bench --data clips --metrics psnr --no-timing --workers 1"
TWO = "--method Sharp=sharp --method Soft=soft"
CONFIG = "runs/bench/experiment.yaml"


def run(line):
    assert main(line.split()) == 0


def lines(path="runs/bench/table.md"):
    """Return the titles and the first values of a table."""
    rows = [
        [cell.strip() for cell in row.split("|")[1:3]] for row in Path(path).read_text().splitlines() if row[:2] == "| "
    ]
    return {html.unescape(title): re.search(r"[\d.]+|$", value)[0] for title, value in rows[1:]}


def edit(old, new, path=CONFIG):
    text = Path(path).read_text()
    assert old in text
    Path(path).write_text(text.replace(old, new))


@pytest.mark.parametrize(
    "seed", [0, 1, 2, *(pytest.param(seed, marks=pytest.mark.exhaustive) for seed in range(3, 12))]
)
@pytest.mark.sampled(3)
def test_a_copy_of_the_file_at_another_path_gives_the_same_tables(project, seed):
    draw = random.Random(seed)
    Path("theirs.csv").write_text("method,psnr\nTheirs,31.40\n")
    methods = draw.sample(["sharp", "A:1=soft", f"far={project}/blurry", "{M}"], 3)
    methods = ["Swept={M}" if text == "{M}" else text for text in methods]
    options = draw.sample(
        ["--clips 1", "--reported theirs.csv", "--metrics ssim,psnr@rgb", "--align as-is", "--seed 3"], 2
    )
    options += ["--vary M=sharp,soft"] if "Swept={M}" in methods else []
    run(f"{BENCH} {' '.join(options)} --method {' --method '.join(methods)}")
    names = [
        path.relative_to("runs/bench")
        for pattern in ("table.*", "tables/*", "ablation.*")
        for path in Path("runs/bench").glob(pattern)
    ]
    tables = {name: Path("runs/bench", name).read_text() for name in names}
    copy = shutil.move(project, project.parent / "elsewhere" / "copy")
    shutil.rmtree(copy / "runs/bench/work")
    os.chdir(project.parent)
    run(f"bench --config {copy / CONFIG} --out again --workers 1")
    assert {name: Path("again", name).read_text() for name in names} == tables


def test_a_method_is_added_in_place_from_any_folder_and_commands_run_where_they_were_typed(project, warm_processes):
    script = "import sys, pathlib\nfrom PIL import Image\nfor p in pathlib.Path(sys.argv[1]).glob('*.png'):\n"
    script += "    Image.open(p).resize((64, 64), Image.%s).save(pathlib.Path(sys.argv[2], p.name))\n"
    Path("up.py").write_text(script % "NEAREST")
    assert main([*BENCH.split(), "--method", f"Here={sys.executable} up.py {{input}} {{output}}"]) == 0
    first, label = lines(), re.search(r"\\label\{.*?\}", Path("runs/bench/table.tex").read_text())[0]
    (project / "other").mkdir()
    os.chdir("other")
    Path("up.py").write_text(script % "BICUBIC")
    added = ["--method", f"There={sys.executable} up.py {{input}} {{output}}", "--method", "Soft=../soft"]
    assert main(["bench", "--config", f"../{CONFIG}", "--workers", "1", *added]) == 0
    os.chdir(project)
    assert list(now := lines()) == ["Here", "There", "Soft"] and now["Here"] == first["Here"] != now["There"]
    assert label in Path("runs/bench/table.tex").read_text() and not list(Path("runs/bench").glob("replaced-*"))
    run(f"bench --config {CONFIG} --workers 1")
    assert lines() == now


def test_an_added_method_joins_the_chosen_methods_of_the_main_table():
    run(f"{BENCH} {TWO}")
    edit("methods:", "tables: {main: {methods: [Soft]}}\nmethods:")
    run("report --folder runs/bench")
    for _ in range(2):
        run(f"bench --config {CONFIG} --workers 1 --method blurry")
        assert list(lines()) == ["Soft", "blurry"]
    assert [path.name for path in Path("runs/bench").glob("replaced-*/*")] == ["experiment.yaml"]  # as it was edited


def test_another_experiment_sets_the_first_aside_and_says_how_to_add_to_it(capsys):
    Path("theirs.csv").write_text("method,psnr\nTheirs,31.40\n")
    run(f"{BENCH} {TWO} --reported theirs.csv")
    Path("theirs.csv").unlink()
    run(f"{BENCH} --method Blurry=blurry")
    assert list(lines()) == ["Blurry"] and list(lines("runs/bench/replaced-1/table.md")) == ["Theirs§", "Sharp", "Soft"]
    advice = re.search(r"run: oasis (.*)NAME=WHAT", capsys.readouterr().out)[1]
    run(f"{advice}Blurry=blurry --workers 1")
    assert list(lines()) == ["Theirs§", "Sharp", "Soft", "Blurry"]


@pytest.mark.parametrize(
    "more", [f"{TWO} --method Blurry=blurry", f"{TWO} --metrics psnr,ssim", "--method B=soft --method A=sharp"]
)
@pytest.mark.sampled(3)
def test_a_run_that_has_all_of_the_last_one_sets_nothing_aside(more):
    run(f"{BENCH} {TWO}")
    run(f"{BENCH} {more}")
    assert not list(Path("runs/bench").glob("replaced-*"))


def test_a_caption_is_not_lost_when_the_first_command_is_repeated():
    run(f"{BENCH} {TWO}")
    edit("methods:", "# why\ntables: {main: {caption: Our words}}\nmethods:")
    run(f"bench --config {CONFIG} --workers 1")
    assert "# why" in Path(CONFIG).read_text()
    run(f"{BENCH} {TWO}")
    assert "Our words" in Path("runs/bench/replaced-1/table.tex").read_text()
    assert "# why" in Path("runs/bench/replaced-1/edited-experiment.yaml").read_text()


def test_the_report_follows_the_edited_file_without_methods_or_data():
    run(f"{BENCH} {TWO} --method Blurry=blurry")
    before = lines()
    for folder in ("sharp", "soft", "blurry", "clips", "runs/bench/work"):
        shutil.rmtree(folder)
    edit("title: Sharp", "title: Zebra & co, cite: key2020")
    run("report --folder runs/bench")
    assert lines() == {"Zebra & co": before["Sharp"], "Soft": before["Soft"], "Blurry": before["Blurry"]}
    assert (
        next(iter(lines())) == "Zebra & co"
        and r"Zebra \& co\ \cite{key2020}" in Path("runs/bench/table.tex").read_text()
    )
    edit("methods:", 'tables: {main: {caption: 50% off, label: "tab:mine", methods: [Blurry, Soft]}}\nmethods:')
    run("report --folder runs/bench --out paper")
    text = Path("paper/tables/main.tex").read_text()
    assert list(lines("paper/table.md")) == ["Blurry", "Soft"] and rf"\textbf{{{before['Soft']}}}" in text
    assert r"\caption{50\% off. Best in bold" in text and re.findall(r"\\label\{(.*?)\}", text) == ["tab:mine"]


@pytest.mark.parametrize(
    ("old", "new", "facts"),
    [
        ("../../soft", "../../blurry", "Soft not run --config"),
        ("methods:", "tables: {main: {methods: [Sharq]}}\nmethods:", "tables.main Sharq mean Sharp"),
        ("methods:", "figures: {comparison: ['a:9']}\nmethods:", "a:9 frames"),
        ("methods:", "figures: {teaser: {dataset: vid5}}\nmethods:", "teaser vid5 clips"),
    ],
)
def test_the_report_refuses_a_file_that_describes_something_else(old, new, facts, capsys):
    run(f"{BENCH} {TWO}")
    table = Path("runs/bench/table.tex").read_text()
    edit(old, new)
    assert main(["report", "--folder", "runs/bench"]) == 2
    assert_mentions(capsys.readouterr().err, facts)
    assert Path("runs/bench/table.tex").read_text() == table


def test_the_report_runs_no_code_from_the_file():
    run(f"{BENCH} {TWO}")
    Path("runs/bench/metric.py").write_text("open('ran', 'w').close()\ndef mine(a, b): return 0")
    edit("[psnr]", "[psnr, 'metric.py:mine']")
    run("report --folder runs/bench")
    assert not list(Path().rglob("ran"))


def test_an_object_in_memory_must_be_passed_again():
    methods = {"Near": lambda frames: F.interpolate(frames, scale_factor=4)}
    first = oasis.bench(methods | {"Soft": "soft"}, data="clips", metrics="psnr", timing=False)
    with raises_about("Near object --method"):
        oasis.bench(config=CONFIG)
    assert oasis.bench(methods, config=CONFIG).values["value"].tolist() == first.values["value"].tolist()


def test_default_stands_for_the_metrics_of_each_dataset(monkeypatch):
    monkeypatch.setenv("OASIS_WEIGHTS", "none")
    for name in ("REDS4/GT", "Vid4/GT"):
        shutil.copytree("clips/011", f"sets/{name}/{'011' if 'REDS' in name else 'city'}")
    values = oasis.bench("bicubic", data="sets", metrics="default,gmsd", timing=False).values
    by_set = values.assign(name=values["measure"] + "@" + values["protocol"]).groupby("set")["name"].agg(set)
    assert (
        by_set["reds4"] - by_set["vid4"] == {"psnr@rgb", "ssim@rgb"}
        and "gmsd@pyiqa" in by_set["reds4"] & by_set["vid4"]
    )


def test_a_bare_reported_name_follows_the_dataset_and_the_report_checks_the_rows(capsys):
    for name, clip in (("REDS4", "011"), ("Vid4", "city")):
        shutil.copytree("clips/011", f"sets/{name}/GT/{clip}")
    run(f"{BENCH.replace('clips', 'sets')} --method bicubic")
    Path("theirs.csv").write_text("method,dataset,psnr\nA,REDS4 (BI),31.42\nA,Vid4,27.24\n")
    run("report --folder runs/bench --reported theirs.csv --out paper")
    table = Path("paper/table.md").read_text()
    assert re.search(r"PSNR \(RGB\).*31\.42", table) and re.search(r"Vid4.*PSNR \(Y\).*27\.24", table)
    Path("theirs.csv").write_text("method,dataset,psnr\nA,,31.42\n")
    assert main(["report", "--folder", "runs/bench", "--reported", "theirs.csv"]) == 2
    assert_mentions(capsys.readouterr().err, "theirs.csv A dataset")


def test_the_folder_of_an_earlier_version_gets_the_new_tables_in_its_order():
    run(f"{BENCH} --method Soft=soft --method Sharp=sharp")
    before = lines()
    for name in (CONFIG, "runs/bench/results/last-run.json", "runs/bench/tables/main.tex"):
        Path(name).unlink()
    edit("title: Soft", "title: Zebra", "runs/bench/methods/Soft.yaml")
    for _ in range(2):
        run("report --folder runs/bench")
        assert list(lines().items()) == [("Zebra", before["Soft"]), ("Sharp", before["Sharp"])]
    assert "Zebra" in Path("runs/bench/tables/main.tex").read_text()


def test_two_runs_join_in_one_table_with_one_row_for_what_reproduced(capsys):
    run(f"{BENCH} {TWO} --out ann")
    run(f"{BENCH} --metrics psnr,ssim --method Mine=sharp --method Soft=blurry --method New=mine.py:linear --out bob")
    capsys.readouterr()
    run("report --folder ann --folder bob --out both")
    said, ann, bob = capsys.readouterr().out, lines("ann/table.md"), lines("bob/table.md")
    assert lines("both/table.md") == ann | {"Soft (bob)": bob["Soft"], "New": bob["New"]}
    assert re.search("Sharp of ann and Mine of bob: reproduced in 2", said) and re.search(
        "Soft of bob: NOT.*outputs", said
    )
    with open("both/table.csv") as file:
        assert ("Sharp", "ssim") in {(row["method"], row["measure"]) for row in csv.DictReader(file)}
    assert main(["report", "--folder", "ann", "--folder", "bob", "--out", "ann"]) == 2
    joined = lines("both/table.md")
    run("bench --config both/experiment.yaml --workers 1")
    assert lines("both/table.md") == joined


@pytest.mark.parametrize(
    "cause", ["data", "weights", *(pytest.param(one, marks=pytest.mark.exhaustive) for one in ("code", "settings"))]
)
@pytest.mark.sampled(9)
def test_a_score_that_did_not_reproduce_gets_its_cause(cause, capsys, warm_processes):
    Path("net.py").write_text(
        "import torch\nclass Net(torch.nn.Module):\n    def __init__(self):\n        super().__init__()\n"
        "        self.gain = torch.nn.Parameter(torch.ones(1))\n    def forward(self, x):\n"
        "        return self.gain * torch.nn.functional.interpolate(x, scale_factor=4, mode='bilinear')\n"
    )
    torch.save({"gain": torch.ones(1)}, "net.pth")
    line = f"{BENCH} --clips 1 --method Net=net.py:Net --weights net.pth --layout bchw --stateless"
    run(f"{line} --out ann")
    if cause == "data":
        Image.open("soft/011/00000000.png").save("clips/011/00000000.png")
    elif cause == "code":
        edit("bilinear", "bicubic", "net.py")
    elif cause == "weights":
        torch.save({"gain": torch.full([1], 0.99)}, "net.pth")
    run(f"{line} --out bob {'--channels y' * (cause == 'settings')}")
    capsys.readouterr()
    run("report --folder ann --folder bob --out both")
    assert re.search(r"NOT reproduced.*What differs: (.*)", capsys.readouterr().out)[1].split()[-1:] == [cause]
    assert Path("both/reproduced.md").read_text().count("differs") == 1
    assert ("Not ranked (other" in Path("both/table.md").read_text()) == (cause == "data")


def test_a_run_is_submitted_to_a_leaderboard_by_joining_them():
    run(f"{BENCH} {TWO} --out ours")
    for name in ("results", "methods"):
        shutil.copytree(f"ours/{name}", f"board/{name}", ignore=shutil.ignore_patterns("*.json"))
    run(f"{BENCH} --method Sharp=sharp --method Blurry=blurry --out mine")
    for _ in range(2):
        run("report --folder board --folder mine --out board")
        assert [path.name for path in Path("board/results/others").iterdir()] == ["Blurry-clips.csv"]
    assert re.search("Blurry.*measured by others", Path("board/leaderboard.md").read_text())


@pytest.mark.parametrize("change", ["output", "ground truth", "table", "option", "new clip"])
@pytest.mark.sampled(3)
def test_a_repeated_run_on_outputs_is_answered_at_once_until_anything_changes(change, capsys):
    def is_answered(line):
        capsys.readouterr()
        run(line)
        return "nothing has changed" in capsys.readouterr().out

    line = f"{BENCH} {TWO}"
    run(line)
    run(line)  # the clips of the first were too new to rely on their timestamps
    assert is_answered(line)
    if change == "table":
        Path("runs/bench/table.tex").unlink()
    elif change == "new clip":
        for name in ("clips", "sharp", "soft"):
            shutil.copytree(f"{name}/a", f"{name}/b")
    elif change != "option":
        shutil.copyfile("blurry/a/00000000.png", f"{'soft' if change == 'output' else 'clips'}/a/00000000.png")
    assert not is_answered(f"{line} --metrics ssim" if change == "option" else line)
