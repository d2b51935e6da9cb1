"""Footage without ground truth is sampled over its whole length, and what calibrates never verifies."""

from dataclasses import replace

import pytest
import torch
from PIL import Image

from oasis.data.video.target import write_clip
from oasis.errors import UserError
from oasis.redundancy.analysis import Data
from oasis.redundancy.inputs import scenes
from oasis.redundancy.inputs.samples import Cropping, load_samples
from oasis.redundancy.options import Options

CROPPING = Cropping(frames=3, crop=(16, 16), scale=2, max_clips=6, degradation="bicubic")


def footage(length, size=(24, 32), seed=0):
    return torch.randint(60, 250, (length, 3, *size), dtype=torch.uint8, generator=torch.Generator().manual_seed(seed))


def starts(found):
    return [int(name.partition("@")[2] or 0) for name in found.frames]


@pytest.mark.slow
@pytest.mark.parametrize("length", [20, 31, 40, 100, 247, 1000])
def test_the_scenes_of_one_video_span_it_and_share_no_frame(length, tmp_path):
    frames = footage(length)
    write_clip(tmp_path / "long.mkv", frames, 25)
    data = Data(tmp_path / "long.mkv").divided(Options())
    used = []
    for found in data.scenes:
        assert 1 <= len(found.frames) <= 6 and min(starts(found)) <= length / 2
        assert length < 100 or max(starts(found)) >= 0.6 * length
        for start, scene in zip(starts(found), found.frames.values(), strict=True):
            assert torch.equal(torch.as_tensor(scene), frames[start : start + len(scene)])
            used += range(start, start + len(scene))
    assert len(used) == len(set(used))
    calibration, held_out = load_samples(data.lq, None, data.calibration, CROPPING)
    assert [[clip.name for clip in clips] for clips in (calibration, held_out)] == [[*s.frames] for s in data.scenes]
    assert all(clip.gt is None and clip.lq.shape == (3, 3, 16, 16) for clip in calibration)  # not downscaled


def test_of_four_clips_two_calibrate_unless_other_clips_do():
    clips = {name: footage(length, seed=length) for name, length in zip("abcd", (31, 100, 20, 47), strict=True)}
    calibration, held_out = Data(clips).divided(Options()).scenes
    assert [*calibration.frames] == ["a", "c"] and [*held_out.frames] == ["b@0", "b@40", "b@80", "d@0", "d@20"]
    data = Data(clips, calibration="clean").divided(Options())
    assert data.calibration == "clean" and {name[0] for name in data.lq} == set("abcd")


def test_a_short_flat_scene_and_a_dark_one_are_found_between_the_sampled_scenes_but_black_bars_are_not():
    frames = footage(400, (128, 160))
    frames[:, :, :50] = 0
    frames[100:140, :, 64:, 80:] = 180 + frames[100:140, :, 64:, 80:] // 12
    frames[380:, :, 64:, :80] //= 6
    calibration, held_out = Data(frames).divided(Options(max_clips=1)).scenes
    flattest, darkest = held_out.smooth_samples(replace(CROPPING, crop=scenes.REGION))
    assert (starts(calibration), starts(held_out)) == ([100], [300]) and flattest.is_smooth
    assert torch.equal(flattest.lq, frames[120:123, :, 64:, 80:])
    assert torch.equal(darkest.lq, frames[380:383, :, 64:, :80])


@pytest.mark.parametrize("length", [3, 100])
def test_a_flat_video_is_refused(length):
    with pytest.raises(UserError, match="flat"):
        Data(torch.full((length, 3, 24, 32), 40, dtype=torch.uint8)).divided(Options())


def test_a_short_video_is_held_out_whole_with_a_warning():
    data = Data(footage(2))
    with pytest.warns(UserWarning, match="2 frames"):
        assert data.divided(Options()) is data


def test_a_folder_of_photographs_is_divided_by_image(tmp_path):
    for number in range(6):
        pixels = footage(1, (24 + number, 32), seed=number)[0].permute(1, 2, 0).numpy()
        Image.fromarray(pixels).save(tmp_path / f"{'abcdef'[number]}.png")
    assert [[*found.frames] for found in Data(tmp_path).divided(Options()).scenes] == [[*"ace"], [*"bdf"]]


def test_scenes_come_from_the_whole_folder_and_every_clip_is_searched_for_dark_regions():
    clips = {f"{number:02d}": footage(20, (32, 32), number) for number in range(31)}
    clips["27"] //= 6
    calibration, held_out = Data(clips).divided(Options(max_clips=2)).scenes
    assert [*calibration.frames, *held_out.frames] == ["00", "20", "10", "30"]
    assert torch.equal(held_out.smooth["darkest"][2], clips["27"])
    with_gt = load_samples(None, clips, None, replace(CROPPING, max_clips=2))
    assert [clip.name for part in with_gt for clip in part] == ["00", "20", "10", "30"]
