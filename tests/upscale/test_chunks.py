"""Chunks cover a clip, never span a cut, and join without a trace; a seam can be taken up in the middle."""

import itertools

import torch
from hypothesis import given
from hypothesis import strategies as st

from oasis.model.tiling import Tiling
from oasis.upscale.chunks import Chunk, blend_chunk, chunks

TILINGS = st.integers(1, 9).flatmap(
    lambda frames: st.builds(Tiling, frames=st.just(frames), overlap_frames=st.integers(0, (frames - 1) // 2))
)
CUTS = st.lists(st.booleans(), max_size=60)


def cut(marks: list[bool], tiling: Tiling) -> list:
    return list(chunks(enumerate_cuts(marks), tiling))


def enumerate_cuts(marks: list[bool]):
    return zip(range(len(marks)), marks, strict=True)


@given(marks=CUTS, tiling=TILINGS)
def test_every_frame_comes_out_once_and_in_order(marks: list[bool], tiling: Tiling) -> None:
    result = cut(marks, tiling)
    assert [frame for chunk in result for frame in chunk.frames[: chunk.final_count]] == list(range(len(marks)))
    for chunk in result:
        assert list(chunk.span) == list(chunk.frames) and 1 <= len(chunk.frames) <= tiling.frames
    for before, after in itertools.pairwise(result):
        assert before.overlap_after == after.overlap_before
        assert before.frames[len(before.frames) - before.overlap_after :] == after.frames[: after.overlap_before]
    assert not result or (result[0].overlap_before, result[-1].overlap_after) == (0, 0)


@given(marks=CUTS, tiling=TILINGS)
def test_no_chunk_sees_two_scenes_and_none_ends_but_at_a_cut_or_when_it_is_full(
    marks: list[bool], tiling: Tiling
) -> None:
    for chunk in cut(marks, tiling):
        assert not any(marks[frame] for frame in chunk.frames[1:])
        after = chunk.frames[-1] + 1
        if chunk.overlap_after or tiling.overlap_frames == 0:
            assert len(chunk.frames) == tiling.frames or after == len(marks) or marks[after]
        else:
            assert after == len(marks) or marks[after]


@given(marks=CUTS, tiling=TILINGS, seed=st.integers(0, 2**20))
def test_the_tail_of_a_chunk_is_the_same_without_those_before(marks: list[bool], tiling: Tiling, seed: int) -> None:
    result = cut(marks, tiling)
    generator = torch.Generator().manual_seed(seed)
    outputs = [torch.rand(1, 3, len(chunk.frames), 2, 2, generator=generator) for chunk in result]
    tail = None
    for chunk, output in zip(result, outputs, strict=True):
        alone = output[:, :, chunk.final_count :].clone()
        ready, tail = blend_chunk(chunk, output.clone(), tail)
        assert ready.shape[2] == chunk.final_count and torch.equal(tail, alone)


@given(marks=CUTS, tiling=TILINGS)
def test_equal_outputs_join_to_themselves(marks: list[bool], tiling: Tiling) -> None:
    tail, joined = None, []
    for chunk in cut(marks, tiling):
        output = torch.tensor(chunk.frames, dtype=torch.float64).reshape(1, 1, -1, 1, 1).repeat(1, 3, 1, 1, 1)
        ready, tail = blend_chunk(chunk, output, tail)
        joined.append(ready)
    if joined:
        frames = torch.cat(joined, dim=2)[0, 0, :, 0, 0]
        torch.testing.assert_close(frames, torch.arange(len(marks), dtype=torch.float64), rtol=2**-51, atol=0)


def test_a_chunk_takes_over_gradually_from_the_one_before() -> None:
    chunk = Chunk(scene=0, first=0, frames=(0, 1, 2, 3), overlap_before=3, overlap_after=0)
    joined, _ = blend_chunk(chunk, torch.ones(1, 3, 4, 1, 1), torch.zeros(1, 3, 3, 1, 1))
    assert joined[0, 0, :, 0, 0].tolist() == [0.25, 0.5, 0.75, 1]
