from functools import cache

import numpy as np
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from scipy import ndimage

from oasis.data import builtin
from oasis.score.align import registration
from oasis.score.align.registration import register

cv2 = pytest.importorskip("cv2", exc_type=ImportError)

TEXTURED = ("chelsea-zoom", "coffee-turn", "ihc-pan")


@cache
def lumas(name, frames=3, height=240, width=400):
    return [
        cv2.cvtColor(frame, cv2.COLOR_RGB2GRAY)
        for frame in builtin.render_clip(name, frames=frames, height=height, width=width, degraded=False).hr
    ]


def resampled(luma, scale_x, scale_y, x, y, width, height):
    """Output pixel (i, j) shows pixel (scale_x * i + x, scale_y * j + y): cubic interpolation of the reference."""
    matrix = np.array([[scale_x, 0, x], [0, scale_y, y]], dtype=np.float64)
    flags = cv2.INTER_CUBIC | cv2.WARP_INVERSE_MAP
    return cv2.warpAffine(luma, matrix, (width, height), flags=flags, borderMode=cv2.BORDER_REFLECT)


@pytest.mark.slow
@settings(max_examples=8, deadline=None)
@given(st.sampled_from(TEXTURED), st.floats(0, 48), st.floats(0, 30))
def test_a_part_of_the_image_is_found_to_a_tenth_of_a_pixel(name, x, y):
    placement = register([resampled(luma, 1, 1, x, y, 352, 210) for luma in lumas(name)], lumas(name))
    assert abs(placement.x - x) < 0.1 and abs(placement.y - y) < 0.1
    assert (
        max(abs(placement.drift_x), abs(placement.drift_y)) < 0.1
        and placement.scatter < 0.1
        and placement.matched == placement.regions
    )


@pytest.mark.slow
@settings(max_examples=6, deadline=None)
@given(st.sampled_from(TEXTURED), st.floats(-2.5, 2.5), st.floats(-2, 2))
def test_a_stretch_is_measured_at_the_borders(name, drift_x, drift_y):
    outputs = [
        resampled(luma, 1 + drift_x / 200, 1 + drift_y / 120, -drift_x, -drift_y, 400, 240) for luma in lumas(name)
    ]  # pixel centres from -1 to 1 span 2 * drift
    placement = register(outputs, lumas(name))
    assert abs(placement.drift_x - drift_x) < 0.35 and abs(placement.drift_y - drift_y) < 0.35
    assert abs(placement.x) < 0.2 and abs(placement.y) < 0.2


@settings(max_examples=5, deadline=None)
@given(st.sampled_from(TEXTURED), st.integers(-2, 2), st.integers(-2, 2), st.integers(0, 9))
def test_blur_noise_and_contrast_do_not_move_the_image(name, x, y, seed):
    noise = np.random.default_rng(seed)
    outputs = []
    for luma in lumas(name):
        small = cv2.resize(np.roll(luma, (-y, -x), (0, 1)), (100, 60), interpolation=cv2.INTER_AREA)
        large = cv2.resize(small, (400, 240), interpolation=cv2.INTER_CUBIC).astype(np.float64)
        outputs.append(np.clip(0.7 * large + 20 + noise.normal(0, 4, large.shape), 0, 255).astype(np.uint8))
    placement = register(outputs, lumas(name))
    assert abs(placement.x - x) < 0.15 and abs(placement.y - y) < 0.15


def test_one_wrong_frame_does_not_count():
    outputs = lumas("chelsea-zoom", 5)
    placement = register([*outputs[:4], np.roll(outputs[4], 9, 1)], outputs)
    assert abs(placement.x) < 0.02 and placement.scatter < 0.05


def test_other_content_is_not_found():
    placement = register(lumas("chelsea-zoom"), lumas("coffee-turn"))
    assert placement.matched < placement.regions / 2 or placement.scatter > 1


@pytest.mark.parametrize("side", [1, 16, 31])
def test_too_small_to_tell(side):
    outputs = [luma[:side, :side] for luma in lumas("chelsea-zoom")]
    assert register(outputs, outputs) is None


def test_flat_images_and_bare_edges_tell_nothing():
    flat = np.full((240, 400), 7, np.uint8)
    edge = np.repeat(np.arange(400) > 200, 240).reshape(400, 240).T.astype(np.uint8) * 200
    assert register([flat], [flat]) is None
    assert register([edge], [edge]) is None
    result = register(lumas("chelsea-zoom"), [flat] * 3)
    assert result is None or result.matched == 0


def test_slopes_are_sobels():
    image = np.random.default_rng(0).random((9, 14), dtype=np.float32)
    expected = [ndimage.sobel(image, axis, mode="mirror") / 8 for axis in (1, 0)]
    np.testing.assert_allclose(registration._sobel_slopes(image), expected, atol=1e-6)
