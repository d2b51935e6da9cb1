"""The steps of `oasis profile` from head statistics to the page, which are the same for a model and for a script."""

import json
import time
import warnings
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any, Protocol

import pandas as pd

from oasis.core import files
from oasis.core.progress import logger
from oasis.core.runs.result_folders import replacing_results
from oasis.errors import errors_as_warnings
from oasis.heads.explorer import storage
from oasis.heads.probe import HeadTables
from oasis.heads.profile import answer
from oasis.heads.profile.plan import ProfileRequest
from oasis.routing import RoutingTable, candidates, decide
from oasis.routing.heads import THUMBNAILS, clip_names, read_heads
from oasis.routing.needs import Needs
from oasis.routing.rules import Choices, Rule, default_rule, parse_rule


class Profiler(Protocol):
    """Runs one kind of model for `write_profile`, which calls its methods in this order."""

    @property
    def request(self) -> ProfileRequest:
        """The settings."""

    @property
    def thumbnails(self) -> Mapping[str, str]:
        """The thumbnail of each clip before it was cropped, by name."""

    def measure(self) -> HeadTables:
        """Return the statistics of all heads on all clips."""

    def finish_maps(self, heads: pd.DataFrame, folder: Path) -> Sequence[storage.Recording]:
        """Write any further files about the heads, and return the maps for the explorer."""

    def try_summaries(self) -> candidates.Candidates:
        """Return the errors and times of patterns with summary keys."""

    def compare(self, routings: Mapping[str, RoutingTable]) -> dict[str, Any] | None:
        """Return the entry `comparison` of run.json, if the model may be run with routings."""

    def describe(self, table: RoutingTable, best: Path) -> dict[str, Any]:
        """Return its other entries of run.json. `best` is the file of the routing that users should benchmark."""


def write_profile(profiler: Profiler, out: Path) -> RoutingTable:
    """Measure the heads, choose a routing, compare it with the dense model, and write the folder of the run.

    Args:
        profiler: The model and its clips.
        out: The folder, which receives all tables or none. A comparison or page that fails is skipped with a warning.

    Returns:
        The routing that was written.
    """
    request = profiler.request
    optional_files = [candidates.ROUTING_FILE, candidates.CANDIDATES_FILE]
    if (out / storage.FOLDER / storage.INDEX_FILE).is_file():
        optional_files.append(storage.FOLDER)  # so that it moves aside with the rest of its run
    elif request.explorer_detail:
        files.check_overwrite([out / storage.FOLDER])
    with replacing_results(out, "profile", *optional_files) as folder:
        tables = profiler.measure()
        _add_thumbnails(tables.heads, profiler)
        for name, rows in tables._asdict().items():
            if len(rows):  # there is no text.csv without text tokens
                files.write_csv(folder / f"{name}.csv", rows, 9)
        # Route from the file, not from memory, so that the routing is reproducible from the rounded values.
        heads = read_heads(folder / "heads.csv")
        sha256 = files.sha256(folder / "heads.csv")
        choices = Choices.of(heads, request.statistic, sha256)
        rule = parse_rule(request.rule) if request.rule else default_rule(choices)
        recordings = profiler.finish_maps(heads, folder)
        routings = _write_routings(profiler, choices, rule, folder)
        record = _run_record(profiler, routings, out) | {"rule": str(rule), "heads_csv_sha256": sha256}
        if recordings:
            storage.write_recordings(folder / storage.FOLDER, recordings)
            record["explorer"] = {**record.get("explorer", {}), "detail": request.explorer_detail}
        files.write_text(folder / "run.json", json.dumps(record, indent=2, ensure_ascii=False) + "\n")
        with errors_as_warnings("index.html"):
            from oasis.heads.profile import page  # the first import of Matplotlib would delay the probing by seconds

            page.write_page(folder)
    if warning := Needs.of(heads).cost_of(routings[answer.ROUTED]).warning:
        warnings.warn(warning, stacklevel=3)
    return routings[answer.ROUTED]


def _add_thumbnails(rows: pd.DataFrame, profiler: Profiler) -> None:
    if (thumbnails := clip_names(rows).map(profiler.thumbnails)).notna().all():
        rows[THUMBNAILS] = thumbnails


def _write_routings(profiler: Profiler, choices: Choices, rule: Rule, folder: Path) -> dict[str, RoutingTable]:
    table = decide.route(choices, rule)
    table.save(folder / answer.FILES[answer.ROUTED])
    routings = {answer.ROUTED: table, answer.RANDOM: decide.random_of_equal_cost(choices, table, seed=0)}
    if profiler.request.summaries:
        tried = profiler.try_summaries()
        _add_thumbnails(tried.rows, profiler)
        tried.save(folder / candidates.CANDIDATES_FILE)
        routings[answer.SUMMARIES] = tried.route(candidates.budget_of(rule))
        routings[answer.SUMMARIES].save(folder / answer.FILES[answer.SUMMARIES])
    return routings


def _run_record(profiler: Profiler, routings: Mapping[str, RoutingTable], out: Path) -> dict[str, Any]:
    table, comparison = routings[answer.ROUTED], None
    if profiler.request.rounds:
        logger.info("comparing the dense and the routed model")
        with errors_as_warnings("the comparison with the dense model"):
            comparison = profiler.compare(routings)
    best = answer.SUMMARIES if answer.SUMMARIES in routings else answer.ROUTED
    return {
        "model": table.model,
        "weights_sha256": table.weights_sha256,
        **profiler.describe(table, out / answer.FILES[best]),
        **({"comparison": comparison} if comparison else {}),
        "command": profiler.request.command,
        "finished": time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime()),
    }
