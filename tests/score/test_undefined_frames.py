"""Black, flat and repeated frames, and the promises that hold for custom metrics too."""

import math
from pathlib import Path

import numpy as np
import pytest
import torch
from skimage import data

import oasis
from oasis.cli import main
from oasis.errors import UserError
from oasis.score import clip, comparability, registry, undefined_frames
from oasis.score.cache import ScoreCache
from oasis.score.request import ScoreRequest, plan

pytestmark = pytest.mark.filterwarnings("ignore:.*left out")


def pan(frames=6, side=64, black=()):
    photo = data.astronaut()
    pixels = np.stack([photo[60 : 60 + side, 160 + t : 160 + t + side] for t in range(frames)])
    pixels[list(black)] = 0
    return pixels


def save(folder, pixels):
    from PIL import Image

    folder.mkdir(parents=True)
    for number, frame in enumerate(pixels):
        Image.fromarray(frame).save(folder / f"{number:03d}.png")
    return folder


def asserting(output):
    assert output.any()
    return output.std()


@pytest.mark.parametrize(
    "function",
    [
        lambda output: output.std() / output.mean(),
        lambda output: output.std().log(),
        lambda output: 1 / float(output.std()),
        lambda output: math.log(output.std()),
        lambda output: torch.linalg.inv(output.std().reshape(1, 1)),
        asserting,
    ],
)
def test_undefined_frames_are_left_out_only_if_the_source_is_blank_too(function):
    pixels = pan(black=(0, 1, 4))
    expected = [float(function(torch.from_numpy(pixels[t]) / 255)) for t in (2, 3, 5)]
    with pytest.warns(UserWarning, match="frames 0-1, 4 "):
        frames = oasis.evaluate(pixels, metrics=function, lq=pixels, per="frame")
    assert list(frames["frame"]) == [2, 3, 5]
    assert list(frames["value"]) == pytest.approx(expected, rel=1e-5)
    (mean,) = oasis.evaluate(pixels, pixels, metrics=function).itertuples()
    assert mean.mean == pytest.approx(np.mean(expected), rel=1e-5)
    assert undefined_frames.count(mean.reason) == 3
    for source, remedy in (({}, "--lq"), ({"lq": pan(black=(0, 1))}, "frame 4 .*check"), ({"gt": pan()}, "check")):
        with pytest.warns(UserWarning, match=remedy):
            table = oasis.evaluate(pixels, metrics=[function, "sharpness"], align="as-is", strict=False, **source)
        assert list(table["mean"].isna()) == [True, False]


def test_a_frame_for_which_the_source_has_no_score_either_is_left_out():
    gt = pan()
    gt[2] //= 4

    def brightness(output):
        return output.mean() if output.max() > 0.5 else math.nan

    (mean,) = oasis.evaluate(gt ^ 1, gt, brightness).itertuples()
    assert mean.mean == pytest.approx(np.delete(gt ^ 1, 2, axis=0).mean() / 255, rel=1e-5)


def test_a_mean_over_only_some_clips_is_withheld(tmp_path):
    gt = {name: pan(2) for name in "abc"}
    outputs = {"a": gt["a"] ^ 1, "b": gt["b"] ^ 1, "c": pan(3)}
    with pytest.warns(UserWarning, match="3 frames"):
        (mean,) = oasis.evaluate(outputs, gt, "psnr", strict=False, out=tmp_path).itertuples()
    assert (math.isnan(mean.mean), mean.n_ok, mean.n_expected) == (True, 2, 3)
    assert (tmp_path / "summary.csv").read_text().splitlines()[1].startswith("psnr@y,,2,3")


def test_a_stored_mean_that_left_frames_out_unchecked_is_not_reused():
    job = plan(ScoreRequest(outputs=Path(data.data_dir, "astronaut.png"))).jobs[0]
    earlier = "niqe@basicsr is undefined for frames 2-3 (flat output): 2 of 4 frames left out"
    current = undefined_frames.describe("niqe@basicsr", dict.fromkeys((2, 3), "flat output"), 4)
    is_stale = ScoreCache(Path(), {}, {}).is_stale
    assert [is_stale(job, "niqe@basicsr", reason, {}) for reason in (earlier, current)] == [True, False]


def test_a_clip_without_a_defined_frame_fails():
    with pytest.raises(UserError, match=r"0-1 .*flat.*AssertionError"):
        oasis.evaluate(pan(2, black=(0, 1)), pan(2, black=(0, 1)), metrics=asserting)


def test_an_error_on_an_ordinary_frame_still_fails_the_clip():
    def broken(output):
        assert not output.any(), "a bug"
        return 1

    with pytest.raises(UserError, match="a bug"):
        oasis.evaluate(pan(black=(0,)), metrics=broken)


@pytest.mark.slow
@pytest.mark.exhaustive
def test_every_metric_without_weights_scores_black_flat_and_repeated_frames():
    gt = pan(16, 192, black=(0, 5))
    gt[6] = 128
    gt[7] = np.arange(192)[:, None]
    gt[11] = gt[10]
    names = [name for name, metric in registry.METRICS.items() if not metric.weights and "true-flow" not in name]
    names.remove("boundary@cut")
    table = oasis.evaluate(gt & 254, gt, names, lq=gt[:, ::4, ::4], per="clip").set_index("measure")
    assert np.isfinite(table["value"]).all()
    assert "frames 5-6 " in table["reason"]["ssim@tecogan"]


def test_the_command_names_the_frame_and_still_compares_methods(tmp_path, capsys):
    gt = pan(black=(3,))
    noisy = gt ^ np.random.default_rng(0).integers(0, 4, gt.shape, np.uint8)
    for name, pixels in {"gt": gt, "clean": gt ^ 1, "noisy": noisy}.items():
        save(tmp_path / name / "a", pixels)
    command = "score {0}/clean {0}/noisy --gt {0}/gt --metrics ssim@tecogan --out {0}/out --table {0}/table.md"
    for _ in ("computed", "cached"):
        assert main(command.format(tmp_path).split()) == 0
        assert "frame 3 " in capsys.readouterr().out
        assert "frame 3 " in (tmp_path / "table.md").read_text()
    tables = comparability.match_clips(*(tmp_path / "out" / name / "scores.csv" for name in ("clean", "noisy")))
    assert [table.rows[0].frames for table in tables] == [1, 2]
    assert {reason.kind for reason in comparability.find_differences(*tables)} == {"caution", "unknown"}


def test_an_infinite_ratio_does_not_cost_the_metrics_computed_with_it():
    gt = pan(1).repeat(4, axis=0)
    output = gt.copy()
    output[2:] ^= 1
    with pytest.warns(UserWarning, match="inf"):
        table = oasis.evaluate(output, gt, "boundary@chunk-2,boundary@tile-8x8", per="clip", strict=False)
    assert list(table["status"]) == ["failed", "ok"]


CUSTOM = """
import random, sys, numpy, torch
OFFSET = random.random()

class Restless:
    def __init__(self):
        self.total = float(torch.rand(()))

    def __call__(self, output):
        self.total += OFFSET + random.random() + numpy.random.rand() + float(torch.rand(()))
        return self.total

def exits(output):
    sys.exit(3)

def greedy(output):
    raise torch.OutOfMemoryError("CUDA")
"""


def test_a_custom_metric_with_state_and_noise_does_not_depend_on_earlier_clips(tmp_path):
    values = []
    for names in ("ab", "b"):
        (source := tmp_path / f"{names}.py").write_text(CUSTOM)
        table = oasis.evaluate(dict.fromkeys(names, pan(2)), metrics=f"{source}:Restless", per="clip")
        values.append(table["value"].iloc[-1])
    assert values[0] == values[1]


def test_only_a_lack_of_memory_leaves_a_job(tmp_path):
    (source := tmp_path / "custom.py").write_text(CUSTOM)
    outputs = save(tmp_path / "outputs/a", pan(2, black=(0, 1))).parent

    def score(metrics, **options):
        (job,) = plan(ScoreRequest(outputs=outputs, metrics=metrics, **options)).jobs
        return clip.score_together([clip.Scoring(job)])[0]

    scores = score(f"{source}:exits,sharpness")
    assert (scores.values["exits@own-blind"].status, scores.values["sharpness@laplacian"].value) == ("failed", 0)
    assert not scores.mismatch
    assert "has 3" in score("psnr", gt=save(tmp_path / "gt/a", pan(3)).parent).mismatch
    with pytest.raises(torch.OutOfMemoryError):
        score(f"{source}:greedy")
