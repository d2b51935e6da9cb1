"""Provide what research code uses and newer releases of torch, torchvision, timm, NumPy and Python have removed.

Names that exist are never replaced. They stay once user code was loaded, because its layers are also called directly.
"""

import functools
import importlib.util
import math
import os
import pickle
import pkgutil
import sys
from collections.abc import Callable
from contextlib import AbstractContextManager
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from pathlib import Path
from types import ModuleType
from typing import Any

import torch
from torch import Tensor

from oasis.core.files import pth
from oasis.core.observer.patching import patched


def _fft(input: Tensor, signal_ndim: int, normalized: bool = False, name: str = "fftn", sizes: Any = None) -> Tensor:
    """Transform as torch 1.7 did, which held complex numbers in a last axis of length 2."""
    signal = input if name == "rfftn" else torch.complex(input[..., 0], input[..., 1])
    result = getattr(torch.fft, name)(signal, sizes, [*range(-signal_ndim, 0)], "ortho" if normalized else None)
    return torch.view_as_real(result) if result.is_complex() else result


def _rfft(input: Tensor, signal_ndim: int, normalized: bool = False, onesided: bool = True) -> Tensor:
    signal = input if onesided else torch.stack([input, torch.zeros_like(input)], -1)
    return _fft(signal, signal_ndim, normalized, "rfftn" if onesided else "fftn")


def _irfft(
    input: Tensor, signal_ndim: int, normalized: bool = False, onesided: bool = True, signal_sizes: Any = ()
) -> Tensor:
    sizes = tuple(signal_sizes or ()) if onesided else input.shape[-1 - signal_ndim : -1]
    return _fft(input, signal_ndim, normalized, "irfftn", sizes or None)


def _aliases(module: str, text: str) -> dict[str, str]:
    """Expand "old=new same" to references into a module."""
    return {word.partition("=")[0]: f"{module}:{word.rpartition('=')[2]}" for word in text.split()}


_UNCOMPILED = ("script", "script_method", "trace", "trace_module", "interface", "freeze", "optimize_for_inference")
_REMOVED: dict[str, dict[str, Any]] = {  # by module; text refers to the successor
    "torch": {"rfft": _rfft, "irfft": _irfft, "ifft": functools.partial(_fft, name="ifftn")},
    "torch.jit": dict.fromkeys(_UNCOMPILED, lambda code, *_, **__: code)
    | _aliases("torch.jit", "fork=_fork wait=_wait set_fusion_strategy=_set_fusion_strategy")
    | _aliases("torch.jit._serialization", "load save"),
    "torch._six": {"string_classes": (str, bytes), "int_classes": int, "inf": math.inf, "nan": math.nan}
    | {"container_abcs": "collections:abc", "PY2": False, "PY3": True, "PY37": True},
    "torchvision.models.utils": _aliases("torch.hub", "load_state_dict_from_url"),
    "torchvision.transforms": _aliases("torchvision.transforms", "Scale=Resize RandomSizedCrop=RandomResizedCrop"),
    "numpy": _aliases("builtins", "int float complex object str")
    | _aliases("numpy", "bool8=bool_ float_=float64 Inf=inf NaN=nan product=prod alltrue=all round_=round")
    | {"math": math, "asscalar": lambda array: array.item()},
    "numpy.lib": _aliases("numpy", "pad"),
    "scipy": _aliases("numpy", "finfo"),
    "scipy.signal": _aliases("scipy.signal.windows", "gaussian"),
    "skimage.measure": _aliases("skimage.metrics", "compare_psnr=peak_signal_noise_ratio")
    | _aliases("skimage.metrics", "compare_ssim=structural_similarity"),
    "collections": _aliases("collections.abc", "Callable Iterable Mapping MutableMapping Sequence"),
}
_MOVED = {"timm.models.layers.": "timm.layers.", "transforms.functional_": "transforms._functional_"}
"""Parts of the names of modules, before and after."""


def _extend(module: ModuleType) -> None:
    names, previous = _REMOVED[module.__name__], vars(module).get("__getattr__")

    def find(name: str) -> Any:
        if name in names:
            return pkgutil.resolve_name(value) if isinstance(value := names[name], str) else value
        if previous is None:
            raise AttributeError(f"module {module.__name__!r} has no attribute {name!r}", name=name, obj=module)
        return previous(name)

    vars(module)["__getattr__"] = find


class _Importer(SourceFileLoader):
    """Extends the modules of `_REMOVED` when they are imported, and makes those that no longer exist."""

    @classmethod
    def find_spec(cls, name: str, path: Any = None, target: Any = None) -> ModuleSpec | None:
        moved = next((name.replace(old, new) for old, new in _MOVED.items() if old in name), "")
        if name not in _REMOVED and not (moved and name.startswith(("timm.", "torchvision."))):
            return None
        if spec := PathFinder.find_spec(name, path):
            spec.loader = spec.loader if moved else cls(name, str(spec.origin))
            return spec
        exists = importlib.util.find_spec(moved) if moved else "." in name
        return ModuleSpec(name, cls(name, ""), loader_state=moved) if exists else None

    def exec_module(self, module: Any) -> None:
        if self.path:
            super().exec_module(module)
        if moved := module.__spec__.loader_state:
            sys.modules[self.name] = importlib.import_module(moved)
        else:
            _extend(module)


@functools.cache
def _install() -> None:
    sys.meta_path.insert(0, _Importer)
    for name in _REMOVED.keys() & sys.modules.keys():
        _extend(sys.modules[name])
    torch.fft.__class__ = type("module", (ModuleType,), {"__call__": staticmethod(_fft)})  # a function until 1.7


def _load(load: Callable[..., Any], f: Any, *arguments: Any, **options: Any) -> Any:
    """Also read the format of torch before 1.6, in which the weights of flow networks are published."""
    try:
        return load(f, *arguments, **options)
    except pickle.UnpicklingError:
        if not isinstance(f, str | os.PathLike):
            raise
    with patched(torch, {"load": load}):
        return pth.read_pth(Path(f))


def provided() -> AbstractContextManager[Any]:
    """Return the context in which user code runs."""
    _install()
    return patched(torch, {"load": functools.partial(_load, torch.load)})


def without_script_modules() -> AbstractContextManager[Any]:
    """Return a context in which subclasses of ``ScriptModule`` become plain modules, which accept hooks and pruning."""
    plain = type("ScriptModule", (torch.nn.Module,), {})
    return patched(torch.jit, {"ScriptModule": plain, "script_method": lambda method: method})
