"""Colours are those of the formulas of H.273: of frames of every matrix, range and depth, and of files."""

import dataclasses
import itertools
from fractions import Fraction

import av
import numpy as np
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from made import noise, plain

from oasis.data.video.colour import MATRICES, Colour, frame_to_rgb
from oasis.data.video.reading import read_clip
from oasis.data.video.source import Tags, clip_info, frame_arrays
from oasis.data.video.target import choose_target, write_segment

# K_R and K_B by the code of H.273, table 4.
SHARES = {
    1: (0.2126, 0.0722),
    4: (0.3, 0.11),
    5: (0.299, 0.114),
    6: (0.299, 0.114),
    7: (0.212, 0.087),
    9: (0.2627, 0.0593),
}


def formula(y, cb, cr, code, bits, full):
    """H.273, clause 8.3, from samples to RGB in 0..255, not rounded."""
    scale, half = 2 ** (bits - 8), 2 ** (bits - 1)
    if full:
        luma, blue, red = y / (2**bits - 1), (cb - half) / (2**bits - 1), (cr - half) / (2**bits - 1)
    else:
        luma, blue, red = (y / scale - 16) / 219, (cb - half) / scale / 224, (cr - half) / scale / 224
    k_r, k_b = SHARES[code]
    r, b = luma + 2 * (1 - k_r) * red, luma + 2 * (1 - k_b) * blue
    g = (luma - k_r * r - k_b * b) / (1 - k_r - k_b)
    return np.clip(255 * np.stack([r, g, b], axis=-1), 0, 255)


def frame_of(pixels, planes, code=1, full=False):
    """Return a frame of these samples; of chroma every second one is taken where the format has no more."""
    bits = av.VideoFormat(pixels).components[0].bits
    frame = av.VideoFrame(planes[0].shape[1], planes[0].shape[0], pixels)
    if pixels.startswith("yuv") and "444" not in pixels:
        planes = [planes[0], *(chroma[:: 2 if "420" in pixels else 1, ::2] for chroma in planes[1:])]
    for plane, samples in zip(frame.planes, planes, strict=True):
        row = np.ascontiguousarray(samples.astype(np.uint8 if bits == 8 else ">u2" if pixels.endswith("be") else "<u2"))
        padded = np.zeros((plane.height, plane.line_size), np.uint8)
        padded[:, : row.shape[1] * row.itemsize] = row.view(np.uint8)
        plane.update(padded)
    frame.colorspace, frame.color_range = code, 2 if full else 1
    return frame


def stored(path, frame):
    """Write a frame without loss, with the tags that it has."""
    with av.open(str(path), "w") as container:
        codec, options = ("ffv1", {}) if path.suffix == ".mkv" else ("libx264", {"qp": "0"})
        stream = container.add_stream(codec, rate=25, options=options)
        stream.height, stream.width, stream.pix_fmt = frame.height, frame.width, frame.format.name
        for tag in ("colorspace", "color_range", "color_primaries"):
            setattr(stream.codec_context, tag, getattr(frame, tag))
        frame.pts, frame.time_base = 0, Fraction(1, 25)
        container.mux([*stream.encode(frame), *stream.encode(None)])
    return path


@given(
    st.integers(0, 2**32 - 1),
    st.sampled_from(sorted(SHARES)),
    st.sampled_from([("yuv444p", 8), ("yuv444p10le", 10), ("yuv444p12be", 12), ("yuv444p16le", 16)]),
    st.booleans(),
)
@settings(max_examples=90, deadline=None)
def test_every_matrix_range_and_depth_is_the_formula_rounded(seed, code, pixels, full):
    (name, bits), generator = pixels, np.random.default_rng(seed)
    low, *tops = (0, *(2**bits,) * 3) if full else (16 << bits - 8, *((top << bits - 8) + 1 for top in (235, 240, 240)))
    planes = [generator.integers(low, top, (24, 40)) for top in tops]
    frame, expected = frame_of(name, planes, code, full), formula(*planes, code, bits, full)
    # swscale's fixed point at 8 bits; our own floating point above.
    assert np.abs(frame_to_rgb(frame) - expected).max() <= (0.52 if bits == 8 else 0.5 + 1e-9)
    if bits > 8:
        assert np.abs(frame_to_rgb(frame, 65535) - 257 * expected).max() <= 0.5 + 1e-6


@pytest.mark.parametrize(("pixels", "bits"), [("yuv420p", 8), ("yuv420p10le", 10), ("yuv422p12le", 12), ("p010le", 10)])
@pytest.mark.parametrize("full", [False, True])
def test_chroma_of_lower_resolution_keeps_its_level(pixels, bits, full):
    planes = y, cb, cr = [np.full((16, 16), level * 2 ** (bits - 8) + 1) for level in (120, 90, 160)]
    if pixels == "p010le":
        planes = [y << 6, np.stack([cb[::2, ::2], cr[::2, ::2]], axis=-1).reshape(8, 16) << 6]
    error = frame_to_rgb(frame_of(pixels, planes, 1, full)) - formula(y, cb, cr, 1, bits, full)
    assert np.abs(error).max() <= 0.52


@pytest.mark.parametrize(("pixels", "bits"), [("gray", 8), ("gray10le", 10), ("gray16be", 16)])
@pytest.mark.parametrize("full", [False, True])
def test_grey_keeps_its_range_and_is_rounded(pixels, bits, full):
    levels = np.arange(2**bits)[:: 2 ** (bits - 8) // 4 or 1].reshape(16, -1)
    result = frame_to_rgb(frame_of(pixels, [levels], 1, full)).astype(float)
    neutral = np.full(levels.shape, 2 ** (bits - 1))
    assert np.abs(result - formula(levels, neutral, neutral, 1, bits, full)).max() <= 0.5 + 1e-9


@pytest.mark.parametrize(("pixels", "bits"), [("gbrp", 8), ("gbrp10le", 10), ("gbrp12le", 12), ("gbrp16le", 16)])
def test_every_level_of_rgb_is_rounded_and_comes_back_from_16_bits(pixels, bits):
    green = np.arange(2**bits).reshape(16, -1)
    planes = [green, green[::-1], green.T.reshape(16, -1)]
    expected = np.stack([planes[2], planes[0], planes[1]], axis=-1) / (2**bits - 1)
    assert np.abs(frame_to_rgb(frame_of(pixels, planes)) - 255 * expected).max() < 0.5
    deep = frame_to_rgb(frame_of(pixels, planes), 65535)
    assert np.array_equal(np.rint(deep[..., 1] * ((2**bits - 1) / 65535)), green)
    assert (deep.min(), deep.max()) == (0, 65535)


@pytest.mark.parametrize("pixels", ["yuv420p", "gray", "rgb24", "bgr0"])
def test_8_bits_are_those_of_rgb_stretched(pixels):
    frame = av.VideoFrame.from_ndarray(noise(1, 16, 18)[0], format="rgb24").reformat(format=pixels)
    assert np.array_equal(frame_to_rgb(frame, 65535), frame_to_rgb(frame).astype(np.uint16) * 257)


@pytest.mark.parametrize("pixels", ["xyz12le", "gbrpf32le", "x2rgb10le", "bayer_bggr8"])
def test_other_pixel_formats_are_refused(pixels):
    with pytest.raises(ValueError, match=f"pixel format {pixels}"):
        frame_to_rgb(av.VideoFrame(16, 16, pixels))


@pytest.mark.parametrize("height", [718, 720])
@pytest.mark.parametrize("code", [0, 2, 3])
def test_a_matrix_that_says_nothing_is_decided_by_the_height(height, code):
    planes = [np.full((height, 16), level) for level in (120, 90, 160)]
    result = frame_to_rgb(frame_of("yuv444p", planes, code)) - formula(*planes, 6 if height < 720 else 1, 8, False)
    assert np.abs(result).max() <= 0.52


@pytest.mark.parametrize(
    ("suffix", "pixels", "tag", "range_", "height", "matrix", "full"),
    [
        (".mp4", "yuv420p", 1, 1, 32, 1, False),
        (".mkv", "yuv420p", 1, 1, 32, 1, False),
        (".mp4", "yuv420p", 6, 1, 32, 6, False),
        (".mkv", "yuv420p", 6, 1, 32, 6, False),
        (".mkv", "yuv420p", 5, 2, 32, 6, True),
        (".mkv", "yuv444p", 1, 2, 32, 1, True),
        (".mp4", "yuvj420p", 1, 2, 32, 1, True),
        (".mp4", "yuvj420p", 6, 2, 720, 6, True),
        (".mp4", "yuv420p", 2, 0, 718, 6, False),
        (".mkv", "yuv420p", 2, 0, 718, 6, False),
        (".mp4", "yuv420p", 2, 0, 720, 1, False),
    ],
)
def test_colours_of_files_are_those_of_the_formula(tmp_path, suffix, pixels, tag, range_, height, matrix, full):
    # Flat luma and chroma over wide blocks, so that chroma upsampling plays no part inside them.
    generator = np.random.default_rng(1)
    levels = np.stack([generator.integers(60, 190, 4), *generator.integers(108, 148, (2, 4))])
    planes = np.repeat(np.repeat(levels[:, None, :], 32, axis=2), height, axis=1)
    frame = frame_of(pixels, planes, tag)
    frame.color_range = range_
    path, inner = stored(tmp_path / f"clip{suffix}", frame), np.arange(128).reshape(4, 32)[:, 8:24].ravel()
    result, colour = next(frame_arrays(path)), clip_info(path).colour
    for item in itertools.product((6, 1), (False, True)):
        error = np.abs(result - np.rint(formula(*planes, item[0], 8, item[1])))[:, inner].max()
        assert (error <= 2) == (item == (matrix, full))
    assert (colour.full_range, colour.matrix) == (full, MATRICES[matrix])


@pytest.mark.parametrize("code", [8, 10, 14])
def test_a_file_with_a_matrix_that_is_not_read_is_refused(tmp_path, code):
    path = stored(tmp_path / "clip.mp4", frame_of("yuv420p", np.full((3, 16, 16), 99), code))
    for ask in (clip_info, read_clip, lambda path: list(frame_arrays(path))):
        with pytest.raises(ValueError, match=rf"clip\.mp4: .*matrix {code} .*H\.273"):
            ask(path)


def test_primaries_alone_change_no_pixel(tmp_path):
    frame, result = frame_of("yuv420p", np.full((3, 16, 16), [[[120]], [[90]], [[160]]])), set()
    for code in (1, 2, 9):
        frame.color_primaries = code
        result.add(next(frame_arrays(stored(tmp_path / "clip.mp4", frame))).tobytes())
    assert len(result) == 1


@pytest.mark.parametrize(("pixels", "bits"), [("yuv420p", 8), ("yuv422p", 8), ("yuv420p10le", 10)])
def test_odd_sizes_keep_every_row_and_column(tmp_path, pixels, bits):
    # Planes by hand: with its default flags swscale makes 4:2:0 of 10 bits from RGB of odd width differently from run
    # to run.
    planes = [np.full((17, 33), level * 2 ** (bits - 8)) for level in (120, 90, 160)]
    result = next(frame_arrays(stored(tmp_path / "clip.mkv", frame_of(pixels, planes, 6))))
    assert result.shape == (17, 33, 3)
    assert np.abs(result - formula(*planes, 6, bits, False)).max() <= 0.52


@pytest.mark.parametrize(("bits", "full"), [(8, False), (8, True), (10, False)])
@pytest.mark.parametrize("code", sorted(SHARES))
def test_luma_and_chroma_lead_back_to_rgb(tmp_path, code, bits, full):
    yuv = Colour(pixels="yuv444p", matrix=MATRICES[code], full_range=full)
    info = plain(tmp_path, 33, 35, bits=bits, tags=Tags(code, 2, 2, 2 if full else 1), colour=yuv)
    pixels = noise(1, 33, 35, bits)[0]
    target = choose_target(tmp_path / "o.mp4", info, scale=1, crf=0)
    # Of 10 bits H.264 loses some; FFV1 gets the same samples.
    write_segment(tmp_path / "part", [pixels], target if bits == 8 else dataclasses.replace(target, codec="ffv1"))
    with av.open(str(tmp_path / "part")) as container:
        frame = next(container.decode(video=0))
    kind = np.uint8 if bits == 8 else np.uint16
    samples = [np.frombuffer(memoryview(plane), kind).reshape(33, -1)[:, :35].astype(float) for plane in frame.planes]
    error = np.abs(formula(*samples, code, bits, full) - pixels / (1 if bits == 8 else 257))
    # Each sample is off by half a level; the blue of BT.2020 sees its luma once and its chroma 1.8814 times, green no
    # more.
    assert error.max() <= 0.5 * (255 / 219 + 1.9 * 255 / 224) / 2 ** (bits - 8) + 1e-3
