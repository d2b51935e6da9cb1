"""A join is the union of its folders' stored scores."""

import csv
import itertools
import random
import re
import shutil
from pathlib import Path

import pytest

from oasis.cli import main

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("project", "only_tables", "no_alignment_check")]
BENCH = "bench --metrics psnr,ssim --no-timing --workers 1"
METHODS = {"Sharp": "outputs/sharp", "Soft": "outputs/soft", "Bicubic": "bicubic"}
CLIPS = {"faces": ("a", "b", "c"), "streets": ("d", "e")}


def run(line):
    assert main(line.split()) == 0


def join(*folders, out="joined"):
    run(f"report --folder {' --folder '.join(folders)} --out {out}")


def values(folder):
    with open(f"{folder}/table.csv", encoding="utf-8-sig") as file:
        return {(row["set"], row["method"], row["measure"]): row for row in csv.DictReader(file)}


def cells(folder):
    """Return the cells of the main table by dataset, metric and method, whatever the order of the methods."""
    main_table = Path(folder, "table.md").read_text().split("\n\n")[1]
    head, _, *rows = ([cell.strip() for cell in line.split("|")[1:-1]] for line in main_table.splitlines())
    datasets = itertools.accumulate((row[0] for row in rows), lambda last, name: name or last)
    return {
        (dataset, row[1], method): cell
        for dataset, row in zip(datasets, rows, strict=True)
        for method, cell in zip(head[2:], row[2:], strict=True)
    }


def bench_part(out, methods, clips):
    """Run some methods on copies of some clips, which are named as (dataset, clip)."""
    for dataset, clip in clips:
        source = ("a", "011")[ord(clip) % 2]
        shutil.copytree(f"clips/{source}", f"{out}-data/{dataset}/{clip}")
        for name in ("sharp", "soft"):
            shown = "blurry" if clip == "c" and name == "soft" else name
            shutil.copytree(f"{shown}/{source}", f"{out}-outputs/{name}/{dataset}/{clip}")
    data = " ".join(f"--data {out}-data/{dataset}" for dataset in dict(clips))
    sources = {title: METHODS[title].replace("outputs", f"{out}-outputs") for title in methods}
    run(f"{BENCH} {data} {' '.join(f'--method {title}={source}' for title, source in sources.items())} --out {out}")


@pytest.mark.parametrize("seed", [0, 1, *(pytest.param(seed, marks=pytest.mark.exhaustive) for seed in range(2, 12))])
def test_the_parts_of_a_run_join_in_any_order_to_its_table(seed):
    draw = random.Random(seed)
    clips = [(dataset, clip) for dataset, names in CLIPS.items() for clip in names]
    bench_part("whole", METHODS, clips)
    methods, cut = draw.sample(list(METHODS), 3), draw.randint(1, 2)
    parts = []
    for some in (methods[:cut], methods[cut:]):
        shuffled, middle = draw.sample(clips, len(clips)), draw.randint(1, 4)
        for own in (shuffled[:middle], shuffled[middle - draw.randint(0, 1) :]):  # they may overlap
            parts.append(f"part{len(parts)}")
            bench_part(parts[-1], some, own)
    for _ in range(2):
        join(*draw.sample(parts, len(parts)))
        assert cells("joined") == cells("whole")
        whole, joined = values("whole"), values("joined")
        assert {key: row["value"] for key, row in joined.items()} == {key: row["value"] for key, row in whole.items()}


def test_runs_with_other_numbers_of_frames_get_headings_of_their_own():
    for folder in Path().glob("*/a"):
        shutil.copyfile(folder / "00000000.png", folder / "00000002.png")
    run(f"{BENCH} --data clips --method Soft=soft --limit 2 --out short")
    run(f"{BENCH} --data clips --method Soft=soft --method Sharp=sharp --out long")
    join("short", "long")
    found = cells("joined")
    assert {dataset for dataset, _, _ in found} == {"clips", r"clips, first 2 frames\*"}
    for dataset, folder in (("clips", "long"), (r"clips, first 2 frames\*", "short")):
        expected = float(values(folder)["clips", "Soft", "psnr"]["value"])
        assert f"{expected:.2f}" in found[dataset, "PSNR (Y)\N{NO-BREAK SPACE}↑".replace("\xa0", " "), "Soft"]


def test_a_join_keeps_labels_and_figures_and_a_second_one_has_what_was_added():
    Path("paper.yaml").write_text(
        "version: 2\ndatasets: [clips]\nmethods: [{title: Sharp, outputs: sharp}, {title: Soft, outputs: soft}]\n"
        "tables: {main: {label: 'tab:main', methods: [Soft]}}\nfigures: {methods: [Sharp], teaser: {cost: flops}}\n"
    )
    run(f"{BENCH} --config paper.yaml --out ann")
    run(f"{BENCH} --data clips --method Mine=mine.py:linear --out bob")
    join("ann", "bob")
    text = Path("joined/experiment.yaml").read_text()
    assert "methods: [Soft, Mine]" in text and "methods: [Sharp]" in text and "cost: flops" in text
    assert r"\label{tab:main}" in Path("joined/tables/main.tex").read_text()
    Path("joined/experiment.yaml").write_text(text.replace("label: tab:main", "label: tab:edited"))
    Path("theirs.csv").write_text("method,psnr\nTheirs,31.40\n")
    run("bench --config bob/experiment.yaml --workers 1 --method Blurry=blurry --reported theirs.csv")
    join("ann", "bob")
    table = Path("joined/tables/main.tex").read_text()
    assert re.findall(r"(?m)^(\w+)\S* &", table) == ["Method", "Theirs", "Soft", "Mine", "Blurry"]
    assert r"\label{tab:edited}" in table
    before = values("joined")
    run("bench --config joined/experiment.yaml --workers 1 --out again")
    assert {key: row["value"] for key, row in values("again").items()} == {k: row["value"] for k, row in before.items()}
