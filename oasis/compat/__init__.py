"""Backward compatibility: upgrades of files that older versions stored. `names` keeps old imports working."""

import contextlib
import itertools
import json
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any

from oasis import files
from oasis.compat import names as names
from oasis.files.ownership import first_lines

SETTINGS_FILES = ("study.json", "request.json", "bench.json")
"""The files in which version 0.1.0 stored the settings of a run."""
SETTINGS_BESIDE_FOLDERS = {"chunks": "request.json", "frontier-chunks": "frontier.json"}
"""The same for folders of chunks, by name; 0.1.0 put their settings beside them."""
WEIGHTS = {
    "alexnet": [("alexnet-owt-7be5be79.pth", "7be5be791159472b1fbf3c69796f7cb30dca7ad8466c2df70058c37116cdee02")],
    "vgg16": [("vgg16-397923af.pth", "397923af8e79cdbb6a7127f12361acd7a2f83e06b05044ddf496e83de57a5bf0")],
}
"""Alternative weight files with their SHA-256: torchvision's complete networks. See `oasis.data.weights`."""


class PickledAttributes:
    """Takes the attributes of a pickled object whose class is gone, for the `__setstate__` of its owner."""


def find_settings_file(path: Path) -> Path:
    """Return the settings file of the folder that contains `path`: that run.json, or a legacy file.

    A legacy file next to the folder takes precedence, because a version that did not know such files may have written
    its own settings over the results of another run.
    """
    folder = path.parent
    beside = folder.parent / SETTINGS_BESIDE_FOLDERS.get(folder.name, "")
    legacy = [beside] if '"weights_sha256"' in first_lines(beside, 50) else []  # else the file is the user's
    if legacy and not folder.exists():  # the results that it describes have been removed
        beside.replace(f"{beside}.old")
    candidates = (*legacy, path, *(folder / name for name in SETTINGS_FILES))
    return next((candidate for candidate in candidates if candidate.is_file()), path)


def remove_unsure_tables(folder: Path) -> None:
    """Remove the condition tables that version 0.1.0 wrote, because they may belong to another model."""
    for key in folder.glob("*/*/key.json"):
        key.with_name("heads.csv").unlink(missing_ok=True)
        key.unlink()


def with_recorded_values(record: Mapping[str, Any], settings: Mapping[str, Any]) -> dict[str, Any]:
    """Return the current settings, with each value replaced by the one in a legacy record if it has one."""
    return {
        name: with_recorded_values(record[name], value)
        if isinstance(value, dict) and isinstance(record.get(name), dict)
        else record.get(name, value)
        for name, value in settings.items()
    }


def upgrade_stopped_run(
    path: Path,
    settings: Mapping[str, Any],
    source: Path,
    count_frames: Callable[[Path], int],
    hash_clip: Callable[[Path], str],
) -> None:
    """Upgrade an interrupted upscaling run so that it can resume after an update, or after its source has grown.

    `path` is the run's settings file.
    """
    if not path.exists():
        return
    folder, run_record = path.parent, json.loads(path.read_text(encoding="utf-8"))
    if "settings" not in run_record:  # 0.1.0
        # Lossy segments were encoded otherwise: without a hash they are made again, so that the clip is of one piece.
        if run_record["target"]["lossless"]:
            _adopt_segments(folder, count_frames, hash_clip)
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
    _add_frame_numbers(folder, count_frames)


def _adopt_segments(folder: Path, count_frames: Callable[[Path], int], hash_clip: Callable[[Path], str]) -> None:
    """Rename the segments of version 0.1.0 to the current scheme, and add a hash to the complete ones."""
    for note in folder.glob("segment-*.json"):
        segment = note.with_suffix("")
        frames = json.loads(note.read_text(encoding="utf-8"))
        for files_of_segment in set(folder.glob(f"{segment.name}.*")) - {note}:
            files_of_segment.rename(segment)
        if "sha256" not in frames and count_frames(segment) == frames["frames"]:
            files.write_text(note, json.dumps(frames | {"sha256": hash_clip(segment)}) + "\n")


def _add_frame_numbers(folder: Path, count_frames: Callable[[Path], int]) -> None:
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
