"""The second-order degradation of RealBasicVSR: two rounds of blur, resizing, noise and compression.

The clean clip is not sharpened, unlike in the published training. Ranges, probabilities and published forms are data:
RealBasicVSR@b908e08 (configs/realbasicvsr_wogan_...py), mmagic@0a560bb (random_degradations.py), DOVE@ad649cc
(finetune/configs/degradation*.yaml). Sigmas of blur are in pixels, noise in grey levels of 255, angles in radians, bit
rates in bits per frame.
"""

import math
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import asdict, dataclass
from typing import Annotated, Any

import numpy as np
from jaxtyping import UInt8
from numpy import ndarray

from oasis.data.degrade import stages
from oasis.data.degrade.stages import INTERPOLATIONS, KERNELS, SCALE, Domain, StageObserver, ignore_stages, random_walk

SIZES = (7, 9, 11, 13, 15, 17, 19, 21)
FAMILIES = {
    "iso": 0.405,
    "aniso": 0.225,
    "generalised_iso": 0.108,
    "generalised_aniso": 0.027,
    "plateau_iso": 0.108,
    "plateau_aniso": 0.027,
    "sinc": 0.1,
}
CODECS = {"libx264": 2 / 3, "mpeg4": 1 / 3}  # published: libx264, h264, mpeg4; the first two are the same in FFmpeg
BITRATES = (10_000, 100_000)
QUALITIES = (30, 95)
GREY_NOISE_PROBABILITY = 0.4  # probability that noise is the same in all channels
LAST_SINC_PROBABILITY = 0.8  # probability of the last blur
FORMAT = 1
Step = Annotated[float, lambda value: value.number(0, 100)]


@dataclass(frozen=True, kw_only=True)
class Walk:
    """The largest step of each value from one frame to the next, uniform; values are clipped to their range."""

    sigma: Step = 0.0
    angle: Step = 0.0
    generalised_beta: Step = 0.0
    plateau_beta: Step = 0.0
    omega: Step = 0.0
    first_resize: Step = 0.0
    second_resize: Step = 0.0
    gaussian: Step = 0.0
    poisson: Step = 0.0
    quality: Step = 0.0


@dataclass(frozen=True, kw_only=True)
class PipelineForm:
    """The differences between variants of the pipeline.

    `jump`: probability that a frame's value is drawn anew instead of following the walk; 1 makes all frames
    independent. `frozen_noise`: all frames have the noise of the first.

    The others reproduce published code, mostly its mistakes. `pin_beta`: the beta of generalised and plateau kernels is
    drawn once, not for every frame. `poisson`: see `stages.add_poisson_noise`. `wrap` and `swapped`: see `stages`.
    """

    name: str
    walk: Walk = Walk()
    jump: Annotated[float, lambda value: value.number(0, 1)] = 0.0
    frozen_noise: bool = False
    pin_beta: bool = True
    poisson: Domain = "byte"
    wrap: bool = False
    swapped: bool = False


@dataclass(frozen=True, kw_only=True)
class Round:
    """The ranges of one of the two rounds; `modes`: probabilities of enlarging, reducing and keeping the size."""

    blur: float
    sigma: tuple[float, float]
    modes: tuple[float, float, float]
    factor: tuple[float, float]
    gaussian: tuple[float, float]
    poisson: tuple[float, float]


ROUNDS = (
    Round(
        blur=1.0, sigma=(0.2, 3.0), modes=(0.2, 0.7, 0.1), factor=(0.15, 1.5), gaussian=(1.0, 30.0), poisson=(0.05, 3.0)
    ),
    Round(
        blur=0.8, sigma=(0.2, 1.5), modes=(0.3, 0.4, 0.3), factor=(0.3, 1.2), gaussian=(1.0, 25.0), poisson=(0.05, 2.5)
    ),
)
_PUBLISHED = Walk(
    sigma=0.02,
    angle=0.31416,
    generalised_beta=0.05,
    plateau_beta=0.1,
    omega=0.0628,
    first_resize=0.015,
    second_resize=0.03,
    gaussian=0.1,
    poisson=0.005,
    quality=3.0,
)
VARIANTS = {
    variant.name: variant
    for variant in (
        PipelineForm(name="consistent"),
        PipelineForm(name="consistent-frozen", frozen_noise=True),
        PipelineForm(name="inconsistent", walk=_PUBLISHED, jump=0.05, pin_beta=False, poisson="unit"),
        PipelineForm(name="inconsistent-iid", jump=1.0, pin_beta=False, poisson="unit"),
        PipelineForm(name="realbasicvsr", walk=_PUBLISHED, pin_beta=False, poisson="unit"),
        PipelineForm(name="dove", walk=Walk(quality=3.0), pin_beta=False),
        PipelineForm(name="consistent-dove", walk=Walk(quality=3.0), pin_beta=False, wrap=True),
    )
}


def draw_second_order_recipe(
    generator: np.random.Generator, frames: int, height: int, width: int, variant: PipelineForm
) -> dict[str, Any]:
    """Draw the recipe of a clip of `frames` frames of `height` x `width` pixels; equal generators give equal recipes.

    A recipe is plain data for JSON: `format`, the variant, sizes before and after, and `stages` in their order (see the
    module `stages`).
    """
    clip = _StageDraws(generator, frames, variant)
    steps: list[dict[str, Any]] = []
    size = (height, width)
    resize_steps = (variant.walk.first_resize, variant.walk.second_resize)
    for number, ranges in enumerate(ROUNDS):
        if generator.uniform() < ranges.blur:
            steps.append(clip.draw_blur(ranges.sigma))
        steps.append(clip.draw_resize(size, ranges, resize_steps[number]))
        size = steps[-1]["height"][0], steps[-1]["width"][0]  # a codec brings all frames to the size of the first
        steps += [clip.draw_noise(ranges), clip.draw_jpeg()]
        if number == 0:
            steps.append(clip.draw_video(size))
    target = (height // SCALE, width // SCALE)
    shrink = [clip.draw_resize_to(*([side] * frames for side in target))]
    if generator.uniform() < LAST_SINC_PROBABILITY:
        shrink.append(clip.draw_sinc_blur(int(generator.choice(SIZES)), lowest=math.pi / 3))
    if generator.uniform() < 0.5:
        steps += [clip.draw_video(size), *shrink]
    else:
        steps += [*shrink, clip.draw_video(target)]
    return {
        "format": FORMAT,
        "variant": asdict(variant),
        "frames": frames,
        "height": height,
        "width": width,
        "target_height": target[0],
        "target_width": target[1],
        "stages": steps,
    }


def degrade_frames(
    recipe: Mapping[str, Any],
    clip: Iterable[UInt8[ndarray, "h w 3"]],
    seed: int,
    observe: StageObserver = ignore_stages,
) -> Iterator[UInt8[ndarray, "h/4 w/4 3"]]:
    """Yield the degraded frames of the clip for which a recipe was drawn; `observe` sees them after every step."""
    return stages.apply_stages(clip, recipe["stages"], lambda step, t: np.random.default_rng((seed, step, t)), observe)


@dataclass(frozen=True)
class _StageDraws:
    generator: np.random.Generator
    frames: int
    variant: PipelineForm

    def draw_blur(self, sigma: tuple[float, float]) -> dict[str, Any]:
        steps = self.variant.walk
        family = self.draw_choice(FAMILIES)
        size = int(self.generator.choice(SIZES))
        if family == "sinc":
            return self.draw_sinc_blur(size, lowest=math.pi / (3 if size < 13 else 5))
        beta_limits, beta_step = (0.5, 4.0), steps.generalised_beta
        if family.startswith("plateau"):
            beta_limits, beta_step = (1.0, 2.0), steps.plateau_beta
        draws = {
            "sigma_x": lambda: self.draw_walk(sigma, steps.sigma),
            "sigma_y": lambda: self.draw_walk(sigma, steps.sigma),
            "angle": lambda: self.draw_walk((-math.pi, math.pi), steps.angle),
            "beta": lambda: self.draw_beta(beta_limits, beta_step),
        }
        parameters = {name: draws[name]() for name in KERNELS[family]}
        return {"op": "blur", "family": family, "size": size, "parameters": parameters}

    def draw_sinc_blur(self, size: int, lowest: float) -> dict[str, Any]:
        omega = self.draw_walk((lowest, math.pi), self.variant.walk.omega)
        return {"op": "blur", "family": "sinc", "size": size, "parameters": {"omega": omega}}

    def draw_resize(self, size: tuple[int, int], ranges: Round, step: float) -> dict[str, Any]:
        """Sides become even, and at least 2."""
        low, high = ranges.factor
        mode = self.draw_choice(dict(zip(("up", "down", "keep"), ranges.modes, strict=True)))
        start = {"up": (1.0, high), "down": (low, 1.0), "keep": (1.0, 1.0)}[mode]
        factors = self.draw_walk(ranges.factor, step, start=start)
        height, width = ([2 * max(1, int(side * factor) // 2) for factor in factors] for side in size)
        return {"op": "resize", "mode": mode, "factor": factors} | self.draw_resize_to(height, width)

    def draw_resize_to(self, height: list[int], width: list[int]) -> dict[str, Any]:
        interpolation = self.draw_choice(dict.fromkeys(INTERPOLATIONS, 1 / 3))
        return {"op": "resize", "interpolation": interpolation, "height": height, "width": width}

    def draw_noise(self, ranges: Round) -> dict[str, Any]:
        steps = self.variant.walk
        grey = bool(self.generator.uniform() < GREY_NOISE_PROBABILITY)
        if self.generator.uniform() < 0.5:
            step = {"op": "gaussian_noise", "grey": grey, "sigma": self.draw_walk(ranges.gaussian, steps.gaussian)}
        else:
            scale = self.draw_walk(ranges.poisson, steps.poisson)
            step = {"op": "poisson_noise", "grey": grey, "domain": self.variant.poisson, "scale": scale}
        return step | ({"frozen": True} if self.variant.frozen_noise else {})

    def draw_jpeg(self) -> dict[str, Any]:
        """Quality is rounded in every frame before the next step of the walk."""
        quality = self.draw_walk(QUALITIES, self.variant.walk.quality, digits=0)
        return {"op": "jpeg", "quality": [int(value) for value in quality], "swapped": self.variant.swapped}

    def draw_video(self, size: tuple[int, int]) -> dict[str, Any]:
        """The size is recorded, because the bit rate does not depend on it."""
        codec = self.draw_choice(CODECS)
        bitrate = int(self.generator.integers(*BITRATES, endpoint=True))
        stage = {"op": "video", "codec": codec, "bitrate": bitrate, "wrap": self.variant.wrap}
        return stage | {"height": size[0], "width": size[1]}

    def draw_choice(self, probabilities: Mapping[str, float]) -> str:
        return str(self.generator.choice(list(probabilities), p=list(probabilities.values())))

    def draw_walk(
        self,
        limits: tuple[float, float],
        step: float,
        *,
        start: tuple[float, float] | None = None,
        digits: int | None = None,
    ) -> list[float]:
        """Return one value per frame; the first, and those after jumps, are uniform within `start`, else the limits."""
        first = self.generator.uniform(*(start or limits))
        jump = self.variant.jump
        return random_walk(
            self.generator, self.frames, first, limits, step, jump=jump, jump_limits=start, digits=digits
        )

    def draw_beta(self, limits: tuple[float, float], step: float) -> list[float]:
        """Return betas, uniform between 1 and a bound that follows a walk, as in the published code."""
        bounds = np.array(self.draw_walk(limits, step))
        shares = self.generator.uniform(size=1 if self.variant.pin_beta else self.frames)
        return [float(beta) for beta in 1 + shares * (bounds - 1)]
