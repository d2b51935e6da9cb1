"""Folders that keep only some frames under their original numbers get the scores that NumPy gives for those frames."""

import itertools
from collections.abc import Sequence
from pathlib import Path

import numpy as np
import pandas as pd
import pytest
from PIL import Image

from oasis import bench
from oasis.core.runs.store import Store
from oasis.data.degrade import recipes
from oasis.data.video.target import write_clip
from oasis.data.video.tensors import frames_to_tensor
from oasis.score import clip as clip_scoring
from oasis.score import execution
from oasis.score.request import ScoreRequest, plan

LENGTH = 100
ALL = range(LENGTH)
KEPT = {
    "three": (0, 50, 99),
    "every tenth": ALL[::10],
    "every tenth from 10": ALL[10::10],
    "uneven": (*ALL[:5], *ALL[6:12], 50, 99),
}
SELECTED = {"": ALL, "-3f": (0, 50, 99), "-every10": ALL[::10], "-every4": ALL[::4], "-first60": ALL[:60]}
_TEXTURE = np.random.default_rng(0).integers(40, 216, (4, 4 + LENGTH // 4, 3), np.uint8)
_PANORAMA = np.array(Image.fromarray(_TEXTURE).resize((32 + 2 * LENGTH, 32), Image.Resampling.BICUBIC))
GT = np.stack([_PANORAMA[:, 2 * number : 2 * number + 32] for number in ALL])
_NOISE = np.random.default_rng(1).normal(size=GT.shape) * np.linspace(1, 4, LENGTH).reshape(-1, 1, 1, 1)
OUTPUT = (GT + _NOISE).round().clip(0, 255).astype(np.uint8)
LQ = np.stack([recipes.FIXED["bi"](frame) for frame in GT])


def save(folder: Path, frames: np.ndarray, numbers: Sequence[int], origin: int = 0) -> Path:
    folder.mkdir(parents=True)
    for number in numbers:
        Image.fromarray(frames[number]).save(folder / f"{number + origin:08d}.png")
    return folder


def psnr(numbers: Sequence[int], output: np.ndarray = OUTPUT) -> float:
    errors = np.square(output[list(numbers)] - GT[list(numbers)].astype(float)).mean((1, 2, 3))
    return float(np.mean(10 * np.log10(255**2 / errors)))


def sharpness(numbers: Sequence[int], output: np.ndarray = OUTPUT) -> float:
    grey = np.pad((output[list(numbers)] @ [0.299, 0.587, 0.114]).round(), ((0, 0), (1, 1), (1, 1)), mode="reflect")
    around = grey[:, :-2, 1:-1] + grey[:, 2:, 1:-1] + grey[:, 1:-1, :-2] + grey[:, 1:-1, 2:]
    return float((around - 4 * grey[:, 1:-1, 1:-1]).var((1, 2)).mean())


def flicker(numbers: Sequence[int]) -> float:
    return 1 - np.abs(np.diff(OUTPUT[list(numbers)].astype(float), axis=0)).mean() / 255


def scores(output: Path, metrics: Sequence[str], **options) -> dict:
    (job,) = plan(ScoreRequest(outputs=output, metrics=",".join(metrics), **options)).jobs
    return clip_scoring.score_together([clip_scoring.Scoring(job)])[0].values


@pytest.fixture(autouse=True)
def quiet(recwarn: pytest.WarningsRecorder) -> None:
    """Collect the warnings about missing frames."""


@pytest.mark.slow
@pytest.mark.sampled(2)
@pytest.mark.parametrize("kept", KEPT.values(), ids=KEPT)
def test_metrics_select_frames_by_their_numbers(tmp_path: Path, kept: Sequence[int]) -> None:
    references = {
        "none": {},
        "whole": {"gt": save(tmp_path / "whole", GT, ALL)},
        "whole from 1": {"gt": save(tmp_path / "from-1", GT, ALL, origin=1)},
        "the same frames": {"gt": save(tmp_path / "same", GT, kept)},
        "whole input": {"lq": save(tmp_path / "lq", LQ, ALL), "scale": 4},
    }
    origins = (0, 1) if kept[0] == 0 else (0,)  # 11, 21, 31 alone do not show where they began
    for origin, (reference, options) in itertools.product(origins, references.items()):
        output = save(tmp_path / f"{reference} {origin}", OUTPUT, kept, origin)
        metric, oracle = ("psnr@rgb", psnr) if "gt" in options else ("sharpness@laplacian", sharpness)
        values = scores(output, [*(metric + suffix for suffix in SELECTED), "flicker@vbench"], **options)
        assert values["flicker@vbench"].status == "unavailable", output
        for suffix, selected in SELECTED.items():
            present = [number for number in kept if number in selected]
            if suffix == "-3f" and len(present) < 3:
                assert values[metric + suffix].status == "failed", output
            else:
                assert values[metric + suffix].value == pytest.approx(oracle(present), rel=1e-3), (output, suffix)


@pytest.mark.slow
def test_either_clip_may_lack_frames_or_be_a_video_of_the_others(tmp_path: Path) -> None:
    three = KEPT["three"]
    gt, lq = save(tmp_path / "gt", GT, three), save(tmp_path / "lq", LQ, three)
    write_clip(tmp_path / "three.mkv", frames_to_tensor(OUTPUT[list(three)]), 25)
    pairs = [
        (save(tmp_path / "output", OUTPUT, ALL), {"gt": gt}),
        (tmp_path / "three.mkv", {"gt": gt}),
        (tmp_path / "three.mkv", {"gt": save(tmp_path / "whole", GT, ALL), "lq": lq}),
    ]
    for output, options in pairs:
        values = scores(output, ["psnr@rgb", "psnr@rgb-3f"], **options)
        assert [result.value for result in values.values()] == pytest.approx([psnr(three)] * 2)
    middle = save(tmp_path / "middle", GT, ALL[48:54])
    inputs = save(tmp_path / "whole-lq", LQ, ALL), save(tmp_path / "middle-lq", LQ, ALL[48:54])
    first, second = (scores(pairs[0][0], ["colour@shift"], gt=middle, lq=lq)["colour@shift"] for lq in inputs)
    assert first.value == second.value


def test_consecutive_frames_from_the_middle_keep_their_temporal_metrics(tmp_path: Path) -> None:
    kept, gt = ALL[48:54], save(tmp_path / "gt", GT, ALL[:60])
    values = scores(save(tmp_path / "middle", OUTPUT, kept), ["psnr@rgb-every10", "flicker@vbench"], gt=gt)
    assert values["psnr@rgb-every10"].value == pytest.approx(psnr([50]))
    assert values["flicker@vbench"].value == pytest.approx(flicker(kept))
    assert scores(save(tmp_path / "cut-off", OUTPUT, ALL[:6]), ["psnr@rgb"], gt=gt)["psnr@rgb"].status == "failed"


def test_numbers_that_do_not_count_frames_can_be_ignored(tmp_path: Path) -> None:
    output = save(tmp_path / "output", OUTPUT, ALL[::40])
    values = scores(output, ["flicker@vbench"], align="frames:start=0")
    assert values["flicker@vbench"].value == pytest.approx(flicker(ALL[::40]))


def test_a_datasets_length_allows_the_frames_that_a_metric_selects(tmp_path: Path) -> None:
    for folder, frames in (("gt", GT), ("outputs", OUTPUT)):
        save(tmp_path / folder / "000", frames, KEPT["three"])
    options = {"dataset": "reds4", "limit": 1}
    assert scores(tmp_path / "outputs", ["sharpness@laplacian"], **options)["sharpness@laplacian"].status == "ok"
    values = scores(tmp_path / "outputs", ["psnr@rgb-3f", "psnr@rgb"], gt=tmp_path / "gt", **options)
    assert values["psnr@rgb-3f"].value == pytest.approx(psnr(KEPT["three"]))
    assert values["psnr@rgb"].status == "failed"  # this ground truth is not that of REDS4


def test_only_stored_scores_that_took_positions_for_numbers_are_computed_again(tmp_path: Path) -> None:
    output, out = save(tmp_path / "output", OUTPUT, ALL[::10]), tmp_path / "scores"
    planned = plan(ScoreRequest(outputs=output, metrics="sharpness@laplacian,sharpness@laplacian-every20"))
    execution.run(planned, out, per_frame=True)
    assert pd.read_csv(out / "frames.csv")["frame"].tolist() == [*ALL[::10], *ALL[::20]]
    assert execution.ScoreRun(planned, out, per_frame=True).load_cached() == []
    store = Store(out / "rows")
    for path in (out / "rows").iterdir():
        record = store.get(path.stem)
        del record["facts"]["frame_numbers"], record["facts"]["matrix"]
        store.put(path.stem, record)
    (job,) = execution.ScoreRun(planned, out, per_frame=False).load_cached()
    assert job.measures == ("sharpness@laplacian-every20",)


@pytest.mark.slow
@pytest.mark.usefixtures("only_tables")
def test_the_benchmark_keeps_the_numbers_of_a_datasets_frames(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr("oasis.benchmark.steps.scoring.Scorer.measure_costs", lambda *_: None)
    three = KEPT["three"]
    layouts = {"generated": (three, None), "both": (three, three), "input": (ALL, three), "truth": (three, ALL)}
    for name, (gt, lq) in (layouts | {"real": (None, three)}).items():
        for folder, frames, numbers in (("GT", GT, gt), ("LQ", LQ, lq)):
            if numbers:
                save(Path("data", name, folder, "a"), frames, numbers)
    enlarged = LQ.repeat(4, 1).repeat(4, 2)
    method = {"nearest": lambda frames: frames.repeat_interleave(4, -1).repeat_interleave(4, -2)}
    metrics = "psnr@rgb,psnr@rgb-3f,sharpness@laplacian-3f,flicker@vbench"
    rows = bench(method, data="data", metrics=metrics, timing=False).rows.scores.set_index("measure")
    assert rows.loc[["psnr@rgb", "psnr@rgb-3f"], "value"].tolist() == pytest.approx([psnr(three, enlarged)] * 8)
    assert rows.loc["sharpness@laplacian-3f", "value"].tolist() == pytest.approx([sharpness(three, enlarged)] * 5, 1e-3)
    assert set(rows.loc["flicker@vbench", "status"]) == {"unavailable"}
