import itertools
import tracemalloc
from functools import cache

import numpy as np
import pytest
from einops import reduce
from hypothesis import given, settings
from hypothesis import strategies as st

from oasis.data import builtin
from oasis.score.align import lag
from oasis.score.align.lag import find_lag, resample_to_output
from oasis.score.align.registration import Placement
from oasis.score.align.sketches import SketchingFrames, sample_frames

HERE = Placement(x=0.0, y=0.0, drift_x=0.0, drift_y=0.0, scatter=0.0, regions=9, matched=9)


def sketch(frames, **grid):
    return SketchingFrames(frames, **grid).sketch()


@cache
def frames(name):
    return builtin.render_clip(name, frames=32, height=96, width=160, degraded=False).hr


def certain_lag(output, reference, placement=HERE):
    result = lag.find_lag(output, reference, placement)
    return result.lag if result and result.is_certain else None


@pytest.mark.slow
@settings(max_examples=8, deadline=None)
@given(st.sampled_from(["ihc-pan", "coffee-turn"]), st.integers(-8, 8), st.integers(0, 9))
def test_a_delay_is_found(name, delay, seed):
    clip = frames(name)
    noise = np.random.default_rng(seed).normal(0, 6, clip[8:24].shape)
    output = np.clip(0.9 * clip[8:24] + 5 + noise, 0, 255).astype(np.uint8)
    reference = clip[8 - delay : 32 - max(0, delay)]
    assert certain_lag(sketch(output), sketch(reference)) == delay


def test_a_part_of_a_longer_clip_is_found():
    clip = frames("ihc-pan")
    assert certain_lag(sketch(clip[13:18]), sketch(clip)) == 13


def test_it_is_looked_for_where_the_image_lies():
    clip = frames("coffee-turn")
    placement = Placement(x=20.0, y=10.0, drift_x=0.0, drift_y=0.0, scatter=0.0, regions=9, matched=9)
    assert certain_lag(sketch(clip[3:20, 10:90, 20:140]), sketch(clip), placement) == 3


@pytest.mark.parametrize("count", [1, 2, 20])
def test_stillness_tells_nothing(count):
    still = np.repeat(frames("ihc-pan")[:1], count, axis=0)
    noisy = np.clip(still + np.random.default_rng(0).normal(0, 6, still.shape), 0, 255).astype(np.uint8)
    assert certain_lag(sketch(noisy), sketch(still)) is None


def test_a_periodic_motion_tells_nothing():
    clip = np.tile(frames("ihc-pan")[:4], (6, 1, 1, 1))
    assert certain_lag(sketch(clip), sketch(clip)) is None


def noise(*shape):
    return np.random.default_rng(0).integers(0, 256, (*shape, 3), dtype=np.uint8)


@settings(max_examples=20, deadline=None)
@given(st.integers(1, 200))
def test_a_few_evenly_spread_frames_are_kept(count):
    sampled = list(sketch(noise(1, 4, 4).repeat(count, axis=0)).samples)
    assert min(8, count) <= len(sampled) <= 16
    assert sampled[0] == 0 and len({b - a for a, b in itertools.pairwise(sampled)}) <= 1
    assert sampled[-1] + (sampled[1] if len(sampled) > 1 else 1) >= count


def test_thumbnails_are_means_of_green():
    frames = noise(3, 74, 130)
    result = sketch(frames)
    assert result.pitch == (2, 2)
    expected = reduce(frames[..., 1].astype(np.float64), "t (v y) (u x) -> t v u", "mean", y=2, x=2)
    assert np.abs(result.thumbnails - expected).max() <= 0.5


@pytest.mark.parametrize("options", [{"scale": 4}, {"native": (120, 84)}])
def test_the_grid_of_comparison_is_the_enlarged_one(options):
    result = sketch(noise(2, 20, 30), **options)
    width, height = options.get("native", (120, 80))
    assert (result.size.width, result.size.height, result.size.frames) == (width, height, 2)
    assert result.samples[0].luma.shape == (height, width) and result.pitch == (width / 30, height / 20)
    assert np.array_equal(sample_frames(noise(2, 20, 30), {1}, result.size)[1].luma, result.samples[1].luma)


@settings(max_examples=20, deadline=None)
@given(st.integers(-40, 40), st.integers(-40, 40))
def test_cells_are_laid_over_by_their_position_in_pixels(x, y):
    """A slope stays the same slope, wherever it is looked at."""
    columns, rows = np.meshgrid(np.arange(128), np.arange(96))
    slope = np.stack([columns, columns + rows // 2, rows], axis=-1).astype(np.uint8)
    whole, part = sketch([slope]), sketch([slope[:66, :90]])
    placement = Placement(x=float(x), y=float(y), drift_x=0.0, drift_y=0.0, scatter=0.0, regions=0, matched=0)
    recorded = resample_to_output(part, whole, placement, whole.thumbnails.astype(np.float32))[0]
    positions = (columns + x) + (rows + y) / 2
    inside = (columns + x >= 2) & (columns + x < 126) & (rows + y >= 2) & (rows + y < 94)
    expected = np.where(inside, positions, np.nan)[:66, :90]
    assert np.nanmax(np.abs(recorded - expected), initial=0) < 1
    assert np.isfinite(recorded[np.isfinite(expected)]).all()


def noise_frames(count):
    return np.random.default_rng(0).integers(0, 255, (count, 36, 64, 1), dtype=np.uint8).repeat(3, axis=3)


def test_the_search_for_a_lag_needs_no_memory_for_further_frames():
    def peak(count):
        frames = noise_frames(count)
        output, reference = sketch(frames[3:]), sketch(frames)
        tracemalloc.start()
        try:
            assert certain_lag(output, reference) == 3
            return tracemalloc.get_traced_memory()[1]
        finally:
            tracemalloc.stop()

    assert peak(1800) < 1.05 * peak(900)


@pytest.mark.parametrize("block", [1, 7, 20])
@pytest.mark.parametrize(
    ("shown", "expected"),
    [
        (np.arange(25, 50), (25, [(0, 24, 25)], None)),
        (np.delete(np.arange(60), 40), (0, [(0, 39, 0), (40, 58, 1)], None)),
        (np.arange(0, 60, 2), (None, None, 0.5)),
    ],
    ids=["excerpt", "dropped frame", "half the rate"],
)
def test_the_size_of_the_blocks_changes_no_finding(block, shown, expected, monkeypatch):
    clips = sketch(noise_frames(60)[shown] // 2), sketch(noise_frames(60)), HERE
    whole = find_lag(*clips), lag.find_runs(*clips)
    monkeypatch.setattr(lag, "_BLOCK_FRAMES", block)
    found, runs = find_lag(*clips), lag.find_runs(*clips)
    assert (found.error, runs.error) == pytest.approx([result.error for result in whole], rel=1e-3)
    assert lag.find_rate(*clips) == expected[2]
    assert expected[2] or (found.lag, runs.runs) == expected[:2]
