"""`oasis profile`: measure the attention heads of a model on clips, choose a routing, and write a report."""

import hashlib
import json
import sys
import time
import warnings
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import asdict, dataclass, replace
from functools import partial
from importlib import metadata
from pathlib import Path
from typing import Any

import numpy as np
import pandas as pd
import torch
from einops import rearrange
from jaxtyping import Float, UInt8
from PIL import Image
from torch import Tensor
from tqdm import tqdm

import oasis
from oasis import files, runs, video
from oasis.data import builtin, clips
from oasis.errors import UserError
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
from oasis.heads.upscalers import UpscalerAdapter
from oasis.report import charts
from oasis.routing import Pattern, RoutingTable, decide, densities
from oasis.routing.grid import Grid
from oasis.routing.heads import IMPORTANCE
from oasis.routing.needs import Needs
from oasis.routing.rules import Choices
from oasis.studies.folders import replacing_results
from oasis.studies.profile import page, savings
from oasis.studies.profile.startup import RenderedClips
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
        time: Also run the dense and the routed model on one clip, and record their FLOPs and time.
        statistic: The column of heads.csv that the rule minimises.
        importance: Add the column `importance` to heads.csv; implied if it is the `statistic`.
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

    def __post_init__(self) -> None:
        if self.statistic not in (allowed := (*decide.STATISTICS, IMPORTANCE)):
            raise UserError(f"--statistic is {self.statistic!r}, but must be one of: {', '.join(allowed)}")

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
    table = _write_profile(replace(first, other_grids=folders), out, pool)
    for plan, folder in zip(others, folders, strict=True):
        _write_profile(plan, out / folder, pool)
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

    `other_grids` are the subfolders for the layers on other token grids.
    """

    request: ProfileRequest
    adapter: ModelAdapter
    clips: Sequence[tuple[str, Tensor]]
    patterns: Sequence[Pattern]
    grid: Grid
    rule: decide.Rule
    run_timesteps: Sequence[float]
    started: float
    other_grids: Sequence[str] = ()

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
    cropped = [(clip.name, clips.crop_clip(clip, request.cut, adapter.description.clean).lq) for clip in loaded_clips]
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
        )

    return [plan(part) for part in parts]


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
    adapter, grid = plan.adapter, plan.grid
    # The attention maps use the most detailed token in the middle frame of one clip as their query.
    clip, frames = plan.clips[len(plan.clips) // 2]
    backgrounds = adapter.background_images(frames)
    query = (grid.t // 2, *_most_detailed_token(backgrounds[grid.t // 2], grid))
    query_attention = probe.QueryAttention(adapter, grid, query)
    with replacing_results(out, "profile") as folder:
        head_tables = _measure_clips(plan, pool, {clip: query_attention})
        if plan.request.needs_importance:
            from oasis.redundancy.ranking.head_importance import with_importance

            heads_with_importance = with_importance(head_tables.heads, adapter, plan.clips, plan.patterns)
            head_tables = head_tables._replace(heads=heads_with_importance)
        for name, rows in head_tables._asdict().items():
            if len(rows):  # there is no text.csv without text tokens
                files.write_csv(folder / f"{name}.csv", rows, 9)
        # Route from the file, not from memory, so that the routing is reproducible from the rounded values.
        heads = decide.read_heads(folder / "heads.csv")
        heads_csv_sha256 = files.sha256(folder / "heads.csv")
        table = decide.route_heads(
            heads, plan.rule, heads_csv_sha256=heads_csv_sha256, statistic=plan.request.statistic
        )
        table.save(folder / "routing.json")
        typical = select_typical_heads(heads)
        np.savez_compressed(
            folder / "looks.npz",
            clip=np.array(clip),
            labels=np.array(list(typical)),
            heads=np.array(list(typical.values())),
            query=np.array(query_attention.query),
            frames=np.stack([_enlarged_frame(frame, adapter.description.scale) for frame in backgrounds]),
            attention=query_attention.maps(list(typical.values())),
        )
        if plan.request.steps:
            densities.write(folder / "density.csv", _densities_of_run(plan, plan.request.steps, pool))
        saved = savings.record_of_savings(adapter, frames, table, plan.request.device, timed=plan.request.time)
        record = _run_record(plan, heads_csv_sha256) | saved
        files.write_text(folder / "run.json", json.dumps(record, indent=2, ensure_ascii=False) + "\n")
        with charts.errors_as_warnings("index.html"):
            page.write_page(folder)
    if warning := Needs.of(heads).cost_of(table).warning:
        warnings.warn(warning, stacklevel=3)
    return table


def _densities_of_run(
    plan: _Plan, steps: Sequence[float], pool: ThreadPoolExecutor | None
) -> Float[np.ndarray, "steps layers heads"]:
    """Return the density of every head at every sampling step, from measurements at `steps`."""
    measured = []
    for timestep in steps:
        with plan.adapter.at_timestep(timestep) as adapter:
            heads = _measure_clips(replace(plan, adapter=adapter, patterns=plan.patterns[:1]), pool).heads
        measured.append(densities.max_density(heads))
    return densities.for_run(np.stack(measured), steps, plan.run_timesteps)


def _check_rule_is_feasible(
    rule: decide.Rule | None, patterns: Sequence[Pattern], grid: Grid, shape: tuple[int, int]
) -> decide.Rule:
    """Return the rule or the default rule; raise `UserError` if no head statistics could satisfy it."""
    choices = Choices.of_patterns(patterns, grid, np.zeros((*shape, len(patterns))))
    rule = rule or decide.default_rule(choices)
    rule.choose(choices)
    return rule


def _measure_clips(
    plan: _Plan, pool: ThreadPoolExecutor | None, other_probes: Mapping[str, Observer] | None = None
) -> probe.HeadTables:
    adapter, layers = plan.adapter, len(plan.adapter.description.head_order)
    is_small = isinstance(adapter, OasisAdapter) and adapter.loaded.model.dit.config.dim <= MAX_PARALLEL_WIDTH
    shared_pool = pool if is_small and plan.request.device == "cpu" else None
    with tqdm(total=len(plan.clips) * layers, desc="probing heads", unit="layer", delay=0.5, dynamic_ncols=True) as bar:

        def measure_clip(clip: tuple[str, Tensor]) -> probe.HeadTables:
            if shared_pool:
                torch.set_num_threads(1)  # affects only this thread
            return probe.measure_heads(
                adapter, [clip], plan.patterns, tick=bar.update, queries=plan.request.queries, beside=other_probes
            )

        tables_by_clip = list((shared_pool.map if shared_pool else map)(measure_clip, plan.clips))
    return probe.HeadTables(*(pd.concat(tables, ignore_index=True) for tables in zip(*tables_by_clip, strict=True)))


def select_typical_heads(heads: pd.DataFrame) -> dict[str, tuple[int, int]]:
    """Return (layer, head) of the most global, most intra-frame and most local head.

    Heads are compared by relative KL, averaged over clips. The most local head has the lowest value for any window
    pattern, and the most intra-frame head the lowest for the frame pattern. The most global head has the highest value
    for its best pattern. No head is selected twice.
    """
    relative = heads.groupby(["layer", "head", "pattern"])["kl_rel"].mean().unstack("pattern")
    columns_by_label = {
        "most local": relative.columns[relative.columns != "frame"],
        "most intra-frame": relative.columns[relative.columns == "frame"],
    }
    chosen: dict[str, tuple[int, int]] = {}
    for label, columns in columns_by_label.items():
        if len(columns) and len(relative):
            chosen[label] = relative[columns].min(axis=1).idxmin()
            relative = relative.drop(index=[chosen[label]])
    if len(relative):
        chosen["most global"] = relative.min(axis=1).idxmax()
    labels = ("most global", "most intra-frame", "most local")
    return {label: (int(chosen[label][0]), int(chosen[label][1])) for label in labels if label in chosen}


def _most_detailed_token(frame: UInt8[Tensor, "3 h w"], grid: Grid) -> tuple[int, int]:
    """Return the token (y, x) of a frame with the strongest detail, away from the border where the grid allows."""
    grey = frame.float().mean(0)
    detail = (grey - torch.nn.functional.avg_pool2d(grey[None], 3, 1, 1, count_include_pad=False)[0]).abs()
    tokens = torch.nn.functional.adaptive_avg_pool2d(detail[None], (grid.h, grid.w))[0]
    edge_h, edge_w = grid.h // 5, grid.w // 5
    inner = tokens[edge_h : grid.h - edge_h, edge_w : grid.w - edge_w]
    y, x = divmod(int(inner.argmax()), inner.shape[1])
    return y + edge_h, x + edge_w


def _enlarged_frame(frame: UInt8[Tensor, "3 h w"], scale: int) -> UInt8[np.ndarray, "y x 3"]:
    image = Image.fromarray(rearrange(frame, "c h w -> h w c").numpy())
    return np.asarray(image.resize((image.width * scale, image.height * scale), Image.Resampling.BICUBIC))


def _run_record(plan: _Plan, heads_csv_sha256: str) -> dict[str, Any]:
    request, adapter = plan.request, plan.adapter
    return {
        "model": adapter.description.name,
        "weights_sha256": adapter.description.weights_sha256,
        "trained": adapter.description.trained,
        **adapter.description.record,
        **({"other grids": list(plan.other_grids)} if plan.other_grids else {}),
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
