"""Levels in and out of the network, and what is no image."""

import numpy as np
import pytest
import torch
from hypothesis import given
from hypothesis import strategies as st

from oasis.data.video.tensors import frames_to_tensor, from_network, to_network
from oasis.upscaling.worker import downscale


@pytest.mark.parametrize("kind", [np.uint8, np.uint16])
@given(seed=st.integers(0, 2**20))
def test_levels_survive_the_network_s_range(kind: type, seed: int) -> None:
    pixels = np.random.default_rng(seed).integers(0, np.iinfo(kind).max, (2, 3, 5, 3), dtype=kind, endpoint=True)
    pixels.flat[:2] = 0, np.iinfo(kind).max
    frames = frames_to_tensor(pixels)
    normalised = to_network(frames)
    assert normalised.dtype == torch.float32 and (normalised.min(), normalised.max()) == (-1, 1)
    assert torch.equal(from_network(normalised, frames.dtype), frames)


@given(st.integers(1, 9), st.integers(1, 9), st.sampled_from([1, 2, 4]), st.floats(-1, 1, width=32))
def test_a_reduced_frame_has_its_size_and_keeps_one_colour(h: int, w: int, factor: int, level: float) -> None:
    frame = torch.full((1, 3, h * factor, w * factor), level)
    torch.testing.assert_close(downscale(frame, factor), torch.full((1, 3, h, w), level), rtol=0, atol=2e-6)
