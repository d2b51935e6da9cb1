"""The state of one row of a table: what is cached of a method on a dataset, and what its jobs have returned."""

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field, replace
from functools import cached_property
from pathlib import Path

from oasis import runs
from oasis.benchmark.datasets.inputs import BenchClip, PreparedDataset, hash_if_readable
from oasis.benchmark.methods.base import Method, MethodOutput
from oasis.benchmark.planning import previews
from oasis.benchmark.planning.frame_scores import FrameScores
from oasis.benchmark.planning.plan import Inference, Item
from oasis.benchmark.planning.scores import Scored, plan_scoring, uncorrected
from oasis.benchmark.request import BenchRequest
from oasis.score import sampling
from oasis.score.execution import ScoreRun
from oasis.score.request import ClipJob, Region


@dataclass(eq=False)
class BenchRow:
    """One method on one dataset. Its dictionaries and sets are by the name of the clip.

    Attributes:
        clips: The clips.
        peers: The other rows of its table under --align common, whose outputs then determine what is scored.
        outputs: The outputs that are known so far.
        sampled: The outputs that have only some frames.
        regions: The part of the reference that each output covers, under --align common.
        misaligned: The clips that are scored as they are, although they fail the alignment check.
        has_new_scores: Whether this run has scored anything.
    """

    method: Method
    prepared: PreparedDataset
    request: BenchRequest
    clips: dict[str, BenchClip]
    peers: Sequence["BenchRow"] = field(default=(), repr=False)
    outputs: dict[str, MethodOutput] = field(default_factory=dict)
    sampled: dict[str, MethodOutput] = field(default_factory=dict)
    regions: dict[str, Region | None] = field(default_factory=dict)
    misaligned: set[str] = field(default_factory=set)
    has_new_scores: bool = False

    @cached_property
    def scores(self) -> ScoreRun:
        """Its scores so far, with their cache."""
        plan = plan_scoring(self.method, self.prepared, list(self.clips.values()), self.request)
        return ScoreRun(plan, self.prepared.work / "scores" / self.prepared.dataset / plan.method, per_frame=False)

    @cached_property
    def frame_scores(self) -> FrameScores:
        """Its scores of sampled frames."""
        return FrameScores(self.method, self.clips, self.scores)

    @cached_property
    def previewed_frames(self) -> dict[str, int]:
        """The frame that the report shows of the first clips of a sample."""
        seed = self.request.seed
        names = sampling.clip_order(self.clips, seed)[: previews.MAX_SAMPLED_CLIPS]
        return {name: sampling.frame_order(self.clips[name].size.frames, seed, name)[0] for name in names}

    def readable_output(self, clip: str) -> MethodOutput | None:
        """Return the whole output of a clip, or else its sampled frames. A failure counts, but no deleted file."""
        outputs = (self.outputs.get(clip), self.sampled.get(clip))
        return next((output for output in outputs if output and not output.is_deleted), None)

    def stored_frames(self, clip: str) -> Sequence[int]:
        """Return the frames of a clip for which the method need not run again."""
        output = self.readable_output(clip)
        return (output.frames or range(self.clips[clip].size.frames)) if output else ()

    def made_outputs(self) -> dict[str, MethodOutput]:
        """Return the largest output of each clip that has one, deleted or not."""
        return self.sampled | self.outputs

    def pixels(self, clip: str, output: MethodOutput | None = None) -> int:
        """Return the input pixels of a clip, or of the frames that an output has."""
        size = self.clips[clip].size
        return len((output and output.frames) or range(size.frames)) * size.height * size.width

    def delete_outputs(self, name: str) -> None:
        """Delete the files that the benchmark made for a clip."""
        for outputs, clip in ((self.outputs, self.clips[name]), (self.sampled, self.clips[name].sampled)):
            if name in outputs and outputs[name].path and not outputs[name].is_deleted:
                self.method.delete_output(clip)
                outputs[name] = outputs[name]._replace(is_deleted=True)

    def load_outputs(self) -> None:
        """Load the records of the cached outputs."""
        for name, clip in self.clips.items():
            if (output := self.method.cached_output(clip)) is not None:
                self.outputs[name] = output
            if self.method.protocol and (output := self.method.cached_output(clip.sampled)) is not None:
                self.sampled[name] = output

    @property
    def made_by(self) -> str:
        """A hash of the method, the metrics and the alignment policy behind its scores."""
        dataset = self.prepared.original
        method = self.method.identity_on(dataset)
        if self.request.allowed.common:
            method += "".join(sorted(row.method.identity_on(dataset) for row in (self, *self.peers)))
        return runs.hash_of_values(method=method, measures=self.scores.plan.measures, align=self.request.align)

    @cached_property
    def _jobs(self) -> dict[str, ClipJob]:
        return {job.clip: job for job in self.scores.plan.jobs}

    def clip_job(self, clip: str) -> ClipJob:
        """Return the job that scores a clip with all metrics. The outputs of the row and its peers must be known."""
        others = [(path, peer.regions.get(clip)) for peer in self.peers if (path := peer.outputs[clip].path)]
        job = replace(
            self._jobs[clip],
            output=self.outputs[clip].path,
            others=tuple(path for path, _ in others),
            regions=tuple(region for _, region in others),
        )
        return uncorrected(job) if clip in self.misaligned else job

    def load_scores(self, clip: str) -> tuple[str, ...]:
        """Load the cached scores of a clip, and return the metrics that are missing."""
        group = (self, *self.peers)
        if not all(clip in row.outputs for row in group):
            return self._jobs[clip].measures
        recorded = {row.outputs[clip].path: row.outputs[clip].sha256 for row in group}  # these outlive the files

        def hash_of(path: Path) -> str:
            return recorded.get(path) or hash_if_readable(path)

        job = self.clip_job(clip)
        missing = self.scores.load_clip(job, hash_of)
        if missing == job.measures and self.method.gets_input:
            missing = self.scores.load_clip(uncorrected(job), hash_of)
            if missing != job.measures:
                self.misaligned.add(clip)
        return missing

    def is_cached(self, clip: str) -> bool:
        """Return whether the cache has all results of a clip that was scored."""
        job = self.clip_job(clip)
        return all(self.scores.cache.get(job, metric, self.scores.hashes[clip]) for metric in job.measures)

    def scored_outputs(self) -> dict[str, Path]:
        """Return the outputs that have a score."""
        scored = {score.clip for score in self.scores.scores() if score.status == "ok"}
        return {clip: output.path for clip, output in self.outputs.items() if output.path and clip in scored}

    def scored(self) -> Scored:
        """Write the finished scores to the work folder, and return them."""
        run = self.scores
        if self.misaligned:  # a row has one policy, and `as-is` changes no score of an aligned clip
            run.plan = replace(run.plan, jobs=tuple(map(uncorrected, run.plan.jobs)))
        if not self.has_new_scores:
            run.keep_origin()
        run.write()
        return Scored(list(run.scores()), run.fingerprint())


def table_rows(methods: Sequence[Method], prepared: PreparedDataset, request: BenchRequest) -> list[BenchRow]:
    """Return a row for each method that applies to a dataset."""
    by_name = {clip.name: clip for clip in prepared.clips}
    rows = [BenchRow(method, prepared, request, by_name) for method in methods if method.applies_to(prepared.original)]
    if request.allowed.common:
        for row in rows:
            row.peers = [other for other in rows if other is not row]
    return rows


def survey(rows: Sequence[BenchRow], inference_of: Callable[[BenchRow, BenchClip], Inference]) -> Iterator[Item]:
    """Load the cached scores after `BenchRow.load_outputs`, and yield an item for each clip. Nothing is written."""
    pairs = [(row, name) for row in rows for name in row.clips]
    missing = {(row, name): row.load_scores(name) for row, name in pairs}
    for row, name in pairs:
        output = row.outputs.get(name)
        if output and output.is_deleted and any(missing[other, name] for other in (row, *row.peers)):
            row.sampled.setdefault(name, row.outputs.pop(name))  # its time still counts for an estimate
    for row, name in pairs:
        clip = row.clips[name]
        output = row.outputs.get(name)
        is_known = all(name in other.outputs for other in (row, *row.peers))
        yield Item(
            dataset=row.prepared.dataset,
            method=row.method.name,
            clip=name,
            size=clip.size,
            frames=range(clip.size.frames),
            has_gt=clip.gt is not None,
            inference=None if output else inference_of(row, clip),
            metrics=missing[row, name] if is_known else row.load_scores(name),
            lacks_previews=output is None or not previews.are_current(clip, row.method.name, output.path),
        )
