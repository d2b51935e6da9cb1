"""`oasis compare --with`: outputs of other programs are found in the video, whatever they did to its size and start."""

import html
import json
from pathlib import Path

import numpy as np
import pytest
from PIL import Image

from oasis import cli
from oasis.data import builtin
from oasis.data.video.random_access import describe_video
from oasis.data.video.source import frame_arrays
from oasis.data.video.target import write_clip
from oasis.data.video.tensors import frames_to_tensor
from oasis.extras.compare import excerpt, external_outputs

pytestmark = pytest.mark.slow


def write(path: Path, frames: np.ndarray) -> Path:
    write_clip(path, (frames_to_tensor(frame.copy()) for frame in frames), 25)
    return path


def resized(frames: np.ndarray, width: int, height: int) -> np.ndarray:
    return np.stack([np.asarray(Image.fromarray(frame).resize((width, height))) for frame in frames])


@pytest.fixture(scope="module")
def gt_frames() -> np.ndarray:
    """A photograph under a camera that pans, so that another time looks like another place."""
    wide = builtin.render_clip("chelsea-zoom", frames=1, height=160, width=304).hr[0]
    return np.stack([wide[:, 4 * number :][:, :208] for number in range(22)])


@pytest.fixture(scope="module")
def input_video(gt_frames: np.ndarray, tmp_path_factory: pytest.TempPathFactory) -> Path:
    return write(tmp_path_factory.mktemp("film") / "film.mkv", resized(gt_frames, 52, 40))


VARIANTS = {  # what a program makes of the truth, what is said of it, and by how many levels the excerpt may differ
    "as it is": (lambda gt: gt, "208x160", 0),
    "cropped around the middle": (lambda gt: gt[:, 16:-16, 8:-8], "columns 2 to 50 and rows 4 to 36", 0),
    "cropped at the end": (lambda gt: gt[:, :144, :192], "columns 0 to 48 and rows 0 to 36", 0),
    "padded": (lambda gt: np.pad(gt, ((0, 0), (0, 16), (0, 16), (0, 0))), "224x176", 0),
    "with frames before": (lambda gt: np.concatenate([gt[3:0:-1], gt]), "3 frames late", 0),
    "without its first and last": (lambda gt: gt[2:-3], "2 frames early", 0),
    "of another shape": (lambda gt: resized(gt, 320, 240), "6.15x by 6x", 1.5),
    "twice as large": (lambda gt: resized(gt, 104, 80), "upscaled 2x", 5),
}


@pytest.mark.parametrize("variant", VARIANTS)
@pytest.mark.sampled(9)
def test_an_output_is_cut_to_the_pixels_of_the_ground_truth(
    input_video: Path, gt_frames: np.ndarray, tmp_path: Path, variant: str
) -> None:
    change, message, levels = VARIANTS[variant]
    source = describe_video(input_video)
    output = external_outputs.describe_output("theirs", write(tmp_path / "theirs.mkv", change(gt_frames)), source)
    first, [(_, placement)] = external_outputs.align_outputs(source, [output], {}, 1)
    clip = excerpt.write_excerpt(
        source, tmp_path, {}, first, within=external_outputs.common_region(source, [placement])
    )
    cropped = external_outputs.crop_output(output, placement, clip)
    rows, columns = (slice(4 * side.start, 4 * side.stop) for side in clip.region())
    expected = gt_frames[first : first + 16, rows, columns].astype(int)
    assert np.abs(np.stack(list(frame_arrays(cropped.clip))) - expected).mean() <= levels
    assert message in cropped.origin and cropped.seconds is None


@pytest.mark.exhaustive
def test_the_page_scores_it_and_says_what_it_cost(gt_frames: np.ndarray, tmp_path: Path, capsys) -> None:
    gt_frames = gt_frames[:17]  # so short that one moment of it is looked at
    video_file = write(tmp_path / "film.mkv", resized(gt_frames, 52, 40))
    theirs, gt = write(tmp_path / "theirs.mp4", gt_frames[:, 16:-16]), write(tmp_path / "gt.mkv", gt_frames)
    Path(f"{theirs}.json").write_text(json.dumps({"seconds": 34}), encoding="utf-8")
    options = ["--models", "bicubic", "--gt", str(gt), "--out", str(tmp_path / "out")]
    assert cli.main(["compare", str(video_file), "--with", f"<b>big={theirs}", *options]) == 0
    output, page = capsys.readouterr().out, (tmp_path / "out/index.html").read_text(encoding="utf-8")
    assert "<b>big is closest" in output and "--model '<b>" not in output + html.unescape(page)
    assert "<b>" not in page and "2.00 (stated)" in page and "theirs.mp4, 208x128; cropped" in page


@pytest.mark.parametrize(
    ("options", "message"),
    [
        (["--with", "other.mkv"], "--with is 'other.mkv'"),
        (["--with", "a=none.mkv"], "none.mkv: no such file"),
        (["--with", "bicubic=other.mkv"], "'bicubic'"),
        (["--with", "a=other.mkv", "--took", "b=3"], "--took"),
        (["--with", "a=other.mkv"], "other.mkv: does not match"),
    ],
)
def test_what_does_not_belong_is_refused(
    input_video: Path, gt_frames, tmp_path: Path, monkeypatch, capsys, options, message
) -> None:
    monkeypatch.chdir(tmp_path)
    write(tmp_path / "other.mkv", gt_frames[:, ::-2, ::-2])
    assert cli.main(["compare", str(input_video), "--models", "bicubic", *options]) == 2
    assert message in capsys.readouterr().err
