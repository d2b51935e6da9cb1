"""Frames of more than 8 bits keep their depth in scoring. The oracles are NumPy and scikit-image."""

import subprocess

import imageio_ffmpeg
import numpy as np
import pytest
import tifffile
import torch
from PIL import Image
from scipy import ndimage
from skimage.metrics import structural_similarity

import oasis
from oasis.cli import main
from oasis.core.files import tables
from oasis.core.runs.store import Store
from oasis.data.video.target import write_clip
from oasis.data.video.tensors import frames_to_tensor
from oasis.score import bit_depth, comparability, registry
from oasis.score.explain import all_protocols
from oasis.score.metrics import pixel
from oasis.score.metrics.meter import Frame, measure_frames

LUMA = np.array([65.481, 128.553, 24.966]) / 255


def pair(noise=0.4, top=65535, frames=3, size=(48, 64), channels=3):
    """Return an output and its ground truth as integers; `noise` is in levels of 8 bits."""
    random = np.random.default_rng(0)
    scene = ndimage.gaussian_filter(random.normal(size=(size[0], size[1] + frames, channels)), (2, 2, 0))
    gt = np.stack([0.5 + 0.4 * scene[:, t : t + size[1]] / np.abs(scene).max() for t in range(frames)])
    gt = np.rint(gt * top)
    return np.rint(gt + random.normal(0, noise * top / 255, gt.shape)).astype("<u2"), gt.astype("<u2")


def psnr(output, gt):
    return float(np.mean(-10 * np.log10(np.square(output - gt).reshape(len(gt), -1).mean(1))))


def rounded(clip):
    return np.rint(clip / 257).astype(np.uint8)


def save(clip, folder, kind="png"):
    folder.mkdir(parents=True)
    if kind == "png":
        write_clip(folder, frames_to_tensor(clip), 25)
    for number, frame in enumerate(clip if kind != "png" else ()):
        if kind == "grey":
            Image.fromarray(frame[..., 0]).save(folder / f"{number}.png")
        else:
            tifffile.imwrite(folder / f"{number}.tif", frame, tile=(16, 16) if kind == "tiled" else None)
    return folder


def encode(planes, pixels, path):
    path.parent.mkdir(parents=True, exist_ok=True)
    size = f"{planes.shape[3]}x{planes.shape[2]}"
    source = ["-f", "rawvideo", "-pix_fmt", pixels, "-s", size, "-i", "pipe:0"]
    command = [imageio_ffmpeg.get_ffmpeg_exe(), "-v", "error", *source, "-c:v", "ffv1", path]
    subprocess.run(command, input=planes.tobytes(), check=True)
    return path


def mean(output, gt, metric="psnr@rgb", **options):
    return oasis.evaluate(output, gt, metrics=metric, **options)["mean"][0]


@pytest.mark.parametrize("kind", ["png", "grey", "tiff"])
@pytest.mark.parametrize("noise", [0.4, 0.02])  # the second is above the cap of 8-bit clips
def test_images_of_16_bits(kind, noise, tmp_path):
    output, gt = pair(noise, channels=1 if kind == "grey" else 3)
    paths = save(output, tmp_path / "out" / "a", kind), save(gt, tmp_path / "gt" / "a", kind)
    assert mean(*paths) == pytest.approx(psnr(output / 65535, gt / 65535), abs=1e-3)


def test_video_of_10_bits(tmp_path):
    luma = pair(top=1023, channels=1)
    planes = [np.stack([y[..., 0], *[np.full_like(y[..., 0], 512)] * 2], axis=1) for y in luma]
    paths = [encode(clip, "yuv444p10le", tmp_path / role / "a.mkv") for clip, role in zip(planes, "og", strict=True)]
    assert mean(*paths, "psnr@y") == pytest.approx(psnr(luma[0] / 1020, luma[1] / 1020), abs=0.01)


def test_luma_ssim_pooling_and_custom_metrics():
    output, gt = pair(0.05)
    metrics = ["psnr@y", "psnr@rgb-pooled", "ssim@rgb", lambda one, other: (one - other).abs().mean()]
    found = oasis.evaluate(output, gt, metrics=metrics)["mean"]
    one, other = output / 65535, gt / 65535
    options = {"gaussian_weights": True, "use_sample_covariance": False, "data_range": 1, "channel_axis": -1}
    assert found[0] == pytest.approx(psnr(one @ LUMA, other @ LUMA), abs=1e-3)
    assert found[1] == pytest.approx(psnr(one[None], other[None]), abs=1e-3)
    ssims = [structural_similarity(*frames, **options) for frames in zip(one, other, strict=True)]
    assert found[2] == pytest.approx(np.mean(ssims), abs=5e-6)
    assert found[3] == pytest.approx(np.abs(one - other).mean(), rel=1e-3)


@pytest.mark.slow
def test_mixed_depths(tmp_path):
    output, gt = pair()
    assert mean(rounded(output), gt) == pytest.approx(psnr(rounded(output) / 255, gt / 65535), abs=1e-3)
    assert mean(output, rounded(gt)) == pytest.approx(psnr(output / 65535, rounded(gt) / 255), abs=1e-3)
    expected = pytest.approx(psnr(output / 65535, gt / 65535), abs=1e-3)
    floats = torch.from_numpy(output / 65535).float()
    for deep_gt in (gt, (gt / 65535).astype(np.float32), save(gt, tmp_path / "gt" / "clip").parent):
        assert mean(floats, deep_gt) == expected
    assert mean(floats, rounded(gt) / 255) == mean(rounded(output), rounded(gt))  # as a paper's files are rounded


def test_luma_of_16_bits_in_memory():
    output, gt = pair(channels=1)
    assert mean(output, gt, "psnr@y", channels="y") == pytest.approx(psnr(output / 65535, gt / 65535), abs=0.01)


@pytest.mark.parametrize("factor", [2, 0.5])
def test_resizing_keeps_the_depth(factor):
    gt = np.full((2, 48, 64, 3), 30000, np.uint16)
    output = np.full((2, int(48 * factor), int(64 * factor), 3), 30020, np.uint16)
    assert mean(output, gt, align="resize") == pytest.approx(20 * np.log10(65535 / 20), abs=0.01)


def test_a_16_bit_copy_of_an_8_bit_clip_is_the_same_clip():
    output, gt = map(rounded, pair(0.1))
    output[0] = gt[0]  # meets the cap
    options = {"metrics": "psnr,psnr@y-pooled,ssim,psnr@grey,flicker@vbench", "per": "clip"}
    deep = oasis.evaluate(output * np.uint16(257), gt * np.uint16(257), **options)
    plain = oasis.evaluate(output, gt, **options)
    assert deep.drop(columns="value").equals(plain.drop(columns="value"))
    assert list(deep["value"]) == pytest.approx(list(plain["value"]), rel=1e-6)


@pytest.mark.slow
def test_metrics_round_exactly_if_they_say_so():
    output, gt = pair(2, frames=6, size=(176, 176))
    output[3:] += 100
    others = ["flicker@vbench", "sharpness@laplacian", "tof@farneback", "boundary@chunk-3", "colour@shift"]
    names = [*pixel.PROTOCOLS, *others, "ewarp@dis-full-occ-x1000"]
    options = {"metrics": names, "per": "clip"}
    with pytest.warns(UserWarning, match="rounded to 8 bits"):
        deep = oasis.evaluate(output, gt, lq=gt[:, ::4, ::4], **options)
    plain = oasis.evaluate(rounded(output), rounded(gt), lq=rounded(gt[:, ::4, ::4]), **options)
    rounds = [registry.find(name).rounds for name in names]
    assert list(deep["value"] == plain["value"]) == rounds
    assert list(deep["reason"] == bit_depth.BY_METRIC) == rounds
    assert list(deep["value"]) == pytest.approx(list(plain["value"]), rel=0.05)


def test_the_protocol_search_sees_what_scoring_sees():
    output, gt = pair(frames=1)
    for name, values in all_protocols.score_frame(Frame(output[0]), Frame(gt[0])).items():
        assert values[0] == pytest.approx(measure_frames(pixel.make, name, output, gt), abs=1e-4), name


@pytest.mark.parametrize(("kind", "options"), [("png", ["--opencv"]), ("tiled", [])])
def test_a_decoder_that_drops_bits_is_named(kind, options, tmp_path, capsys):
    paths = [str(save(clip, tmp_path / role / "a", kind)) for clip, role in zip(pair(), "og", strict=True)]
    assert main(["score", *paths, "--metrics", "psnr", "--out", str(tmp_path / "scores"), *options]) == 0
    assert bit_depth.BY_DECODER in capsys.readouterr().out


@pytest.mark.parametrize("is_deep", [True, False])
def test_only_rounded_records_of_earlier_versions_are_measured_again(is_deep, tmp_path):
    clips = pair() if is_deep else map(rounded, pair())
    paths = [save(clip, tmp_path / role / "a") for clip, role in zip(clips, "og", strict=True)]
    measured = mean(*paths, out=tmp_path / "scores")
    (path,) = (tmp_path / "scores" / "rows").glob("*.json")
    record = Store(path.parent).get(path.stem)
    for later in ("high_bit_depth", "frame_numbers", "matrix"):
        del record["facts"][later]
    record["result"]["value"] = 1.0
    Store(path.parent).put(path.stem, record)
    assert mean(*paths, out=tmp_path / "scores") == (measured if is_deep else 1.0)


def test_scores_of_rounded_and_of_deep_frames_are_told_apart(tmp_path):
    output, gt = pair()
    results = {"plain": (rounded(output), rounded(gt)), "output": (output, rounded(gt)), "both": (output, gt)}
    for name, clips in results.items():
        mean(*clips, out=tmp_path / name)

    def kinds(name):
        both = comparability.match_clips(tmp_path / "plain" / "scores.csv", tmp_path / name / "scores.csv")
        return {reason.kind for reason in comparability.find_differences(*both)} - {"unknown"}

    assert kinds("output") == {"caution"}
    assert "different" in kinds("both")


@pytest.mark.slow
def test_bench_keeps_the_depth_of_videos_that_it_truncates(tmp_path):
    output, gt = pair(top=1023, frames=4, size=(64, 64))
    for clip, path in ((output, "outputs/a.mkv"), (gt, "data/a.mkv")):
        encode(np.moveaxis(clip[..., [1, 2, 0]], -1, 1), "gbrp10le", tmp_path / path)
    options = {"metrics": "psnr@rgb,psnr@grey", "limit": 3, "timing": False, "out": tmp_path / "bench"}
    result = oasis.bench({"mine": tmp_path / "outputs"}, data=tmp_path / "data", **options)
    (path,) = (tmp_path / "bench" / "results" / "measured").glob("mine-*.csv")
    row = tables.read_rows(path, tables.Score)[0][0]
    assert row.value == pytest.approx(psnr(output[:3] / 1023, gt[:3] / 1023), abs=0.01)
    assert "rounded to 8 bits" in " ".join(str(result).split())
