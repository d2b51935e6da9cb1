"""Jumps and seams that come back at equal distances are found without the truth, and nothing else is."""

import numpy as np
import pytest
from messages import assert_mentions

from oasis.score.metrics import seams
from oasis.score.metrics.meter import measure_clip


def changes(positions: list[int], count: int = 160, size: float = 3.0, seed: int = 0) -> np.ndarray:
    """Return changes of a moving video and of its input, larger at `positions`."""
    draw = np.random.default_rng(seed)
    motion = 2 + np.sin(np.arange(count) / 9)
    added = motion * draw.lognormal(0, 0.15, count)
    added[np.array(positions, dtype=int) - 1] *= size
    return np.stack([added, motion * draw.lognormal(0, 0.05, count)])


@pytest.mark.parametrize(
    ("positions", "expected"),
    [
        (range(13, 161, 13), (13, 13)),
        (range(77, 161, 77), (77, 77)),
        (range(9, 161, 16), (16, 9)),
        (range(40, 161, 40), (40, 40)),  # the last one has a single frame
        ([100], (100, 100)),
        ([], None),
        ([31, 90], None),  # two jumps anywhere are no chunks
    ],
)
def test_the_length_of_a_chunk_is_worked_out(positions: list[int], expected: tuple[int, int] | None) -> None:
    size = 8 if len(positions) == 1 else 3  # a single jump must be a clear one
    result = seams.find_seams(changes(list(positions), size=size), seams.MIN_CHUNK, 4)
    assert (result and result[:2]) == expected
    assert result is None or size / 2 < result.ratio < 2 * size


def test_a_long_clip_takes_no_longer_for_each_frame(monkeypatch: pytest.MonkeyPatch) -> None:
    """Where not every distance can be searched, those are left out that show nothing."""
    monkeypatch.setattr(seams, "MAX_DISTANCES", 40)
    for distance in (7, 60, 230):
        positions = list(range(distance, 1001, distance))
        result = seams.find_seams(changes(positions, 1000), seams.MIN_CHUNK, 4)
        assert result is not None and result[:2] == (distance, distance)
    result = seams.find_seams(changes([640], 1000, 12), seams.MIN_CHUNK, 4)
    assert result is not None and result[:2] == (640, 640)
    assert len(seams._likely_distances(np.zeros(100_000), 5)) == 40


def test_chance_and_scene_cuts_are_no_seams() -> None:
    with_cut = changes([])
    with_cut[:, 60] *= 20  # both change
    assert seams.find_seams(with_cut, seams.MIN_CHUNK, 4) is None
    false = [seams.find_seams(changes([], seed=seed), seams.MIN_CHUNK, 4) for seed in range(20)]
    assert sum(item is not None for item in false) <= 1


def test_chunks_and_tiles_of_a_clip_are_found_from_output_and_input() -> None:
    draw = np.random.default_rng(0)
    texture = draw.integers(60, 180, (160, 320, 3))
    clip = np.stack([np.roll(texture, 2 * t, axis=1) for t in range(24)])
    tint = np.repeat(draw.choice([-4, 4], (4, 1, 1, 3)) * np.array([1, -1, 1, -1])[:, None, None, None], 6, axis=0)
    tiles = 3 * (np.arange(320) // 80 % 2)[None, None, :, None]
    output = clip + draw.integers(-2, 3, clip.shape) + tint + tiles
    names = ["seams@chunk", "seams@tile"]
    chunk, tile = measure_clip(seams.make, names, output.astype(np.uint8), clip.astype(np.uint8)).values()
    assert chunk.value > 1.5
    assert_mentions(chunk.reason, "jump 6 frames")
    assert tile.value > 1.5
    assert_mentions(tile.reason, "seam 80 columns")
