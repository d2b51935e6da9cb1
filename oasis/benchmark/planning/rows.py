"""One row of a table: what the store has of a method on a dataset, and the jobs that add to it.

A sample and an exact run differ only in what they want: some frames of a clip, or None for the whole clip.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import cached_property
from pathlib import Path
from typing import TypeAlias

from oasis.benchmark.datasets.blank_frames import draw_frames, find_blank_frames
from oasis.benchmark.datasets.inputs import BenchClip, PreparedDataset
from oasis.benchmark.methods.base import Method, MethodOutput
from oasis.benchmark.planning import previews, scores
from oasis.benchmark.request import BenchRequest
from oasis.benchmark.store.aggregate import FrameDraw, KnownScores
from oasis.benchmark.store.records import ScoreRecord
from oasis.benchmark.store.store import ResultStore
from oasis.core import runs
from oasis.score import registry, sampled_metrics, sampling
from oasis.score.align import NOT_ALIGNED
from oasis.score.clip import ClipFacts
from oasis.score.execution import ScoreRun
from oasis.score.request import ClipJob, Region

Wanted: TypeAlias = Mapping[str, Sequence[int] | None]
"""The frames or pairs of a clip for each metric, or None for the whole clip."""


@dataclass(eq=False)
class BenchRow:
    """One method on one dataset. Its dictionaries are by the name of the clip.

    Attributes:
        peers: The other rows of its table under --align common, whose outputs then determine what is scored.
        outputs: The outputs that are known so far.
        regions: The part of the reference that each output covers, under --align common.
    """

    method: Method
    prepared: PreparedDataset
    request: BenchRequest
    clips: dict[str, BenchClip]
    store: ResultStore
    peers: Sequence["BenchRow"] = field(default=(), repr=False)
    outputs: dict[str, MethodOutput] = field(default_factory=dict)
    regions: dict[str, Region | None] = field(default_factory=dict)
    _known: dict[str, dict[str, KnownScores]] = field(default_factory=dict)
    _blank: dict[str, list[int]] = field(default_factory=dict)

    @cached_property
    def scoring(self) -> ScoreRun:
        """Its scoring plan and provenance. The folder holds only a `legacy` cache."""
        plan = scores.plan_scoring(self.method, self.prepared, list(self.clips.values()), self.request)
        return ScoreRun(plan, self.prepared.work / "scores" / self.prepared.dataset / plan.method, per_frame=False)

    @cached_property
    def jobs(self) -> dict[str, ClipJob]:
        """The job that scores each whole clip with all metrics, still without an output."""
        return {job.clip: job for job in self.scoring.plan.jobs}

    @cached_property
    def previewed_frames(self) -> dict[str, int]:
        """The frame that the report shows of the first clips of a sample."""
        names = sampling.clip_order(self.clips, self.request.seed)[: previews.MAX_SAMPLED_CLIPS]
        return {name: draw.frames[0] for name in names if (draw := self.draw(name, "psnr@y", 1))}

    def load_outputs(self) -> None:
        """Load the records of the stored outputs."""
        for name, clip in self.clips.items():
            if (output := self.method.cached_output(clip)) is not None:
                self.set_output(name, output)

    def set_output(self, clip: str, output: MethodOutput) -> None:
        """Replace the output of a clip, and with it the scores that are known."""
        self.outputs[clip] = output
        for row in (self, *self.peers):
            row._known.pop(clip, None)

    def delete_output(self, clip: str) -> None:
        """Delete the file that the benchmark made for a clip."""
        if self.method.gets_input and self.outputs[clip].path:
            self.method.delete_output(self.clips[clip])
            self.outputs[clip] = self.outputs[clip]._replace(is_deleted=True)

    def delete_old_versions(self) -> None:
        """Delete the outputs and previews of the versions of its name that are no longer kept. Their scores stay."""
        for name in (name for name, output in self.outputs.items() if output.record.path):
            for sha256 in self.clips[name].versions(self.method.name).delete_older(self.request.keep_versions):
                previews.delete_previews(self.store.work, sha256)

    def link_outputs(self) -> None:
        """Show its outputs under the names of the method and the clips, and no output of another version."""
        for name, clip in self.clips.items():
            self.method.link_output(clip, self.outputs.get(name, MethodOutput(None)))

    @property
    def has_only_errors(self) -> bool:
        """Whether its method has run, and failed on every clip."""
        return bool(self.outputs) and all(output.error for output in self.outputs.values())

    def stored_frames(self, clip: str) -> Sequence[int]:
        """Return the frames of a clip for which the method need not run again. A failure counts for all."""
        output = self.outputs.get(clip)
        return (output.frames or range(self.clips[clip].size.frames)) if output and not output.is_deleted else ()

    def pixels(self, clip: str, output: MethodOutput | None = None) -> int:
        """Return the input pixels of a clip, or of the frames that an output has."""
        size = self.clips[clip].size
        return len((output and output.frames) or range(size.frames)) * size.height * size.width

    def blank_frames(self, name: str) -> list[int]:
        """Return the blank frames of a clip of the dataset."""
        if name not in self._blank:
            dataset = self.prepared.original
            path = (dataset.gt_paths or dataset.inputs).get(name)
            found = self.store.cached(["blank", dataset.hashes[path]], lambda: find_blank_frames(path)) if path else []
            self._blank[name] = [number for number in found if number < self.clips[name].size.frames]
        return self._blank[name]

    def draw(self, clip: str, metric: str, size: int | None) -> FrameDraw | None:
        """Return a clip's sample of `size` frames or pairs, or None if the whole clip is scored."""
        unit = sampled_metrics.unit_of(metric)
        if size is None or unit == "clip":
            return None
        blank = self.blank_frames(clip) if unit == "frame" else []
        return draw_frames(metric, self.clips[clip].size.frames, blank, size=size, seed=self.request.seed, clip=clip)

    def score_key(self, name: str, metric: str, output_sha256: str) -> str:
        """Return a hash of the files that a score reads, of the metric's code and weights, and of the settings."""
        clip, job = self.clips[name], self.jobs[name]
        others = " ".join(sorted(peer.outputs[name].record.sha256 for peer in self.peers))
        hashes = {"output": output_sha256, "gt": clip.gt_key, "lq": clip.input_key if job.lq else "", "others": others}
        return self.scoring.cache.key(job, metric, hashes | {"was run": str(self.method.gets_input)})

    def known(self, clip: str, metric: str) -> KnownScores:
        """Return the scores of a clip's current output. A metric also gets the frames of its -everyN form."""
        by_metric = self._known.setdefault(clip, {})
        if metric not in by_metric:
            by_metric[metric] = KnownScores()
            strided = [name for name in self.jobs[clip].measures if sampled_metrics.sampled_name(name) == metric]
            for name in dict.fromkeys([*strided, metric]):
                for record in self._stored_scores(clip, name):
                    self._take(clip, metric, record if name == metric else replace(record, is_whole=False, status="ok"))
        return by_metric[metric]

    def _stored_scores(self, clip: str, metric: str) -> list[ScoreRecord]:
        if not all(clip in row.outputs for row in (self, *self.peers)):
            return []
        output = self.outputs[clip].record
        keys = (self.score_key(clip, metric, sha256) for sha256 in (*output.extends, output.sha256) if sha256)
        records = (record for key in keys for record in self.store.find(ScoreRecord, key))
        records = (record for record in records if not scores.is_conversion_mistake(record.misalignment))
        job = replace(self.jobs[clip], output=self.outputs[clip].path)
        is_stale = self.scoring.cache.is_stale
        return [one for one in records if not is_stale(job, metric, one.reason, one.facts, one.dependencies)]

    def _take(self, clip: str, metric: str, record: ScoreRecord) -> None:
        known = self.known(clip, metric)
        known.records.append(record)
        if not record.is_whole or record.facts.get("frames") == self.clips[clip].size.frames:
            known.values.update(zip(record.frames, record.values, strict=True))

    def missing(self, clip: str, wanted: Wanted) -> Wanted:
        """Return the part of what is wanted that has neither a score nor a failure."""
        missing: dict[str, Sequence[int] | None] = {}
        for metric, numbers in wanted.items():
            if frames := self.known(clip, metric).missing(None if numbers is None else FrameDraw(numbers, 0)):
                missing[metric] = None if numbers is None else frames
        return missing

    def clip_job(self, clip: str, wanted: Wanted | None = None) -> ClipJob:
        """Return the job that scores a clip: all of it, or a sample. The outputs must be known."""
        others = [(path, peer.regions.get(clip)) for peer in self.peers if (path := peer.outputs[clip].path)]
        job = replace(
            self.jobs[clip],
            output=self.outputs[clip].path,
            measures=tuple(wanted or self.jobs[clip].measures),
            others=tuple(path for path, _ in others),
            regions=tuple(region for _, region in others),
        )
        sample = {metric: numbers for metric, numbers in (wanted or {}).items() if numbers is not None}
        if not sample:
            return job
        is_checked = self._alignment_finding(clip) is not None
        return scores.sampled_job(job, sample, self.clips[clip].size.frames, self.outputs[clip].frames, is_checked)

    def _alignment_finding(self, clip: str) -> str | None:
        """Return what the alignment check has found in an output that it let pass, or None if there was none."""
        known = (self.known(clip, sampled_metrics.sampled_name(metric)) for metric in self.jobs[clip].measures)
        passed = (record for one in known if one.values for record in one.records if NOT_ALIGNED not in record.reason)
        return max((record.misalignment for record in passed), default=None)

    def add_scores(self, clip: str, wanted: Wanted, outcome: scores.CheckedScores) -> None:
        """Take over the outcome of a `clip_job`. A failure is stored only if every run would meet it."""
        weights = self.scoring.protocol["weights"]
        sha256 = self.outputs[clip].record.sha256
        for metric, record in scores.records_of(outcome, wanted, self.clips[clip].size.frames):
            finding = record.misalignment or (not record.is_whole and self._alignment_finding(clip)) or ""
            record = replace(record, origin=self.scoring.origin, misalignment=finding)
            self._take(clip, metric, record)
            lacks_weights = record.facts["frames"] and not all(map(weights.get, registry.find(metric).weights))
            is_lasting = record.is_whole and (outcome.scores.values[metric].lasting or lacks_weights)
            if sha256 and (record.status == "ok" or is_lasting):
                self.store.add(self.score_key(clip, metric, sha256), record)

    def is_cached(self, clip: str) -> bool:
        """Return whether the store has all scores of a whole clip."""
        stored = (self._stored_scores(clip, metric) for metric in self.jobs[clip].measures)
        return all(any(record.is_whole for record in records) for records in stored)

    def scored_outputs(self) -> dict[str, Path]:
        """Return the outputs that have a score of the whole clip, or lack one only because they are displaced."""

        def has_score(clip: str) -> bool:
            records = (self.known(clip, metric).latest(is_whole=True) for metric in self.jobs[clip].measures)
            return any(
                record and (record.status == "ok" or record.facts.get("compared") == "none") for record in records
            )

        whole = ((clip, output.path) for clip, output in self.outputs.items() if output.frames is None)
        return {clip: path for clip, path in whole if path and has_score(clip)}

    def output_matrix(self, clip: str) -> int | None:
        """Return the colour matrix with which an untagged output was scored, unless that was the assumed one."""
        records = (record for metric in self.jobs[clip].measures for record in self.known(clip, metric).records)
        fitted = (ClipFacts(**record.facts).fitted_matrices.output for record in records)
        return self.clips[clip].matrix or next(filter(None, fitted), None)

    def previews_of(self, clip: str, frame: int | None) -> previews.ClipPreviews:
        """Return the previews of a sampled frame, or of a whole clip."""
        return previews.ClipPreviews(self.clips[clip], self.outputs[clip], frame, self.output_matrix(clip))

    @property
    def made_by(self) -> str:
        """Two hashes: of the method, and of how its outputs are aligned."""
        dataset = self.prepared.original
        peers = sorted(row.method.identity_on(dataset) for row in self.peers)
        return f"{self.method.identity_on(dataset)} {runs.hash_of_values(peers=peers, align=self.request.align)[:16]}"


def table_rows(
    methods: Sequence[Method], prepared: PreparedDataset, request: BenchRequest, store: ResultStore
) -> list[BenchRow]:
    """Return a row for each method that applies to a dataset, with its stored outputs."""
    clips = {clip.name: clip for clip in prepared.clips}
    applicable = (method for method in methods if method.applies_to(prepared.original))
    rows = [BenchRow(method, prepared, request, clips, store) for method in applicable]
    for row in rows:
        row.peers = [other for other in rows if other is not row] if request.allowed.common else ()
        row.load_outputs()
    return rows
