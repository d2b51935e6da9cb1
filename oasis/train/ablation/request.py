"""Settings of an ablation, and the training stages derived from them."""

import itertools
from collections.abc import Sequence
from dataclasses import dataclass, replace
from pathlib import Path

from oasis.core.files import tables
from oasis.data import builtin
from oasis.data.degrade import recipes
from oasis.errors import UserError
from oasis.train import stages
from oasis.train.ablation.arms import choose_arms, schedule_arms
from oasis.train.stages import PRESETS, Stage

FRAMES = 17
"""The length of the built-in clips."""


@dataclass(frozen=True, kw_only=True)
class AblationRequest:
    """The settings of `oasis ablate`.

    Attributes:
        study: Whether the arms differ in their routing or in their degradation schedule.
        shards: The folder of training crops.
        model: The initial weights. None means `tiny` for routings and random initialisation for schedules.
        preset: The training preset.
        stages: A file of training stages; by default those of the preset.
        steps: The total number of training steps; see `repeat_in_parts`.
        parts: The number of equal parts of the training. The arms are scored after each.
        arms: The names of the arms. The first is the reference.
        profiled: Routing only: the low-quality clips on which heads are profiled; by default the built-in training
            clips.
        patterns: Routing only: the candidate attention patterns.
        schedule: Routing only: the degradation schedule of all arms.
        videos: Ground-truth videos for evaluation; by default the built-in test clips.
        recipes: The degradations applied to `videos`.
        seeds: The number of seeds, counted from 0.
        clips: The maximum number of evaluation clips.
        frames: The number of frames per evaluation clip.
        device: Where the models run.
        bf16: Whether to train with bfloat16 matrix products; None uses the preset's setting. Scoring uses float32.
    """

    study: tables.Study
    shards: Path
    model: str | None = None
    preset: str = "tiny"
    stages: Path | None = None
    steps: int | None = None
    parts: int | None = None
    arms: tuple[str, ...] | None = None
    profiled: str | None = None
    patterns: tuple[str, ...] | None = None
    schedule: str | None = None
    videos: Path | None = None
    recipes: tuple[str, ...] | None = None
    seeds: int = 3
    clips: int | None = None
    frames: int = FRAMES
    device: str = "cpu"
    bf16: bool | None = None

    def __post_init__(self) -> None:
        if self.study == "schedule":
            choose_arms(schedule_arms(), self.arms)
            if self.profiled or self.patterns or self.schedule:
                raise UserError("--profiled, --patterns and --schedule apply only to `oasis ablate routing`")
        if self.recipes and self.videos is None:
            raise UserError(
                "--recipes needs --videos. Built-in clips always use the degradation of the training crops."
            )
        if unknown := set(self.recipes or ()) - set(recipes.NAMES):
            raise UserError(f"--recipes: unknown degradation {min(unknown)!r}. Choose from: {', '.join(recipes.NAMES)}")
        self.training_stages()
        available = len(builtin.builtin_clip_names("test"))
        if self.videos is None and self.clips is not None and not 1 <= self.clips <= available:
            raise UserError(f"--clips is {self.clips}, but must be between 1 and {available}")
        if not 2 <= self.frames <= FRAMES:
            raise UserError(f"--frames is {self.frames}, but must be between 2 and {FRAMES}")

    def builtin_names(self, split: builtin.Split) -> list[str]:
        """Return the built-in clips of a split that are used."""
        return builtin.builtin_clip_names(split)[: self.clips if self.videos is None else None]

    @property
    def studied_model(self) -> str:
        """The model whose architecture is used; the routing ablation also uses its weights."""
        return self.model or "tiny"

    @property
    def start(self) -> str | None:
        """The model that initialises the arms; None for random initialisation."""
        return self.studied_model if self.study == "routing" else self.model

    def training_stages(self) -> tuple[Stage, ...]:
        """Return the stages of every arm."""
        preset = PRESETS[self.preset]
        plan = preset.routed if self.study == "routing" else preset.stages
        if self.stages is not None:
            plan = stages.read_stages(self.stages)
        if self.steps is None and self.parts is None:
            return plan
        steps = sum(stage.steps for stage in plan) if self.steps is None else self.steps
        return repeat_in_parts(plan, steps, self.parts or 2)

    def scored_stages(self) -> dict[str, int]:
        """Return the intermediate stages after which the arms are scored, with the number of steps up to their end."""
        plan = self.training_stages()
        steps = itertools.accumulate(stage.steps for stage in plan)
        ends = [(stage.name, count) for stage, count in zip(plan, steps, strict=True)]
        per_part = len(plan) // (self.parts or 1)
        return dict(ends[per_part - 1 : -1 : per_part])


def repeat_in_parts(plan: Sequence[Stage], steps: int, parts: int) -> tuple[Stage, ...]:
    """Shorten the stages and repeat them `parts` times, so that all parts have the same learning-rate schedule.

    Raises:
        UserError: If `steps` is not a multiple of `parts`, or leaves a stage without a step.
    """
    total = sum(stage.steps for stage in plan)
    lengths = [max(1, round(steps / parts * stage.steps / total)) for stage in plan]
    lengths[0] += steps // parts - sum(lengths)
    if steps % parts or lengths[0] < 1:
        allowed = "an even number" if parts == 2 else f"a multiple of {parts}"
        raise UserError(f"--steps is {steps}, but must be {allowed} and at least {parts * len(plan)}")
    names = ("first", "second") if parts == 2 else [f"part-{number}" for number in range(1, parts + 1)]
    return tuple(
        replace(stage, name=f"{name}-{stage.name}", steps=length, warmup=min(stage.warmup, length // 4))
        for name in names
        for stage, length in zip(plan, lengths, strict=True)
    )
