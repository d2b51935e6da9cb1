"""OASIS: a benchmarking and analysis suite for redundancy in video super-resolution (VSR).

Profile a model, look at its attention heads, route them to cheaper patterns, and benchmark the result:

    profile_model    1. profile: parameters, FLOPs, latency and memory, by part (`oasis flops`)
    heads            2. look: record the heads of any PyTorch model with `heads.watch`, and explore them in a page
    head_importance     rank those heads by gradients, without labels
    adapters         3. route: `adapters.route` restricts each head to its pattern
    bench            4. benchmark: compare methods on test sets (`oasis bench`); a `ScriptSpec` names a script

For an unedited script, put `oasis flops --` or `oasis profile --` before its command. The other functions are:

    forecast         estimate the time and memory of any module on a GPU, without one (`oasis flops --gpu`)
    analyze          prune and quantise any network, and get a faster one (`oasis redundancy`)
    evaluate         score outputs against their ground truth: paths, arrays or tensors (`oasis score`)
    verify           test whether a faster variant is still as good (`oasis verify`)
    load_model       load any network behind one calling convention; a `ModelSpec` describes one
    upscale_video    upscale a video file (`oasis upscale`)

>>> import numpy as np, oasis
>>> gt = np.random.default_rng(0).integers(0, 250, (4, 64, 64, 3), dtype=np.uint8)
>>> print(oasis.evaluate(gt + 2, gt, metrics=["psnr"])[["measure", "mean", "unit"]].round(2))
  measure   mean unit
0  psnr@y  43.43   dB
"""

# Names are imported when they are asked for, because torch takes seconds. Type checkers find them in __init__.pyi.
from __future__ import annotations

from importlib import import_module
from importlib.util import find_spec
from typing import Any

__version__ = "0.8.1.dev0"
_MODULES_OF_FUNCTIONS = {
    "ModelSpec": "oasis.networks.spec",
    "ScriptSpec": "oasis.benchmark.methods.script_spec",
    "analyze": "oasis.redundancy.api",
    "bench": "oasis.benchmark.api",
    "evaluate": "oasis.score.evaluation",
    "forecast": "oasis.profiling.gpu.api",
    "head_importance": "oasis.heads.importance",
    "load_model": "oasis.networks.loader",
    "profile_model": "oasis.profiling.api",
    "upscale_video": "oasis.upscaling.api",
    "verify": "oasis.verification",
}
_OTHER_NAMES = {"load_model": "load"}
__all__ = sorted([*_MODULES_OF_FUNCTIONS, "heads"])


def __dir__() -> list[str]:
    return [*__all__, "__version__"]


def __getattr__(name: str) -> Any:
    """Return a function of `__all__`, or a subpackage such as `oasis.heads`, which is imported now."""
    if name not in __all__:
        if name.startswith("_") or not name.isidentifier() or not find_spec(f"{__name__}.{name}"):
            raise AttributeError(f"module 'oasis' has no attribute {name!r}")
        return import_module(f"{__name__}.{name}")
    module = _MODULES_OF_FUNCTIONS.get(name)
    try:
        return (
            getattr(import_module(module), _OTHER_NAMES.get(name, name)) if module else import_module(f"oasis.{name}")
        )
    except ModuleNotFoundError as error:  # the light package, in which help(oasis) must work, too
        reason = f"oasis.{name}: {import_module('oasis.cli.packages').describe_missing(error)}"
        if module is None:
            raise AttributeError(reason) from error
        return _missing_function(reason, error.name)


def _missing_function(reason: str, package: str | None) -> Any:
    def missing(*arguments: Any, **options: Any) -> None:
        raise ModuleNotFoundError(reason, name=package)

    missing.__doc__ = reason
    return missing
