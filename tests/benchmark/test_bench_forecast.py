"""What a bench says beforehand of the time that it will take."""

from types import SimpleNamespace

import pytest

from oasis.benchmark.datasets import ClipSize
from oasis.benchmark.forecast import Step


@pytest.mark.parametrize(
    ("measure", "frames", "measured"),
    [
        ("niqe@pyiqa", 2, 2),
        ("niqe@pyiqa-every10", 2, 1),
        ("niqe@pyiqa-every10", 100, 10),
        ("niqe@pyiqa-every10", 101, 11),
        ("psnr@y-skip2", 10, 6),
    ],
)
def test_it_counts_the_frames_that_a_measure_looks_at(measure: str, frames: int, measured: int) -> None:
    material = SimpleNamespace(sizes={clip: ClipSize(frames, 180, 320) for clip in "abc"})
    step = Step(method=None, prepared=material, metrics=(measure,))
    assert (step.frames, step.measured_frames(measure)) == (3 * frames, 3 * measured)
