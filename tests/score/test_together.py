"""Outputs of one clip that are scored together share work, but never values or failures."""

import gc
import itertools
import pkgutil
import threading
import time
import weakref
from collections import Counter
from dataclasses import replace
from unittest import mock

import numpy as np
import pytest
import torch
from PIL import Image

import oasis
from oasis.data import builtin
from oasis.data.video import stills
from oasis.data.video.source import frame_arrays
from oasis.data.weights import find_weights
from oasis.score import alignment, clip, decoded, pipeline
from oasis.score.metrics import flow, lpips_features, perceptual, pixel, sharing
from oasis.score.metrics.meter import Frame, Framewise, Setting, batched
from oasis.score.request import ScoreRequest, plan

FRAMES = 7
METRICS = "psnr,ssim,lpips,tlp@stablevsr,tof@farneback,ewarp_excess@dis-full-occ-x1000,flicker@vbench"
ON_A_GPU = (
    *("psnr", "psnr@y-rounded", "ssim", "ssim@pyiqa", "ssim@torchmetrics", "lpips@alex-first2", "tlp@stablevsr"),
    *("flicker@vbench", "sharpness", "colour@shift", "seams@chunk", "boundary@tile-32x32"),
)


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
    assert repr(scores) == repr([together([job])[0] for job in jobs])  # NaN equals nothing


@pytest.mark.slow
@pytest.mark.usefixtures("cached_bytes")
def test_the_work_on_the_ground_truth_is_done_once_and_changes_no_bit(gt, tmp_path, monkeypatch, published):
    monkeypatch.setenv("OASIS_WEIGHTS", str(published("alexnet")))
    jobs = jobs_of(tmp_path, {f"m{bit}": gt ^ 2**bit for bit in range(3)}, METRICS)
    features = lpips_features.Lpips.features
    with (
        mock.patch.object(decoded, "frame_arrays", wraps=frame_arrays) as decodings,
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
def test_a_gpu_takes_the_outputs_as_a_batch_without_a_wait_and_gives_the_values_of_the_cpu(
    gt, tmp_path, monkeypatch, published
):
    monkeypatch.setenv("OASIS_WEIGHTS", str(published("alexnet", "vgg16", "dists")))
    monkeypatch.setattr("oasis.score.metrics.groups._failure_on_gpu", lambda *_: None)  # it would record the device
    write(tmp_path / "lq/clip", gt[:, 2::4, 2::4])
    metrics = f"{','.join(ON_A_GPU)},dists@pyiqa-first1"
    on_cpu = jobs_of(tmp_path, {"a": gt ^ 4, "b": gt ^ 8}, metrics, lq=tmp_path / "lq")
    jobs = [replace(job, device="cuda") for job in on_cpu]
    together(jobs)  # loads the networks and constants
    add = pipeline._Output.add

    def add_without_waiting(*arguments):
        torch.cuda.set_sync_debug_mode("error")
        add(*arguments)
        torch.cuda.set_sync_debug_mode("default")

    monkeypatch.setattr(pipeline._Output, "add", add_without_waiting)
    network = perceptual._load_dists(find_weights("dists"), find_weights("vgg16"), "cuda")
    with mock.patch.object(network, "forward_once", wraps=network.forward_once) as passes:
        scores = together(jobs)
    assert [len(call.args[0]) for call in passes.call_args_list] == [2, 1]
    for ours, expected in zip(scores, together(on_cpu), strict=True):
        for name, result in ours.values.items():
            assert result.value == pytest.approx(expected.values[name].value, abs=1e-5, rel=1e-3), result


@pytest.mark.parametrize("name", pixel.PROTOCOLS)
def test_a_batch_has_the_values_of_its_frames(name):
    frames = torch.randint(256, (4, 163, 170, 3), dtype=torch.uint8, generator=torch.Generator().manual_seed(0))
    frames[1:] = frames[:1] ^ frames[1:] >> torch.tensor([2, 4, 6], dtype=torch.uint8).view(3, 1, 1, 1)
    view, compare, options = pixel.PROTOCOLS[name]
    alone = torch.cat([compare(view(frame), view(frames[:1]), **options) for frame in frames[1:].split(1)])
    assert torch.allclose(compare(view(frames[1:]), view(frames[:1]), **options), alone, rtol=0, atol=1e-6)
    assert alone.diff().min() > 0


@pytest.mark.parametrize(("device", "sizes"), [("cpu", [1, 1, 1]), ("cpu:0", [3])], ids=["CPU", "as on a GPU"])
def test_each_frame_of_a_batch_gets_its_own_value(device, sizes):
    images = [np.full((4, 6, 3), level, np.uint8)[:, 1:] for level in (3, 5, 7)]
    mean = mock.Mock(side_effect=lambda pixels, _: pixels.flatten(1).float().mean(dim=1))
    with sharing.between_outputs(len(images)):
        values = [batched("mean", mean)(frame, None).item() for frame in Frame.batch(images, device)]
    assert values == [3, 5, 7]
    assert [len(call.args[0]) for call in mean.call_args_list] == sizes


def test_a_cpu_scores_a_frame_without_a_copy():
    image = np.zeros((4, 6, 3), np.uint8)
    assert np.shares_memory(Frame.batch([image], "cpu")[0].pixels.numpy(), image)


def test_a_value_from_the_device_that_is_not_a_number_withholds_the_mean():
    values = iter(torch.tensor([1.0, torch.nan, 3.0]))
    meter = Framewise({"psnr@y": lambda *_: next(values)}, Setting(clip="a", frames=3, height=1, width=1))
    for _ in range(3):
        meter.add(Frame(np.zeros((1, 1, 3), np.uint8)), None)
    result = meter.result()["psnr@y"]
    assert result.status == "failed" and "frame 1 " in result.reason


@pytest.mark.usefixtures("cached_bytes")
@pytest.mark.parametrize("error", [KeyboardInterrupt, MemoryError])
@pytest.mark.parametrize("where", ["oasis.score.metrics.pixel.row_strips", "oasis.data.video.stills.decode_image"])
def test_an_interruption_in_any_thread_reaches_the_caller_and_ends_all_threads(gt, tmp_path, monkeypatch, error, where):
    jobs = jobs_of(tmp_path, {"first": gt ^ 1, "second": gt ^ 2}, "psnr")
    calls, function, threads = itertools.count(), pkgutil.resolve_name(where), set(threading.enumerate())

    def fail_later(*arguments):
        if next(calls) >= 8:
            raise error
        return function(*arguments)

    monkeypatch.setattr(where, fail_later)
    with pytest.raises(error):
        together(jobs)
    assert not [thread for thread in set(threading.enumerate()) - threads if thread.name.startswith("oasis")]


def test_an_interruption_before_the_first_frame_reaches_the_caller(gt, tmp_path, monkeypatch):
    jobs = jobs_of(tmp_path, {"output": gt ^ 1}, "psnr")
    monkeypatch.setattr(decoded, "clip_info", mock.Mock(side_effect=KeyboardInterrupt))
    with pytest.raises(KeyboardInterrupt):
        together(jobs)


def test_the_decoders_stay_a_few_frames_ahead_of_the_metrics(tmp_path, monkeypatch):
    frames = np.random.default_rng(0).integers(0, 250, (60, 16, 16, 3), dtype=np.uint8)
    write(tmp_path / "gt/clip", frames)
    (job,) = jobs_of(tmp_path, {"slow": frames + 1}, "psnr", align="as-is")
    monkeypatch.setattr(decoded, "CACHED_BYTES", 1)
    decodings, leads = mock.Mock(wraps=stills.decode_image), []
    monkeypatch.setattr(stills, "decode_image", decodings)

    def add(*_):
        time.sleep(0.003)
        leads.append(decodings.call_count / 2 - len(leads))

    monkeypatch.setattr(pixel.PixelMeter, "add", add)
    together([job])
    assert len(leads) == 60 and 2 < max(leads) < 20


def test_all_frames_are_checked_while_the_metrics_score_the_last_ones(tmp_path, monkeypatch):
    frames = np.random.default_rng(0).integers(0, 250, (30, 16, 16, 3), dtype=np.uint8)
    write(tmp_path / "gt/clip", frames)
    (job,) = jobs_of(tmp_path, {"slow": frames + 1}, "psnr", align="as-is")
    monkeypatch.setattr(decoded, "CACHED_BYTES", 10 * frames[0].nbytes)
    is_checked, waits, confirm = threading.Event(), [], alignment._confirmed
    monkeypatch.setattr(alignment, "_confirmed", lambda comparison: (confirm(comparison), is_checked.set())[0])
    monkeypatch.setattr(pixel.PixelMeter, "add", lambda *_: waits.append(is_checked.wait(30 * (len(waits) == 29))))
    together([job])
    assert len(waits) == 30 and waits[-1] and not waits[0]


def test_a_misaligned_output_is_not_scored_to_its_end(tmp_path, monkeypatch):
    frames = np.random.default_rng(0).integers(0, 250, (200, 48, 48, 3), dtype=np.uint8)
    write(tmp_path / "gt/clip", frames)
    (job,) = jobs_of(tmp_path, {"flipped": frames[:, ::-1]}, "psnr")
    monkeypatch.setattr(decoded, "CACHED_BYTES", 3 * frames[0].nbytes)
    monkeypatch.setattr(pixel.PixelMeter, "add", add := mock.Mock(side_effect=lambda *_: time.sleep(0.05)))
    assert together([job])[0].mismatch and add.call_count < 100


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


@pytest.mark.parametrize("is_aligned", [True, False])
def test_frames_are_freed_without_the_garbage_collector(gt, tmp_path, monkeypatch, is_aligned):
    (job,) = jobs_of(tmp_path, {"output": gt ^ 1 if is_aligned else gt[:, ::-1]}, "psnr")
    references = []

    def read(*args, **options):
        for frame in frame_arrays(*args, **options):
            references.append(weakref.ref(frame))
            yield frame

    monkeypatch.setattr(decoded, "frame_arrays", read)
    gc.disable()
    try:
        (scores,) = together([job])
        kept = sum(reference() is not None for reference in references)
    finally:
        gc.enable()
    assert bool(scores.mismatch) != is_aligned and len(references) == 2 * FRAMES
    assert kept == 0 if is_aligned else kept < FRAMES


def test_one_misleading_frame_does_not_stop_the_metrics(tmp_path, monkeypatch):
    frames = builtin.render_clip("chelsea-zoom", frames=24, height=96, width=128).hr
    output = frames ^ 1
    output[6] = np.roll(output[6], 5, axis=1)  # the middle of the beginning
    write(tmp_path / "gt/clip", frames)
    (job,) = jobs_of(tmp_path, {"output": output}, "psnr")
    monkeypatch.setattr(decoded, "CACHED_BYTES", 12 * frames[0].nbytes)
    monkeypatch.setattr(pipeline, "measure_together", measure := mock.Mock(wraps=pipeline.measure_together))
    monkeypatch.setattr(alignment, "_compare", compare := mock.Mock(wraps=alignment._compare))
    assert together([job])[0].values["psnr@y"].status == "ok"
    assert measure.call_count == 1
    assert [call.kwargs["of_all_frames"] for call in compare.call_args_list] == [False, False, True]
