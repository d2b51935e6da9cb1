"""Answer a repeated run on folders of outputs from its last answer, while no file that it uses was touched.

This spares it the import of torch and pandas. Methods that run depend on more than files, and get the full check.
"""

import os
import stat
from collections.abc import Iterable, Iterator
from pathlib import Path

from oasis.benchmark.experiment.file import as_yaml
from oasis.benchmark.request import BenchRequest
from oasis.core import files, runs
from oasis.core.provenance import code_version, file_hashes
from oasis.core.runs.store import Store
from oasis.score import custom_metrics

_NAME = ".oasis-answer"


class Repetition:
    """The state of a request's inputs, which is taken now, and the answer that is stored for it."""

    def __init__(self, request: BenchRequest) -> None:
        self._out, work = request.out, request.work or request.out / "work"
        self._store = Store(work)
        self._ignored = {os.path.abspath(work), os.path.abspath(self._out / "work")}
        self._inputs = self._state_of_inputs(request) if _reads_only_files(request) else None

    def _state_of_inputs(self, request: BenchRequest) -> str | None:
        """Return None if a file is so new that a further change might get the same timestamp."""
        data = (entry.path for entry in request.data)
        paths = [*data, request.reported, files.weights_folder(), *(entry.source for entry in request.methods)]
        states = list(_states(filter(None, paths), {*self._ignored, os.path.abspath(self._out)}))
        if not file_hashes.is_settled(max(changed for *_, changed in states)):
            return None
        variables = {name: value for name, value in os.environ.items() if name.startswith(("OASIS_", "CUDA_"))}
        context = [as_yaml(request), os.getcwd(), str(self._out), variables, code_version.current()]
        return runs.hash_of_values(context=context, states=states)

    def _key(self) -> str:
        return runs.hash_of_values(inputs=self._inputs, results=list(_states([self._out], self._ignored)))

    def stored_answer(self) -> str | None:
        """Return what the last run printed, if this one would print and write the same."""
        stored = self._store.get(_NAME) if self._inputs else None
        return stored["answer"] if stored and stored["key"] == self._key() else None

    def store(self, answer: str) -> None:
        """Keep the answer of a run that has all its scores."""
        if self._inputs:
            self._store.put(_NAME, {"key": self._key(), "answer": answer})


def _reads_only_files(request: BenchRequest) -> bool:
    """Return whether a request may be one of folders of outputs. Only its run can tell them from those of models."""
    entries = request.methods
    are_folders = all(
        not entry.is_command and isinstance(entry.source, str) and os.path.isdir(entry.source) for entry in entries
    )
    has_custom_metrics = any(map(custom_metrics.is_custom, request.metric_words))
    is_plain = request.cache and not (request.budget or request.vary or has_custom_metrics)
    return bool(entries and request.data and are_folders and is_plain)


def _states(paths: Iterable[Path | str], ignored: set[str]) -> Iterator[tuple[str, int, int, int, int]]:
    """Yield the name, inode, size and times of each file below some paths. Links are followed, but no folder twice."""
    pending, seen = [os.path.abspath(path) for path in paths], set()
    while pending:
        try:
            state = os.stat(path := pending.pop())
            if not stat.S_ISDIR(state.st_mode):
                yield path, state.st_ino, state.st_size, state.st_mtime_ns, state.st_ctime_ns
            elif path not in ignored:
                yield path, state.st_ino, 0, 0, 0
                names = [] if (state.st_dev, state.st_ino) in seen else sorted(os.listdir(path))
                pending += [os.path.join(path, name) for name in names]
                seen.add((state.st_dev, state.st_ino))
        except OSError as error:
            yield path, -(error.errno or 0), 0, 0, 0
