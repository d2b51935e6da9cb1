"""`oasis degrade`: clips on disk in, low quality and records out."""

import json
import os

import numpy as np
import pytest
import torch
from messages import assert_mentions
from PIL import Image

from oasis.cli import main
from oasis.data.clips import hash_pixels
from oasis.data.degrade import recipes
from oasis.data.video.reading import frame_tensors, read_clip
from oasis.data.video.source import clip_info, frame_arrays
from oasis.data.video.target import write_clip


def pixels(frames=3, height=24, width=32, seed=0):
    return np.random.default_rng(seed).integers(0, 256, (frames, height, width, 3), dtype=np.uint8)


def write(path, **sizes):
    write_clip(path, torch.from_numpy(pixels(**sizes)).permute(0, 3, 1, 2), 24)
    return path


def run(*arguments):
    return main(["degrade", *map(str, arguments), "--workers", "1"])


def refused(capsys, *arguments):
    assert run(*arguments) == 2
    output = capsys.readouterr().err
    assert output.startswith("error: ") and output.count("\n") == 1
    return output


def stored(folder):
    """Every file with its bytes and, to see what was written again, its inode."""
    return {path: (path.read_bytes(), path.stat().st_ino) for path in sorted(folder.rglob("*")) if path.is_file()}


@pytest.mark.slow
@pytest.mark.sampled(3)
@pytest.mark.parametrize("name", recipes.NAMES)
def test_the_record_holds_all_that_makes_the_clip_again(tmp_path, name):
    clip, out = write(tmp_path / "a.mkv"), tmp_path / "lq.mkv"
    assert run(clip, out, "--recipe", name, "--seed", 3) == 0
    record = json.loads((tmp_path / "lq.mkv.json").read_text())
    result = read_clip(out)
    expected = np.stack(list(recipes.apply_recipe(record["recipe"], pixels(), record["noise_seed"])))
    np.testing.assert_array_equal(result.frames.permute(0, 2, 3, 1).numpy(), expected)
    assert result.fps == 24
    assert record["lq_sha256"] == hash_pixels(frame_tensors(out)).sha256
    assert record["source_sha256"] == hash_pixels(frame_tensors(clip)).sha256
    assert (record["clip"], record["seed"], record["cropped_from"]) == ("a", 3, None)
    assert recipes.load_recipe(tmp_path / "lq.mkv.json") == record["recipe"]
    assert record["noise_seed"] == recipes.generator_and_noise_seed("a", 3)[1]
    assert run(clip, tmp_path / "again.mkv", "--recipe", tmp_path / "lq.mkv.json", "--seed", 3) == 0
    assert (tmp_path / "again.mkv").read_bytes() == out.read_bytes()


@pytest.mark.parametrize(
    ("out", "record"), [("lq.mkv", "lq.mkv.json"), ("lq.mp4", "lq.mp4.json"), ("lq", "lq/recipe.json")]
)
def test_output_is_a_file_or_a_folder_and_sides_are_cropped_aloud(tmp_path, capsys, out, record):
    clip = write(tmp_path / "a", height=27, width=33)
    assert run(clip, tmp_path / out) == 0
    assert_mentions(capsys.readouterr().out, "33x27 32x24 cropped")
    written = json.loads((tmp_path / record).read_text())
    assert written["cropped_from"] == [27, 33]
    assert written["lq_sha256"] == hash_pixels(frame_tensors(tmp_path / out)).sha256
    assert read_clip(tmp_path / out).frames.shape == (3, 3, 6, 8)


@pytest.mark.slow
@pytest.mark.usefixtures("warm_processes")
def test_several_clips_in_worker_processes_are_those_of_one_and_are_not_made_again(tmp_path, capsys):
    (tmp_path / "in").mkdir()
    for number, name in enumerate(("a.mkv", "b", "c.mkv")):
        write(tmp_path / "in" / name, seed=number)
    (tmp_path / "in/.a.half.mkv").write_bytes(b"what a killed run leaves")
    for out, workers in (("one", 1), ("two", 2)):
        assert main(["degrade", *map(str, (tmp_path / "in", tmp_path / out)), "--workers", str(workers)]) == 0
    one, two = stored(tmp_path / "one"), stored(tmp_path / "two")
    names = ["a.mkv", "a.mkv.json", "b.mkv", "b.mkv.json", "c.mkv", "c.mkv.json"]
    assert [path.name for path in one] == names
    assert [content for content, _ in one.values()] == [content for content, _ in two.values()]

    for name in ("b.mkv", "b.mkv.json"):  # as a run that was stopped leaves it
        (tmp_path / "one" / name).unlink()
    capsys.readouterr()
    assert run(tmp_path / "in", tmp_path / "one") == 0
    assert [line.count("already") for line in capsys.readouterr().out.splitlines()] == [1, 0, 1]
    again = stored(tmp_path / "one")
    assert {path: result[0] for path, result in again.items()} == {path: result[0] for path, result in one.items()}
    assert again[tmp_path / "one/a.mkv"] == one[tmp_path / "one/a.mkv"]
    assert run(tmp_path / "in", tmp_path / "other", "--seed", 1) == 0
    contents = {content for content, _ in again.values()}
    assert not contents & {content for content, _ in stored(tmp_path / "other").values()}


def test_a_copy_follows_the_frame_rate_of_its_clip(tmp_path, capsys):
    clip, out, record = write(tmp_path / "a.mkv"), tmp_path / "lq.mkv", tmp_path / "lq.mkv.json"
    assert run(clip, out) == 0
    write_clip(clip, read_clip(clip).frames, 30)
    assert run(clip, out) == 0
    assert clip_info(out).fps == 30 and "already" not in capsys.readouterr().out
    legacy = json.loads(record.read_text())
    del legacy["fps"]
    record.write_text(json.dumps(legacy))
    assert run(clip, out) == 0
    assert "already" in capsys.readouterr().out


def colours(image):
    return set((image.reshape(-1, 3) @ np.array([1 << 16, 1 << 8, 1])).tolist())


@pytest.mark.slow
@pytest.mark.parametrize("name", ["standard", "inconsistent", "bd"])
@pytest.mark.sampled(3)
def test_the_sheet_is_an_image(tmp_path, capsys, name):
    assert run(write(tmp_path / "a.mkv"), tmp_path / "lq.mkv", "--recipe", name, "--sheet", tmp_path / "s.png") == 0
    assert str(tmp_path / "s.png") in capsys.readouterr().out
    with Image.open(tmp_path / "s.png") as sheet:
        sheet_colours = colours(np.asarray(sheet.convert("RGB")))
    assert all(colours(frame[frame.shape[0] // 2]) <= sheet_colours for frame in frame_arrays(tmp_path / "lq.mkv"))
    assert colours(pixels()[0, 8:15, 12:19]) <= sheet_colours  # the middle 0.3 of the first frame


@pytest.mark.slow
def test_what_does_not_fit_is_one_sentence_and_leaves_nothing(tmp_path, capsys):
    clip, out = write(tmp_path / "a.mkv"), tmp_path / "lq.mkv"
    (tmp_path / "file").write_text("")
    truncated = tmp_path / "cut.mkv"
    truncated.write_bytes(clip.read_bytes()[:-200])
    tiny = write(tmp_path / "tiny.mkv", height=3)
    longer = write(tmp_path / "longer.mkv", frames=4)
    (tmp_path / "two").mkdir()
    write(tmp_path / "two/a.mkv")
    write(tmp_path / "two/b.mkv")
    assert run(clip, tmp_path / "made.mkv", "--recipe", "dove") == 0
    changed = json.loads((tmp_path / "made.mkv.json").read_text())
    changed["recipe"]["drawn"]["stages"][1]["height"][0] = 0
    (tmp_path / "bad.json").write_text(json.dumps(changed))
    before = stored(tmp_path)

    assert "cut.mkv: " in refused(capsys, truncated, out)
    assert_mentions(refused(capsys, tiny, out), "tiny.mkv 32x3 4x4")
    assert "none.mkv: no such file" in refused(capsys, tmp_path / "none.mkv", out)
    assert_mentions(refused(capsys, clip, out, "--recipe", "nice"), "--recipe 'nice' standard")
    assert "none.json: No such file" in refused(capsys, clip, out, "--recipe", tmp_path / "none.json")
    output = refused(capsys, clip, out, "--recipe", tmp_path / "bad.json")
    assert_mentions(output, "bad.json 'recipe.drawn.stages[1].height[0]' 0 16384")
    output = refused(capsys, longer, out, "--recipe", tmp_path / "made.mkv.json")
    assert_mentions(output, "longer.mkv 4 3 32x24 recipe")
    assert_mentions(refused(capsys, clip, clip), "input output lost")
    assert "cannot write '.avi'" in refused(capsys, clip, tmp_path / "lq.avi")
    assert_mentions(refused(capsys, clip, tmp_path / "file"), "existing file folder")
    assert_mentions(refused(capsys, clip, tmp_path / "nowhere/lq.mkv"), "folder exist")
    assert_mentions(refused(capsys, tmp_path / "two", out), "folder suffix")
    assert_mentions(refused(capsys, clip, out, "--sheet", "s.jpg"), "--sheet s.jpg .png")
    output = refused(capsys, clip, out, "--sheet", tmp_path / "nowhere/s.png")
    assert_mentions(output, "--sheet nowhere/s.png folder")
    assert "--workers is 0" in (main(["degrade", str(clip), str(out), "--workers", "0"]), capsys.readouterr().err)[1]
    assert stored(tmp_path) == before


def test_a_place_that_cannot_be_written_is_named(tmp_path, capsys):
    clip, shut = write(tmp_path / "a.mkv"), tmp_path / "shut"
    shut.mkdir(mode=0o500)
    if os.access(shut, os.W_OK):
        pytest.skip("this user may write anywhere")
    assert f"{shut / 'lq.mkv'}: Permission denied" in refused(capsys, clip, shut / "lq.mkv")


def test_photographs_of_mixed_sizes_are_degraded_one_by_one_and_not_again(tmp_path, capsys):
    (tmp_path / "HR").mkdir()
    sizes = {"0801.png": (24, 32), "0802.png": (32, 24), "0803.bmp": (26, 35)}
    photographs = {
        name: np.random.default_rng(0).integers(0, 256, (*size, 3), np.uint8) for name, size in sizes.items()
    }
    for name, pixels in photographs.items():
        Image.fromarray(pixels).save(tmp_path / "HR" / name)
    assert run(tmp_path / "HR", tmp_path / "LR", "--recipe", "bi") == 0
    for name, pixels in photographs.items():
        height, width = (side - side % 4 for side in sizes[name])
        expected = recipes.FIXED["bi"](np.ascontiguousarray(pixels[:height, :width]))
        assert np.array_equal(Image.open((tmp_path / "LR" / name).with_suffix(".png")), expected)
    before = stored(tmp_path)
    assert run(tmp_path / "HR", tmp_path / "LR", "--recipe", "bi") == 0
    assert stored(tmp_path) == before
