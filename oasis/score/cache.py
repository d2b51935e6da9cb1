"""Cache of scores: one record per clip and metric, keyed by everything that the value depends on."""

import contextlib
from collections.abc import Mapping
from dataclasses import fields, replace
from pathlib import Path
from typing import Any

from oasis import runs
from oasis.score import provenance, registry
from oasis.score.request import ClipJob

_LEGACY_CODE_HASHES = (
    "fe1a44fc48eb59fe0ee7b5f8e0ff68d10d7437eb015ac6320d8e58be72854cf3",  # perceptual, temporal, warping, DOVER
    "af90820688d87f9a51cfbda35cdcc45d444c871c1eebf03bddf747898a5a5916",  # pixel
    "22ff903f44e1750b9918e0e0885790b0acb628490b2d0440b65b28b65ea9ea95",  # colour
    "d59aaa0751e6577d4f94680b5db332af3ac11fe6679263b4390c8d150cc22562",  # boundary
    "d4ce0318c2e20f5d7a22f67a9c61c54d6e15e61784e2898cb7c0788715d811cc",  # seams
    "d51c6d3755466e9e7ce0bd468b6027b5e3ae5cf72c17080567e503731b822d23",  # VMAF
    "ab20ba981e88a9ed4e9c49084a641df704a8a13d98ce97c729d02a0f13d8f82a",  # custom metrics
)
"""`provenance.hash_of_code` at commit 0134afc, the last that hashed the raw bytes of source files.

Its records are valid as long as the metric has the same version. Remove these hashes if decoding or alignment changes
in a way that changes scores.
"""
_LEGACY_JOB_FIELDS = (
    *("clip", "output", "others", "reference", "has_reference", "rendered", "lq", "lengths", "native", "scale"),
    *("measures", "policy", "generated", "opencv", "regions", "device", "threads"),
)


class ScoreCache:
    """The cached scores in a folder.

    Args:
        folder: Where the records are stored.
        machine: Package versions and hardware, from `provenance.environment`.
        weights: SHA-256 of the metrics' weights by name, None for missing ones.
    """

    def __init__(self, folder: Path, machine: Mapping[str, Any], weights: Mapping[str, str | None]) -> None:
        self.store, self.machine, self.weights = runs.Store(folder), machine, weights
        self._new_keys: dict[str, str] = {}

    def get(self, job: ClipJob, metric: str, hashes: Mapping[str, str]) -> dict[str, Any] | None:
        """Return the record of a metric for a clip whose files have `hashes`, or None. Nothing is written."""
        parts = self._key_parts(job, metric, hashes)
        key = runs.hash_of_values(**parts)
        if (record := self.store.get(key)) is not None:
            return record
        for code in _LEGACY_CODE_HASHES:
            legacy_key = runs.hash_of_values(**parts | {"code": code})
            if (record := self.store.get(legacy_key)) is not None:
                self._new_keys[legacy_key] = key
                return record
        return None

    def put(self, job: ClipJob, metric: str, hashes: Mapping[str, str], record: Mapping[str, Any]) -> None:
        """Store the record of a metric for a clip whose files have `hashes`."""
        self.store.put(runs.hash_of_values(**self._key_parts(job, metric, hashes)), record)

    def adopt_legacy_records(self) -> None:
        """Rename the legacy records that `get` returned, so that later code changes invalidate them like any other."""
        for old, new in self._new_keys.items():
            with contextlib.suppress(FileNotFoundError):  # a concurrent run was faster
                (self.store.folder / f"{old}.json").replace(self.store.folder / f"{new}.json")
        self._new_keys.clear()

    def _key_parts(self, job: ClipJob, metric: str, hashes: Mapping[str, str]) -> dict[str, Any]:
        definition = registry.find(metric)
        return {
            "measure": metric,
            "version": definition.version,
            "weights": {name: self.weights[name] for name in definition.weights},
            "job": _describe_settings(job),
            "hashes": hashes,
            "code": provenance.hash_of_code(metric),
            "own": [custom.sha256 for custom in job.own if custom.name == metric],
            "machine": self.machine,
        }


def _describe_settings(job: ClipJob) -> str:
    """Return a job's repr without its paths and metrics. A newer field appears only if it differs from its default."""
    job = replace(job, output=None, others=(), regions=None, reference=None, lq=None, measures=())
    settings = (
        f"{field.name}={getattr(job, field.name)!r}"
        for field in fields(job)
        if field.repr and (field.name in _LEGACY_JOB_FIELDS or getattr(job, field.name) != field.default)
    )
    return f"ClipJob({', '.join(settings)})"
