"""`oasis profile`: measure the attention heads of a model on clips, choose a routing, and write a report."""

import contextlib
import itertools
import math
import sys
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from functools import partial
from importlib import metadata
from pathlib import Path
from typing import Any

import numpy as np
import pandas as pd
import torch
from jaxtyping import UInt8
from torch import Tensor
from tqdm import tqdm

import oasis
from oasis.attention.calls import CombinedObserver, Observer
from oasis.attention.map_format import spread
from oasis.core import files, runs
from oasis.core.files.redaction import clean_command
from oasis.core.progress import logger
from oasis.core.runs.store import Store
from oasis.errors import errors_as_warnings
from oasis.heads import probe
from oasis.heads.explorer import storage
from oasis.heads.importance import with_importance
from oasis.heads.models import ModelAdapter
from oasis.heads.models.dit import OasisAdapter
from oasis.heads.models.pipelines import DiffusersAdapter
from oasis.heads.models.upscalers import UpscalerAdapter
from oasis.heads.profile import comparison, summaries
from oasis.heads.profile.pipeline import write_profile
from oasis.heads.profile.plan import ProfilePlan, ProfileRequest, make_plan
from oasis.heads.profile.recording import MapRecorder
from oasis.heads.profile.startup import RenderedClips
from oasis.heads.profile.typical_heads import TypicalMaps
from oasis.heads.savings import count_forwards
from oasis.model.configs import OasisConfig
from oasis.networks.published import dove
from oasis.routing import RoutingTable, candidates, densities

MAX_PARALLEL_WIDTH = 512
"""Maximum model width for profiling clips in parallel, one per thread; torch's own threads would mostly idle."""
BUILTIN_SAMPLE_WIDTH = 64
"""The columns of the built-in clip on which a CPU compares routings. All 80 would take half as long again."""
_RECORDED_PACKAGES = ("torch", "numpy", "pandas", "diffusers", "av", "scikit-image", "scikit-learn")


def profile(
    request: ProfileRequest, out: Path, pool: ThreadPoolExecutor | None = None, rendered: RenderedClips = dict
) -> RoutingTable:
    """Profile a model's heads and write the tables, figures and index.html.

    The folder receives all tables or none. A figure or page that fails is skipped with a warning. Results of a
    different run are moved to `out`/replaced-N.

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
    return write_profile(_ModelProfiler(make_plan(request, pool, rendered), pool), out)


def find_or_write_profile(request: ProfileRequest, folder: Path) -> Path:
    """Return the path of a folder's heads.csv, profiling the model first unless the file is up to date.

    It is up to date if the weights, pixels and settings are unchanged, and neither it nor routing.json was edited.
    """
    plan, paths = make_plan(request, None, every_grid=False), (folder / "heads.csv", folder / "routing.json")

    def write() -> None:
        write_profile(_ModelProfiler(plan, None), folder)

    def fingerprint(_: object) -> dict[str, str | None]:
        hashes = {path.name: files.sha256(path) if path.is_file() else None for path in paths}
        return {"settings": plan.settings_sha256, **hashes}

    Store(folder).refresh("kept", write, fingerprint)
    return folder / "heads.csv"


class _ModelProfiler:
    """The `pipeline.Profiler` of a model in this process."""

    def __init__(self, plan: ProfilePlan, pool: ThreadPoolExecutor | None) -> None:
        self.request = plan.request
        self.thumbnails = plan.thumbnails
        self._plan = plan
        self._pool = pool
        clip, self._frames = plan.clips[len(plan.clips) // 2]
        has_one_grid = not isinstance(plan.adapter, UpscalerAdapter) or plan.adapter.has_one_grid(self._frames)
        self._typical_maps = [TypicalMaps(plan.adapter, clip, self._frames)] if has_one_grid else []
        self._recorders = [_map_recorder(plan, plan.adapter)] if plan.request.explorer_detail else []
        self._step_recordings: list[storage.Recording] = []
        self._densities: dict[float, np.ndarray] = {}

    def measure(self) -> probe.HeadTables:
        plan = self._plan
        observers: list[tuple[str, Observer]] = [(maps.clip, maps) for maps in self._typical_maps]
        observers += [(plan.explored.name, recorder) for recorder in self._recorders]
        tables = _measure_clips(plan, self._pool, observers)
        heads = [_with_importance(tables.heads, plan)]
        heads += [self._measure_step(timestep) for timestep in plan.request.steps or ()]
        return tables._replace(heads=pd.concat([rows for rows in heads if len(rows)], ignore_index=True))

    def _measure_step(self, timestep: float) -> pd.DataFrame:
        """Keep the densities and maps at one of --steps, and return the rows that it adds to heads.csv."""
        plan, own = self._plan, self._plan.adapter.description
        others = [step for step in plan.request.steps or () if plan.request.explorer_detail and step != own.timestep]
        explored = [others[index] for index in spread(storage.MAX_RECORDINGS, len(others))] if others else []
        with plan.adapter.at_timestep(timestep) as adapter:
            recorders = [_map_recorder(plan, adapter)] if timestep in explored else []
            observers = [(plan.explored.name, recorder) for recorder in recorders]
            logger.info(f"measuring the heads at timestep {timestep:g}")
            at_timestep = replace(plan, adapter=adapter)
            heads = _measure_clips(at_timestep, self._pool, observers, log_lines=0).heads
            self._step_recordings += [recording for recorder in recorders for recording in recorder.finish()]
            self._densities[timestep] = densities.max_density(heads)
            has_sampler = isinstance(adapter, DiffusersAdapter)  # an OASIS model only ever runs at its own timestep
            is_same_transformer = adapter.description.weights_sha256 == own.weights_sha256
            if timestep == own.timestep or not (has_sampler and is_same_transformer):
                return heads[:0]
            return _with_importance(heads, at_timestep).assign(clip=heads["clip"] + f", timestep {timestep:g}")

    def finish_maps(self, heads: pd.DataFrame, folder: Path) -> list[storage.Recording]:
        for maps in self._typical_maps:
            maps.save(folder / "looks.npz", heads)
        if steps := self.request.steps:
            measured = np.stack([self._densities[timestep] for timestep in steps])
            densities.write(folder / "density.csv", densities.for_run(measured, steps, self._plan.run_timesteps))
        return [recording for recorder in self._recorders for recording in recorder.finish()] + self._step_recordings

    def try_summaries(self) -> candidates.Candidates:
        plan = self._plan
        return summaries.profile_adapter(plan.adapter, plan.clips, plan.patterns, run_grid=plan.run_grid)

    def compare(self, routings: Mapping[str, RoutingTable]) -> dict[str, Any]:
        request, adapter = self.request, self._plan.adapter
        clean, enlarge = adapter.description.clean, adapter.description.enlarge
        sample = comparison.find_sample(request.data, request.cut, self._plan.explored, clean=clean, enlarge=enlarge)
        if isinstance(adapter, OasisAdapter) and request.device == "cpu" and request.data == ProfileRequest.data:
            sample = sample._replace(frames=sample.frames[..., :BUILTIN_SAMPLE_WIDTH])
        return comparison.compare_routings(adapter, sample, routings, rounds=request.rounds, device=request.device)

    def describe(self, table: RoutingTable, best: Path) -> dict[str, Any]:
        record = record_of_savings(self._plan.adapter, self._frames, table, counted=self.request.time)
        if self.request.bench and _can_upscale(self._plan.adapter):
            record["bench"] = clean_command([*self.request.bench, str(best)])
        if self._recorders:
            record["explorer"] = {"clip": self._plan.explored.name}
        return _run_record(self._plan) | record


def _map_recorder(plan: ProfilePlan, adapter: ModelAdapter) -> MapRecorder:
    """Return the explorer's observer for the model of a plan, at the timestep of `adapter`."""
    label = f"clip {plan.explored.name}"
    if plan.request.steps:
        label = f"timestep {adapter.description.timestep:g}, {label}"
    if adapter.description.weights_sha256 != plan.adapter.description.weights_sha256:
        label += " (another transformer than that of the statistics)"
    return MapRecorder(adapter, plan.explored, plan.patterns, label, plan.request.explorer_detail)


def _can_upscale(adapter: ModelAdapter) -> bool:
    """Return whether `oasis bench` can run a model; of diffusers pipelines, it runs only DOVE's architecture."""
    return not isinstance(adapter, DiffusersAdapter) or dove.has_architecture(adapter.transformer.config)


def _with_importance(heads: pd.DataFrame, plan: ProfilePlan) -> pd.DataFrame:
    return with_importance(heads, plan.adapter, plan.clips, plan.patterns) if plan.request.needs_importance else heads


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
                logger.info(f"probing heads: {done / layers:.0%} after {seconds:.0f} s")

        yield tick


def _run_record(plan: ProfilePlan) -> dict[str, Any]:
    request, adapter = plan.request, plan.adapter
    return {
        "trained": adapter.description.trained,
        **adapter.description.record,
        "data": request.data,
        "clips": {name: list(frames.shape) for name, frames in plan.clips},
        "patterns": [pattern.name for pattern in plan.patterns],
        "backend": adapter.description.backend,
        "device": runs.device_name(request.device),
        "threads": torch.get_num_threads(),
        "settings_sha256": plan.settings_sha256,
        "seconds": round(time.monotonic() - plan.started, 1),
        "versions": {
            "oasis": oasis.__version__,
            "python": sys.version.split()[0],
            **{n: metadata.version(n) for n in _RECORDED_PACKAGES},
        },
    }


def attention_share(config: OasisConfig, tokens: int) -> float:
    """Return the share of self-attention scores and values in the FLOPs of the dense model without its decoder.

    This closed form equals the count of `oasis.model.cost`, whose imports would take a tenth of a default run.
    """
    dit = config.dit
    prompt_keys = min(config.prompt_tokens + 1, dit.text_len)
    attention = dit.layers * 2 * tokens
    blocks = dit.layers * (6 * dit.dim + 2 * dit.ffn_dim + 2 * prompt_keys)
    ends = math.prod(dit.patch) * (dit.in_channels + dit.out_channels)
    skip = 9 * math.prod(dit.patch) * dit.in_channels * dit.out_channels / dit.dim if config.skip else 0
    return attention / (attention + blocks + ends + skip)  # each in multiply-adds per token and channel


def record_of_savings(
    adapter: ModelAdapter, frames: UInt8[Tensor, "t 3 h w"], table: RoutingTable, *, counted: bool
) -> dict[str, Any]:
    """Return the entries of run.json that relate a routing to the rest of the model.

    Args:
        adapter: The dense model.
        frames: One of the profiled clips.
        table: The routing.
        counted: Run the dense and the routed model. If that fails, a warning says so and the entry is left out.

    Returns:
        `attention_share` for an OASIS model, and `savings` (FLOPs and the change of the output) if counted.
    """
    record: dict[str, Any] = {}
    if isinstance(adapter, OasisAdapter):
        record["attention_share"] = round(attention_share(adapter.loaded.model.config, adapter.grid(frames).tokens), 4)
    if counted and table.ratio < 1:
        with errors_as_warnings("the FLOP count of the routed model"):
            counts = count_forwards(partial(adapter.routed, frames, None), partial(adapter.routed, frames, table))
            if counts["dense_flops"] and math.isfinite(counts["error"]):
                record["savings"] = counts
    return record
