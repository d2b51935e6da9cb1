"""Injected faults match their names, and get the regression test's verdict on a file with that fault."""

import json
from pathlib import Path

import numpy as np
import pytest
from drifting import draw_run

from oasis import cli
from oasis.extras.references import faults

pytestmark = pytest.mark.slow
VIDEO = draw_run(9)


def test_faults_are_what_they_are_called() -> None:
    faulty = {(fault, grade): frames.astype(int) for fault, grade, frames in faults.faulty_videos(VIDEO)}
    assert len(faulty) == 24
    assert np.array_equal(faulty["a repeated frame", 2], VIDEO[[0, 1, 2, 3, 4, 4, 4, 7, 8, 9]])
    drift = np.median(faulty["a drift of colour", 8] - VIDEO, axis=(1, 2))
    assert drift[0].tolist() == [1, 0, -1] and drift[-1].tolist() == [8, 0, -8]
    seam = np.median(faulty["a seam", 8] - VIDEO, axis=(0, 1, 3))
    assert seam[31:33].tolist() == [-4, 4] and not seam[:20].any() and seam.sum() == 0
    jump = faulty["a jump between chunks", 4]
    assert np.array_equal(jump[:5], VIDEO[:5]) and np.array_equal(jump[5:, :, 4:], VIDEO[5:, :, :-4])
    details = [np.abs(np.diff(faulty["blur", grade], axis=2)).mean() for grade in faults.FAULTS["blur"].grades]
    assert details == sorted(details, reverse=True)
    black = (faulty["a black patch in one frame", 4] == 0).all(axis=3).mean(axis=(1, 2))
    assert black[5] == pytest.approx(0.04, abs=0.005) and black.sum() == black[5]


@pytest.mark.parametrize("video", [VIDEO[0], VIDEO[:1, :2, :1], np.random.default_rng(0).normal(size=(16, 1, 8, 8))])
def test_images_and_latents_get_no_faults_of_time(video: np.ndarray) -> None:
    names = {fault for fault, _, _ in faults.faulty_videos(video)}
    assert "a drift of colour" in names and not names & {"a repeated frame", "a jump between chunks"}


def test_the_trial_says_what_the_regression_test_does(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.chdir(tmp_path)
    Path("refs/boat").mkdir(parents=True)
    for seed in range(3):
        np.save(f"refs/boat/{seed}.npy", draw_run(seed))
    np.save("boat.npy", VIDEO)

    def verify(*args: str) -> tuple[int, str]:
        return cli.main(["verify", "--references", "refs", *args]), "".join(capsys.readouterr())

    status, output = verify("boat.npy", "--faults", "--json")
    tried = json.loads(output)["prompts"][0]["faults"]
    assert status == 0 and {"changed", "noise"} <= {item["answer"] for item in tried}
    for item, faulty in list(zip(tried, faults.faulty_videos(VIDEO), strict=True))[::3]:
        np.save("boat.npy", faulty.frames)
        assert json.loads(verify("boat.npy", "--json")[1])["answer"] == item["answer"]
    np.save("boat.npy", VIDEO // 2)
    status, output = verify("boat.npy", "--faults")
    assert status == 2 and "boat.npy already fails" in output
    status, output = verify("--faults")
    assert status == 2 and "needs 4 runs" in output
    np.save("refs/boat/9.npy", VIDEO)
    status, output = verify("--faults", "--markdown")
    caught = sum(item["answer"] == "changed" for item in tried)
    assert status == 0 and f"3 references catches {caught} " in output
    assert output.count("\n| boat | ") == len(faults.FAULTS)
