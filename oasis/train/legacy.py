"""Resume the trainings, shards and ablations that earlier versions began."""

import json
from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path
from typing import Any

from oasis.core.files.records import Field, parse_file
from oasis.core.runs.store import SETTINGS_FILE
from oasis.model.configs import OasisConfig
from oasis.train import state
from oasis.train.shards import Shards
from oasis.train.stages import Preset, read_presets, sizes_of

PRESETS = read_presets(parse_file(Path(__file__).with_suffix(".yaml"), Field.mapping))
"""The presets of the first plan."""
_PLAN = 2
"""Marks a run.json that has the current form of its preset."""


def preset_of_run(name: str, folder: Path, shards: Path | None) -> Preset | None:
    """Return the first form of a preset if the run in `folder`, or else the shards, were made with it."""
    if name not in PRESETS:
        return None
    if (folder / SETTINGS_FILE).is_file():
        record = json.loads((folder / SETTINGS_FILE).read_text(encoding="utf-8"))
        return PRESETS[name] if record.get("plan") != _PLAN else None
    sizes = {size.name for size in sizes_of(PRESETS[name].stages)}
    return PRESETS[name] if shards is not None and sizes == set(Shards(shards).index["counts"]) else None


def plan_of_run(name: str, folder: Path, shards: Path | None) -> int | None:
    """Return the mark by which `preset_of_run` gives the same answer when a new run resumes."""
    return None if preset_of_run(name, folder, shards) else _PLAN


def config_of_state(config: OasisConfig, folder: Path) -> OasisConfig:
    """Return the configuration of the network in a stored state. Wan's had no linear skip at first."""
    stored = state.load(folder, mmap=True)
    has_skip = stored is not None and any(name.startswith("skip.") for name in stored.model)
    return config if has_skip else replace(config, skip=False, velocity=False)


def ablation_settings(request: Mapping[str, Any], record: Mapping[str, Any]) -> dict[str, Any]:
    """Return the settings of an ablation as 0.1.0 stored them. Only its schedules could have a start."""
    start = request["start"] if request["study"] == "schedule" else None
    stored = {"shards": record["crops"], "stages": record["stages"], "weights_sha256": record["weights_sha256"]}
    return {**request, "start": start, **stored}
