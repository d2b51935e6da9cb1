"""The registry of degradations: sample a recipe for a clip, apply it, or read it from a file."""

import hashlib
import json
import math
from collections.abc import Callable, Iterable, Iterator, Mapping
from functools import partial
from pathlib import Path
from typing import Any, get_args

import numpy as np
from jaxtyping import UInt8
from numpy import ndarray

from oasis.core.files import records
from oasis.core.files.records import Field
from oasis.core.runs.threads import map_ahead
from oasis.data.degrade import second_order, stages, strengths
from oasis.data.degrade.second_order import VARIANTS, PipelineForm
from oasis.data.degrade.stages import FILTERS, INTERPOLATIONS, KERNELS, Codec, Domain, StageObserver, ignore_stages
from oasis.data.degrade.strengths import draw_damaged_strengths, draw_strengths, draw_uneven_strengths
from oasis.errors import UserError

FORMAT, SCALE = second_order.FORMAT, stages.SCALE
MAX_SIDE = 16384  # largest side, in pixels
# Allowed parameters of blur kernels.
KERNEL_RANGES = {
    "sigma_x": (0.05, 50.0),
    "sigma_y": (0.05, 50.0),
    "angle": (-math.pi, math.pi),
    "beta": (0.1, 10.0),
    "omega": (0.01, math.pi),
}
Check = Callable[[Field], object]
Pixels = UInt8[ndarray, "h w 3"]
FIXED: dict[str, Callable[[Pixels], Pixels]] = {
    "bi-double": partial(stages.downscale_bicubic, precision="double"),
    "bi-uint8": partial(stages.downscale_bicubic, precision="uint8"),
    "bd-mmagic": partial(stages.blur_and_decimate, phase="mmagic"),
    "bd-pfnl": partial(stages.blur_and_decimate, phase="pfnl"),
}
FIXED |= {"bi": FIXED["bi-uint8"], "bd": FIXED["bd-mmagic"]}  # short names, which stored recipes use
# For each degradation, the function that samples its strengths from a generator, frame count, height and width.
DRAWS: dict[str, Callable[[np.random.Generator, int, int, int], dict[str, Any]]] = {
    "standard": lambda generator, frames, *_: draw_strengths(generator, frames, inconsistent=False),
    "standard-inconsistent": lambda generator, frames, *_: draw_strengths(generator, frames, inconsistent=True),
    "uneven": draw_uneven_strengths,
    "damaged": draw_damaged_strengths,
    **{name: partial(second_order.draw_second_order_recipe, variant=form) for name, form in VARIANTS.items()},
    **dict.fromkeys(FIXED, lambda *_: dict[str, Any]()),
}
NAMES = tuple(DRAWS)


def draw_recipe(name: str, generator: np.random.Generator, frames: int, height: int, width: int) -> dict[str, Any]:
    """Draw the recipe of a clip of `frames` frames of `height` x `width` pixels; equal generators give equal recipes.

    A recipe is plain data for JSON: `format`, `name`, the sizes, and `drawn`, what `DRAWS` gives. Raises ValueError for
    an unknown name, or a side that is not a multiple of 4.
    """
    if name not in NAMES:
        raise UserError(f"there is no degradation {name!r}; choose one of {', '.join(NAMES)}")
    if frames < 1 or min(height, width) < SCALE or height % SCALE or width % SCALE:
        raise UserError(
            f"a clip of {frames} frames of {width}x{height} pixels cannot be degraded: it needs at least one frame, "
            f"and a width and height that are multiples of {SCALE}; crop it at the right and bottom first"
        )
    sampled = DRAWS[name](generator, frames, height, width)
    return {"format": FORMAT, "name": name, "frames": frames, "height": height, "width": width, "drawn": sampled}


def apply_recipe(
    recipe: Mapping[str, Any],
    frames: Iterable[Pixels],
    seed: int,
    observe: StageObserver = ignore_stages,
    threads: int = 1,
) -> Iterator[UInt8[ndarray, "h/4 w/4 3"]]:
    """Yield the degraded frames of the clip for which a recipe was drawn.

    Equal arguments give equal bytes on any machine. `seed` is that of the noise; `observe` sees the frames after every
    step. So many `threads` apply a recipe of `FIXED`. Raises ValueError if number or size of the frames differ from the
    recipe's.
    """
    name = recipe["name"]
    pixels = _check_clip_size(recipe, frames)
    if name in FIXED:
        return observe({"op": name}, map_ahead(FIXED[name], pixels, threads))
    degrade_frames = second_order.degrade_frames if name in VARIANTS else strengths.degrade_frames
    return degrade_frames(recipe["drawn"], pixels, seed, observe)


def load_recipe(path: Path) -> dict[str, Any]:
    """Read a recipe, or the record that `oasis degrade` writes beside a clip, and return the recipe.

    Raises UserError, naming the field and what is allowed, for anything that `draw_recipe` cannot produce: missing or
    unknown fields, wrong types, values out of range, or lists whose length is not the clip's.
    """
    return records.parse_file(path, _parse_recipe)


def generator_and_noise_seed(*clip_and_seed: str | int) -> tuple[np.random.Generator, int]:
    """Return the generator for a clip's recipe and its noise seed, both derived from its name and the seed."""
    digest = hashlib.sha256(json.dumps(clip_and_seed).encode()).digest()
    return np.random.default_rng(int.from_bytes(digest[:16], "big")), int.from_bytes(digest[16:20], "big")


def _parse_recipe(file: Field) -> dict[str, Any]:
    recipe = Field("recipe", file.value["recipe"]) if isinstance(file.value, dict) and "recipe" in file.value else file
    fields = recipe.record(("format", "name", "frames", "height", "width", "drawn"))
    fields["format"].require(FORMAT)
    kind = fields["name"].one_of(*NAMES)
    frames = fields["frames"].integer(1, 10**7)
    sampled = fields["drawn"]
    for side in (fields["height"], fields["width"]):
        if side.integer(SCALE, MAX_SIDE) % SCALE:
            side.refuse(f"a multiple of {SCALE}")
    if kind in VARIANTS:
        _check_second_order_recipe(sampled, recipe.value)
        return dict(recipe.value)
    rows = _check_integers(2, 0, recipe.value["height"] // SCALE)
    checks: dict[str, Check] = {
        "resize": _check_one_of(FILTERS),
        "scale": lambda scale: scale.require(SCALE),
        "blur_sigma": _check_numbers(frames, 0, 255),
        "noise_sigma": _check_numbers(frames, 0, 255),
        "jpeg_quality": lambda quality: quality.value is None or _check_integers(frames, 1, 95)(quality),
        "bad": lambda flags: [flag.boolean() for flag in flags.items(frames)],
        "light": _check_numbers(frames, 0, 100),
        "shown": lambda numbers: [number.integer(0, t) for t, number in enumerate(numbers.items(frames))],
        "bits": lambda bits: bits.integer(0, 10**9),
        "blended": _check_numbers(frames, 0, 1),
        "torn": lambda lost: [rows(pair) for pair in lost.items(frames)],
    }
    names = DRAWS[kind](np.random.default_rng(0), 1, SCALE, SCALE)
    for name, strength in sampled.record(tuple(names)).items():
        checks[name](strength)
    return dict(recipe.value)


def _check_second_order_recipe(sampled: Field, recipe: Mapping[str, Any]) -> None:
    frames, height, width = recipe["frames"], recipe["height"], recipe["width"]
    target = height // SCALE, width // SCALE
    expected = {
        **{name: recipe[name] for name in ("format", "frames", "height", "width")},
        "target_height": target[0],
        "target_width": target[1],
    }
    fields = sampled.record((*expected, "variant", "stages"))
    for name, value in expected.items():
        fields[name].require(value)
    variant = fields["variant"].as_dataclass(PipelineForm)
    stage_fields = fields["stages"].items()
    for stage in stage_fields:
        _check_stage(stage, frames, frozen=variant.frozen_noise)
    resizes = [stage.value for stage in stage_fields if stage.value["op"] == "resize"]
    sizes = zip(resizes[-1]["height"], resizes[-1]["width"], strict=True) if resizes else [(height, width)]
    if set(sizes) != {target}:
        raise UserError(f"the last resize of 'drawn.stages' must give {target[1]}x{target[0]} pixels in every frame")


def _check_stage(stage: Field, frames: int, *, frozen: bool) -> None:
    sides = _check_integers(frames, 1, MAX_SIDE)
    steps: dict[str, dict[str, Check]] = {
        "blur": {
            "family": _check_one_of(KERNELS),
            "size": lambda size: size.integer(1, 99) % 2 or size.refuse("an odd number"),
            "parameters": Field.mapping,
        },
        "resize": {"interpolation": _check_one_of(INTERPOLATIONS), "height": sides, "width": sides},
        "gaussian_noise": {"grey": Field.boolean, "sigma": _check_numbers(frames, 0, 255)},
        "poisson_noise": {
            "grey": Field.boolean,
            "domain": _check_one_of(get_args(Domain)),
            "scale": _check_numbers(frames, 0, 100),
        },
        "jpeg": {"quality": _check_integers(frames, 0, 100), "swapped": Field.boolean},
        "video": {
            "codec": _check_one_of(get_args(Codec)),
            "bitrate": lambda bits: bits.integer(1000, 10**9),
            "wrap": Field.boolean,
            **dict.fromkeys(("height", "width"), lambda side: side.integer(1, MAX_SIDE)),
        },
    }
    op = stage.mapping().get("op", Field(f"{stage.name}.op", None)).one_of(*steps)
    checks = steps[op]
    if op.endswith("noise") and frozen:
        checks["frozen"] = lambda flag: flag.require(True)
    if op == "resize" and {"mode", "factor"} & stage.value.keys():  # the last one has a size only
        checks |= {"mode": _check_one_of(("up", "down", "keep")), "factor": _check_numbers(frames, 0.01, 10)}
    fields = stage.record(("op", *checks))
    for name, check in checks.items():
        check(fields[name])
    if op == "blur":
        for name, values in fields["parameters"].record(KERNELS[stage.value["family"]]).items():
            _check_numbers(frames, *KERNEL_RANGES[name])(values)


def _check_one_of(allowed: Iterable[str]) -> Check:
    return lambda field: field.one_of(*allowed)


def _check_numbers(frames: int, low: float, high: float) -> Check:
    return lambda field: [value.number(low, high) for value in field.items(frames)]


def _check_integers(frames: int, low: int, high: int) -> Check:
    return lambda field: [value.integer(low, high) for value in field.items(frames)]


def _check_clip_size(recipe: Mapping[str, Any], frames: Iterable[Pixels]) -> Iterator[Pixels]:
    expected, height, width = recipe["frames"], recipe["height"], recipe["width"]
    count = 0
    for count, frame in enumerate(frames, start=1):
        if count > expected or frame.shape != (height, width, 3):
            actual = f"frame {count} of the clip has {frame.shape[1]}x{frame.shape[0]}"
            raise UserError(f"the recipe is for {expected} frames of {width}x{height} pixels, but {actual}")
        yield frame
    if count < expected:
        raise UserError(f"the recipe is for {expected} frames, but the clip has {count}")
