"""Execute a model with some attention heads restricted, and compare it with the dense model, clip by clip.

`oasis harm` and `oasis frontier` are front ends of this module: they plan the variants and write their own files.
Models are loaded through `oasis.heads.models`, so they may also be video generators, which are compared in latents.
"""

import functools
import hashlib
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, NamedTuple

import pandas as pd
import torch

import oasis
from oasis.core.progress import logger
from oasis.core.runs import dist
from oasis.core.runs.gradients import NoGradient
from oasis.core.runs.store import ClipPart, Store
from oasis.data import clips
from oasis.errors import one_line
from oasis.heads import models
from oasis.heads.head_effect import EffectMeter
from oasis.heads.importance import with_importance
from oasis.heads.models.description import Changes
from oasis.heads.probe import measure_heads
from oasis.routing import Pattern
from oasis.score.devices import torch_threads


class HeadVariant(NamedTuple):
    """The patterns of some heads, and the columns that identify this variant in a table."""

    changes: Changes
    columns: Mapping[str, Any]


class Batch(NamedTuple):
    """Variants that are executed and cached together. `inspect` returns more to cache from a clip's dense pass."""

    variants: Sequence[HeadVariant]
    inspect: Callable[[models.DenseForward, str], dict[str, Any]] | None = None


@dataclass(frozen=True, kw_only=True)
class HeadAblation:
    """A model and clips, named as on the command line, so that other processes can load them too."""

    model: str
    data: str
    cut: clips.ClipSelection
    device: str = "cpu"
    backend: str = "folded"
    diffusers: models.DiffusersOptions | None = None

    @property
    def subject(self) -> models.ModelAdapter:
        """The model on its device; the last one is cached."""
        return _load_cached(self.model, options=self.diffusers, backend=self.backend, device=self.device)

    def load_clips(self) -> Sequence[clips.LoadedClip]:
        """Return the clips as the model reads them."""
        description = self.subject.description
        return clips.load_selected_clips(self.data, self.cut, clean=description.clean, enlarge=description.enlarge)

    def load_clip(self, number: int) -> clips.LoadedClip:
        """Return one of those clips."""
        about = self.subject.description
        return clips.load_selected_clip(self.data, self.cut, number, clean=about.clean, enlarge=about.enlarge)

    def fingerprint(self, loaded_clips: Sequence[clips.LoadedClip]) -> dict[str, Any]:
        """Return everything that the measurements depend on."""
        description = self.subject.description
        return {
            **description.record,
            "model": description.name,
            "trained": description.trained,
            "weights_sha256": description.weights_sha256,
            "dtype": description.dtype,
            "data": self.data,
            "clips": {clip.name: sha256_of_clip(clip) for clip in loaded_clips},
            "frames": self.cut.frames,
            "crop": list(self.cut.crop),
            "device": self.device,
            "oasis": oasis.__version__,
            "torch": torch.__version__,
        }

    @torch_threads(1)
    def head_statistics(self, loaded_clips: Sequence[clips.LoadedClip], patterns: Sequence[Pattern]) -> pd.DataFrame:
        """Return the rows of heads.csv; with the column `importance` if the model allows a backward pass."""
        named_clips = [(clip.name, clip.lq) for clip in loaded_clips]
        heads = measure_heads(self.subject, named_clips, patterns).heads
        try:
            return with_importance(heads, self.subject, named_clips, patterns)
        except (NoGradient, RuntimeError, MemoryError) as error:  # such as an operator without a derivative
            logger.info(f"head importance from a backward pass was skipped: {one_line(error, 200)}")
            return heads

    def execute(
        self, batches: Sequence[Batch], clip_count: int, store: Store, *, workers: int, engine: dist.Engine
    ) -> list[dict[str, Any]]:
        """Execute every batch on every clip; a resumed run reuses what `store` holds.

        Returns:
            One record per clip and batch, clip by clip. Its `rows` have each variant's columns, `clip`, the effect as
            `EffectMeter` measures it, and `psnr_y_dense`.
        """
        jobs = [
            ClipPart(request=(self, batch), clip=clip, part=part)
            for clip in range(clip_count)
            for part, batch in enumerate(batches)
        ]
        try:
            return list(store.run_jobs(_run_batch, jobs, workers=workers, engine=engine, device=self.device).values())
        finally:
            _dense_pass.cache_clear()

    @torch_threads(1)
    def lpips(self, variants: Sequence[HeadVariant], clip_count: int) -> list[dict[str, Any]]:
        """Return a row with the LPIPS of every variant on every clip; none without ground truth or LPIPS's weights."""
        rows = []
        try:
            for name, meter in (_dense_pass(self, number) for number in range(clip_count)):
                for variant in variants:
                    if (lpips := meter.lpips_of(variant.changes, self.device)) is None:
                        return []
                    rows.append({"clip": name, **variant.columns, "lpips": lpips})
        finally:
            _dense_pass.cache_clear()
        return rows


def sha256_of_clip(clip: clips.LoadedClip) -> str:
    """Return the SHA-256 of a clip's pixels."""
    parts = [part for part in (clip.lq, clip.hr) if part is not None]
    content = (f"{tuple(part.shape)}".encode() + part.contiguous().numpy().tobytes() for part in parts)
    return hashlib.sha256(b"".join(content)).hexdigest()


_load_cached = functools.lru_cache(maxsize=1)(models.load)


@functools.lru_cache(maxsize=1)
def _dense_pass(ablation: HeadAblation, number: int) -> tuple[str, EffectMeter]:
    clip = ablation.load_clip(number)
    return clip.name, EffectMeter(ablation.subject.dense(clip.lq), clip.hr)


@torch_threads(1)
def _run_batch(job: ClipPart) -> dict[str, Any]:
    """Execute one batch on one clip; equal variants run once."""
    ablation, batch = job.request
    name, meter = _dense_pass(ablation, job.clip)
    effects: dict[frozenset[Any], dict[str, Any]] = {}
    rows = []
    for changes, columns in batch.variants:
        if (key := frozenset(changes.items())) not in effects:
            effects[key] = meter.effect_of(changes)
        rows.append({**columns, "clip": name, **effects[key], "psnr_y_dense": meter.psnr_y})
    return {"rows": rows, **(batch.inspect(meter.dense, name) if batch.inspect else {})}
