"""Noise is told from change, whatever a prompt's noise is."""

import functools
from collections.abc import Callable

import numpy as np
import pytest
from drifting import draw_run
from numpy import ndarray

from oasis.extras.references.regression import Finding, Report, SketchedPrompt, evaluate_prompts
from oasis.extras.references.sketch import Sketch, sketch_frames

pytestmark = pytest.mark.slow


@functools.cache
def sketch(seed: int, drift: float = 1.0, prompt: int = 0) -> Sketch:
    return sketch_frames(draw_run(seed, drift, prompt))


def prompt_of(references: list[Sketch], new: Sketch, name: str = "hiker") -> SketchedPrompt:
    names = [f"{number}.mp4" for number in range(len(references))]
    return SketchedPrompt(name=name, references=references, names=names, new=new)


def finding_of(references: list[Sketch], new: Sketch) -> Finding:
    return evaluate_prompts([prompt_of(references, new)]).findings[0]


def with_fault(put: Callable[[ndarray], ndarray], seed: int = 99) -> Finding:
    return finding_of([sketch(seed) for seed in range(4)], sketch_frames(put(draw_run(seed))))


def blur(frames: ndarray) -> ndarray:
    values = frames.astype(float)
    for axis in (1, 2):
        values = (np.roll(values, 1, axis) + 2 * values + np.roll(values, -1, axis)) / 4
    return values.round().astype(np.uint8)


def tile(frames: ndarray) -> ndarray:
    checks = (np.arange(48)[:, None] // 16 + np.arange(64) // 16) % 2 * 6 - 3
    return np.clip(frames.astype(int) + checks[..., None], 0, 255).astype(np.uint8)


def blacken(frames: ndarray) -> ndarray:
    frames[6] = 0
    return frames


def blacken_corner(frames: ndarray) -> ndarray:
    frames[3:, 34:, 44:] = 0
    return frames


@pytest.mark.parametrize("drift", [0.02, 0.5, 3.0])
def test_runs_that_only_drift_are_seldom_called_changed(drift: float) -> None:
    draw = np.random.default_rng(1)
    answers = []
    for prompt in range(3):
        for _ in range(12):
            *references, new = (sketch(int(seed), drift, prompt) for seed in draw.choice(7, 4, replace=False))
            answers.append(finding_of(references, new).answer)
    assert answers.count("changed") <= 0.05 * len(answers)
    assert answers.count("noise") >= 0.8 * len(answers)


@pytest.mark.parametrize(
    ("put", "why"),
    [
        (blur, "less detail"),
        (tile, "seams"),
        (lambda frames: np.clip(frames + np.array([12, 0, 0]), 0, 255).astype(np.uint8), "levels more red"),
        (lambda frames: np.concatenate([frames[:5], frames[6:], frames[-1:]]), "more motion); only frame 5"),
        (lambda frames: np.concatenate([frames[:5], frames[6:]]), "9 frames of 64x48"),
        (lambda frames: frames[:, :, ::-1], "the content of"),
        (blacken, "frame 6, in the whole frame"),
        (blacken_corner, "from frame 3 on, in the bottom right"),
    ],
)
def test_faults_are_found_and_named(put: Callable[[ndarray], ndarray], why: str) -> None:
    finding = with_fault(put)
    assert finding.answer == "changed"
    assert why in finding.why


def test_a_single_reference_passes_nothing_but_its_own_bits() -> None:
    alone = sketch(0)
    assert finding_of([alone], alone).answer == "noise"
    finding = finding_of([alone], sketch(1))
    assert (finding.answer, finding.more) == ("too few references", 2)
    assert finding_of([alone], sketch_frames(draw_run(0) * 0)).answer == "changed"
    assert str(finding_of([], alone)).startswith("hiker: too few references: record 3 ")


def test_copies_of_a_reference_count_once() -> None:
    finding = finding_of([sketch(0)] * 3, sketch(1))
    assert (finding.answer, finding.references, finding.more) == ("too few references", 1, 2)
    assert "duplicates" in finding.notes[0]
    assert finding_of([sketch(0)] * 3, sketch(0)).answer == "noise"  # a pipeline that gives the same bits every time


def test_a_doubtful_video_asks_for_as_many_references_as_tell() -> None:
    """The further a new video lies off, the fewer it takes, until it is changed."""
    references, requested = [sketch(seed) for seed in range(4)], []
    for levels in np.arange(0, 6, 0.5):
        moved = np.clip(draw_run(50).astype(float) + levels + np.random.default_rng(0).random(3), 0, 255)
        requested.append(finding_of(references, sketch_frames(moved.astype(np.uint8))))
    answers = [item.answer for item in requested]
    assert answers[0] == "noise" and answers[-1] == "changed"
    assert [item.more for item in requested if item.answer == "too few references"] == sorted(
        (item.more for item in requested if item.answer == "too few references"), reverse=True
    )


def test_a_reference_that_does_not_belong_is_named() -> None:
    notes = finding_of([*(sketch(seed) for seed in range(5)), sketch_frames(blur(draw_run(7)))], sketch(8)).notes
    assert [note.partition(" ")[0] for note in notes] == ["5.mp4"]


def test_small_changes_add_up_over_prompts() -> None:
    def report(levels: float, prompts: int) -> Report:
        checked = []
        for prompt in range(prompts):
            new = np.clip(draw_run(20, 1.0, prompt) + np.array([levels, 0, 0]), 0, 255).round().astype(np.uint8)
            references = [sketch(seed, 1.0, prompt) for seed in range(4)]
            checked.append(prompt_of(references, sketch_frames(new), f"prompt {prompt}"))
        return evaluate_prompts(checked)

    assert report(0, 5).answer == "noise"
    assert report(3, 5).answer == "changed"


def test_references_of_two_sizes_are_refused_by_name() -> None:
    shorter = sketch_frames(draw_run(3)[:7])
    with pytest.raises(ValueError, match=r"^2\.mp4 .*7 frames of 64x48.* 0\.mp4 .*10 frames of 64x48"):
        finding_of([sketch(0), sketch(1), shorter], sketch(2))
