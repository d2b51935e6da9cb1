"""Show the calls of fused kernels to torch function modes, however the model imported them.

A model may hold a kernel under any name, so the code of the function itself is replaced for the duration of a block.
"""

from __future__ import annotations

import contextlib
import functools
import inspect
import re
import sys
import threading
from collections.abc import Callable, Iterator, Mapping, Sequence
from importlib.abc import MetaPathFinder
from importlib.machinery import ModuleSpec, PathFinder
from types import CodeType, FrameType, FunctionType, ModuleType
from typing import Any

import torch
from torch._ops import OpOverload, OpOverloadPacket

from ....core.observer.patching import KERNEL_TRAMPOLINE
from ....core.versions import PACKAGE
from ....core.versions.pytorch import set_stance
from . import PACKAGES
from .calls import KernelCall
from .stand_ins import attend_plainly

_GENERATED = r"(?=_\w+_(cuda|rocm|xpu|cpu)_|\w+_[0-9a-f]{7,}\b)\w*(attn|attention|sage_)|.*flash_attn_interface$"
"""The names under which the `kernels` package loads modules, such as _flash_attn3_cuda_1a2b3c4, and vendored copies."""
_MODULES = re.compile(
    rf"_?flash_attn|_?sage_?att|xformers\.ops|mslk\.attention|block_sparse_attn|torch\.nn\.attention|{_GENERATED}"
)
"""Modules that define kernels."""
_KERNELS = re.compile(
    r"flash_attn_(varlen_|unpadded_)?(q?kvpacked_)?func|sageattn(_varlen|_qk_\w+|3_blackwell)?|block_sparse_attn_func"
    r"|memory_efficient_attention(_forward(_requires_grad)?)?|flex_attention|varlen_attn"
)
_OPERATORS = re.compile(r"\w*flash_attn\w*\._flash_attn_(varlen_)?forward\b")
"""FlashAttention's own operators, and the one in which diffusers wraps it."""
_FUSED = re.compile(
    r"(?!.*\.(\w*padding|attn_bias|layers|utils)\b)(flash_attn\.(cute|flash_)|flash_attn_3|flashinfer|sageatt|spas_sage"
    rf"|xformers\.ops\.fmha|mslk\.attention|block_sparse_attn|natten|{_GENERATED})"
)
"""Modules of fused kernels, without their helpers. Their torch calls are seen only if the kernel was not read."""
_EXITS = ("numpy", "data_ptr", "__array__", "__dlpack__")


@functools.cache
def _has_kernels(module: str) -> bool:
    return bool(_MODULES.match(module))


def unread_kernel(function: Callable[..., Any], frame: FrameType) -> tuple[str, bool]:
    """Name the kernel, if any, whose code calls a torch function, and say whether it is of a known package.

    Of other kernels only the moment shows at which they take a tensor's memory out of PyTorch.
    """
    module = frame.f_globals.get("__name__") or ""
    is_known = bool(_FUSED.match(module))
    is_exit = getattr(function, "__name__", "") in _EXITS and not module.startswith((f"{PACKAGE}.", "torch."))
    name = getattr(frame.f_code, "co_qualname", frame.f_code.co_name)  # Python 3.10 has only the short name
    return f"{name} of {module}" if is_known or is_exit else "", is_known


def operator_call(function: Any, args: Sequence[Any], kwargs: Mapping[str, Any] | None) -> KernelCall | None:
    """Return the call of a torch function as that of a kernel, if the function is an operator of FlashAttention."""
    if not isinstance(function, (OpOverload, OpOverloadPacket)) or not _OPERATORS.match(str(function)):
        return None
    operator: Any = getattr(function, "default", function)
    parameters, kwargs = operator._schema.arguments, kwargs or {}
    arguments = {**{parameter.name: value for parameter, value in zip(parameters, args)}, **kwargs}
    defaults = {parameter.name: parameter.default_value for parameter in parameters}
    name = str(function).removesuffix(".default").replace(".", "::")
    return KernelCall(name, arguments, lambda _: function(*args, **kwargs), defaults) if "q" in defaults else None


class _Patches(MetaPathFinder):
    """The kernels that are patched, shared by all threads. As a finder, it patches those that a model imports late."""

    def __init__(self) -> None:
        self.lock = threading.RLock()
        self.users = 0
        self.uses_plain_torch = False
        self.codes: dict[FunctionType, CodeType] = {}

    @contextlib.contextmanager
    def installed(self) -> Iterator[None]:
        """Pass every call of a known kernel through `calls.fused_attention` for a block."""
        with self.lock:
            for name in filter(_has_kernels, list(sys.modules)):
                self._patch(sys.modules.get(name))
            self.users += 1
            if self.users == 1:
                sys.meta_path.insert(0, self)
        try:
            yield
        finally:
            with self.lock:
                self.users -= 1
                if not self.users:
                    self._restore()

    def find_spec(self, name: str, path: Sequence[str] | None, target: ModuleType | None = None) -> ModuleSpec | None:
        """Find a module of kernels as Python would, and patch it once it has run."""
        spec: Any = PathFinder.find_spec(name, path) if _has_kernels(name) else None
        if spec is None or not str(spec.origin).endswith(".py"):
            return None

        def execute(module: ModuleType) -> None:
            del spec.loader.exec_module
            spec.loader.exec_module(module)
            with self.lock:
                self._patch(module if self.users else None)

        spec.loader.exec_module = execute
        return spec

    def _patch(self, module: ModuleType | None) -> None:
        for name, value in list(getattr(module, "__dict__", {}).items()):
            function = inspect.unwrap(value) if isinstance(value, FunctionType) and _KERNELS.fullmatch(name) else None
            is_new = isinstance(function, FunctionType) and function not in self.codes
            if function is not None and is_new and _has_kernels(function.__module__):
                code, vars(function)["__signature__"] = function.__code__, inspect.signature(function)
                original = FunctionType(code, function.__globals__, name, function.__defaults__, function.__closure__)
                original.__kwdefaults__ = function.__kwdefaults__
                target = functools.partial(_intercept, original, inspect.signature(function))
                self.codes[function], function.__code__ = code, _code_that_calls(target, len(code.co_freevars))

    def _restore(self) -> None:
        sys.meta_path.remove(self)
        while self.codes:
            function, code = self.codes.popitem()
            function.__code__ = code
            del vars(function)["__signature__"]


_PATCHES = _Patches()
intercepting_kernels = _PATCHES.installed


@contextlib.contextmanager
def kernels_in_plain_torch() -> Iterator[None]:
    """Compute the kernels of installed packages as their stand-ins do, because they do not run on a CPU."""
    with intercepting_kernels():
        _PATCHES.uses_plain_torch = True
        try:
            yield
        finally:
            _PATCHES.uses_plain_torch = False


def _code_that_calls(target: Callable[..., Any], cells: int) -> CodeType:
    """Return code that passes its arguments to `target`, for a function with that many closure cells."""
    code = _template(cells)
    return code.replace(co_consts=tuple(target if value == "target" else value for value in code.co_consts))


@functools.cache
def _template(cells: int) -> CodeType:
    names = ", ".join(f"cell{index}" for index in range(cells))
    source = f"lambda {names}: lambda *args, **kwargs: 'target'.__call__(args, kwargs, lambda: [{names}])"
    outer = eval(compile(source, KERNEL_TRAMPOLINE, "eval"))
    return outer(*range(cells)).__code__


def _intercept(kernel: FunctionType, signature: inspect.Signature, args: Any, kwargs: Any, _: object) -> Any:
    arguments = signature.bind(*args, **kwargs).arguments
    defaults = {name: item.default for name, item in signature.parameters.items() if item.default is not item.empty}
    compiler = _compiler_of(sys._getframe(2))

    def run(_: KernelCall) -> Any:
        is_counted = torch._C._len_torch_dispatch_stack()  # nothing compiles under a FLOP counter
        if compiler is None or is_counted or set_stance is None:
            return kernel(*args, **kwargs)
        with set_stance("default"):  # eager FlexAttention rounds differently, and stores all scores
            return compiler(kernel)(*args, **kwargs)

    package = re.sub(r"\.(?!cute\b).*", "", kernel.__module__)
    if _PATCHES.uses_plain_torch and package.partition(".")[0] in PACKAGES:
        return KernelCall(f"{package}.{kernel.__name__} (stand-in)", arguments, attend_plainly, defaults).dispatch()
    arguments["is_compiled"] = compiler is not None
    return KernelCall(f"{package}.{kernel.__name__}", arguments, run, defaults, kernel.__code__).dispatch()


def _compiler_of(caller: FrameType) -> Any:
    """Return the `torch.compile` decorator with its settings, if the caller is the wrapper that it made."""
    if caller.f_globals.get("__name__") != "torch._dynamo.eval_frame":
        return None
    decorator = caller.f_locals.get("self")
    return decorator if type(decorator).__name__ == "OptimizeContext" else None
