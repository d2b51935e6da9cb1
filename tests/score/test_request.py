"""Ground truth among other versions of the same clips."""

from pathlib import Path

import pytest

from oasis.score import registry
from oasis.score.request import ScoreRequest, plan


def clips(root: Path, *names: str) -> Path:
    for name in names:
        (root / name).mkdir(parents=True)
        (root / name / "0001.png").touch()
    return root


@pytest.mark.parametrize("subfolder", ["{clip}/original", "{clip}/truth", "GT/{clip}", "val_sharp/{clip}"])
@pytest.mark.parametrize("dataset", [None, "vid4"])
def test_ground_truth_beside_its_input_is_found(tmp_path: Path, subfolder: str, dataset: str | None) -> None:
    names = ("calendar", "city", "foliage", "walk")
    beside = {"{clip}/original": "{clip}/bicubic", "{clip}/truth": "{clip}/blur4", "GT/{clip}": "LR/{clip}"}.get(
        subfolder, "val_sharp_bicubic/X4/{clip}"
    )
    gt = clips(tmp_path / "set", *(item.replace("{clip}", name) for name in names for item in (subfolder, beside)))
    outputs = clips(tmp_path / "results", *names)
    planned = plan(ScoreRequest(outputs=outputs, gt=gt, dataset=dataset, metrics="psnr"))
    assert {job.clip: job.reference for job in planned.jobs} == {
        name: gt / subfolder.replace("{clip}", name) for name in names
    }
    assert all(job.output for job in planned.jobs)


def test_names_that_a_user_gives_hold_for_whole_names(tmp_path: Path) -> None:
    gt = clips(tmp_path / "set", "a/original", "a/input", "b/original", "b/input")
    request = ScoreRequest(outputs=clips(tmp_path / "results", "a", "b"), gt=gt, names=("{clip}={clip}/original",))
    assert [(job.clip, job.output is not None) for job in plan(request).jobs] == [
        ("a/original", True),
        ("b/original", True),
    ]


def test_one_clip_among_its_versions(tmp_path: Path) -> None:
    gt = clips(tmp_path / "calendar", "original", "bicubic")
    (job,) = plan(ScoreRequest(outputs=clips(tmp_path, "mine") / "mine", gt=gt)).jobs
    assert job.reference == gt / "original"


def test_clips_that_are_called_like_versions_are_clips(tmp_path: Path) -> None:
    gt, outputs = (clips(tmp_path / root, "original", "remake") for root in ("set", "results"))
    assert [job.clip for job in plan(ScoreRequest(outputs=outputs, gt=gt)).jobs] == ["original", "remake"]


def test_clips_without_an_input_are_named(tmp_path: Path) -> None:
    gt, outputs = (clips(tmp_path / root, "a", "b") for root in ("set", "results"))
    request = ScoreRequest(outputs=outputs, gt=gt, lq=clips(tmp_path / "lq", "a", "c"))
    assert plan(request).notes == (f"{tmp_path / 'lq'}: no input for: b",)


@pytest.mark.parametrize("family", ["ewarp", "ewarp_excess"])
def test_a_hyphenated_name_belongs_to_the_longest_family(family: str) -> None:
    assert registry.parse_names(f"{family}-dis-full-occ-x1000") == (f"{family}@dis-full-occ-x1000",)
