"""A command that is run on its own earlier outputs loses neither the user's edits nor the outputs of other settings."""

import json
from pathlib import Path

import pytest
from mini_models import checkpoint, moving
from PIL import Image

from oasis.cli import main
from oasis.core.pages.sections import read_section
from oasis.data.video.target import write_clip
from oasis.routing import RoutingTable

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("quick", "undrawn")]
HEADS = "--model little --data clips --frames 5 --crop 16x16 --device cpu"
PROFILE = f"profile {HEADS} --rounds 0 --out made"
SHARDS = "shards --out made --videos clips --no-builtin --stages stages.json --crops 2"
UPSCALE = "upscale clips made --model"
CASES = {
    "profile": (PROFILE, "index.html", ""),
    "plot": (PROFILE, "means.csv", "plot made"),
    "route": (PROFILE, "routing.json index.html", "route made/heads.csv --rule budget:ratio=0.7"),
    "recall": (f"recall frame {HEADS} --out made", "index.html", ""),
    "harm": (f"harm {HEADS} --patterns frame --pairs 1 --workers 1 --out made", "index.html", ""),
    "report": (
        "bench --data clips --method bicubic --metrics psnr --no-timing --workers 1 --out made",
        "table.tex leaderboard.md",
        "report --folder made",
    ),
    "degrade": ("degrade clips/a made/a --recipe bi-double", "a/00000001.png", ""),
    "shards": (SHARDS, "", f"{SHARDS} --seed 1"),
    "upscale": (f"{UPSCALE} bicubic", "", f"{UPSCALE} little"),
    "repair": ("repair clips/a made/a.mkv --model little --frames 2", "", "repair clips/a made/a.mkv --frames 3"),
    "compare": ("compare clips/a --models bicubic --out made", "", "compare clips/b --models bicubic --out made"),
}
"""The first command, the files that are then edited (by default all count), and the second one if it differs."""


@pytest.fixture(autouse=True)
def workspace(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    for folder in ("clips", "made"):
        Path(folder).mkdir()
    for seed, name in enumerate("ab"):
        write_clip(Path("clips", name), moving(9, 32, 32, seed=seed), 25)
    checkpoint(Path("little"))
    size = {"batch": 1, "frames": 5, "height": 16, "width": 16}
    stage = {"name": "a", "trains": "all", "steps": 1, "learning_rate": 0.1, "warmup": 1, "accumulate": 1}
    Path("stages.json").write_text(json.dumps([stage | {"sizes": [size], "losses": {"pixel": 1}}]))


def edit(path):
    if path.suffix == ".png":
        Image.open(path).rotate(180).save(path)
    else:
        path.write_text(path.read_text() + "\n\n")


def contents(paths):
    return {path.read_bytes() for path in paths if path.is_file() and not path.name.startswith(".")}


@pytest.mark.parametrize("command", CASES)
def test_nothing_is_lost(command):
    first, names, second = CASES[command]
    assert main(first.split()) == 0
    edited = [Path("made", name) for name in names.split()]
    for path in edited:
        edit(path)
    before = contents(edited or Path("made").rglob("*"))
    assert main((second or first).split()) == 0
    assert before and before <= contents(Path("made").rglob("*"))
    assert not edited or not before & contents(edited)


def test_the_page_of_a_profile_shows_the_routing_that_replaced_its_own():
    assert main([*PROFILE.split(), "--rule", "budget:ratio=1"]) == 0
    dense = Path("made/routing.json").read_bytes()
    assert main(["route", "made/heads.csv", "--rule", "budget:ratio=0.7"]) == 0
    assert [(path.name, path.read_bytes()) for path in Path("made").glob("replaced-*/*")] == [("routing.json", dense)]
    assert read_section(Path("made")).record["routing rule"] == RoutingTable.load(Path("made/routing.json")).rule
    page = Path("made/index.html").read_text()
    assert main(["plot", "made"]) == 0 and Path("made/index.html").read_text() == page


def test_overwrite_keeps_no_copy():
    assert main(f"{UPSCALE} bicubic".split()) == main(f"{UPSCALE} little --overwrite".split()) == 0
    assert not list(Path("made").glob(".replaced-*"))
