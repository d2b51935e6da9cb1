"""Every layout on every dataset card goes through the benchmark, and no other videos get a dataset's name."""

import itertools
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

import numpy as np
import pytest
import torch
from PIL import Image

from oasis import bench
from oasis.benchmark.datasets import discovery as datasets
from oasis.benchmark.datasets.inputs import PreparedDataset
from oasis.benchmark.tables.tabulation import Tabulation
from oasis.data import cards, fingerprints
from oasis.data.cards.dataset import DatasetCard, Layout
from oasis.data.degrade import recipes
from oasis.data.video.target import write_clip
from oasis.data.video.tensors import frames_to_tensor
from oasis.errors import UserError

LUMA = np.array([65.481, 128.553, 24.966]) / 255
PUBLISHED = [card for card in map(cards.load, cards.card_names()) if card.task != "built-in"]


def image(seed: int = 0, width: int = 48, height: int = 48) -> np.ndarray:
    coarse = np.random.default_rng(seed).integers(30, 220, (12, 12, 3), np.uint8)
    return np.array(Image.fromarray(coarse).resize((width, height), Image.Resampling.BICUBIC))


def degraded(gt: np.ndarray, scale: int = 4) -> np.ndarray:
    """Return an input that no recipe gives."""
    small = np.array(Image.fromarray(gt).reduce(scale))
    return (small + np.random.default_rng(1).normal(0, 4, small.shape)).clip(0, 255).round().astype(np.uint8)


def save(folder: Path, frame: np.ndarray) -> Path:
    folder.mkdir(parents=True, exist_ok=True)
    Image.fromarray(frame).save(folder / "00000000.png")
    return folder


def lay_out(root: Path, names: Sequence[str], gt_pattern: str, *inputs: str) -> None:
    for seed, name in enumerate(names):
        if gt_pattern:
            save(root / gt_pattern.format(clip=name), image(seed))
        for lq_pattern in inputs:
            save(root / lq_pattern.format(clip=name), degraded(image(seed)))


def nearest(frames: torch.Tensor) -> torch.Tensor:
    return frames.repeat_interleave(4, -1).repeat_interleave(4, -2)


@pytest.fixture(autouse=True)
def empty_folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("OASIS_WEIGHTS", "no-weights")
    monkeypatch.setattr("oasis.benchmark.leaderboard.figures.write_plots", lambda *_: [])
    monkeypatch.setattr("oasis.benchmark.steps.scoring.Scorer.measure_costs", lambda *_: None)
    monkeypatch.setattr("oasis.benchmark.paper.figures.write_figures", lambda *_: [])


@dataclass(frozen=True)
class Download:
    """Two clips of a dataset in one layout of its card, with or without the LQ input."""

    card: DatasetCard
    layout: Layout
    has_lq: bool

    def __str__(self) -> str:
        return f"{self.card.name}, {self.layout.used_by}, {'LQ' if self.has_lq else 'no LQ'}"

    @property
    def names(self) -> tuple[str, ...]:
        return (self.layout.names or self.card.clips.names or ("000", "001"))[:2]

    def unpack(self, root: Path) -> dict[str, dict[str, Path]]:
        """Write the files, and return the clips at the first place of each role."""
        folder = root / self.card.title.partition(" ")[0]
        patterns = {"gt": self.layout.gt or ("GT/{clip}",) * self.card.has_gt, "lq": self.layout.lq * self.has_lq}
        written: dict[str, dict[str, Path]] = {"gt": {}, "lq": {}}
        for role, (seed, name) in itertools.product(patterns, enumerate(self.names)):
            frame = image(seed) if role == "gt" else degraded(image(seed), self.card.scale or 4)
            for path_pattern in patterns[role]:
                path = folder / path_pattern.format(clip=name)
                if "Video/" in path_pattern:
                    path.parent.mkdir(exist_ok=True)
                    write_clip(path.with_suffix(".mkv"), frames_to_tensor(frame[None]), 25)
                else:
                    written[role][name] = save(path, frame)
        return written

    @property
    def dataset(self) -> str:
        """The name under which it must be reported."""
        if self.has_lq:  # the folder lq is DOVE's LQ in lower case
            is_doves = self.layout.input or (not self.layout.gt and "dove" in cards.input_names(self.card))
            return f"{self.card.name}-dove" if is_doves else self.card.name
        return f"{self.card.name}-{next(iter(self.card.recipes), 'gt-only')}"

    def expected_psnr(self, weights: np.ndarray | None) -> float:
        recipe = next(iter(self.card.recipes.values()), "bi")
        values = []
        for gt in map(image, range(2)):
            lq = degraded(gt, self.card.scale or 4) if self.has_lq else recipes.FIXED[recipe](gt)
            error = np.array(Image.fromarray(lq).resize((48, 48), Image.Resampling.NEAREST)) - gt.astype(float)
            values.append(10 * np.log10(255**2 / np.mean(np.square(error if weights is None else error @ weights))))
        return float(np.mean(values))


DOWNLOADS = [
    Download(card, layout, has_lq)
    for card in PUBLISHED
    for layout in card.layouts
    for has_lq in (True, False)
    if (layout.lq and layout.input not in card.input_shifts if has_lq else layout.gt)
]
SIDE_BY_SIDE = [
    [item for item in group if item]
    for group in itertools.zip_longest(
        *([download for download in DOWNLOADS if download.card is card] for card in PUBLISHED)
    )
]
"""Groups with at most one download of each dataset; together they hold every download."""


@pytest.mark.slow
@pytest.mark.sampled(3)
@pytest.mark.parametrize(
    "downloads", [[download] for download in DOWNLOADS] + SIDE_BY_SIDE, ids=lambda item: str(item[-1])
)
def test_every_layout_is_found_with_the_right_files(downloads: list[Download]) -> None:
    written = {download.dataset: download.unpack(Path("data")) for download in downloads}
    result = {item.name: {"gt": item.gt_paths, "lq": item.inputs} for item in datasets.find_datasets(Path("data"))}
    assert result == written


@pytest.mark.slow
@pytest.mark.parametrize(
    "downloads",
    [pytest.param([download], marks=pytest.mark.exhaustive) for download in DOWNLOADS] + SIDE_BY_SIDE,
    ids=lambda item: str(item[-1]),
)
@pytest.mark.sampled(6)
def test_every_layout_gets_the_psnr_of_numpy(downloads: list[Download], monkeypatch: pytest.MonkeyPatch) -> None:
    if len(downloads) == 1:  # the pages take most of the time; the groups write them for every layout
        monkeypatch.setattr("oasis.benchmark.steps.publishing.write_leaderboard", lambda *_: [])
    for download in downloads:
        download.unpack(Path("data"))
    add = Tabulation.add
    monkeypatch.setattr(Tabulation, "add", lambda *arguments: add(*arguments) and False)  # publishes only at the end
    scales = {download.card.scale if download.has_lq else 4 for download in downloads}  # real pairs have one size
    methods = {f"x{scale}": {1: lambda frames: frames, 4: nearest}[scale] for scale in scales}
    result = bench(methods, data="data", metrics="psnr@rgb,sharpness")
    scores = result.rows.scores.groupby(["dataset", "measure"], observed=True)["value"]
    assert result.complete and {table.name for table in result.tables} == {download.dataset for download in downloads}
    for download in downloads:
        assert scores.count()[download.dataset, "sharpness@laplacian"] == 2
        if download.card.has_gt:
            assert scores.mean()[download.dataset, "psnr@rgb"] == pytest.approx(download.expected_psnr(None), abs=1e-3)


@pytest.mark.slow
def test_doves_input_is_scored_with_doves_protocol_and_other_inputs_with_their_own() -> None:
    dove = next(download for download in DOWNLOADS if download.dataset == "udm10-dove")
    classic = next(
        download for download in DOWNLOADS if download.dataset == "udm10" and "BDx4" in download.layout.used_by
    )
    dove.unpack(Path("data/DOVE"))
    classic.unpack(Path("data/mmagic"))
    result = bench({"mine": nearest}, data="data")
    psnr = result.values.query("measure == 'psnr'").set_index("input")
    assert psnr["protocol"].to_dict() == {"dove": "pyiqa", "": "y"}
    assert psnr["value"].to_dict() == pytest.approx(
        {"dove": dove.expected_psnr(None), "": classic.expected_psnr(LUMA)}, abs=1e-3
    )
    columns = {table.name: table.columns[0] for table in result.tables}
    assert {name: column.key for name, column in columns.items()} == {"udm10-dove": "psnr@pyiqa", "udm10": "psnr@y"}
    notes = (result.out / "table.tex").read_text(encoding="utf-8")
    assert all(f"{column.name}: {column.key}" in notes for column in columns.values())


@pytest.mark.slow
def test_a_dataset_without_ground_truth_does_not_stop_a_run_of_psnr_alone() -> None:
    lay_out(Path("data"), ["000"], "REDS4/GT/{clip}", "VideoLQ/{clip}")
    assert bench({"mine": nearest}, data="data", metrics="psnr").values["set"].tolist() == ["reds4"]
    with pytest.raises(UserError, match="--metrics psnr"):
        bench({"mine": nearest}, data="data", metrics="psnr", sets=["videolq"])


@pytest.mark.parametrize(
    ("gt_folder", "lq", "other"),
    [
        ("gt/{clip}", "lq/{clip}", "LQ-Video/{clip}"),
        ("GT/{clip}", "LQ/{clip}", "results/{clip}"),
        ("Hr/{clip}", "LR_bicubic/X4/{clip}", "LR_bicubic/X2/{clip}"),
        ("mine/ground-truth/{clip}", "mine/low_res/{clip}", ""),
        ("{clip}/truth", "{clip}/input4", "{clip}/input2"),
        ("4k/{clip}", "540p/{clip}", ""),
        ("gt/day/{clip}", "lq/day/{clip}", ""),
    ],
)
def test_own_pairs_are_recognised_by_names_and_sizes(gt_folder: str, lq: str, other: str) -> None:
    lay_out(Path("data"), "ab", gt_folder, lq)
    for name in "ab" if other else "":
        save(Path("data", other.format(clip=name)), image(0, 24, 24))
    (result,) = datasets.find_datasets(Path("data"))
    assert result.card.task == "own"
    assert result.gt_paths == {name: Path("data", gt_folder.format(clip=name)) for name in "ab"}
    assert result.inputs == {name: Path("data", lq.format(clip=name)) for name in "ab"}


def test_clips_whose_names_only_resemble_roles_stay_ground_truth() -> None:
    lay_out(Path("data"), ["target", "motion_blur", "more/original/c"], "{clip}")
    found = datasets.find_datasets(Path("data"))
    assert [(list(one.gt_paths), one.inputs) for one in found] == [(["c"], {}), (["motion_blur", "target"], {})]


def test_folders_that_are_not_a_pair_are_rejected() -> None:
    lay_out(Path("swapped"), "a", "LQ/{clip}", "GT/{clip}")
    lay_out(Path("uneven"), "a", "HR/{clip}", "LR/{clip}")
    lay_out(Path("uneven"), "b", "HR/{clip}")
    for folder, message in (("swapped", "GT and LQ"), ("uneven", "clip b .* HR and LR")):
        with pytest.raises(UserError, match=message):
            datasets.find_datasets(Path(folder))


REDS4 = ("000", "011", "015", "020")
THIRTY = [f"{number:03d}" for number in range(30)]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("data", "names", "gt_pattern", "lq", "expected"),
    [
        ("REDS", THIRTY, "val/val_sharp/{clip}", "val/val_sharp_bicubic/X4/{clip}", "reds30"),
        ("REDS", REDS4, "val_sharp/{clip}", "", "reds30-bi"),
        ("REDS", REDS4, "val/GT/{clip}", "", "REDS"),
        ("REDS", THIRTY, "GT/{clip}", "", "REDS"),
        ("REDS", REDS4, "GT/{clip}", "", "reds4-bi"),
        ("REDS4", THIRTY, "GT/{clip}", "", "own-REDS4"),
        ("hundreds", REDS4, "GT/{clip}", "", "hundreds"),
        ("videos", ["city", "walk"], "{clip}", "", "videos"),
        ("YouHQ-Train", ["000"], "{clip}", "", "YouHQ-Train"),
        ("RealVSR", ["016"], "GT_test_YCbCr/{clip}", "LQ_test_YCbCr/{clip}", "own-RealVSR"),
        ("vid4", ["city"], "hr/{clip}", "bix4/{clip}", "vid4"),
        ("Vid4", ["city"], "", "BIx4/{clip}", "vid4-lq-only"),
        ("SPMCS/LQ", ["car05"], "", "{clip}", "spmcs-lq-only"),
        ("UDM10/GT", ["000"], "{clip}", "", "udm10-bd"),
    ],
)
def test_look_alikes_do_not_get_a_datasets_name(data: str, names, gt_pattern: str, lq: str, expected: str) -> None:
    lay_out(Path(data), names, gt_pattern, *filter(None, [lq]))
    (result,) = datasets.find_datasets(Path(data))
    assert (result.name, len(result.clips)) == (expected, len(names))
    assert (bool(result.gt_paths), bool(result.inputs)) == (bool(gt_pattern), bool(lq))


def test_other_content_loses_the_name_and_another_size_is_stated() -> None:
    save(Path("full/REDS4/GT/011"), image(0, 1280, 720))
    (result,) = datasets.find_datasets(Path("full"), names=["reds4"])
    assert (result.name, result.card.task) == ("not-reds4-bi", "own") and "011" in result.remark
    save(Path("crop/REDS4/GT/011"), image())
    (result,) = datasets.find_datasets(Path("crop"))
    assert result.altered_clips() == ["011"] and "not the published" in PreparedDataset(result, None, Path("work")).part


@pytest.mark.slow
def test_real_clips_match_their_fingerprints_and_no_others(shared) -> None:
    files = {("reds4", "000"): "reds4/000_input.mkv", ("reds4", "011"): "reds4/011_BasicVSRPP.mp4"}
    files |= {("vid4", "foliage"): "vid4/foliage.mkv", ("vid4", "walk"): "videolq/033.mp4"}
    files |= {("videolq", name): f"videolq/{name}.mp4" for name in ("024", "035")}
    paths = {key: shared(f"data/testsets/{name}") for key, name in files.items()}
    for (dataset, clip), other in itertools.product(paths, repeat=2):
        verdict = fingerprints.compare(paths[other], cards.load(dataset).fingerprints[clip])
        assert (verdict == "same") == (other == (dataset, clip))
    assert fingerprints.fingerprint(paths["vid4", "foliage"]) == cards.load("vid4").fingerprints["foliage"]
    Path("unnamed").mkdir()
    Path("unnamed/011.mp4").symlink_to(paths["reds4", "011"])
    assert [item.name for item in datasets.find_datasets(Path("unnamed"))] == ["reds4-bi"]


@pytest.mark.slow
def test_methods_under_align_common_are_scored_on_the_same_pixels() -> None:
    """A method with other colours is scored uncorrected, and must still be cropped to what the others show."""
    gt = image(0, 128, 128)
    output = recipes.FIXED["bi"](gt).repeat(4, axis=0).repeat(4, axis=1)
    save(Path("clips/a"), gt)
    save(Path("inner/a"), output[8:-8, 8:-8])
    methods = {"whole": nearest, "dark": lambda frames: nearest(frames) * 0, "inner": "inner"}
    result = bench(methods, data="clips", metrics="psnr@rgb", align="common")
    errors = {"whole": output - gt.astype(float), "inner": output - gt.astype(float), "dark": gt.astype(float)}
    expected = {name: 10 * np.log10(255**2 / np.mean(error[8:-8, 8:-8] ** 2)) for name, error in errors.items()}
    assert result.values.set_index("method")["value"].to_dict() == pytest.approx(expected, abs=1e-3)
