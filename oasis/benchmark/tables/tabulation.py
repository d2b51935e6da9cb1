"""Turn finished rows into score files, method cards and preview images, with every caveat of their numbers."""

import shutil
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field, replace
from statistics import fmean

from oasis.benchmark.costs.method_profiling import MethodCosts
from oasis.benchmark.methods.stopwatch import Elapsed
from oasis.benchmark.planning import previews
from oasis.benchmark.planning.rows import BenchRow
from oasis.benchmark.planning.scores import Scored, with_reasons
from oasis.benchmark.tables.output_folder import ResultsFolder
from oasis.files.tables import Estimate
from oasis.report.board.columns import describe_protocol
from oasis.report.board.conditions import Conditions
from oasis.report.board.estimates import NOT_SAMPLED
from oasis.score import bit_depth
from oasis.score.sampled_metrics import sampled_name


@dataclass
class Tabulation:
    """Writes rows into the output folder.

    Attributes:
        results: The output folder.
        costs: What counting and timing found, by method.
        skipped_metrics: Why each metric without weights is skipped.
        problems: The messages about failed scores, by dataset and method.
    """

    results: ResultsFolder
    costs: Mapping[str, MethodCosts]
    skipped_metrics: Mapping[str, str]
    problems: dict[str, list[str]] = field(default_factory=dict)
    _logged: set[str] = field(default_factory=set)

    def add(self, row: BenchRow) -> bool:
        """Write a finished row, and return whether its score file changed."""
        scored, conditions = self._explained(row, row.scored())
        self._report_gaps(row, scored)
        has_changed = self.results.put_scores(scored, conditions)
        for name in row.scored_outputs():
            folder = self.results.frames_folder(row.prepared.dataset) / name
            previews.copy_previews(row.clips[name], row.method.name, folder)
        return has_changed

    def add_estimates(self, row: BenchRow, scored: Scored) -> None:
        """Write the estimates of a row."""
        scored, conditions = self._explained(row, scored)
        if row.request.asks_for_estimates:  # otherwise the exact scores will tell
            self._report_gaps(row, scored)
        part = ", ".join(filter(None, (conditions.part, f"estimated from a sample (seed {row.request.seed})")))
        material = f"{conditions.material} seed {row.request.seed}"
        self.results.put_scores(scored, replace(conditions, part=part, material=material), Estimate)
        for name, frame in row.previewed_frames.items():
            folder = self.results.frames_folder(row.prepared.dataset, Estimate) / name
            if (source := previews.frame_folder(row.clips[name], row.method, frame)).is_dir():
                shutil.copytree(source, folder, dirs_exist_ok=True)

    def _explained(self, row: BenchRow, scored: Scored) -> tuple[Scored, Conditions]:
        """Write the method's card, and return the scores with all reasons, and their conditions."""
        errors = {clip: output.error for clip, output in row.outputs.items()}
        skipped = {sampled_name(name): reason for name, reason in self.skipped_metrics.items()}
        scored = with_reasons(scored, errors, {**skipped, **self.skipped_metrics})
        costs = self.costs.get(row.method.name, MethodCosts())
        card = row.method.card()
        self.results.put_card(card if costs.parameters is None else replace(card, parameters=costs.parameters))
        return scored, self._conditions(row, scored, costs)

    def _conditions(self, row: BenchRow, scored: Scored, costs: MethodCosts) -> Conditions:
        prepared = row.prepared
        dataset = prepared.original
        elapsed = _total_time(row)
        return Conditions(
            part=prepared.part,
            caveats=(
                *filter(None, [describe_protocol(dataset.card, row.scores.plan.measures)]),
                *prepared.caveats(),
                *row.method.caveats(dataset),
                *costs.caveats(row.method.title, dataset.name),
                *self._warn_of_drift(row),
                *bit_depth.describe(scored.rows, scored.fingerprint),
            ),
            protocol=str(row.method.protocol or ""),
            seconds=float(f"{elapsed.seconds / prepared.frames:.4g}") if elapsed else None,
            busy=elapsed is not None and elapsed.busy,
            hardware=" and ".join(sorted({output.hardware for output in row.made_outputs().values()} - {""})),
            computed=_computed_share(row),
            flops=costs.flops_by_dataset.get(dataset.name),
            material=prepared.content,
            made_by=row.made_by,
        )

    def _warn_of_drift(self, row: BenchRow) -> Iterator[str]:
        """Warn of the clips on which a method's output drifts, and yield a caveat for the table."""
        starts = [(clip, row.outputs[clip].drift) for clip in row.clips if clip in row.outputs]
        if clips := ", ".join(f"{clip} (from frame {frame})" for clip, frame in starts if frame is not None):
            caveat = f"The output of {row.method.title} drifts from its input on {clips}"
            self._log_once(f"warning: {caveat}. It is scored as it is; `oasis upscale` would restart its state.")
            yield caveat

    def _report_gaps(self, row: BenchRow, scored: Scored) -> None:
        """Print why scores are missing. The failures of full clips replace those of the sample."""
        failed = dict.fromkeys((score.clip, score.reason) for score in scored.rows if score.status == "failed")
        where = f"{row.prepared.original.name}, {row.method.name}"
        self.problems[where] = [f"FAILED {where}, {clip}: {reason}" for clip, reason in failed]
        unavailable = [
            f"{score.measure} is not scored: {score.reason}"
            for score in scored.rows
            if score.status == "unavailable" and score.reason not in self.skipped_metrics.values()
            if not score.reason.startswith(NOT_SAMPLED)
        ]
        for line in (*self.problems[where], *unavailable):
            self._log_once(line)

    def _log_once(self, line: str) -> None:
        if line not in self._logged:
            self._logged.add(line)
            self.results.log(line)


def _computed_share(row: BenchRow) -> float | None:
    """Return the share of all input pixels that key frames left to the network, or None without key frames."""
    outputs = row.made_outputs()
    shares = [output.computed for output in outputs.values() if output.computed is not None]
    pixels = [row.pixels(clip, output) for clip, output in outputs.items()]
    return round(fmean(shares, pixels), 4) if shares and len(shares) == len(pixels) else None


def _total_time(row: BenchRow) -> Elapsed | None:
    """Return the time for all clips, scaled up from the outputs that were made; None if that of any is unknown."""
    outputs = row.made_outputs()
    durations = [output.elapsed for output in outputs.values() if output.elapsed]
    if not durations or len(durations) < len(outputs):
        return None
    factor = sum(map(row.pixels, row.clips)) / sum(map(row.pixels, outputs, outputs.values()))
    seconds = sum(duration.seconds for duration in durations)
    return Elapsed(factor * seconds, factor * sum(duration.other_cpu_seconds for duration in durations))
