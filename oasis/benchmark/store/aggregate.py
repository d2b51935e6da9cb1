"""The value of a metric on a clip, from its records. Exact and sampled runs share this mean and its failures."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from statistics import fmean
from typing import NamedTuple

from oasis.benchmark.store.records import ScoreRecord
from oasis.core.files.tables import Status


class FrameDraw(NamedTuple):
    """The frames of a clip that a sample scores.

    Blank frames get extreme scores, so they are not left to chance: they are scored in any case, and weighted.

    Attributes:
        frames: The random frames.
        population: How many they were drawn from.
        blank: The blank frames that are scored.
        blank_population: How many blank frames the clip has.
    """

    frames: Sequence[int]
    population: int
    blank: Sequence[int] = ()
    blank_population: int = 0


@dataclass(frozen=True, kw_only=True)
class ClipValue:
    """The score of a clip, or its estimate.

    Attributes:
        count: The number of frames or pairs behind it.
        sample: What each random frame says of the clip: its score, weighted together with the blank frames.
        population: How many such values the clip has.
        undefined: The random frames for which the metric is undefined.
    """

    status: Status
    reason: str
    value: float | None = None
    count: int = 0
    sample: Mapping[int, float] = field(default_factory=dict)
    population: int = 1
    undefined: Sequence[int] = ()


@dataclass
class KnownScores:
    """The records of one metric on one output. In place of a draw, None stands for the whole clip."""

    records: list[ScoreRecord] = field(default_factory=list)
    values: dict[int, float | None] = field(default_factory=dict)

    def latest(self, *, is_whole: bool) -> ScoreRecord | None:
        """Return the last record of the whole clip, or of some frames."""
        return next((record for record in reversed(self.records) if record.is_whole == is_whole), None)

    @property
    def failure(self) -> ScoreRecord | None:
        """The record that keeps a sample from growing, if there is one."""
        record = self.latest(is_whole=False)
        return record if record and record.status != "ok" else None

    def missing(self, draw: FrameDraw | None) -> list[int]:
        """Return the frames that are still to be scored. The whole clip counts as frame 0."""
        if draw is None:
            return [] if self.latest(is_whole=True) else [0]
        return [] if self.failure else [frame for frame in (*draw.frames, *draw.blank) if frame not in self.values]

    def clip_value(self, draw: FrameDraw | None) -> ClipValue:
        """Return the mean over the frames for which the metric is defined. A clip without any fails."""
        if record := self.failure if draw else self.latest(is_whole=True):
            sample = {} if record.value is None else {0: record.value}
            count = len(record.frames)
            return ClipValue(status=record.status, reason=record.reason, value=record.value, count=count, sample=sample)
        assert draw is not None
        sample, blank = self._defined(draw.frames), self._defined(draw.blank)
        undefined = sorted(set(draw.frames) - sample.keys())
        population = draw.population - len(undefined)
        if blank:
            weights = population, draw.blank_population * len(blank) / len(draw.blank)
            sample = {frame: fmean((value, fmean(blank.values())), weights) for frame, value in sample.items()}
        return ClipValue(
            status="ok" if sample else "failed",
            reason=f"{draw.blank_population} of its frames are blank, and count by their share" if blank else "",
            value=fmean(sample.values()) if sample else None,
            count=len(sample),
            sample=sample,
            population=population,
            undefined=undefined,
        )

    def _defined(self, frames: Sequence[int]) -> dict[int, float]:
        return {frame: value for frame in sorted(frames) if (value := self.values[frame]) is not None}
