"""`oasis profile`: measure the attention heads of a model on clips, choose a routing, and write a report."""

import contextlib
import hashlib
import itertools
import json
import math
import os
import shlex
import sys
import time
import warnings
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import asdict, dataclass, field, replace
from functools import partial
from importlib import metadata
from pathlib import Path
from typing import Any

import numpy as np
import pandas as pd
import torch
from torch import Tensor
from tqdm import tqdm

import oasis
from oasis import files, runs, video
from oasis.data import builtin, clips
from oasis.data.clips import LoadedClip
from oasis.errors import UserError
from oasis.explorer import storage
from oasis.heads import (
    DiffusersOptions,
    ModelAdapter,
    OasisAdapter,
    Observer,
    common_grid,
    load,
    parse_local_patterns,
    probe,
)
from oasis.heads.adapters import PATTERNS
from oasis.heads.calls import CombinedObserver
from oasis.heads.pipelines import DiffusersAdapter
from oasis.heads.upscalers import UpscalerAdapter
from oasis.report import charts
from oasis.routing import Pattern, RoutingTable, candidates, decide, densities
from oasis.routing.grid import Grid
from oasis.routing.heads import IMPORTANCE
from oasis.routing.needs import Needs
from oasis.routing.rules import Choices
from oasis.studies.folders import replacing_results
from oasis.studies.profile import answer, comparison, page, savings
from oasis.studies.profile.recording import MapRecorder, choose_clip
from oasis.studies.profile.startup import RenderedClips
from oasis.studies.profile.typical_heads import TypicalMaps
from oasis.studies.profile.typical_heads import select_typical_heads as select_typical_heads
from oasis.studies.report import Report, StudyRequest

MAX_PARALLEL_WIDTH = 512
"""Maximum model width for profiling clips in parallel, one per thread; torch's own threads would mostly idle."""
_RECORDED_PACKAGES = ("torch", "numpy", "pandas", "diffusers", "av", "scikit-image", "scikit-learn")


@dataclass(frozen=True, kw_only=True)
class ProfileRequest:
    """The settings of `oasis profile`.

    Attributes:
        model: The model, as named on the command line.
        data: The clips. OASIS models read low-quality clips. `diffusers:PATH` reads the ground truth if there is one,
            as for built-in clips, and otherwise the clip itself.
        rule: The routing rule; by default a budget of half the dense attention FLOPs.
        patterns: The candidate local patterns.
        frames: The maximum number of frames per clip.
        crop: The maximum height and width.
        queries: Queries sampled per latent frame for diagnostics. Routing statistics use all queries.
        steps: The timesteps of density.csv, noisiest first.
        run_steps: The length of the sampling run that reads density.csv, if `steps` is a subset of it.
        backend: The attention backend of an OASIS model.
        device: Where the model runs.
        diffusers: How to run a diffusers model.
        command: The command line, for run.json.
        time: Also count the FLOPs of the dense and the routed forward pass on one clip, and time it.
        statistic: The column of heads.csv that the rule minimises.
        importance: Add the column `importance` to heads.csv; implied if it is the `statistic`.
        summaries: Also write a routing with summary keys.
        rounds: Timed rounds of the comparison of the dense and routed models on held-out frames; 0 skips it.
        explorer_detail: Scales the number of attention weights that the head explorer stores; 0 leaves it out.
        explorer_clip: The name of the explorer's clip; by default the one with the most colour and motion.
        bench: The words of the command that scores a routing, up to the routing's path.
    """

    model: str = "tiny"
    data: str = "builtin"
    rule: str | None = None
    patterns: tuple[str, ...] = PATTERNS
    frames: int = 17
    crop: tuple[int, int] = (48, 80)
    queries: int = probe.QUERIES
    steps: tuple[float, ...] | None = None
    run_steps: int | None = None
    backend: str = "folded"
    device: str = "cpu"
    diffusers: DiffusersOptions | None = None
    command: str = ""
    time: bool = False
    statistic: str = "kl_mean"
    importance: bool = False
    summaries: bool = False
    rounds: int = 0
    explorer_detail: float = 0.0
    explorer_clip: str | None = None
    bench: tuple[str, ...] = ()

    def __post_init__(self) -> None:
        if self.statistic not in (allowed := (*decide.STATISTICS, IMPORTANCE)):
            raise UserError(f"--statistic is {self.statistic!r}, but must be one of: {', '.join(allowed)}")
        for option, value in (("--rounds", self.rounds), ("--explorer-detail", self.explorer_detail)):
            if not 0 <= value < math.inf:
                raise UserError(f"{option} is {value}; pass a positive number, or 0 to turn it off")

    @property
    def needs_importance(self) -> bool:
        """Whether heads.csv gets the column `importance`."""
        return self.importance or self.statistic == IMPORTANCE

    @property
    def cut(self) -> clips.ClipSelection:
        """The frames and crop that are taken from each clip."""
        return clips.ClipSelection(frames=self.frames, crop=self.crop)


def request_of_study(study: StudyRequest) -> ProfileRequest:
    """Return the request that profiles the heads on the clips of a study."""
    return ProfileRequest(
        model=study.model,
        data=study.data,
        frames=study.cut.frames,
        crop=study.cut.crop,
        device=study.device,
        diffusers=study.diffusers,
        command="oasis study",
    )


def write_for_report(report: Report) -> None:
    """Write this study's section for `oasis study`."""
    profile(request_of_study(report.request), report.out / "profile")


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
    first, *others = _plans(request, pool, rendered)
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
    plan, paths = _plans(request, None, every_grid=False)[0], (folder / "heads.csv", folder / "routing.json")

    def write() -> None:
        _write_profile(plan, folder, None)

    def fingerprint(_: object) -> dict[str, str | None]:
        hashes = {path.name: files.sha256(path) if path.is_file() else None for path in paths}
        return {"settings": plan.settings_sha256, **hashes}

    runs.Store(folder).refresh("kept", write, fingerprint)
    return folder / "heads.csv"


@dataclass(frozen=True, kw_only=True)
class _Plan:
    """A validated request with its loaded model and clips (name, frames); `started` is when loading began.

    `other_grids` are the subfolders for the layers on other token grids, and `grid_folders` the folder of every grid.
    `explored` is the clip of the head explorer.
    """

    request: ProfileRequest
    adapter: ModelAdapter
    clips: Sequence[tuple[str, Tensor]]
    patterns: Sequence[Pattern]
    grid: Grid
    rule: decide.Rule
    run_timesteps: Sequence[float]
    started: float
    explored: LoadedClip
    other_grids: Sequence[str] = ()
    grid_folders: Mapping[str, Path] = field(default_factory=dict)

    @property
    def settings_sha256(self) -> str:
        """A hash of everything that the tables depend on."""
        request = self.request
        settings = {
            "subject": asdict(self.adapter.description),
            "clips": [(name, frames.shape, _sha256_of_pixels(frames)) for name, frames in self.clips],
            "patterns": [pattern.name for pattern in self.patterns],
            "rule": str(self.rule),
            "queries": request.queries,
            "steps": [request.steps, list(self.run_timesteps)],
            "device": runs.device_name(request.device),
            "oasis": oasis.__version__,
            "torch": torch.__version__,
        }
        if request.needs_importance or request.statistic != ProfileRequest.statistic:  # other hashes stay valid
            settings["statistic"] = [request.statistic, request.needs_importance]
        if request.summaries:
            settings["summaries"] = True
        return files.sha256_of_text(json.dumps(settings, default=str))


def _sha256_of_pixels(frames: Tensor) -> str:
    return hashlib.sha256(frames.contiguous().numpy().tobytes()).hexdigest()


def _plans(
    request: ProfileRequest, pool: ThreadPoolExecutor | None, rendered: RenderedClips = dict, *, every_grid: bool = True
) -> list[_Plan]:
    """Load the model and clips, and validate the request for each token grid before anything is measured."""
    started = time.monotonic()
    rule = None if request.rule is None else decide.parse_rule(request.rule)
    parse_local_patterns(request.patterns)  # before the model is loaded
    adapter = load(request.model, options=request.diffusers, backend=request.backend, device=request.device)
    run_timesteps = adapter.run_timesteps(request.run_steps) if request.run_steps else request.steps or ()
    for timestep in request.steps or ():
        with adapter.at_timestep(timestep):  # raises if the model does not support it
            pass
    loaded_clips = _load_clips(request, pool, rendered())
    selected = [clips.crop_clip(clip, request.cut, adapter.description.clean) for clip in loaded_clips]
    cropped = [(clip.name, clip.lq) for clip in selected]
    parts = adapter.by_grid(cropped[0][1]) if every_grid and isinstance(adapter, UpscalerAdapter) else [adapter]

    def plan(part: ModelAdapter) -> _Plan:
        patterns, grid = parse_local_patterns(request.patterns, part.description.text), common_grid(part, cropped)
        return _Plan(
            request=request,
            adapter=part,
            clips=cropped,
            patterns=patterns,
            grid=grid,
            rule=_check_rule_is_feasible(rule, patterns, grid, part.description.shape),
            run_timesteps=run_timesteps,
            started=started,
            explored=choose_clip(selected, request.explorer_clip),
        )

    plans = [plan(part) for part in parts]
    if request.summaries:
        from oasis.studies.profile import summaries  # imports the redundancy analysis

        for each in plans:
            summaries.check(each.adapter, cropped[0][1], each.patterns, each.rule)
    return plans


def _load_clips(
    request: ProfileRequest, pool: ThreadPoolExecutor | None, rendered: Mapping[str, builtin.BuiltinClip]
) -> Iterator[clips.LoadedClip]:
    """Yield the clips of a request, without rendering those in `rendered` again."""

    def load_clip(render: Callable[[str], clips.LoadedClip], name: str) -> clips.LoadedClip:
        if name not in rendered:
            return render(name)
        lq, hr = (video.frames_to_tensor(frames) for frames in (rendered[name].lq, rendered[name].hr))
        return clips.LoadedClip(name=name, lq=lq, hr=hr, fps=builtin.FPS)

    def mapper(render: Callable[[str], clips.LoadedClip], names: Sequence[str]) -> Iterator[clips.LoadedClip]:
        return (pool.map if pool else map)(partial(load_clip, render), names)

    return clips.load_clips(request.data, frames=request.frames, mapper=mapper)


def _write_profile(plan: _Plan, out: Path, pool: ThreadPoolExecutor | None) -> RoutingTable:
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
        recordings = [recorder.finish() for recorder in recorders]
        if request.steps:
            recordings += _write_densities(plan, request.steps, folder, pool)
        random = decide.route_heads(heads, decide.random_like(table, seed=0), heads_csv_sha256=heads_csv_sha256)
        routings = {answer.ROUTED: table, answer.RANDOM: random}
        if request.summaries:
            from oasis.studies.profile import summaries

            routings[answer.SUMMARIES] = summaries.write_routing(adapter, plan.clips, plan.patterns, plan.rule, folder)
        results = savings.record_of_savings(adapter, frames, table, request.device, timed=request.time)
        results |= _record_of_comparison(plan, routings, out)
        if recordings:
            storage.write_recordings(folder / storage.FOLDER, recordings)
            results["explorer"] = {"clip": plan.explored.name, "detail": request.explorer_detail}
        record = _run_record(plan, heads_csv_sha256, out) | results
        files.write_text(folder / "run.json", json.dumps(record, indent=2, ensure_ascii=False) + "\n")
        with charts.errors_as_warnings("index.html"):
            page.write_page(folder)
    if warning := Needs.of(heads).cost_of(table).warning:
        warnings.warn(warning, stacklevel=3)
    return table


def _write_tables(plan: _Plan, folder: Path, tables: probe.HeadTables) -> None:
    if plan.request.needs_importance:
        from oasis.redundancy.ranking.head_importance import with_importance

        tables = tables._replace(heads=with_importance(tables.heads, plan.adapter, plan.clips, plan.patterns))
    for name, rows in tables._asdict().items():
        if len(rows):  # there is no text.csv without text tokens
            files.write_csv(folder / f"{name}.csv", rows, 9)


def _map_recorder(plan: _Plan, adapter: ModelAdapter) -> MapRecorder:
    """Return the explorer's observer for the model of a plan, at the timestep of `adapter`."""
    label = f"clip {plan.explored.name}"
    if plan.request.steps:
        label = f"timestep {adapter.description.timestep:g}, {label}"
    if adapter.description.weights_sha256 != plan.adapter.description.weights_sha256:
        label += " (another transformer than that of the statistics)"
    return MapRecorder(adapter, plan.explored, plan.patterns, label, plan.request.explorer_detail)


def _record_of_comparison(plan: _Plan, routings: Mapping[str, RoutingTable], out: Path) -> dict[str, Any]:
    """Return the entries `bench` and `comparison` of run.json. A comparison that fails is skipped with a warning."""
    request = plan.request
    record: dict[str, Any] = {}
    if request.bench and _can_upscale(plan.adapter):
        best = answer.SUMMARIES if answer.SUMMARIES in routings else answer.ROUTED
        record["bench"] = shlex.join([*request.bench, str(out / answer.FILES[best])])
    if request.rounds:
        tqdm.write("comparing the dense and the routed model", file=sys.stderr)
        with charts.errors_as_warnings("the comparison with the dense model"):
            clean = plan.adapter.description.clean
            sample = comparison.find_sample(request.data, request.cut, plan.explored, clean=clean)
            record["comparison"] = comparison.compare_routings(
                plan.adapter, sample, routings, rounds=request.rounds, device=request.device
            )
    return record


def _can_upscale(adapter: ModelAdapter) -> bool:
    """Return whether `oasis bench` can run a model; of diffusers pipelines, it runs only DOVE's architecture."""
    return not isinstance(adapter, DiffusersAdapter) or adapter.transformer.config.get("patch_size_t") == 2


def _write_densities(
    plan: _Plan, steps: Sequence[float], folder: Path, pool: ThreadPoolExecutor | None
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
            recordings += [recorder.finish() for recorder in recorders]
        measured.append(densities.max_density(heads))
    densities.write(folder / "density.csv", densities.for_run(np.stack(measured), steps, plan.run_timesteps))
    return recordings


def _check_rule_is_feasible(
    rule: decide.Rule | None, patterns: Sequence[Pattern], grid: Grid, shape: tuple[int, int]
) -> decide.Rule:
    """Return the rule or the default rule; raise `UserError` if no head statistics could satisfy it."""
    choices = Choices.of_patterns(patterns, grid, np.zeros((*shape, len(patterns))))
    rule = rule or decide.default_rule(choices)
    rule.choose(choices)
    return rule


def _measure_clips(
    plan: _Plan, pool: ThreadPoolExecutor | None, observers: Sequence[tuple[str, Observer]], *, log_lines: int = 4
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


def _run_record(plan: _Plan, heads_csv_sha256: str, out: Path) -> dict[str, Any]:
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
