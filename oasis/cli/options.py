"""Options that several subcommands share."""

import argparse
import contextlib
from collections.abc import Callable, Collection
from dataclasses import fields, replace
from pathlib import Path
from typing import TYPE_CHECKING, Any, TypeVar

from oasis.cli.values import parse_sizes
from oasis.core.files import check_overwrite
from oasis.core.progress import logger
from oasis.core.runs.user_code import split_reference
from oasis.errors import UserError
from oasis.model.configs import BACKENDS
from oasis.score.devices import choose_device

if TYPE_CHECKING:
    from oasis.data.clips import ClipSelection
    from oasis.networks.pipelines.loading import DiffusersOptions

T = TypeVar("T")

NETWORK_BACKENDS = (*BACKENDS, "ordered")
"""Attention backends of a network. "ordered" stores tokens window by window, so it does not apply to single calls."""
DATA_HELP = "builtin, builtin-train, builtin-test, a video, a folder of frames, or a folder of such clips"
PATTERNS_HELP = """comma-separated local attention patterns to try: frame (the query's own frame), window-8x8 (the
    same 8x8 tokens in every frame), window-3x5x5 (fixed cells of 3 frames by 5x5 tokens), sliding-r1x2x2 (the same
    size, centred on the query) (default: frame,window-8x8; frame,sliding-r1x2x2 for the full-size model;
    window-4x4,window-1x1 for image super-resolution networks)"""
BACKEND_HELP = "attention implementation; `oasis doctor` tests each one; varlen and triton need CUDA and a 16-bit dtype"
DEVICE_OPTION = "--device cpu|cuda  device to run on (default: cuda if available)"
ENGINE_OPTION = "--engine local|ray=local  run on this machine or on a Ray cluster"
CLIP_OPTIONS = """
    --frames N=9       use at most N frames of each clip
    --crop HxW         height and width of the centre crop given to the model (default: 32x48; 128x192 for diffusers)
"""
"""Options that `clip_selection` reads, together with --clips."""
DIFFUSERS_OPTIONS = """
    [only with --model diffusers:PATH]
    --timestep NUMBER     diffusion timestep passed to the transformer (default: 500; 399 for DOVE)
    --clean               add no noise to the latents, as for one-step upscalers (default for DOVE)
    --noised              add noise to the latents (default, except for DOVE)
    --enlarge yes|no      read low-quality clips and enlarge them fourfold before the crop, as upscalers do
                          (default: yes for DOVE, otherwise no)
    --prompt-embeds FILE  prompt embeddings as a .safetensors file (default: DOVE's file, else the empty prompt, or
                          zeros if there is no text encoder)
    --dtype DTYPE         precision of the transformer: float32 (default), bfloat16 or float16
    --variant NAME        which weights to load if the folder has several, such as fp16
"""
"""Options that `diffusers_options` reads."""


def dataclass_from_arguments(kind: type[T], args: argparse.Namespace, **more_values: Any) -> T:
    """Return a dataclass filled from the arguments that are named like its fields, and from `more_values`."""
    values = {field.name: getattr(args, field.name) for field in fields(kind) if hasattr(args, field.name)}  # type: ignore[arg-type]
    if "device" in values:
        values["device"] = choose_device(args.device)
    return kind(**values | more_values)


def reject_other_options(args: argparse.Namespace, allowed: Collection[str], subject: str) -> None:
    """Raise UserError if an option was typed, in full or abbreviated, that has no effect on a subject."""
    for option in args.typed_options:
        if not any(name.startswith(option) for name in allowed):
            raise UserError(f"{option} does not apply to {subject}")


def given_diffusers_options(args: argparse.Namespace) -> dict[str, Any]:
    """Return the options of `DIFFUSERS_OPTIONS` that were given, as fields of `DiffusersOptions`."""
    if args.clean and args.noised:
        raise UserError("--clean and --noised contradict each other; pass one of them")
    values = {name: getattr(args, name) for name in ("timestep", "prompt_embeds", "dtype", "variant")}
    values["clean"] = args.clean if args.clean or args.noised else None
    values["enlarge"] = None if args.enlarge is None else args.enlarge == "yes"
    return {name: value for name, value in values.items() if value is not None}


def diffusers_options(args: argparse.Namespace) -> "DiffusersOptions | None":
    """Return the options of `DIFFUSERS_OPTIONS`, or None if none was given. DOVE has its own defaults, and says so."""
    from oasis.heads.models import PREFIX
    from oasis.networks.pipelines.loading import DiffusersOptions
    from oasis.networks.published import dove

    given = given_diffusers_options(args)
    published = dove.published_options(Path(args.model.removeprefix(PREFIX)))
    if published is None:
        return DiffusersOptions(**given) if given else None
    options = replace(published, **given)
    is_published = replace(options, dtype=published.dtype, variant=None) == published
    manner = "as DOVE runs" if is_published else "NOT as DOVE runs, because of your options"
    latents = "clean" if options.clean else "noised"
    prompt = options.prompt_embeds or f"not from a file, as there is no ../{dove.PROMPT}"
    pixels = "clips enlarged fourfold" if options.enlarge else "clips not enlarged"
    settings = f"{pixels}, {latents} latents, timestep {options.timestep:g}, prompt {prompt}"
    logger.info(f"DOVE is measured {manner}: {settings}")
    return options


def multiplies_in_bfloat16(args: argparse.Namespace) -> bool | None:
    """Return whether --dtype selects bfloat16 training, or None if it was not given. Rejects float16."""
    if args.dtype == "float16":
        raise UserError("--dtype is float16, which training does not support; use float32 or bfloat16")
    return None if args.dtype is None else bool(args.dtype == "bfloat16")


def crop_size(args: argparse.Namespace, default: str, diffusers_default: str) -> tuple[int, int]:
    """Return --crop as (height, width), or else `default`, or `diffusers_default` for a diffusers model."""
    is_diffusers = args.model.startswith("diffusers:")
    return parse_sizes("--crop", args.crop or (diffusers_default if is_diffusers else default), 2)


def clip_selection(args: argparse.Namespace, gt: str | None = None) -> "ClipSelection":
    """Return the part of the clips that --clips, --frames and --crop select; `gt` is their ground truth."""
    from oasis.data.clips import ClipSelection  # imports PyAV and torch

    frames = args.frames or ClipSelection.frames
    return ClipSelection(frames=frames, crop=crop_size(args, "32x48", "128x192"), clips=args.clips, truth=gt)


def model_name(model: str) -> str:
    """Return a short name of a --model argument, for the names of folders."""
    parts = split_reference(model)
    return parts[1].partition("(")[0] if parts else Path(model).name


def check_result_file(path: Path, read: Callable[[Path], object]) -> Path:
    """Return `path`, or raise UserError if it exists and `read` rejects it, which means that it is not our output."""

    def is_readable(existing_path: Path) -> bool:
        with contextlib.suppress(OSError, ValueError):
            read(existing_path)
            return True
        return False

    check_overwrite([path], may_replace=is_readable)
    return path
