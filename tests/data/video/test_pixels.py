"""What is done without OpenCV gives OpenCV's values, and what needs it says so where it cannot be loaded."""

import sys

import numpy as np
import pytest

from oasis.data import opencv
from oasis.data.degrade import stages
from oasis.data.video import cuts, pixels
from oasis.score.metrics import flow


@pytest.fixture(scope="module")
def cv2():
    return pytest.importorskip("cv2", exc_type=ImportError)


@pytest.fixture(scope="module")
def image():
    """Smooth slopes, edges and noise, of sides that 32 does not divide."""
    y, x = np.mgrid[:150, :202]
    noise = np.random.default_rng(0).normal(0, 9, (150, 202, 3))
    return np.clip(np.stack([x + y, 255 - x, (x // 20 + y // 20) % 2 * 200], axis=-1) + noise, 0, 255).astype(np.uint8)


def test_grey_is_opencvs_for_every_bit(cv2):
    colours = np.random.default_rng(0).integers(0, 256, (1000, 1000, 3), dtype=np.uint8)
    np.testing.assert_array_equal(pixels.rgb_to_grey(colours), cv2.cvtColor(colours, cv2.COLOR_RGB2GRAY))


@pytest.mark.parametrize(
    ("height", "width", "max_share"), [(75, 101, 0), (50, 60, 0.01), (37, 7, 0.01), (600, 808, 1e-3), (157, 190, 1e-3)]
)
def test_resized_is_opencvs_but_for_a_few_roundings(cv2, image, height, width, max_share):
    smaller = height <= 150 and width <= 202
    expected = cv2.resize(image, (width, height), interpolation=cv2.INTER_AREA if smaller else cv2.INTER_CUBIC)
    for result, reference in (
        (image, expected),
        (image[..., 1], expected[..., 1]),
        (image[..., ::-1], expected[..., ::-1]),
    ):
        difference = np.abs(pixels.resize_like_opencv(result, height, width).astype(int) - reference)
        assert difference.max() <= 1 and (difference > 0).mean() <= max_share


def test_filtered_is_opencvs_gaussian_inside(cv2, image):
    taps = pixels.gaussian_weights(1.5, reach=5)
    np.testing.assert_allclose(taps, cv2.getGaussianKernel(11, 1.5)[:, 0], atol=1e-15)
    expected = cv2.GaussianBlur(image.astype(np.float32), (11, 11), 1.5)[5:-5, 5:-5]
    result = pixels.filter_rows_and_columns(np.moveaxis(image, -1, 0).astype(np.float32), taps)
    np.testing.assert_allclose(np.moveaxis(result, 0, -1), expected, atol=1e-3)


@pytest.mark.parametrize("swapped", [False, True])
def test_a_jpeg_is_opencvs_for_every_bit(cv2, image, swapped):
    """Recipes that were stored when OpenCV made them give the same pixels."""
    for quality in (0, 30, 95):
        order = 1 if swapped else -1
        _, data = cv2.imencode(".jpg", image[..., ::order].copy(), [cv2.IMWRITE_JPEG_QUALITY, quality])
        expected = cv2.imdecode(data, cv2.IMREAD_COLOR)[..., ::order]
        np.testing.assert_array_equal(
            stages.compress_as_jpeg(image.astype(np.float32), quality, swapped=swapped), expected
        )


def test_what_needs_opencv_says_what_to_install(monkeypatch, image):
    monkeypatch.setitem(sys.modules, "cv2", None)
    with pytest.raises(opencv.OpenCVMissing, match=r"libgl1.*opencv-python-headless"):
        flow.dis_flow(image[..., 0], image[..., 1])


@pytest.mark.parametrize(("rows", "count"), [(1, 1), (5, 32), (32, 32), (144, 26), (1080, 18)])
def test_the_thumbnails_of_scene_cuts_are_area_means(rows, count):
    image = np.random.default_rng(0).integers(0, 256, (rows, 7), np.uint8)
    np.testing.assert_allclose(cuts._row_means(image, count), pixels.shrink_by_area(image, count, 7), atol=1e-3)
