"""CUDA's autocast for meta tensors, to which torch does not apply it.

As in torch, the casts happen in the dispatcher, so a function that calls a listed operator gets them too. The installed
torch says which operators are listed, and whether autocast is on. Only their policies are written down here.
"""

from __future__ import annotations

import functools
import threading
from collections.abc import Callable, Mapping, Sequence
from typing import Any

import torch
from torch import Tensor
from torch.utils.weak import WeakIdRef

from ...attention.tensors import tensors_in
from ...core.versions.pytorch import autocast_dtype, caches_casts, is_composite

_LOWER, _RESULT, _WIDEST, _FLOAT32 = "lower precision", "result in float32", "widest", "float32"
_OPERATORS = {
    _LOWER: """
        _convolution conv1d conv2d conv3d conv_tbc conv_transpose1d conv_transpose2d conv_transpose3d convolution
        cudnn_convolution cudnn_convolution_transpose prelu addmm addmv addr matmul einsum mm mv linalg_vecdot linear
        addbmm baddbmm bmm chain_matmul linalg_multi_dot lstm_cell gru_cell rnn_tanh_cell rnn_relu_cell
        _thnn_fused_lstm_cell _thnn_fused_gru_cell _scaled_dot_product_flash_attention scaled_dot_product_attention""",
    _RESULT: "prod softmax log_softmax cumprod cumsum linalg_vector_norm linalg_matrix_norm sum",
    _WIDEST: "addcdiv addcmul atan2 bilinear cross dot vdot grid_sampler index_put tensordot scatter_add",
}
_POLICIES = {name: policy for policy, names in _OPERATORS.items() for name in names.split()}
"""Every other listed operator runs in float32."""
_CASTS_BACK = ("deform_conv2d", "roi_align", "roi_pool", "ps_roi_align", "ps_roi_pool")
"""The operators of torchvision that run in float32, and return the dtype of their input."""


class _ThreadState(threading.local):
    def __init__(self) -> None:
        self.dtype: torch.dtype | None = None
        """The lower precision, if autocast is on. A dispatch mode cannot ask torch, which hides it there."""
        self.is_suspended = False
        self.cache: dict[WeakIdRef, Tensor] = {}


class Autocast:
    """Casts the tensors for which `is_on_gpu` holds."""

    def __init__(self, is_on_gpu: Callable[[Tensor], bool]) -> None:
        self._is_on_gpu = is_on_gpu
        self._thread = _ThreadState()
        self._listed: set[str] = set()
        self._libraries: list[Any] = []

    def update(self) -> None:
        """Read torch's setting. This must precede every torch function."""
        self._thread.dtype = autocast_dtype()
        if self._thread.dtype is not None and not self._libraries:
            self._register_kernels()

    def clear_cache(self) -> None:
        """Free the copies of the weights, as the end of the outermost block does."""
        self._thread.cache.clear()

    def close(self) -> None:
        """Remove the kernels from torch's dispatcher."""
        self.clear_cache()
        for library in self._libraries:
            getattr(library, "_destroy", lambda: None)()  # an older torch does that when a library is freed
        self._libraries.clear()

    def _register_kernels(self) -> None:
        """Put a kernel before autograd's for each listed operator. Only meta tensors reach it."""
        with _REGISTERING:
            names = torch._C._dispatch_get_registrations_for_dispatch_key("AutocastCUDA")
            self._listed = {name for name in names if name.startswith(("aten::", "torchvision::"))}
            library = torch.library.Library("aten", "IMPL")
            vision = torch.library.Library("torchvision", "IMPL")
            self._libraries += [library, vision]
            for name in self._listed:
                namespace, _, short = name.partition("::")
                packet, _, overload = short.partition(".")
                func = getattr(getattr(getattr(torch.ops, namespace), packet), overload or "default")
                if key := _key_of_autograd(func):
                    kernel = functools.partial(_kernel, func, functools.partial(func._op_dk, key))
                    (library if namespace == "aten" else vision).impl(short, kernel, "AutogradMeta")

    def applies_to(self, func: Any, args: Sequence[Any]) -> bool:
        """Return whether an operator is to be called through `call`."""
        thread = self._thread
        if thread.dtype is None or thread.is_suspended or not hasattr(func, "_schema"):
            return False
        return func.name() in self._listed and any(map(self._is_on_gpu, tensors_in(args)))

    def call(self, func: Any, run: Callable[..., Any], args: Sequence[Any], kwargs: Mapping[str, Any]) -> Any:
        """Run an operator in the precision of its policy. Nothing within it is cast again."""
        name = func.overloadpacket.__name__
        self._thread.is_suspended = True
        try:
            if _POLICIES.get(name) == _RESULT:
                return self._with_result_in_float32(func, run, args, kwargs)
            cast_args, cast_kwargs = self._cast_all(name, args, kwargs)
            result = run(*cast_args, **cast_kwargs)
            return result.to(args[0].dtype) if name in _CASTS_BACK and isinstance(result, Tensor) else result
        finally:
            self._thread.is_suspended = False

    def cast_arguments(self, name: str, args: Sequence[Any], kwargs: Mapping[str, Any]) -> tuple[Any, Any]:
        """Return the arguments of a function that does not reach the dispatcher, as its operator would get them."""
        self.update()
        if self._thread.dtype is None or self._thread.is_suspended or f"aten::{name}" not in self._listed:
            return args, kwargs
        return self._cast_all(name, args, kwargs)

    def _with_result_in_float32(self, func: Any, run: Any, args: Sequence[Any], kwargs: Mapping[str, Any]) -> Any:
        """Run an operator that converts its input while it reads it."""
        options = dict(zip((argument.name for argument in func._schema.arguments[1:]), args[1:]), **kwargs)
        if options.get("dtype") is not None or not self._is_eligible(args[0]):
            return run(*args, **kwargs)
        name = func.overloadpacket.__name__
        if name.endswith("softmax") and args[0].dtype == torch.float16:  # for meta tensors, torch would convert first
            return getattr(torch, f"_{name}")(args[0], options["dim"], True)
        return run(args[0], **{**options, "dtype": torch.float32})

    def _cast_all(self, name: str, args: Sequence[Any], kwargs: Mapping[str, Any]) -> tuple[Any, Any]:
        policy = _POLICIES.get(name, _FLOAT32)
        dtype = self._thread.dtype
        operands = filter(self._is_eligible, tensors_in([*args, *kwargs.values()]))
        if policy == _FLOAT32 or (policy == _WIDEST and any(x.dtype == torch.float32 for x in operands)):
            dtype = torch.float32
        return self._cast(tuple(args), dtype), {key: self._cast(value, dtype) for key, value in kwargs.items()}

    def _cast(self, value: Any, dtype: Any) -> Any:
        """Cast an argument. As in torch, the copy of a trainable parameter lives until the outermost block ends."""
        if type(value) in (list, tuple):
            return type(value)(self._cast(item, dtype) for item in value)
        if not self._is_eligible(value) or value.dtype == dtype:
            return value
        is_weight = value.dtype == torch.float32 and value.requires_grad and value.is_leaf and not value._is_view()
        if not (is_weight and caches_casts()):
            return value.to(dtype)
        key = WeakIdRef(value)  # offloading may free the parameter, but not its copy
        if key not in self._thread.cache or self._thread.cache[key].dtype != dtype:
            self._thread.cache[key] = value.to(dtype)
        return self._thread.cache[key]

    def _is_eligible(self, value: Any) -> bool:
        is_float = isinstance(value, Tensor) and value.is_floating_point() and value.dtype != torch.float64
        return is_float and self._is_on_gpu(value)


class _Active(threading.local):
    autocast: Autocast | None = None


ACTIVE = _Active()
"""The autocast of the simulated GPU that this thread uses."""
_REGISTERING = threading.Lock()


def _key_of_autograd(func: Any) -> Any:
    """Return the dispatch key of the kernel that a meta tensor would otherwise reach first."""
    if torch._C._dispatch_has_kernel_for_dispatch_key(func.name(), "AutogradMeta"):
        return None
    if torch._C._dispatch_has_kernel_for_dispatch_key(func.name(), "Autograd"):
        return torch._C.DispatchKey.Autograd
    return torch._C.DispatchKey.CompositeImplicitAutograd if is_composite(func) else None


def _kernel(func: Any, run: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
    autocast = ACTIVE.autocast
    with torch._C.DisableTorchFunction():
        if autocast is not None and autocast.applies_to(func, args):
            return autocast.call(func, run, args, kwargs)
        return run(*args, **kwargs)
