"""Plain torch stand-ins for packages of fused attention kernels that are not installed.

They take the arguments of FlashAttention 2.8, 3 and 4, SageAttention 2.2 and 3, xformers and Block-Sparse-Attention,
and compute exact attention on any device. They say nothing about the kernels' speed or rounding.
"""

from __future__ import annotations

import contextlib
import importlib
import inspect
import sys
import warnings
from collections.abc import Callable, Collection, Iterator, Sequence
from importlib.abc import Loader, MetaPathFinder
from importlib.machinery import ModuleSpec
from types import ModuleType
from typing import Any

from torch import Tensor

from ....errors import UserError
from . import PACKAGES, helpers
from .calls import KernelCall

_VARLEN = "cu_seqlens_q cu_seqlens_k max_seqlen_q max_seqlen_k"
_FLASH_2 = "/ dropout_p softmax_scale causal window_size softcap alibi_slopes deterministic return_attn_probs"
_FLASH_3 = "q_descale k_descale v_descale window_size attention_chunk softcap"
_FLASH_3_UNPACKED = f"softmax_scale causal qv {_FLASH_3} num_splits pack_gqa deterministic sm_margin return_attn_probs"
_FLASH_4 = "gather_kv_indices softmax_scale causal window_size learnable_sink softcap num_splits pack_gqa deterministic"
_SAGE = "q k v / tensor_layout is_causal qk_quant_gran sm_scale pv_accum_dtype smooth_k"
_SIGNATURES = {
    "flash_attn flash_attn.flash_attn_interface": {
        "flash_attn_func": f"q k v {_FLASH_2}",
        "flash_attn_kvpacked_func": f"q kv {_FLASH_2}",
        "flash_attn_qkvpacked_func": f"qkv {_FLASH_2}",
        "flash_attn_varlen_func": f"q k v {_VARLEN} {_FLASH_2} block_table",
        "flash_attn_with_kvcache": "",
        "flash_attn_varlen_kvpacked_func": f"q kv {_VARLEN} {_FLASH_2}",
        "flash_attn_varlen_qkvpacked_func": f"qkv cu_seqlens max_seqlen {_FLASH_2}",
    },
    "flash_attn.cute flash_attn.cute.interface": {
        "flash_attn_func": f"q k v / qv {_FLASH_4} return_lse",
        "flash_attn_varlen_func": f"q k v / qv {_VARLEN} min_seqlen_k seqused_q seqused_k {_FLASH_4} return_lse",
    },
    "flash_attn_interface flash_attn_3.flash_attn_interface": {
        "flash_attn_with_kvcache": "",
        "flash_attn_func": f"q k v / {_FLASH_3_UNPACKED}",
        "flash_attn_qkvpacked_func": f"qkv / softmax_scale causal {_FLASH_3} deterministic num_heads_q sm_margin "
        "return_attn_probs",
        "flash_attn_varlen_func": f"q k v {_VARLEN} / seqused_q seqused_k {_FLASH_3_UNPACKED}",
    },
    "sageattention sageattention.core": {
        "sageattn": "q k v / tensor_layout is_causal sm_scale return_lse **",
        "sageattn_varlen": f"q k v {_VARLEN} / is_causal sm_scale smooth_k **",
        "sageattn_qk_int8_pv_fp16_triton": "q k v / tensor_layout quantization_backend is_causal attn_mask sm_scale **",
        **{f"sageattn_qk_int8_pv_{kind}_cuda": f"{_SAGE} smooth_v return_lse **" for kind in ("fp16", "fp8")},
        "sageattn_qk_int8_pv_fp8_cuda_sm90": f"{_SAGE} return_lse **",
    },
    "sageattn3 sageattn3.api": {"sageattn3_blackwell": "q k v / attn_mask is_causal per_block_mean **"},
    "xformers flash_attn_3 flash_attn.layers flash_attn.layers.rotary flash_attn.bert_padding": {},
    "xformers.ops xformers.ops.fmha xformers.ops.fmha.attn_bias": {
        "memory_efficient_attention": "query key value / attn_bias p scale op output_dtype"
    },
    "block_sparse_attn block_sparse_attn.block_sparse_attn_interface": {
        **dict.fromkeys(("token_streaming_attn_func", "block_streaming_attn_func"), ""),
        "block_sparse_attn_func": "q k v cu_seqlens_q cu_seqlens_k head_mask_type streaming_info base_blockmask "
        "max_seqlen_q_ max_seqlen_k_ p_dropout / deterministic softmax_scale is_causal exact_streaming "
        "return_attn_probs",
    },
}
"""The parameters of each kernel, by the modules that export it. Those after "/" are optional; "**" takes any other."""
_MODULES = {module: kernels for modules, kernels in _SIGNATURES.items() for module in modules.split()}


class StandInFinder(MetaPathFinder, Loader):
    """Provides the stand-ins of some packages."""

    def __init__(self, packages: Collection[str] = PACKAGES) -> None:
        self.packages = packages

    @contextlib.contextmanager
    def installed(self) -> Iterator[None]:
        """Serve the imports of a block, after all other finders, so that real packages win."""
        sys.meta_path.append(self)
        try:
            yield
        finally:
            sys.meta_path.remove(self)
            for name in _MODULES:  # other code must not take them for the real packages
                if getattr(sys.modules.get(name), "__loader__", None) is self:
                    del sys.modules[name]

    def find_spec(self, name: str, path: Sequence[str] | None, target: ModuleType | None = None) -> ModuleSpec | None:
        """Return the stand-in of a module, unless its package is a real one."""
        is_ours = name in _MODULES and name.partition(".")[0] in self.packages and not path
        return ModuleSpec(name, self, is_package=True) if is_ours else None

    def exec_module(self, module: ModuleType) -> None:
        """Define the kernels of a module."""
        package = module.__name__.partition(".")[0]
        if package == module.__name__:
            warnings.warn(
                f"{package} is not installed, so a plain torch stand-in computes its attention. Head statistics and "
                "FLOP counts hold; speed, memory and rounding are not those of its kernels.",
                stacklevel=2,
            )
        for name, parameters in _MODULES[module.__name__].items():
            prefix = "flash_attn.cute" if ".cute" in module.__name__ else package
            setattr(module, name, _stand_in(f"{prefix}.{name}", parameters))
        vars(module).update(helpers.BY_MODULE.get(module.__name__.rpartition(".")[2], {}))
        if package == "xformers":
            for child in (name for name in _MODULES if name.rpartition(".")[0] == module.__name__):
                importlib.import_module(child)


@contextlib.contextmanager
def stand_ins(*packages: str) -> Iterator[None]:
    """Provide plain torch stand-ins for attention kernels that are not installed, to the imports in a `with` block.

    Each stand-in warns when it is imported. Installed packages are never replaced.

    Args:
        *packages: Some of "flash_attn" (versions 2 and 4), "flash_attn_interface" and "flash_attn_3" (version 3),
            "sageattention", "sageattn3", "xformers" and "block_sparse_attn"; by default all.

    Raises:
        UserError: If a package has no stand-in.
    """
    if unknown := [name for name in packages if name not in PACKAGES]:
        raise UserError(f"{unknown[0]!r} has no stand-in; choose from {', '.join(PACKAGES)}")
    with StandInFinder(packages or PACKAGES).installed():
        yield


def _stand_in(name: str, parameters: str) -> Callable[..., Tensor]:
    required, optional = (part.split() for part in parameters.removesuffix("**").partition("/")[::2])
    kind = inspect.Parameter.POSITIONAL_OR_KEYWORD
    listed = [inspect.Parameter(word, kind) for word in required]
    listed += [inspect.Parameter(word, kind, default=None) for word in optional]
    if parameters.endswith("**"):
        listed.append(inspect.Parameter("kwargs", inspect.Parameter.VAR_KEYWORD))
    signature = inspect.Signature(listed)

    def kernel(*args: Any, **kwargs: Any) -> Any:
        if not parameters:
            raise UserError(f"{name} can be imported, but has no stand-in; install the real package")
        return KernelCall(f"{name} (stand-in)", signature.bind(*args, **kwargs).arguments, attend_plainly).dispatch()

    vars(kernel)["__signature__"] = signature
    return kernel


def attend_plainly(call: KernelCall) -> Any:
    """Return the result of a kernel from plain torch. Raises UserError if it is to be more than the output."""
    if call.flags:
        raise UserError(f"{call.name} returns only its output, not what {call.flags[0]} adds; install the real package")
    output = call.new_output()
    for segment in call.segments():
        call.part_of(output, segment).copy_(segment.attend(call.options.get("dropout_p", 0.0)))
    return (output, None) if ".cute." in call.name else output
