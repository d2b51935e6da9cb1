"""A small folder of reports, as `oasis score` and users would fill it."""

from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

import yaml

from oasis.core.files import tables
from oasis.core.files.tables import Score, Timing

CLIPS = tuple(f"{number:03d}" for number in range(8))


def score(**more: Any) -> Score:
    """Return a valid row of a dataset without a card."""
    row = {
        "method": "one",
        "dataset": "own-set",
        "clip": "000",
        "measure": "psnr@y",
        "status": "ok",
        "value": 30.0,
        "frames": 32,
        "align": "none",
        "output_sha256": "a" * 64,
        "reference_sha256": "b" * 64,
        "reason": "",
    }
    row |= {"version": 1} | more
    if row["status"] != "ok":
        row |= {"value": None, "frames": 0, "reason": row["reason"] or "the output is cut off"}
    return Score(**row)


def of_values(method: str, values: Sequence[float | None], **more: Any) -> list[Score]:
    """Return a row for every clip, a failed one for None."""
    return [
        score(method=method, clip=clip, value=value, status="failed" if value is None else "ok", **more)
        for clip, value in zip(CLIPS, values, strict=False)
    ]


def timing(subject: str, case: str, seconds: float, **more: Any) -> Timing:
    """Return a timed run of 10 frames."""
    row = {"what": "model", "phase": "total", "backend": "torch", "dtype": "float32", "device": "cpu", "cache": "warm"}
    row |= {"ratio": 1.0, "baseline": subject, "rounds": 5, "peak_mib": None, "frames": 10} | more
    return Timing(subject=subject, case=case, p20=seconds, p50=seconds, p80=seconds, **row)


def card(root: Path, name: str, **more: Any) -> Path:
    """Write a card and return its path."""
    folder = root / "methods"
    folder.mkdir(parents=True, exist_ok=True)
    path = folder / f"{len(list(folder.iterdir()))}.yaml"
    output = {"name": name, "title": name.title(), "venue": "", "link": "", "parameters": None, "kind": "classic"}
    path.write_text(yaml.safe_dump(output | {"ran_by": "a test", "note": ""} | more), encoding="utf-8")
    return path


def scores(
    root: Path,
    name: str,
    rows: Sequence[Score],
    *,
    kind: str = "measured",
    fingerprint: Mapping[str, Any] | None = None,
) -> Path:
    """Write a score file and return its path."""
    folder = root / "results" / kind
    folder.mkdir(parents=True, exist_ok=True)
    output = {"method": rows[0].method, "dataset": rows[0].dataset, **(fingerprint or {})}
    tables.write_rows(folder / name, Score, rows, output)
    return folder / name


def reported(root: Path, *lines: str) -> None:
    """Write rows of reported values."""
    folder = root / "results" / "reported"
    folder.mkdir(parents=True, exist_ok=True)
    head = "method,venue,dataset,metric,value,higher_is_better,protocol,source"
    (folder / "published.csv").write_text("\n".join([head, *lines, ""]), encoding="utf-8")


def board(root: Path, methods: Mapping[str, Sequence[float | None]], **more: Any) -> Path:
    """Write a card and a score file for each method, and return the folder."""
    (root / "results").mkdir(parents=True, exist_ok=True)
    (root / "methods").mkdir(exist_ok=True)
    for name, values in methods.items():
        card(root, name)
        scores(root, f"{name}.csv", of_values(name, values, **more))
    return root


def weights(method: str) -> dict[str, str]:
    """Return the conditions of a network, or with "-reduced" those of its reduced copy."""
    original, is_reduced, _ = method.partition("-reduced")
    return {"weights": method, "original_weights": original if is_reduced else ""}
