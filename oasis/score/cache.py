"""Cache of scores: one record per clip and metric, keyed by everything that the value depends on."""

import contextlib
import functools
from collections.abc import Collection, Mapping
from dataclasses import fields, replace
from pathlib import Path
from typing import Any

from oasis.core import runs
from oasis.core.files import records, tables
from oasis.core.progress import logger
from oasis.core.provenance import dependencies
from oasis.core.provenance.code_version import library_versions
from oasis.core.runs.store import Store
from oasis.score import legacy, provenance, registry
from oasis.score.accepted_code import ACCEPTED_CODE
from oasis.score.request import ClipJob


class ScoreCache:
    """The cached scores in a folder.

    Args:
        folder: Where the records are stored.
        machine: Package versions and hardware, from `provenance.environment`.
        weights: SHA-256 of the metrics' weights by name, None for missing ones.
    """

    def __init__(self, folder: Path, machine: Mapping[str, Any], weights: Mapping[str, str | None]) -> None:
        self.store, self.machine, self.weights = Store(folder), machine, weights
        self._state_of = functools.cache(dependencies.state_of)
        self._new_keys: dict[str, str] = {}
        self._missing: set[tuple[str, str]] = set()

    def get(self, job: ClipJob, metric: str, hashes: Mapping[str, str]) -> dict[str, Any] | None:
        """Return the record of a metric for a clip whose files have `hashes`, or None. Nothing is written."""
        parts = self._key_parts(job, metric, hashes)
        key = runs.hash_of_values(**parts)
        if (record := self.store.get(key)) is not None:
            return record
        for code in legacy.code_hashes(job.device):
            record = self.store.get(legacy_key := runs.hash_of_values(**parts | {"code": code}))
            if record is not None and record["result"]["status"] == "ok":  # the alignment check was stricter
                self._new_keys[legacy_key] = key
                return record
        self._missing.add((job.clip, metric))
        return None

    def put(self, job: ClipJob, metric: str, hashes: Mapping[str, str], record: Mapping[str, Any]) -> None:
        """Store the record of a metric for a clip whose files have `hashes`."""
        self.store.put(self.key(job, metric, hashes), record)

    def key(self, job: ClipJob, metric: str, hashes: Mapping[str, str]) -> str:
        """Return a hash of everything that a value depends on."""
        return runs.hash_of_values(**self._key_parts(job, metric, hashes))

    def is_stale(
        self, job: ClipJob, metric: str, reason: str, facts: Mapping[str, Any], used: Mapping[str, str] | None = None
    ) -> bool:
        """Return whether a stored score must be computed again, although its key is unchanged.

        Args:
            job: The clip.
            metric: The metric's full name.
            reason: The note that was stored with the score.
            facts: The stored fields of `ClipFacts`.
            used: The stored dependencies of a custom metric.
        """
        for custom in (custom for custom in job.own if custom.name == metric):
            if used is None or not custom.has_location_of(used) or dependencies.changed(used, self._state_of):
                return True
        return legacy.is_outdated(job, metric, reason, facts)

    def adopt_legacy_records(self) -> None:
        """Rename the legacy records that `get` returned, and say why values of another version were not returned."""
        if self._missing and (reason := _explain_missing(self.store.folder.parent, self._missing, self.machine)):
            logger.info(reason)
        for old, new in self._new_keys.items():
            with contextlib.suppress(FileNotFoundError):  # a concurrent run was faster
                (self.store.folder / f"{old}.json").replace(self.store.folder / f"{new}.json")
        self._new_keys.clear()

    def _key_parts(self, job: ClipJob, metric: str, hashes: Mapping[str, str]) -> dict[str, Any]:
        definition, code = registry.find(metric), provenance.hash_of_all_code()
        package = provenance.PACKAGE_OF_FAMILY.get(metric.partition("@")[0])
        return {
            **({package: library_versions()[package]} if package else {}),
            "measure": metric,
            "version": definition.version,
            "weights": {name: self.weights[name] for name in definition.weights},
            "job": _describe_settings(job),
            "hashes": hashes,
            "code": "accepted" if is_accepted(code) else code,
            "own": [custom.sha256 for custom in job.own if custom.name == metric],
            "machine": self.machine,
        }


def is_accepted(code: str) -> bool:
    """Return whether a hash of `provenance.hash_of_all_code` is registered as giving the cached scores' values."""
    return code[:12] in ACCEPTED_CODE.split()


def _explain_missing(folder: Path, missing: Collection[tuple[str, str]], machine: Mapping[str, Any]) -> str:
    """Return what has changed since the scores.csv in a folder got its values for the `missing` clips and metrics."""
    try:
        rows, fingerprint = tables.read_rows(folder / "scores.csv", tables.Score)
        before = records.flatten_record(fingerprint["environment"])
    except (OSError, ValueError, KeyError):
        return ""
    stored = [row for row in rows if row.status == "ok" and (row.clip, row.measure) in missing]
    corrected = {row.measure for row in stored if row.version != registry.find(row.measure).version}
    causes = [f"the definition of {name} was corrected" for name in sorted(corrected)]
    for name, now in records.flatten_record(machine).items():
        if before.get(name, now) != now:
            causes.append(f"{name.removeprefix('packages.')} was {before[name]} and is {now}")
    if not causes and before.get("source_sha256") != provenance.hash_of_all_code():
        causes.append(f"the files, the options or the scoring code of OASIS {before.get('oasis')} have changed")
    return f"{folder}: computing {len(stored)} stored values again: {'; '.join(causes)}" if stored and causes else ""


def _describe_settings(job: ClipJob) -> str:
    """Return a job's repr without its paths and metrics. A newer field appears only if it differs from its default."""
    job = replace(job, output=None, others=(), regions=None, reference=None, lq=None, measures=())
    settings = (
        f"{field.name}={getattr(job, field.name)!r}"
        for field in fields(job)
        if field.repr and (field.name in legacy.JOB_FIELDS or getattr(job, field.name) != field.default)
    )
    return f"ClipJob({', '.join(settings)})"
