"""The error bounds of samples hold on the stored per-frame scores of real clips."""

from pathlib import Path

import frame_sampling_draws as draws
import numpy as np
import pandas as pd
import pytest

from oasis.benchmark.datasets.blank_frames import draw_frames
from oasis.benchmark.store.aggregate import KnownScores
from oasis.score.sampling_error import ClipSample, sampling_error

pytestmark = pytest.mark.slow
FOLDER = Path(__file__).parents[2] / "reports/studies/sampling"
CASES = [(metric, clips) for metric in ("psnr", "lpips", "niqe", "clipiqa") for clips in (4, 8, 50)]


@pytest.fixture(scope="module")
def scores():
    return draws.read_scores(FOLDER / "scores.csv")


@pytest.mark.parametrize(("metric", "clips"), [*CASES, ("sharpness", 50)])
@pytest.mark.exhaustive
def test_bounds_of_two_frames_cover_the_full_score_as_reported(scores, metric, clips):
    kinds = draws.populations(scores, metric)
    measured = pd.DataFrame([draws.measure_coverage(groups, metric, clips, 2) for groups in kinds.values()])
    assert measured["coverage"].mean() >= 0.93
    assert measured["width"].median() <= 2
    stored = pd.read_csv(FOLDER / "coverage.csv").set_index(["metric", "kind", "clips", "frames", "scored_clips"])
    reported = stored.loc[[(metric, kind, clips, 2, clips) for kind in kinds]]
    np.testing.assert_allclose(measured, reported, rtol=0.006)


@pytest.mark.parametrize("kind", ["networks", "differences"])
@pytest.mark.parametrize("design", [(4, 3, 4), (8, 5, 8), (8, 2, 6), (50, 2, 6)])
@pytest.mark.sampled(4)
def test_bounds_hold_for_odd_sizes_and_unscored_clips(scores, kind, design):
    measured = draws.measure_coverage(draws.populations(scores, "niqe")[kind], "niqe", *design)
    assert measured.coverage >= 0.93
    assert measured.width <= 2


def test_only_a_sample_that_holds_a_ruined_frame_sees_it(scores):
    clips = [clip for clip in draws.by_method(scores, "niqe")["rlfn"] if len(clip) == 100][:4]
    ruined = [np.where(np.arange(100) == 33, 100.0, clips[0]), *clips[1:]]
    is_drawn = (next(draws.sampled_frames(ruined, 2, "niqe")) == 33).any(axis=1)
    _, before = draws.errors_and_bounds(clips, "niqe", 2)
    errors, after = draws.errors_and_bounds(ruined, "niqe", 2)
    assert is_drawn.mean() == pytest.approx(0.02, abs=0.015)
    assert np.array_equal(before != after, is_drawn)
    assert (errors <= after)[is_drawn].all()


@pytest.mark.parametrize("metric", ["psnr", "lpips"])
def test_bounds_hold_for_the_first_six_of_ten_clips(scores, metric):
    assert draws.measure_coverage(draws.populations(scores, metric)["networks"], metric, 10, 2, 6).coverage >= 0.92


@pytest.mark.parametrize(("count", "reported"), [(0, 0.94), (40, 0.92)])
@pytest.mark.exhaustive
def test_blank_frames_leave_an_unbiased_mean_and_the_reported_coverage(scores, count, reported):
    clips = [[60.0] * count + clip.tolist() for clip in draws.by_method(scores, "psnr")["rlfn"]]
    full = np.mean([np.mean(clip) for clip in clips])
    errors, bounds = [], []
    for seed in range(3000):
        values = []
        for number, clip in enumerate(clips):
            draw = draw_frames("psnr@y", len(clip), range(count), size=2, seed=seed, clip=str(number))
            values.append(KnownScores(values=dict(enumerate(clip))).clip_value(draw))
        errors.append(np.mean([value.value for value in values]) - full)
        samples = [ClipSample(value.sample, value.population) for value in values]
        bounds.append(sampling_error(samples, len(clips), "psnr").error)
    assert np.mean(np.abs(errors) <= bounds) == pytest.approx(reported, abs=0.005)
    assert abs(np.mean(errors)) < 3 * np.std(errors) / np.sqrt(len(errors))
