"""The quick scores of all protocols and borders are those of `oasis.score.metrics.pixel`, and of others' code."""

from pathlib import Path

import cv2
import numpy as np
import pytest

from oasis.score.explain import all_protocols
from oasis.score.metrics import pixel
from oasis.score.metrics.meter import Frame, measure_frames
from oasis.score.registry import metrics_of_family


def pair(noise: float, height: int = 90, width: int = 101) -> tuple[Frame, Frame]:
    random = np.random.default_rng(int(noise))
    gt = random.integers(0, 256, (16, 18, 3)).repeat(6, axis=0).repeat(6, axis=1)[:height, :width]
    result = (gt + random.normal(0, noise, gt.shape)).round().clip(0, 255)
    return Frame(result.astype(np.uint8)), Frame(gt.astype(np.uint8))


@pytest.mark.slow
@pytest.mark.parametrize("noise", [2, 30])
def test_all_borders_at_once_are_each_by_itself(noise: float) -> None:
    output, reference = pair(noise)
    result = all_protocols.score_frame(output, reference)
    assert set(result) | {"psnr@tecogan", "ssim@tecogan"} == {
        metric.name for family in ("psnr", "ssim") for metric in metrics_of_family(family)
    }
    for name, scores in result.items():
        for border, score in zip(all_protocols.BORDERS, scores, strict=True):
            if "beyond" in pixel.PROTOCOLS[name].options and border:
                assert np.isnan(score)
                continue
            full = f"{name}-crop{border}" if border else name
            expected = measure_frames(pixel.make, full, [output.rgb], [reference.rgb])
            assert score == pytest.approx(expected, abs=2e-6), full


def test_a_border_that_leaves_nothing_has_no_score() -> None:
    output, reference = pair(5, height=30, width=40)
    result = all_protocols.score_frame(output, reference)
    assert np.isfinite(result["psnr@rgb"]).tolist() == [2 * border < 30 for border in all_protocols.BORDERS]
    assert np.isfinite(result["ssim@rgb"]).tolist() == [2 * border < 20 for border in all_protocols.BORDERS]


def test_new_protocols_are_what_the_scripts_compute() -> None:
    from skimage.metrics import peak_signal_noise_ratio, structural_similarity

    output, reference = pair(9)
    x, y = output.rgb, reference.rgb
    grey = [cv2.cvtColor(image, cv2.COLOR_RGB2GRAY) for image in (x, y)]
    bgr = [16 + image[..., ::-1] @ np.array([65.481, 128.553, 24.966]) / 255 for image in (x, y)]
    window = dict(gaussian_weights=True, sigma=1.5, use_sample_covariance=False, data_range=255)
    expected = {
        "psnr@grey": peak_signal_noise_ratio(*grey),
        "psnr@y-bgr": peak_signal_noise_ratio(*bgr, data_range=255),
        "ssim@y-bgr": structural_similarity(*bgr, **window),
        "ssim@skimage": structural_similarity(x, y, channel_axis=2),
        "ssim@skimage-grey": structural_similarity(*grey),
    }
    result = all_protocols.score_frame(output, reference)
    for name, value in expected.items():
        assert result[name][0] == pytest.approx(value, abs=2e-6), name


def test_ssim_over_the_border_is_that_of_torch_packages() -> None:
    """As torchmetrics (mirrored) and pytorch-ssim (black) filter: the whole padded image in float64."""
    import torch
    from torch.nn import functional

    output, reference = pair(9)
    x, y = (torch.from_numpy(frame.rgb / 255).movedim(-1, 0)[:, None] for frame in (output, reference))
    weights = torch.exp(-(torch.arange(-5, 6) ** 2).double() / 4.5)
    window = torch.outer(weights, weights)[None, None] / weights.sum() ** 2

    def filtered(image: torch.Tensor, mode: str) -> torch.Tensor:
        return functional.conv2d(functional.pad(image, (5, 5, 5, 5), mode=mode), window)

    for name, mode in {"ssim@torchmetrics": "reflect", "ssim@pytorch-ssim": "constant"}.items():
        one, two = filtered(x, mode), filtered(y, mode)
        variances = filtered(x * x, mode) - one**2 + filtered(y * y, mode) - two**2
        covariance = filtered(x * y, mode) - one * two
        score = (2 * one * two + 1e-4) * (2 * covariance + 9e-4) / ((one**2 + two**2 + 1e-4) * (variances + 9e-4))
        assert all_protocols.score_frame(output, reference)[name][0] == pytest.approx(float(score.mean()), abs=2e-6), (
            name
        )


def test_doves_luma_is_scored_as_by_pyiqa() -> None:
    import pyiqa
    import torch

    output, reference = pair(9)
    tensors = [torch.from_numpy(frame.rgb).movedim(-1, 0)[None].float() / 255 for frame in (output, reference)]
    lumas = [0.257 * t[:, :1] + 0.504 * t[:, 1:2] + 0.098 * t[:, 2:] + 0.0625 for t in tensors]
    theirs = float(pyiqa.create_metric("ssim", device="cpu")(*lumas))
    assert all_protocols.score_frame(output, reference)["ssim@dove-y"][0] == pytest.approx(theirs, abs=2e-5)


def test_vsrevals_way_through_video_is_that_of_ffmpeg(tmp_path: Path) -> None:
    """As vsreval 0.1.0 makes and reads its lossless video: imageio's ffmpeg writes yuv444p, OpenCV reads it."""
    from oasis.data.video.ffmpeg import ffmpeg_with_pipe

    frames = pair(9, height=96, width=100)
    height, width, _ = frames[0].rgb.shape
    raw = ["-f", "rawvideo", "-pix_fmt", "rgb24", "-s", f"{width}x{height}", "-i", "pipe:0"]
    video = ["-c:v", "libx264", "-pix_fmt", "yuv444p", "-crf", "0", str(tmp_path / "a.mp4")]
    with ffmpeg_with_pipe(tmp_path, [*raw, *video]) as pipe:
        for frame in frames:
            pipe.write(frame.rgb.tobytes())
    video_file = cv2.VideoCapture(str(tmp_path / "a.mp4"))
    theirs = [video_file.read()[1][..., ::-1] for _ in frames]
    for frame, stored in zip(frames, theirs, strict=True):
        assert np.array_equal(frame.stored.rgb, stored) and not np.array_equal(frame.rgb, stored)
    result = all_protocols.score_frame(*frames)
    direct = all_protocols.score_frame(*(Frame(np.ascontiguousarray(stored)) for stored in theirs))
    for family in ("psnr", "ssim"):
        assert result[f"{family}@vsreval"] == pytest.approx(direct[f"{family}@pyiqa"], abs=1e-9, nan_ok=True)
