"""The speed of a metric is measured. A clock that only the metric advances stands for the machine."""

from types import SimpleNamespace

import numpy as np
import pytest
import torch

from oasis.score import registry, speeds
from oasis.score.metrics import dover, pixel

FRAMES = list(np.random.default_rng(0).integers(0, 256, (2, 40, 50, 3), np.uint8))


@pytest.fixture
def clock(monkeypatch):
    clock = SimpleNamespace(now=0.0, calls=0)
    monkeypatch.setattr(speeds, "time", SimpleNamespace(perf_counter=lambda: clock.now))
    return clock


@pytest.mark.parametrize(("per_pixel", "start_up", "calls"), [(1e-6, 0.5, 2), (1e-4, 0, 1)])
def test_a_warm_frame_gives_the_time_of_a_clip_and_a_slow_one_is_not_repeated(
    per_pixel, start_up, calls, clock, monkeypatch
):
    def score(batch, *_, **__):
        clock.now += per_pixel * batch.numel() / 3 + (0 if clock.calls else start_up)
        clock.calls += 1
        return torch.ones(len(batch))

    monkeypatch.setitem(pixel.PROTOCOLS, "ssim@y", pixel.Protocol(lambda x: x, score))
    size = 91, 1440, 2560
    measured = speeds.measure_speeds(speeds.timed_sizes([("ssim@y-every10", size)], "cpu"), FRAMES, "cpu")
    assert measured.seconds("ssim@y-every10", size, outputs=3) == pytest.approx(3 * 10 * 1440 * 2560 * per_pixel)
    assert clock.calls == calls


@pytest.mark.parametrize("side", [32, 128])
def test_the_given_frames_are_cropped_or_mirrored(side, monkeypatch):
    seen = []
    protocol = pixel.Protocol(lambda x: x, lambda _, gt: seen.append(gt[0].numpy()) or torch.ones(1))
    monkeypatch.setitem(pixel.PROTOCOLS, "psnr@rgb", protocol)
    speeds.measure_speeds({"psnr@rgb": (9, side, side)}, FRAMES, "cpu")
    assert [frame.shape for frame in seen] == [(side, side, 3)] * 2
    np.testing.assert_array_equal([frame[:32, :32] for frame in seen], [FRAMES[1][:32, :32], FRAMES[0][:32, :32]])


def test_dover_is_timed_by_one_of_its_passes(clock, monkeypatch):
    def branch(clip):
        clock.now += 3
        clock.calls += 1
        return torch.zeros(1)

    monkeypatch.setattr(dover.weights, "find_weights", lambda name: None)
    monkeypatch.setattr(dover, "_load", lambda *_: SimpleNamespace(technical=branch, aesthetic=branch))
    measured = speeds.measure_speeds({"dover@technical": (100, 256, 384)}, FRAMES, "cpu")
    assert (measured.seconds("dover@technical", (100, 720, 1280)), clock.calls) == (15 * 3, 1)


def test_a_gpu_is_timed_on_the_largest_frames_and_no_custom_metric_is_called():
    scored = [(name, (9, side, side)) for name in ("lpips@alex", "tof@tecogan", "mine@own") for side in (900, 64)]
    assert speeds.timed_sizes(scored, "cuda") == {"lpips@alex": (9, 900, 900), "tof@tecogan": (9, *speeds.CPU_SIZE)}


@pytest.mark.slow
def test_every_metric_without_weights_is_timed_unless_it_needs_facts_about_a_clip():
    names = {name for name, metric in registry.METRICS.items() if not metric.weights}
    measured = speeds.measure_speeds(dict.fromkeys(names, (20, 192, 320)), FRAMES, "cpu")
    assert {name for name in names - measured.keys() if "true-flow" not in name} == {"boundary@cut"}
    assert all(speed.per_pixel > 0 for speed in measured.values())
    assert measured.seconds("boundary@cut", (2, 1000, 1000)) == pytest.approx(2e6 * speeds.GUESS.per_pixel)
