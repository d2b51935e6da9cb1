"""Export the stored results of a row as a score file and previews, with every warning about its numbers."""

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from statistics import fmean
from typing import Any

from oasis.benchmark.datasets import pair_checks
from oasis.benchmark.leaderboard.columns import describe_protocol
from oasis.benchmark.leaderboard.conditions import Conditions
from oasis.benchmark.leaderboard.estimates import NOT_SAMPLED
from oasis.benchmark.methods.outputs import OutputsMethod
from oasis.benchmark.planning.rows import BenchRow
from oasis.benchmark.planning.sample_plan import Draws
from oasis.benchmark.planning.scores import Scored, uncorrected
from oasis.benchmark.progress import logger
from oasis.benchmark.store.aggregate import ClipValue, FrameDraw
from oasis.benchmark.store.records import ScoreRecord
from oasis.benchmark.tables.output_folder import ResultsFolder
from oasis.core.files.tables import Estimate, Score
from oasis.core.runs.formatting import list_names
from oasis.score import bit_depth, registry, undefined_frames
from oasis.score.align import NOT_ALIGNED
from oasis.score.align.inspection import PLACED
from oasis.score.align.matrix import describe_matrices
from oasis.score.clip import ClipFacts, ClipScores
from oasis.score.metrics.meter import Result
from oasis.score.output_matching import has_lost_detail
from oasis.score.sampled_metrics import sampled_name, unit_of

CONFIRMED = "reuses outputs from earlier code of OASIS, which gave the same pixels in a check"
SHIFTED_INPUT = (
    "the LQ input is sampled {} pixels off centre, which shifts this output; pass only the ground truth as --data for "
    "a centred input, or --align as-is to score the shift"
)


@dataclass
class Tabulation:
    """Writes rows into the output folder.

    Attributes:
        results: The output folder.
        skipped_metrics: Why each metric without weights is skipped.
        problems: The messages about failed scores, by dataset and method.
    """

    results: ResultsFolder
    skipped_metrics: Mapping[str, str]
    problems: dict[str, list[str]] = field(default_factory=dict)
    _logged: set[str] = field(default_factory=set)

    def add(self, row: BenchRow, draws: Draws | None = None) -> bool:
        """Write the estimates of a row from `draws`, or else its exact scores. Return whether its file changed."""
        whole = {(clip, metric): None for clip, job in row.jobs.items() for metric in job.measures}
        skipped = {sampled_name(name): reason for name, reason in self.skipped_metrics.items()}
        export = _RowExport(row, draws or whole, Estimate if draws else Score, {**skipped, **self.skipped_metrics})
        scored = export.scored()
        if draws is None or row.request.asks_for_estimates:  # otherwise the exact scores will tell
            self._report(export, scored)
        self.results.put_card(row.method.card())
        codes = {output.record.code for output in export.outputs.values()}
        self.results.note_code(row.method.name, row.prepared.dataset, codes)
        has_changed = self.results.put_scores(scored, export.conditions(scored), export.kind)
        folder = self.results.frames_folder(row.prepared.dataset, export.kind)
        shown = row.previewed_frames if draws else dict.fromkeys(row.scored_outputs())
        row.link_outputs()
        for name in shown.keys() & row.outputs.keys():
            row.previews_of(name, shown[name]).copy(row.method.name, folder / name)
        return has_changed

    def _report(self, export: "_RowExport", scored: Scored) -> None:
        """Print warnings, and why scores are missing. The failures of full clips replace those of the sample."""
        failed = dict.fromkeys((score.clip, score.reason) for score in scored.rows if score.status == "failed")
        where = f"{export.row.prepared.original.name}, {export.row.method.name}"
        self.problems[where] = [f"FAILED {where}, {clip}: {reason}" for clip, reason in failed]
        unavailable = [
            f"{score.measure} is not scored: {score.reason}"
            for score in scored.rows
            if score.status == "unavailable" and score.reason not in self.skipped_metrics.values()
            if not score.reason.startswith(NOT_SAMPLED)
        ]
        misaligned = [
            f"{export.row.method.title} on {clip}: {finding}; it is scored without correction"
            for clip, finding in export.misalignments.items()
            if not export.inherited_shift(clip)
        ]
        for line in (*self.problems[where], *unavailable, *misaligned, *map("warning: {}".format, export.warnings())):
            if line not in self._logged:
                self._logged.add(line)
                logger.info(line)


class _RowExport:
    """The scores or the estimates of a row. `skipped` says why each metric without weights is skipped."""

    def __init__(self, row: BenchRow, draws: Draws, kind: type[Score], skipped: Mapping[str, str]) -> None:
        self.row = row
        self.draws = draws
        self.kind = kind
        self.skipped = skipped
        self.records = defaultdict[str, list[ScoreRecord]](list)
        for (clip, metric), draw in draws.items():
            records = [] if isinstance(draw, str) else row.known(clip, metric).records
            self.records[clip] += [record for record in records if record.facts["frames"] and (draw or record.is_whole)]
        self.outputs = {clip: row.outputs[clip] for clip in row.clips if self.records[clip]}
        self.facts = {clip: ClipFacts(**self.records[clip][-1].facts) for clip in self.outputs}
        findings = ((clip, record.misalignment) for clip in self.outputs for record in self.records[clip])
        self.misalignments = {clip: finding for clip, finding in findings if finding}
        self.copies = list(filter(self._is_copy_of_gt, self.outputs))

    def _is_copy_of_gt(self, clip: str) -> bool:
        facts = (record.facts for record in self.records[clip])
        is_equal = all(fact["output_sha256"] == fact["reference_sha256"] for fact in facts)
        return is_equal and len(self.row.blank_frames(clip)) < self.row.clips[clip].size.frames

    def _is_lossy(self, clip: str) -> bool:
        supplied = self.row.method.supplied_output(self.row.clips[clip])
        return has_lost_detail(supplied) if supplied else self.outputs[clip].record.is_lossy

    def _is_supplied_as_output(self, clip: str) -> bool:
        """Return whether the user supplied the file, other than by naming the ground truth itself as a method."""
        method, dataset = self.row.method, self.row.prepared.original
        return isinstance(method, OutputsMethod) and method.paths[dataset.name][clip] != dataset.gt_paths.get(clip)

    def scored(self) -> Scored:
        """Return the rows of the score file, with its fingerprint."""
        rows = [self._score(clip, metric, draw) for (clip, metric), draw in self.draws.items()]
        self.row.scoring.results = {
            clip: ClipScores(facts=facts, values=self._custom_results(clip)) for clip, facts in self.facts.items()
        }
        fingerprint = self.row.scoring.fingerprint()
        for clip in self.outputs:
            fingerprint["environment"] |= self.records[clip][-1].origin
        if self.kind is Estimate:
            versions = {score.measure: score.version for score in rows}
            fingerprint |= {"lq_sha256": {}, "compared": {}, "seed": self.row.request.seed, "measures": versions}
        return Scored(rows, fingerprint)

    def _custom_results(self, clip: str) -> dict[str, Result]:
        """Return what each custom metric has used on a clip, which is part of its version."""
        known = {metric.name: self.row.known(clip, metric.name).records for metric in self.row.scoring.plan.own}
        return {name: Result(dependencies=records[-1].dependencies) for name, records in known.items() if records}

    def _score(self, clip: str, metric: str, draw: FrameDraw | str | None) -> Score:
        value = (
            ClipValue(status="unavailable", reason=draw) if isinstance(draw, str) else self._value(clip, metric, draw)
        )
        is_sample = self.kind is Estimate
        facts = ClipFacts() if is_sample else self.facts.get(clip, ClipFacts())
        sample: dict[str, Any] = {"population": value.population, "sample": Estimate.format_sample(value.sample)}
        job = self.row.jobs[clip]
        error = self.row.outputs[clip].error if clip in self.row.outputs else ""
        cause = {"failed": error, "unavailable": self.skipped.get(metric)}.get(value.status)
        return self.kind(
            method=self.row.method.name,
            dataset=self.row.prepared.dataset,
            clip=clip,
            measure=metric,
            version=registry.find(metric).version,
            status=value.status,
            value=value.value,
            frames=0 if is_sample and draw is None else value.count,
            align=(uncorrected(job) if self.misalignments else job).policy,  # `as-is` changes no aligned clip
            output_sha256=facts.output_sha256,
            reference_sha256=facts.reference_sha256,
            reason=cause or " ".join(value.reason.split()),
            **(sample if is_sample else {}),
        )

    def _value(self, clip: str, metric: str, draw: FrameDraw | None) -> ClipValue:
        if clip in self.copies and self._is_supplied_as_output(clip) and registry.find(metric).needs_gt:
            return ClipValue(status="failed", reason="this file is a copy of the ground truth, and not an output")
        if registry.find(metric).needs_gt and (shift := self.inherited_shift(clip)):
            return ClipValue(status="failed", reason=SHIFTED_INPUT.format(shift))
        known = self.row.known(clip, metric)
        value = known.clip_value(draw)
        if draw is None or known.failure:
            return value
        undefined = undefined_frames.describe(metric, dict.fromkeys(value.undefined, "in the sample"), len(draw.frames))
        notes = [note for note in (*bit_depth.NOTES, NOT_ALIGNED) if any(note in one.reason for one in known.records)]
        reason = "; ".join(filter(None, (undefined, value.reason, *notes)))
        is_skipped = unit_of(metric) == "pair" and not value.sample  # the protocol skips pairs, as at cuts
        return replace(value, reason=reason, status="unavailable" if is_skipped else value.status)

    def inherited_shift(self, clip: str) -> float:
        """Return the shift of the input, if an output is shifted too and the dataset's card does not expect that."""
        dataset = self.row.prepared.original
        if PLACED not in self.misalignments.get(clip, "") or dataset.card.input_shifts or not dataset.inputs:
            return 0.0
        measure = partial(pair_checks.input_shift, dataset.gt_paths, dataset.inputs)
        return self.row.store.cached(["shift of the input", dataset.content], measure)

    def _caveats_of_matrices(self) -> Iterator[str]:
        for text in dict.fromkeys(describe_matrices(facts.fitted_matrices) for facts in self.facts.values()):
            if text:
                yield f"{self.row.method.title}: {text}"

    def warnings(self) -> Iterator[str]:
        """Yield what casts doubt on the outputs that were scored."""
        records = {clip: output.record for clip, output in self.outputs.items()}
        lengths = {clip: facts.frames for clip, facts in self.facts.items() if self.kind is Score}
        drifts = {clip: record.drift for clip, record in records.items() if record.drift is not None}
        findings = {
            "drifts from its input on": [f"{clip} (from frame {frame})" for clip, frame in drifts.items()],
            "equals the ground truth on": self.copies,
            "is lossily compressed on": list(filter(self._is_lossy, records)),
            "lacks frames of": [clip for clip, length in lengths.items() if length < self.row.clips[clip].size.frames],
            "would mix two versions, and was discarded. These files changed during the run:": sorted(
                {name for output in self.row.outputs.values() for name in output.record.edited}
            ),
        }
        for finding, names in findings.items():
            if names:
                yield f"The output of {self.row.method.title} {finding} {list_names(names)}"

    def conditions(self, scored: Scored) -> Conditions:
        """Return what must accompany the scores."""
        row, method, prepared = self.row, self.row.method, self.row.prepared
        dataset = prepared.original
        sample = f"estimated from a sample (seed {row.request.seed})" if self.kind is Estimate else ""
        computed = self._mean([output.record.computed for output in self.outputs.values()])
        weights, original_weights = method.weights
        return Conditions(
            title=dataset.title,
            weights=weights,
            original_weights=original_weights,
            part=", ".join(filter(None, (prepared.part, sample))),
            warnings=(
                *self.warnings(),
                *method.warnings(dataset),
                *prepared.warnings(),
                *bit_depth.describe(scored.rows, scored.fingerprint),
            ),
            caveats=(
                *[f"{method.title} {CONFIRMED}"] * any(one.record.is_confirmed for one in self.outputs.values()),
                *self._caveats_of_matrices(),
                *method.caveats(dataset),
                *prepared.caveats(),
                *filter(None, [describe_protocol(dataset.card, row.scoring.plan.measures)]),
            ),
            protocol=str(method.protocol or ""),
            seconds=self._seconds_per_frame(),
            computed=computed and round(computed, 4),
            material=prepared.content,
            made_by=row.made_by,
        )

    def _seconds_per_frame(self) -> float | None:
        """Return the time from file to file, if all outputs are whole clips."""
        times = [output.record.seconds if output.frames is None else None for output in self.outputs.values()]
        frames = sum(self.row.clips[clip].size.frames for clip in self.outputs)
        return float(f"{sum(filter(None, times)) / frames:.4g}") if times and all(times) else None

    def _mean(self, values: Sequence[float | None]) -> float | None:
        """Return the mean of a value of each output, weighted by their pixels; None if any is unknown."""
        known = [value for value in values if value is not None]
        pixels = [self.row.pixels(clip, output) for clip, output in self.outputs.items()]
        return fmean(known, pixels) if known and len(known) == len(pixels) else None
