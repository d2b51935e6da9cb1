"""Run a script for the steps of `oasis.heads.profile.pipeline`."""

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import pandas as pd

import oasis
from oasis.attention.patterns import parse_pattern
from oasis.core.files.redaction import clean_command
from oasis.errors import UserError
from oasis.heads.explorer.storage import Recording
from oasis.heads.probe import HeadTables
from oasis.heads.profile.comparison import Sample
from oasis.heads.profile.pipeline import write_profile
from oasis.heads.profile.plan import ProfileRequest
from oasis.heads.scripts.comparison import compare_routings
from oasis.heads.scripts.tables import Runs, ScriptLayers
from oasis.profiling.scripts.jobs import Job
from oasis.profiling.scripts.programs import Program
from oasis.routing import RoutingTable, candidates
from oasis.routing.heads import parse_local_patterns
from oasis.routing.layers import main_grid
from oasis.routing.rules import STATISTICS, parse_rule

HeldOut = Callable[[], tuple[Program, Sample]]
"""Returns the script on frames that were not profiled, and those frames."""


@dataclass(frozen=True, kw_only=True)
class ScriptProfileRequest(ProfileRequest):
    """The settings of `oasis profile` for a script.

    Attributes:
        part: The name or class of the module to profile; by default all parts but autoencoders and text encoders.
        on_cpu: As in `Job`.
        thumbnails: Those of the clips that are known, by name.
    """

    part: str | None = None
    on_cpu: bool = False
    thumbnails: dict[str, str] = field(default_factory=dict)

    def __post_init__(self) -> None:
        parse_local_patterns(self.patterns)
        if self.statistic not in STATISTICS:
            raise UserError(f"--statistic is {self.statistic!r}; for a script, use {', '.join(STATISTICS)}")
        super().__post_init__()
        rule = parse_rule(self.rule) if self.rule else None
        if self.summaries and rule:
            candidates.budget_of(rule)


def profile_script(
    programs: Sequence[Program],
    request: ScriptProfileRequest,
    out: Path,
    held_out: HeldOut | None = None,
    comparing_command: Callable[[], str] = str,
) -> RoutingTable:
    """Run a script on each of its inputs, and write the folder of a profiling run.

    Args:
        programs: The script on each clip.
        request: The settings.
        out: The folder.
        held_out: What the routings are compared on. Without it, the script never runs with a routing.
        comparing_command: Returns the command that would compare them instead, once the script has run.

    Returns:
        The routing of all its self-attention.

    Raises:
        UserError: If the script fails, cannot be observed, or has no self-attention over a token grid.
    """
    return write_profile(_ScriptProfiler(request, programs, held_out, comparing_command), out)


@dataclass
class _ScriptProfiler:
    """The `oasis.heads.profile.pipeline.Profiler` of a script."""

    request: ScriptProfileRequest
    programs: Sequence[Program]
    held_out: HeldOut | None
    comparing_command: Callable[[], str]
    _layers: ScriptLayers = field(init=False)

    @property
    def thumbnails(self) -> Mapping[str, str]:
        return self.request.thumbnails

    def _run(self, name: Any, purpose: str, **options: Any) -> Runs:
        job = Job(name=name, on_cpu=self.request.on_cpu, options={**options, "part": self.request.part})
        return [(program, program.run(job, purpose)) for program in self.programs]

    def measure(self) -> HeadTables:
        request = self.request
        options = {"patterns": request.patterns, "queries": request.queries, "detail": request.explorer_detail}
        runs = self._run("statistics", "to measure its heads", **options)
        if not any(reports.of("layer") for _, reports in runs):
            raise UserError(_why_no_layers(runs, request.part))
        self._layers = ScriptLayers(runs)
        return self._layers.tables

    def finish_maps(self, heads: pd.DataFrame, folder: Path) -> list[Recording]:
        return self._layers.recordings()

    def try_summaries(self) -> candidates.Candidates:
        if reason := self._layers.saves_nothing:
            raise UserError(f"summary keys cannot be used, because {reason}; leave out --summaries")
        heads = self._layers.tables.heads
        given = [parse_pattern(name) for name in heads["pattern"].unique()]
        patterns = [pattern.name for pattern in candidates.candidate_patterns(given, main_grid(heads))]
        return self._layers.candidates(self._run("summaries", "to try summary keys", patterns=patterns))

    def compare(self, routings: Mapping[str, RoutingTable]) -> dict[str, Any] | None:
        if self.held_out is None:
            return None
        return compare_routings(*self.held_out(), routings, Job(on_cpu=self.request.on_cpu), self.request.rounds)

    def describe(self, table: RoutingTable, best: Path) -> dict[str, Any]:
        runs = self._layers.runs
        program, reports = next(run for run in runs if run[1].of("layer"))
        parts = [part.name for part in table.parts]
        notes = [*self._layers.notes(), *_left_out(runs, parts)]
        return {
            "trained": True,  # it cannot be known, and only False adds a warning
            "script": program.title,
            "part": ", ".join(parts),
            "saves nothing": self._layers.saves_nothing,
            "notes": [f"{text[0].upper()}{text[1:]}." for text in notes],
            "device": reports.of("layer")[0]["device"],
            "seconds": round(sum(reports.ended - reports.started for _, reports in runs), 1),
            "versions": {"oasis": oasis.__version__, "torch": reports.of("watched")[0]["torch"]},
            **({"bench": clean_command([*self.request.bench, str(best)])} if self.request.bench else {}),
            **({"compare": clean_command(command)} if (command := self.comparing_command()) else {}),
        }


def _why_no_layers(runs: Runs, wanted: str | None) -> str:
    program, reports = runs[0]
    parts = ", ".join(dict.fromkeys(f"{entry['part']} ({entry['type']})" for entry in reports.of("part")))
    if wanted and not reports.of("watched"):
        return f"--part is {wanted!r}, but {program.title} called no such module; its parts are {parts}"
    left_out = "".join(f"; {text}" for text in _left_out(runs))
    return (
        f"{program.title} has no self-attention over a grid of tokens{left_out}. Its parts are {parts}; autoencoders "
        "and parts without a sign of attention are watched only if --part names them"
    )


def _left_out(runs: Runs, parts: Sequence[str] = ()) -> Iterator[str]:
    """Yield one example of the attention that was left out for each reason."""
    examples: dict[str, str] = {}
    for entry in (entry for _, reports in runs for entry in reports.of("left out")):
        if not parts or entry["part"] in parts:
            reason = entry["reason"].partition(";")[0]  # the advice that follows is for callers of `watch`
            examples.setdefault(reason, entry["module"] or entry["part"])
    for reason, module in examples.items():
        yield f"the attention in {module} and any like it was left out ({reason})"
