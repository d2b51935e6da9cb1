"""Bad frames are found by what those around them show; videos that are meant to be so have none."""

from collections.abc import Callable

import numpy as np
import pytest
from jaxtyping import UInt8
from numpy import ndarray

from oasis.data import builtin
from oasis.data.video import pixels
from oasis.extras.repair.detection import COLOURLESS, NOISY, REPEATED, RUINED, SOFT, survey_frames
from oasis.extras.repair.flashes import is_flash
from oasis.extras.repair.quality import measure_quality
from oasis.extras.repair.run import plan_stretches

pytestmark = pytest.mark.slow
Frames = UInt8[ndarray, "t h w 3"]


@pytest.fixture(scope="module")
def clean_frames() -> Frames:
    """A photograph under a camera that moves two pixels with every frame."""
    wide = builtin.render_clip("chelsea-zoom", frames=1, height=128, width=240).hr[0]
    return np.stack([wide[:, 2 * number :][:, :160] for number in range(24)])


def soft(frame: UInt8[ndarray, "h w 3"]) -> UInt8[ndarray, "h w 3"]:
    return pixels.resize_like_opencv(pixels.resize_like_opencv(frame, 32, 40), 128, 160)


def noisy(frame: UInt8[ndarray, "h w 3"]) -> UInt8[ndarray, "h w 3"]:
    return (frame + np.random.default_rng(0).normal(0, 15, frame.shape)).clip(0, 255).astype(np.uint8)


def ruined(frame: UInt8[ndarray, "h w 3"]) -> UInt8[ndarray, "h w 3"]:
    blocks = np.random.default_rng(0).integers(0, 2, (8, 10, 1)).repeat(16, axis=0).repeat(16, axis=1) * np.uint8(255)
    return np.where(np.arange(128)[:, None, None] > 60, blocks.astype(np.uint8), frame)


@pytest.mark.sampled(3)
@pytest.mark.parametrize(("damage", "what"), [(soft, SOFT), (noisy, NOISY), (ruined, RUINED), (np.zeros_like, None)])
@pytest.mark.parametrize("bad", [{11}, {11, 12}])
def test_damage_is_found(
    clean_frames: Frames, damage: Callable[[ndarray], ndarray], what: str | None, bad: set[int]
) -> None:
    result = survey_frames(damage(frame) if number in bad else frame for number, frame in enumerate(clean_frames))
    assert set(result.bad) == bad and result.cuts == []
    assert what is None or set(result.bad.values()) == {what}


def test_noise_is_found_soon_after_the_first_frame(clean_frames: Frames) -> None:
    bad = range(1, 9)
    assert set(
        survey_frames(noisy(frame) if number in bad else frame for number, frame in enumerate(clean_frames)).bad
    ) == {*bad}


def test_grass_between_soft_frames_is_no_noise() -> None:
    grass = np.random.default_rng(0).integers(60, 200, (128, 240, 1), dtype=np.uint8).repeat(3, axis=2)
    field = np.stack([grass[:, 2 * number :][:, :160] for number in range(24)])
    assert survey_frames(soft(frame) if number in (9, 12) else frame for number, frame in enumerate(field)).bad == {
        9: SOFT,
        12: SOFT,
    }


def test_a_repeated_frame_is_found_where_it_is_an_exception(clean_frames: Frames) -> None:
    assert survey_frames([*clean_frames[:11], clean_frames[10], *clean_frames[12:]]).bad == {11: REPEATED}
    assert survey_frames(clean_frames.repeat(2, axis=0)).bad == {}  # as in animation
    assert (
        survey_frames([*clean_frames[:11], clean_frames[10], *clean_frames[11:23]]).bad == {}
    )  # nothing is missing after it


@pytest.mark.parametrize("length", [2, 3])
def test_a_video_that_freezes_and_jumps_is_found_but_not_one_that_pauses(clean_frames: Frames, length: int) -> None:
    frozen = [*clean_frames[:11], *[clean_frames[10]] * length]
    assert survey_frames([*frozen, *clean_frames[11 + length :]]).bad == dict.fromkeys(range(11, 11 + length), REPEATED)
    assert survey_frames([*frozen, *clean_frames[11:]]).bad == {}
    assert survey_frames(clean_frames[:: length + 1].repeat(length + 1, axis=0)).bad == {}  # as in animation


def test_a_grey_frame_is_found_unless_the_video_turns_grey(clean_frames: Frames) -> None:
    grey = np.stack([pixels.rgb_to_grey(frame) for frame in clean_frames])[..., None].repeat(3, axis=3)
    assert list(survey_frames([*clean_frames[:11], grey[11], *clean_frames[12:]]).bad) == [11]
    pale = (0.6 * grey + 0.4 * clean_frames).astype(np.uint8)
    assert survey_frames([*pale[:11], grey[11], *pale[12:]]).bad == {11: COLOURLESS}
    assert survey_frames([*clean_frames[:11], *grey[11:]]).bad == survey_frames(grey).bad == {}


@pytest.mark.parametrize("colour", [(180, 150, 230), (255, 255, 255), (0, 0, 0)])
def test_a_lost_field_is_found_unless_all_frames_have_such_lines(
    clean_frames: Frames, colour: tuple[int, int, int]
) -> None:
    lined = clean_frames.copy()
    lined[:, ::2] = colour
    assert list(survey_frames([*clean_frames[:11], lined[11], *clean_frames[12:]]).bad) == [11]
    assert survey_frames(lined).bad == {}


def test_an_impact_of_two_drawings_is_good(clean_frames: Frames) -> None:
    stark = np.where(clean_frames[12].mean(axis=-1, keepdims=True) > np.median(clean_frames[12]), 255, 0).astype(
        np.uint8
    )
    assert survey_frames([*clean_frames[:11], ~clean_frames[11], stark.repeat(3, axis=2), *clean_frames[13:]]).bad == {}


def test_good_videos_have_no_bad_frames(clean_frames: Frames) -> None:
    light = np.concatenate([np.ones(8), np.linspace(1, 0, 8), np.linspace(0, 1, 8)])[:, None, None, None]
    flash = clean_frames.copy()
    flash[11] = np.minimum(clean_frames[11].astype(int) + 120, 255)
    other = np.stack([clean_frames[0][::-1, ::-1]] * 12)
    for good in (
        clean_frames,
        clean_frames[:1],
        clean_frames[:1].repeat(20, axis=0),
        (clean_frames * light).astype(np.uint8),
        flash,
    ):
        assert survey_frames(good).bad == {}
    assert survey_frames([*clean_frames[:12], *other]).bad == {} and survey_frames(
        [*clean_frames[:12], *other]
    ).cuts == [12]


def dim(frames: Frames) -> ndarray:
    return (0.35 * frames + np.random.default_rng(0).normal(0, 2, frames.shape)).clip(0, 255)


@pytest.mark.parametrize("gain", [1.6, 3, 12, (2, 3, 5)])
@pytest.mark.parametrize("first_row", [0, 64])
@pytest.mark.parametrize("lit", [[11], [10, 12], [4, 9, 14, 15], [9, 10, 11, 12, 13]])
@pytest.mark.sampled(9)
def test_flashes_and_the_frames_between_them_are_good(
    clean_frames: Frames, gain: float | tuple[float, ...], first_row: int, lit: list[int]
) -> None:
    frames = dim(clean_frames)
    frames[lit, first_row:] *= gain
    assert survey_frames(frames.clip(0, 255).astype(np.uint8)).bad == {}


def test_static_in_a_dim_scene_is_no_flash(clean_frames: Frames) -> None:
    frames = dim(clean_frames[:7]).astype(np.uint8)
    frames[2] *= 2
    frames[4] = np.random.default_rng(0).integers(0, 256, frames[4].shape)
    qualities = list(map(measure_quality, frames))
    assert [number for number in range(7) if is_flash(qualities, number)] == [2]


@pytest.mark.parametrize("damage", [noisy, ruined, np.zeros_like])
def test_damage_near_a_flash_is_found(clean_frames: Frames, damage: Callable[[ndarray], ndarray]) -> None:
    frames = dim(clean_frames).astype(np.uint8)
    frames[8] *= 2
    frames[11] = damage(frames[11])
    assert list(survey_frames(frames).bad) == [11]


def lost_colours(frame: UInt8[ndarray, "h w 3"]) -> UInt8[ndarray, "h w 3"]:
    """Return the light of a frame in green, as without its planes of chroma."""
    light = frame @ np.array([0.299, 0.587, 0.114])
    return np.stack([light - 84, light + 64, light - 106], axis=-1).clip(0, 255).astype(np.uint8)


@pytest.mark.parametrize("damage", [lost_colours, np.zeros_like])
def test_colours_and_long_damage_are_found(clean_frames: Frames, damage: Callable[[ndarray], ndarray]) -> None:
    bad = {10, 11, 12, 13}
    result = survey_frames(damage(frame) if number in bad else frame for number, frame in enumerate(clean_frames))
    assert set(result.bad) == bad and result.cuts == []


def two_tone(frame: UInt8[ndarray, "h w 3"]) -> UInt8[ndarray, "h w 3"]:
    """Return a drawing in black and red, as at an impact in animation."""
    light = frame.mean(axis=-1, keepdims=True)
    return np.where(light > np.median(light), np.uint8((230, 20, 20)), np.uint8(0)).astype(np.uint8)


@pytest.mark.sampled(3)
@pytest.mark.parametrize("effect", [np.invert, two_tone, lambda frame: np.full_like(frame, 255)])
@pytest.mark.parametrize("affected", [{11}, {11, 12}, {10, 11, 12, 13, 14}])
def test_what_is_meant_to_be_is_good(
    clean_frames: Frames, effect: Callable[[ndarray], ndarray], affected: set[int]
) -> None:
    assert (
        survey_frames(effect(frame) if number in affected else frame for number, frame in enumerate(clean_frames)).bad
        == {}
    )


def test_the_last_frame_before_older_images_is_good(clean_frames: Frames) -> None:
    fast = clean_frames[:, :, :120]
    fast = np.stack([np.roll(fast[0], -13 * number, axis=1) for number in range(24)])  # a fast pan
    holes = [fast[10], fast[11], fast[10], *fast[10:21]]  # a decoder fills the hole behind frame 11 with frame 10
    assert 11 not in survey_frames([*fast[:10], *holes]).bad


def test_the_network_sees_good_frames_of_the_same_scene_around_bad_ones() -> None:
    assert plan_stretches([9], [], 40) == [(range(7, 17), [9])]
    assert plan_stretches([9, 10, 11, 30], [12], 40) == [(range(4, 12), [9, 10, 11]), (range(28, 38), [30])]
    assert plan_stretches([0, 39], [], 40) == [(range(0, 5), [0]), (range(34, 40), [39])]
    assert [numbers for _, numbers in plan_stretches(range(5, 23), [], 40)] == [list(range(5, 21)), [21, 22]]
