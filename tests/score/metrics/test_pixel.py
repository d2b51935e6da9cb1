import json
import math
from collections.abc import Callable
from functools import cache, partial
from pathlib import Path

import hypothesis.strategies as st
import numpy as np
import piq
import pyiqa
import pytest
import torch
from hypothesis import example, given
from messages import raises_about
from numpy import cos, sin
from safetensors.numpy import load_file
from scipy import ndimage
from scipy.ndimage import correlate1d
from skimage.metrics import peak_signal_noise_ratio, structural_similarity
from threadpoolctl import threadpool_limits

from oasis.score.metrics import of_tensors, pixel
from oasis.score.metrics.meter import Frame, Setting, measure_clip, measure_frames, scored_frames, scored_region
from oasis.score.metrics.pixel import FLAT_WINDOW, GAUSSIAN_WINDOW
from oasis.score.registry import WITH_CROP, metrics_of_family, split_name

NAMES = [metric.name for metric in (*metrics_of_family("psnr"), *metrics_of_family("ssim"))]
FREE = list(WITH_CROP)
BT601 = np.array([65.481, 128.553, 24.966])


measured = partial(measure_clip, pixel.make)


def ssim(output: np.ndarray, reference: np.ndarray, **options: object) -> float:
    return pixel.ssim(torch.tensor(output.copy())[None], torch.tensor(reference.copy())[None], **options).item()


def value(name: str, output: np.ndarray, reference: np.ndarray) -> float:
    return measured([name], output[None], reference[None])[name].value


def pair(
    seed: int, height: int = 24, width: int = 30, noise: float = 6, frames: int = 1
) -> tuple[np.ndarray, np.ndarray]:
    draw = np.random.default_rng(seed)
    coarse = draw.uniform(0, 255, (frames, 2 + height // 6, 2 + width // 6, 3)).repeat(6, axis=1).repeat(6, axis=2)
    gt = coarse[:, :height, :width].round()
    result = (gt + draw.normal(0, noise, gt.shape)).round().clip(0, 255)
    return result.astype(np.uint8), gt.astype(np.uint8)


def decibels(x: np.ndarray, y: np.ndarray, eps: float = 0) -> float:
    return float(10 * np.log10(1 / (np.mean((x / 255 - y / 255) ** 2) + eps)))


def limited(rgb: np.ndarray) -> np.ndarray:
    return 16 + rgb @ BT601 / 255


def full(rgb: np.ndarray) -> np.ndarray:
    return rgb @ np.array([0.299, 0.587, 0.114])


def matlab(rgb: np.ndarray) -> np.ndarray:
    return np.floor((rgb.astype(int) @ np.array([65481, 128553, 24966]) + 16 * 255000) / 255000 + 0.5)


def dove(rgb: np.ndarray) -> np.ndarray:
    return 255 * 0.0625 + rgb @ np.array([0.257, 0.504, 0.098])


PLAIN: dict[str, tuple[Callable[[np.ndarray], np.ndarray], float]] = {
    "psnr@rgb": (lambda rgb: rgb.astype(float), 0),
    "psnr@y": (limited, 0),
    "psnr@y-rounded": (matlab, 0),
    "psnr@y-full": (full, 0),
    "psnr@pyiqa": (lambda rgb: rgb.astype(float), 1e-8),
    "psnr@pyiqa-y": (full, 1e-8),
    "psnr@dove-y": (dove, 1e-8),
}


@given(seed=st.integers(0, 999), height=st.integers(1, 40), width=st.integers(1, 40), noise=st.sampled_from([1, 6, 60]))
def test_psnr_equals_its_formula(seed: int, height: int, width: int, noise: float) -> None:
    (result,), (gt,) = pair(seed, height, width, noise)
    results = measured(list(PLAIN), result[None], gt[None])
    for name, (luma, eps) in PLAIN.items():
        with np.errstate(divide="ignore"):
            expected = decibels(luma(result), luma(gt), eps)
        assert results[name].value == pytest.approx(expected, abs=1e-9), name


@given(level=st.integers(0, 254), channel=st.integers(0, 2))
def test_the_smallest_error_is_not_rounded_away(level: int, channel: int) -> None:
    gt = np.full((40, 40, 3), level, np.uint8)
    result = gt.copy()
    result[..., channel] += 1
    assert value("psnr@y", result, gt) == pytest.approx(20 * math.log10(255**2 / BT601[channel]), abs=1e-9)


@given(seed=st.integers(0, 999), noise=st.sampled_from([1, 6, 60]))
def test_luma_of_limited_range_scores_1_322_db_more_than_of_full_range(seed: int, noise: float) -> None:
    result, gt = pair(seed, noise=noise)
    results = measured(["psnr@y", "psnr@y-full"], result, gt)
    assert results["psnr@y"].value - results["psnr@y-full"].value == pytest.approx(20 * math.log10(255 / 219), abs=1e-9)


@given(level=st.integers(0, 200), shift=st.integers(1, 55))
def test_a_constant_error_scores_by_its_size(level: int, shift: int) -> None:
    gt = np.full((12, 12, 3), level, np.uint8)
    assert value("psnr@rgb", gt + np.uint8(shift), gt) == pytest.approx(20 * math.log10(255 / shift), abs=1e-9)
    assert value("psnr@y-full", gt + np.uint8(shift), gt) == pytest.approx(20 * math.log10(255 / shift), abs=1e-9)


@given(seed=st.integers(0, 999), name=st.sampled_from(FREE))
def test_metrics_are_symmetric_and_fall_with_noise_and_mirror_with_the_frame(seed: int, name: str) -> None:
    (result,), (gt,) = pair(seed)
    (worse,), _ = pair(seed, noise=30)
    assert value(name, result, gt) == pytest.approx(value(name, gt, result), abs=1e-7)
    assert value(name, result, gt) > value(name, worse, gt)
    assert value(name, result[:, ::-1].copy(), gt[:, ::-1].copy()) == pytest.approx(value(name, result, gt), abs=1e-6)


@given(seed=st.integers(0, 999), name=st.sampled_from(FREE), border=st.integers(1, 6))
def test_a_border_is_cut_as_by_hand(seed: int, name: str, border: int) -> None:
    (result,), (gt,) = pair(seed)
    inner = np.s_[border:-border, border:-border]
    assert value(f"{name}-crop{border}", result, gt) == pytest.approx(value(name, result[inner], gt[inner]), abs=1e-7)


def test_equal_frames_are_infinitely_good_or_80_db() -> None:
    gt, _ = pair(0, 64, 64, frames=5)
    limited_by_pyiqa = {"psnr@pyiqa", "psnr@pyiqa-y", "psnr@dove-y", "psnr@vsreval"}
    for name, result in measured(NAMES, gt, gt).items():
        expected = 80 if name in limited_by_pyiqa else math.inf if name.startswith("psnr") else 1
        assert result.value == pytest.approx(expected, abs=1e-9), name


def test_the_largest_error_of_a_large_frame_does_not_overflow() -> None:
    black = np.zeros((2160, 3840, 3), np.uint8)
    assert value("psnr@rgb", 255 - black, black) == 0


@pytest.mark.parametrize("size", [(1, 1), (33, 31), (150, 1283)])
def test_the_squared_error_of_8_bits_is_exact_however_large(size) -> None:
    gt = np.random.default_rng(0).integers(0, 4, (*size, 3), np.uint8)
    errors = 255 - 2 * gt.astype(int)
    expected = -10 * math.log10(np.square(errors).sum() / errors.size / 255**2)
    assert value("psnr@rgb", 255 - gt, gt) == pytest.approx(expected, abs=1e-13)


@pytest.mark.parametrize("name", [name for name, protocol in pixel.PROTOCOLS.items() if "weights" in protocol.options])
@pytest.mark.parametrize("size", [(1, 1), (2, 3), (4, 5), (131, 1283), (144, 1280)])
def test_the_psnr_of_luma_has_the_digits_of_float64(name, size):
    output, gt = np.random.default_rng(0).choice(np.uint8([0, 1, 254, 255]), (2, 1, *size, 3))
    options = pixel.PROTOCOLS[name].options
    error = np.mean(((output.astype(float) - gt) @ options["weights"] / 255) ** 2) + options.get("eps", 0)
    value = pixel.psnr(torch.from_numpy(output), torch.from_numpy(gt), **options).item()
    assert value == pytest.approx(-10 * np.log10(error), abs=1e-11)


def test_errors_that_almost_cancel_in_luma_keep_their_digits() -> None:
    gt = np.full((40, 40, 3), 100, np.uint8)
    errors = np.array([53, -27, 0])
    expected = -20 * math.log10(abs(errors @ BT601) / 255**2)
    assert value("psnr@y", (gt + errors).astype(np.uint8), gt) == pytest.approx(expected, abs=1e-7)


def test_a_clip_scores_the_mean_of_its_frames() -> None:
    actual, gt = pair(1, 64, 80, frames=7)
    for name, result in measured(NAMES, actual, gt).items():
        selected = range(2, 5) if name.endswith("tecogan") else range(7)
        assert result.numbers == tuple(selected)
        assert result.value == pytest.approx(np.mean(result.series))
        if name in FREE:
            assert result.series[3] == value(name, actual[3], gt[3])


def test_luma_of_a_frame_is_exact_enough() -> None:
    rgb = np.random.default_rng(0).integers(0, 256, (200, 200, 3), dtype=np.uint8)
    assert np.abs(Frame(rgb).y - limited(rgb)).max() < 4e-5
    assert np.abs(Frame(rgb).y_full - full(rgb)).max() < 4e-5


@pytest.mark.parametrize("seed", range(3))
def test_equals_pyiqa(seed: int) -> None:
    actual, gt = pair(seed, 60, 70, frames=2, noise=[2, 10, 40][seed])
    tensors = [torch.from_numpy(clip).movedim(-1, 1).float() / 255 for clip in (actual, gt)]
    theirs = {
        "psnr@pyiqa": pyiqa.create_metric("psnr", device="cpu"),
        "psnr@pyiqa-y": pyiqa.create_metric("psnry", device="cpu"),
        "ssim@pyiqa": pyiqa.create_metric("ssim", device="cpu"),
        "ssim@pyiqa-rgb": pyiqa.create_metric("ssimc", device="cpu"),
    }
    for name, result in measured(list(theirs), actual, gt).items():
        assert result.series == pytest.approx(theirs[name](*tensors).flatten().tolist(), abs=2e-5), name


GOLDEN = {
    "psnr@rgb": "basicsr_psnr_rgb_crop0",
    "psnr@rgb-crop4": "basicsr_psnr_rgb_crop4",
    "psnr@y": "basicsr_psnr_y_crop0",
    "psnr@y-crop4": "basicsr_psnr_y_crop4",
    "psnr@pyiqa": "pyiqa_psnr",
    "psnr@pyiqa-y": "pyiqa_psnry",
    "psnr@dove-y": "dove_test_y_psnr",
    "psnr@tecogan": "tecogan_script_PSNR_Y",
    "ssim@rgb": "basicsr_ssim_rgb_crop0",
    "ssim@rgb-crop4": "basicsr_ssim_rgb_crop4",
    "ssim@y": "basicsr_ssim_y_crop0",
    "ssim@y-crop4": "basicsr_ssim_y_crop4",
    "ssim@pyiqa": "pyiqa_ssim",
    "ssim@pyiqa-rgb": "pyiqa_ssimc",
    "ssim@tecogan": "tecogan_script_SSIM_Y",
}


def test_equals_what_the_published_tools_gave(shared: Callable[[str], Path]) -> None:
    clips = load_file(shared("golden/metrics/inputs.safetensors"))
    expected = json.loads(shared("golden/metrics/expected.json").read_text(encoding="utf-8"))["metrics"]
    for name, result in measured(list(GOLDEN), clips["pred_u8"], clips["gt_u8"]).items():
        tolerance = 1e-4 if name.startswith("psnr") else 1e-5
        assert result.series == pytest.approx(expected[GOLDEN[name]], abs=tolerance), name


def test_tecogans_crop_and_frames(shared: Callable[[str], Path]) -> None:
    frame = load_file(shared("golden/metrics/inputs.safetensors"))["gt_u8"][0]

    def cropped(height: int, width: int) -> tuple[slice, slice]:
        return scored_region("psnr@tecogan", Setting(clip="clip", frames=5, height=height, width=width))

    expected = load_file(shared("golden/metrics/outputs.safetensors"))["crop8x8_gt_frame0"]
    assert (frame[cropped(64, 96)] == expected).all()
    assert cropped(48, 79) == (slice(8, 40), slice(23, 55))
    assert cropped(540, 960) == (slice(14, 526), slice(16, 944))
    for name in ("psnr@tecogan", "psnr@tecogan-pooled"):
        assert scored_frames(name, Setting(clip="clip", frames=5, height=48, width=48)) == range(2, 3)


@given(side=st.integers(48, 3000))
def test_tecogans_crop_is_the_largest_centred_multiple_of_32_with_16_to_spare(side: int) -> None:
    rows, columns = scored_region("psnr@tecogan", Setting(clip="clip", frames=5, height=side, width=48))
    size = rows.stop - rows.start
    assert size % 32 == 0 and 16 <= side - size < 48
    assert 0 <= side - rows.stop - rows.start <= 1
    assert columns == slice(8, 40)


def test_names_and_borders() -> None:
    assert split_name("psnr@y-crop4")[:3] == ("psnr@y", 4, False)
    assert split_name("ssim@pyiqa-rgb")[:3] == ("ssim@pyiqa-rgb", 0, False)
    for name in (
        "psnr@y-crop0",
        "psnr@y-crop04",
        "psnr@y-crop",
        "psnr@y-crop-1",
        "psnr@y-crop1.5",
        "psnr@y-crop4-crop4",
    ):
        with raises_about("border integer"):
            split_name(name)
    for name in ("psnr@tecogan-crop4", "lpips@alex-crop4", "psnr@yy-crop4"):
        with raises_about("-crop psnr@rgb"):
            split_name(name)


def test_tecogans_ssim_of_a_constant_frame_is_rejected() -> None:
    gt = np.full((5, 64, 64, 3), 7, np.uint8)
    with raises_about("ssim@tecogan flat"):
        measured(["ssim@tecogan"], gt, gt)


def textbook(x: np.ndarray, y: np.ndarray, taps: np.ndarray, peak: float, sample: bool, clamp: bool) -> float:
    """Equation 13 of Wang et al. 2004 in float64 for images "h w", on windows that lie wholly inside."""
    reach, n = len(taps) // 2, len(taps) ** 2

    def mean(image: np.ndarray) -> np.ndarray:
        return correlate1d(correlate1d(image, taps, axis=0), taps, axis=1)[reach:-reach, reach:-reach]

    x, y = x.astype(float), y.astype(float)
    unbiased = n / (n - 1) if sample else 1
    mean_x, mean_y = mean(x), mean(y)
    var_x, var_y = unbiased * (mean(x * x) - mean_x**2), unbiased * (mean(y * y) - mean_y**2)
    covariance = unbiased * (mean(x * y) - mean_x * mean_y)
    c1, c2 = (0.01 * peak) ** 2, (0.03 * peak) ** 2
    contrast = (2 * covariance + c2) / (var_x + var_y + c2)
    luminance = (2 * mean_x * mean_y + c1) / (mean_x**2 + mean_y**2 + c1)
    return float((luminance * (contrast.clip(min=0) if clamp else contrast)).mean())


def textured(
    seed: int, height: int, width: int, level: float, texture: float, noise: float
) -> tuple[np.ndarray, np.ndarray]:
    draw = np.random.default_rng(seed).normal
    image = level + texture * draw(size=(height, width))
    return tuple((image + noise * draw(size=(height, width))).round().clip(0, 255).astype(np.uint8) for _ in range(2))


@example(
    seed=0, height=75, width=11, level=0, texture=0, noise=1, gaussian=True, clamp=False
)  # a stripe of one row is left
@example(seed=1, height=74, width=20, level=255, texture=0, noise=1, gaussian=True, clamp=False)
@example(seed=2, height=140, width=20, level=254, texture=200, noise=0.5, gaussian=True, clamp=True)
@given(
    seed=st.integers(0, 99),
    height=st.integers(11, 150),
    width=st.integers(11, 40),
    level=st.integers(0, 255),
    texture=st.sampled_from([0, 1, 20, 200]),
    noise=st.sampled_from([0.5, 3, 60]),
    gaussian=st.booleans(),
    clamp=st.booleans(),
)
def test_equals_the_textbook(
    seed: int, height: int, width: int, level: int, texture: float, noise: float, gaussian: bool, clamp: bool
) -> None:
    x, y = textured(seed, height, width, level, texture, noise)
    taps = GAUSSIAN_WINDOW if gaussian else FLAT_WINDOW
    for sample in (False, True):
        expected = textbook(x, y, taps, 255, sample, clamp)
        # Rounding of squares up to 510^2 in float32, against C2 = 58.5 where a window is flat.
        assert ssim(x, y, taps=taps, sample=sample, clamp=clamp) == pytest.approx(expected, abs=1e-6)


@given(seed=st.integers(0, 99), noise=st.sampled_from([1, 10, 80]))
def test_images_of_channels_and_of_float_are_taken(seed: int, noise: float) -> None:
    planes = [textured(seed + channel, 30, 40, 120, 30, noise) for channel in range(3)]
    x, y = (np.stack(images, axis=-1) for images in zip(*planes, strict=True))
    by_channel = [ssim(*plane) for plane in planes]
    assert ssim(x, y) == pytest.approx(np.mean(by_channel), abs=1e-7)
    assert ssim(x.astype(np.float32), y.astype(np.float32)) == pytest.approx(np.mean(by_channel), abs=1e-7)


@given(seed=st.integers(0, 99), level=st.integers(0, 255), texture=st.sampled_from([0, 5, 100]))
def test_is_one_for_equal_images_and_symmetric_and_lower_for_others(seed: int, level: int, texture: float) -> None:
    x, y = textured(seed, 40, 30, level, texture, 3)
    assert ssim(x, x) == 1
    assert ssim(x, y) == ssim(y, x) < 1


def test_an_inverted_image_is_negative_unless_clamped() -> None:
    x, _ = textured(0, 40, 50, 128, 40, 0)
    assert ssim(255 - x, x) < -0.5
    assert ssim(255 - x, x, clamp=True) == 0


def test_equals_scikit_image() -> None:
    x, y = textured(3, 60, 70, 100, 40, 15)
    gaussian = dict(gaussian_weights=True, sigma=1.5, use_sample_covariance=False)
    assert ssim(x, y) == pytest.approx(structural_similarity(x, y, data_range=255, **gaussian), abs=1e-6)
    expected = structural_similarity(x, y, data_range=200)
    assert ssim(x, y, taps=FLAT_WINDOW, sample=True, peak=200) == pytest.approx(expected, abs=1e-6)


theirs = cache(lambda: pyiqa.create_metric("ms_ssim"))


def scene(height: int, width: int, noise: float, seed: int = 0) -> Frame:
    """A smooth image, noise on its right half only, so that contrast differs from place to place."""
    random = np.random.default_rng(seed)
    coarse = ndimage.zoom(random.uniform(0, 255, (height // 8 + 2, width // 8 + 2, 3)), (8, 8, 1), order=3)[
        :height, :width
    ]
    coarse[:, width // 2 :] += noise * random.standard_normal((height, width - width // 2, 3))
    return Frame(coarse.clip(0, 255).round().astype(np.uint8))


def ms_ssim(output: Frame, reference: Frame) -> float:
    return measure_frames(pixel.make, "ms_ssim@pyiqa", [output.rgb], [reference.rgb])


@pytest.mark.slow
@pytest.mark.parametrize(
    ("size", "noise"),
    [
        ((176, 192), 0.0),
        ((176, 192), 2.0),
        ((176, 192), 30.0),
        ((161, 161), 2.0),
        ((163, 250), 30.0),
        ((200, 171), 120.0),
    ],
)
def test_it_equals_pyiqas_and_on_even_sizes_piqs(size: tuple[int, int], noise: float) -> None:
    output, reference = scene(*size, noise), scene(*size, 0)
    result = ms_ssim(output, reference)
    assert result == pytest.approx(float(theirs()(output.tensor, reference.tensor)), abs=1e-5)
    if size == (176, 192) and noise < 100:  # piq takes negative contrasts for 0 after the mean over windows, not before
        lumas = [torch.from_numpy(frame.y_full.round())[None, None] for frame in (output, reference)]
        assert result == pytest.approx(float(piq.multi_scale_ssim(*lumas, data_range=255.0)), abs=1e-5)


def test_opposite_contrast_counts_as_none() -> None:
    output = scene(176, 192, 40)
    inverse = Frame(255 - output.rgb)
    assert ms_ssim(inverse, output) == pytest.approx(float(theirs()(inverse.tensor, output.tensor)), abs=1e-5)


VALUES = {  # the vectors of protocol.md, section 9: images made by formula, values by pyiqa 0.1.16 and plain NumPy
    "psnr@rgb": 34.061329,
    "psnr@pyiqa": 34.061218,
    "psnr@rgb-crop4": 34.061753,
    "psnr@y": 41.287211,
    "psnr@y-rounded": 41.140178,
    "psnr@y-full": 39.965289,
    "psnr@pyiqa-y": 39.964859,
    # The protocol prints 41.286766, the value without the 1e-8 that pyiqa's PSNR adds when DOVE calls it.
    "psnr@dove-y": -10 * np.log10(10**-4.1286766 + 1e-8),
    "ssim@pyiqa": 0.956935,
    "ssim@pyiqa-rgb": 0.913246,
    "ssim@rgb": 0.913246,
    "ssim@y": 0.963736,
}


def protocol_views() -> tuple[np.ndarray, np.ndarray]:
    y, x = np.mgrid[0:144, 0:176].astype(float)
    r = 127.5 + 60 * sin(x / 7) + 50 * cos(y / 11)
    g = 127.5 + 55 * sin((x + y) / 9) + 45 * cos((x - 2 * y) / 13)
    b = 127.5 + 70 * sin(x * y / 900) + 30 * cos(x / 5)
    gt = np.stack([r, g, b], axis=-1).round().clip(0, 255)
    errors = 6 * sin(1.7 * x + 0.9 * y) + 3, 5 * cos(0.8 * x - 1.3 * y) - 2, 8 * sin(2.1 * x + 2.3 * y)
    result = (gt + np.stack(errors, axis=-1)).round().clip(0, 255)
    return gt.astype(np.uint8), result.astype(np.uint8)


def test_the_images_are_those_of_the_protocol() -> None:
    gt, result = protocol_views()
    assert gt[0, 0].tolist() == [178, 172, 158]
    assert gt[10, 20].tolist() == [175, 162, 123]
    assert result[0, 0].tolist() == [181, 175, 158]
    assert (gt.sum(), result.sum()) == (9988321, 10013692)


def test_every_protocol_gives_its_value() -> None:
    gt, actual = protocol_views()
    for name, result in measured(list(VALUES), [actual], [gt]).items():
        tolerance = 1e-4 if name.startswith("psnr") else 1e-5
        assert result.value == pytest.approx(VALUES[name], abs=tolerance), name


def test_psnr_y_of_tensors_equals_skimage_on_matlabs_luma() -> None:
    result, gt = pair(0, 60, 70, frames=2)
    item = [peak_signal_noise_ratio(limited(b), limited(a), data_range=255) for a, b in zip(result, gt, strict=True)]
    tensors = [torch.from_numpy(clip).movedim(-1, 1) for clip in (result, gt)]
    assert of_tensors.psnr_y(tensors[0] / 255, tensors[1]) == pytest.approx(np.mean(item), abs=1e-9)


def test_luma_of_white_and_black_is_limited_range() -> None:
    ends = torch.tensor([0, 255], dtype=torch.uint8).view(2, 1, 1, 1).expand(2, 3, 1, 1)
    assert pixel.luma(ends).flatten().tolist() == pytest.approx([16, 235], abs=1e-9)


def test_psnr_has_the_same_bits_with_any_number_of_blas_threads() -> None:
    output, reference = pair(0, height=240, width=320, frames=8)  # small sums take one thread anyway
    series = []
    for threads in (1, 2):
        with threadpool_limits(threads, user_api="blas"):
            series.append(measured(["psnr@y"], output, reference)["psnr@y"].series)
    assert series[0] == series[1]
