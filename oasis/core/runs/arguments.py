"""Check the arguments of the Python API as the command line checks its options. A name means the same everywhere."""

import operator
import os
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from typing import Any

from oasis.errors import UserError


def _integer(minimum: int) -> tuple[Callable[[Any], bool], str]:
    return lambda n: not isinstance(n, bool) and operator.index(n) >= minimum, f"an integer of at least {minimum}"


def _is_device(value: Any) -> bool:
    import torch

    return (kind := torch.device(value or "cpu").type) in ("cpu", "meta") or getattr(torch, kind).is_available()


def _is_names(value: Any) -> bool:
    return isinstance(value, Iterable) and (iter(value) is value or all(isinstance(name, str) for name in value))


_KINDS: dict[str, tuple[Callable[[Any], bool], str]] = {
    "workers seeds rounds passes limit clips max_clips frames scale sample keep_versions": _integer(1),
    "finetune seed window_target": _integer(0),
    "max_drop max_lpips max_distance min_psnr max_flicker budget": (
        lambda x: x is not True and float(x) == x,
        "a number",
    ),
    "size crop": (lambda pair: len(pair) == 2 and all(map(_integer(1)[0], pair)), "two integers, height and width"),
    "cache fetch key_frames lossless opencv overwrite strict timing stateful align_corners redirect_cuda": (
        lambda switch: switch in (True, False),
        "True or False",
    ),
    "delete_outputs": (lambda switch: switch in (True, False), "True or False"),
    "align method modules pattern layout channels name weights_key": (lambda text: isinstance(text, str), "a string"),
    "axes figure names sets": (_is_names, "a string or a list of strings"),
    "data dataset out references reported source weights": (lambda path: os.fspath(path) is not None, "a path"),
    "baselines": (lambda clips: isinstance(clips, Mapping), "a dictionary by name"),
    "margin": (lambda margin: isinstance(margin, str | Mapping), "a dictionary such as {'psnr': 0.1}"),
    "device": (_is_device, "a device of this machine, as in --device cpu"),
    "engine": (lambda word: word in ("local", "ray"), "one of local, ray"),
    "mean": (lambda word: word in ("clips", "frames"), "one of clips, frames"),
    "per": (lambda word: word in ("method", "clip", "frame"), "one of method, clip, frame"),
}
_NEVER_NONE = (
    "workers seeds rounds finetune max_drop max_lpips max_distance max_flicker budget axes source mean per "
    "keep_versions"
)


def check_arguments(arguments: Mapping[str, Any], *, as_options: bool = False) -> None:
    """Raise UserError for the first argument whose value its name does not allow. Other names are not checked.

    With `as_options`, the message spells the name as the command line does, such as --keep-versions.
    """
    for names, (is_valid, expected) in _KINDS.items():
        for name in filter(arguments.__contains__, names.split()):
            value = arguments[name]
            with suppress(AttributeError, RuntimeError, TypeError, ValueError):
                if name not in _NEVER_NONE.split() if value is None else is_valid(value):
                    continue
            shown = f"--{name.replace('_', '-')}" if as_options else name
            raise UserError(f"{shown} is {value!r:.80}; it must be {expected}")
