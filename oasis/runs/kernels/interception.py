"""Show the calls of fused kernels to torch function modes, however the model imported them.

A model may hold a kernel under any name, so the code of the function itself is replaced for the duration of a block.
"""

import contextlib
import functools
import inspect
import re
import sys
import threading
from collections.abc import Callable, Iterator, Sequence
from importlib.abc import MetaPathFinder
from importlib.machinery import ModuleSpec, PathFinder
from types import CodeType, FrameType, FunctionType, ModuleType
from typing import Any

import torch

from oasis.runs.kernels.calls import KernelCall

MODULES = (
    *("flash_attn", "sageattention", "sageattn", "xformers.ops", "mslk.attention", "block_sparse_attn"),
    "torch.nn.attention",
)
"""Prefixes of the modules that define kernels."""
_KERNELS = re.compile(
    r"flash_attn_(varlen_)?(q?kvpacked_)?func|sageattn(_varlen|_qk_\w+|3_blackwell)?|block_sparse_attn_func"
    r"|memory_efficient_attention(_forward)?|flex_attention|varlen_attn"
)


class _Patches(MetaPathFinder):
    """The kernels that are patched, shared by all threads. As a finder, it patches those that a model imports late."""

    def __init__(self) -> None:
        self.lock = threading.RLock()
        self.users = 0
        self.codes: dict[FunctionType, CodeType] = {}

    @contextlib.contextmanager
    def installed(self) -> Iterator[None]:
        """Pass every call of a known kernel through `calls.fused_attention` for a block."""
        with self.lock:
            for name in [name for name in list(sys.modules) if name.startswith(MODULES)]:
                self._patch(sys.modules[name])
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
        spec: Any = PathFinder.find_spec(name, path) if name.startswith(MODULES) else None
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
            if function is not None and is_new and function.__module__.startswith(MODULES):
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


intercepting_kernels = _Patches().installed


def _code_that_calls(target: Callable[..., Any], cells: int) -> CodeType:
    """Return code that passes its arguments to `target`, for a function with that many closure cells."""
    code = _template(cells)
    return code.replace(co_consts=tuple(target if value == "target" else value for value in code.co_consts))


@functools.cache
def _template(cells: int) -> CodeType:
    names = ", ".join(f"cell{index}" for index in range(cells))
    outer = eval(f"lambda {names}: lambda *args, **kwargs: 'target'.__call__(args, kwargs, lambda: [{names}])")
    return outer(*range(cells)).__code__


def _intercept(kernel: FunctionType, signature: inspect.Signature, args: Any, kwargs: Any, _: object) -> Any:
    bound = signature.bind(*args, **kwargs)
    bound.apply_defaults()
    compiler = _compiler_of(sys._getframe(2))

    def run(_: KernelCall) -> Any:
        if compiler is None or torch._C._len_torch_dispatch_stack():  # nothing compiles under a FLOP counter
            return kernel(*args, **kwargs)
        with torch.compiler.set_stance("default"):  # eager FlexAttention rounds differently, and stores all scores
            return compiler(kernel)(*args, **kwargs)

    name = f"{kernel.__module__.partition('.')[0]}.{kernel.__name__}"
    return KernelCall(name, {**bound.arguments, "is_compiled": compiler is not None}, run).dispatch()


def _compiler_of(caller: FrameType) -> Any:
    """Return the `torch.compile` decorator with its settings, if the caller is the wrapper that it made."""
    if caller.f_globals.get("__name__") != "torch._dynamo.eval_frame":
        return None
    decorator = caller.f_locals.get("self")
    return decorator if type(decorator).__name__ == "OptimizeContext" else None
