"""What the outputs of a command depend on: what it was seen to use, and the files that it is given.

Each output is stored with the states of its dependencies, and is reused while they are the same. What the command
itself wrote keeps the state that it had before, so that its logs and caches never make it run again.
"""

import contextlib
import functools
import os
import time
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from oasis.benchmark.methods import script_environment, source_search
from oasis.benchmark.methods.script_process import Script
from oasis.benchmark.store import legacy
from oasis.benchmark.store.store import ResultStore
from oasis.core.observer import file_access
from oasis.core.provenance import dependencies
from oasis.core.provenance.file_hashes import identify_file

LISTING = os.sep
"""Ends a path that stands for the names in a folder."""
CREATED = "written by a command"
"""The state of a file that was first seen when a command wrote it."""
LOGS = (".log", ".out", ".err")
MEDIA = (".png", ".jpg", ".jpeg", ".bmp", ".mp4", ".mkv", ".avi", ".mov", ".yuv", ".wav", ".aac")
"""Suffixes of the frames and videos that programs such as ffmpeg leave behind, which nobody sees them write."""
REPORTS = (".txt", ".csv", ".tsv", ".jsonl")
_WRITTEN = "files that commands wrote, and their states before"


@dataclass
class _Use:
    """How one call used a path.

    Attributes:
        kinds: The kinds of `file_access`, in the order in which they happened.
        has_changed: Whether it is no longer as the call found it.
        was_input: Whether the call read an existing file before it wrote to it.
        names: The names that the call found in a folder, and those that are there now.
    """

    kinds: list[str] = field(default_factory=list)
    has_changed: bool = False
    was_input: bool = False
    names: tuple[list[str], list[str]] = ([], [])

    def is_only_output(self, path: str) -> bool:
        """Return whether the call only wrote the file, or created and removed it, as `tempfile` does."""
        is_temporary = set(self.kinds) == {"read", "write"} and not (self.was_input or os.path.lexists(path))
        return set(self.kinds) == {"write"} or is_temporary


class ScriptFiles:
    """The dependencies of a command during one run of the benchmark. Files are named from the command's folder.

    Attributes:
        of_last_call: The state of everything on which the latest call depended.
        is_observed: Whether the probe ran in every Python script of that call.
        has_run: Whether the command has been called, in this run or an earlier one.
    """

    def __init__(self, script: Script, store: ResultStore, key: str) -> None:
        """`key` identifies the command line."""
        self._script, self._store, self._topic = script, store, ["files that a command used", key]
        self._written: dict[str, list[str]] = dict(store.recall(_WRITTEN) or {})
        self._environment = dict(os.environ)  # libraries change it during a run
        self._given: set[str] | None = None
        self._surrounding: set[str] | None = None
        self._listings: dict[str, tuple[int, set[str]]] = {}
        """When each folder of the surrounding code was last changed, and its names, as of the search for that code."""
        self._states: dict[str, str] = {}
        """The state of each path when this run first looked at it."""
        self._edited: set[str] = set()
        self.of_last_call: dict[str, str] = {}
        earlier = store.recall(self._topic) or {"is_observed": True, "names": []}
        self.has_run = bool(earlier["names"])
        self.is_observed: bool = earlier["is_observed"]
        self._states_of([*self._presumed(self.is_observed), *map(self._path, earlier["names"])])

    @property
    def states(self) -> dict[str, str]:
        """The files that any call of this command has used, as this run found them."""
        return self._states_of(sorted(path for path, state in self._states.items() if state != CREATED))

    @property
    def edited(self) -> list[str]:
        """The files that something else than the command has changed during this run, as of its latest call."""
        return sorted(map(self._name, self._edited))

    def are_unchanged(self, stored: Mapping[str, str], *, is_observed: bool) -> bool:
        """Return whether the files of a stored output are the same, and the command is given no further ones."""
        given = self._states_of(self._presumed(is_observed))
        is_new = (name not in stored and state not in ("", CREATED) for name, state in given.items())
        current = self._states_of(map(self._path, stored))
        changes = (name for name, state in stored.items() if current.get(name) != state)
        return not any(is_new) and all(legacy.has_size_and_time(self._path(name), stored[name]) for name in changes)

    @contextlib.contextmanager
    def observing(self, scratch: Path) -> Iterator[None]:
        """Learn from a call of `Script.run` in this block, even if it fails."""
        started = time.time_ns()
        try:
            yield
        finally:
            self._learn(self._script.file_accesses(scratch), scratch, started)

    def _learn(self, entries: list[dict[str, Any]], scratch: Path, started: int) -> None:
        uses = self._uses(entries, scratch)
        kinds = {entry["kind"] for entry in entries}
        named = self._named()
        scripts = [str(path) for path in named if path.suffix == ".py"]
        self.is_observed = "start" in kinds and all(path in uses for path in scripts)
        self.has_run = True
        self._given = None
        if not self.is_observed and self._has_new_surroundings():
            self._surrounding = None
        presumed = self._presumed(self.is_observed)
        for path in presumed - uses.keys():
            uses[path] = _Use(["argument"], has_changed=_changed_at(path) > started)
            if uses[path].has_changed and self._is_unseen_output(path):
                uses[path].kinds.append("write")
        shells = list(filter(source_search.is_shell_script, named))
        runs_programs = "program" in kinds or not self.is_observed or bool(shells)
        _add_unseen_writes(uses, started, source_search.files_written_by_shell(shells), runs_programs=runs_programs)
        self._note_own_writes(uses)
        inputs = {path: use for path, use in uses.items() if not use.is_only_output(path) or path in presumed}
        edited = {path for path, use in inputs.items() if self._was_edited(path, use)}
        edited |= {path for path, state in self._states.items() if self._state(path) != state}
        self._edited |= edited if runs_programs else edited - _unread_reports(uses)
        arguments = self._script, entries, shells, self._environment
        environment = script_environment.used_environment(*arguments, is_observed=self.is_observed)
        self.of_last_call = self._states_of([*inputs, *sorted(environment)])
        self._store.note(self._topic, {"is_observed": self.is_observed, "names": sorted(map(self._name, self._states))})

    def _is_unseen_output(self, path: str) -> bool:
        """Return whether a file that changed during a call, unseen by the probe, is the command's own.

        It must be new, and neither code nor weights. In a folder that the command is given, it could be another
        program's checkpoint, so there it must also look like a report.
        """
        if (path in self._states and not self._is_created(path)) or path.endswith(source_search.SOURCES):
            return False
        words = [*self._script.assignments, *self._script.arguments]
        named = (self._script.workdir / word.rpartition("=")[2] for word in words)
        return path not in self._presumed(True) or _is_report(path) or path in map(os.path.abspath, named)

    def _uses(self, entries: list[dict[str, Any]], scratch: Path) -> dict[str, _Use]:
        uses: dict[str, _Use] = {}
        for entry in sorted(entries, key=lambda entry: entry["time"]):
            path = self._script.original_path(entry["path"], scratch) if "path" in entry else None
            if path is None:
                continue
            if entry["kind"] == "list":
                names = entry["state"], file_access.names_in(entry["path"])
                uses.setdefault(os.path.join(path, ""), _Use(["list"], names=names))
                continue
            use = uses.setdefault(path, _Use())
            use.was_input |= entry["kind"] == "read" and bool(entry["state"]) and "write" not in use.kinds
            use.kinds.append(entry["kind"])
            use.has_changed |= entry["state"] != file_access.state_of(entry["path"])
        return uses

    def _note_own_writes(self, uses: Mapping[str, _Use]) -> None:
        self._written = dict(self._store.recall(_WRITTEN) or {})  # other commands add to it
        created = tuple(path + os.sep for path, use in uses.items() if "write" in use.kinds and use.has_changed)
        for path, use in uses.items():
            is_own = use.has_changed and self._is_own_write(path, use)
            is_temporary = path not in self._states and set(use.kinds) == {"write"} and not os.path.lexists(path)
            if (is_own or path.startswith(created)) and not is_temporary:
                self._note_own_write(path)
                use.has_changed, use.names = False, ([], [])
        self._store.note(_WRITTEN, self._written)

    def _note_own_write(self, path: str) -> None:
        key = self._key(path)
        before = self._states.get(path, self._written.get(key, ("", CREATED))[1])
        self._written[key] = [self._content(path), before]

    def _is_own_write(self, path: str, use: _Use) -> bool:
        """Return whether the command changed a file, unless it is the user's code or weights, which it had read."""
        is_source = path.endswith((*source_search.CODE, *file_access.WEIGHTS))
        is_users = is_source and use.was_input and not self._is_created(path)
        return "write" in use.kinds and not is_users

    def _is_created(self, path: str) -> bool:
        """Return whether a path owes its existence to a command."""
        return self._written.get(self._key(path), ("", None))[1] in ("", CREATED)

    def _was_edited(self, path: str, use: _Use) -> bool:
        if use.kinds == ["argument"] and path in self._states:
            return False  # its state tells, and stays the same if it was only touched
        before, after = (self._visible(path, names) for names in use.names)
        return use.has_changed or before != after

    def _states_of(self, paths: Iterable[str]) -> dict[str, str]:
        """Return the states of files by name; each stays as this run first found it."""
        states = {}
        for path in paths:
            if path not in self._states:
                self._states[path] = self._state(path)
            states[self._name(path)] = self._states[path]
        return states

    def _state(self, path: str) -> str:
        """Return the present state of a dependency, as it would be without the writes of commands."""
        if not dependencies.is_path(path):
            return dependencies.state_of(path, self._environment)
        content = self._content(path)
        written, before = self._written.get(self._key(path), (None, ""))
        return before if content == written or (before == CREATED and not content) else content

    def _content(self, path: str) -> str:
        if path.endswith(LISTING):
            return "/".join(self._visible(path, file_access.names_in(path)))
        return file_access.FOLDER if os.path.isdir(path) else identify_file(Path(path))

    def _visible(self, folder: str, names: list[str]) -> list[str]:
        """Return the names in a folder without logs, frames, caches, results and what commands have created."""
        paths = (Path(folder, name) for name in names if not name.endswith((*LOGS, *MEDIA, "__pycache__")))
        return [path.name for path in paths if not self._is_created(str(path)) and not source_search.is_foreign(path)]

    def _presumed(self, is_observed: bool) -> set[str]:
        """Return the files that count although no Python process need open them."""
        script = self._script
        copies = (os.path.relpath(script.folder / name, script.workdir) for name in script.recipe.copies.values())
        # A variable may name a checkpoint. The folders that variables name are search paths and caches, not inputs.
        assigned = [value for value in script.variables.values() if os.path.isfile(script.workdir / value)]
        arguments = [*assigned, *script.arguments, *copies, str(script.weights or "")]
        with contextlib.chdir(script.workdir):
            if self._given is None:
                self._given = set(map(str, source_search.given_files(arguments)))
            if not is_observed and self._surrounding is None:
                found, folders = source_search.files_of_unobserved_command(arguments, is_clone=script.clone is not None)
                self._surrounding = set(map(str, found))
                self._listings = {folder: (_modified_at(folder), _entries_of(folder)) for folder in map(str, folders)}
        return self._given if is_observed else self._given | (self._surrounding or set())

    def _has_new_surroundings(self) -> bool:
        """Return whether the code around the command must be searched again, because a folder has a new entry.

        The search reads all of that code, which takes long in a large tree. Changes to known files are noticed anyway.
        """
        for folder, (modified, names) in self._listings.items():
            if _modified_at(folder) != modified and not _entries_of(folder) <= names:
                return True
        return False

    def _named(self) -> set[Path]:
        with contextlib.chdir(self._script.workdir):
            return source_search.files_named_by_shell(self._script.arguments)

    def _key(self, path: str) -> str:
        """Return the name of a path among the writes of all commands."""
        return _relative(path, os.getcwd())

    def _name(self, path: str) -> str:
        return _relative(path, str(self._script.folder)) if dependencies.is_path(path) else path

    def _path(self, name: str) -> str:
        if not dependencies.is_path(name):
            return name
        path = os.path.normpath(self._script.folder / name)
        return os.path.join(path, "") if name.endswith(LISTING) else path


def _add_unseen_writes(uses: Mapping[str, _Use], started: int, redirected: set[str], *, runs_programs: bool) -> None:
    """Attribute to the command what its shell writes, and new logs and frames that it need not have been given."""
    for path, use in uses.items():
        is_by_product = path.endswith(LOGS + MEDIA) and (runs_programs or not use.was_input)
        if (is_by_product or os.path.basename(path) in redirected) and _changed_at(path) > started:
            use.kinds.append("write")
            use.has_changed = True


@functools.lru_cache(maxsize=2**17)  # every call and every stored output names the same files
def _relative(path: str, folder: str) -> str:
    return os.path.relpath(path, folder) + (LISTING if path.endswith(LISTING) else "")


def _is_report(path: str) -> bool:
    return path.endswith(REPORTS) or ".tfevents." in os.path.basename(path)


def _unread_reports(uses: Mapping[str, _Use]) -> set[str]:
    """Return the reports that a command was given and did not open, as a training job keeps beside its checkpoints."""
    return {path for path, use in uses.items() if use.kinds == ["argument"] and _is_report(path)}


def _entries_of(folder: str) -> set[str]:
    """Return the names in a folder, except for hidden ones, logs and frames."""
    names = file_access.names_in(folder)
    return {name for name in names if not name.startswith(".") and not name.endswith((*LOGS, *MEDIA, "__pycache__"))}


def _modified_at(path: str) -> int:
    try:
        return os.stat(path).st_mtime_ns
    except OSError:
        return 0


def _changed_at(path: str) -> int:
    try:
        return os.stat(path).st_ctime_ns
    except OSError:
        return time.time_ns()
