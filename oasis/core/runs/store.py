"""Result cache of a resumable run: a folder of atomically written records that share the same settings.

    with Store(work).opened({"model": model, "seed": 0}, code_version.current()) as store:  # checks and locks
        records = store.run_jobs(_measure, jobs, workers=workers)  # {job.name: what _measure returned}
        times = store.file("times.csv", _write_times)  # its path; `_write_times` gets the one to write

`_measure` takes one job, a `ClipPart`, and returns a JSON-serialisable dictionary. Cached results are not recomputed.
"""

import contextlib
import json
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from tqdm import tqdm

from oasis.core import files
from oasis.core.progress import logger
from oasis.core.runs import dist, legacy
from oasis.core.runs.executor import LostJob
from oasis.core.runs.settings import read_matching
from oasis.errors import UserError

SETTINGS_FILE = "run.json"
CHECKSUM = "checksum"
"""The key under which a record stores the hash of its other fields."""


@dataclass(frozen=True, kw_only=True)
class ClipPart:
    """One job of a study: the indices of a clip and of a part of the work, such as a layer."""

    request: Any
    clip: int
    part: int

    @property
    def name(self) -> str:
        """The name of its record."""
        return f"{self.clip:03d}-{self.part:03d}"


@dataclass(frozen=True)
class Store:
    """A folder of cached results: named JSON records and other files, each written atomically."""

    folder: Path

    @contextlib.contextmanager
    def opened(self, settings: Mapping[str, Any], code: str = "", **notes: Any) -> Iterator["Store"]:
        """Lock the folder against other processes, and call `check_settings`."""
        with files.locked_folder(self.folder):
            self.check_settings(settings, code, **notes)
            yield self

    def check_settings(
        self, settings: Mapping[str, Any], code: str = "", *, results: Iterable[str] | None = None, **notes: Any
    ) -> None:
        """Record the settings and code of a new run, or check them against those of the run in the folder.

        If the code has changed, the cached results are set aside, and so computed again.

        Args:
            settings: Everything that the results depend on, as JSON-serialisable values.
            code: The version of the code that computes the results; none for a run that may resume after an update,
                such as a training.
            results: The names of the cached results, if the folder may also hold other files.
            **notes: Further values to record for a new run. They are never compared.

        Raises:
            UserError: If the folder holds a run with other settings.
        """
        path = self.folder / SETTINGS_FILE
        record = json.dumps({"settings": settings, "code": code, **notes}, allow_nan=False, indent=1) + "\n"
        legacy.upgrade_settings(path, settings)
        if not path.exists():
            self.folder.mkdir(parents=True, exist_ok=True)
            files.write_text(path, record)
        elif read_matching(path, self.folder, settings) != code and code:
            self._set_results_aside(results)
            files.write_text(path, record)

    def _set_results_aside(self, names: Iterable[str] | None) -> None:
        kept = (".", SETTINGS_FILE, files.REPLACED, *legacy.SETTINGS_FILES)
        if names is None:
            names = [path.name for path in self.folder.iterdir() if not path.name.startswith(kept)]
        if paths := [self.folder / name for name in names if (self.folder / name).exists()]:
            backup = files.set_aside(self.folder, paths)
            logger.info(f"OASIS or a library changed, so results are computed again; the old ones are in {backup}")

    def get(self, name: str) -> dict[str, Any] | None:
        """Return a record, or None if it is missing or corrupted (after a power failure, for example)."""
        with contextlib.suppress(FileNotFoundError, ValueError, TypeError):
            record = dict(json.loads((self.folder / f"{name}.json").read_text(encoding="utf-8")))
            if record.pop(CHECKSUM, None) in (None, _checksum(record)):
                return record
        return None

    def put(self, name: str, record: Mapping[str, Any]) -> None:
        """Store a record."""
        path = self.folder / f"{name}.json"
        path.parent.mkdir(parents=True, exist_ok=True)
        files.write_text(path, json.dumps({**record, CHECKSUM: _checksum(record)}))

    def record(self, name: str, make: Callable[[], Mapping[str, Any]]) -> dict[str, Any]:
        """Return a record, calling `make` first if it is not cached."""
        if self.get(name) is None:
            self.put(name, make())
        return self._read_back(name)

    def refresh(
        self,
        name: str,
        make: Callable[[], Mapping[str, Any] | None],
        fingerprint: Callable[[Mapping[str, Any]], Mapping[str, Any]],
        *,
        force: bool = False,
    ) -> dict[str, Any]:
        """Make files outside the store, unless a record shows that neither they nor their inputs have changed.

        Args:
            name: The name of the record.
            make: Writes the files. It may return further fields for the record, which are never compared.
            fingerprint: Gets those fields, and returns the current hashes of inputs and outputs as JSON values.
            force: Make the files in any case.

        Returns:
            The record: the fields of `make` and the fingerprint.
        """
        record = None if force else self.get(name)
        if record is None or record != {**record, **fingerprint(record)}:
            fields = make() or {}
            record = {**fields, **fingerprint(fields)}
            self.put(name, record)
        return record

    def _read_back(self, name: str) -> dict[str, Any]:
        """Return a record that was just stored. Raises OSError if it cannot be read."""
        if (record := self.get(name)) is None:
            raise OSError(f"{self.folder / name}.json was written but cannot be read back; check the disk")
        return record

    def file(self, name: str, write: Callable[[Path], object]) -> Path:
        """Return the path of a cached file, calling `write` first if it is missing or does not match its hash."""
        path = self.folder / name
        if not self._is_intact(name):
            path.parent.mkdir(parents=True, exist_ok=True)
            with files.replacing_file(path) as temporary:
                write(temporary)
            self.put(name, {"sha256": files.sha256(path)})
        return path

    def _is_intact(self, name: str) -> bool:
        """Return whether a file matches its recorded hash. One without a record is accepted."""
        path = self.folder / name
        if not path.exists():
            return False
        if not (self.folder / f"{name}.json").exists():
            return True
        record = self.get(name)
        return record is not None and record.get("sha256") in (None, files.sha256(path))

    def run_jobs(
        self,
        function: Callable[[ClipPart], dict[str, Any]],
        jobs: Sequence[ClipPart],
        *,
        workers: int = 1,
        engine: dist.Engine = "local",
        device: str = "cpu",
    ) -> dict[str, dict[str, Any]]:
        """Return the records of all jobs by name, in order. Missing ones are computed and cached one by one."""
        missing = [job for job in jobs if self.get(job.name) is None]
        log_cached(self.folder, len(jobs) - len(missing), len(jobs))
        workers = max(1, min(workers, len(missing)))
        with tqdm(
            total=len(jobs), initial=len(jobs) - len(missing), desc=self.folder.name, unit="chunk", disable=None
        ) as progress:
            for number, record in dist.run_jobs(function, missing, workers=workers, engine=engine, device=device):
                if isinstance(record, LostJob):
                    raise UserError(f"chunk {missing[number].name}: {record}")
                self.put(missing[number].name, record)
                progress.update()
        return {job.name: self._read_back(job.name) for job in jobs}


def _checksum(record: Mapping[str, Any]) -> str:
    return files.sha256_of_text(json.dumps(record, sort_keys=True))[:16]


def log_cached(folder: Path, cached: int, total: int) -> None:
    """Print how many results were found in the cache."""
    if cached:
        logger.info(f"{folder}: {cached} of {total} results were already cached")
