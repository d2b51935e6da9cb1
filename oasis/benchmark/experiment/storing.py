"""Store the experiment of a run in its folder, with copies of its routings and reported values."""

import contextlib
import os
import re
import shlex
import warnings
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any

from oasis.benchmark.entries import MethodEntry
from oasis.benchmark.experiment import legacy, paths, variables
from oasis.benchmark.experiment.file import NAME, as_yaml, experiment_text, parse_experiment, read_experiment
from oasis.benchmark.experiment.record import RunRecord
from oasis.benchmark.progress import logger
from oasis.benchmark.request import BenchRequest
from oasis.core import files, vary
from oasis.core.files.manifest import keeping_edits
from oasis.errors import UserError
from oasis.routing import RoutingTable

REPORTED = "reported.csv"
ROUTINGS = "routings"
_COPIES = ((REPORTED,), (ROUTINGS,))
_OF_EXPERIMENT = (REPORTED, ROUTINGS, "table.*", "tables", "ablation.*", "figures")


@dataclass
class StoredExperiment:
    """An experiment as the folder `out` will hold it: its `request`, and the `copies` of files by their paths there."""

    request: BenchRequest
    out: Path
    copies: dict[str, bytes] = field(default_factory=dict)

    @classmethod
    def of(cls, request: BenchRequest) -> "StoredExperiment":
        """Return the stored form of a request that runs in the working directory. Its files are read now."""
        stored = cls(request, request.out)
        secrets = variables.Secrets()
        methods = tuple(stored._with_copies(_without_secrets(entry, secrets)) for entry in request.methods)
        lists = {name: list(map(secrets.hidden, values)) for name, values in request.vary.items()}
        request = replace(request.with_shared(stored._with_copies(request.shared)), methods=methods, vary=lists)
        if request.reported:
            stored.copies[REPORTED] = files.existing_path(request.reported).read_bytes()
            request = replace(request, reported=stored.out / REPORTED)
        move = paths.into(stored.out)
        workdir = move(os.curdir) if paths.needs_workdir(request) else os.curdir
        asked, stored.request = stored.request, replace(paths.moved(request, move), workdir=Path(workdir))
        typed = tuple(map(_with_source, methods, asked.methods))
        stored._check_read_back(replace(request, methods=typed, vary=asked.vary), secrets)
        return stored

    def _check_read_back(self, asked: BenchRequest, secrets: variables.Secrets) -> None:
        """Warn unless the file's text means what was `asked`, on this machine and with its secrets."""
        try:
            read = parse_experiment(experiment_text(self.request), self.out / NAME)
            read = paths.moved(read, lambda path: str(self.out / paths.expanded(path)))
            ours, theirs = _meaning(read, secrets), _meaning(asked, secrets)
            problem = ", ".join(name for name in {**ours, **theirs} if ours.get(name) != theirs.get(name))
        except UserError as error:
            problem = str(error)
        if problem:
            warnings.warn(f"{self.out / NAME} will not repeat this run; correct its {problem}", stacklevel=2)

    def _with_copies(self, entry: MethodEntry) -> MethodEntry:
        routings: list[RoutingTable | str] = []
        for routing in entry.routing:
            if isinstance(routing, RoutingTable):
                text = routing.to_text()
                name = f"{files.sha256_of_text(text)[:8]}/routing-{len(routings) + 1}.json"
                routings.append(self._place(name, {name: text.encode()}))
            else:
                routings.append(paths.moved_routing(routing, self._copy))
        return replace(entry, routing=tuple(routings))

    def _copy(self, template: str) -> str:
        """Copy the file of a routing in all its settings. Its last two names stay, because they label its row."""
        lists = vary.lists_for([template], self.request.vary)
        tail = os.path.join(*Path(os.path.abspath(template)).parts[1:][-2:])
        if vary.lists_for([tail], lists) != lists or any(os.sep in value for row in lists.values() for value in row):
            return template  # one pattern cannot name their copies
        contents = {}
        for setting in vary.settings_of(lists):
            path = Path(vary.filled(template, setting))
            contents[vary.filled(tail, setting)] = path.read_bytes()
            heads = path.with_name("heads.csv")  # it has the costs of the heads, which controls need
            if self.request.controls and heads.is_file():
                contents[str(Path(vary.filled(tail, setting)).with_name(heads.name))] = heads.read_bytes()
        return self._place(tail, contents)

    def _place(self, name: str, contents: dict[str, bytes]) -> str:
        """Add files to the first folder in which no other has their names. Return the path of `name` there."""
        folder, number = ROUTINGS, 1
        while any(self.copies.get(f"{folder}/{path}", content) != content for path, content in contents.items()):
            number += 1
            folder = f"{ROUTINGS}/{number}"
        self.copies |= {f"{folder}/{path}": content for path, content in contents.items()}
        return str(self.out / folder / name)

    def store(self, record: RunRecord, backup: Callable[[], Path]) -> None:
        """Write the files. An earlier experiment that the run of `record` would not keep moves to `backup()` first."""
        earlier = self._earlier_request()
        last_run = legacy.any_record(self.out)
        if last_run and not (last_run.is_part_of(record) and self._keeps(earlier)):
            self._set_aside(earlier, backup())
            earlier = None
        name = self.request.name or (earlier and earlier.name) or default_name(self.out, experiment_text(self.request))
        self.request = replace(self.request, name=name)
        with keeping_edits(self.out, (NAME, REPORTED, ROUTINGS)):
            for path, content in self.copies.items():
                write_if_changed(self.out / path, content)
            text = experiment_text(self.request)
            if earlier is None or experiment_text(earlier) != text:  # otherwise the user's comments stay
                files.write_text(self.out / NAME, text)
        if needed := sorted(set(variables.variables_in(text)) - set(variables.known())):
            logger.info(f"to run {self.out / NAME}, set {', '.join(needed)} to what was typed in its place")

    def _earlier_request(self) -> BenchRequest | None:
        with contextlib.suppress(UserError, FileNotFoundError):  # `keeping_edits` keeps an invalid file
            return read_experiment(self.out / NAME)
        return None

    def _keeps(self, earlier: BenchRequest | None) -> bool:
        """Return whether all that an earlier experiment says about its tables and figures still holds."""
        if earlier is None:
            return not legacy.shows_reported_values(self.out) or bool(self.request.reported)
        default, now = BenchRequest(), self.request
        has_cites = {entry.cite for entry in earlier.methods} <= {"", *(entry.cite for entry in now.methods)}
        without_added = replace(now.tables.main, methods=now.tables.main.methods[: len(earlier.tables.main.methods)])
        kept_tables = (default.tables, now.tables, replace(now.tables, main=without_added))
        has_style = earlier.tables in kept_tables and earlier.figures in (default.figures, now.figures)
        return has_cites and has_style and bool(now.reported or not earlier.reported)

    def _set_aside(self, earlier: BenchRequest | None, backup: Path) -> None:
        moving = [path for pattern in _OF_EXPERIMENT for path in self.out.glob(pattern)]
        files.set_aside(self.out, [*moving, self.out / NAME], backup)
        message = f"{self.out} held another experiment, whose tables and figures are now in {backup}"
        if earlier is None:
            logger.info(f"{message}. To add to it instead, repeat its command with a further --method")
            return
        one_down = paths.between(self.out, backup)
        moved = paths.moved(earlier, lambda path: path if Path(path).parts[:1] in _COPIES else one_down(path))
        if (backup / NAME).read_text(encoding="utf-8-sig") != experiment_text(earlier):  # it may have comments
            (backup / NAME).rename(backup / f"edited-{NAME}")
        files.write_text(backup / NAME, experiment_text(replace(moved, workdir=Path(one_down(str(earlier.workdir))))))
        command = shlex.join(["oasis", "bench", "--config", str(backup / NAME), "--out", str(self.out)])
        logger.info(f"{message}. To add to it instead, run: {command} --method NAME=WHAT")


def default_name(folder: Path, content: str) -> str:
    """Return a name for an experiment that no other has: that of its folder, and a hash of its `content`."""
    stem = re.sub("[^A-Za-z0-9]+", "-", os.path.basename(os.path.abspath(folder))).strip("-")
    return f"{stem}-{files.sha256_of_text(content)[:6]}".lstrip("-")


def _without_secrets(entry: MethodEntry, secrets: variables.Secrets) -> MethodEntry:
    """Return an entry that can be written. Of an object in memory, only the name remains."""
    if entry.kind == "object":
        return replace(entry, source=getattr(entry.source, "__name__", type(entry.source).__name__))
    if entry.is_command:
        return replace(entry, source=secrets.hidden_command(entry.source))
    return replace(entry, source=secrets.hidden_model(entry.source)) if entry.kind == "model" else entry


def _with_source(entry: MethodEntry, asked: MethodEntry) -> MethodEntry:
    return entry if entry.kind == "object" else replace(entry, source=asked.source)


def _meaning(request: BenchRequest, secrets: variables.Secrets) -> dict[str, Any]:
    """Return the options of a request with absolute paths, the values of its variables, and commands as arguments."""
    content = as_yaml(replace(paths.moved(request, os.path.abspath), workdir=Path()))
    for method in content.get("methods", ()):
        for kind in method.keys() & {"model", "command", "outputs"}:
            source = variables.expanded(method[kind], is_command=kind == "command", secrets=secrets.values)
            method[kind] = variables.words_of(source) if kind == "command" else source
    for values in content.get("vary", {}).values():
        values[:] = [variables.expanded(value, secrets=secrets.values) for value in values]
    return content


def write_if_changed(path: Path, content: bytes) -> None:
    """Write a file and make its folder, unless it has this content."""
    if not path.is_file() or path.read_bytes() != content:
        path.parent.mkdir(parents=True, exist_ok=True)
        files.write_bytes(path, content)
