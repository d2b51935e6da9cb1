"""Conditions under which heads are profiled. Each differs from `REFERENCE` in one factor."""

from collections.abc import Callable, Sequence
from contextlib import nullcontext
from dataclasses import asdict, dataclass, replace
from functools import cache, partial
from pathlib import Path

import numpy as np
import pandas as pd
from jaxtyping import UInt8
from torch import Tensor
from tqdm import tqdm

import oasis
from oasis.attention.patterns import GLOBAL, parse_pattern
from oasis.core import files
from oasis.core.provenance import code_version
from oasis.core.runs.store import Store
from oasis.data import builtin
from oasis.data.clips import SCALE, ClipSelection, crop_centre, crop_enlarged
from oasis.data.video.tensors import frames_to_tensor
from oasis.errors import UserError
from oasis.heads import probe
from oasis.heads.models import PREFIX, ModelAdapter, load
from oasis.heads.models.dit import OasisAdapter
from oasis.heads.studies.degraded import degrade
from oasis.heads.studies.stability import legacy
from oasis.networks.pipelines.loading import DiffusersOptions
from oasis.routing import shares as routings
from oasis.routing.heads import PATTERNS, read_heads


@dataclass(frozen=True, kw_only=True)
class Condition:
    """One condition under which heads are profiled; its table is named AXIS/NAME.

    Attributes:
        axis: The factor in which it differs from the reference.
        name: The value of that factor.
        weights: Another model, profiled without routing; empty for the model under study.
        timestep: The timestep, 0 to 1000; None for the model's own.
        degradation: The recipe of `oasis degrade`, applied to the whole clip before cropping.
        seed: The seed of the degradation.
        frames: The number of leading frames.
        crop: The height and width of the centre crop, in LQ pixels.
        clips: The names of built-in clips; by default all training clips.
        part_of: A previous table with the same settings, from which the rows of `clips` are copied.
    """

    axis: str
    name: str
    weights: str = ""
    timestep: float | None = None
    degradation: str = "standard"
    seed: int = 0
    frames: int = 9
    crop: tuple[int, int] = (32, 48)
    clips: tuple[str, ...] = ()
    part_of: str = ""

    @property
    def table(self) -> str:
        """The name of its table."""
        return f"{self.axis}/{self.name}"


REFERENCE = Condition(axis="reference", name="standard")
CONDITIONS = (
    REFERENCE,
    *(
        replace(REFERENCE, axis="content", name=name, part_of=REFERENCE.table, clips=clips)
        for name, clips in {
            "one-photo": ("astronaut-zoom", "china-pan", "coffee-turn", "ihc-pan"),
            "layers-and-cuts": ("motorcycle-parallax", "astronaut-over-china", "page-over-brick", "rocket-hubble-cut"),
        }.items()
    ),
    *(
        replace(REFERENCE, axis="degradation", name=name, degradation=name)
        for name in ("bi", "standard-inconsistent", "inconsistent")
    ),
    *(replace(REFERENCE, axis="resolution", name=f"{h}x{w}", crop=(h, w)) for h, w in ((24, 40), (48, 80))),
    *(replace(REFERENCE, axis="length", name=f"{frames}-frames", frames=frames) for frames in (5, 17)),
    *(replace(REFERENCE, axis="seed", name=f"seed-{seed}", seed=seed) for seed in (1, 2)),
    *(replace(REFERENCE, axis="timestep", name=f"{step}", timestep=float(step)) for step in (0, 200, 1000)),
)
TRAINING = {
    "tiny": (
        replace(REFERENCE, axis="training", name="routed", weights="tiny-routed"),
        replace(REFERENCE, axis="untrained", name="random", weights="random-tiny"),  # a control, so it has its own axis
    )
}
"""Conditions for other checkpoints of a model, by model name."""


def conditions_for_model(model: str) -> tuple[Condition, ...]:
    """Return CONDITIONS, and those for the model's other checkpoints if there are any.

    A diffusers model reads clean clips, so the degradation and seed conditions are omitted for it.
    """
    if model.startswith(PREFIX):
        on_clean_clips = (condition for condition in CONDITIONS if condition.axis not in ("degradation", "seed"))
        return tuple(condition for condition in on_clean_clips if condition.timestep != 1000)
    return (*CONDITIONS, *TRAINING.get(model, ()))


def probe_conditions(
    model: str,
    work: Path,
    conditions: Sequence[Condition],
    *,
    patterns: Sequence[str] = PATTERNS,
    device: str = "cpu",
    options: DiffusersOptions | None = None,
) -> dict[str, Path]:
    """Profile a model under every condition, and return the paths of the tables by name.

    Each table is written atomically to WORK/conditions/AXIS/NAME/heads.csv and reused when a run resumes. `options` is
    passed to `oasis.heads.models.load`.

    Raises:
        UserError: If the cached tables have other settings, or a condition does not fit the clips or the model.
    """
    folder = work / "conditions"
    adapter = _load_dense(model, device, options)
    settings = {
        "conditions": [asdict(condition) for condition in conditions],
        "patterns": patterns,
        "device": device,
        "asked": str(options) + (", on enlarged clips" if adapter.description.enlarge else ""),
        "weights_sha256": adapter.description.weights_sha256,
        "oasis": oasis.__version__,
    }
    store = Store(folder)
    store.check_settings(settings, code_version.current())
    legacy.remove_unsure_tables(folder)
    clean = cache(lambda name: builtin.render_clip(name, degraded=False).hr)
    tables = dict[str, Path]()

    def write_heads(condition: Condition, path: Path) -> None:
        if condition.part_of:
            all_clips = read_heads(tables[condition.part_of])
            heads = all_clips[all_clips["clip"].isin(condition.clips)]
        else:
            other = _load_dense(condition.weights, device, None) if condition.weights else adapter
            heads = _probe_condition(other, condition, clean, patterns)
        files.write_csv(path, heads, 9)

    for condition in tqdm(conditions, desc="conditions", unit="condition", disable=None):
        tables[condition.table] = store.file(f"{condition.table}/heads.csv", partial(write_heads, condition))
    return tables


def _load_dense(model: str, device: str, options: DiffusersOptions | None) -> ModelAdapter:
    """Load a model with global attention in every head, ignoring its routing."""
    adapter = load(model, options=options, device=device)
    if isinstance(adapter, OasisAdapter):
        table = routings.read_or_build_table(GLOBAL.name, adapter.description.name, *adapter.description.shape)
        adapter.loaded.model.dit.route(table)
    return adapter


def _probe_condition(
    adapter: ModelAdapter,
    condition: Condition,
    clean: Callable[[str], UInt8[np.ndarray, "t h w 3"]],
    patterns: Sequence[str],
) -> pd.DataFrame:
    names = condition.clips or builtin.builtin_clip_names("train")
    cropped = ((name, _prepare_clip(name, clean(name), condition, adapter)) for name in names)
    local_patterns = [replace(parse_pattern(pattern), text=adapter.description.text) for pattern in patterns]
    with nullcontext(adapter) if condition.timestep is None else adapter.at_timestep(condition.timestep) as changed:
        return probe.measure_heads(changed, cropped, local_patterns).heads


def _prepare_clip(
    name: str, hr: UInt8[np.ndarray, "t h w 3"], condition: Condition, adapter: ModelAdapter
) -> UInt8[Tensor, "t 3 y x"]:
    """Degrade a clip, unless the model reads clean clips, and crop it as the condition specifies."""
    if adapter.description.clean:
        frames, scale = frames_to_tensor(hr), SCALE
    else:
        frames, scale = degrade(hr, condition.degradation, name, condition.seed)[0], 1
    size = (condition.frames, *condition.crop)
    clip_size = (len(frames), *(side // scale for side in frames.shape[2:]))
    if any(not 1 <= length <= limit for length, limit in zip(size, clip_size, strict=True)):
        raise UserError(
            f"condition {condition.table!r} takes {'x'.join(map(str, size))} (frames, height, width) from LQ clips "
            f"of {'x'.join(map(str, clip_size))}; each size must be between 1 and that of the clips"
        )
    if adapter.description.enlarge:
        height, width = condition.crop
        return crop_enlarged(frames, ClipSelection(frames=condition.frames, crop=(SCALE * height, SCALE * width)))
    return crop_centre(frames, ClipSelection(frames=condition.frames, crop=condition.crop), scale)
