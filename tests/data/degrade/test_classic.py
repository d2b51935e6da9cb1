import numpy as np
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from messages import raises_about

from oasis.data import cards
from oasis.data.clips import HashingFrames
from oasis.data.degrade import stages
from oasis.data.degrade.recipes import FIXED
from oasis.data.video.source import frame_arrays

CENTRES = {"bi-double": 1.5, "bi-uint8": 1.5, "bd-mmagic": 1.5, "bd-pfnl": 0.0}
SHRINK = {name: FIXED[name] for name in CENTRES}
# Of the official BIx4 frames of Vid4 (nutcliu2507/RDLNET 854f1d0, data/BIx4), clip by clip as `hashes.content` takes
# them.
OFFICIAL_VID4 = {
    "calendar": "c99756b37e0ee44351cbd133679039548a87b2082ea5f927762e1c621a229447",
    "city": "c38d9aef000d50c7d69cd9fcd3cc65282d9f83f41f743de2a18c85a28167ecee",
    "foliage": "c29b3ca938f307e67d6ce70b75613bb1a0aecb10320f10789c671ed35f09b423",
    "walk": "761b4a9f1d369b72aca8c3b65a138f4ab81d60dc0790c6ed85358c0c9a063d3f",
}


def noise(*shape, seed=0):
    return np.random.default_rng(seed).integers(0, 256, shape, dtype=np.uint8)


def cubic(x):
    x = abs(x)
    if x <= 1:
        return 1.5 * x**3 - 2.5 * x**2 + 1
    return -0.5 * x**3 + 2.5 * x**2 - 4 * x + 2 if x <= 2 else 0.0


def contributions(length, scale):
    """MATLAB's imresize, one side, as a matrix: positions counted from 1, mirrored beyond the border."""
    matrix = np.zeros((length // scale, length))
    mirrored = [*range(length), *reversed(range(length))]
    for out in range(length // scale):
        u = (out + 1) * scale + 0.5 * (1 - scale)
        left = int(np.floor(u - 4 * scale / 2))
        positions = range(left, left + 4 * scale + 2)
        weights = np.array([cubic((u - position) / scale) / scale for position in positions])
        for position, weight in zip(positions, weights / weights.sum(), strict=True):
            matrix[out, mirrored[(position - 1) % (2 * length)]] += weight
    return matrix


def imresize(frame, scale, *, rounds_between):
    """Rows first, as MATLAB takes the sides of equal scale in their order."""
    rows = np.einsum("yY,Yxc->yxc", contributions(frame.shape[0], scale), frame.astype(np.float64))
    if rounds_between:
        rows = np.floor(rows.clip(0, 255) + 0.5)
    both = np.einsum("xX,yXc->yxc", contributions(frame.shape[1], scale), rows)
    return np.floor(both.clip(0, 255) + 0.5)


SIDES = {
    "seed": st.integers(0, 2**32),
    "scale": st.sampled_from([1, 2, 3, 4]),
    "rows": st.integers(1, 9),
    "columns": st.integers(1, 9),
}


@settings(max_examples=20, deadline=None)
@given(precision=st.sampled_from(["double", "uint8"]), **SIDES)
def test_bi_is_matlabs_imresize(precision, seed, scale, rows, columns):
    # Equal, not close: weights are multiples of a power of two, which floats add exactly, or of 1/81, which no half is.
    clip = noise(2, rows * scale, columns * scale, 3, seed=seed)
    result = stages.downscale_bicubic(clip, precision, scale)
    assert (result.shape, result.dtype) == ((2, rows, columns, 3), np.uint8)
    for small, frame in zip(result, clip, strict=True):
        np.testing.assert_array_equal(small, imresize(frame, scale, rounds_between=precision == "uint8"))


@pytest.mark.slow
@pytest.mark.parametrize("clip", OFFICIAL_VID4)
@pytest.mark.sampled(4)
def test_bi_of_double_images_is_the_official_input_of_vid4(shared, clip):
    gt = shared(f"data/testsets/vid4/{clip}.mkv")
    lq = HashingFrames(FIXED[cards.load("vid4").recipes["bi"]](frame) for frame in frame_arrays(gt))
    assert len(list(lq)) == cards.load("vid4").clips.lengths(clip)[0]
    assert lq.content().sha256 == OFFICIAL_VID4[clip]


def blurred_samples(frame, size, border, start):
    """The whole Gaussian in two dimensions at every place; only then every fourth is kept."""
    offsets = np.arange(size) - (size - 1) / 2
    window = np.exp(-(offsets[:, None] ** 2 + offsets[None] ** 2) / (2 * 1.6**2))
    window /= window.sum()
    before = (size - 1) // 2  # of an even kernel, imfilter's origin is the pixel left of its middle
    padded = np.pad(frame.astype(np.float64), ((before, size // 2), (before, size // 2), (0, 0)), mode=border)
    views = np.lib.stride_tricks.sliding_window_view(padded, (size, size), axis=(0, 1))
    return np.einsum("yxckl,kl->yxc", views, window)[start::4, start::4]


@pytest.mark.parametrize(("phase", "size", "border", "start"), [("mmagic", 12, "edge", 1), ("pfnl", 13, "reflect", 0)])
def test_bd_is_a_gaussian_and_every_fourth_pixel(phase, size, border, start):
    clip = noise(2, 24, 32, 3)
    result = stages.blur_and_decimate(clip, phase)
    assert (result.shape, result.dtype) == ((2, 6, 8, 3), np.uint8)
    for small, frame in zip(result, clip, strict=True):
        assert np.abs(small - blurred_samples(frame, size, border, start)).max() < 0.5 + 1e-9


@pytest.mark.parametrize("name", SHRINK)
def test_samples_of_a_ramp_lie_at_the_stated_centres(name):
    ramp = np.broadcast_to(2 * np.arange(128, dtype=np.uint8)[None, :, None], (128, 128, 3))
    expected = 2 * (4 * np.arange(32) + CENTRES[name])
    for clip in (ramp, ramp.transpose(1, 0, 2)):
        small = SHRINK[name](np.ascontiguousarray(clip))
        line = small[16, :, 0] if clip is ramp else small[:, 16, 0]
        np.testing.assert_array_equal(line[3:-3], expected[3:-3])


@pytest.mark.parametrize("name", SHRINK)
def test_a_side_that_is_no_multiple_is_refused_with_what_to_do(name):
    with raises_about("14x16 4 crop"):
        SHRINK[name](noise(1, 16, 14, 3))
