"""Chunks cover a clip, never span a cut, and join without a trace; a seam can be taken up in the middle."""

import itertools
import math

import torch
from hypothesis import given
from hypothesis import strategies as st

from oasis.model.tiling import Tiling
from oasis.networks.stack.chunking import chunks
from oasis.networks.stack.chunks import in_chunks
from oasis.networks.stack.interface import Frame, Output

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


def joined(values, tiling: Tiling, first: int = 0, overlap=(), stop: int = 30) -> list[Output]:
    """Return the outputs of a model that gives each frame a value that depends on where its chunk starts."""

    def model(frames):
        return (
            Output(frame, torch.tensor(values(frames[0].number, frame.number), dtype=torch.float64)) for frame in frames
        )

    frames = ((Frame(torch.zeros(3, 1, 1), n), False) for n in range(first, stop))
    return list(in_chunks(model)(chunks(frames, tiling), overlap))


@given(tiling=TILINGS)
def test_a_call_continues_from_the_overlap_of_another(tiling: Tiling) -> None:
    whole, stride = joined(math.hypot, tiling), tiling.frames - tiling.overlap_frames
    rest = joined(math.hypot, tiling, 2 * stride, whole[2 * stride - 1].overlap)
    assert [output.pixels for output in rest] == [output.pixels for output in whole[2 * stride :]]


@given(tiling=TILINGS, length=st.integers(1, 40))
def test_equal_outputs_join_to_themselves(tiling: Tiling, length: int) -> None:
    frames = torch.stack([output.pixels for output in joined(lambda _, number: number, tiling, stop=length)])
    torch.testing.assert_close(frames, torch.arange(length, dtype=torch.float64), rtol=2**-51, atol=0)


def test_a_chunk_takes_over_gradually_from_the_one_before() -> None:
    outputs = joined(lambda first, _: first / 4, Tiling(frames=7, overlap_frames=3), stop=8)
    assert [output.pixels for output in outputs] == [0, 0, 0, 0, 0.25, 0.5, 0.75, 1]
