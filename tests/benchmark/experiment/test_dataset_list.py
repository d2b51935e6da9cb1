"""The list of datasets: what a folder becomes, what its items may say, and that the stored list gives the same."""

import shutil
import warnings
from pathlib import Path

import pytest
from messages import raises_about

import oasis
from oasis.benchmark.experiment.datasets import listed_datasets
from oasis.benchmark.experiment.file import as_yaml, read_experiment
from oasis.benchmark.planning.scores import metrics_for
from oasis.benchmark.request import BenchRequest
from oasis.cli import main

pytestmark = pytest.mark.usefixtures("project")


def lay_out(clips):
    """Make clips below `data`. Those whose names end in a digit show another scene than the rest."""
    for clip in clips.split():
        shutil.copytree("clips/011" if clip[-1].isdigit() else "clips/a", f"data/{clip}")


def listed(datasets, **options):
    entries, found = listed_datasets(BenchRequest(data=datasets, **options), [])
    return as_yaml(entries), {dataset.name: " ".join(dataset.clips) for dataset in found}


@pytest.mark.parametrize(
    ("clips", "items", "expected"),
    [
        ("Vid4/GT/city Mine/GT/a", ["data/Vid4", "data/Mine"], {"vid4-bi": "city", "Mine": "a"}),
        ("Vid4/GT/city mine/a mine/b", ["data/Vid4", "data/mine"], {"vid4-bi": "city", "mine": "a b"}),
        ("VideoLQ/000 mine/a", ["data/VideoLQ", "data/mine"], {"videolq": "000", "mine": "a"}),
        ("faces/a faces/b streets/a streets/c", ["data/faces", "data/streets"], {"faces": "a b", "streets": "a c"}),
        ("one/GT/a one/LQ/a two/b", ["data/one", "data/two"], {"one": "a", "two": "b"}),
        ("a/frames b/frames", ["data"], {"data": "a b"}),
        ("GT/day/a GT/night/b", ["data"], {"data": "day-a night-b"}),
        ("faces/a loose", ["data/faces", {"path": "data", "sets": ["data"]}], {"faces": "a", "data": "loose"}),
        (
            "Vid4/test/GT/city x/y/GT/a x/z/GT/b",
            [
                {"path": "data", "sets": ["vid4-bi"]},
                {"path": "data/x/y", "name": "x-y"},
                {"path": "data/x/z", "name": "x-z"},
            ],
            {"vid4-bi": "city", "x-y": "a", "x-z": "b"},
        ),
    ],
)
@pytest.mark.filterwarnings("error")
def test_a_folder_becomes_a_list_that_gives_the_same_datasets(clips, items, expected):
    lay_out(clips)
    assert listed("data") == listed(items) == (items, expected)


@pytest.mark.parametrize("other", ["results/city", "Vid4/extra/a", "Vid4/GT/mine", "mine_LQ/a"])
def test_clips_that_are_no_dataset_are_named_in_a_warning(other):
    lay_out(f"Vid4/GT/city Vid4/GT/walk {other}")
    with pytest.warns(UserWarning, match=f"data/{other.removesuffix('/a').removesuffix('/city')}"):
        assert listed("data")[1] == {"vid4-bi": "city walk"}
    with warnings.catch_warnings(action="ignore" if other.startswith("Vid4") else "error"):
        assert listed("data", sets="vid4")[0] == ["data/Vid4"]


def test_a_title_joins_subfolders_and_folders_of_one_name_are_told_apart():
    lay_out("x/test/a y/test/b")
    assert listed({"path": "data", "title": "All"})[1] == {"data": "x-test-a y-test-b"}
    items, found = listed(["data/x/test", "data/y/test"])
    assert found == {"x-test": "a", "y-test": "b"} and listed(items) == (items, found)


def test_each_item_has_its_own_inputs():
    lay_out("Vid4/GT/city mine/GT/a mine/LQ/a")
    items = [{"path": "data/Vid4", "inputs": "bd"}, {"path": "data/mine", "inputs": "lq,bd"}, "clips"]
    _, found = listed_datasets(BenchRequest(data=items, inputs="bi"), [])
    recipes = {dataset.name: (dataset.recipe, bool(dataset.inputs)) for dataset in found}
    assert recipes == {
        "vid4-bd": ("bd-mmagic", False),
        "mine": ("", True),
        "mine-bd": ("bd", False),
        "clips": ("bi", False),
    }


@pytest.mark.parametrize(
    ("items", "facts"),
    [
        (["clips", "./clips"], "clips once"),
        (["data", "data/Vid4"], "vid4-bi once"),
        ([{"path": "data", "title": "Both"}], "Both vid4-bi mine"),
        ([{"path": "clips", "inputs": "dove"}], "clips dove bi bd"),
        ([{"path": "clips", "metric": "psnr"}], "metric metrics"),
        ([{"title": "Mine"}], "path"),
    ],
)
def test_a_list_that_is_unclear_is_rejected(items, facts):
    lay_out("Vid4/GT/city mine/a")
    with raises_about(facts):
        listed(items)


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("version: 2\ndatasets: [data/REDS4, clips]\nmetrics: [psnr]", ["psnr@rgb", "psnr@y"]),
        ("version: 2\ndatasets: [{path: data, metrics: psnr}, clips]\nmetrics: ssim", ["psnr@rgb", "ssim@y"]),
        ("version: 1\ndata: data\nmetrics: PSNR", ["psnr@y"]),
    ],
)
def test_a_bare_name_is_the_protocol_of_each_dataset_except_in_the_first_version(text, expected):
    lay_out("REDS4/GT/011")
    Path("paper.yaml").write_text(text)
    request = read_experiment(Path("paper.yaml"))
    assert [name for dataset in listed_datasets(request, [])[1] for name in metrics_for(dataset, request)] == expected


@pytest.mark.slow
@pytest.mark.usefixtures("only_tables", "no_alignment_check")
def test_published_and_own_sets_share_a_table_with_reported_rows(monkeypatch):
    lay_out("REDS4/GT/011")
    Path("theirs.csv").write_text("method,dataset,psnr\nA,REDS4,31.42\nA,My faces,27.24\n")
    Path("metric.py").write_text("def one(output, reference):\n    return 1.0\n")
    data = ["data", {"path": "clips", "title": "My faces", "metrics": ["psnr", "metric.py:one"]}]
    values = oasis.bench("bicubic", data=data, metrics="psnr", timing=False, reported="theirs.csv", out="out").values
    names = set(zip(values["dataset_title"], values["measure"], values["protocol"].str[:3], strict=True))
    assert names == {("REDS4 (BI)", "psnr", "rgb"), ("My faces", "psnr", "y"), ("My faces", "one", "own")}
    table = Path("out/table.md").read_text()
    assert "31.42" in table and "27.24" in table and table.count("| PSNR (") == 2
    assert main(["bench", "--config", "out/experiment.yaml", "--workers", "1", "--out", "again"]) == 0
    assert Path("again/table.md").read_text() == table
    Path("out/experiment.yaml").write_text(Path("out/experiment.yaml").read_text().replace("My faces", "Portraits"))
    monkeypatch.setattr("oasis.benchmark.methods.base.Method.store_output", None)  # no method runs for a new title
    assert set(oasis.bench(config="out/experiment.yaml").values["dataset_title"]) == {"REDS4 (BI)", "Portraits"}
