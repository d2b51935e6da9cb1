"""Upgrade the records and interrupted runs that earlier versions of `oasis upscale` stored."""

import contextlib
import itertools
import json
import warnings
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Any

from oasis.core import files
from oasis.data.video import folders
from oasis.data.video.source import count_frames


def with_recorded_values(record: Mapping[str, Any], settings: Mapping[str, Any]) -> dict[str, Any]:
    """Return the current settings, with each value replaced by the one in a legacy record if it has one."""
    return {
        name: with_recorded_values(record[name], value)
        if isinstance(value, dict) and isinstance(record.get(name), dict)
        else record.get(name, value)
        for name, value in settings.items()
    }


def upgrade_stopped_run(path: Path, settings: Mapping[str, Any], source: Path) -> None:
    """Upgrade an interrupted upscaling run so that it can resume after an update, or after its source has grown.

    `path` is the run's settings file.
    """
    if not path.exists():
        return
    folder, run_record = path.parent, json.loads(path.read_text(encoding="utf-8"))
    if "settings" not in run_record:  # 0.1.0
        # Lossy segments were encoded otherwise: without a hash they are made again, so that the clip is of one piece.
        if run_record["target"]["lossless"]:
            _adopt_segments(folder)
        run_record = {
            "settings": run_record,
            "sources": {},
            "kernels": json.loads((folder / "kernels.json").read_text(encoding="utf-8")),
        }
    recorded_settings = run_record["settings"]
    has_grown = 0 < (size := recorded_settings.get("source_size", 0)) < settings.get("source_size", 0)
    if has_grown and files.sha256(source, size) == recorded_settings["source_sha256"]:
        recorded_settings = recorded_settings | {name: settings[name] for name in ("source_sha256", "source_size")}
    if with_recorded_values(recorded_settings, settings) == settings:  # a mismatch keeps its settings and is rejected
        run_record = run_record | {"settings": dict(settings)}
    if run_record != json.loads(path.read_text(encoding="utf-8")):
        files.write_text(path, json.dumps(run_record, indent=1) + "\n")
    _add_frame_numbers(folder)


def warn_of_lossy_segments(folder: Path, notes: Iterable[Mapping[str, Any]], settings: Mapping[str, Any]) -> None:
    """Say that segments are made again, if the upgrade gave some no hash."""
    if any("sha256" not in note for note in notes) and not settings["target"]["lossless"]:
        warnings.warn(f"{folder}: lossy segments written by version 0.1.0 are recomputed", stacklevel=5)


def _adopt_segments(folder: Path) -> None:
    """Rename the segments of version 0.1.0 to the current scheme, and add a hash to the complete ones."""
    for note in folder.glob("segment-*.json"):
        segment = note.with_suffix("")
        frames = json.loads(note.read_text(encoding="utf-8"))
        for files_of_segment in set(folder.glob(f"{segment.name}.*")) - {note}:
            files_of_segment.rename(segment)
        if "sha256" not in frames and count_frames(segment) == frames["frames"]:
            files.write_text(note, json.dumps(frames | {"sha256": folders.hash_clip_files(segment)}) + "\n")


def _add_frame_numbers(folder: Path) -> None:
    """Record the frame range of the first segments, so that they are reused if the current plan matches."""
    first = 0
    notes = (folder / f"segment-{number:06d}.json" for number in itertools.count())
    with contextlib.suppress(ValueError, OSError):  # damaged: it is made again, and so are those after it
        for path in itertools.takewhile(Path.exists, notes):
            note = json.loads(path.read_text(encoding="utf-8"))
            if not isinstance(note.get("frames"), list):
                note["frames"] = [first, first + count_frames(path.with_suffix(""))]
                files.write_text(path, json.dumps(note) + "\n")
            first = note["frames"][1]
