"""Result cache of a resumable run: a folder of atomically written records that share the same settings.

    with Store(work).opened({"model": model, "seed": 0}, code_version.current()) as store:  # checks and locks
        records = store.run_jobs(_measure, jobs, workers=workers)  # {job.name: what _measure returned}
        times = store.file("times.csv", _write_times)  # its path; `_write_times` gets the one to write

`_measure` takes one job, a `ClipPart`, and returns a JSON-serialisable dictionary. Cached results are not recomputed.
"""

import contextlib
import itertools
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
from oasis.errors import UserError

SETTINGS_FILE = "run.json"
CHECKSUM = "checksum"
"""The key under which a record stores the hash of its other fields."""
VERSIONS = ("oasis", "torch", "dependencies")
"""Settings that change with an update. Such a change counts as one of the code."""
_SHOWN_CHARACTERS = 40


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
        self,
        settings: Mapping[str, Any],
        code: str = "",
        *,
        earlier_settings: Mapping[str, Any] | None = None,
        results: Iterable[str] | None = None,
        **notes: Any,
    ) -> None:
        """Record the settings and code of a new run, or check them against those of the run in the folder.

        If the code has changed, the cached results are set aside, and so computed again.

        Args:
            settings: Everything that the results depend on, as JSON-serialisable values.
            code: The version of the code that computes the results; none for a run that may resume after an update,
                such as a training.
            earlier_settings: The same settings under the names that they had in version 0.1.0.
            results: The names of the cached results, if the folder may also hold other files.
            **notes: Further values to record for a new run. They are never compared.

        Raises:
            UserError: If the folder holds a run with other settings.
        """
        path = self.folder / SETTINGS_FILE
        record = json.dumps({"settings": settings, "code": code, **notes}, allow_nan=False, indent=1) + "\n"
        current = json.loads(record)
        stored_path = legacy.find_settings_file(path)
        if not stored_path.exists():
            self.folder.mkdir(parents=True, exist_ok=True)
            files.write_text(path, record)
            return
        try:
            stored = json.loads(stored_path.read_text(encoding="utf-8"))
            if stored_path != path:  # legacy file with only the settings
                stored = {"settings": stored}
                current["settings"] = json.loads(json.dumps(earlier_settings or settings))
            differences = _differing_settings(stored["settings"], current["settings"])
        except (ValueError, KeyError, TypeError, AttributeError) as error:
            raise UserError(
                f"{stored_path} is not a valid settings file ({error!r}); remove the folder or use another one"
            ) from error
        if conflicts := [difference for difference in differences if difference[0] not in VERSIONS]:
            what = "; ".join(_describe_difference(*conflict) for conflict in conflicts)
            raise UserError(
                f"{self.folder} contains a run with different settings ({what}); remove the folder or use another one"
            )
        if code and (differences or stored.get("code") != code):
            self._set_results_aside(results)
            if stored_path != path:
                stored_path.replace(f"{stored_path}.old")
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
            if record.pop(CHECKSUM, None) in (None, _checksum(record)):  # earlier versions wrote none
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
        """Return whether a file matches its recorded hash. Legacy files have no record and are accepted."""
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


def _differing_settings(stored: Mapping[str, Any], current: Mapping[str, Any]) -> list[tuple[str, Any, Any]]:
    pairs = [(name, stored.get(name), current.get(name)) for name in {**current, **stored}]
    return [(name, old, new) for name, old, new in pairs if _without_none(old) != _without_none(new)]


def _describe_difference(name: str, old: Any, new: Any) -> str:
    """Name the innermost values that differ, such as `crops > videos > a.mp4`, and show where they do."""
    if isinstance(old, list) and isinstance(new, list) and max(len(repr(old)), len(repr(new))) > _SHOWN_CHARACTERS:
        old, new = ({f"item {number}": item for number, item in enumerate(items, 1)} for items in (old, new))
    if isinstance(old, dict) and isinstance(new, dict) and (differences := _differing_settings(old, new)):
        (key, *values), *others = differences
        return _describe_difference(f"{name} > {key}", *values) + (f", and {len(others)} more" if others else "")
    characters = enumerate(itertools.zip_longest(repr(old), repr(new)))
    shared = next((position for position, (one, other) in characters if one != other), 0)
    return f"{name} {_excerpt(repr(old), shared)}, not {_excerpt(repr(new), shared)}"


def _excerpt(text: str, position: int) -> str:
    start = max(0, min(position - _SHOWN_CHARACTERS // 2, len(text) - _SHOWN_CHARACTERS))
    end = start + _SHOWN_CHARACTERS
    return ("..." if start else "") + text[start:end] + ("..." if end < len(text) else "")


def _without_none(value: Any) -> Any:
    """Drop None values recursively, because their keys may have been added after the run was recorded."""
    if isinstance(value, dict):
        return {name: _without_none(part) for name, part in value.items() if part is not None}
    return [_without_none(part) for part in value] if isinstance(value, list) else value
