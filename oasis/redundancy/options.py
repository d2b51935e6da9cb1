"""Settings of a redundancy analysis."""

import math
from dataclasses import dataclass

from oasis.attention.patterns import parse_pattern
from oasis.core.options import COUNT, NAMES, TEXT, WHOLE, Kind, check_options, one_of, option, require
from oasis.errors import UserError

AXES = ("precision", "channels", "blocks", "heads", "frames", "regions")
DEGRADATIONS = ("bicubic", "standard")
RUNTIMES = ("openvino", "torch")
MIN_SIDE, MAX_SIDE = 16, 8192
MIN_PSNR = 45.0
_LIMIT = Kind("a finite number of at least 0", lambda x: require(x, x is not True and 0 <= x < math.inf))
_SECONDS = Kind("a positive number of seconds", lambda x: require(x, x is not True and 0 < x < math.inf))
_SIDES = Kind("two integers, height and width", lambda pair: require(tuple(map(COUNT.convert, pair)), len(pair) == 2))


def _axes(names: object) -> tuple[str, ...]:
    axes = tuple(dict.fromkeys(NAMES.convert(names)))
    return require(axes, axes and set(axes) <= set(AXES))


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

    max_drop: float = option(_LIMIT, 0.1)
    max_lpips: float = option(_LIMIT, 0.01)
    min_psnr: float | None = option(_LIMIT)
    max_flicker: float = option(_LIMIT, 0.1)
    max_distance: float = option(_LIMIT, 2.0)

    def __post_init__(self) -> None:
        check_options(self)

    @property
    def required_psnr(self) -> float:
        """The PSNR-Y to the original that applies without ground truth where self-distances do not."""
        return MIN_PSNR if self.min_psnr is None else self.min_psnr


@dataclass(frozen=True, kw_only=True)
class Options:
    """What to analyse, and on how much data. `oasis.analyze` documents the fields."""

    axes: tuple[str, ...] = option(Kind(f"some of {', '.join(AXES)}", _axes), AXES)
    modules: str = option(TEXT, "*")
    pattern: str | None = option(TEXT)
    max_clips: int = option(COUNT, 6)
    frames: int | None = option(COUNT)
    crop: tuple[int, int] | None = option(_SIDES)
    degradation: str | None = option(one_of(*DEGRADATIONS))
    seeds: int = option(COUNT, 1)
    seed: int = option(WHOLE, 0)
    device: str = "cpu"
    runtime: str | None = option(one_of(*RUNTIMES))

    def __post_init__(self) -> None:
        check_options(self)
        if self.runtime == "openvino" and self.device != "cpu":
            raise UserError(
                f"--runtime openvino runs on the CPU, not on {self.device}; add --device cpu, or leave it out"
            )
        if self.crop is not None and min(self.crop) < MIN_SIDE:
            raise TooSmall(f"--crop is {self.crop[0]}x{self.crop[1]}; use at least {MIN_SIDE}x{MIN_SIDE}")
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

    size: tuple[int, int] | None = option(_SIDES)
    budget: float = option(_SECONDS, 300.0)

    def __post_init__(self) -> None:
        check_options(self)
        if self.size is not None and not MIN_SIDE <= min(self.size) <= max(self.size) <= MAX_SIDE:
            raise UserError(f"--size is {self.size[0]}x{self.size[1]}; use sides from {MIN_SIDE} to {MAX_SIDE} pixels")
