"""Run the dense model and its routings on frames that were not profiled, and measure time and output change."""

import itertools
import math
import warnings
from collections.abc import Callable, Mapping
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

import torch
from jaxtyping import Float, UInt8
from torch import Tensor

from oasis.attention.patterns.grid import Grid
from oasis.attention.positions.records import KEPT_RECORDS
from oasis.core.runs.precision import exact_float32
from oasis.core.runs.timing.load import LoadWatch
from oasis.core.runs.timing.rounds import MIN_ROUNDS, median_bounds, wall_clock
from oasis.data import builtin, clips
from oasis.data.video.tensors import frames_to_tensor
from oasis.heads.models import ModelAdapter
from oasis.heads.models.dit import OasisAdapter, decode_latents, network_input
from oasis.heads.models.upscalers import UpscalerAdapter
from oasis.heads.profile.answer import RANDOM, ROUTED, routing_hash
from oasis.heads.savings import DENSE, Forward, median_of, rounds_against_dense
from oasis.routing import RoutingTable, routing_ratio

BUILTIN_CLIPS = ("chelsea-over-flower", "astronaut-over-china")
"""The preferred clip of each split, which has colour and a moving object."""
UNUSED_SEED = 100
MAX_SEARCHED_CLIPS = 8
Pixels = Float[Tensor, "t 3 y x"]


class Sample(NamedTuple):
    """The frames on which routings are compared, and how to call them in a sentence."""

    frames: UInt8[Tensor, "t 3 h w"]
    description: str
    held_out: bool = True


def find_sample(
    data: str, cut: clips.ClipSelection, profiled: clips.LoadedClip, *, clean: bool, enlarge: bool = False
) -> Sample:
    """Return frames that were not profiled, or else the clip `profiled`.

    Of a user's clips, these are the frames after the profiled ones. Much shorter clips would flatter a routing, so at
    least half as many must be left.
    """
    crop = clips.crop_enlarged if enlarge else partial(clips.crop_centre, scale=1)
    if data in clips.BUILTIN:
        frames, description = _unused_builtin_clip(clips.BUILTIN[data], clean)
        return Sample(crop(frames, cut), description)
    with warnings.catch_warnings(action="ignore"):  # they were shown when the clips were first read
        paths = clips.find_clips(Path(data))
        for name in sorted(paths, key=lambda name: name != profiled.name)[:MAX_SEARCHED_CLIPS]:
            rest = clips.read_clip(name, paths[name], 2 * cut.frames).lq[cut.frames :]
            if 2 * len(rest) >= cut.frames:
                span = f"frames {cut.frames} to {cut.frames + len(rest) - 1}" if len(rest) > 1 else "the next frame"
                return Sample(crop(rest, cut).clone(), f"{span} of {name}")
    return Sample(profiled.lq, profiled.name, held_out=False)


def _unused_builtin_clip(split: builtin.Split | None, clean: bool) -> tuple[Tensor, str]:
    others = builtin.builtin_clip_names("train" if split == "test" else "test")
    name = next((name for name in others if name in BUILTIN_CLIPS), others[0])
    clip = builtin.render_clip(name, seed=None if split else UNUSED_SEED)
    frames = frames_to_tensor(clip.hr if clean else clip.lq)
    description = name if split else f"the photographs of {name} with new motion and degradation"
    return frames, description


@torch.no_grad()
@exact_float32()
def compare_routings(
    adapter: ModelAdapter, sample: Sample, tables: Mapping[str, RoutingTable], *, rounds: int, device: str
) -> dict[str, Any]:
    """Run the whole model with each routing and without, in warm, interleaved rounds.

    The routing and its random baseline cost the same, so they take turns and share one time.

    Args:
        adapter: The dense model, which profiling has warmed up.
        sample: Its input.
        tables: The routings by name.
        rounds: How often each is timed.
        device: Where the model runs.

    Returns:
        The entry `comparison` of run.json.
    """
    frames = sample.frames
    decode = _decoder(adapter, frames)
    outputs: dict[str, Pixels] = {}

    def set_up(name: str) -> Forward:
        forward = adapter.routed(frames, tables.get(name))
        return lambda: outputs.update({name: decode(forward())})

    equals = [name for name in (ROUTED, RANDOM) if name in tables]
    replays = isinstance(adapter, UpscalerAdapter)
    for name in tables if replays else equals[-1:]:  # the warm-up, in which token positions are traced
        if isinstance(adapter, UpscalerAdapter):
            KEPT_RECORDS.get(adapter.network.network, {}).clear()
        set_up(name)()
    traced, turns = dict(outputs), itertools.cycle(equals)
    # The dense model comes last, so that what remains of the warm-up never flatters a routing.
    setups: dict[str, Callable[[], Forward]] = {name: partial(set_up, name) for name in tables if name not in equals}
    setups |= {name: lambda: set_up(next(turns)) for name in equals[:1]} | {DENSE: partial(set_up, DENSE)}
    load = LoadWatch("cpu")
    seconds, ratios = rounds_against_dense(setups, rounds, wall_clock(device))
    is_busy = load.was_busy()
    ratios |= {name: ratios[equals[0]] for name in equals}
    errors = {name: float((x.double() - outputs[DENSE]).square().mean()) for name, x in (outputs | traced).items()}
    return comparison_record(sample, tables, errors, seconds, ratios, adapter.grid(frames)) | {
        "timed": "whole model" if isinstance(adapter, OasisAdapter | UpscalerAdapter) else "one step and the decoder",
        "rounds": rounds,
        "busy": is_busy,
        "replay_differs": replays and not all(torch.allclose(x, outputs[n], atol=1 / 255) for n, x in traced.items()),
    }


def comparison_record(
    sample: Sample,
    tables: Mapping[str, RoutingTable],
    errors: Mapping[str, float],
    seconds: list[float],
    ratios: Mapping[str, list[float]],
    grid: Grid | None = None,
) -> dict[str, Any]:
    """Return the fields of the entry `comparison` that models and scripts share.

    Args:
        sample: The input.
        tables: The routings by name.
        errors: The mean squared difference of each from the dense output.
        seconds: The dense time in each round.
        ratios: The time of each as a share of that.
        grid: The token grid of the sample, for tables whose layers all have it.

    Raises:
        ValueError: If an output contains NaN.
    """
    if not all(map(math.isfinite, errors.values())):
        raise ValueError("the model's output contains NaN")
    rows = {
        name: {
            "patterns_sha256": routing_hash(table),
            "attention_flops_ratio": table.ratio if table.parts or grid is None else routing_ratio(table, grid),
            "time_ratio": median_of(ratios[name]).value,
            "ratio_spread": median_of(ratios[name]).spread,
            "ratio_bounds": _bounds(ratios[name]),
            "mse": errors[name],
        }
        for name, table in tables.items()
    }
    return {
        "frames": sample.description,
        "held_out": sample.held_out,
        "size": [len(sample.frames), *sample.frames.shape[2:]],
        "dense_seconds": median_of(seconds).value,
        "dense_spread": median_of(seconds).spread,
        "routings": rows,
    }


def _bounds(values: list[float]) -> tuple[float, float] | None:
    """Return the 95 % confidence interval of the median, or the range if there are too few values for one."""
    if len(values) >= MIN_ROUNDS:
        return median_bounds(values)
    return (min(values), max(values)) if len(values) > 1 else None


def _decoder(adapter: ModelAdapter, frames: Tensor) -> Callable[[Tensor], Pixels]:
    """Return the rest of the model after `adapter.routed`, if possible without the forward pass of `adapter.dense`."""
    if isinstance(adapter, UpscalerAdapter):
        return lambda pixels: pixels.clamp(0, 1)
    if not isinstance(adapter, OasisAdapter):
        return adapter.dense(frames).pixels
    model = adapter.loaded.model
    length, _, height, width = frames.shape
    return partial(decode_latents, model, lq=network_input(model, frames), size=(length, height, width))
