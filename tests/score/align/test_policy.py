import functools

import numpy as np
import pytest
from hypothesis import given
from hypothesis import strategies as st

from oasis.score.align.policy import NONE, ClipSize, Crop, Frames, Matrix, Policy, Resize, Shift, parse_policy

sides = st.integers(1, 40)
optional = st.none() | sides
crops = st.builds(Crop, left=st.integers(0, 20), top=st.integers(0, 20), width=optional, height=optional)
shifts = st.builds(Shift, x=st.integers(-9, 9), y=st.integers(-9, 9))
numbers = st.builds(Frames, start=st.integers(-9, 9), count=optional)
matrices = st.builds(Matrix, output=st.sampled_from((None, 601, 709)), reference=st.sampled_from((None, 2020)))
policies = st.builds(
    Policy,
    resize=st.none() | st.just(Resize()) | st.builds(Resize, width=sides, height=sides),
    crop=st.none() | crops,
    shift=st.none() | shifts,
    frames=st.none() | numbers,
    matrix=matrices,
    common=st.booleans(),
    as_is=st.booleans(),
) | st.builds(Policy, matrix=matrices, unregistered=st.just(True))
sizes = st.builds(ClipSize, frames=st.integers(1, 12), height=st.integers(4, 30), width=st.integers(4, 30))


def plane(height, width):
    """Pixels that say where they are: column, row, 0."""
    columns, rows = np.meshgrid(np.arange(width), np.arange(height))
    return np.stack([columns, rows, np.zeros_like(rows)], axis=-1).astype(np.uint8)


@given(policies)
def test_what_is_written_is_read_again(policy):
    assert parse_policy(str(policy)) == policy


def test_the_text_is_canonical():
    assert str(NONE) == "none" and parse_policy("none") == NONE
    assert str(parse_policy("as-is; crop:height=720 , left=4")) == "crop:left=4,top=0,height=720;as-is"


@pytest.mark.parametrize(
    "text",
    [
        "",
        "centre",
        "crop",
        "crop:",
        "crop:left",
        "crop:left=",
        "crop:left=1.5",
        "crop:left=-1",
        "crop:width=0",
        "crop:left=1,left=2",
        "crop:x=1",
        "shift:left=1",
        "frames:count=0",
        "resize:width=10",
        "matrix:output=602",
        "matrix:reference=bt709",
        "as-is:1",
        "as-is;as-is",
        "crop:left=1;crop:top=1",
        "unregistered;as-is",
        "unregistered;crop:left=1",
        "unregistered;common",
        "none;as-is",
    ],
)
def test_nonsense_is_rejected(text):
    with pytest.raises(ValueError, match=r"^--align .*(parse|must|choose|only|needs|twice)"):
        parse_policy(text)


@given(policies, sizes, sizes)
def test_what_is_compared_is_what_both_show(policy, output, reference):
    """The specification: try every pixel and every frame."""
    try:
        fit = policy.fit(output, reference)
    except ValueError:
        return
    assert not policy.unregistered or fit.reference_region is None
    if fit.reference_region is None:
        return
    expected = (
        (policy.resize.height or reference.height, policy.resize.width or reference.width) if policy.resize else None
    )
    height, width = expected or (output.height, output.width)
    crop = policy.crop or Crop(width=reference.width, height=reference.height)
    shift = policy.shift or Shift()
    columns, rows = crop.width or width, crop.height or height
    pairs = {
        (i, j): (crop.left + i + shift.x, crop.top + j + shift.y)
        for i in range(width)
        for j in range(height)
        if 0 <= i + shift.x < columns and 0 <= j + shift.y < rows
    }
    output_part, reference_part = (
        plane(height, width)[fit.output_region],
        plane(reference.height, reference.width)[fit.reference_region],
    )
    assert reference_part.shape == (fit.height, fit.width, 3)
    result = dict(
        zip(
            map(tuple, output_part[..., :2].reshape(-1, 2)),
            map(tuple, reference_part[..., :2].reshape(-1, 2)),
            strict=True,
        )
    )
    assert result == pairs
    start = policy.frames.start if policy.frames else 0
    assert [j - i for i, j in zip(fit.output_frames, fit.reference_frames, strict=True)] == [start] * len(
        fit.output_frames
    )
    assert fit.output_frames and fit.output_frames[-1] < output.frames and fit.reference_frames[-1] < reference.frames
    assert (
        fit.output_frames[0] >= 0
        and fit.reference_frames[0] >= 0
        and 0 in (fit.output_frames[0], fit.reference_frames[0])
    )


@given(st.builds(Policy, crop=crops), sizes, sizes)
def test_a_crop_fits_if_it_is_inside_and_of_the_outputs_size(policy, output, reference):
    crop = policy.crop
    width, height = crop.width or output.width, crop.height or output.height
    inside = crop.left + width <= reference.width and crop.top + height <= reference.height
    expected = inside and (width, height) == (output.width, output.height) and output.frames == reference.frames
    try:
        policy.fit(output, reference)
    except ValueError:
        assert not expected
    else:
        assert expected


@given(sizes)
def test_equal_sizes_need_no_policy_and_pass_untouched(size):
    fit, frame = NONE.fit(size, size), plane(size.height, size.width)
    assert (fit.height, fit.width, len(fit.output_frames)) == (size.height, size.width, size.frames)
    assert np.array_equal(frame[fit.output_region], frame) and np.array_equal(frame[fit.reference_region], frame)


def test_unregistered_takes_the_whole_output_and_no_reference():
    fit = Policy(unregistered=True).fit(ClipSize(frames=3, height=4, width=5), ClipSize(frames=9, height=8, width=7))
    assert fit.reference_region is None and len(fit.output_frames) == 3
    assert np.array_equal(plane(4, 5)[fit.output_region], plane(4, 5))


def test_a_resize_is_of_the_output_only():
    fit = parse_policy("resize:width=8,height=6").fit(
        ClipSize(frames=1, height=12, width=16), ClipSize(frames=1, height=6, width=8)
    )
    assert fit.resize == ClipSize(frames=1, height=6, width=8)
    assert fit.output_region == fit.reference_region == (slice(0, 6), slice(0, 8))


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("none", "20x10.*30x10"),
        ("crop:left=11", "column 31.*row 10.*30x10"),
        ("crop:width=25", "20x10.*30x10.*25x10"),
        ("resize:width=31,height=10", "20x10.*31x10.*30x10"),
        ("shift:x=30", "nothing overlaps"),
        ("crop:left=0", "5 frames.* 6"),
        ("crop:left=0;frames:start=2", "0 to 4 of 5.*2 to 6 of 6"),
        ("crop:left=0;frames:start=-5", "output frames 5 to 4 of 5"),
    ],
)
def test_errors_name_the_sizes(text, message):
    with pytest.raises(ValueError, match=message):
        parse_policy(text).fit(ClipSize(frames=5, height=10, width=20), ClipSize(frames=6, height=10, width=30))


@given(st.lists(st.tuples(crops, numbers), min_size=2, max_size=3), sizes)
def test_what_several_outputs_show_is_what_each_of_them_shows(parts, reference):
    """The specification: every pixel and frame of the reference that all compare, and those of the output."""
    fits = []
    for crop, frames in parts:
        output = ClipSize(frames=frames.count or 3, height=crop.height or 5, width=crop.width or 5)
        try:
            fits.append(Policy(crop=crop, frames=frames).fit(output, reference))
        except ValueError:
            return
    reference_part = [
        set(map(tuple, plane(reference.height, reference.width)[fit.reference_region][..., :2].reshape(-1, 2)))
        for fit in fits
    ]
    common, moments = set.intersection(*reference_part), set.intersection(*(set(fit.reference_frames) for fit in fits))
    try:
        shared = functools.reduce(lambda one, two: one.within(two), fits)
    except ValueError as error:
        assert "share no region" in str(error) and not (common and moments)
        return
    assert (
        set(map(tuple, plane(reference.height, reference.width)[shared.reference_region][..., :2].reshape(-1, 2)))
        == common
    )
    assert set(shared.reference_frames) == moments
    assert (
        shared.output_frames.start - shared.reference_frames.start
        == fits[0].output_frames.start - fits[0].reference_frames.start
    )
    moved = [
        output_part.start - reference_part.start
        for output_part, reference_part in zip(shared.output_region, shared.reference_region, strict=True)
    ]
    assert moved == [
        output_part.start - reference_part.start
        for output_part, reference_part in zip(fits[0].output_region, fits[0].reference_region, strict=True)
    ]
