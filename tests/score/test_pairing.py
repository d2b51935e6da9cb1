from pathlib import Path

import pytest
import torch

from oasis.data.video.target import write_clip
from oasis.score import pairing


def clip(folder: Path, numbers: list[int], name: str = "{:08d}.png") -> Path:
    folder.mkdir()
    for number in numbers:
        (folder / name.format(number)).touch()
    return folder


@pytest.mark.parametrize(
    ("output", "gt", "pairs"),
    [
        ([0, 5, 10], range(12), [(0, 0), (5, 5), (10, 10)]),
        ([0, 1, 3], range(4), [(0, 0), (1, 1), (3, 3)]),
        ([0, 1, 3, 4], [0, 2, 3, 4], [(0, 0), (3, 3), (4, 4)]),
        ([0, 5, 10], range(1, 13), [(0, 1), (5, 6), (10, 11)]),  # one counts from 0, the other from 1
        ([4], range(1, 8), [(4, 4)]),  # Vimeo-90K's im4.png
        (range(1, 13), range(12), None),  # in order
        ([0, 5, 10], [1, 6, 11], None),
        (range(3), range(12), None),  # cut short, or begun later: the images tell
    ],
)
def test_frames_pair_by_the_numbers_in_their_names(tmp_path: Path, output: list, gt: list, pairs: list | None) -> None:
    output, gt = list(output), list(gt)
    result = pairing.pair_frames_by_name(clip(tmp_path / "output", output), clip(tmp_path / "truth", gt))
    if pairs is None:
        assert result == []
        return
    one = [number for number, is_paired in zip(output, result[0].output, strict=True) if is_paired]
    two = [number for number, is_paired in zip(gt, result[0].other, strict=True) if is_paired]
    assert list(zip(one, two, strict=True)) == pairs
    assert result[0].consecutive == (len(pairs) == 1)


def test_a_number_that_counts_nothing_pairs_nothing(tmp_path: Path) -> None:
    output = clip(tmp_path / "output", [4], "calendar_x{}.png")
    assert pairing.pair_frames_by_name(output, clip(tmp_path / "truth", list(range(8)))) == []


def test_a_video_of_one_frame_pairs_with_the_first_of_a_folder_with_gaps(tmp_path: Path) -> None:
    write_clip(tmp_path / "output.mkv", torch.zeros(1, 3, 16, 16, dtype=torch.uint8), 25)
    result = pairing.pair_frames_by_name(tmp_path / "output.mkv", clip(tmp_path / "truth", [0, 5, 10]))
    assert result == [pairing.PairedFrames((True,), (True, False, False))]


PROMPTS = ("A red boat on a lake", "A red boat on the sea", "The street at night")


@pytest.mark.parametrize(
    ("one", "two"),
    [
        ("t2v-1.3B_832*480_{prompt}_20250227_12355{n}", "t2v-1.3B_832*480_{prompt}_20250228_00010{n}"),  # Wan2.1
        ("2024-12-05-23:59:5{n}_seed42_{prompt}", "2024-12-06-00:00:0{n}_seed42_{prompt}"),  # HunyuanVideo
        ("{n}_{prompt}", "1{n}_{prompt}"),
        ("{prompt}_0000{n}_", "{prompt}_0000{next}_"),  # a number that goes on, so that some are in both
        ("{prompt}-3f9a0c1{n}", "{prompt}-b07de55{n}"),
        ("{prompt} seed 1", "{prompt} seed 2"),
    ],
)
def test_videos_of_two_runs_are_paired_by_their_prompts(one: str, two: str) -> None:
    names = [
        [form.format(prompt=prompt.replace(" ", "_"), n=n, next=n + 1) for n, prompt in enumerate(PROMPTS)]
        for form in (one, two)
    ]
    assert pairing.pair_clips_by_name(names[0], names[1][::-1]) == dict(zip(*names, strict=True))


@pytest.mark.parametrize(
    "names",
    [
        (["cat_20250227_123552", "cat_20250227_123712"], ["cat_20250228_090210", "cat_20250228_090320"]),
        (["out_00001_", "out_00002_"], ["out_00003_", "out_00004_"]),
        (["cat_1", "dog_1"], ["bird_1", "cow_1"]),
    ],
)
def test_names_that_tell_nothing_pair_nothing(names: tuple[list[str], list[str]]) -> None:
    assert pairing.pair_clips_by_name(*names) == {}
