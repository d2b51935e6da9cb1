"""Libraries that open files in native code, where Python's audit hooks see nothing."""

from __future__ import annotations

import functools
from collections.abc import Callable
from types import ModuleType
from typing import Any

from .imports import after_import

READERS = {
    "cv2": (
        "imread",
        "VideoCapture",
        "dnn.readNet",
        "dnn.readNetFromCaffe",
        "dnn.readNetFromONNX",
        "dnn.readNetFromTensorflow",
    ),
    "h5py": ("File.__init__",),
    "ncnn": ("Net.load_model", "Net.load_param"),
    "onnxruntime": ("InferenceSession.__init__",),
    "openvino": ("Core.compile_model", "Core.read_model"),
    "safetensors": ("safe_open",),
    "safetensors.numpy": ("safe_open",),  # these two may have imported the function already
    "safetensors.torch": ("safe_open",),
    "torch": ("jit.load", "from_file"),
}
WRITERS = {"cv2": ("imwrite", "VideoWriter"), "safetensors": ("serialize_file",), "torch": ("save", "jit.save")}


def watch(names_by_module: dict[str, tuple[str, ...]], notify: Callable[[list[Any]], None]) -> None:
    """Pass the arguments of every call of these functions and classes to `notify`, before the call."""
    for module, names in names_by_module.items():
        for name in names:
            after_import(module, functools.partial(_wrap, name=name, notify=notify))


def _wrap(module: ModuleType, name: str, notify: Callable[[list[Any]], None]) -> None:
    *parents, attribute = name.split(".")
    try:
        owner = functools.reduce(getattr, parents, module)
        original = getattr(owner, attribute)
    except AttributeError:  # in another version, or in a script's own module of that name
        return

    def call(*args: Any, **kwargs: Any) -> Any:
        notify([*args, *kwargs.values()])
        return original(*args, **kwargs)

    wrapper: Any = _class_like(original, call) if isinstance(original, type) else functools.wraps(original)(call)
    wrapper.__module__, wrapper.__qualname__ = module.__name__, name  # where pickle looks for it
    setattr(owner, attribute, wrapper)


def _class_like(original: type, construct: Callable[..., Any]) -> type:
    """Return a stand-in for a native class, which cannot be changed, and often not subclassed either."""

    class StandIn(type):
        def __new__(cls, name: str, bases: tuple[type, ...], namespace: dict[str, Any]) -> Any:
            if not bases:
                return super().__new__(cls, name, bases, namespace)
            return type(name, tuple(original if isinstance(base, cls) else base for base in bases), namespace)

        def __call__(cls, *args: Any, **kwargs: Any) -> Any:
            return construct(*args, **kwargs)

        def __instancecheck__(cls, instance: Any) -> bool:
            return isinstance(instance, original)

        def __getattr__(cls, name: str) -> Any:
            return getattr(original, name)

    return StandIn(original.__name__, (), {})
