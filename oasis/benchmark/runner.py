"""`oasis bench`: run methods on datasets, and measure their quality, time and FLOPs.

Outputs, scores and times are cached in the work folder, keyed on what they depend on. An interrupted run resumes, and a
run with more methods, datasets or weights computes only what is missing.
"""

import contextlib
import itertools
import os
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from functools import cached_property
from pathlib import Path

from tqdm import tqdm

from oasis import files, runs
from oasis.benchmark import previews, required_weights, timing
from oasis.benchmark.builtin_methods import RECOMMENDED
from oasis.benchmark.datasets import find_sets, unused_folders
from oasis.benchmark.forecast import Forecast, Step
from oasis.benchmark.inputs import Material
from oasis.benchmark.method_selection import choose_entrants
from oasis.benchmark.method_types import Entrant, NetworkEntrant, Output
from oasis.benchmark.paper import Paper
from oasis.benchmark.request import BenchRequest, Say
from oasis.benchmark.result import BenchResult
from oasis.benchmark.results_folder import ResultsFolder
from oasis.benchmark.scores import Scored, measures_for, plans_on_common_region, score_outputs, score_plan, with_reasons
from oasis.benchmark.stopwatch import Lap
from oasis.benchmark.work_folder import check_folders, using_folders
from oasis.data.clips import summarise_names
from oasis.errors import UserError
from oasis.files import tables
from oasis.report.board.clips import set_name, title
from oasis.report.board.columns import describe_protocol
from oasis.report.board.conditions import Conditions
from oasis.report.board.site import TRUTH
from oasis.runs import limits
from oasis.runs.formatting import format_duration
from oasis.score.metrics.feature_cache import keeping_features

Outputs = tuple[list[Output], dict[str, str]]
"""A method's outputs for all clips, and the error message for each clip on which it failed."""


@dataclass
class Bench:
    """A benchmark run. `out` receives results/, methods/, frames/ and the report; `work` holds the caches."""

    request: BenchRequest
    out: Path
    work: Path
    workers: int
    say: Say
    problems: dict[str, list[str]] = field(default_factory=dict, init=False)
    unreachable: set[str] = field(default_factory=set, init=False)
    has_run: set[Entrant] = field(default_factory=set, init=False)

    def __post_init__(self) -> None:
        """Resolve datasets and methods, so that invalid ones are rejected before anything is written."""
        asked = self.request
        self.results = ResultsFolder(self.out, self.say)
        self.forecast = Forecast(asked.device, self.workers)
        check_folders(self.out, self.work)
        self.entrants = choose_entrants(asked, self.heads)
        given = [Path(what) for _, what in asked.named if isinstance(what, str | Path) and os.path.isdir(what)]
        self.remarks = list(self._choose_sets([self.out, self.work, *given]))
        self.remarks += [remark for entrant in self.entrants for remark in entrant.prepare(self.sets)]
        self.paper = Paper(asked, self.materials, self.say)

    def _choose_sets(self, ignored: Sequence[Path]) -> Iterator[str]:
        """Set `sets` and `measures`, and yield a sentence on everything in the data folder that is skipped."""
        asked = self.request
        found = find_sets(asked.data, names=asked.sets, inputs=asked.inputs, count=asked.clips, ignored=ignored)
        self.measures = {each.name: names for each in found if (names := measures_for(each, asked))}
        self.sets = [each for each in found if each.name in self.measures]
        if skipped := ", ".join(each.card.title for each in found if each.name not in self.measures):
            reason = f"--metrics {asked.metrics} needs ground truth. Add a no-reference metric such as niqe."
            if not self.sets:
                raise UserError(f"{skipped} cannot be scored: {reason}")
            yield f"Skipping {skipped}: {reason}"
        if asked.data and not (asked.sets or asked.clips) and (unused := unused_folders(asked.data, found, ignored)):
            yield f"Not recognised as a dataset, so skipped: {summarise_names(unused)}. Pass one as --data to use it."

    def dry_run(self) -> None:
        """Print the plan and its estimated cost, without computing or writing anything."""
        self._announce()

    def run(self) -> BenchResult:
        """Run all steps. Raises UserError if the folder is locked, or if a method fails on its first clip."""
        with using_folders(self.out, self.work):
            if self.request.may_download:
                self._download_weights()
            self._announce()
            self.results.order = tuple(entrant.name for entrant in self.entrants)
            self.results.reported = self.paper.reported
            self._time_networks()
            steps = self._steps()
            for material, of_material in itertools.groupby(steps, key=lambda step: step.material):
                self._fill_table(material, list(of_material), steps)
            self._count_flops()
            if self.request.studies_heads:
                self._publish()
                self._study_heads()
            return self.paper.with_figures(self._publish(), self.work)

    @cached_property
    def heads(self) -> Path:
        """The folder of the OASIS model's head profile, which depends on its weights."""
        config = Path(self.request.model, "config.json")  # it has the hash of the weights
        return self.work / "heads" / (files.sha256(config)[:16] if config.is_file() else Path(self.request.model).name)

    @property
    def networks(self) -> list[NetworkEntrant]:
        """The methods that are networks of `oasis upscale`."""
        return [entrant for entrant in self.entrants if isinstance(entrant, NetworkEntrant)]

    def _download_weights(self) -> None:
        is_default = self.request.methods is None and not self.request.named
        networks = RECOMMENDED if is_default else [each.method.model for each in self.networks]
        metrics = itertools.chain(*self.measures.values())
        self.unreachable = required_weights.download_weights([*metrics, *networks], self.say)
        if is_default:
            self.entrants = choose_entrants(self.request, self.heads)
            for name in self.unreachable.intersection(RECOMMENDED):
                self.say(f"{name} is skipped: {required_weights.why_missing(name, was_tried=True)}")

    @cached_property
    def without_weights(self) -> dict[str, str]:
        """For each metric that will be skipped, the reason."""
        missing = filter(required_weights.missing_weights, dict.fromkeys(itertools.chain(*self.measures.values())))
        return {name: required_weights.why_missing(name, name in self.unreachable) for name in missing}

    def _announce(self) -> None:
        """Print the datasets, methods and estimated cost, and drop the networks whose weights are missing."""
        for entrant in self.networks:
            if required_weights.missing_weights(model := entrant.method.model):
                reason = required_weights.why_missing(model, model in self.unreachable)
                if len(self.entrants) == 1:
                    raise UserError(f"{model} cannot run: {reason}")
                self.say(f"{model} is skipped: {reason}")
                self.entrants.remove(entrant)
        for material in self.materials:
            self.say(_describe(material))
        self.say(f"methods: {'; '.join(entrant.title for entrant in self.entrants)}")
        for line in (*self.remarks, *required_weights.empty_columns(self.without_weights)):
            self.say(line)
        steps = [step for material in self._with_beginnings(self.materials) for step in self._steps_of(material)]
        free = limits.free_disk(self.work)
        for line in self.forecast.describe(steps, studies_heads=self.request.studies_heads, free_bytes=free):
            self.say(line)

    @cached_property
    def materials(self) -> list[Material]:
        """The datasets, cut to the requested length."""
        return [Material(benched, self.request.frames, self.work, self.request.allowed.matrix) for benched in self.sets]

    def _with_beginnings(self, unfinished: Sequence[Material]) -> list[Material]:
        """Return the first frames of the unfinished datasets, for provisional tables, and then all datasets."""
        return [*filter(None, (material.beginning() for material in unfinished)), *self.materials]

    def _steps_of(self, material: Material) -> list[Step]:
        names = tuple(name for name in self.measures[material.benched.name] if name not in self.without_weights)
        return [Step(entrant, material, names) for entrant in self.entrants if entrant.takes_part(material.benched)]

    def _steps(self) -> list[Step]:
        """Order the steps: provisional tables first, and within a table the user's methods, then the fastest."""
        custom = [entrant for entrant in self.entrants if not isinstance(entrant, NetworkEntrant)]
        networks = sorted(self.networks, key=lambda network: self.forecast.seconds_for_frame(network) or 0.0)
        self.entrants = [*custom, *networks]
        unfinished = [each for each in self.materials if not all(map(self._is_published, self._steps_of(each)))]
        return [step for material in self._with_beginnings(unfinished) for step in self._steps_of(material)]

    def _made_by(self, step: Step) -> str:
        """Return a hash of the method, the metrics and the alignment policy behind a step's scores."""
        benched = step.material.benched
        method = step.entrant.identity_on(benched)
        if self.request.allowed.common:  # the scored region depends on the other methods
            method += "".join(sorted(each.entrant.identity_on(benched) for each in self._steps_of(step.material)))
        return runs.hash_of_values(method=method, measures=self.measures[benched.name], align=self.request.align)

    def _is_published(self, step: Step) -> bool:
        return self.results.has(step.entrant.name, step.material.dataset, step.material.content, self._made_by(step))

    def _time_networks(self) -> None:
        """Time the networks. If a network's routing comes from a head profile, that is computed first."""
        if not self.networks:
            return
        if any(each.method.routing == self.heads / "routing.json" for each in self.networks):
            self._profile_heads()
        if not self.request.timed:
            return
        names = ", ".join(each.name for each in self.networks)
        self.say(f"timing {names} for a clip of {timing.describe_size()}{timing.HOW_TO_SKIP}")
        path = timing.time_networks(self.networks, self.request.device, self.work, attention=self.request.studies_heads)
        rows, fingerprint = tables.read_rows(path, tables.Timing)
        self.results.put_rows(rows, fingerprint, tables.Timing, self.request.device, self.results.order)
        self.forecast.measured |= timing.seconds_per_frame(path)

    def _fill_table(self, material: Material, steps: Sequence[Step], all_steps: list[Step]) -> None:
        """Run and score every method on a dataset, updating the tables after each."""
        with keeping_features(self.work) if len(steps) > 1 else contextlib.nullcontext():
            for step, outputs, scored in self._scored_steps(material, steps, all_steps):
                is_news = self._record_step(step, outputs, scored)
                if step is steps[-1] and not material.provisional:
                    self.results.drop_provisional(material.dataset)
                if is_news and step is not all_steps[-1]:
                    self._publish()
        if material.provisional:
            self.say(f"A provisional table of {title(material.dataset)} is in {self.out / 'leaderboard.md'}")

    def _scored_steps(
        self, material: Material, steps: Sequence[Step], all_steps: list[Step]
    ) -> Iterator[tuple[Step, Outputs, Scored]]:
        """Run and score one method after another; under --align common, run all of them before any is scored."""
        if not self.request.allowed.common or len(steps) == 1:
            for step in steps:
                made = self._run_method(step, all_steps)
                yield step, made, score_outputs(step.entrant, material, made[0], self.request, self.workers, self.say)
            return
        every = {step.entrant: self._run_method(step, all_steps) for step in steps}
        outputs = {entrant: made[0] for entrant, made in every.items()}
        plans = plans_on_common_region(outputs, material, self.request, self.say)
        for step in steps:
            yield step, every[step.entrant], score_plan(plans[step.entrant], material, self.workers)

    def _run_method(self, step: Step, all_steps: list[Step]) -> Outputs:
        left = [each for each in all_steps[all_steps.index(step) :] if not self._is_published(each)]
        if step in left:
            what = ", ".join(filter(None, (title(step.material.dataset), step.material.part, step.entrant.title)))
            self.say(f"{what}: about {format_duration(self.forecast.seconds(left))} left in total")
        return self._outputs(step.entrant, step.material)

    def _record_step(self, step: Step, made: Outputs, scored: Scored) -> bool:
        """Write the rows and sample frames of a method on a dataset; return whether the rows changed."""
        entrant, material = step.entrant, step.material
        outputs, failures = made
        protocol = describe_protocol(material.benched.card, self.measures[material.benched.name])
        scored = with_reasons(scored, failures, self.without_weights)
        self._note_failures(step, scored)
        lap = _total_time(outputs)
        if lap and entrant not in self.networks:
            self.forecast.measured[entrant.name] = lap.seconds / step.frames
        conditions = Conditions(
            part=material.part,
            caveats=(*filter(None, [protocol]), *material.caveats(), *entrant.caveats(material.benched)),
            seconds=float(f"{lap.seconds / material.frames:.4g}") if lap else None,
            busy=lap is not None and lap.busy,
            material=material.content,
            made_by=self._made_by(step),
        )
        self.results.put_card(entrant.card())
        is_news = self.results.put_scores(scored, conditions)
        self._write_pictures(step, outputs, {row.clip for row in scored.rows if row.status == "ok"})
        return is_news

    def _outputs(self, entrant: Entrant, material: Material) -> Outputs:
        """Return the outputs of all clips and the failures. A failure on the method's first clip is raised."""
        outputs, failures = [], {}
        for clip in tqdm(material.clips, desc=entrant.title, unit="clip", disable=None, leave=False):
            try:
                outputs.append(entrant.output(clip, self.say))
                self.has_run.add(entrant)
            except ValueError as error:
                if entrant not in self.has_run and entrant.gets_input:
                    raise
                outputs.append(Output(None))
                failures[clip.name] = " ".join(str(error).split())
        entrant.release()
        folder = material.clips[0].output_path(entrant.name).parent
        runs.say_what_was_there(folder, sum(output.kept for output in outputs), len(outputs))
        return outputs, failures

    def _note_failures(self, step: Step, scored: Scored) -> None:
        """Print each distinct failure. Those of full clips replace those of the provisional table."""
        failed = dict.fromkeys((row.clip, row.reason) for row in scored.rows if row.status == "failed")
        where = f"{step.material.benched.name}, {step.entrant.name}"
        self.problems[where] = [f"FAILED {where}, {clip}: {reason}" for clip, reason in failed]
        for problem in self.problems[where]:
            self.say(problem)

    def _write_pictures(self, step: Step, outputs: Sequence[Output], scored_clips: set[str]) -> None:
        self.paper.add(step.material, step.entrant, outputs, scored_clips)
        checked = runs.Store(self.work / "pictures")
        for clip, output in zip(step.material.clips, outputs, strict=True):
            folder = self.results.frames_folder(step.material.dataset) / clip.name
            for name, path in ((TRUTH, clip.truth), (step.entrant.name, output.path)):
                if path is not None and clip.name in scored_clips:
                    previews.write_pictures(path, folder, name, checked)

    def _count_flops(self) -> None:
        from oasis.benchmark import costs

        costs.profile_methods(self.entrants, self.request, self.results, self.work)

    def _profile_heads(self) -> Path:
        from oasis.benchmark import routing_fidelity

        return routing_fidelity.profile_heads(self.request.model, self.request.device, self.heads)

    def _study_heads(self) -> None:
        from oasis.benchmark import routing_fidelity

        self.say(f"The tables are in {self.out / 'leaderboard.md'}. Now comparing KL-based and random head routing.")
        heads_csv = self._profile_heads()
        path = routing_fidelity.measure_fidelity(self.request.model, self.request.device, heads_csv, self.work)
        self.results.put_fidelity(path, self.request.device)

    def _publish(self) -> BenchResult:
        problems = list(itertools.chain(*self.problems.values()))
        return self.results.publish(problems, every_measure=self.request.metrics is not None)


def _describe(material: Material) -> str:
    benched = material.benched
    input_name = benched.name.removeprefix(set_name(benched.name)).lstrip("-")
    name = f"{benched.card.title}, {input_name}" if input_name else benched.card.title
    count = f"{len(benched.clips)} of {benched.card.clips.count} clips"
    return f"{name}: {' '.join(filter(None, (count, benched.found)))}; {material.frames} frames"


def _total_time(outputs: Sequence[Output]) -> Lap | None:
    """Return the total time of all outputs, or None if any is unknown."""
    laps = [output.lap for output in outputs if output.lap]
    if len(laps) < len(outputs):
        return None
    return Lap(sum(lap.seconds for lap in laps), sum(lap.of_others for lap in laps))
