"""Degradations with blur, downscaling, noise and JPEG: constant, time-varying, or with heavily degraded frames.

Bad frames lack most details that the good ones around them show. In "uneven" clips they come in the groups that a video
VAE encodes together, in "damaged" ones they begin and end anywhere. Strengths are plain data for JSON; lists have a
value per frame.
"""

from collections.abc import Iterable, Iterator, Mapping
from typing import Any

import numpy as np
from jaxtyping import UInt8
from numpy import ndarray
from numpy.typing import NDArray

from oasis.data.degrade.stages import FILTERS, SCALE, Stage, StageObserver, apply_stages, ignore_stages, random_walk

# Ranges of the moderate strengths.
LIMITS = {"blur_sigma": (0.2, 2.0), "noise_sigma": (0.0, 6.0), "jpeg_quality": (60.0, 95.0)}
MAX_STEPS = {"blur_sigma": 0.05, "noise_sigma": 0.2, "jpeg_quality": 2.0}  # from one frame to the next
DIGITS = {"blur_sigma": 3, "noise_sigma": 3, "jpeg_quality": 0}
JUMP_PROBABILITY = 0.05  # that a strength is drawn anew, per frame and strength

# Size of the groups of frames, after the first frame, that are good or bad together. It matches a video VAE's latent
# frame, so that lost details can be found only in other latent frames.
GROUP = 4
# Strengths of bad frames: sigma in pixels of the clean clip, and in grey levels.
UNEVEN = {"blur_sigma": (5.0, 10.0), "noise_sigma": (4.0, 16.0)}
DAMAGED = {"blur_sigma": (2.0, 12.0), "noise_sigma": (0.0, 16.0)}
LIGHT = (0.7, 1.3)  # factors of flickering light
BITS = (0.02, 0.3)  # low bit rates, in bits per pixel and frame; the key frame takes most, starving the others
FLICKERS, DROPS, STARVES = 0.1, 0.1, 0.2  # shares of clips with flicker, dropped frames and a low bit rate
STRETCHES = (1, 1, 1, 2, 3, 4, 6, 8, 12)  # lengths of damaged stretches and of those between them
DAMAGE_KINDS = {"soft": 0.6, "repeated": 0.1, "blended": 0.1, "torn": 0.2}  # and how often they occur
TORN = (0.15, 0.6)  # fraction of a torn frame's rows that are lost and show the previous frame


def _draw_moderate(generator: np.random.Generator, frames: int) -> dict[str, Any]:
    """Draw a moderate degradation for all frames, similar to those of real cameras and web sites, x4 smaller.

    `blur_sigma` is in pixels of the clean clip, `resize` a name of `FILTERS`, `noise_sigma` in grey levels of 255, and
    `jpeg_quality` None for no compression. They are applied in this order.
    """
    blur = [round(generator.uniform(*LIMITS["blur_sigma"]), 3)] * frames
    resize = list(FILTERS)[generator.integers(len(FILTERS))]
    noise = [round(generator.uniform(*LIMITS["noise_sigma"]), 3)] * frames
    quality = [int(generator.integers(60, 96))] * frames if generator.uniform() >= 0.3 else None
    return {"resize": resize, "scale": SCALE, "blur_sigma": blur, "noise_sigma": noise, "jpeg_quality": quality}


def draw_strengths(generator: np.random.Generator, frames: int, *, inconsistent: bool) -> dict[str, Any]:
    """Draw moderate strengths: the same for all frames, or random walks from there if `inconsistent`."""
    strengths = _draw_moderate(generator, frames)
    if not inconsistent:
        return strengths
    for name, limits in LIMITS.items():
        if strengths[name] is not None:
            first, step, digits = strengths[name][0], MAX_STEPS[name], DIGITS[name]
            values = random_walk(generator, frames, first, limits, step, jump=JUMP_PROBABILITY, digits=digits)
            strengths[name] = values if digits else [int(value) for value in values]
    return strengths


def draw_uneven_strengths(generator: np.random.Generator, frames: int, height: int, width: int) -> dict[str, Any]:
    """Draw the strengths of an uneven clip: the moderate ones, plus the fields for bad frames.

    `bad` flags the bad frames. `light` is a brightness factor per frame. `shown` is the number of the visible frame, an
    earlier one if a frame was dropped. `bits` is the H.264 budget per frame, or 0 for no compression.
    """
    strengths = _draw_moderate(generator, frames)
    bad = _draw_bad_groups(generator, frames)
    for name, limits in UNEVEN.items():
        strength = round(generator.uniform(*limits), 3)
        strengths[name] = [strength if is_bad else value for is_bad, value in zip(bad, strengths[name], strict=True)]
    light = generator.uniform(*LIGHT, frames).round(3) if generator.uniform() < FLICKERS else np.ones(frames)
    dropped = generator.uniform(size=frames) < 0.25 if generator.uniform() < DROPS else np.zeros(frames, bool)
    bits = _draw_bits_per_frame(generator, height, width)
    return strengths | {"bad": bad, "light": light.tolist(), "shown": _shown_frames(dropped), "bits": bits}


def draw_damaged_strengths(generator: np.random.Generator, frames: int, height: int, width: int) -> dict[str, Any]:
    """Draw the strengths of a damaged clip: the fields of an uneven clip, plus `blended` and `torn`.

    `blended` is the weight of the next frame in each frame. `torn` holds the first lost row and the number of lost
    rows, in pixels of the degraded clip.
    """
    strengths = _draw_moderate(generator, frames)
    bad = _draw_damaged_frames(generator, frames)
    kind = generator.choice(list(DAMAGE_KINDS), p=list(DAMAGE_KINDS.values()))
    if kind == "soft":
        strengths |= _soften_bad_frames(generator, strengths, bad)
    elif kind == "blended":
        bad[-1] = False  # there is nothing after it
    else:
        bad[0] = False  # there is nothing before it
    blended = [round(generator.uniform(0.3, 0.7), 3) if is_bad and kind == "blended" else 0.0 for is_bad in bad]
    torn = [_draw_lost_rows(generator, height // SCALE) if is_bad and kind == "torn" else [0, 0] for is_bad in bad]
    return strengths | {
        "bad": bad,
        "light": [1.0] * frames,
        "shown": _shown_frames(np.array(bad) & (kind == "repeated")),
        "bits": _draw_bits_per_frame(generator, height, width),
        "blended": blended,
        "torn": torn,
    }


def degrade_frames(
    strengths: Mapping[str, Any],
    clip: Iterable[UInt8[ndarray, "h w 3"]],
    seed: int,
    observe: StageObserver = ignore_stages,
) -> Iterator[UInt8[ndarray, "h/scale w/scale 3"]]:
    """Yield the degraded frames of a clip; `observe` sees them after every step."""
    stages: list[Stage] = [
        {"op": "blend", "share": strengths.get("blended")},
        {"op": "drop", "shown": strengths.get("shown")},
        {"op": "light", "factor": strengths.get("light")},
        {"op": "blur", "sigma": strengths["blur_sigma"]},
        {"op": "resize", "filter": strengths["resize"], "by": strengths["scale"]},
        {"op": "gaussian_noise", "sigma": strengths["noise_sigma"]},
        {"op": "jpeg", "quality": strengths["jpeg_quality"]},
        {"op": "video", "codec": "libx264", "bitrate": strengths.get("bits")},
        {"op": "tear", "rows": strengths.get("torn")},
    ]
    generator = np.random.default_rng(seed)  # one for all frames
    used = [stage for stage in stages if all(stage.values())]  # others have no strengths in this clip
    return apply_stages(clip, used, lambda number, t: generator, observe)


def _shown_frames(repeats: NDArray[np.bool_]) -> list[int]:
    return list(np.maximum.accumulate(np.where(repeats, 0, np.arange(len(repeats)))).tolist())


def _draw_bits_per_frame(generator: np.random.Generator, height: int, width: int) -> int:
    if generator.uniform() >= STARVES:
        return 0
    return max(1000, round(generator.uniform(*BITS) * height * width / SCALE**2))


def _draw_bad_groups(generator: np.random.Generator, frames: int) -> list[bool]:
    groups = generator.uniform(size=1 + -(-(frames - 1) // GROUP)) < 0.5
    if groups.all():
        groups[generator.integers(len(groups))] = False
    return [bool(groups[-(-frame // GROUP)]) for frame in range(frames)]


def _draw_damaged_frames(generator: np.random.Generator, frames: int) -> list[bool]:
    flags: list[bool] = []
    is_bad = bool(generator.integers(2))
    while len(flags) < frames:
        flags += [is_bad] * int(generator.choice(STRETCHES))
        is_bad = not is_bad
    flags = flags[:frames]
    if all(flags):
        flags[int(generator.integers(frames))] = False
    return flags


def _soften_bad_frames(
    generator: np.random.Generator, strengths: Mapping[str, Any], bad: list[bool]
) -> dict[str, list[float]]:
    """Raise each strength of `DAMAGED` in the bad frames to at least one sampled value."""
    raised = {}
    for name, limits in DAMAGED.items():
        minimum = round(generator.uniform(*limits), 3)
        raised[name] = [
            max(minimum, value) if is_bad else value for is_bad, value in zip(bad, strengths[name], strict=True)
        ]
    return raised


def _draw_lost_rows(generator: np.random.Generator, height: int) -> list[int]:
    count = max(1, round(generator.uniform(*TORN) * height))
    return [int(generator.integers(height - count + 1)), count]
