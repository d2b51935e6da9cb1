"""The clips that the benchmark prepares, and the time of a clip after an interruption."""

import subprocess

import imageio_ffmpeg
import numpy as np
import pytest
from mini_models import moving

from oasis.benchmark.datasets.discovery import find_datasets
from oasis.benchmark.datasets.inputs import PreparedDataset
from oasis.data.video.source import frame_arrays
from oasis.data.video.target import write_clip
from oasis.data.video.tensors import frames_to_tensor
from oasis.score.align.policy import MATRICES, parse_policy


def reds4(folder, frames, inputs="bi"):
    """Return REDS4 with one clip, a video that names no colour matrix."""
    (folder / "data/REDS4/GT").mkdir(parents=True)
    pixels = moving(frames, 64, 80).permute(0, 2, 3, 1).numpy().tobytes()
    options = "-v error -f rawvideo -pix_fmt rgb24 -s 80x64 -i - -pix_fmt yuv420p data/REDS4/GT/011.mp4"
    subprocess.run([imageio_ffmpeg.get_ffmpeg_exe(), *options.split()], input=pixels, cwd=folder, check=True)
    return find_datasets(folder / "data", inputs=inputs)[0]


@pytest.mark.slow
@pytest.mark.parametrize("matrix", [601, 709])
@pytest.mark.parametrize("limit", [None, 2])
@pytest.mark.parametrize("inputs", ["bi", "real"])
@pytest.mark.sampled(3)
def test_generated_input_follows_the_stated_colour_matrix(inputs, limit, matrix, tmp_path):
    untagged = reds4(tmp_path, 3, inputs)
    frames = frame_arrays(untagged.gt_paths["011"], untagged=MATRICES[matrix])
    (tmp_path / "rgb/REDS4/GT").mkdir(parents=True)
    write_clip(tmp_path / "rgb/REDS4/GT/011.mkv", map(frames_to_tensor, frames), 25)
    (expected,) = PreparedDataset(find_datasets(tmp_path / "rgb", inputs=inputs)[0], limit, tmp_path / "a").clips
    (clip,) = PreparedDataset(untagged, limit, tmp_path / "b", parse_policy(f"matrix:reference={matrix}").matrix).clips
    for path, expected_path in ((clip.gt, expected.gt), (clip.lq, expected.lq)):
        assert np.array_equal(list(frame_arrays(path)), list(frame_arrays(expected_path)))


def test_a_short_limit_gets_no_first_estimates(tmp_path):
    dataset = reds4(tmp_path, 32)
    assert [PreparedDataset(dataset, limit, tmp_path).is_long for limit in (None, 31, 30)] == [True, True, False]
