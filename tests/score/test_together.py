"""Outputs of one clip that are scored together share work, but never values or failures."""

from collections import Counter
from dataclasses import replace
from unittest import mock

import numpy as np
import pytest
import torch
from PIL import Image

import oasis
from oasis.data import builtin
from oasis.data.video.source import frame_arrays
from oasis.data.weights import find_weights
from oasis.score import clip, decoded
from oasis.score.metrics import flow, lpips_features, perceptual
from oasis.score.request import ScoreRequest, plan

FRAMES = 7
METRICS = "psnr,ssim,lpips,tlp@stablevsr,tof@farneback,ewarp_excess@dis-full-occ-x1000,flicker@vbench"


def write(folder, frames):
    folder.mkdir(parents=True)
    for number, frame in enumerate(frames):
        Image.fromarray(frame).save(folder / f"{number:08d}.png", compress_level=1)


@pytest.fixture
def gt(tmp_path):
    frames = builtin.render_clip("chelsea-zoom", frames=FRAMES, height=96, width=128, degraded=False).hr
    write(tmp_path / "gt/clip", frames)
    return np.stack(frames)


@pytest.fixture(params=[False, True], ids=["in memory", "streamed"])
def cached_bytes(request, monkeypatch):
    if request.param:
        monkeypatch.setattr(decoded, "CACHED_BYTES", 96 * 128 * 3)


def jobs_of(root, outputs, metrics, **options):
    for name, frames in outputs.items():
        write(root / name / "clip", frames)
    requests = (ScoreRequest(outputs=root / name, gt=root / "gt", metrics=metrics, **options) for name in outputs)
    return [plan(request).jobs[0] for request in requests]


def together(jobs):
    return clip.score_together([clip.Scoring(job) for job in jobs])


def assert_as_alone(jobs, scores):
    assert repr(scores) == repr([clip.score_clip(job) for job in jobs])  # NaN equals nothing


@pytest.mark.slow
@pytest.mark.usefixtures("cached_bytes")
def test_the_work_on_the_ground_truth_is_done_once_and_changes_no_bit(gt, tmp_path, monkeypatch, published):
    monkeypatch.setenv("OASIS_WEIGHTS", str(published("alexnet")))
    jobs = jobs_of(tmp_path, {f"m{bit}": gt ^ 2**bit for bit in range(3)}, METRICS)
    features = lpips_features.Lpips.features
    with (
        mock.patch.object(clip, "frame_arrays", wraps=frame_arrays) as decodings,
        mock.patch.object(lpips_features.Lpips, "features", autospec=True, side_effect=features) as passes,
        mock.patch.object(flow, "dis_flow", wraps=flow.dis_flow) as dis,
        mock.patch.object(flow, "farneback_flow", wraps=flow.farneback_flow) as farneback,
    ):
        scores = together(jobs)
    assert {result.status for one in scores for result in one.values.values()} == {"ok"}
    assert list(Counter(call.args[0] for call in decodings.call_args_list).values()) == [1] * 4
    assert passes.call_count == 2 * 4 * FRAMES  # for LPIPS and for tLP
    assert (dis.call_count, farneback.call_count) == (2 * (FRAMES - 1), 4 * (FRAMES - 1))
    assert_as_alone(jobs, scores)


@pytest.mark.gpu
@pytest.mark.skipif(not torch.cuda.is_available(), reason="needs a CUDA device")
def test_a_gpu_shares_the_features_and_gives_the_values_of_the_cpu(gt, tmp_path, monkeypatch, published):
    monkeypatch.setenv("OASIS_WEIGHTS", str(published("alexnet", "vgg16", "dists")))
    monkeypatch.setattr("oasis.score.metrics.groups._failure_on_gpu", lambda *_: None)  # it would record the device
    on_cpu = jobs_of(tmp_path, {"a": gt ^ 4, "b": gt ^ 8}, "lpips@alex-first1,dists@pyiqa-first1,tlp@stablevsr")
    jobs = [replace(job, device="cuda") for job in on_cpu]
    network = perceptual._load_dists(find_weights("dists"), find_weights("vgg16"), "cuda")
    with mock.patch.object(network, "forward_once", wraps=network.forward_once) as passes:
        scores = together(jobs)
    assert passes.call_count == 2 + 1
    assert_as_alone(jobs, scores)
    for ours, expected in zip(scores, together(on_cpu), strict=True):
        for name, result in ours.values.items():
            assert result.value == pytest.approx(expected.values[name].value, abs=1e-5, rel=1e-3), result


@pytest.mark.slow
@pytest.mark.usefixtures("cached_bytes")
def test_a_faulty_output_fails_alone(gt, tmp_path):
    faults = {"flipped": gt[:, ::-1], "short": gt[:4], "damaged": gt ^ 1, "late": np.roll(gt, 2, axis=0)}
    jobs = jobs_of(tmp_path, {"first": gt ^ 1, **faults, "last": gt ^ 2}, "psnr,tof@farneback,sharpness")
    (tmp_path / "damaged/clip/00000004.png").write_bytes(b"\x89PNG")
    scores = together(jobs)
    assert [one.values["psnr@y"].status for one in scores] == ["ok", *["failed"] * 4, "ok"]
    assert_as_alone(jobs, scores)


@pytest.mark.usefixtures("cached_bytes")
def test_a_damaged_ground_truth_fails_every_output(gt, tmp_path):
    jobs = jobs_of(tmp_path, {"first": gt ^ 1, "second": gt ^ 2}, "psnr")
    (tmp_path / "gt/clip/00000004.png").write_bytes(b"\x89PNG")
    assert all("00000004.png" in one.values["psnr@y"].reason for one in together(jobs))


@pytest.mark.slow
@pytest.mark.usefixtures("cached_bytes")
def test_outputs_of_other_regions_and_frames_get_their_own_references(gt, tmp_path):
    outputs = {"whole": gt ^ 1, "later": gt[3:] ^ 1, "cropped": gt[:, :80, :112] ^ 1}
    jobs = [replace(job, policy="common") for job in jobs_of(tmp_path, outputs, "psnr,tof@farneback")]
    scores = together(jobs)
    assert len({one.facts.compared for one in scores}) == 3
    assert [one.values["psnr@y"].value > 45 for one in scores] == [True] * 3
    assert_as_alone(jobs, scores)


def test_evaluate_scores_baselines_together_and_again_alone_after_a_lost_job(gt, monkeypatch):
    sizes = []
    score = clip.score_together

    def score_or_fail(outputs):
        sizes.append(len(outputs))
        if any("baseline 1" in str(output.job.output) for output in outputs):
            raise MemoryError
        return score(outputs)

    alone = oasis.evaluate(gt ^ 2, gt, metrics="psnr")
    monkeypatch.setattr(clip, "score_together", score_or_fail)
    with pytest.warns(UserWarning, match="memory"):
        table = oasis.evaluate(gt ^ 1, gt, metrics="psnr", baselines={"b": gt ^ 2, "c": gt ^ 4}, strict=False)
    assert sizes == [3, 3, 1, 1, 1, 1]
    assert list(table["n_ok"]) == [1, 1, 0] and table["mean"][1] == alone["mean"][0]
