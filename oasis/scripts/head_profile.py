"""`oasis profile` for a script: measure its heads, choose a routing, and write the folder of a profiling run."""

import json
import math
import os
import shlex
import sys
import time
import warnings
from collections.abc import Iterator, Sequence
from dataclasses import astuple, dataclass, replace
from pathlib import Path
from typing import Any

import numpy as np
import pandas as pd
from tqdm import tqdm

import oasis
from oasis import files
from oasis.errors import UserError, errors_as_warnings
from oasis.explorer import storage
from oasis.heads.profile import page
from oasis.heads.profile.output_change import OUTPUT_CHANGE
from oasis.routing import Pattern, RoutingTable, candidates, decide, parse_pattern
from oasis.routing.heads import parse_local_patterns
from oasis.routing.needs import Needs
from oasis.routing.rules import Choices, Rule
from oasis.runs.result_folders import replacing_results
from oasis.scripts.head_tables import LayerGroup, attending_parts, layer_groups
from oasis.scripts.jobs import Job, Reports
from oasis.scripts.programs import Program

Runs = Sequence[tuple[Program, Reports]]


@dataclass(frozen=True, kw_only=True)
class ScriptProfileRequest:
    """The settings of `oasis profile` for a script; see `oasis.heads.profile.plan.ProfileRequest` for most.

    Attributes:
        part: The name or class of the module to profile; by default the part with the most attention.
        on_cpu: As in `Job`.
    """

    patterns: tuple[str, ...]
    rule: str | None
    statistic: str
    queries: int
    explorer_detail: float
    summaries: bool
    part: str | None
    on_cpu: bool
    command: str = ""
    bench: tuple[str, ...] = ()

    def __post_init__(self) -> None:
        parse_local_patterns(self.patterns)
        if self.statistic not in decide.STATISTICS:
            raise UserError(f"--statistic is {self.statistic!r}; for a script, use {', '.join(decide.STATISTICS)}")
        if not 0 <= self.explorer_detail < math.inf:
            raise UserError(f"--explorer-detail is {self.explorer_detail}; pass a positive number, or 0 to turn it off")
        if self.summaries and self.rule:
            candidates.budget_of(decide.parse_rule(self.rule))


def profile_script(programs: Sequence[Program], request: ScriptProfileRequest, out: Path) -> RoutingTable:
    """Run a script on each of its inputs, and write the files of `oasis.heads.profile.measure.profile`.

    Layers of another shape, and inputs of another size, get the same files in subfolders.

    Returns:
        The routing in `out`.

    Raises:
        UserError: If the script fails, cannot be observed, or has no self-attention over a token grid.
    """
    if not (out / storage.FOLDER / storage.INDEX_FILE).is_file() and request.explorer_detail:
        files.check_overwrite([out / storage.FOLDER])
    options = {"patterns": request.patterns, "queries": request.queries, "detail": request.explorer_detail}
    job = Job(name="statistics", on_cpu=request.on_cpu, options={**options, "part": request.part})
    runs = [(program, _run(program, job, "measure its heads")) for program in programs]
    parts = attending_parts(runs)
    if not parts:
        raise UserError(_why_no_layers(runs, request.part))
    groups = layer_groups(runs, parts[0])
    folders = _folders(groups, out)
    tables = []
    for group, folder in zip(groups, folders.values(), strict=True):
        links = {name: os.path.relpath(other, folder) for name, other in folders.items() if other != folder}
        record = _record(runs, request, parts, group, folder) | ({"folders of grids": links} if links else {})
        if folder == out and links:
            record["other grids"] = list(links.values())
        writer = _ProfileWriter(request, group, parts[0], record)
        tables.append(writer.write(folder, with_summaries=request.summaries and folder == out))
    return tables[0]


def _run(program: Program, job: Job, purpose: str) -> Reports:
    tqdm.write(f"running {program.title}{program.clip and ' on '}{program.clip} to {purpose}", file=sys.stderr)
    return program.run(job)


def _why_no_layers(runs: Runs, wanted: str | None) -> str:
    program, reports = runs[0]
    parts = ", ".join(dict.fromkeys(f"{entry['part']} ({entry['type']})" for entry in reports.of("part")))
    if wanted and not reports.of("watched"):
        return f"--part is {wanted!r}, but {program.title} called no such module; its parts are {parts}"
    left_out = "".join(f"; {text}" for text in _left_out(reports))
    return (
        f"{program.title} has no self-attention over a grid of tokens{left_out}. Its parts are {parts}; autoencoders "
        "and parts without a sign of attention are watched only if --part names them"
    )


def _left_out(reports: Reports, part: str | None = None) -> Iterator[str]:
    for entry in reports.of("left out"):
        if part in (None, entry["part"]):
            yield f"the attention in {entry['module']} and any like it was left out ({entry['reason']})"


def _folders(groups: Sequence[LayerGroup], out: Path) -> dict[str, Path]:
    """Return the folder of each group by its name in the page's menu."""
    folders: dict[str, Path] = {}
    for number, group in enumerate(groups, start=1):
        name = f"{group.grid}-{number}" if str(group.grid) in folders else str(group.grid)
        folders[name] = out / f"grid-{name}" if folders else out
    return folders


def _record(
    runs: Runs, request: ScriptProfileRequest, parts: Sequence[str], group: LayerGroup, out: Path
) -> dict[str, Any]:
    """Return what run.json says of a group."""
    program, reports = runs[0]
    first = group.tables.heads.iloc[0]
    notes = [f"{text[0].upper()}{text[1:]}." for text in dict.fromkeys(_left_out(reports, parts[0]))]
    if others := ", ".join(parts[1:]):
        notes.append(f"These are the heads of {parts[0]}; pass --part for those of {others}.")
    if group.saves_nothing:
        notes.insert(0, f"ROUTING SAVES NOTHING for this model, because {group.saves_nothing}. It only masks scores.")
    record = {
        "model": first["model"],
        "weights_sha256": first["weights_sha256"],
        "trained": True,  # it cannot be known, and only False adds a warning
        "script": program.title,
        "part": parts[0],
        "saves nothing": group.saves_nothing,
        "notes": notes,
        "device": group.passes[0].layers[group.numbers[0]]["device"],
        "seconds": round(sum(reports.ended - reports.started for _, reports in runs), 1),
        "command": request.command,
        "finished": time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime()),
        "versions": {"oasis": oasis.__version__, "torch": reports.of("watched")[0]["torch"]},
    }
    return record | ({"bench": shlex.join([*request.bench, str(out / "routing.json")])} if request.bench else {})


@dataclass(frozen=True)
class _ProfileWriter:
    request: ScriptProfileRequest
    group: LayerGroup
    part: str
    record: dict[str, Any]

    def write(self, out: Path, *, with_summaries: bool) -> RoutingTable:
        optional_files = [candidates.ROUTING_FILE, candidates.CANDIDATES_FILE]
        if (out / storage.FOLDER / storage.INDEX_FILE).is_file():
            optional_files.append(storage.FOLDER)
        with replacing_results(out, "profile", *optional_files) as folder:
            for name, rows in self.group.tables._asdict().items():
                if len(rows):
                    files.write_csv(folder / f"{name}.csv", rows, 9)
            heads = decide.read_heads(folder / "heads.csv")
            sha256 = files.sha256(folder / "heads.csv")
            choices = Choices.of(heads, self.request.statistic, sha256)
            rule = decide.parse_rule(self.request.rule) if self.request.rule else decide.default_rule(choices)
            table = self._for_layers(decide.route(choices, rule))
            table.save(folder / "routing.json")
            if with_summaries:
                self._write_summaries(folder, rule)
            record = self.record | {"rule": str(rule), "heads_csv_sha256": sha256}
            if recordings := self.group.recordings():
                storage.write_recordings(folder / storage.FOLDER, recordings)
                record["explorer"] = {"detail": self.request.explorer_detail}
            files.write_text(folder / "run.json", json.dumps(record, indent=2, ensure_ascii=False) + "\n")
            with errors_as_warnings("index.html"):
                page.write_page(folder)
        if warning := Needs.of(heads).cost_of(table).warning:
            warnings.warn(warning, stacklevel=3)
        return table

    def _for_layers(self, table: RoutingTable) -> RoutingTable:
        """Note in a table which of the model's layers it is for, unless that is all."""
        if len(self.group.numbers) == len(self.group.passes[0].layers):
            return table
        return replace(table, probe={**table.probe, "layers": list(self.group.numbers)})

    def _write_summaries(self, folder: Path, rule: Rule) -> None:
        group = self.group
        if group.saves_nothing:
            raise UserError(f"summary keys cannot be used, because {group.saves_nothing}; leave out --summaries")
        given = [parse_pattern(name) for name in group.tables.heads["pattern"].unique()]
        patterns = candidates.candidate_patterns(given, group.grid)
        programs = dict.fromkeys(forward.program for forward in group.passes)
        rows = pd.concat([self._try_candidates(program, patterns) for program in programs], ignore_index=True)
        constants = {name: group.tables.heads[name].iloc[0] for name in ("model", "weights_sha256", "T", "H", "W")}
        measured = candidates.Candidates(rows.assign(**constants, statistic=OUTPUT_CHANGE))
        measured.save(folder / candidates.CANDIDATES_FILE)
        self._for_layers(measured.route(candidates.budget_of(rule))).save(folder / candidates.ROUTING_FILE)

    def _try_candidates(self, program: Program, patterns: Sequence[Pattern]) -> pd.DataFrame:
        names = [pattern.name for pattern in patterns]
        options = {"patterns": names, "grid": astuple(self.group.grid), "layers": self.group.numbers, "part": self.part}
        reports = _run(program, Job(name="summaries", on_cpu=self.request.on_cpu, options=options), "try summary keys")
        if not reports.of("changes"):
            raise UserError(f"{self.part} did not attend in the second run; the script must not skip existing outputs")
        rows = [
            (self.group.numbers.index(entry["layer"]), head, names[index], float(error))
            for entry in reports.of("changes")
            for (index, head), error in np.ndenumerate(entry["errors"])
        ]
        keys = ["layer", "head", "pattern"]
        errors = pd.DataFrame(rows, columns=[*keys, "error"]).groupby(keys, as_index=False).mean()
        times = errors["pattern"].map(reports.of("pattern times")[0]["times"])
        return errors.assign(clip=program.clip or "all forward passes", time=times)
