"""The estimate of a benchmark's run time."""

from types import SimpleNamespace

import pytest

from oasis.benchmark.datasets import ClipSize
from oasis.benchmark.forecast import Step


@pytest.mark.parametrize(
    ("metric", "frames", "measured"),
    [
        ("niqe@pyiqa", 2, 2),
        ("niqe@pyiqa-every10", 2, 1),
        ("niqe@pyiqa-every10", 100, 10),
        ("niqe@pyiqa-every10", 101, 11),
        ("psnr@y-skip2", 10, 6),
    ],
)
def test_it_counts_the_frames_that_a_metric_scores(metric: str, frames: int, measured: int) -> None:
    prepared = SimpleNamespace(sizes={clip: ClipSize(frames, 180, 320) for clip in "abc"})
    step = Step(method=None, prepared=prepared, metrics=(metric,))
    assert (step.frames, step.measured_frames(metric)) == (3 * frames, 3 * measured)
