import math

import numpy as np
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from messages import raises_about

from oasis.score.metrics import boundary
from oasis.score.metrics.meter import Unavailable, measure_clip
from oasis.score.registry import LISTED_BOUNDARIES, boundary_sizes, find_boundary, metrics_of_family


def measured(names, outputs, references=None, cuts=()):
    results = measure_clip(boundary.make, names, outputs, references, cuts=tuple(cuts))
    return {name: result.value for name, result in results.items()}


def clips(frames, *, height=24, width=32, noise=4, seed=0):
    rng = np.random.default_rng(seed)
    reference = rng.integers(60, 190, (frames, height, width, 3))
    return reference + rng.integers(-noise, noise + 1, reference.shape), reference


def both(output, reference):
    return output.astype(np.uint8), reference.astype(np.uint8)


@given(st.integers(2, 6), st.integers(0, 9))
@settings(max_examples=15)
def test_without_boundaries_all_ratios_are_near_one(chunk, seed):
    output, reference = both(*clips(20, seed=seed))
    result = measured([f"boundary@chunk-{chunk}", "boundary@tile-8x16", "boundary@cut"], output, reference, cuts=[9])
    assert list(result.values()) == pytest.approx([1, 1, 1], abs=0.05)


@given(st.integers(2, 6), st.integers(1, 20), st.integers(2, 40))
def test_a_jump_between_chunks_has_its_known_size(chunk, inside, jump):
    frames = 4 * chunk + 1
    level = 100 + jump * (np.arange(frames) // chunk % 2) + inside * (np.arange(frames) % chunk % 2)
    output = np.broadcast_to(level[:, None, None, None], (frames, 6, 8, 3)).astype(np.uint8)
    reference = np.full_like(output, 77)
    steps = np.abs(np.diff(level))
    at_boundary = np.arange(1, frames) % chunk == 0
    result = measured([f"boundary@chunk-{chunk}"], output, reference)
    assert result[f"boundary@chunk-{chunk}"] == pytest.approx(steps[at_boundary].mean() / steps[~at_boundary].mean())
    wrong = measured([f"boundary@chunk-{frames - 1}"], output, reference)
    assert wrong[f"boundary@chunk-{frames - 1}"] == pytest.approx(steps[-1] / steps[:-1].mean())


def test_a_jump_stands_out_by_as_much_as_it_is():
    output, reference = clips(33, noise=3)
    plain = measured(["boundary@chunk-8"], *both(output, reference))["boundary@chunk-8"]
    output[8:] += 10
    output[16:] -= 10
    output[24:] += 10
    output[32:] -= 10
    result = measured(["boundary@chunk-8", "boundary@chunk-5"], *both(output, reference))
    step = np.abs(np.subtract.outer(np.arange(-3, 4), np.arange(-3, 4)))
    jump = np.abs(10 + np.subtract.outer(np.arange(-3, 4), np.arange(-3, 4)))
    assert plain == pytest.approx(1, abs=0.05)
    assert result["boundary@chunk-8"] == pytest.approx(jump.mean() / step.mean(), rel=0.03)
    assert result["boundary@chunk-5"] < 1


def test_motion_of_the_reference_is_no_error():
    reference = np.random.default_rng(0).integers(0, 256, (9, 6, 8, 3)).astype(np.uint8)
    assert measured(["boundary@chunk-4", "boundary@tile-4x4"], reference, reference) == {
        "boundary@chunk-4": 1,
        "boundary@tile-4x4": 1,
    }
    output = reference // 2
    output[4:] += 100
    reference = reference // 2
    assert measured(["boundary@chunk-4"], output, reference)["boundary@chunk-4"] == math.inf


def test_cuts_count_beside_themselves_and_never_across():
    errors = np.array([0, 1, 3, 4, 90, 94, 95, 97, 200, 205, 206])  # changes 1 2 1 | 86 | 4 1 2 | 103 | 5 1
    output = np.broadcast_to(errors[:, None, None, None], (11, 4, 4, 3)).astype(np.uint8)
    result = measured(["boundary@cut", "boundary@chunk-3"], output, np.zeros_like(output), cuts=[4, 8])
    assert result["boundary@cut"] == pytest.approx(np.mean([1, 4, 2, 5]) / np.mean([1, 2, 1, 1]))
    assert result["boundary@chunk-3"] == pytest.approx(np.mean([1, 1, 5]) / np.mean([1, 2, 4, 2, 1]))
    with pytest.raises(Unavailable, match=r"boundary@chunk-4: none of its 10 pairs .* scene cuts: 4, 8"):
        measured(["boundary@chunk-4"], output, output, cuts=[4, 8])


def stairs(length, size, step):
    levels = [0]
    for position in range(1, length):
        by = step if position % size == 0 else 1
        levels.append(levels[-1] + (by if levels[-1] + by <= 60 else -by))
    return np.array(levels)


@given(st.integers(2, 9), st.integers(2, 9), st.integers(1, 30))
def test_seams_have_their_known_size(height, width, step):
    level = stairs(20, height, step)[:, None] + stairs(24, width, step)
    output = np.broadcast_to(level[None, :, :, None], (2, 20, 24, 3)).astype(np.uint8)
    name = f"boundary@tile-{height}x{width}"
    assert measured([name], output, np.zeros_like(output))[name] == pytest.approx(step)


def test_a_seam_in_one_direction_is_enough():
    output, reference = clips(2, noise=4)
    output[:, :, 16:] += 12
    one, other = (
        measured([name], *both(output, reference))[name] for name in ("boundary@tile-99x16", "boundary@tile-12x99")
    )
    assert one > 3 and other == pytest.approx(1, abs=0.1)


def test_clips_of_nothing_but_boundaries_are_unavailable():
    output, reference = both(*clips(3))
    with raises_about("boundary@cut all 2 boundaries", Unavailable):
        measured(["boundary@cut"], output, reference, cuts=[1])


@given(st.integers(2, 999), st.integers(2, 999))
def test_names_hold_their_sizes(first, second):
    chunk, tile = f"boundary@chunk-{first}", f"boundary@tile-{first}x{second}"
    assert (boundary_sizes(chunk), boundary_sizes(tile)) == ((first,), (first, second))
    for name in (chunk, tile):
        result = find_boundary(name)
        assert (result.name, result.better, result.needs) == (name, "one", "reference")
        assert str(first) in result.what


@pytest.mark.parametrize(
    "name",
    [
        "boundary@chunk-1",
        "boundary@chunk-08",
        "boundary@chunk-",
        "boundary@tile-8x1",
        "boundary@tile-8",
        "psnr@rgb",
        "boundary@cut-2",
    ],
)
def test_other_names_are_none(name):
    assert find_boundary(name) is None


def test_the_examples_find_themselves():
    assert tuple(map(find_boundary, LISTED_BOUNDARIES)) == metrics_of_family("boundary")
    assert "boundary@cut" in LISTED_BOUNDARIES
