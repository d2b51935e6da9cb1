"""Backward compatibility: legacy import paths and names, and upgrades of files that older versions stored.

A renamed module gets a line in `MODULES` and a renamed function or class a line in `NAMES`; both names then work.
"""

import contextlib
import functools
import itertools
import json
import sys
from collections.abc import Callable, Mapping
from importlib import import_module
from importlib.abc import Loader
from importlib.machinery import ModuleSpec
from importlib.util import find_spec
from pathlib import Path
from pkgutil import resolve_name
from types import ModuleType
from typing import Any

from oasis import files
from oasis.files.ownership import first_lines

MODULES = {
    "align": "score.align",
    "attention": "model.attention",
    "benchmark.choice": "benchmark.method_selection",
    "benchmark.entrants": "benchmark.method_types",
    "benchmark.fidelity": "benchmark.routing_fidelity",
    "benchmark.frames": "benchmark.previews",
    "benchmark.identity": "benchmark.method_hashes",
    "benchmark.library": "benchmark.api",
    "benchmark.load": "benchmark.stopwatch",
    "benchmark.material": "benchmark.inputs",
    "benchmark.measure": "benchmark.runner",
    "benchmark.methods": "benchmark.builtin_methods",
    "benchmark.missing": "benchmark.required_weights",
    "benchmark.results": "benchmark.results_folder",
    "benchmark.sets": "benchmark.datasets",
    "benchmark.speeds": "benchmark.timing",
    "benchmark.timed": "benchmark.timing",
    "benchmark.work": "benchmark.work_folder",
    "cards": "data.cards",
    "compare": "extras.compare",
    "compare.film": "video.random_access",
    "configs": "model.configs",
    "cost": "model.cost",
    "costs": "model.cost.files",
    "degrade": "data.degrade",
    "dist": "runs.dist",
    "earlier": "compat",
    "extras.compare.film": "video.random_access",
    "extras.compare.placing": "extras.compare.registration",
    "extras.references.forms": "extras.references.metadata",
    "extras.references.gate": "extras.references.regression",
    "extras.references.picture": "extras.references.figure",
    "extras.references.places": "extras.references.localisation",
    "fetch": "score.fetch",
    "grid": "routing.grid",
    "heads.cogvideox": "networks.pipelines.cogvideox",
    "heads.entrances": "heads.hooks",
    "heads.subjects": "heads.adapters",
    "heads.wan": "networks.pipelines.wan",
    "intervals": "score.intervals",
    "kept": "model.cache",
    "lab": "studies",
    "lab.conditions": "studies.stability.conditions",
    "lab.effect": "redundancy.head_effect",
    "limits": "runs.limits",
    "measures": "score.registry",
    "metrics": "score.metrics",
    "model.colours": "model.colour_correction",
    "model.context": "model.sequence_parallel",
    "model.kept": "model.cache",
    "model.tokens": "model.sequence_parallel",
    "networks.view": "networks.receptive_field",
    "opencv": "data.opencv",
    "peers": "networks",
    "peers.dove": "networks.dove",
    "pixels": "video.pixels",
    "profiling.library": "profiling.api",
    "records": "files.records",
    "redundancy.content": "redundancy.generated_clips",
    "redundancy.effect": "redundancy.head_effect",
    "redundancy.findings": "redundancy.axis_findings",
    "redundancy.int8": "networks.reduced.dynamic_int8",
    "redundancy.layers": "networks.reduced.layers",
    "redundancy.library": "redundancy.api",
    "redundancy.recipe": "networks.reduced.recipe",
    "redundancy.results": "redundancy.aggregation",
    "redundancy.summary": "redundancy.reduction_findings",
    "redundancy.wrappers": "networks.reduced.wrappers",
    "references": "extras.references",
    "repair": "extras.repair",
    "report.board.pictures": "report.board.figures",
    "report.chapters": "report.sections",
    "runs.earlier": "compat",
    "runs.places": "runs.default_folders",
    "runs.wording": "runs.formatting",
    "score.align.gate": "score.align.check",
    "score.calling": "score.api_arguments",
    "score.explain.printed": "score.explain.reported",
    "score.finding": "score.discovery",
    "score.judging": "score.equivalence",
    "score.leads": "score.significance",
    "score.measures": "score.registry",
    "score.metrics.kept_features": "score.metrics.feature_cache",
    "score.own": "score.custom_metrics",
    "score.own_meter": "score.custom_meter",
    "score.rivals": "score.comparison_table",
    "score.sharing": "score.hub_export",
    "score.verification": "verification",
    "sections": "runs.sections",
    "studies.bench": "benchmark",
    "studies.bench.entrants": "benchmark.method_types",
    "studies.bench.material": "benchmark.inputs",
    "studies.effect": "redundancy.head_effect",
    "studies.recall": "extras.recall",
    "studies.redundancy": "studies.similarity",
    "studies.similarity.similarity": "studies.similarity.statistics",
    "study": "studies",
    "study.conditions": "studies.stability.conditions",
    "study.effect": "redundancy.head_effect",
    "study.run": "studies.report",
    "subjects": "heads",
    "tables": "files.tables",
    "tiling": "model.tiling",
    "timing": "runs.timing",
    "train.corpus": "train.dataset",
    "train.room": "train.memory_estimate",
    "train.trial": "train.sanity_checks",
    "upscale.choice": "upscale.defaults",
    "upscale.comparison": "extras.compare",
    "upscale.dove": "networks.dove",
    "upscale.earlier": "compat",
    "upscale.film": "upscale.planning",
    "upscale.library": "upscale.api",
    "upscale.peers": "networks",
    "upscale.peers.dove": "networks.dove",
    "upscale.work": "upscale.worker",
    "video.film": "video.random_access",
    "video.joining": "video.remux",
    "video.mending": "video.remux_check",
    "weights": "data.weights",
}
"""Current module by legacy module. An entry for a package also covers its submodules."""
_SUBJECTS = {"Asked": "DiffusersOptions", "Own": "OasisAdapter", "local_patterns": "parse_local_patterns"}
NAMES = {
    "data.cards": {
        "describe": "describe_card",
        "inputs": "cards_of_lq_inputs",
        "names": "card_names",
        "table": "summary_rows",
        "truth": "ground_truth_name",
    },
    "data.degrade": {"apply": "degrade_array", "draw": "draw_recipe"},
    "heads": _SUBJECTS,
    "heads.adapters": _SUBJECTS,
    "heads.routed": {name: f"networks.pipelines.families:{name}" for name in ("Family", "find_family")},
    "model.sequence_parallel": {"spread": "share_tokens_over_processes"},
    "networks": {"LoadedPublishedNetwork": "model.checkpoint:Loaded"},
    "redundancy.axes.blocks": {"Skip": "networks.reduced.stand_ins:Skip"},  # pickled models name it
    "report.sections": {"tell": "write_section"},
    "report.paper_table": {"markdown_cell": "report.table_formats:markdown_cell"},
    "studies.folders": {"REPLACED": "files:REPLACED"},
    "upscale": {"starts": "tile_starts"},
    "video": {
        "arrays": "frame_arrays",
        "as_tensor": "frames_to_tensor",
        "count": "count_frames",
        "describe": "describe_source",
        "info": "clip_info",
        "read": "read_clip",
        "stream": "frame_tensors",
        "write": "write_clip",
    },
    "video.containers": {
        name: f"video.decoding:{name}" for name in ("CHECKS", "decode_frames", "hide_png_profile", "read_packets")
    },
    "video.source": {
        name: f"video.tensors:{name}" for name in ("Clip", "frame_tensors", "frames_to_tensor", "read_clip")
    },
}
"""Current name by legacy name, for each current module. "module:name" stands for a name that has moved."""


class _Finder(Loader):
    """Import hook that resolves legacy modules and names to the current objects, without copying them."""

    def find_spec(self, name: str, path: Any = None, target: object = None) -> ModuleSpec | None:
        package, *parts = name.split(".")
        if package != "oasis":
            return None
        for end in range(len(parts), 0, -1):
            if new_name := MODULES.get(".".join(parts[:end])):
                place = ".".join([package, new_name, *parts[end:]])
                return ModuleSpec(name, self, loader_state=place) if find_spec(place) else None
        if not (names := _legacy_names(".".join(parts))):
            return None
        # Other finders may do more than find it: that of jaxtyping checks shapes, that of pytest explains assertions.
        others = (other for other in sys.meta_path if other is not self)
        spec = next(filter(None, (other.find_spec(name, path) for other in others)), None)
        if spec and spec.loader:
            spec.loader.exec_module = _adding_names(spec.loader.exec_module, name, names)  # type: ignore[method-assign]
        return spec

    def exec_module(self, module: ModuleType) -> None:
        assert module.__spec__ is not None
        sys.modules[module.__name__] = import_module(module.__spec__.loader_state)


def _legacy_names(module: str) -> dict[str, str]:
    """Return the legacy attributes of a module: its entry in `NAMES`, and its submodules that have moved."""
    moved = {old.rpartition(".")[2]: f"{new}:" for old, new in MODULES.items() if old.rpartition(".")[0] == module}
    return moved | NAMES.get(module, {})


def _adding_names(run: Callable[[ModuleType], None], name: str, names: Mapping[str, str]) -> Callable[..., None]:
    """Wrap a loader's `exec_module`, so that the module `name` also answers to its legacy `names`."""

    def run_and_add(module: ModuleType) -> None:
        run(module)
        if module.__name__ == name:  # pytest has one loader for all modules
            vars(module)["__getattr__"] = functools.partial(_find_name, module, names, vars(module).get("__getattr__"))

    return run_and_add


def _find_name(module: ModuleType, names: Mapping[str, str], fallback: Callable[[str], Any] | None, name: str) -> Any:
    if name in names:
        return resolve_name(f"oasis.{names[name]}") if ":" in names[name] else getattr(module, names[name])
    if fallback:
        return fallback(name)
    raise AttributeError(f"module {module.__name__!r} has no attribute {name!r}")


sys.meta_path.insert(0, _Finder())

SETTINGS_FILES = ("study.json", "request.json", "bench.json")
"""The files in which version 0.1.0 stored the settings of a run."""
SETTINGS_BESIDE_FOLDERS = {"chunks": "request.json", "frontier-chunks": "frontier.json"}
"""The same for folders of chunks, by name; 0.1.0 put their settings beside them."""
WEIGHTS = {
    "alexnet": [("alexnet-owt-7be5be79.pth", "7be5be791159472b1fbf3c69796f7cb30dca7ad8466c2df70058c37116cdee02")],
    "vgg16": [("vgg16-397923af.pth", "397923af8e79cdbb6a7127f12361acd7a2f83e06b05044ddf496e83de57a5bf0")],
}
"""Alternative weight files with their SHA-256: torchvision's complete networks. See `oasis.data.weights`."""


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
