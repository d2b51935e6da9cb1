"""Cache of scores: one record per clip and metric, keyed by everything that the value depends on."""

import contextlib
import sys
from collections.abc import Collection, Mapping
from dataclasses import fields, replace
from pathlib import Path
from typing import Any

from tqdm import tqdm

from oasis import runs
from oasis.files import records, tables
from oasis.score import provenance, registry
from oasis.score.request import ClipJob

ACCEPTED_CODE = "08f6741206f2 19adb79c5355 35fc5614557e 5287ccc1920b 9a7bfb793ddd c28ecdde61be f11009fa6034"
"""How `provenance.hash_of_code` starts for today's metrics. Their records outlive changes that are registered here.

Register a change only if the values that it alters are told apart, such as by the `version` of their metric.
"""
_LEGACY_CODE_HASHES = (  # perceptual, temporal, warping and DOVER; pixel; colour; boundary; seams; VMAF; custom metrics
    "45102ea6164ec0f78e20d4d63e69863cdc1c41123005f042fafcabd8a71da28d",  # 0adac6d
    "b4e7bcf9a3a0113cc872992acca49b02efe5f2da59fde95ea39f184c700b131e",
    "855fdadca98c2c6fbd3903d2acbbcac0fb13abe19f4b896344ebece01342ede6",
    "8554594846f35224ec297ddd30ad2f71fe4b23df3b17daec7f9c5efb63d27512",
    "452dea85eb7552471d208a1ab714293842c40ae1528f9831b8cd782c6974a419",
    "3773b2622efecbc8450957a3239f0e0f626c3cedfa6f2bdbe21443c2872b46b9",
    "0ff8838dab75c9c966b1a96ba7d9ece119fd6ae70afe477274347193225d4357",
    "49b5d952ee82975603f9ff4fca020d88f594ad9d098dd31b394c7bc506a1ef8b",  # f53ed83
    "c9f1a46a45ef215829859f3ab4ba22c8ef35a2560ed3b65eec7df881a4ce74a7",
    "2e1b9617ccf8490bdf1f14f9d7385c765bbf03c7f11d04b9445207b7e50e1f67",
    "589dc6f7b1df4e0375a0d3b783153e48ff86a61359e3b983e72a178b88fd7791",
    "7a54d21310c99465ecdbe4ca769d1f1a3770e3228bb7c54b0399570204b28606",
    "100c905b33863d3fc0d191b2799f8d1ec03d8a59ec6e85f7c68001f4ce79bb4a",
    "48da613195b25f1b0b15b575d4be76bfa8d834c303f4430356ceaf391bea0f18",
    "b3048ab7bffd7ab1568ea2016d64a5e7be688392bc3e91a2f7ece3c4d51b2f07",  # e391b4d
    "55a67e833527fa2d437b4b43ad8fbec64b51b6a0352b0f4aae858939586a5372",
    "1fb6d92ec90ea0e3f6296d96d6f3d2b8bc962ed980f8b560702207b51e27b6dc",
    "f3d391481b7d98e8976c0edbed8e954a378f7f06fc8d3c4b90bd3048d48721b7",
    "62ba2c54771ce10af87be4c74b35e6dc8cdb05bfe1a11a2d3908de6f6e788142",
    "8e9736d07b4d3eb017f831c1004daf7ccde9a119384b6488a2b4ec247892f7f4",
    "0d483bcc7b33d8c18a3b558706cb1ccf7150b7d1e79043a73b3abea5bd989157",
    "fe1a44fc48eb59fe0ee7b5f8e0ff68d10d7437eb015ac6320d8e58be72854cf3",  # 0134afc
    "af90820688d87f9a51cfbda35cdcc45d444c871c1eebf03bddf747898a5a5916",
    "22ff903f44e1750b9918e0e0885790b0acb628490b2d0440b65b28b65ea9ea95",
    "d59aaa0751e6577d4f94680b5db332af3ac11fe6679263b4390c8d150cc22562",
    "d4ce0318c2e20f5d7a22f67a9c61c54d6e15e61784e2898cb7c0788715d811cc",
    "d51c6d3755466e9e7ce0bd468b6027b5e3ae5cf72c17080567e503731b822d23",
    "ab20ba981e88a9ed4e9c49084a641df704a8a13d98ce97c729d02a0f13d8f82a",
)
"""The code hashes in the keys of earlier commits, which computed today's values."""
_WITH_TF32 = _LEGACY_CODE_HASHES[14:]
"""Those of them that computed other values on a GPU."""
_OUTDATED_FAILURES = ("which is not a valid score", "with constant luma", "cannot be averaged over clips")
"""Parts of the reasons with which earlier versions failed a whole clip for one undefined frame."""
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
        self._missing: set[tuple[str, str]] = set()

    def get(self, job: ClipJob, metric: str, hashes: Mapping[str, str]) -> dict[str, Any] | None:
        """Return the record of a metric for a clip whose files have `hashes`, or None. Nothing is written."""
        parts = self._key_parts(job, metric, hashes)
        key = runs.hash_of_values(**parts)
        if (record := self.store.get(key)) is not None and not _is_outdated_failure(record["result"]):
            return record
        for code in (code for code in _LEGACY_CODE_HASHES if job.device == "cpu" or code not in _WITH_TF32):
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

    def adopt_legacy_records(self) -> None:
        """Rename the legacy records that `get` returned, and say why values of another version were not returned."""
        if self._missing and (reason := _explain_missing(self.store.folder.parent, self._missing, self.machine)):
            tqdm.write(reason, file=sys.stderr)
        for old, new in self._new_keys.items():
            with contextlib.suppress(FileNotFoundError):  # a concurrent run was faster
                (self.store.folder / f"{old}.json").replace(self.store.folder / f"{new}.json")
        self._new_keys.clear()

    def _key_parts(self, job: ClipJob, metric: str, hashes: Mapping[str, str]) -> dict[str, Any]:
        definition, code = registry.find(metric), provenance.hash_of_code(metric)
        return {
            "measure": metric,
            "version": definition.version,
            "weights": {name: self.weights[name] for name in definition.weights},
            "job": _describe_settings(job),
            "hashes": hashes,
            "code": "accepted" if code[:12] in ACCEPTED_CODE.split() else code,
            "own": [custom.sha256 for custom in job.own if custom.name == metric],
            "machine": self.machine,
        }


def _is_outdated_failure(result: Mapping[str, Any]) -> bool:
    return result["status"] == "failed" and any(part in result.get("reason", "") for part in _OUTDATED_FAILURES)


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
        if field.repr and (field.name in _LEGACY_JOB_FIELDS or getattr(job, field.name) != field.default)
    )
    return f"ClipJob({', '.join(settings)})"
