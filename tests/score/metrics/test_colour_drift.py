"""Colours against the input: shifts and drifts of known size, and what must not count."""

from functools import partial

import numpy as np
import pytest
from hypothesis import given
from hypothesis import strategies as st
from skimage.color import lab2rgb

from oasis.score.metrics import colour
from oasis.score.metrics.groups import make_meters
from oasis.score.metrics.meter import Setting, measure_clip

cv2 = pytest.importorskip("cv2", exc_type=ImportError)

NAMES = ("colour@shift", "colour@drift")


measured = partial(measure_clip, colour.make, NAMES)


def values(outputs, inputs):
    return [result.value for result in measured(outputs, inputs).values()]


def flat(lightness, height=16, width=24):
    """A frame of one grey for each L*, and what rounding to 8 bits leaves of it: at most 0.2 dE."""
    return np.stack(
        [np.full((height, width, 3), np.rint(255 * lab2rgb([[[float(L), 0, 0]]])[0, 0]), np.uint8) for L in lightness]
    )


def make_image(frames=24, height=96, width=128, seed=0):
    """Moving blobs of colour with fine detail."""
    rng = np.random.default_rng(seed)
    coarse = cv2.resize(rng.uniform(60, 190, (6, 12, 3)), (2 * width, height), interpolation=cv2.INTER_CUBIC)
    coarse += rng.normal(0, 12, coarse.shape)
    return np.stack([np.clip(np.rint(coarse[:, t : t + width]), 0, 255).astype(np.uint8) for t in range(frames)])


@given(st.integers(30, 80), st.integers(-20, 15))
def test_a_shift_that_stays_is_no_drift(lightness, shift):
    lq = flat([lightness] * 20)
    result = measured(flat([lightness + shift] * 20, 64, 96), lq)
    assert result["colour@shift"].value == pytest.approx(abs(shift), abs=0.4)
    assert result["colour@drift"].value == pytest.approx(0, abs=1e-9)
    assert result["colour@shift"].numbers == tuple(range(20))
    assert len(set(result["colour@shift"].series)) == 1


def test_a_drift_and_a_jump_have_their_size():
    lq, ramp = flat([50] * 40), np.linspace(0, 20, 40)
    shift, drift = values(flat(50 + ramp), lq)
    assert shift == pytest.approx(10, abs=0.2)
    assert drift == pytest.approx(ramp[-8:].mean() - ramp[:8].mean(), abs=0.2)
    for border in (8, 13, 24):  # wherever the method's own chunks end
        shift, drift = values(flat([50 + 6 * (t >= border) for t in range(40)]), lq)
        assert shift == pytest.approx(6 * (40 - border) / 40, abs=0.2)
        assert drift == pytest.approx(6, abs=0.2)


def test_flicker_is_a_shift_and_no_drift():
    shift, drift = values(flat([50 + 5 * (-1) ** t for t in range(40)]), flat([50] * 40))
    assert (shift, drift) == (pytest.approx(5, abs=0.2), pytest.approx(0, abs=1e-9))


def test_less_contrast_around_the_same_mean_is_a_shift():
    def halves(left, right):
        return np.repeat(np.concatenate([flat([left], 64, 48), flat([right], 64, 48)], axis=2), 20, axis=0)

    assert values(halves(45, 55), halves(40, 60)) == pytest.approx([5, 0], abs=0.2)


@pytest.mark.slow
def test_neither_size_nor_sharpness_counts():
    lq = make_image()
    larger = np.stack([cv2.resize(frame, (512, 384), interpolation=cv2.INTER_CUBIC) for frame in lq])
    blurred = np.stack([cv2.GaussianBlur(frame, (0, 0), 3) for frame in larger])
    sharpened = np.stack([cv2.addWeighted(frame, 2, soft, -1, 0) for frame, soft in zip(larger, blurred, strict=True)])
    assert values(lq, lq) == [0, 0]
    for output in (larger, blurred, sharpened):
        shift, drift = values(output, lq)
        assert shift < 0.3 and drift < 0.1
    tinted = np.clip(sharpened + np.array([8, 0, -8]), 0, 255).astype(np.uint8)
    shift, drift = values(tinted, lq)
    assert shift > 5 and drift < 0.3


def test_a_clip_too_short_for_a_drift_has_a_shift():
    groups, errors = make_meters(NAMES, Setting(clip="clip", frames=15, height=16, width=24))
    assert [group.names for group in groups] == [("colour@shift",)] and errors.keys() == {"colour@drift"}
