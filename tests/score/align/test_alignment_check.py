import itertools
from functools import cache

import numpy as np
import pytest
import torch
from hypothesis import given, settings
from hypothesis import strategies as st
from messages import raises_about
from PIL import Image

from oasis import networks
from oasis.data import builtin
from oasis.data.video.source import frame_arrays
from oasis.score.align import check, inspection
from oasis.score.align.policy import NONE, parse_policy
from oasis.score.align.sketches import SketchingFrames

cv2 = pytest.importorskip("cv2", exc_type=ImportError)


@cache
def clip():
    return builtin.render_clip("coffee-turn", frames=20, height=192, width=320, degraded=False)


def inspect(output, reference, *, degraded=False, **grid):
    first, second = SketchingFrames(output).sketch(), SketchingFrames(reference, **grid).sketch()
    return inspection.measure_alignment(first, second, lambda: iter(reference), degraded=degraded)


def is_advised(result, policy):
    """Whether the advice compares what `policy` does, after checking that it is accepted and nothing else was."""
    with pytest.raises(check.Mismatch) as error:
        check.check_alignment(result, NONE)
    advised = check.suggest_policy(result)
    assert str(error.value).replace("'", "").endswith(f": --align {advised}")
    accepted, expected = check.check_alignment(result, advised), parse_policy(policy)
    sizes = result.output, result.reference
    return accepted.fit(*sizes) == expected.fit(*sizes) and accepted.as_is == expected.as_is


def enlarged(frames, scale=4):
    return [cv2.resize(frame, None, fx=scale, fy=scale, interpolation=cv2.INTER_CUBIC) for frame in frames]


@pytest.mark.slow
@pytest.mark.parametrize("name", ["coffee-turn", "page-over-brick"])
def test_equal_grids_pass_even_if_degraded(name):
    rendered = builtin.render_clip(name, frames=5, height=192, width=320)
    for output in (rendered.hr, enlarged(rendered.lq)):
        check.check_alignment(inspect(output, rendered.hr), NONE)
        check.check_alignment(inspect(output, rendered.lq, degraded=True, scale=4), NONE)


@pytest.mark.slow
@settings(max_examples=4, deadline=None)
@given(st.integers(0, 40), st.integers(0, 24), st.integers(-5, 5), st.integers(-4, 4))
def test_crop_and_shift_are_found_and_nothing_else_is_accepted(left, top, x, y):
    reference = clip().hr[:5]
    cropped = inspect(reference[:, top : top + 168, left : left + 280], reference)
    assert is_advised(cropped, f"crop:left={left},top={top},width=280,height=168")
    with pytest.raises(check.Mismatch, match=r"not resolved.*--align crop"):
        check.check_alignment(cropped, parse_policy(f"crop:left={(left + 20) % 41},top={top}"))
    check.check_alignment(cropped, parse_policy(f"crop:left={(left + 20) % 41},top={top};as-is"))
    if x or y:
        shifted = inspect(np.roll(reference, (-y, -x), (1, 2)), reference)
        assert is_advised(shifted, f"shift:x={x},y={y}")
        with pytest.raises(check.Mismatch):
            check.check_alignment(shifted, parse_policy(f"shift:x={x + 1},y={y}"))


@pytest.mark.slow
@pytest.mark.parametrize(("width", "height"), [(324, 192), (320, 184), (160, 96), (480, 288)])
def test_a_resize_is_distinguished_from_a_crop(width, height):
    output = [cv2.resize(frame, (width, height), interpolation=cv2.INTER_AREA) for frame in clip().hr[:5]]
    result = inspect(output, clip().hr[:5])
    assert is_advised(result, "resize")
    check.check_alignment(result, parse_policy("resize:width=320,height=192"))
    with pytest.raises(check.Mismatch):
        check.check_alignment(result, parse_policy("shift:x=0,y=0;frames:start=0,count=5"))


@pytest.mark.slow
@pytest.mark.parametrize("shift", [0.5, 0.3])
def test_a_sub_pixel_shift_is_rejected_unless_accepted(shift):
    matrix = np.array([[1, 0, shift], [0, 1, 0]])
    flags = cv2.INTER_CUBIC | cv2.WARP_INVERSE_MAP
    output = [
        cv2.warpAffine(frame, matrix, (320, 192), flags=flags, borderMode=cv2.BORDER_REFLECT) for frame in clip().hr[:5]
    ]
    result = inspect(output, clip().hr[:5])
    assert is_advised(result, "as-is") and str(check.suggest_policy(result)) == "as-is"


def test_the_drift_of_align_corners_is_rejected_unless_accepted():
    small = [cv2.resize(frame, (80, 48), interpolation=cv2.INTER_AREA) for frame in clip().hr[:5]]
    matrix = np.array([[79 / 319, 0, 0], [0, 47 / 191, 0]])
    flags = cv2.INTER_CUBIC | cv2.WARP_INVERSE_MAP
    output = [
        cv2.warpAffine(frame, matrix, (320, 192), flags=flags, borderMode=cv2.BORDER_REPLICATE) for frame in small
    ]
    result = inspect(output, clip().hr[:5])
    assert abs(result.placement.drift_x + 1.5) < 0.3 and abs(result.placement.drift_y + 1.5) < 0.3
    assert is_advised(result, "as-is")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("output_frames", "reference_frames", "x", "policy"),
    [
        (np.s_[3:20], np.s_[0:17], 0, "frames:start=3,count=14"),
        (np.s_[0:17], np.s_[3:20], 0, "frames:start=-3,count=14"),
        (np.s_[0:17], np.s_[0:20], 0, "frames:start=0,count=17"),
        (np.s_[0:20], np.s_[0:16], 0, "frames:start=0,count=16"),
        (np.s_[5:12], np.s_[0:20], 0, "frames:start=5,count=7"),
        (np.s_[2:18, 6:182, 10:310], np.s_[:], 10, "crop:left=10,top=6,width=300,height=176;frames:start=2,count=16"),
        (np.s_[:5], np.s_[:5, 8:184, 8:312], -8, "shift:x=-8,y=-8"),  # it reaches beyond the reference
    ],
)
def test_temporal_offsets_counts_and_positions_are_found(output_frames, reference_frames, x, policy):
    result = inspect(clip().hr[output_frames], clip().hr[reference_frames])
    assert abs(result.placement.x - x) < 0.05 and result.placement.scatter < 0.1
    assert is_advised(result, policy)


@pytest.mark.parametrize("degraded", [False, True])
def test_swapped_channels_are_rejected(degraded):
    result = inspect(clip().hr[:5, ..., ::-1], clip().hr[:5], degraded=degraded)
    assert result.colour.mistake == "red and blue swapped" and is_advised(result, "as-is")


@pytest.mark.slow
def test_a_wrong_range_is_rejected_against_ground_truth_only():
    output = (16 + clip().hr[:5] * (219 / 255)).round().astype(np.uint8)
    assert is_advised(inspect(output, clip().hr[:5]), "as-is")
    check.check_alignment(inspect(output, clip().hr[:5], degraded=True), NONE)


def test_other_content_is_unregistered():
    other = builtin.render_clip("chelsea-zoom", frames=5, height=192, width=320, degraded=False).hr
    result = inspect(other, clip().hr[:5])
    assert is_advised(result, "unregistered")
    check.check_alignment(result, parse_policy("as-is"))


@pytest.mark.parametrize("size", [(1, 192, 320), (1, 1, 1), (2, 16, 16), (3, 5, 300), (40, 33, 34)])
def test_clips_of_any_size_equal_themselves(size):
    frames = np.random.default_rng(0).integers(0, 256, (*size, 3), dtype=np.uint8)
    check.check_alignment(inspect(frames, frames), NONE)


def test_flat_clips_cannot_tell_and_pass():
    black = np.zeros((4, 192, 320, 3), np.uint8)
    result = inspect(black, black)
    assert result.placement is None and result.lag is None
    check.check_alignment(result, NONE)


def test_flat_clips_of_other_sizes_need_the_users_word():
    result = inspect(np.zeros((4, 90, 160, 3), np.uint8), np.zeros((4, 96, 160, 3), np.uint8))
    with raises_about("160x90 160x96 inferred", check.Mismatch):
        check.check_alignment(result, NONE)
    check.check_alignment(result, parse_policy("crop:top=3"))


def test_a_clip_without_frames_is_an_error():
    with pytest.raises(ValueError, match="without frames"):
        inspect([], clip().hr)


CROP = "crop:left={},top={},width={},height={}"
LQ = dict(degraded=True)
PEERS = [
    *(("reds4_015", name, "gt.mp4", {}, "none") for name in ("StreamDiffVSR", "VideoGigaGAN-base")),
    ("reds4_015", "bicubic", "gt.mp4", {}, "as-is"),
    ("udm10_003", "OASIS-page-STAR", "OASIS-page-LQ.mp4", LQ, "none"),
    *(
        ("udm10_003", f"OASIS-page-{name}", "OASIS-page-LQ.mp4", LQ, CROP.format(0, 0, 1264, 720))
        for name in ("SeedVR", "OASIS")
    ),
    ("udm10_003", "StreamDiffVSR", "OASIS-page-LQ.mp4", LQ, "resize"),
    ("udm10_003", "bicubic", "OASIS-page-LQ.mp4", LQ, "resize;as-is"),
    ("udm10_003", "OASIS-page-VEnhancer", "OASIS-page-LQ.mp4", LQ, "unregistered"),
    *(("spmcs_hitachi", name, "input.mp4", LQ | dict(native=(960, 540)), "none") for name in ("DOVE", "STAR")),
    ("spmcs_hitachi", "FlashVSR-Full", "input.mp4", LQ | dict(native=(960, 540)), CROP.format(32, 14, 896, 512)),
    ("spmcs_hitachi", "SeedVR2-7B", "input.mp4", LQ | dict(native=(960, 540)), CROP.format(0, 6, 960, 528)),
    *(("oasis_real_2", name, "input.mp4", LQ, "none") for name in ("STAR", "SeedVR2")),
    ("vid4_calendar", "DUF-52L", "gt.mkv", {}, "none"),
    *(("vimeo7_data2", name, "gt.mp4", {}, "none") for name in ("BasicVSR", "VideoGigaGAN")),
]

QUICK = [  # one for each answer
    ("reds4_015", "bicubic"),
    ("vimeo7_data2", "BasicVSR"),
    ("udm10_003", "OASIS-page-VEnhancer"),
    ("udm10_003", "StreamDiffVSR"),
    ("spmcs_hitachi", "FlashVSR-Full"),
]


@cache
def beginning(path):
    return list(itertools.islice(frame_arrays(path), 5))


@pytest.mark.parametrize(
    ("folder", "name", "reference", "options", "policy"),
    [pytest.param(*peer, marks=() if peer[:2] in QUICK else pytest.mark.slow) for peer in PEERS],
)
@pytest.mark.sampled(9)
def test_published_outputs_lie_where_they_are_known_to_lie(shared, folder, name, reference, options, policy):
    """The first frames of some; on all and whole clips the answers are the same."""
    files = (shared(f"data/peers/{folder}/{file}") for file in (name + reference[-4:], reference))
    result = inspect(*map(beginning, files), **options)
    assert result.lag in (0, None)
    if policy == "none":
        check.check_alignment(result, NONE)
    else:
        assert is_advised(result, policy)


@pytest.mark.slow
@pytest.mark.parametrize("name", ["testsets/vid4/walk.mkv", "peers/vimeo7_data2/gt.mp4"])
def test_the_output_of_a_gan_is_accepted(name, shared, published, monkeypatch):
    monkeypatch.setenv("OASIS_WEIGHTS", str(published("realesr-general-x4v3")))
    gt = np.stack(list(itertools.islice(frame_arrays(shared(f"data/{name}")), 2)))
    size = gt.shape[2] // 4, gt.shape[1] // 4
    lq = np.stack([Image.fromarray(frame).resize(size, Image.Resampling.BICUBIC) for frame in gt])
    output = networks.load("realesr-general-x4v3").model(torch.from_numpy(lq).permute(3, 0, 1, 2)[None] / 127.5 - 1)
    frames = ((output[0].permute(1, 2, 3, 0) + 1) * 127.5).clamp(0, 255).round().byte().numpy()
    check.check_alignment(inspect(frames, gt), NONE)
    assert inspect(frames[..., ::-1], gt).colour.mistake == "red and blue swapped"


def texture(height, width):
    """Return a frame with random detail about as large as the blocks whose colours are compared."""
    levels = np.random.default_rng(0).integers(60, 196, (height // 12, width // 12, 3), np.uint8)
    return cv2.resize(levels, (width, height), interpolation=cv2.INTER_CUBIC)


@pytest.mark.parametrize(
    ("reference_size", "size", "gain"),
    [
        ((240, 1272), (240, 1280), 1),
        ((240, 1280), (240, 1272), 1),
        ((200, 830), (310, 1100), 1),
        ((240, 1272), (240, 1280), 0.8),
    ],
)
def test_resizing_leaves_the_measured_gain_as_it_is(reference_size, size, gain):
    reference = texture(*reference_size)
    output = cv2.resize(reference, size[::-1], interpolation=cv2.INTER_CUBIC)
    result = inspect([np.rint(gain * (output - 128.0) + 128).astype(np.uint8)], [reference])
    assert result.resized and result.colour.gain == pytest.approx([gain] * 3, abs=0.03)


def test_a_crop_by_half_a_block_has_no_gain():
    reference = texture(240, 1300)
    assert inspect([reference[10:, 10:]], [reference]).colour.gain == pytest.approx([1] * 3, abs=0.03)


@pytest.mark.parametrize(("output", "reference"), [(slice(17), slice(0, 17, 2)), (slice(0, 18, 3), slice(18))])
def test_another_frame_rate_is_not_compared_by_any_advice(output, reference):
    result = inspect(clip().hr[output], clip().hr[reference])
    assert str(check.suggest_policy(result)) in ("None", "unregistered")
    with raises_about("same time"):
        check.check_alignment(result, parse_policy("common"))


def test_the_first_half_of_a_clip_has_the_same_frame_rate():
    assert is_advised(inspect(clip().hr[:9], clip().hr[:17]), "frames:count=9")
