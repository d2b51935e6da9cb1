"""Training configuration without torch: stages, degradation schedule and named presets."""

import itertools
import json
from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass, replace
from pathlib import Path
from typing import Annotated, Literal

from oasis.core import files
from oasis.core.files.records import Field, parse_file
from oasis.errors import UserError
from oasis.model import configs

FAMILIES = {
    "moderate": (("standard",), ("standard-inconsistent",)),
    "second-order": (("consistent",), ("inconsistent",)),
    "mixed": (("standard", "consistent"), ("standard-inconsistent", "inconsistent")),
    "uneven": (("standard",), ("uneven",)),
    "damaged": (("standard",), ("uneven", "damaged", "damaged")),
}
"""By family: degradations that are the same for all frames of a clip, and those that vary; crops draw one."""
FEATURES = ("random", "vgg16")
"""Networks of the perceptual loss by name."""
LOSSES = ("latent", "pixel", "gradient", "frames", "warped", "perceptual")
"""Names of losses, in the order of the log's columns; `oasis.train.losses.Objective` describes them."""
MAX_LEARNING_RATE = 0.1
CONFIGS = {
    **configs.PRESETS,
    "wan-small": configs.WAN_SMALL,
    "wan-cut": replace(configs.WAN_1_3B, name="oasis-wan-cut", dit=replace(configs.WAN_1_3B.dit, layers=2)),
    "fast-decoder": replace(
        configs.WAN_1_3B_FAST, name="oasis-fast-decoder", dit=replace(configs.WAN_1_3B.dit, layers=0)
    ),
}


def _parse_learning_rate(field: Field) -> float:
    if not 0 < field.number() <= MAX_LEARNING_RATE:
        field.refuse(f"a number above 0 and at most {MAX_LEARNING_RATE}")
    return field.number()


def _parse_positive(field: Field) -> float:
    if field.number() <= 0:
        field.refuse("a number above 0")
    return field.number()


def _parse_loss_weights(field: Field) -> dict[str, float]:
    return {name: _parse_positive(weight) for name, weight in field.record((), LOSSES).items()}


@dataclass(frozen=True, kw_only=True)
class CropSize:
    """How large a batch of crops is: `batch` crops of `frames` frames of `height` by `width` HR pixels."""

    batch: int
    frames: int
    height: int
    width: int

    @property
    def name(self) -> str:
        """The extent of one crop as text."""
        return f"{self.frames}x{self.height}x{self.width}"

    @property
    def pixels(self) -> int:
        """The HR pixels of one crop, in all its frames."""
        return self.frames * self.height * self.width


@dataclass(frozen=True, kw_only=True)
class Stage:
    """A training stage: a number of steps with one objective.

    `trains`: the `decoder` learns to reconstruct HR clips from their noisy latents; the `transformer` learns through
    the frozen decoder; `all` learn together. `losses` are weights by name. The learning rate warms up over `warmup`
    steps and falls to a tenth on a cosine. A batch is split into `accumulate` parts whose gradients are added up.
    Their norm is clipped to `clip_norm`, by default 1.
    """

    name: Annotated[str, lambda field: field.text("[A-Za-z0-9-]+", "letters, digits and hyphens")]
    trains: Literal["decoder", "transformer", "all"]
    steps: int
    learning_rate: Annotated[float, _parse_learning_rate]
    sizes: tuple[CropSize, ...]
    losses: Annotated[Mapping[str, float], _parse_loss_weights]
    warmup: Annotated[int, lambda field: field.integer(0)] = 100
    accumulate: int = 1
    clip_norm: Annotated[float, _parse_positive] | None = None

    @property
    def compares_pixels(self) -> bool:
        """Whether any loss needs HR pixels rather than only latents."""
        return bool(set(self.losses) - {"latent"})


@dataclass(frozen=True, kw_only=True)
class Schedule:
    """The probability of inconsistent degradation over a run: lines between corners (progress, probability), 0..1."""

    name: str
    points: tuple[tuple[float, float], ...]

    def probability(self, progress: float) -> float:
        """Return the probability of an inconsistent degradation after a share `progress` of all steps."""
        if progress <= self.points[0][0]:
            return self.points[0][1]
        for (left, low), (right, high) in itertools.pairwise(self.points):
            if progress <= right:
                return high if right == left else low + (high - low) * (progress - left) / (right - left)
        return self.points[-1][1]


def need_motion(stages: Sequence[Stage]) -> bool:
    """Return whether a loss needs the motion of crops."""
    return any("warped" in stage.losses for stage in stages)


def need_latents(stages: Sequence[Stage]) -> bool:
    """Return whether a stage needs the latents of clean crops."""
    return any("latent" in stage.losses or stage.trains == "decoder" for stage in stages)


def sizes_of(stages: Sequence[Stage]) -> list[CropSize]:
    """Return the sizes of crops of all stages."""
    return [size for stage in stages for size in stage.sizes]


def sizes_without_pixels(stages: Sequence[Stage]) -> set[str]:
    """Return the names of the sizes of which these stages compare latents alone."""
    compared = {size.name for stage in stages if stage.compares_pixels for size in stage.sizes}
    return {size.name for size in sizes_of(stages)} - compared


def check_batch_sizes(sizes: Sequence[CropSize], world: int) -> None:
    """Raise UserError if a batch cannot be split evenly over `world` processes."""
    for size in sizes:
        if size.batch % world:
            raise UserError(
                f"the batch size {size.batch} is not divisible by the number of processes ({world}); change "
                "either of them"
            )


def write_stages(path: Path, stages: Sequence[Stage]) -> None:
    """Write stages as JSON, which `read_stages` takes."""
    files.write_text(path, json.dumps([asdict(stage) for stage in stages], indent=2) + "\n")


def read_stages(path: Path) -> tuple[Stage, ...]:
    """Read stages; ValueError names the file, the stage and the field that does not fit."""
    return parse_file(path, _parse_stages)


def _parse_stages(file: Field) -> tuple[Stage, ...]:
    items = Field("stages", file.value).items()
    stages = tuple(item.as_dataclass(Stage, optional=("clip_norm",)) for item in items)
    for stage, item in zip(stages, items, strict=True):
        _check_stage(stage, item.mapping())
    names = [stage.name for stage in stages]
    if not names or len(set(names)) < len(names):  # the log knows stages by name
        Field("stages", names).refuse("at least one stage, each with a unique name")
    return stages


def _check_stage(stage: Stage, fields: Mapping[str, Field]) -> None:
    if not stage.losses or (stage.trains == "decoder" and "latent" in stage.losses):
        fields["losses"].refuse(f"weights for any of {', '.join(LOSSES)} (latent does not apply to the decoder)")
    if not stage.sizes:
        fields["sizes"].refuse("at least one crop size")
    for size, size_field in zip(stage.sizes, fields["sizes"].items(), strict=True):
        if size.frames % 4 != 1 or size.height % 8 or size.width % 8:
            size_field.refuse("4k+1 frames, and sides that are multiples of 8")
        if size.batch % stage.accumulate:
            size_field.mapping()["batch"].refuse(f"a multiple of 'accumulate', which is {stage.accumulate}")


@dataclass(frozen=True, kw_only=True)
class Preset:
    """`stages` train the dense network, `routed` then train it with a routing by `rule`, as in `oasis route`.

    `features`: the network of the perceptual loss. `crops`: how many of each size `oasis shards` cuts. `trial`: whether
    a run from pretrained weights is tried before it begins (`oasis.train.sanity_checks`).
    """

    config: Annotated[configs.OasisConfig, lambda field: CONFIGS[field.one_of(*CONFIGS)]]
    family: Annotated[str, lambda field: field.one_of(*FAMILIES)]
    schedule: Annotated[Schedule, lambda field: SCHEDULES[field.one_of(*SCHEDULES)]]
    stages: Annotated[tuple[Stage, ...], _parse_stages]
    routed: Annotated[tuple[Stage, ...], _parse_stages]
    rule: str = "budget:ratio=0.45"
    bf16: bool
    checkpointing: bool
    features: Annotated[str, lambda field: field.one_of(*FEATURES)] = "random"
    crops: dict[str, int] | None = None
    trial: bool = False


_FILE = parse_file(Path(__file__).with_name("presets.yaml"), Field.mapping)
SCHEDULES = {
    name: Schedule(name=name, points=points.as_type(tuple[tuple[float, float], ...]))
    for name, points in _FILE.pop("schedules").mapping().items()
}


def read_presets(fields: Mapping[str, Field]) -> dict[str, Preset]:
    """Return the presets among the entries of a file."""
    optional = ("rule", "features", "crops", "trial")
    return {name: preset.as_dataclass(Preset, optional=optional) for name, preset in fields.items()}


PRESETS = read_presets(_FILE)
