"""Datasets as people unpack and regroup them: the content decides what they are, and their own input is found."""

import functools
from collections.abc import Sequence
from pathlib import Path

import numpy as np
import pytest
from PIL import Image

from oasis.benchmark.datasets.discovery import find_datasets
from oasis.data import cards, layout, prepare
from oasis.score.request import ScoreRequest, plan

REDS4 = ("000", "011", "015", "020")
VID4 = ("calendar", "city", "foliage", "walk")
UDM10 = ("archpeople", "archwall", "auditorium", "band", "caffe", "camera")
VIMEO = ("00001/0266", "00001/0268", "00002/0004")


@functools.cache
def picture(dataset: str, clip: str) -> np.ndarray:
    """Return 17x16 grey levels that have the fingerprint of a published clip, or a random one."""
    known = cards.load(dataset).fingerprints if dataset in cards.card_names() else {}
    random = np.random.default_rng(list(f"{dataset}{clip}".encode())).bytes(32)
    bits = np.unpackbits(np.frombuffer(bytes.fromhex(known[clip].split()[1]) if clip in known else random, np.uint8))
    steps = bits.reshape(16, 16) * 14.0 - 7
    return (128 + np.pad(steps, ((0, 0), (1, 0))).cumsum(1)).astype(np.uint8)


def unpack(root: Path, pattern: str, dataset: str, names: Sequence[str], scale: int) -> dict[str, Path]:
    """Write one frame of each clip. Inputs are darker than any recipe makes them."""
    paths = {name.replace("/", "-"): root / pattern.format(name) for name in names}
    for name, path in zip(names, paths.values(), strict=True):
        path.mkdir(parents=True)
        frame = picture(dataset, name).repeat(scale, 0).repeat(scale, 1) - np.uint8(3 * (scale == 1))
        Image.fromarray(frame).convert("RGB").save(path / "00000000.png")
    return paths


REGROUPED = [
    (
        "reds4",
        REDS4,
        "REDS/train_sharp/train/train_sharp/{}",
        "REDS/train_sharp_bicubic/train/train_sharp_bicubic/X4/{}",
    ),
    ("reds4", REDS4, "REDS4/val_sharp/val/val_sharp/{}", "REDS4/val_sharp_bicubic/val/val_sharp_bicubic/X4/{}"),
    ("reds4", REDS4, "sets/video/REDS/a/val/val_sharp/{}", "sets/video/REDS/b/val/val_sharp_bicubic/X4/{}"),
    ("reds4", REDS4, "REDS/val_REDS4_sharp/{}", "REDS/val_REDS4_sharp_bicubic/X4/{}"),
    ("reds4", REDS4, "REDS30/GT/{}", "REDS30/LQ/{}"),
    ("reds4", REDS4, "VideoLQ/GT/{}", "VideoLQ/LQ/{}"),
    ("reds4", REDS4, "REDS/test_sharp/{}", "REDS/test_sharp_bicubic/X4/{}"),
    ("vid4", VID4, "Vid4/GT/GT/{}", "Vid4/BIx4/BIx4/{}"),
    ("vid4", VID4, "GT/Vid4/{}", "LR/Vid4/X4/{}"),
    ("vid4", VID4, "Vid4/{}", "Vid4_LR/Vid4/{}"),
    ("vid4", VID4, "UDM10/GT/{}", "UDM10/BDx4/{}"),
    ("udm10", UDM10, "udm10_gt/udm10/{}/truth", "udm10_lr/udm10/{}/blur4"),
    ("udm10", UDM10, "UDM10/GT/{}", "UDM10_BDx4/UDM10/BDx4/{}"),
]


@pytest.mark.slow
@pytest.mark.parametrize(("name", "clips", "gt_pattern", "lq_pattern"), REGROUPED)
@pytest.mark.sampled(2)
def test_a_regrouped_dataset_is_found_with_its_input_by_every_command(
    tmp_path: Path, name: str, clips: Sequence[str], gt_pattern: str, lq_pattern: str
) -> None:
    data = tmp_path / "data"
    gt, lq = unpack(data, gt_pattern, name, clips, 4), unpack(data, lq_pattern, name, clips, 1)
    unpack(data, "another/lq/{}", "another", clips, 1)
    dataset, another = find_datasets(data)
    assert (dataset.name, dataset.gt_paths, dataset.inputs, another.name) == (name, gt, lq, "another")
    unpack(tmp_path, "outputs/{}", name, clips, 4)
    jobs = plan(ScoreRequest(outputs=tmp_path / "outputs", dataset=name, gt=data)).jobs
    assert {job.clip: job.reference for job in jobs if job.reference} == gt


def test_the_input_of_a_regrouped_dataset_is_found_for_scoring(tmp_path: Path) -> None:
    name, clips, gt_pattern, lq_pattern = REGROUPED[1]
    unpack(tmp_path, gt_pattern, name, clips, 4)
    lq = unpack(tmp_path, lq_pattern, name, clips, 1)
    assert layout.find_dataset_clips(cards.load(name), tmp_path, "lq").clips == lq


@pytest.mark.slow
def test_each_split_of_reds_gets_its_own_input(tmp_path: Path) -> None:
    expected = {}
    for name, split in (("reds4", "train"), ("reds30", "val")):
        expected[name] = [
            unpack(tmp_path, f"{archive}/{split}/{archive}/{inner}", name, REDS4, scale)
            for archive, inner, scale in ((f"{split}_sharp", "{}", 4), (f"{split}_sharp_bicubic", "X4/{}", 1))
        ]
    assert {dataset.name: [dataset.gt_paths, dataset.inputs] for dataset in find_datasets(tmp_path)} == expected


@pytest.mark.parametrize("pattern", ["VideoLQ/VideoLQ/{}", "REDS4/{}", "UDM10/LQ/{}", "SPMCS/LQ/{}", "real/test/{}"])
def test_videolq_is_known_in_any_folder(tmp_path: Path, pattern: str) -> None:
    lq = unpack(tmp_path, pattern, "videolq", ("000", "001"), 1)
    assert [(dataset.name, dataset.inputs) for dataset in find_datasets(tmp_path)] == [("videolq", lq)]


def test_an_input_that_is_partial_or_prepared_by_oasis_is_not_taken_from_afar(tmp_path: Path) -> None:
    gt = unpack(tmp_path, "Vid4/GT/{}", "vid4", VID4, 4)
    unpack(tmp_path, "demo/lq/{}", "vid4", VID4[:1], 1)
    prepare.prepare_dataset(gt, tmp_path / "prepared", dataset="vid4", recipe="bd-mmagic", seed=0)
    assert [(dataset.name, dataset.inputs) for dataset in find_datasets(tmp_path)] == [("vid4-bi", {})]


@pytest.mark.parametrize(
    ("clips", "gt_pattern", "lq_pattern"),
    [
        (VIMEO, "vimeo_septuplet/sequences/{}", "vimeo_septuplet_matlabLRx4/sequences/{}"),
        (VIMEO, "vimeo90k/GT/{}", "vimeo90k/BIx4/{}"),
        (VIMEO, "vimeo_test/target/{}", "vimeo_test/low_resolution/{}"),
        (VIMEO, "HR/{}", "LR/X4/{}"),
        ("ab", "GT/GT/{}", "LQ/{}"),
        ("ab", "GT/{}", "download/LQ/{}"),
        ("ab", "hr/train/hr/{}", "lr/train/lr/X4/{}"),
        ("ab", "videos/{}", "archive/LR/{}"),
    ],
)
def test_pairs_without_a_card_are_found_in_the_folders_of_their_archives(
    tmp_path: Path, clips: Sequence[str], gt_pattern: str, lq_pattern: str
) -> None:
    gt, lq = unpack(tmp_path, gt_pattern, "own", clips, 4), unpack(tmp_path, lq_pattern, "own", clips, 1)
    (dataset,) = find_datasets(tmp_path)
    assert (dataset.card.task, dataset.gt_paths, dataset.inputs) == ("own", gt, lq)


def test_other_videos_under_the_same_names_stay_a_dataset_of_their_own(tmp_path: Path) -> None:
    gt, lq = unpack(tmp_path, "clean/GT/{}", "own", "ab", 4), unpack(tmp_path, "real/LQ/{}", "another", "ab", 1)
    assert [(dataset.gt_paths, dataset.inputs) for dataset in find_datasets(tmp_path)] == [(gt, {}), ({}, lq)]


@pytest.mark.parametrize(
    ("gt_pattern", "others"),
    [
        ("highres/{}", ["lowres/{}"]),
        ("{}/high_res", ["{}/low_res"]),
        ("GT_test/{}", ["LQ_test/{}"]),
        ("GT/{}", ["GT-Video/{}", "LQ/{}"]),
        ("val_sharp/val/val_sharp/{}", ["val_sharp_bicubic/val/val_sharp_bicubic/X4/{}"]),
        ("a/val/val_sharp/{}", ["b/val/val_sharp_bicubic/X4/{}"]),
    ],
)
def test_scoring_and_the_benchmark_take_the_same_ground_truth(tmp_path: Path, gt_pattern: str, others: list) -> None:
    gt = unpack(tmp_path / "data", gt_pattern, "own", ("one", "two"), 4)
    for pattern in others:
        unpack(tmp_path / "data", pattern, "own", ("one", "two"), 4 if "GT" in pattern else 1)
    unpack(tmp_path, "outputs/{}_x4", "own", ("one", "two"), 4)
    jobs = plan(ScoreRequest(outputs=tmp_path / "outputs", gt=tmp_path / "data")).jobs
    assert {job.clip: job.reference for job in jobs if job.output} == gt == find_datasets(tmp_path / "data")[0].gt_paths
