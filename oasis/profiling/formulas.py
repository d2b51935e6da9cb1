"""The FLOP formulas of operators: those of the user, then ours, then those of torch's FLOP counter."""

from __future__ import annotations

import functools
import math
import runpy
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any

import torch
from torch import Tensor

from ..attention.tensors import tensors_in
from ..core.versions.pytorch import flop_formulas
from ..errors import UserError

Formula = Callable[[Sequence[Any], Sequence[Tensor]], float]
"""Gets the arguments of an operator and the tensors that it returned, and returns its FLOPs."""

_registered: dict[str, Formula] = {}
_OF_TORCH = flop_formulas()


def register_formula(operator: str, formula: Formula | None) -> None:
    """Count an operator with a formula of your own, as with `set_op_handle` in fvcore.

    Args:
        operator: Its name as a table lists it under "Not counted", such as "mylib::scan" or "_fft_c2c".
        formula: Gets the operator's arguments and its output tensors, and returns FLOPs, at 2 per multiply-add. It
            should read only shapes, because the tensors may have no values. None removes the formula.

    Raises:
        UserError: If the name is not a string, or the formula cannot be called.

    Example:
        >>> register_formula("mylib::scan", lambda inputs, outputs: 2 * outputs[0].numel())
    """
    if not isinstance(operator, str) or not (formula is None or callable(formula)):
        raise UserError(f"cannot register {formula!r} for {operator!r}; pass the name of an operator and a function")
    name = operator.removeprefix("aten::").removesuffix("_")
    if formula is None:
        _registered.pop(name, None)
    else:
        _registered[name] = formula


def load_formulas(path: Path | str) -> None:
    """Register the dictionary `FORMULAS` of a Python file. Raises UserError if the file fails or has none."""
    try:
        formulas = runpy.run_path(str(path)).get("FORMULAS")
    except Exception as error:  # the user's code may raise anything
        raise UserError(f"the formulas in {path} cannot be loaded ({error!r}); correct that file") from error
    if not isinstance(formulas, Mapping):
        raise UserError(f'{path} has no formulas; define FORMULAS = {{"operator": lambda inputs, outputs: flops}}')
    for operator, formula in formulas.items():
        register_formula(operator, formula)


@functools.cache
def name_of(func: Any) -> str:
    """Return the name of an operator. Its in-place variant has the same."""
    name = getattr(func, "overloadpacket", func).__name__.removesuffix("_")
    return name if func.namespace in ("aten", "higher_order") else f"{func.namespace}::{name}"


def has_formula(func: Any) -> bool:
    """Return whether an operator is counted."""
    name = name_of(func)
    return name in _registered or name in _FORMULAS or _key_in_torch(func) in _OF_TORCH


def flops_of(func: Any, args: Sequence[Any], kwargs: Mapping[str, Any], result: Any) -> int | None:
    """Return the FLOPs of a call of an operator, or None if it has no formula."""
    name = name_of(func)
    if name in _registered:
        return registered_flops(name, (*args, *kwargs.values()), tensors_in([result]))
    if name in _FORMULAS:
        return int(_FORMULAS[name](args, tensors_in([result])))
    if formula := _OF_TORCH.get(_key_in_torch(func)):
        options = {key: value for key, value in kwargs.items() if key != "out"}
        return int(formula(*args, **options, out_val=result))
    return None


def registered_flops(name: str, inputs: Sequence[Any], outputs: Sequence[Tensor]) -> int | None:
    """Return the FLOPs of a call by the user's formula, or None if there is none."""
    if name not in _registered:
        return None
    try:
        return int(_registered[name](inputs, outputs))
    except Exception as error:  # the user's code may raise anything
        raise UserError(f"the formula for {name} failed ({error!r}); it must return a number") from error


@functools.cache
def _key_in_torch(func: Any) -> Any:
    packet = getattr(func, "overloadpacket", func)
    return getattr(torch.ops.aten, name_of(func), packet) if func.namespace == "aten" else packet


def attention_flops(inputs: Sequence[Any], outputs: Sequence[Tensor]) -> int:
    """Count dense attention, whose first inputs are queries, keys and values of the shape "... tokens channels"."""
    query, key, value = inputs[:3]
    return 2 * query.shape[:-1].numel() * key.shape[-2] * (query.shape[-1] + value.shape[-1])


def _product(inputs: Sequence[Any], outputs: Sequence[Tensor]) -> int:
    """Count a product from its left factor and its result, so that the right one may be packed in any way."""
    per_element = 2 if str(inputs[0].dtype).endswith("_x2") else 1  # two 4-bit numbers share a byte
    output = outputs[0] if outputs else inputs[-1]
    return 2 * output.numel() * inputs[0].shape[-1] * per_element


def _product_with_bias(inputs: Sequence[Any], outputs: Sequence[Tensor]) -> int:
    return _product(inputs[1:], outputs)


def _any_convolution(inputs: Sequence[Any], outputs: Sequence[Any]) -> int:
    is_transposed = inputs[6]
    return _transposed_convolution(inputs, outputs) if is_transposed else _convolution(inputs, outputs)


def _convolution(inputs: Sequence[Any], outputs: Sequence[Tensor]) -> int:
    return 2 * outputs[0].numel() * inputs[1].shape[1:].numel()


def _transposed_convolution(inputs: Sequence[Any], outputs: Sequence[Tensor]) -> int:
    return 2 * inputs[0].numel() * inputs[1].shape[1:].numel()


def _packed_convolution(inputs: Sequence[Any], outputs: Sequence[Tensor]) -> int:
    image, packed = inputs[:2]
    positions = image if packed.transpose() else outputs[0]
    return 2 * positions.numel() * math.prod(packed.weight().shape[1:])


def _lstm(inputs: Sequence[Any], outputs: Sequence[Tensor]) -> int:
    sequence, input_weight, hidden_weight = inputs[:3]
    return 2 * sequence.shape[:-1].numel() * (input_weight.numel() + hidden_weight.numel())


def _weighted_bags(inputs: Sequence[Any], outputs: Sequence[Tensor]) -> int:
    """Count an embedding bag with `per_sample_weights` as the sparse matrix product that it is; others only add."""
    table, indices = inputs[:2]
    per_sample_weights = inputs[6] if len(inputs) > 6 else None
    return 0 if per_sample_weights is None else 2 * indices.numel() * table.shape[1]


def _bilinear(inputs: Sequence[Any], outputs: Sequence[Tensor]) -> int:
    """Count `nn.Bilinear`: the product of the first input and the weight, and that of the result and the second."""
    _, first_width, second_width = inputs[1].shape
    return 2 * outputs[0].numel() * (first_width + 1) * second_width


def _cudnn_rnn(inputs: Sequence[Any], outputs: Sequence[Tensor]) -> int:
    sequence, weights = inputs[:2]
    return 2 * sequence.shape[:-1].numel() * sum(weight.numel() for weight in weights if weight.ndim == 2)


def _summed_products(inputs: Sequence[Any], outputs: Sequence[Tensor]) -> int:
    return len(inputs[1]) * _product_with_bias(inputs, outputs)


_OPERATORS: dict[Formula, str] = {
    _any_convolution: "convolution _convolution",
    _convolution: """
        cudnn_convolution cudnn_convolution_relu cudnn_convolution_add_relu miopen_convolution mkldnn_convolution
        _slow_conv2d_forward slow_conv3d_forward slow_conv_dilated2d slow_conv_dilated3d _conv_depthwise2d
        conv_depthwise3d torchvision::deform_conv2d oasis::int8_conv2d""",
    _transposed_convolution: """
        cudnn_convolution_transpose miopen_convolution_transpose slow_conv_transpose2d slow_conv_transpose3d""",
    _packed_convolution: """
        quantized::conv1d quantized::conv2d quantized::conv3d quantized::conv1d_relu quantized::conv2d_relu
        quantized::conv3d_relu quantized::conv2d_dynamic quantized::conv_transpose2d quantized::conv_transpose3d""",
    _product: """
        mm bmm mv dot vdot mkldnn_linear _int_mm _scaled_mm _scaled_mm_v2 _weight_int8pack_mm _weight_int4pack_mm
        _weight_int4pack_mm_for_cpu quantized::linear quantized::linear_relu quantized::linear_dynamic
        quantized::linear_relu_dynamic quantized::linear_dynamic_fp16 bitsandbytes::gemm_4bit bitsandbytes::gemv_4bit
        bitsandbytes::int8_linear_matmul bitsandbytes::int8_scaled_mm bitsandbytes::int8_mixed_scaled_mm
        _cdist_forward _euclidean_dist""",
    _product_with_bias: "addmm baddbmm addmv _addmm_activation",
    _summed_products: "addbmm",
    attention_flops: """
        _scaled_dot_product_flash_attention_for_cpu _scaled_dot_product_flash_attention
        _scaled_dot_product_efficient_attention _scaled_dot_product_cudnn_attention""",
    _lstm: "mkldnn_rnn_layer",
    _cudnn_rnn: "_cudnn_rnn",
    _bilinear: "_trilinear",
    _weighted_bags: "_embedding_bag _embedding_bag_forward_only",
}
_FORMULAS = {name: formula for formula, names in _OPERATORS.items() for name in names.split()}
"""Torch's registry lacks most of these in some supported version, or misreads their arguments."""
