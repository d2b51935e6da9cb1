"""Settings of a redundancy analysis."""

import math
from dataclasses import dataclass

from oasis.attention.patterns import parse_pattern
from oasis.errors import UserError

AXES = ("precision", "channels", "blocks", "heads", "frames", "regions")
DEGRADATIONS = ("bicubic", "standard")
RUNTIMES = ("openvino", "torch")
MIN_SIDE, MAX_SIDE = 16, 8192
MIN_PSNR = 45.0


class TooSmall(UserError):
    """The LQ frames or their crop are smaller than `MIN_SIDE`."""


@dataclass(frozen=True, kw_only=True)
class Tolerance:
    """How much quality a variant may lose, as a mean over clips.

    Attributes:
        max_drop: Largest loss of PSNR-Y against the ground truth, in dB.
        max_lpips: Largest increase of LPIPS; applies when its weights are installed.
        min_psnr: Smallest PSNR-Y against the original model's output, in dB; without ground truth, it replaces
            `max_distance`. If LPIPS cannot be computed, it is `MIN_PSNR` unless it is given.
        max_flicker: Largest relative increase of flicker; applies when a reduced model is verified.
        max_distance: Largest LPIPS to the original's output, in self-distances; applies without ground truth. The other
            limits of `oasis.redundancy.self_distance` grow with it.
    """

    max_drop: float = 0.1
    max_lpips: float = 0.01
    min_psnr: float | None = None
    max_flicker: float = 0.1
    max_distance: float = 2.0

    def __post_init__(self) -> None:
        for name, value in vars(self).items():
            if value is not None and not (math.isfinite(value) and value >= 0):
                raise UserError(f"--{name.replace('_', '-')} is {value}; use a finite number of at least 0")

    @property
    def required_psnr(self) -> float:
        """The PSNR-Y to the original that applies without ground truth where self-distances do not."""
        return MIN_PSNR if self.min_psnr is None else self.min_psnr


@dataclass(frozen=True, kw_only=True)
class Options:
    """What to analyse, and on how much data. `oasis.analyze` documents the fields."""

    axes: tuple[str, ...] = AXES
    modules: str = "*"
    pattern: str | None = None
    max_clips: int = 6
    frames: int | None = None
    crop: tuple[int, int] | None = None
    degradation: str | None = None
    seeds: int = 1
    seed: int = 0
    device: str = "cpu"
    runtime: str | None = None

    def __post_init__(self) -> None:
        if not self.axes or not set(self.axes) <= set(AXES):
            raise UserError(f"--axes is {','.join(self.axes)!r}; choose from {', '.join(AXES)}")
        if self.degradation not in (None, *DEGRADATIONS):
            raise UserError(f"--degradation is {self.degradation!r}; choose from {', '.join(DEGRADATIONS)}")
        if self.runtime not in (None, *RUNTIMES):
            raise UserError(f"--runtime is {self.runtime!r}; choose from {', '.join(RUNTIMES)}")
        if self.runtime == "openvino" and self.device != "cpu":
            raise UserError(
                f"--runtime openvino runs on the CPU, not on {self.device}; add --device cpu, or leave it out"
            )
        if self.crop is not None and min(self.crop) < MIN_SIDE:
            raise TooSmall(f"--crop is {self.crop[0]}x{self.crop[1]}; use at least {MIN_SIDE}x{MIN_SIDE}")
        counts = ("clips", self.max_clips, 1), ("frames", self.frames, 1), ("seeds", self.seeds, 1)
        for name, value, minimum in (*counts, ("seed", self.seed, 0)):
            if value is not None and value < minimum:
                raise UserError(f"--{name} is {value}; use an integer of at least {minimum}")
        if self.pattern is not None and parse_pattern(self.pattern).kind == "global":
            raise UserError("--pattern is global, which restricts nothing; use a local pattern such as window-4x4")


@dataclass(frozen=True, kw_only=True)
class Workload:
    """On what models are timed and verified. Rankings and scores on crops do not depend on it.

    Attributes:
        size: Height and width of the LQ frames that are timed; by default those of the first held-out clip.
        budget: Seconds that the original may take for the clips that verify a reduced model. Timing the variants of
            single axes gets a tenth as much again.
    """

    size: tuple[int, int] | None = None
    budget: float = 300.0

    def __post_init__(self) -> None:
        if self.size is not None and not MIN_SIDE <= min(self.size) <= max(self.size) <= MAX_SIDE:
            raise UserError(f"--size is {self.size[0]}x{self.size[1]}; use sides from {MIN_SIDE} to {MAX_SIDE} pixels")
        if not (math.isfinite(self.budget) and self.budget > 0):
            raise UserError(f"--budget is {self.budget}; use a positive number of seconds")


def check_finetune(steps: int) -> None:
    """Raise UserError unless a number of distillation steps is valid."""
    if steps < 0:
        raise UserError(f"finetune is {steps}; use an integer of at least 0")
