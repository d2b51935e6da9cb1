"""The functions of torch that an older version lacks, or has under another name. It can be imported on torch 1.12."""

from __future__ import annotations

import contextlib
import functools
import inspect
import itertools
import math
import sys
import threading
import weakref
from collections.abc import Callable, Iterator, Mapping, Sequence
from importlib import import_module
from typing import Any

import torch
import torch.nn.functional as F
from torch import Tensor, nn

from . import OPERATORS, release_of

RELEASE = release_of(str(torch.__version__))
SEES_OPERATORS = OPERATORS.is_met(str(torch.__version__))
"""Whether this environment meets the floor `OPERATORS`. Otherwise only the calls of modules are observed."""
HAS_LSE_KERNELS = RELEASE >= (2, 3)
"""Whether the fused attention kernels take a scale and a mask, and return log-sum-exps."""
HAS_CUSTOM_OPERATORS = RELEASE >= (2, 4)
HAS_HALF_ON_CPU = RELEASE >= (2, 4)
"""Whether the common operators and autocast take float16 on a CPU."""
HAS_FAST_PATH_SWITCH = RELEASE >= (2, 3)
"""Whether `torch.backends.mha` exists. Before that, any function mode turns the fast path of attention layers off."""
EMULATES_BFLOAT16 = hasattr(torch.cuda, "_check_bf16_tensor_supported")
"""Whether `torch.cuda.is_bf16_supported()` is true on a GPU that only emulates that dtype."""
swap_contents: Any = getattr(torch._C, "_swap_tensor_impl", None)
"""Exchanges all but the identity of two tensors, whatever their devices. It is None before torch 2.2."""
ALWAYS_CALL: Mapping[str, bool] = {"always_call": True} if RELEASE >= (2, 1) else {}
"""The option that calls a forward hook even after an error."""


def converts_to_numpy() -> bool:
    """Return whether `Tensor.numpy` works. It does not without NumPy, or with NumPy 2 before torch 2.3."""
    numpy = sys.modules.get("numpy")  # torch imports NumPy if it is installed
    return numpy is not None and (RELEASE >= (2, 3) or release_of(numpy.__version__) < (2, 0))


# The compiler


def _is_never_compiling() -> bool:
    return False


_compiler: Any = getattr(torch, "compiler", None)
# The compiler recognises these functions by their identity, so they must not be wrapped.
is_compiling: Any = getattr(_compiler, "is_compiling", getattr(torch._utils, "is_compiling", _is_never_compiling))
is_dynamo_compiling: Any = getattr(_compiler, "is_dynamo_compiling", is_compiling)
is_exporting: Any = getattr(_compiler, "is_exporting", is_compiling)
set_stance: Any = getattr(_compiler, "set_stance", None)
"""Switches the compiler off and on. It is None before torch 2.6."""


def disable_compiler(function: Callable[..., Any], reason: str) -> Callable[..., Any]:
    """Return a function that the compiler leaves alone. The compiler must have been imported."""
    disable = (_compiler or sys.modules["torch._dynamo"]).disable
    takes_reason = "reason" in inspect.signature(disable).parameters
    return disable(function, reason=reason) if takes_reason else disable(function)


def is_fake(tensor: Tensor) -> bool:
    """Return whether a tensor is one of the compiler's, which have no values."""
    return RELEASE >= (2, 1) and import_module("torch._subclasses.fake_tensor").is_fake(tensor)


def outside_cuda_graphs() -> dict[str, Any]:
    """Return the options that keep a custom operator out of the compiler's CUDA graphs. They exist from torch 2.8."""
    return {"tags": (torch.Tag.cudagraph_unsafe,)} if RELEASE >= (2, 8) else {}


def flop_formulas() -> Mapping[Any, Callable[..., int]]:
    """Return the formulas of torch's FLOP counter by operator, if it has a registry."""
    return import_module("torch.utils.flop_counter").flop_registry if RELEASE >= (2, 4) else {}


# Modules and modes

WeakIdKeyDictionary: Any = weakref.WeakKeyDictionary  # it holds only modules on torch 1, and those compare by identity
if RELEASE >= (2, 0):
    WeakIdKeyDictionary = import_module("torch.utils.weak").WeakIdKeyDictionary


def on_submodule(hook: Callable[[nn.Module, str, Any], None]) -> None:
    """Call a function whenever a module gets a submodule. On torch 1, it is also called for other attributes."""
    if RELEASE >= (2, 0):
        nn.modules.module.register_module_module_registration_hook(hook)
        return

    def observed(method: Callable[..., None]) -> Callable[..., None]:
        @functools.wraps(method)
        def call(self: nn.Module, name: str, module: Any) -> None:
            method(self, name, module)
            hook(self, name, module)

        return call

    for name in ("add_module", "__setattr__"):
        setattr(nn.Module, name, observed(getattr(nn.Module, name)))


def module_call() -> Callable[..., Any]:
    """Return `nn.Module.__call__` for wrapping. As from torch 2.1 on, it uses the `_call_impl` of an instance."""
    call = nn.Module.__call__
    return _call_of_instance if call is nn.Module._call_impl else call


def hook_for_instances() -> dict[str, Any]:
    """Return what `nn.Module` needs while the `_call_impl` of some instances is hooked. From torch 2.1 on, nothing."""
    return {"__call__": _call_of_instance} if module_call() is _call_of_instance else {}


def _call_of_instance(module: nn.Module, /, *args: Any, **kwargs: Any) -> Any:
    if "_call_impl" in vars(module):
        return module._call_impl(*args, **kwargs)
    return nn.Module._call_impl(module, *args, **kwargs)  # the class of a scripted module refuses this method


def function_mode(kind: Any, *arguments: Any) -> contextlib.AbstractContextManager[Any]:
    """Return a block in which a new `TorchFunctionMode` of a class is active."""
    return kind.push(*arguments) if RELEASE < (1, 13) else kind(*arguments)


def dispatch_modes() -> list[Any]:
    """Return this thread's dispatch modes, the outermost first."""
    if RELEASE < (2, 0):
        return []
    return [torch._C._get_dispatch_stack_at(index) for index in range(torch._C._len_torch_dispatch_stack())]


@functools.lru_cache(maxsize=None)
def is_composite(func: Any) -> bool:
    """Return whether an operator is defined by other operators."""
    return (
        isinstance(func, torch._ops.OpOverload)
        and torch._C._dispatch_has_kernel(func.name())
        and torch._C._dispatch_has_kernel_for_dispatch_key(func.name(), "CompositeImplicitAutograd")
    )


def nanoseconds_of(event: Any) -> tuple[int, int]:
    """Return the start and the end of an event of the profiler."""
    if hasattr(event, "start_ns"):
        return event.start_ns(), event.start_ns() + event.duration_ns()
    return 1000 * event.start_us(), 1000 * (event.start_us() + event.duration_us())


def is_autocast_enabled(device: str) -> bool:
    """Return whether autocast is on for "cpu" or "cuda"."""
    if RELEASE >= (2, 4):
        return torch.is_autocast_enabled(device)
    return torch.is_autocast_cpu_enabled() if device == "cpu" else torch.is_autocast_enabled()


def autocast_dtype() -> torch.dtype | None:
    """Return the lower precision of CUDA's autocast, or None if that is off."""
    if not is_autocast_enabled("cuda"):
        return None
    return torch.get_autocast_dtype("cuda") if RELEASE >= (2, 4) else torch.get_autocast_gpu_dtype()


def allows_tf32(is_convolution: bool) -> bool:
    """Return whether convolutions, or matrix products, use TF32. From torch 2.9 on, both APIs show in the newer one."""
    backends: Any = torch.backends
    if RELEASE >= (2, 9):
        return (backends.cudnn.conv if is_convolution else backends.cuda.matmul).fp32_precision == "tf32"
    return (backends.cudnn if is_convolution else backends.cuda.matmul).allow_tf32


def caches_casts() -> bool:
    """Return whether autocast keeps the copies of weights now. From torch 2.10 on, it does not in inference mode."""
    return torch.is_autocast_cache_enabled() and not (RELEASE >= (2, 10) and torch.is_inference_mode_enabled())


@functools.lru_cache(maxsize=None)
def fuses_attention_of_three_axes() -> bool:
    """Return whether attention without an axis for heads gets one, and so reaches the fused kernels."""
    from torch.utils._python_dispatch import TorchDispatchMode, _disable_current_modes

    ranks = []

    class Ranks(TorchDispatchMode):
        @classmethod
        def _should_skip_dynamo(cls) -> bool:
            return False  # it would import the compiler, which takes seconds

        def __torch_dispatch__(self, func: Any, types: Any, args: Any = (), kwargs: Any = None) -> Any:
            result = func(*args, **(kwargs or {}))
            ranks.append(getattr(result, "ndim", 0))
            return result

    with _disable_current_modes(), torch.inference_mode(False), torch._C.DisableTorchFunction():
        tokens = torch.empty(1, 8, 8, device="meta")
        with Ranks():
            F.scaled_dot_product_attention(tokens, tokens, tokens)
    return 4 in ranks


@functools.lru_cache(maxsize=None)
def fuses_attention_of_shared_heads() -> bool:
    """Return whether all fused kernels take keys with fewer heads than the queries, as that of the CPU shows."""
    from torch.utils._python_dispatch import _disable_current_modes

    with _disable_current_modes(), torch._C.DisableTorchFunction():
        query, key = torch.zeros(1, 2, 8, 8, device="cpu"), torch.zeros(1, 1, 8, 8, device="cpu")
        return RELEASE >= (2, 5) and torch._fused_sdp_choice(query, key, key) > 0


@contextlib.contextmanager
def products_without_tf32() -> Iterator[None]:
    """Turn TF32 off for matrix products in a block, through whichever of torch's two APIs has turned it on."""
    matmul: Any = torch.backends.cuda.matmul
    with contextlib.ExitStack() as undo:
        try:
            if (precision := torch.get_float32_matmul_precision()) != "highest":
                torch.set_float32_matmul_precision("highest")
                undo.callback(torch.set_float32_matmul_precision, precision)
        except RuntimeError:  # the older API cannot be read after the newer one was used
            undo.callback(setattr, matmul, "fp32_precision", matmul.fp32_precision)
            matmul.fp32_precision = "ieee"
        yield


def cpu_capability() -> str:
    """Return the instruction set that torch uses, such as "AVX2", or "" if it does not say."""
    return torch.backends.cpu.get_cpu_capability() if RELEASE >= (2, 1) else ""


# Tensors


def nbytes(tensor: Tensor) -> int:
    """Return the bytes of a tensor's elements."""
    return tensor.numel() * tensor.element_size()


def unravel_index(indices: Tensor, shape: Sequence[int]) -> list[Tensor]:
    """Return the coordinates of flat indices along each axis of a shape."""
    return [indices // math.prod(shape[axis + 1 :]) % side for axis, side in enumerate(shape)]


def scaled_dot_product_attention(
    query: Tensor,
    key: Tensor,
    value: Tensor,
    mask: Tensor | None = None,
    dropout: float = 0.0,
    causal: bool = False,
    *,
    scale: float | None = None,
) -> Tensor:
    """Compute torch's attention, which takes `scale` from version 2.1 on."""
    if RELEASE >= (2, 1):
        return F.scaled_dot_product_attention(query, key, value, mask, dropout, causal, scale=scale)
    factor = 1.0 if scale is None else scale * query.shape[-1] ** 0.5
    query = query if math.isclose(factor, 1) else query * factor
    return F.scaled_dot_product_attention(query, key, value, mask, dropout, causal)


def sdpa_kernel(backends: Sequence[str], **options: bool) -> contextlib.AbstractContextManager[None]:
    """Return a block in which attention uses only some members of `SDPBackend`. Calling it needs torch 2.3."""
    from torch.nn import attention

    return attention.sdpa_kernel([getattr(attention.SDPBackend, name) for name in backends], **options)


class _LastingStorage:
    """Stands for a storage where torch makes a new Python object on every access, which no weak key can hold."""

    def __init__(self, storage: Any) -> None:
        self.device = storage.device
        self.size = storage.nbytes()
        self.address = storage.data_ptr() if storage.device.type == "cpu" else 0

    def nbytes(self) -> int:
        return self.size

    def data_ptr(self) -> int:
        return self.address


class _LastingStorages:
    """Keeps one object for each storage. It drops those of freed storages whenever it meets a new one.

    A model has thousands of weights, so most searches cover only the newest living storages, which are the activations.
    """

    NEWEST = 128

    def __init__(self) -> None:
        self._by_address: dict[int, _LastingStorage] = {}
        self._lock = threading.RLock()
        self._searches = itertools.count()

    def of(self, storage: Any) -> _LastingStorage:
        with self._lock:
            if storage._cdata not in self._by_address:
                for address in list(self._freed()):
                    del self._by_address[address]
                    torch.UntypedStorage._free_weak_ref(address)
                # A weak reference is the address, and keeps another storage from getting it.
                self._by_address[storage._weak_ref()] = _LastingStorage(storage)
            lasting = self._by_address[storage._cdata]
        lasting.size = storage.nbytes()
        return lasting

    def _freed(self) -> Iterator[int]:
        is_complete = next(self._searches) % (1 + len(self._by_address) // self.NEWEST) == 0
        addresses = itertools.islice(reversed(self._by_address), None if is_complete else self.NEWEST)
        return filter(torch.UntypedStorage._expired, addresses)


_STORAGES = _LastingStorages()


def lasting_storage(tensor: Tensor) -> Any:
    """Return an object with `device` and `nbytes()` that all views of a tensor share, and that lives as they do."""
    storage = tensor.untyped_storage()
    return storage if RELEASE >= (2, 2) else _STORAGES.of(storage)
