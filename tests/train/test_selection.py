"""Training takes only clean clips of no test set, and is scored only on clips that it has not seen."""

import dataclasses
import json
import shutil

import numpy as np
import pytest
import torch
from messages import raises_about
from PIL import Image

from oasis.cli import main
from oasis.data import cards, fingerprints
from oasis.data.video import target
from oasis.data.video.reading import read_clip
from oasis.train.run import TrainingSettings, find_held_out
from oasis.train.selection import held_out_videos, training_videos
from oasis.train.shards import INDEX
from oasis.train.videos import fingerprints_of_videos

pytestmark = pytest.mark.filterwarnings("ignore:.*left out")


def write_clip(path, scene, side=96):
    """Write five frames of a smooth random scene, as a video if the path has a suffix."""
    coarse = Image.fromarray(np.random.default_rng(scene).integers(0, 256, (12, 12, 3), np.uint8))
    frame = torch.from_numpy(np.array(coarse.resize((side, side), Image.Resampling.BICUBIC))).permute(2, 0, 1)
    path.parent.mkdir(parents=True, exist_ok=True)
    target.write_clip(path, frame.expand(5, -1, -1, -1), 25)
    return path


@pytest.mark.parametrize(
    ("clean", "inputs"),
    [
        ("train_HR/{}", {"train_LRx4/{}": 24}),
        ("GT/{}", {"LQ/{}": 96}),
        ("{}/truth", {"{}/input4": 24, "{}/input2": 48}),
        ("HR/{}", {"LR_bicubic/X4/{}": 24, "LR_bicubic/X2/{}": 48}),
        ("large/{}", {"small/{}": 24, "medium/{}": 48}),
        ("HR/{}.mkv", {"LR/{}x4.mkv": 24}),
        ("{}_HR.mkv", {"{}_LR.mkv": 24}),
        ("one/train/train_sharp/{}", {"two/train/train_sharp_bicubic/X4/{}": 24}),
        ("sequences/00001/{}", {"sequences_matlabLRx4/00001/{}": 24}),
        ("{}_motion_blur.mkv", {}),
    ],
)
def test_only_the_clean_clips_of_pairs_are_trained_on(clean, inputs, tmp_path):
    expected = [write_clip(tmp_path / "mine" / clean.format(name), scene) for scene, name in enumerate("ab")]
    for pattern, side in inputs.items():
        for scene, name in enumerate("ab"):
            write_clip(tmp_path / "mine" / pattern.format(name), scene, side)
    assert training_videos(tmp_path / "mine") == expected


def test_a_folder_of_inputs_is_refused_only_beside_its_ground_truth(tmp_path):
    clip = write_clip(tmp_path / "mine/input/a", 0, 24)
    assert training_videos(clip.parent) == [clip]
    write_clip(tmp_path / "mine/target/a", 0)
    with raises_about("input ground truth"):
        training_videos(clip.parent)


def test_clips_of_test_sets_are_left_out_and_named(tmp_path):
    tested = ["Vid4/GT/city", "UDM10_x4/archpeople/truth", "RealVSR/GT_test/016", "REDS/val/val_sharp/000", "spmcs/car"]
    others = ["RealVSR/GT/001", "RealVSR/train/002", "Vid4/my_own", "YouHQ40/train/a", "mine/city"]
    for scene, name in enumerate(tested + others):
        write_clip(tmp_path / name, scene)
    with pytest.warns(UserWarning, match="Vid4.*city"):
        assert set(training_videos(tmp_path)) == {tmp_path / name for name in others}


def test_a_renamed_copy_of_a_test_clip_is_left_out(tmp_path, monkeypatch):
    known = {"city": fingerprints.fingerprint(write_clip(tmp_path / "city", 0))}
    load = cards.load
    monkeypatch.setattr(cards, "load", lambda name: dataclasses.replace(load(name), fingerprints=known))
    write_clip(tmp_path / "mine/holiday.mp4", 0, 64)
    other = write_clip(tmp_path / "mine/other.mp4", 1, 64)
    assert training_videos(tmp_path / "mine") == [other]


@pytest.mark.parametrize("source", ["videos", "shards", "start"])
def test_clips_that_were_trained_on_are_not_scored(source, tmp_path):
    videos, shards, check = (tmp_path / name for name in ("videos", "shards", "check"))
    for scene in (0, 1):
        write_clip(videos / f"{scene}.mkv", scene)
    shutil.copytree(videos, check)
    (check / "1.mkv").unlink()
    write_clip(check / "encoded_again.mp4", 1, 64)
    size = {"batch": 1, "frames": 5, "height": 32, "width": 32}
    stage = {"name": "a", "trains": "all", "steps": 1, "learning_rate": 0.1, "warmup": 1, "accumulate": 1}
    (tmp_path / "stages.json").write_text(json.dumps([stage | {"sizes": [size], "losses": {"pixel": 1}}]))
    options = [f"--videos={videos}", "--no-builtin", f"--stages={tmp_path / 'stages.json'}", "--crops=1"]
    assert main(["shards", f"--out={shards}", *options]) == 0
    (tmp_path / "state.pt").touch()
    (tmp_path / "run.json").write_text(f'{{"settings": {{"crops": {(shards / INDEX).read_text()}}}}}')
    sources = {"videos": videos, "shards": shards, "start": str(tmp_path / "model")}
    settings = TrainingSettings(preset="tiny", **{source: sources[source]})
    with raises_about(f"{check} trained all other videos"):
        find_held_out(check, settings)
    unseen = write_clip(check / "GT/unseen", 2)
    write_clip(check / "LQ/unseen", 2, 24)
    assert list(find_held_out(check, settings).values()) == [unseen]


def test_a_later_part_of_a_training_clip_is_not_held_out(tmp_path):
    scenes = [read_clip(write_clip(tmp_path / f"{scene}.mkv", scene)).frames for scene in range(4)]
    clips = {"train/long": (0, 1, 2), "check/excerpt": (1,), "check/overlap": (3, 2), "check/new": (3,)}
    for name, parts in clips.items():
        (tmp_path / name).parent.mkdir(exist_ok=True)
        target.write_clip(tmp_path / f"{name}.mkv", torch.cat([scenes[part] for part in parts]), 25)
    assert list(held_out_videos(tmp_path / "check", (), fingerprints_of_videos(tmp_path / "train"))) == ["new"]
