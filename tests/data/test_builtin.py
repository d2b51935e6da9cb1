import hashlib
import subprocess
import sys

import numpy as np
import pytest
import torch
from hypothesis import given, settings
from hypothesis import strategies as st
from messages import raises_about

from oasis.data import builtin, camera, photos
from oasis.data.degrade import recipes
from oasis.data.degrade.stages import blur_gaussian


@pytest.fixture(scope="module", params=builtin.builtin_clip_names())
def clip(request):
    return builtin.render_clip(request.param, frames=9)


def warped_back(following, flow):
    """The next frame, sampled where the flow says that the points of this frame went."""
    y, x = np.mgrid[: flow.shape[0], : flow.shape[1]].astype(np.float64)
    return photos.interpolate_bicubic(following.transpose(2, 0, 1), x + flow[..., 0], y + flow[..., 1]).transpose(
        1, 2, 0
    )


def test_a_third_is_held_out_and_shares_no_photograph():
    train, test = ([builtin.CLIPS[name] for name in builtin.builtin_clip_names(split)] for split in ("train", "test"))
    assert len(builtin.CLIPS) == 12
    assert len(test) * 3 == len(builtin.CLIPS) == len(train) + len(test)
    assert not {photo for spec in train for photo in spec.photos} & {photo for spec in test for photo in spec.photos}
    assert {photo for spec in builtin.CLIPS.values() for photo in spec.photos} == set(photos.PHOTOS)
    assert len({spec.seed for spec in builtin.CLIPS.values()}) == len(builtin.CLIPS)


@pytest.mark.slow
@pytest.mark.sampled(4)
def test_flow_brings_the_next_frame_back_to_a_fraction_of_a_pixel(clip):
    # Blurred a little: what lies near the Nyquist frequency (the trees of `china`) no warping can bring back.
    blurred = {t: blur_gaussian(clip.hr[t].astype(np.float32), 1.0).astype(np.float64) for t in (2, 3, 6, 7)}

    def errors(t, back):
        """Grey levels between a frame and its successor warped back, at the visible points."""
        return np.abs(back - blurred[t]).mean(axis=-1)[~clip.occluded[t]]

    by_flow = {t: errors(t, warped_back(blurred[t + 1], clip.flow[t])) for t in (2, 6)}
    error = np.concatenate(list(by_flow.values()))
    assert np.median(error) < 0.5
    assert np.quantile(error, 0.95) < 3
    assert error.mean() < 0.12 * np.concatenate([errors(t, blurred[t + 1]) for t in by_flow]).mean()
    for shift in ((0.15, 0), (-0.15, 0), (0, 0.15), (0, -0.15)):
        assert 1.3 * by_flow[2].mean() < errors(2, warped_back(blurred[3], clip.flow[2] + np.float32(shift))).mean()


@pytest.mark.slow
def test_speeds_are_those_of_real_footage(clip):
    speed = np.linalg.norm(clip.flow, axis=-1)[~clip.occluded]
    assert 0.3 < np.median(speed) < 4
    assert np.quantile(speed, 0.99) < 8


def test_cuts_hide_everything_and_nothing_else_does(clip):
    assert clip.cut == ([4] if builtin.CLIPS[clip.name].motion == "cut" else [])
    hidden = clip.occluded.reshape(8, -1).mean(axis=1)
    assert all(hidden[t - 1] == 1 for t in clip.cut)
    assert all(hidden[t] < 0.1 for t in range(8) if t + 1 not in clip.cut)


def test_visible_points_stay_in_the_frame(clip):
    y, x = np.mgrid[:192, :320].astype(np.float64)
    to_x, to_y = x + clip.flow[..., 0], y + clip.flow[..., 1]
    outside = (to_x < -1e-3) | (to_x > 319.001) | (to_y < -1e-3) | (to_y > 191.001)
    assert not (outside & ~clip.occluded).any()


def test_a_moving_object_covers_what_lies_before_it():
    clip = builtin.render_clip("page-over-brick", frames=5)
    y, x = np.mgrid[:192, :320].astype(np.float64)
    to_x, to_y = x + clip.flow[..., 0], y + clip.flow[..., 1]
    inside = (to_x > 1) & (to_x < 318) & (to_y > 1) & (to_y < 190)
    assert (clip.occluded & inside).sum(axis=(1, 2)).min() > 20


def test_lq_is_the_recipe_applied(clip):
    seed = builtin.CLIPS[clip.name].seed
    np.testing.assert_array_equal(clip.lq, np.stack(list(recipes.apply_recipe(clip.recipe, clip.hr, seed))))


@pytest.mark.slow
def test_two_processes_with_different_threads_give_the_same_bytes():
    script = """
import hashlib
from oasis.data import builtin
for name in ("motorcycle-parallax", "chelsea-over-flower"):
    clip = builtin.render_clip(name, frames=2)
    print(hashlib.sha256(b"".join(part.tobytes() for part in clip[1:5])).hexdigest())
"""
    environment = {"OMP_NUM_THREADS": str(torch.get_num_threads() + 2), "PYTHONPATH": ":".join(sys.path)}
    other = subprocess.run([sys.executable, "-c", script], env=environment, capture_output=True, text=True, check=True)
    here = [builtin.render_clip(name, frames=2) for name in ("motorcycle-parallax", "chelsea-over-flower")]
    digests = [hashlib.sha256(b"".join(part.tobytes() for part in clip[1:5])).hexdigest() for clip in here]
    assert other.stdout.split() == digests


def test_another_seed_moves_the_same_photograph_differently():
    first, second = (builtin.render_clip("china-pan", frames=2, seed=seed) for seed in (100, 101))
    assert not np.array_equal(first.hr, second.hr)
    assert first.recipe != second.recipe


def test_the_global_generator_is_left_alone():
    before = np.random.get_state()[1].copy()
    builtin.render_clip("ihc-pan", frames=1)
    np.testing.assert_array_equal(np.random.get_state()[1], before)


@pytest.mark.parametrize("name", ["rocket-hubble-cut", "page-over-brick", "motorcycle-parallax", "flower-turn"])
@pytest.mark.parametrize(("frames", "height", "width"), [(1, 64, 64), (2, 16, 64), (5, 96, 32)])
def test_any_size_is_rendered(name, frames, height, width):
    clip = builtin.render_clip(name, frames=frames, height=height, width=width, seed=5)
    assert (clip.hr.shape, clip.hr.dtype) == ((frames, height, width, 3), np.uint8)
    assert (clip.lq.shape, clip.lq.dtype) == ((frames, height // 4, width // 4, 3), np.uint8)
    assert (clip.flow.shape, clip.flow.dtype) == ((frames - 1, height, width, 2), np.float32)
    assert (clip.occluded.shape, clip.occluded.dtype) == ((frames - 1, height, width), np.bool_)
    assert np.isfinite(clip.flow).all()


def test_bad_names_and_sizes_are_refused():
    with raises_about("'nope' astronaut-zoom"):
        builtin.render_clip("nope")
    with pytest.raises(ValueError, match="multiples of 4"):
        builtin.render_clip("ihc-pan", height=190)


@settings(max_examples=60, deadline=None)
@given(
    seed=st.integers(0, 2**32),
    motion=st.sampled_from(["slide", "pan", "zoom", "turn"]),
    photo=st.tuples(st.integers(280, 1500), st.integers(360, 1500)),
    frames=st.integers(1, 80),
)
def test_no_path_leaves_the_photograph(seed, motion, photo, frames):
    path = camera.draw_camera_path(np.random.default_rng(seed), motion, photo, (192, 320), frames)
    corners = np.array([-159.5, 159.5, -159.5, 159.5]), np.array([-95.5, -95.5, 95.5, 95.5])
    positions = np.array([path.to_photo(t, *corners) for t in range(frames)])
    x, y = positions[:, 0], positions[:, 1]
    assert x.min() >= 0 and x.max() <= photo[1] - 1
    assert y.min() >= 0 and y.max() <= photo[0] - 1
    back = [path.to_frame(t, x[t], y[t]) for t in range(frames)]
    np.testing.assert_allclose(back, [corners] * frames, atol=1e-9)


def nearest(row, viewpoint, x):
    """Every piece of the row tried; of the solutions of u - viewpoint * d(u) = x the one with the largest d."""
    result = []
    for left in range(len(row) - 1):
        start, stop = (u - viewpoint * row[u] for u in (left, left + 1))
        if start != stop and 0 <= (x - start) / (stop - start) <= 1:
            share = (x - start) / (stop - start)
            result.append((row[left] + share * (row[left + 1] - row[left]), left + share))
    return max(result)[1] if result else float(np.clip(x, 0, len(row) - 1))


@settings(max_examples=50, deadline=None)
@given(seed=st.integers(0, 2**32), viewpoint=st.just(0.0) | st.floats(-0.6, 0.6))
def test_front_is_the_nearest_of_all_solutions(seed, viewpoint):
    generator = np.random.default_rng(seed)
    rows = np.cumsum(generator.normal(0, 2, (2, 24)), axis=1)
    x = generator.uniform(-2, 25, (2, 30))
    result = photos.find_visible_position(rows, viewpoint, x)
    expected = [[nearest(row, viewpoint, position) for position in line] for row, line in zip(rows, x, strict=True)]
    np.testing.assert_allclose(result, expected, atol=1e-9)


def test_depth_has_no_gaps():
    field = photos.motorcycle_disparity(2.0, (250, 370))
    assert field.shape == (250, 370)
    assert np.isfinite(field).all()
    assert -15 < field.min() < -2 < 2 < field.max() < 30
