"""`oasis study`: run every study on one model and combine their sections into one report.

A study is included if its `measure.py` defines `write_for_report(report)`. Sections written by other commands are
included if they are in the report's folder.
"""

import itertools
import json
import time
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import oasis
from oasis.core import files, runs
from oasis.core.pages.sections import SECTION_FILE, read_section, write_report
from oasis.core.progress import logger
from oasis.core.provenance import code_version
from oasis.core.runs import result_folders
from oasis.core.runs.settings import read_matching
from oasis.core.runs.store import Store, log_cached
from oasis.data.clips import BUILTIN, ClipSelection, find_clips
from oasis.data.video.folders import hash_clip_files
from oasis.errors import UserError
from oasis.heads import studies
from oasis.heads.models import load
from oasis.heads.models.dit import OasisAdapter, require_dense
from oasis.networks.pipelines.loading import DiffusersOptions

SECTION_ORDER = ("profile", "gallery", "stability", "harm", "frontier", "reach", "redundancy", "published")
"""The order of the studies and their sections; unlisted ones come last."""
SUMMARY_SECTIONS = ("frontier", "reach", "harm")
"""Sections whose answers form the summary at the top of the page; the last one provides the figure."""
FROM_TABLES = ("profile", "harm", "frontier", "redundancy")
"""Sections that `page.write_page` can regenerate from their tables alone."""


@dataclass(frozen=True, kw_only=True)
class StudyRequest:
    """The settings of `oasis study`; `model` and `data` are named as on the command line."""

    model: str = "tiny"
    data: str = "builtin-train"
    cut: ClipSelection = field(default_factory=lambda: ClipSelection(clips=6))
    seed: int = 0
    device: str = "cpu"
    diffusers: DiffusersOptions | None = None


@dataclass(frozen=True, kw_only=True)
class Report:
    """A report that is being written to `out`; `work` caches measurements so that a run can resume."""

    request: StudyRequest
    work: Path
    out: Path
    workers: int = 1

    @property
    def trained(self) -> bool:
        """Whether the weights are trained, according to study.json."""
        return bool(json.loads((self.out / "study.json").read_text(encoding="utf-8"))["trained"])

    def chapter(self, name: str) -> Path:
        """Return the folder of a study's sections, running the study first if they are missing."""
        if not self.has_chapter(name):
            started = time.monotonic()
            studies.import_study(name, "measure").write_for_report(self)
            logger.info(f"{name}: {time.monotonic() - started:.0f} s")
        return self.out / name

    def has_chapter(self, name: str) -> bool:
        """Return whether a study's sections have been written."""
        return next((self.out / name).rglob(SECTION_FILE), None) is not None


def write_study(report: Report) -> Path:
    """Run the studies whose sections are missing, and write the combined page.

    Args:
        report: The settings and folders.

    Returns:
        The path of index.html.

    Raises:
        UserError: If either folder contains a study with other settings, or the input is invalid.
    """
    settings = _study_settings(report.request)
    path = report.out / "study.json"
    names = find_studies()
    if path.exists():
        read_matching(path, report.out, settings, key=None)
    else:
        _check_section_weights(report, names, settings["weights_sha256"])
    with Store(report.work).opened(settings):  # each study checks the code of its own cache
        report.out.mkdir(parents=True, exist_ok=True)
        settings["oasis"] += f"+{code_version.current()[:12]}"
        if path.exists() and json.loads(path.read_text(encoding="utf-8")).get("oasis") != settings["oasis"]:
            _set_sections_aside(report, names)
        files.write_text(path, json.dumps(settings, indent=1) + "\n")
        log_cached(report.out, sum(map(report.has_chapter, names)), len(names))
        for name in names:
            report.chapter(name)
        return _write_index(report.out)


def _set_sections_aside(report: Report, names: Iterable[str]) -> None:
    if sections := [report.out / name for name in names if report.has_chapter(name)]:
        backup = files.set_aside(report.out, sections)
        logger.info(f"the code has changed, so the sections are written again; the old ones are in {backup}")


def find_studies() -> list[str]:
    """Return the names of the included studies in order, without importing any of them."""
    sources = Path(__file__).parent.glob("*/measure.py")
    names = [path.parent.name for path in sources if "write_for_report" in path.read_text(encoding="utf-8")]
    return sorted((studies.STORED_NAMES.get(name, name) for name in names), key=_position)


def rewrite_pages(out: Path) -> Path:
    """Regenerate the pages of a study from its stored tables.

    Args:
        out: The folder of the report.

    Returns:
        The path of the combined page.

    Raises:
        UserError: If the folder contains no sections.
    """
    if not (out / "study.json").exists() and not any(out.glob(f"*/{SECTION_FILE}")):
        raise UserError(f"{out} contains no study. Run `oasis study --out {out}` first.")
    for folder in sorted(path for path in out.iterdir() if path.is_dir()):
        name = folder.name.partition("-")[0]
        if name in FROM_TABLES and name in find_studies():
            studies.import_study(name, "page").write_page(folder)
    return _write_index(out)


def _write_index(out: Path) -> Path:
    """Write the combined page, with the sections about other models last.

    Of several sections of one kind, the summary quotes the one with the most clips.
    """
    records = _records_of_sections(out)
    model_names = _names_of_model(out, records.values())
    of_model = {path: record.get("model") in (None, *model_names) for path, record in records.items()}
    sections = sorted(records, key=lambda path: (not of_model[path], *_position(path.relative_to(out).as_posix())))
    summarised = []
    for is_studied, name in itertools.product((True, False), SUMMARY_SECTIONS):
        candidates = [path for path in sections if path.name.partition("-")[0] == name and of_model[path] == is_studied]
        if candidates:
            summarised.append(max(candidates, key=lambda path: len(records[path].get("clips", ()))))
    names = dict.fromkeys([model_names[0], *(str(records[path]["model"]) for path in summarised if not of_model[path])])
    index = write_report(out, f"Attention head redundancy in {' and '.join(names)}", sections, summarised)
    for path, record in records.items():
        if record.keys() & {"explorer", "comparison"}:  # `write_report` gave this run of `oasis profile` a plain page
            studies.import_study("profile", "page").write_page(path)
    return index


def _records_of_sections(folder: Path) -> dict[Path, Mapping[str, Any]]:
    """Return the provenance record of every section under a folder, except those of replaced runs."""
    paths = [path.parent for path in sorted(folder.rglob(SECTION_FILE)) if not result_folders.is_replaced(path, folder)]
    return {path: read_section(path).record for path in paths}


def _names_of_model(out: Path, records: Iterable[Mapping[str, Any]]) -> list[str]:
    """Return the names of the studied model; without a study.json, the model of the first section."""
    if (out / "study.json").exists():
        settings = json.loads((out / "study.json").read_text(encoding="utf-8"))
        return [settings["name"], settings["model"]]
    return [next((str(record["model"]) for record in records if "model" in record), "the model")]


def _check_section_weights(report: Report, names: Iterable[str], weights_sha256: str) -> None:
    """Raise `UserError` if an existing section that the study would reuse was measured with other weights."""
    for name in names:
        for path, record in _records_of_sections(report.out / name).items():
            if (other := record.get("weights_sha256", weights_sha256)) != weights_sha256:
                raise UserError(f"{path} was measured with weights {other}, not {weights_sha256}. Pass another --out.")


def _position(path: str) -> tuple[int, str]:
    """Return the sort key of a study or section folder; "harm-mine" follows "harm"."""
    name = path.partition("/")[0].partition("-")[0]
    return SECTION_ORDER.index(name) if name in SECTION_ORDER else len(SECTION_ORDER), path


def _study_settings(request: StudyRequest) -> dict[str, Any]:
    """Return the settings of a study as JSON values; raise `UserError` unless the model is dense."""
    adapter = load(request.model, options=request.diffusers, device=request.device)
    if isinstance(adapter, OasisAdapter):
        require_dense(adapter.loaded.model)
    description = adapter.description
    settings = {
        "name": description.name,
        "weights_sha256": description.weights_sha256,
        "trained": description.trained,
        "model": request.model,
        "cut": {"frames": request.cut.frames, "crop": request.cut.crop, "clips": request.cut.clips},
        "seed": request.seed,
        **description.record,
        "device": runs.device_name(request.device),
        "oasis": oasis.__version__,
    }
    if request.data != StudyRequest.data:
        settings["data"] = _identity_of_clips(request.data)
    return dict(json.loads(json.dumps(settings)))


def _identity_of_clips(data: str) -> str:
    """Identify built-in clips by their name, and other clips by a hash of their names and files."""
    if data in BUILTIN:
        return data
    return runs.hash_of_values(clips={name: hash_clip_files(path) for name, path in find_clips(Path(data)).items()})
