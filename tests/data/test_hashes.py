import hashlib

import numpy as np
import pytest
import torch

from oasis.data import clips
from oasis.data.video.reading import frame_tensors
from oasis.data.video.target import write_clip


def frames(*shape, seed=0):
    return torch.from_numpy(np.random.default_rng(seed).integers(0, 256, shape, dtype=np.uint8))


def test_the_hash_is_of_all_pixels_and_the_sizes():
    clip = frames(2, 3, 4, 6)
    pixels = clip.permute(0, 2, 3, 1).numpy().tobytes()
    expected = hashlib.sha256(pixels + b"2 4 6\n").hexdigest()
    assert clips.hash_pixels(iter(clip)) == (2, 4, 6, expected)
    assert clips.hash_pixels(clip).sha256 == expected
    assert clips.hash_pixels(clip.reshape(2, 3, 6, 4)).sha256 != expected


def test_a_lossless_copy_has_the_same_hash(tmp_path):
    clip = frames(3, 3, 8, 10)
    for name in ("a.mkv", "pngs"):
        write_clip(tmp_path / name, clip, 25)
        assert clips.hash_pixels(frame_tensors(tmp_path / name)).sha256 == clips.hash_pixels(clip).sha256


def test_what_is_no_clip_is_refused():
    with pytest.raises(ValueError, match="without frames"):
        clips.hash_pixels([])
