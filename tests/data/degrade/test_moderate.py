import json
import math

import numpy as np
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from messages import raises_about
from test_classic import contributions

from oasis.data.degrade import stages, strengths
from oasis.data.degrade.strengths import JUMP_PROBABILITY, LIMITS, MAX_STEPS

LISTS = tuple(LIMITS)


def drawn(seed, frames=8, inconsistent=True):
    return strengths.draw_strengths(np.random.default_rng(seed), frames, inconsistent=inconsistent)


def applied(sampled, frames, seed):
    return np.stack(list(strengths.degrade_frames(sampled, frames, seed)))


def clip(frames=3, height=24, width=32, seed=0):
    return np.random.default_rng(seed).integers(0, 256, (frames, height, width, 3), dtype=np.uint8)


@settings(max_examples=50, deadline=None)
@given(seed=st.integers(0, 2**32), frames=st.integers(1, 40))
def test_inconsistent_strengths_start_alike_and_stay_in_the_ranges(seed, frames):
    result, steady = drawn(seed, frames), drawn(seed, frames, inconsistent=False)
    assert json.loads(json.dumps(result, allow_nan=False)) == result == drawn(seed, frames)
    for name, (low, high) in LIMITS.items():
        if steady[name] is None:
            assert result[name] is None
        else:
            assert len(result[name]) == frames
            assert result[name][0] == steady[name][0]
            assert low <= min(result[name]) <= max(result[name]) <= high
            assert all(type(value) is type(steady[name][0]) for value in result[name])


@pytest.mark.slow
@pytest.mark.parametrize("name", LISTS)
def test_strengths_walk_in_small_steps_and_jump_as_often_as_said(name):
    result = drawn(3, 20000)[name] or drawn(4, 20000)[name]
    steps = np.abs(np.diff(result))
    low, high = LIMITS[name]
    # A jump may be as short as a step; of a uniform value, this share lands further away, but for the ends of the
    # range.
    bound = MAX_STEPS[name] + 0.5 * (name == "jpeg_quality")
    far = (steps > bound + 1e-9).mean()
    assert len(set(result)) > 30
    assert 0.8 * JUMP_PROBABILITY * (1 - 2 * bound / (high - low)) < far < 1.2 * JUMP_PROBABILITY


def test_what_varies_reaches_the_pixels():
    recipe = drawn(5, 12)
    still = np.repeat(clip(1), 12, axis=0)
    result = applied(recipe | {"noise_sigma": [0.0] * 12}, still, 0)
    assert result.shape == (12, 6, 8, 3)
    assert len({frame.tobytes() for frame in result}) > 6
    assert not np.array_equal(applied(recipe, still, 0), applied(recipe, still, 1))


def test_jpeg_is_off_in_three_of_ten_and_every_filter_occurs():
    generator = np.random.default_rng(0)
    sampled = [strengths.draw_strengths(generator, 1, inconsistent=False) for _ in range(1000)]
    assert 250 < sum(recipe["jpeg_quality"] is None for recipe in sampled) < 350
    assert {recipe["resize"] for recipe in sampled} == {"bicubic", "area", "bilinear"}


def test_without_strength_a_recipe_of_scale_1_is_the_identity():
    harmless = {"resize": "area", "scale": 1, "blur_sigma": [0.0] * 2, "noise_sigma": [0.0] * 2, "jpeg_quality": None}
    np.testing.assert_array_equal(applied(harmless, clip(2, 5, 7), 0), clip(2, 5, 7))


def floats(*shape, seed=0):
    return np.random.default_rng(seed).uniform(0, 255, shape).astype(np.float32)


def test_area_is_the_mean_of_each_block():
    frame = floats(12, 8, 3)
    expected = frame.reshape(3, 4, 2, 4, 3).mean(axis=(1, 3))
    np.testing.assert_allclose(stages.downscale(frame, 4, "area"), expected, atol=1e-4)


def test_bicubic_is_matlabs_imresize_away_from_the_borders():
    frame = floats(48, 64, 1)
    expected = contributions(48, 4) @ frame[:, :, 0].astype(np.float64) @ contributions(64, 4).T
    result = stages.downscale(frame, 4, "bicubic")[:, :, 0]
    np.testing.assert_allclose(result[2:-2, 2:-2], expected[2:-2, 2:-2], atol=1e-3)


@settings(max_examples=20, deadline=None)
@given(scale=st.sampled_from([1, 2, 4, 8]), resize=st.sampled_from(sorted(stages.FILTERS)), slope=st.floats(-2, 2))
def test_downscaling_keeps_centres_in_place(scale, resize, slope):
    x = np.arange(96, dtype=np.float32)
    frame = np.broadcast_to(128 + slope * (x - 47.5), (96, 96)).astype(np.float32)[..., None]
    expected = 128 + slope * ((np.arange(96 // scale) + 0.5) * scale - 0.5 - 47.5)
    result = stages.downscale(np.ascontiguousarray(frame), scale, resize)[0, :, 0]
    np.testing.assert_allclose(result[2:-2], expected[2:-2], atol=1e-3)


def test_a_size_that_does_not_divide_is_refused():
    with raises_about("12x10 4"):
        stages.downscale(floats(10, 12, 3), 4, "area")


@settings(max_examples=40, deadline=None)
@given(
    sigma=st.just(0.0) | st.floats(0.05, 3),
    height=st.integers(1, 40),
    width=st.integers(1, 20),
    seed=st.integers(0, 2**32),
)
def test_blur_in_blocks_of_rows_has_the_bytes_of_the_plain_sum(sigma, height, width, seed):
    frame = floats(height, width, 3, seed=seed)
    radius = math.ceil(3 * sigma)
    taps = np.exp(-0.5 * (np.arange(-radius, radius + 1) / sigma) ** 2) if radius else np.ones(1)
    taps = (taps / taps.sum()).astype(np.float32)
    plain = frame
    for axis in (0, 1):
        padded = np.pad(plain, [(radius, radius) if n == axis else (0, 0) for n in range(3)], mode="edge")
        plain = np.zeros_like(plain)
        for start, tap in enumerate(taps):
            plain += tap * padded.take(range(start, start + frame.shape[axis]), axis=axis)
    np.testing.assert_array_equal(stages.blur_gaussian(frame, sigma), plain)
