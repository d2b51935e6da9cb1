"""`oasis profile`: measure the attention heads of a model on clips, choose a routing, and write a report."""

import contextlib
import itertools
import json
import os
import shlex
import sys
import time
import warnings
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from importlib import metadata
from pathlib import Path
from typing import Any

import numpy as np
import pandas as pd
import torch
from torch import Tensor
from tqdm import tqdm

import oasis
from oasis import files, runs
from oasis.attention.calls import CombinedObserver, Observer
from oasis.errors import errors_as_warnings
from oasis.explorer import storage
from oasis.heads import probe
from oasis.heads.adapters import ModelAdapter
from oasis.heads.adapters.dit import OasisAdapter
from oasis.heads.adapters.pipelines import DiffusersAdapter
from oasis.heads.importance import with_importance
from oasis.heads.profile import answer, comparison, savings, summaries
from oasis.heads.profile.plan import ProfilePlan, make_plans
from oasis.heads.profile.plan import ProfileRequest as ProfileRequest
from oasis.heads.profile.recording import MapRecorder
from oasis.heads.profile.startup import RenderedClips
from oasis.heads.profile.typical_heads import TypicalMaps
from oasis.heads.profile.typical_heads import select_typical_heads as select_typical_heads
from oasis.networks.published import dove
from oasis.routing import RoutingTable, candidates, decide, densities
from oasis.routing.needs import Needs
from oasis.runs.result_folders import replacing_results

MAX_PARALLEL_WIDTH = 512
"""Maximum model width for profiling clips in parallel, one per thread; torch's own threads would mostly idle."""
_RECORDED_PACKAGES = ("torch", "numpy", "pandas", "diffusers", "av", "scikit-image", "scikit-learn")


def profile(
    request: ProfileRequest, out: Path, pool: ThreadPoolExecutor | None = None, rendered: RenderedClips = dict
) -> RoutingTable:
    """Profile a model's heads and write the tables, figures and index.html.

    The folder receives all tables or none. A figure or page that fails is skipped with a warning. Results of a
    different run are moved to `out`/replaced-N. If a network attends over several token grids, `out` holds the layers
    of the most common one, and `out`/grid-TxHxW the same files for each other one.

    Args:
        request: The model, clips and settings.
        out: The folder for heads.csv, profiles.csv, routing.json, looks.npz, run.json and, if the self-attention
            includes text tokens, text.csv.
        pool: Threads that render built-in clips and run small models on a CPU.
        rendered: Returns built-in clips that were rendered in advance.

    Returns:
        The routing that was written.

    Raises:
        ValueError: If the request is invalid.
        OSError: If a file cannot be read or written.
    """
    first, *others = make_plans(request, pool, rendered)
    folders = [f"grid-{plan.grid}" + (f"+text{n}" if (n := plan.patterns[0].text) else "") for plan in others]
    grids = {str(first.grid): out} | {folder.removeprefix("grid-"): out / folder for folder in folders}
    table = _write_profile(replace(first, other_grids=folders, grid_folders=grids), out, pool)
    for plan, folder in zip(others, folders, strict=True):
        _write_profile(replace(plan, grid_folders=grids), out / folder, pool)
    return table


def find_or_write_profile(request: ProfileRequest, folder: Path) -> Path:
    """Return the path of a folder's heads.csv, profiling the model first unless the file is up to date.

    It is up to date if the weights, pixels and settings are unchanged, and neither it nor routing.json was edited.
    """
    plan, paths = make_plans(request, None, every_grid=False)[0], (folder / "heads.csv", folder / "routing.json")

    def write() -> None:
        _write_profile(plan, folder, None)

    def fingerprint(_: object) -> dict[str, str | None]:
        hashes = {path.name: files.sha256(path) if path.is_file() else None for path in paths}
        return {"settings": plan.settings_sha256, **hashes}

    runs.Store(folder).refresh("kept", write, fingerprint)
    return folder / "heads.csv"


def _write_profile(plan: ProfilePlan, out: Path, pool: ThreadPoolExecutor | None) -> RoutingTable:
    adapter, request = plan.adapter, plan.request
    clip, frames = plan.clips[len(plan.clips) // 2]
    typical_maps = TypicalMaps(adapter, clip, frames)
    recorders = [_map_recorder(plan, adapter)] if request.explorer_detail else []
    optional_files = [candidates.ROUTING_FILE, candidates.CANDIDATES_FILE]
    if (out / storage.FOLDER / storage.INDEX_FILE).is_file():
        optional_files.append(storage.FOLDER)  # so that it moves aside with the rest of its run
    elif recorders:
        files.check_overwrite([out / storage.FOLDER])
    with replacing_results(out, "profile", *optional_files) as folder:
        observers: list[tuple[str, Observer]] = [(clip, typical_maps)]
        observers += [(plan.explored.name, recorder) for recorder in recorders]
        _write_tables(plan, folder, _measure_clips(plan, pool, observers))
        # Route from the file, not from memory, so that the routing is reproducible from the rounded values.
        heads = decide.read_heads(folder / "heads.csv")
        heads_csv_sha256 = files.sha256(folder / "heads.csv")
        table = decide.route_heads(heads, plan.rule, heads_csv_sha256=heads_csv_sha256, statistic=request.statistic)
        table.save(folder / "routing.json")
        typical_maps.save(folder / "looks.npz", heads)
        recordings = [recording for recorder in recorders for recording in recorder.finish()]
        if request.steps:
            recordings += _write_densities(plan, request.steps, folder, pool)
        random = decide.route_heads(heads, decide.random_like(table, seed=0), heads_csv_sha256=heads_csv_sha256)
        routings = {answer.ROUTED: table, answer.RANDOM: random}
        if request.summaries:
            routings[answer.SUMMARIES] = summaries.write_routing(
                adapter, plan.clips, plan.patterns, plan.rule, folder, plan.run_grid
            )
        results = savings.record_of_savings(adapter, frames, table, counted=request.time)
        results |= _record_of_comparison(plan, routings, out)
        if recordings:
            storage.write_recordings(folder / storage.FOLDER, recordings)
            results["explorer"] = {"clip": plan.explored.name, "detail": request.explorer_detail}
        record = _run_record(plan, heads_csv_sha256, out) | results
        files.write_text(folder / "run.json", json.dumps(record, indent=2, ensure_ascii=False) + "\n")
        with errors_as_warnings("index.html"):
            from oasis.heads.profile import page  # the first import of Matplotlib would delay the probing by seconds

            page.write_page(folder)
    if warning := Needs.of(heads).cost_of(table).warning:
        warnings.warn(warning, stacklevel=3)
    return table


def _write_tables(plan: ProfilePlan, folder: Path, tables: probe.HeadTables) -> None:
    if plan.request.needs_importance:
        tables = tables._replace(heads=with_importance(tables.heads, plan.adapter, plan.clips, plan.patterns))
    for name, rows in tables._asdict().items():
        if len(rows):  # there is no text.csv without text tokens
            files.write_csv(folder / f"{name}.csv", rows, 9)


def _map_recorder(plan: ProfilePlan, adapter: ModelAdapter) -> MapRecorder:
    """Return the explorer's observer for the model of a plan, at the timestep of `adapter`."""
    label = f"clip {plan.explored.name}"
    if plan.request.steps:
        label = f"timestep {adapter.description.timestep:g}, {label}"
    if adapter.description.weights_sha256 != plan.adapter.description.weights_sha256:
        label += " (another transformer than that of the statistics)"
    return MapRecorder(adapter, plan.explored, plan.patterns, label, plan.request.explorer_detail)


def _record_of_comparison(plan: ProfilePlan, routings: Mapping[str, RoutingTable], out: Path) -> dict[str, Any]:
    """Return the entries `bench` and `comparison` of run.json. A comparison that fails is skipped with a warning."""
    request = plan.request
    record: dict[str, Any] = {}
    if request.bench and _can_upscale(plan.adapter):
        best = answer.SUMMARIES if answer.SUMMARIES in routings else answer.ROUTED
        record["bench"] = shlex.join([*request.bench, str(out / answer.FILES[best])])
    if request.rounds:
        tqdm.write("comparing the dense and the routed model", file=sys.stderr)
        with errors_as_warnings("the comparison with the dense model"):
            clean, enlarge = plan.adapter.description.clean, plan.adapter.description.enlarge
            sample = comparison.find_sample(request.data, request.cut, plan.explored, clean=clean, enlarge=enlarge)
            record["comparison"] = comparison.compare_routings(
                plan.adapter, sample, routings, rounds=request.rounds, device=request.device
            )
    return record


def _can_upscale(adapter: ModelAdapter) -> bool:
    """Return whether `oasis bench` can run a model; of diffusers pipelines, it runs only DOVE's architecture."""
    return not isinstance(adapter, DiffusersAdapter) or dove.has_architecture(adapter.transformer.config)


def _write_densities(
    plan: ProfilePlan, steps: Sequence[float], folder: Path, pool: ThreadPoolExecutor | None
) -> list[storage.Recording]:
    """Write density.csv from measurements at `steps`, and return the explorer's maps at some of them."""
    others = [step for step in steps if plan.request.explorer_detail and step != plan.adapter.description.timestep]
    explored = [others[index] for index in storage.spread(storage.MAX_RECORDINGS, len(others))] if others else []
    measured, recordings = [], []
    for timestep in steps:
        with plan.adapter.at_timestep(timestep) as adapter:
            recorders = [_map_recorder(plan, adapter)] if timestep in explored else []
            observers = [(plan.explored.name, recorder) for recorder in recorders]
            tqdm.write(f"measuring densities at timestep {timestep:g}", file=sys.stderr)
            at_timestep = replace(plan, adapter=adapter, patterns=plan.patterns[:1])
            heads = _measure_clips(at_timestep, pool, observers, log_lines=0).heads
            recordings += [recording for recorder in recorders for recording in recorder.finish()]
        measured.append(densities.max_density(heads))
    densities.write(folder / "density.csv", densities.for_run(np.stack(measured), steps, plan.run_timesteps))
    return recordings


def _measure_clips(
    plan: ProfilePlan, pool: ThreadPoolExecutor | None, observers: Sequence[tuple[str, Observer]], *, log_lines: int = 4
) -> probe.HeadTables:
    """Return the statistics of all clips. Each of `observers` also sees the clip of its name."""
    adapter, layers = plan.adapter, len(plan.adapter.description.head_order)
    is_small = isinstance(adapter, OasisAdapter) and adapter.loaded.model.dit.config.dim <= MAX_PARALLEL_WIDTH
    shared_pool = pool if is_small and plan.request.device == "cpu" else None
    beside = {clip: CombinedObserver([other for name, other in observers if name == clip]) for clip, _ in observers}
    with _progress(len(plan.clips) * layers, log_lines) as tick:

        def measure_clip(clip: tuple[str, Tensor]) -> probe.HeadTables:
            if shared_pool:
                torch.set_num_threads(1)  # affects only this thread
            return probe.measure_heads(
                adapter, [clip], plan.patterns, tick=tick, queries=plan.request.queries, beside=beside
            )

        tables_by_clip = list((shared_pool.map if shared_pool else map)(measure_clip, plan.clips))
    return probe.HeadTables(*(pd.concat(tables, ignore_index=True) for tables in zip(*tables_by_clip, strict=True)))


@contextlib.contextmanager
def _progress(layers: int, lines: int) -> Iterator[Callable[[], None]]:
    """Yield a function to call after each layer. A terminal shows a bar; a log gets at most `lines` lines."""
    counter, started = itertools.count(1), time.monotonic()
    with tqdm(total=layers, desc="probing heads", unit="layer", delay=0.5, dynamic_ncols=True, disable=None) as bar:

        def tick() -> None:
            bar.update()
            done, seconds = next(counter), time.monotonic() - started
            if bar.disable and seconds > 1 and lines * done // layers > lines * (done - 1) // layers:
                tqdm.write(f"probing heads: {done / layers:.0%} after {seconds:.0f} s", file=sys.stderr)

        yield tick


def _run_record(plan: ProfilePlan, heads_csv_sha256: str, out: Path) -> dict[str, Any]:
    request, adapter = plan.request, plan.adapter
    links = {grid: os.path.relpath(folder, out) for grid, folder in plan.grid_folders.items() if folder != out}
    return {
        "model": adapter.description.name,
        "weights_sha256": adapter.description.weights_sha256,
        "trained": adapter.description.trained,
        **adapter.description.record,
        **({"other grids": list(plan.other_grids)} if plan.other_grids else {}),
        **({"folders of grids": links} if links else {}),
        "data": request.data,
        "clips": {name: list(frames.shape) for name, frames in plan.clips},
        "rule": str(plan.rule),
        "patterns": [pattern.name for pattern in plan.patterns],
        "backend": adapter.description.backend,
        "device": runs.device_name(request.device),
        "threads": torch.get_num_threads(),
        "settings_sha256": plan.settings_sha256,
        "heads_csv_sha256": heads_csv_sha256,
        "seconds": round(time.monotonic() - plan.started, 1),
        "command": request.command,
        "finished": time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime()),
        "versions": {
            "oasis": oasis.__version__,
            "python": sys.version.split()[0],
            **{n: metadata.version(n) for n in _RECORDED_PACKAGES},
        },
    }
