"""Inject faults of graded severity into a good video, to measure the sensitivity of the regression test."""

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any, NamedTuple

import numpy as np
from jaxtyping import Float32, Shaped
from numpy import ndarray

from oasis.core.runs.formatting import counted
from oasis.extras.references import regression, runs
from oasis.extras.references.noise import Answer
from oasis.extras.references.sketch import Sketch, sketch_frames

Video = Shaped[ndarray, "t h w c"]
Frame = Float32[ndarray, "h w c"]
OUTCOMES: dict[Answer, str] = {"changed": "caught", "too few references": "asks for more references", "noise": "missed"}
"""The outcome of an injected fault for each answer; the first two fail a test."""


def _repeat(video: Video, number: int, frames: float) -> Frame:
    """Freeze the frame before the middle, replacing the next `frames` frames."""
    held = max(len(video) // 2 - 1, 0)
    return video[held if held < number <= held + frames else number].astype(np.float32)


def _drift(video: Video, number: int, levels: float) -> Frame:
    """Gradually add red and remove blue, reaching `levels` in the last frame."""
    frame = video[number].astype(np.float32)
    shift = levels * (number + 1) / len(video)
    frame[..., :1] += shift
    frame[..., 2:3] -= shift
    return frame


def _seam(video: Video, number: int, levels: float) -> Frame:
    """Add a brightness step between two tiles that fades out on both sides and preserves the mean."""
    width = video.shape[2]
    offset = np.arange(width, dtype=np.float32) - width // 2 + 0.5
    step = levels / 2 * np.sign(offset) * np.clip(1 - (np.abs(offset) - 0.5) / (width / 8), 0, 1)
    return video[number].astype(np.float32) + step[:, None]


def _jump(video: Video, number: int, pixels: float) -> Frame:
    """Shift the second half of the video to the right."""
    shift = int(pixels) if 0 < len(video) // 2 <= number else 0
    return video[number][:, np.maximum(np.arange(video.shape[2]) - shift, 0)].astype(np.float32)


def _blur(video: Video, number: int, percent: float) -> Frame:
    """Blend every pixel with the mean of its four neighbours."""
    frame = video[number].astype(np.float32)
    wide = np.pad(frame, ((1, 1), (1, 1), (0, 0)), mode="edge")
    around = (wide[:-2, 1:-1] + wide[2:, 1:-1] + wide[1:-1, :-2] + wide[1:-1, 2:]) / 4
    return frame + percent / 100 * (around - frame)


def _patch(video: Video, number: int, percent: float) -> Frame:
    """Black out a part of the middle frame."""
    frame = video[number].astype(np.float32)
    if number == len(video) // 2:
        height, width = (max(round(side * (percent / 100) ** 0.5), 1) for side in frame.shape[:2])
        frame[len(frame) // 4 :, frame.shape[1] // 4 :][:height, :width] = 0
    return frame


class Fault(NamedTuple):
    """A fault with its severities (`grades`, ascending, in `unit`) and a function that renders a faulty `frame`."""

    unit: str
    grades: tuple[float, ...]
    frame: Callable[[Video, int, float], Frame]


FAULTS = {
    "a repeated frame": Fault("times", (1, 2, 4, 8), _repeat),
    "a drift of colour": Fault("levels", (1, 2, 4, 8), _drift),
    "a seam": Fault("levels", (2, 4, 8, 16), _seam),
    "a jump between chunks": Fault("pixels", (1, 2, 4, 16), _jump),
    "blur": Fault("% of the neighbours", (5, 10, 25, 50), _blur),
    "a black patch in one frame": Fault("% of the frame", (0.25, 1, 4, 16), _patch),
}
"""Levels are on a scale of 0..255; for latents, one level is 1/50."""


class Faulty(NamedTuple):
    """A video with a fault at one severity: "t h w c", in the dtype of the original frames, without alpha."""

    fault: str
    grade: float
    frames: Video


def faulty_videos(video: Any, like: Sketch | None = None) -> Iterator[Faulty]:
    """Yield copies of a video (path, array, tensor or images) with each fault at each severity, for any test.

    Severities that have no effect, or the same effect as the previous one, are skipped; a single image, for example,
    cannot repeat a frame. `like` is a sketch that determines how a float array is read.
    """
    content = runs.read_content(video, like)
    good = np.stack([frame if content.latent else frame[..., :3] for frame in content.frames])
    for name, fault in FAULTS.items():
        before = good
        for grade in fault.grades:
            frames = _with_fault(good, fault, grade, content.latent)
            if not np.array_equal(frames, before):
                yield Faulty(name, grade, frames)
            before = frames


def _with_fault(good: Video, fault: Fault, grade: float, latent: bool) -> Video:
    frames = np.empty_like(good)
    for number in range(len(good)):
        frame = fault.frame(good, number, grade)
        if not latent:
            frame = frame.clip(0, 255)
        frames[number] = frame.round() if good.dtype == np.uint8 else frame
    return frames


@dataclass(frozen=True)
class Trial:
    """The finding for the `good` video called `name`, and the test's `answers` by fault and severity.

    `answers` is empty unless the good video passes, because a test that fails everything detects nothing.
    """

    name: str
    good: regression.Finding
    answers: Mapping[str, Mapping[float, Answer]]

    def __str__(self) -> str:
        prompt, count = self.good.prompt, self.good.references
        if not self.answers:
            return (
                f"{prompt}: no faults were injected, because {self.name} already fails without them: "
                f"{self.good.answer}; {self.good.why}"
            )
        answers = [answer for grades in self.answers.values() for answer in grades.values()]
        return (
            f"{prompt}: of {len(answers)} faults injected into {self.name}, a test with "
            f"{counted(count, 'reference')} catches {answers.count('changed')} and misses {answers.count('noise')}"
        )

    def rows(self) -> Iterator[tuple[str, ...]]:
        """Yield one row per fault: its name and unit, then the severities for each of `OUTCOMES` ("" if none)."""
        for fault, grades in self.answers.items():
            lists = [", ".join(f"{grade:g}" for grade in grades if grades[grade] == answer) for answer in OUTCOMES]
            yield (f"{fault} ({FAULTS[fault].unit})", *lists)

    def lines(self) -> list[str]:
        """Return a summary sentence followed by one line per fault."""
        lines = [str(self)]
        for fault, *cells in self.rows():
            parts = [f"{outcome} at {cell}" for outcome, cell in zip(OUTCOMES.values(), cells, strict=True) if cell]
            lines.append(f"  {fault}: {'; '.join(parts)}")
        return lines

    def record(self) -> dict[str, Any]:
        """Return the trial as a JSON-serializable dict."""
        faults = [
            {"fault": fault, "grade": grade, "unit": FAULTS[fault].unit, "answer": answer}
            for fault, grades in self.answers.items()
            for grade, answer in grades.items()
        ]
        return {"video": self.name, **self.good.record(), "text": str(self), "faults": faults}


def try_faults(
    prompt: regression.SketchedPrompt, video: Any, name: str, others: Sequence[regression.SketchedPrompt] = ()
) -> Trial:
    """Inject every fault into `video`, the prompt's new run, and judge it. `others` are the other prompts."""
    evaluate = regression.prompt_evaluator(replace(prompt, traces=()), others)
    good = evaluate(prompt.new)
    answers: dict[str, dict[float, Answer]] = {}
    if good.answer == "noise":
        for fault, grade, frames in faulty_videos(video, prompt.new):
            sketch = sketch_frames(frames, prompt.new.latent)
            answers.setdefault(fault, {})[grade] = evaluate(sketch).answer
    return Trial(name, good, answers)
