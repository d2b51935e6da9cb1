"""An error that the benchmark diagnoses is corrected, or the score is withheld."""

import subprocess
import sys
from pathlib import Path

import numpy as np
import pytest
from PIL import Image
from scipy.ndimage import gaussian_filter
from skimage import data

import oasis
from oasis.cli import main
from oasis.core.files import tables
from oasis.data.degrade import recipes
from oasis.data.video import ffmpeg
from oasis.data.video.source import clip_info
from oasis.errors import UserError
from oasis.score.align import colour

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("only_tables", "in_empty_folder")]
UPSCALE = """
import subprocess, sys
source, target, program, *options = sys.argv[1:]
command = [program, "-v", "error", "-pattern_type", "glob", "-i", source + "/*.png"]
command += ["-c:v", "libx264", "-crf", "0", "-pix_fmt", "yuv444p"]
subprocess.run([*command, *options, target + "/x.mp4"], check=True)
"""


@pytest.fixture
def in_empty_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def pan(height, width, frames=2):
    photo = np.asarray(Image.fromarray(data.coffee()).resize((max(1080, width + 20), max(720, height)), Image.LANCZOS))
    left = (photo.shape[1] - width) // 2
    return np.stack([photo[:height, left + 2 * n : left + 2 * n + width] for n in range(frames)])


def save(folder, frames):
    Path(folder).mkdir(parents=True)
    for number, frame in enumerate(frames):
        Image.fromarray(frame).save(f"{folder}/{number:04d}.png", compress_level=1)


def save_untagged(path, frames, matrix="bt601"):
    Path(path).parent.mkdir(parents=True, exist_ok=True)
    source = ["-f", "rawvideo", "-pix_fmt", "rgb24", "-s", f"{frames.shape[2]}x{frames.shape[1]}", "-i", "-"]
    filters = f"scale=out_color_matrix={matrix},format=yuv444p,setparams=colorspace=unknown"
    command = [ffmpeg.program(), "-v", "error", *source, "-vf", filters, "-c:v", "libx264", "-crf", "0", path]
    subprocess.run(command, input=frames.tobytes(), check=True)
    assert clip_info(Path(path)).colour.assumed


def each(function, frames):
    return np.stack([function(frame) for frame in frames])


def enlarged(frames, scale=4):
    size = scale * frames.shape[2], scale * frames.shape[1]
    return each(lambda frame: np.asarray(Image.fromarray(frame).resize(size, Image.BICUBIC)), frames)


def psnr(output, gt):
    return np.mean(10 * np.log10(255**2 / np.square(output.astype(float) - gt).mean(axis=(1, 2, 3))))


def bench(*options):
    """Return the value and the reason of each method's first row."""
    main(
        ["bench", "--data", "data", "--metrics", "psnr@rgb", "--no-timing", "--workers", "1", "--out", "out", *options]
    )
    kind = tables.Estimate if "--sample" in options else tables.Score
    paths = Path("out/results").glob("estimates/*.csv" if "--sample" in options else "measured/*.csv")
    rows = (tables.read_rows(path, kind)[0][0] for path in paths)
    return {row.method: (row.value, row.reason) for row in rows}


@pytest.mark.sampled(3)
@pytest.mark.parametrize("options", [(), ("--limit", "2"), ("--sample", "1")])
def test_untagged_outputs_get_the_score_of_their_pixels_whatever_their_matrix(options):
    gt = pan(720, 256, frames=3)
    output = enlarged(each(recipes.FIXED["bi"], gt))
    save("data/a", gt)
    save("rgb/a", output)
    for matrix in ("bt601", "bt709"):
        save_untagged(f"{matrix}/a.mp4", output, matrix)
    scores = bench("--method", "rgb=rgb", "--method", "sd=bt601", "--method", "hd=bt709", *options)
    assert [value for value, _ in scores.values()] == pytest.approx([scores["rgb"][0]] * 3, abs=0.05)
    assert Path("out/table.md").read_text().count("was decoded as BT.601") == 1
    rgb, fitted = (np.asarray(Image.open(next(Path("out/frames").rglob(f"{name}.png")))) for name in ("rgb", "sd"))
    assert np.abs(rgb.astype(int) - fitted).mean() < 0.6


def test_a_padded_untagged_output_is_corrected_and_a_wrong_tag_is_not_scored():
    gt = pan(720, 248)
    save("data/a", gt)
    Path("up.py").write_text(UPSCALE)
    command = f"{sys.executable} up.py {{input}} {{output}} {ffmpeg.program()} -vf scale=4*iw:4*ih,format=rgb24"
    scores = bench(
        *("--method", f"tagged={command} -colorspace smpte170m", "--size-multiple", "8"),
        *("--method", f"untagged={command}", "--size-multiple", "8"),
        *("--method", f"mistagged={command},format=yuv444p,setparams=colorspace=bt709"),
    )
    assert scores["untagged"][0] == pytest.approx(scores["tagged"][0], abs=0.01)
    assert scores["mistagged"][0] is None and "as if BT.601 decoded as BT.709" in scores["mistagged"][1]


def test_an_untagged_output_that_fits_neither_matrix_gets_no_score_until_one_is_stated():
    gt = pan(720, 256)
    misread = gt @ colour._CHANNEL_MISTAKES["BT.709 decoded as BT.601"].T
    save("data/a", gt)
    save_untagged("between/a.mp4", ((gt + misread) / 2).clip(0, 255).round().astype(np.uint8))
    value, reason = bench("--method", "between=between", "--method", "bicubic")["between"]
    assert value is None and "--align matrix:output=601" in reason
    assert bench("--method", "between=between", "--align", "matrix:output=601;as-is")["between"][0] > 35


@pytest.mark.sampled(2)
@pytest.mark.parametrize("matrix", ["bt601", "bt709"])
def test_an_untagged_ground_truth_is_read_like_its_input(matrix):
    gt = pan(720, 256)
    lq = each(recipes.FIXED["bi"], gt)
    save_untagged("data/gt/a.mp4", gt, matrix)
    save_untagged("data/lq/a.mp4", lq)
    assert bench("--methods", "bicubic")["bicubic"][0] == pytest.approx(psnr(enlarged(lq), gt), abs=0.1)


def test_an_untagged_ground_truth_that_fits_its_input_by_no_matrix_is_refused():
    gt = pan(720, 256)
    misread = gt @ colour._CHANNEL_MISTAKES["BT.601 decoded as BT.709"].T
    save_untagged("data/gt/a.mp4", gt)
    save("data/lq/a", each(recipes.FIXED["bi"], ((gt + misread) / 2).clip(0, 255).round().astype(np.uint8)))
    with pytest.raises(UserError, match="matrix:reference=601"):
        oasis.bench(["bicubic"], data="data", out="out")


def at_top_left(frame):
    return gaussian_filter(frame.astype(float), (1.5, 1.5, 0))[::4, ::4].round().astype(np.uint8)


@pytest.mark.sampled(2)
@pytest.mark.parametrize(("gt_path", "lq_path"), [("a/truth", "a/input4"), ("GT/a", "BIx4/a")])
def test_an_input_off_centre_is_replaced_in_a_published_dataset(gt_path, lq_path):
    gt = pan(540, 960)
    save(f"data/SPMCS/{gt_path}", gt)
    save(f"data/SPMCS/{lq_path}", each(at_top_left, gt))
    centred = psnr(enlarged(each(recipes.FIXED["bi-double"], gt)), gt)
    assert bench("--methods", "bicubic")["bicubic"][0] == pytest.approx(centred, abs=0.05)


def test_a_shift_that_a_method_inherits_from_the_users_input_is_not_scored_unasked():
    gt = pan(384, 384)
    lq = each(at_top_left, gt)
    save("data/gt/a", gt)
    save("data/lq/a", lq)
    save("aligned/a", gt ^ 1)
    scores = bench("--method", "bicubic", "--method", "aligned=aligned")
    assert scores["bicubic"][0] is None and "1.5 pixels off centre" in scores["bicubic"][1]
    assert scores["aligned"][0] > 45
    shifted = psnr(enlarged(lq), gt)
    assert bench("--methods", "bicubic", "--align", "as-is")["bicubic"][0] == pytest.approx(shifted, abs=0.05)


@pytest.mark.sampled(2)
@pytest.mark.parametrize("scale", [1, 2, 3, 8])
def test_bicubic_has_the_scale_of_the_dataset(scale):
    gt = pan(192, 192)
    small = (192 // scale,) * 2
    lq = each(lambda frame: np.asarray(Image.fromarray(frame ^ 3).resize(small, Image.BICUBIC)), gt)
    save("data/gt/a", gt)
    save("data/lq/a", lq)
    assert bench("--methods", "bicubic")["bicubic"][0] == pytest.approx(psnr(enlarged(lq, scale), gt), abs=0.05)
    assert "downscaled" not in Path("out/table.md").read_text()
