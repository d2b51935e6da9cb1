"""The scores of single frames of a row. They are cached one by one, so that a larger sample only adds to them."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace

from oasis import runs
from oasis.benchmark.datasets.inputs import BenchClip, hash_if_readable
from oasis.benchmark.methods.base import Method, MethodOutput
from oasis.benchmark.planning.scores import CheckedScores, uncorrected
from oasis.score import undefined_frames
from oasis.score.execution import ScoreRun
from oasis.score.metrics.meter import NO_USABLE_PAIR, Result
from oasis.score.pairing import PairedFrames
from oasis.score.request import ClipJob, FrameSample
from oasis.score.sampled_metrics import frames_read, sampled_name, unit_of


@dataclass
class KnownScores:
    """What is known of one metric on one clip.

    Attributes:
        values: The scores by the numbers of `sampled_metrics.draw`; None where the metric is undefined.
        align: The alignment policy under which they were computed.
        failure: Why further scores cannot be computed. It is not cached.
    """

    values: dict[int, float | None]
    align: str
    failure: Result | None = None


@dataclass
class FrameScores:
    """The sampled scores of a method on some clips. `exact` has the scores of whole clips."""

    method: Method
    clips: Mapping[str, BenchClip]
    exact: ScoreRun
    _known: dict[tuple[str, str], KnownScores] = field(default_factory=dict)
    _hashes: dict[str, dict[str, str]] = field(default_factory=dict)

    def __post_init__(self) -> None:
        self._store = runs.Store(self.exact.out / "frames")
        self._jobs = {job.clip: job for job in self.exact.plan.jobs}

    def metrics(self, clip: str) -> list[str]:
        """Return the sampled metrics that apply to a clip."""
        return [sampled_name(name) for name in self._jobs[clip].measures]

    def known(self, clip: str, metric: str) -> KnownScores:
        """Return what is known of a metric on a clip."""
        if (clip, metric) not in self._known:
            record = self.method.uses_cache and self._store.get(self._key(clip, metric))
            record = record or {"values": [], "align": self._jobs[clip].policy}
            self._known[clip, metric] = KnownScores(dict(record["values"]), record["align"])
        return self._known[clip, metric]

    def job(self, clip: str, sample: Mapping[str, Sequence[int]], output: MethodOutput) -> ClipJob:
        """Return the job that scores what was drawn for each metric."""
        whole = range(self.clips[clip].size.frames)
        positions = {number: index for index, number in enumerate(frames_read(sample, len(whole)))}
        masks = (tuple(number in positions for number in stored) for stored in (output.frames or whole, whole))
        scored = {name: [positions[number] + _lag(name) for number in numbers] for name, numbers in sample.items()}
        selection = FrameSample(PairedFrames(*masks), scored, checks_alignment=self.method.protocol is None)
        return replace(self._jobs[clip], output=output.path, measures=tuple(sample), sample=selection)

    def add(self, clip: str, sample: Mapping[str, Sequence[int]], outcome: CheckedScores) -> None:
        """Record and cache the outcome of a `job`."""
        frames = frames_read(sample, self.clips[clip].size.frames)
        for name, result in outcome.scores.values.items():
            known = self.known(clip, name)
            if not (result.status == "ok" or undefined_frames.count(result.reason) or NO_USABLE_PAIR in result.reason):
                known.failure = result
                continue
            numbers = (frames[position] - _lag(name) for position in result.numbers)
            known.values |= dict.fromkeys(sample[name]) | dict(zip(numbers, result.series, strict=True))
            if outcome.mismatch:
                known.align = uncorrected(self._jobs[clip]).policy
            self._store.put(self._key(clip, name), {"values": list(known.values.items()), "align": known.align})

    def add_exact(self, clip: str, *, is_misaligned: bool) -> None:
        """Take over what scoring a whole clip has found."""
        job = uncorrected(self._jobs[clip]) if is_misaligned else self._jobs[clip]
        scores = self.exact.results[job.clip]
        is_whole = scores.facts.frames == self.clips[job.clip].size.frames
        for name, result in scores.values.items():
            known = self.known(job.clip, sampled_name(name))
            known.align = job.policy
            if unit_of(name) != "clip":
                numbers = (number - _lag(name) for number in result.numbers)
                known.values.update(zip(numbers, result.series, strict=True) if is_whole else ())
            elif result.status == "ok":
                known.values[0] = result.value
            else:
                known.failure = result

    def _key(self, name: str, metric: str) -> str:
        if name not in self._hashes:
            clip = self.clips[name]
            self._hashes[name] = {
                "method": self.method.output_key(clip),
                "reference": hash_if_readable(clip.gt or clip.lq),
            }
        return self.exact.cache.key(self._jobs[name], metric, self._hashes[name])


def _lag(metric: str) -> int:
    """Return 1 for pairs, which a sample numbers by their first frame and a meter by their second."""
    return int(unit_of(metric) == "pair")
