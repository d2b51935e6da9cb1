import functools
import json

import numpy as np
import pytest
import torch
from messages import raises_about

from oasis.data import builtin, clips, prepare
from oasis.data.degrade import recipes, stages
from oasis.data.video.reading import frame_tensors, read_clip
from oasis.data.video.target import write_clip


def clip(frames=3, height=24, width=32, seed=0):
    return np.random.default_rng(seed).integers(0, 256, (frames, height, width, 3), dtype=np.uint8)


def tensor(pixels):
    return torch.from_numpy(pixels).permute(0, 3, 1, 2)


def read(path):
    return read_clip(path).frames.permute(0, 2, 3, 1).numpy()


def stored(folder):
    """Every file with its bytes and, to see what was written again, its inode."""
    files = sorted(path for path in folder.rglob("*") if path.is_file())
    return {str(path.relative_to(folder)): (path.read_bytes(), path.stat().st_ino) for path in files}


def run(out, recipe="bi", seed=0, dataset="set", **clips):
    return prepare.prepare_dataset(clips, out, dataset=dataset, recipe=recipe, seed=seed)


@pytest.mark.slow
@pytest.mark.parametrize("recipe", recipes.NAMES)
def test_lq_is_what_the_recipe_makes_and_the_record_says_so(tmp_path, recipe):
    write_clip(tmp_path / "a.mkv", tensor(clip()), 25)
    record = run(tmp_path / "out", recipe, a=tmp_path / "a.mkv")
    result = read(tmp_path / "out/lq/a")
    if recipe in recipes.FIXED:
        expected = recipes.FIXED[recipe](clip())
        assert not (tmp_path / "out/recipes").exists()
    else:
        sampled = recipes.load_recipe(tmp_path / "out/recipes/a.json")  # so that `oasis degrade --recipe` takes it, too
        assert sampled["name"] == recipe
        noise_seed = json.loads((tmp_path / "out/recipes/a.json").read_text())["noise_seed"]
        expected = np.stack(list(recipes.apply_recipe(sampled, clip(), noise_seed)))
    np.testing.assert_array_equal(result, expected)
    assert record == json.loads((tmp_path / "out/prepared.json").read_text())
    assert {name: record[name] for name in record if name != "clips"} == {
        "format": 1,
        "dataset": "set",
        "recipe": recipe,
        "seed": 0,
    }
    entry = record["clips"]["a"]
    assert (entry["frames"], entry["height"], entry["width"], entry["cropped_from"]) == (3, 24, 32, None)
    assert entry["gt_sha256"] == clips.hash_pixels(tensor(clip())).sha256
    assert entry["lq_sha256"] == clips.hash_pixels(tensor(expected)).sha256
    assert {"oasis", "numpy", "opencv", "av", "libavcodec", "libswscale"} <= set(entry["versions"])
    assert not (tmp_path / "out/gt").exists()


def test_sides_that_do_not_fit_are_cropped_at_the_right_and_bottom(tmp_path):
    write_clip(tmp_path / "odd", tensor(clip(2, 27, 33)), 25)
    entry = run(tmp_path / "out", odd=tmp_path / "odd")["clips"]["odd"]
    assert (entry["height"], entry["width"], entry["cropped_from"]) == (24, 32, [27, 33])
    np.testing.assert_array_equal(read(tmp_path / "out/gt/odd"), clip(2, 27, 33)[:, :24, :32])
    assert entry["gt_sha256"] == clips.hash_pixels(frame_tensors(tmp_path / "out/gt/odd")).sha256
    assert read(tmp_path / "out/lq/odd").shape == (2, 6, 8, 3)


def test_draws_depend_on_dataset_clip_and_seed_and_on_nothing_else(tmp_path):
    def recipe(out, name="a", **options):
        run(tmp_path / out, "dove", **options, b=clip(1, 8, 8), **{name: clip()})
        return (tmp_path / out / "recipes" / f"{name}.json").read_bytes()

    first = recipe("1")
    assert recipe("2") == first
    assert len({first, recipe("3", seed=1), recipe("4", dataset="other"), recipe("5", name="c")}) == 4
    run(tmp_path / "6", "dove", a=clip())
    assert (tmp_path / "6/recipes/a.json").read_bytes() == first


def test_what_is_done_is_left_alone_and_what_is_not_is_made(tmp_path):
    out = tmp_path / "out"
    run(out, "consistent", a=clip(), b=clip(seed=1))
    whole = stored(out)
    run(out, "consistent", a=clip(), b=clip(seed=1))
    unchanged = stored(out)
    assert unchanged == whole

    (out / "lq/a/00000001.png").unlink()
    write_clip(out / "lq/b", tensor(clip(3, 6, 8, seed=5)), 25)
    run(out, "consistent", a=clip(), b=clip(seed=1))
    assert {name: result[0] for name, result in stored(out).items()} == {
        name: result[0] for name, result in whole.items()
    }

    changed = run(out, "consistent", a=clip(2, seed=9), b=clip(seed=1))["clips"]
    assert changed["a"]["gt_sha256"] == clips.hash_pixels(tensor(clip(2, seed=9))).sha256
    assert len(list((out / "lq/a").iterdir())) == len(list((out / "gt/a").iterdir())) == 2
    assert stored(out)["lq/b/00000000.png"][0] == whole["lq/b/00000000.png"][0]


def test_a_clip_that_fails_leaves_nothing_and_the_others_stay(tmp_path):
    write_clip(tmp_path / "bad", tensor(clip(4)), 25)
    (tmp_path / "bad/00000003.png").write_bytes(b"no picture")
    with pytest.raises(ValueError, match=r"bad/00000003\.png: not a valid PNG"):
        run(tmp_path / "out", a=clip(), bad=tmp_path / "bad")
    assert sorted(path.name for path in (tmp_path / "out").iterdir()) == ["gt", "lq", "prepared.json"]
    assert [path.name for path in (tmp_path / "out/lq").iterdir()] == ["a"]
    assert list(json.loads((tmp_path / "out/prepared.json").read_text())["clips"]) == ["a"]


KILLED = """
import sys
from pathlib import Path
import numpy as np
from oasis.data import prepare
clips = {name: np.random.default_rng(0).integers(0, 256, (12, 48, 64, 3), dtype=np.uint8) for name in "abcdefgh"}
print("ready", flush=True)
prepare.prepare_dataset(clips, Path(sys.argv[1]), dataset="set", recipe="dove", seed=0)
print("done", flush=True)
"""


def test_builtin_clips_are_written_as_they_are_rendered(tmp_path, monkeypatch):
    monkeypatch.setattr(builtin, "builtin_clip_names", lambda: ["ihc-pan", "camera-flower-cut"])
    monkeypatch.setattr(builtin, "render_clip", functools.partial(builtin.render_clip, frames=3, height=64, width=96))
    record = prepare.prepare_builtin_clips(tmp_path)
    for name in record["clips"]:
        rendered = builtin.render_clip(name)
        np.testing.assert_array_equal(read(tmp_path / "gt" / name), rendered.hr)
        np.testing.assert_array_equal(read(tmp_path / "lq" / name), rendered.lq)
        assert recipes.load_recipe(tmp_path / "recipes" / f"{name}.json") == rendered.recipe
    assert (record["recipe"], len(record["clips"])) == ("builtin", 2)
    before = stored(tmp_path)
    prepare.prepare_builtin_clips(tmp_path)
    assert stored(tmp_path) == before


@pytest.mark.slow
def test_some_builtin_clips_can_be_a_set_of_their_own(tmp_path):
    record = prepare.prepare_builtin_clips(tmp_path, dataset="builtin-test", names=["flower-turn"])
    assert (record["dataset"], list(record["clips"])) == ("builtin-test", ["flower-turn"])
    with raises_about("builtin-test recipe folder"):
        prepare.prepare_builtin_clips(tmp_path, names=["flower-turn"])


def test_what_does_not_fit_is_refused(tmp_path):
    with raises_about("'bicubic' standard bi-double bd-mmagic"):
        run(tmp_path, "bicubic", a=clip())
    with raises_about("'a' 3x8 4x4"):
        run(tmp_path, a=clip(1, 8, 3))
    for name in ("../a", ".a", "a.png", ""):
        with raises_about("name invalid"):
            run(tmp_path, **{name: clip()})
    run(tmp_path / "out", a=clip())
    for change in ({"recipe": "dove"}, {"seed": 1}, {"dataset": "other"}):
        with raises_about("set bi seed 0 folder"):
            run(tmp_path / "out", **change, a=clip())
    for text in ("", "[]", "{}"):
        (tmp_path / "out/prepared.json").write_text(text)
        with pytest.raises(ValueError, match=r"prepared\.json .*record"):
            run(tmp_path / "out", a=clip())


@pytest.mark.parametrize(("part", "height"), [("gt", 27), ("lq", 24)])
def test_ground_truth_is_never_overwritten(tmp_path, part, height):
    (tmp_path / part).mkdir()
    write_clip(tmp_path / part / "a", tensor(clip(2, height)), 25)
    before = stored(tmp_path)
    with raises_about("truth overwritten"):
        run(tmp_path, a=tmp_path / part / "a")
    assert stored(tmp_path) == before


def test_lq_may_lie_beside_its_ground_truth(tmp_path):
    (tmp_path / "gt").mkdir()
    write_clip(tmp_path / "gt/a", tensor(clip()), 25)
    run(tmp_path, a=tmp_path / "gt/a")
    np.testing.assert_array_equal(read(tmp_path / "gt/a"), clip())
    np.testing.assert_array_equal(read(tmp_path / "lq/a"), stages.downscale_bicubic(clip(), "uint8"))
