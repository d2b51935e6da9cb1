"""What a benchmark says about a method or a dataset follows from weights and frames, whatever their names."""

import shutil
from pathlib import Path

import mini_models
import numpy as np
import pytest
from PIL import Image
from scipy import ndimage
from skimage import data

import oasis
from oasis.benchmark.datasets.discovery import find_datasets
from oasis.benchmark.planning.rows import BenchRow
from oasis.cli import main
from oasis.data import thumbnails
from oasis.data.degrade import recipes
from oasis.routing import RoutingTable

QUICK = {"timing": False, "workers": 1}


@pytest.fixture(autouse=True)
def in_an_empty_folder(tmp_path, monkeypatch, undrawn):
    monkeypatch.chdir(tmp_path)


def frames(top, side=64):
    return [data.astronaut()[top : top + side, 150 + 2 * number :][:, :side] for number in range(3)]


def write(folder, clip):
    Path(folder).mkdir(parents=True)
    for number, frame in enumerate(clip):
        Image.fromarray(frame).save(f"{folder}/{number:08}.png")


@pytest.mark.slow
def test_the_tiny_model_has_its_warning_under_any_name_and_a_namesake_has_none(only_tables, small_traced_clip):
    write("data/Vid4/GT/city", frames(30))
    shutil.copytree(Path(oasis.__file__).with_name("assets") / "tiny", "copy")
    mini_models.checkpoint(Path("mine"))
    methods = {"Copy": "copy", "oasis-tiny-dense": "mine"}
    result = oasis.bench(methods, data="data", metrics="psnr", **QUICK)
    assert "‖ Copy: tuned on crops of Vid4." in (result.out / "table.md").read_text()


@pytest.mark.slow
def test_a_routing_recognises_the_frames_on_which_it_was_profiled(only_tables):
    mini_models.checkpoint(Path("model"))
    write("calibration/000", map(recipes.FIXED["bi"], frames(30, 128)[1:]))
    write("test/000", frames(300, 128))
    write("test/renamed", frames(30, 128))
    profile = "profile --model model --data calibration --crop 16x16 --explorer-detail 0 --rounds 0 --out heads"
    assert main([*profile.split(), "--patterns", "window-2x2"]) == 0
    assert main(["route", "heads/heads.csv", "--rule", "budget:ratio=0.8", "--out", "new.json"]) == 0
    earlier = RoutingTable.load("new.json")
    del earlier.probe["thumbnails"]
    routings = {"New": "new.json", "Earlier": earlier}
    result = oasis.bench(dict.fromkeys(routings, "model"), routing=routings, data="test", metrics="psnr", **QUICK)
    (warning,) = (text for stated in result.rows.conditions.values() for text in stated.warnings)
    assert warning.startswith("The routing of New") and warning.endswith("clips renamed")


def test_flat_frames_and_noise_match_no_other_clip():
    noise = np.random.default_rng(0).integers(0, 256, (2, 64, 64, 3), np.uint8)
    black, first, second = map(thumbnails.of_frame, (0 * noise[0], *noise))
    assert thumbnails.of_clip([0 * noise[0], noise[0]]) == first and thumbnails.any_match([first], [second, first])
    assert not thumbnails.any_match([black, first], [black, second, "damaged"])


@pytest.mark.parametrize(
    ("clips", "expected"),
    [
        ("faces/GT/f1 my+streets/HR/s1 my+streets/HR/s2", {"faces": ("f1",), "my+streets": ("s1", "s2")}),
        ("faces/GT/f1 loose", {"faces": ("f1",), "data": ("loose",)}),
        ("faces/GT/f1 faces/GT/f2", {"data": ("f1", "f2")}),
    ],
)
def test_each_own_dataset_is_found_under_the_name_of_its_folder(clips, expected):
    for clip in clips.split():
        write(f"data/{clip}", frames(30, 16))
    assert {dataset.title: dataset.clips for dataset in find_datasets(Path("data"))} == expected


@pytest.mark.slow
@pytest.mark.parametrize("sample", [None, 2])
def test_an_output_that_is_not_aligned_gets_its_no_reference_scores(sample, monkeypatch):
    y, x = np.mgrid[:64, :64]
    write("mes vidéos/a", clip := frames(30))
    write("other/a", frames(250))
    moved = ([y + 5 * np.sin(x / 7 + number), x + 5 * np.cos(y / 9 + number)] for number in range(3))
    pairs = zip(clip, moved, strict=True)
    write("warped/a", (np.dstack([ndimage.map_coordinates(c, to, mode="reflect") for c in f.T.mT]) for f, to in pairs))
    methods = {"Bicubic": "bicubic", "Warped": Path("warped"), "Other": Path("other")}
    result = oasis.bench(methods, data="mes vidéos", metrics="psnr,sharpness", sample=sample, **QUICK)
    values = result.values.set_index(["method_title", "measure"])
    assert set(values["dataset_title"]) == {"mes vidéos"}
    assert values["status"]["Warped"].to_dict() == {"psnr": "unavailable", "sharpness": "estimate" if sample else "ok"}
    assert set(values["status"]["Other"]) == {"failed"}
    assert "Warped: not aligned" in (result.out / "table.tex").read_text().partition("caption{")[2]
    if not sample:
        alone = oasis.evaluate("warped/a", metrics="sharpness")["mean"].item()
        assert values["value"]["Warped", "sharpness"] == pytest.approx(alone)
        with pytest.raises(ValueError, match="not aligned"):
            oasis.evaluate("warped/a", "mes vidéos/a", "psnr")
        shown = []
        scored_outputs = BenchRow.scored_outputs
        monkeypatch.setattr(BenchRow, "scored_outputs", lambda row: shown.append(scored_outputs(row)) or shown[-1])
        oasis.bench(methods, data="mes vidéos", metrics="psnr", **QUICK)
        assert {path.parent.name for paths in shown for path in paths.values()} & {"warped", "other"} == {"warped"}
