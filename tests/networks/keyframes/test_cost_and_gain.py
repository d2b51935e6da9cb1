"""Frames are transferred only where that saves time, and a cell's limit follows what the network adds there."""

import runpy
import sys
from dataclasses import replace
from pathlib import Path

import pandas as pd
import pytest
import torch
import torch.nn.functional as F

from oasis.data.video.reading import read_clip
from oasis.data.video.target import write_clip
from oasis.networks.keyframes import flow, matching, overhead
from oasis.networks.keyframes.amplification import Amplification
from oasis.networks.keyframes.backoff import MATCHING_SHARE
from oasis.networks.keyframes.settings import SELF_FITTING
from oasis.networks.keyframes.stream import KeyFrameStream
from oasis.networks.keyframes.transfer import KeyFrame

SCRIPT = Path(__file__).parents[3] / "benchmarks" / "experiments" / "key_frame_artefacts.py"


def random(*shape):
    return torch.rand(shape, generator=torch.Generator().manual_seed(sum(shape)))


def pan(length, spots=0):
    """Return a smooth pan. In every frame, some spots appear that no other frame has."""
    layers = (random(1, 1, 192 // grain, 320 // grain) - 0.5 for grain in (32, 12))
    scene = sum(F.interpolate(layer, (192, 320), mode="bicubic") for layer in layers)[0].expand(3, -1, -1)
    gt = torch.stack([0.5 * scene[..., t : t + 256] for t in range(length)])
    for number, frame in enumerate(gt):
        for top, left in (random(number + 1, spots, 2)[0] * torch.tensor([180, 240])).int().tolist():
            frame[:, top : top + 6, left : left + 6] = 1
    return gt


def downscaled(gt):
    return F.interpolate(gt, scale_factor=0.5, mode="bicubic", antialias=True)


def run(gt, **settings):
    """Return the share that is computed of each frame, and the frames that the network got whole, in order."""
    whole = []

    def network(number, crop):
        whole.extend([number] * (crop is None))
        return gt[number] if crop is None else gt[(number, ..., *crop.slices(2))]

    stream = KeyFrameStream(downscaled(gt), network, 2, replace(SELF_FITTING, **settings))
    return [output.computed for output in stream.outputs()], whole


@pytest.mark.slow
def test_a_fast_network_gets_busy_frames_whole_and_easy_ones_are_still_transferred():
    busy = pan(17, spots=2)
    assert sum(share < 1 for share in run(busy, overhead=0.02)[0]) >= 4
    assert set(run(busy, overhead=0.8)[0]) == {1}
    assert run(pan(17), overhead=0.8)[0].count(1) == 3


def test_format_6_matches_one_frame_of_each_group_after_one_that_lost_time(monkeypatch):
    matched, match = [], matching.Matcher.match
    monkeypatch.setattr(matching.Matcher, "match", lambda *call: matched.extend(call[1]) or match(*call))
    run(pan(9, spots=2), overhead=1.5, backs_off=False)
    first_group = len(matched)
    run(pan(33, spots=2), overhead=1.5, backs_off=False)
    assert first_group >= 7 and len(matched) == 2 * first_group + 3


@pytest.mark.parametrize("share", [0.05, 0.15, 0.3, 0.8])
def test_a_fruitless_search_takes_at_most_a_fiftieth_of_the_time(monkeypatch, share):
    matched, match = [], matching.Matcher.match
    monkeypatch.setattr(matching.Matcher, "match", lambda *call: matched.extend(call[1]) or match(*call))
    assert run(pan(33, spots=60), overhead=share)[0] == [1] * 33
    assert 0 < len(matched) * MATCHING_SHARE * share <= 33 / 50


@pytest.mark.slow
def test_the_search_resumes_when_the_video_calms_down():
    gt = torch.cat([pan(8, spots=60), pan(33)[8:]])
    shares, _ = run(gt, overhead=0.2)
    assert set(shares[:17]) == {1} and shares[17:].count(1) == 2


@pytest.mark.slow
@pytest.mark.sampled(2)
@pytest.mark.parametrize("flashes", [(), (4,), (2, 5, 6), (9, 10, 12, 15), range(1, 25, 2)])
def test_the_network_runs_once_on_each_key_frame(flashes):
    gt = pan(25)
    gt[list(flashes)] *= -1
    shares, whole = run(gt)
    assert sorted(whole) == [number for number, share in enumerate(shares) if share == 1]


def test_a_mismatch_counts_where_the_network_adds_detail():
    lq = downscaled(pan(1)).repeat(3, 1, 1, 1)
    lq[1] += 0.1 * (random(1, 96, 128) - 0.5)
    output = F.interpolate(lq[:1], scale_factor=2, mode="bicubic")[0]
    output[..., 128:] += 0.4 * (random(1, 192, 128) - 0.5)
    matcher, key = matching.Matcher(lq), KeyFrame(lq[:1], output.permute(1, 2, 0).contiguous())
    (match,) = matcher.match([(1, 0, 2)], 0.0)
    amplification = Amplification((matcher.grey - flow.blur(matcher.grey)).square(), [key, key])
    risk = amplification.risk(1, (0, 2), match, torch.ones(1, 1, 12, 16))
    assert risk[..., 9:].min() > 10 * risk[..., :7].max()


def test_blurring_is_no_invention():
    lq = 0.4 * (random(1, 3, 48, 64) - 0.5)
    outputs = flow.blur(lq), lq + 0.2 * (random(1, 1, 48, 64) - 0.5)
    blurred, textured = (KeyFrame(lq, output[0].permute(1, 2, 0).contiguous()) for output in outputs)
    assert blurred.invented_detail < 0.02 * blurred.noise
    assert textured.invented_detail == pytest.approx(textured.noise, rel=0.02)


@pytest.mark.parametrize("size", [(8, 8), (9, 31), (64, 100), (99, 17)])
def test_matrices_resample_small_images_as_the_filters_do(size):
    images = random(2, 3, *size)
    means = flow.blur(flow.window_means(images))
    torch.testing.assert_close(flow._wide_means(images), means)
    torch.testing.assert_close(flow.enlarge(means, size), F.interpolate(means, size, mode="bilinear"))


def test_the_timed_call_transfers_even_busy_frames_but_no_repeated_one():
    assert overhead.transfer_call(downscaled(pan(9, spots=5)), 2)() == 7
    assert overhead.transfer_call(downscaled(pan(1)).repeat(9, 1, 1, 1), 2)() == 0


@pytest.mark.slow
@pytest.mark.exhaustive
def test_the_script_measures_and_fits_a_published_network(shared, published, monkeypatch, tmp_path, capsys):
    monkeypatch.setenv("OASIS_WEIGHTS", str(published("realesr-general-x4v3")))
    monkeypatch.chdir(tmp_path)
    Path("lq").mkdir()
    lq = read_clip(shared("data/lq_real/dove_demo_004.mp4"), 29).frames[20:, :, :, 96:160]
    write_clip("lq/clip.mkv", lq, 25)
    for flags in ([], ["--fit"]):
        monkeypatch.setattr(sys, "argv", [SCRIPT.name, "--lq", "lq", *flags])
        runpy.run_path(str(SCRIPT), run_name="__main__")
    (row,) = pd.read_csv("runs/key-frame-artefacts/artefacts.csv").to_dict("records")
    assert row["computed"] < 1 and row["failing"] == 0 and 0 < row["worst"] <= 10
    assert Path("runs/key-frame-artefacts/clip.png").is_file()
    exponents = [float(line.split()[-1]) for line in capsys.readouterr().out.splitlines()[1:3]]
    assert sum(exponents) == pytest.approx(1, abs=0.02)
