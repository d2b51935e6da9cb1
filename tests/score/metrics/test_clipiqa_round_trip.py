"""`clipiqa@dove` scores the frames that DOVE's scripts read back from their yuv444p video."""

from pathlib import Path

import av
import numpy as np
import pytest
import torch

from oasis.data import opencv, weights
from oasis.score import registry
from oasis.score.metrics import perceptual
from oasis.score.metrics.meter import measure_frames


def test_doves_clip_iqa_is_that_of_the_stored_video(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The network is replaced by a random projection, which changes if any pixel does."""
    random = np.random.default_rng(0)
    frame = random.integers(0, 256, (48, 64, 3), np.uint8)
    projection = torch.from_numpy(random.random((1, 3, 48, 64)))
    monkeypatch.setattr(weights, "find_weights", lambda name: tmp_path)
    monkeypatch.setitem(perceptual._NETWORKS, "clipiqa@pyiqa", lambda *_: lambda image: (image * projection).mean())
    with av.open(tmp_path / "dove.mp4", "w") as file:
        stream = file.add_stream("libx264", rate=8, options={"crf": "0"})
        stream.height, stream.width, stream.pix_fmt = 48, 64, "yuv444p"
        file.mux(stream.encode(av.VideoFrame.from_ndarray(frame, "rgb24")))
        file.mux(stream.encode())

    score = measure_frames(perceptual.make, "clipiqa@dove", [frame])

    assert score == measure_frames(perceptual.make, "clipiqa@pyiqa", opencv.read_frames(tmp_path / "dove.mp4"))
    assert score != measure_frames(perceptual.make, "clipiqa@pyiqa", [frame])


def test_doves_profile_uses_the_round_trip_and_the_plain_name_does_not() -> None:
    assert "clipiqa@dove" in registry.parse_names("dove")
    assert registry.parse_names("clipiqa") == ("clipiqa@pyiqa",)
