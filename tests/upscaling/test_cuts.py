"""Scene cuts: another image is one, the same image in another quality is none."""

import numpy as np
import pytest
from hypothesis import given
from hypothesis import strategies as st
from jaxtyping import UInt8
from numpy import ndarray

from oasis.data import builtin
from oasis.data.video import cuts, pixels

SIZE = (48, 80)


def clip(name: str) -> builtin.BuiltinClip:
    return builtin.render_clip(name, frames=13, height=SIZE[0], width=SIZE[1])


def softer(frame: UInt8[ndarray, "h w 3"]) -> UInt8[ndarray, "h w 3"]:
    """Lose three quarters of all details along each side."""
    return pixels.resize_like_opencv(pixels.resize_like_opencv(frame, SIZE[0] // 4, SIZE[1] // 4), *SIZE)


def noisy(frame: UInt8[ndarray, "h w 3"]) -> UInt8[ndarray, "h w 3"]:
    noise = np.random.default_rng(0).normal(0, 25, frame.shape)
    return (frame + noise).clip(0, 255).astype(np.uint8)


DAMAGE = {
    "softer": softer,
    "noisy": noisy,
    "both": lambda frame: noisy(softer(frame)),
    "darker": lambda frame: frame // 2,
    "black": np.zeros_like,
    "white": lambda frame: np.full_like(frame, 255),
    "upside down": lambda frame: frame[::-1, ::-1],
}


def test_cuts_are_found() -> None:
    for name in ("chelsea-zoom", "camera-flower-cut", "rocket-hubble-cut"):
        whole = builtin.render_clip(name, frames=9, height=96, width=160)
        assert cuts.find_scene_cuts(whole.hr) == tuple(whole.cut)
    flat = np.zeros((5, 32, 32, 3), np.uint8)
    assert cuts.find_scene_cuts(flat) == cuts.find_scene_cuts(flat[:1]) == cuts.find_scene_cuts(flat[:0]) == ()


@pytest.mark.slow
@pytest.mark.parametrize("kind", DAMAGE)
@pytest.mark.parametrize("bad", [{4}, {2, 3, 4}, {8, 9}])
def test_bad_frames_are_no_cuts_and_hide_none(kind: str, bad: set[int]) -> None:
    for name in ("chelsea-zoom", "camera-flower-cut"):
        whole = clip(name)
        frames = [DAMAGE[kind](frame) if number in bad else frame for number, frame in enumerate(whole.hr)]
        assert cuts.find_scene_cuts(frames) == tuple(whole.cut)


@pytest.mark.slow
@given(st.lists(st.floats(0.3, 1), min_size=9, max_size=9))
def test_light_is_no_cut(factors: list[float]) -> None:
    image = clip("chelsea-zoom").hr[0]
    assert cuts.find_scene_cuts([(image * factor).astype(np.uint8) for factor in factors]) == ()


def test_animation_that_shows_each_drawing_twice_has_no_cuts() -> None:
    wide = np.random.default_rng(1).integers(0, 256, (6, 40, 3)).repeat(8, axis=0).repeat(8, axis=1).astype(np.uint8)
    assert cuts.find_scene_cuts([wide[:, 6 * (number // 2) :][:, :80] for number in range(16)]) == ()


def test_few_frames_are_read_ahead() -> None:
    frames_read = 0

    def frames():
        nonlocal frames_read
        for _ in range(9):
            frames_read += 1
            yield np.zeros((2, 2, 3), np.uint8)

    for frames_yielded, _ in enumerate(cuts.mark_scene_cuts(frames(), lambda frame: frame), start=1):
        assert frames_read <= frames_yielded + cuts.LOOKAHEAD - 1
    assert frames_read == frames_yielded == 9
