"""The kernels that torch launches on CUDA for an operator. The backends among its traits decide; see `support`."""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from typing import NamedTuple

from .. import kinds
from ..trace.records import ATTENTION, CUDNN, EFFICIENT, EXPORT, FLASH, GPU, TF32, Layout, Operator

TILE = 64
"""Tensor cores compute whole tiles of the output, so narrower products waste a part of them."""
ALIGNMENT = 8
"""The fastest kernels need sizes that are multiples of this."""
PARALLEL_IMAGES = 32
"""The most images whose columns a deformable convolution of torchvision holds at once."""
LARGE_SORT = 2**24
"""Sorting fewer elements takes under a millisecond, so the lack of a rule does not matter."""
SCORES_IN_FLOAT32 = "scores in float32"
"""The trait of attention that converts its arguments if it has no fused kernel."""
_WAITS = ("_local_scalar_dense", "equal", "nonzero")
"""Operators whose result the host needs at once."""


class Kernel(NamedTuple):
    """One launch. Its time is set by the bytes that it moves, and by its work.

    Attributes:
        kind: One of `oasis.profiling.kinds`.
        moved: The bytes that it reads and writes.
        unit: What its work is counted in; see `oasis.profiling.gpu.rates.work_rate`.
        work: The number of FLOPs, elements or rows that it processes.
        blocks: The thread blocks that share the work, if they may be fewer than a GPU has multiprocessors.
        workspace: The bytes that it allocates for as long as its operator runs.
        reread: The further bytes that it reads from the L2 cache.
    """

    kind: str
    moved: float
    unit: str = "strided"
    work: float = 0.0
    blocks: float = math.inf
    workspace: int = 0
    reread: float = 0.0


def kernels_of(operator: Operator) -> list[Kernel]:
    """Return the kernels of an operator, its transfer between the devices, or its work on the host."""
    layouts = (*operator.operands, *operator.results)
    on_host = [layout for layout in layouts if layout.device != GPU]
    if operator.name in (EXPORT, "lift_fresh") or not layouts:
        return []
    if len(on_host) == len(layouts):
        return [Kernel(kinds.HOST, operator.moved_bytes, "host", operator.flops or 0)]
    if operator.name in _WAITS or (on_host and operator.name in ("_to_copy", "copy")):
        return [Kernel(kinds.HOST, on_host[0].bytes if on_host else 0, "transfer")]
    return gpu_kernels_of(operator)


def gpu_kernels_of(operator: Operator) -> list[Kernel]:
    """Return the kernels that an operator has if all its tensors are on the GPU."""
    if not operator.results or not operator.moved_bytes:
        return []
    if operator.attention and not _is_step_of_attention(operator):
        return _attention(operator)
    kind = kinds.kind_of(operator.name)
    if operator.name in _RULES:
        kernels = _RULES[operator.name](operator)
    elif operator.flops:
        kernels = [Kernel(kind, operator.moved_bytes, _precision(operator), operator.flops)]
    else:
        kernels = [_elementwise(operator, kind)]
    return [kernel._replace(kind=kinds.ATTENTION) for kernel in kernels] if operator.attention else kernels


def has_rule(operator: Operator) -> bool:
    """Return whether an operator's kernels are known. Others are taken to move their tensors once."""
    if operator.attention or operator.name in _RULES or not any(x.device == GPU for x in operator.results):
        return True
    if operator.name in ("sort", "topk"):
        return operator.operands[0].elements < LARGE_SORT
    return not (operator.flops or kinds.is_expensive(operator.name))


def _is_step_of_attention(operator: Operator) -> bool:
    """Return whether an operator is a product, a softmax or a copy by which torch computes attention unfused."""
    return not operator.flops or operator.name in _RULES


def is_channels_last(shape: Sequence[int], strides: Sequence[int]) -> bool:
    """Return whether torch takes an image or a weight for channels-last: its strides grow in that order."""
    if len(shape) not in (4, 5) or strides[1] != 1:
        return False
    extent = 0
    for axis in (1, *range(len(shape) - 1, 1, -1), 0):
        if not shape[axis] or strides[axis] < extent or (axis == 0 and extent == 1):
            return False
        extent = strides[axis] * shape[axis]
    return True


def has_channels_last(tensor: Layout) -> bool:
    """Return `is_channels_last` for a recorded tensor."""
    return is_channels_last(tensor.shape, tensor.strides)


def _is_dense_along(tensor: Layout, axis: int = -1) -> bool:
    """Return whether a tensor is contiguous once an axis is moved to the end."""
    axes = list(range(tensor.ndim))
    expected = 1
    for index in [axes.pop(axis), *reversed(axes)] if axes else ():
        if tensor.shape[index] > 1 and tensor.strides[index] != expected:
            return False
        expected *= tensor.shape[index]
    return True


def _precision(operator: Operator) -> str:
    """Return the unit of a product or a convolution."""
    operand = operator.operands[0]
    if operand.dtype in ("bfloat16", "float64"):
        return operand.dtype
    if operand.itemsize <= 2:
        return "half"
    return "tf32" if TF32 in operator.traits else "float32"


def _padded(size: int, multiple: int) -> int:
    return size + -size % multiple


def _innermost_axis(tensor: Layout) -> int:
    """Return the axis along which a tensor's memory runs, counted from the last."""
    sides = enumerate(zip(tensor.shape, tensor.strides), start=-tensor.ndim)
    return min(((stride, axis) for axis, (side, stride) in sides if side > 1 and stride), default=(0, -1))[1]


def _sides_and_strides(tensor: Layout) -> list[tuple[int, int]]:
    return [(side, stride) for side, stride in zip(tensor.shape, tensor.strides) if side > 1]


def _elementwise(operator: Operator, kind: str) -> Kernel:
    """Equal layouts are read in vectors. Otherwise, each element needs index arithmetic, and maybe its own read."""
    result = operator.results[0]
    operands = [operand for operand in operator.operands if operand.elements > 1]
    if operator.name == "cat":
        is_plain = all(map(_is_dense_along, operands)) or all(map(has_channels_last, operands))
        return Kernel(kind, operator.moved_bytes, "strided", 0 if is_plain else result.elements)
    whole = (operand for operand in operands if operand.shape == result.shape and all(operand.strides))
    if any(_innermost_axis(operand) != _innermost_axis(result) for operand in whole):
        return Kernel(kind, operator.moved_bytes, "transposed", result.elements)
    layout = _sides_and_strides(result)
    is_vectorised = all(_sides_and_strides(x) == layout and x.dtype == result.dtype for x in operands)
    return Kernel(kind, operator.moved_bytes, "strided", 0 if is_vectorised else result.elements)


def _contiguous(tensor: Layout, kind: str, axis: int = -1) -> list[Kernel]:
    """Return the copy by which an operator makes an input dense along an axis, if it is not."""
    if _is_dense_along(tensor, axis):
        return []
    size = tensor.elements * tensor.itemsize
    unit = "strided" if _innermost_axis(tensor) % tensor.ndim == axis % tensor.ndim else "transposed"
    return [Kernel(kind, 2 * size, unit, tensor.elements, workspace=size)]


def _buffer(kind: str, size: int) -> Kernel:
    """Return the kernel that fills a temporary buffer from a tensor of the same size."""
    return Kernel(kind, 2 * size, workspace=size)


def _convolution(operator: Operator) -> list[Kernel]:
    """The input and the weight get one layout. The bias has a kernel of its own."""
    image, weight, *bias = operator.operands
    (output,) = operator.results
    (groups,) = operator.option("groups")
    kind = kinds.CONVOLUTION
    uses_cudnn = CUDNN in operator.traits or operator.name == "cudnn_convolution"
    channels_last = uses_cudnn and (has_channels_last(image) or has_channels_last(weight))
    kernels = _contiguous(image, kind, 1 if channels_last else -1)
    if image.shape[1] == groups > 1:
        unit = "depthwise_last" if channels_last else "depthwise"
        kernels.append(Kernel(kind, operator.moved_bytes, unit, operator.flops or 0))
    elif uses_cudnn:
        kernels += _convolution_in_cudnn(operator, groups, channels_last)
    else:
        kernels += _convolution_by_columns(operator, groups)
    if bias:
        kernels.append(Kernel(kind, 2 * output.bytes, "strided", output.elements))
    return kernels


def _convolution_in_cudnn(operator: Operator, groups: int, channels_last: bool) -> list[Kernel]:
    """Tensor cores read aligned channels-last tensors, so cuDNN copies others."""
    image, weight = operator.operands[:2]
    (output,) = operator.results
    inputs, outputs = image.shape[1] // groups, output.shape[1] // groups
    unit = _precision(operator)
    is_product = math.prod(weight.shape[2:]) == 1 and image.shape[2:] == output.shape[2:]
    is_padded = inputs > ALIGNMENT and inputs * image.itemsize % 16 > 0
    kernels = []
    if unit not in ("float32", "float64") and (is_padded or not channels_last) and not is_product:
        kernels = [_buffer(kinds.CONVOLUTION, tensor.bytes) for tensor in (image, weight, output)]
    elif channels_last:
        kernels = _contiguous(weight, kinds.CONVOLUTION, 1)
    padding = _padded(inputs, ALIGNMENT) / inputs * _padded(outputs, TILE // 2) / outputs
    flops = (operator.flops or 0) * padding
    return [*kernels, Kernel(kinds.CONVOLUTION, operator.moved_bytes, unit, flops, output.elements / TILE**2)]


def _convolution_by_columns(operator: Operator, groups: int) -> list[Kernel]:
    """Without cuDNN, torch unfolds each sample of each group into columns, and multiplies them by the weight."""
    image, weight = operator.operands[:2]
    (output,) = operator.results
    is_transposed = any(operator.option("transposed"))
    positions = math.prod((image if is_transposed else output).shape[2:])
    columns = math.prod(weight.shape[1:]) * positions * image.itemsize
    kernels = _contiguous(weight, kinds.CONVOLUTION)
    if groups > 1:  # the results of the groups are concatenated
        kernels += [_buffer(kinds.CONVOLUTION, size) for size in (output.bytes, image.bytes // groups)]
    unit = "float32" if _precision(operator) == "tf32" else _precision(operator)
    moved = operator.moved_bytes + 2 * image.shape[0] * groups * columns
    return [*kernels, Kernel(kinds.CONVOLUTION, moved, unit, operator.flops or 0, workspace=columns)]


def _deformable_convolution(operator: Operator) -> list[Kernel]:
    """It samples the columns of several images, multiplies them into a buffer, and copies that to add the bias."""
    image, weight = operator.operands[:2]
    (output,) = operator.results
    batch = image.shape[0]
    images = max(number for number in range(1, PARALLEL_IMAGES + 1) if batch % number == 0)
    per_image = image.shape[1] * math.prod(weight.shape[2:]) * math.prod(output.shape[2:])
    kind = kinds.CONVOLUTION
    moved = operator.moved_bytes + batch * per_image * image.itemsize
    unit = "float32" if _precision(operator) == "tf32" else _precision(operator)
    return [
        *(copy for operand in operator.operands for copy in _contiguous(operand, kind)),
        Kernel(kind, moved, "transposed", batch * per_image, workspace=images * per_image * image.itemsize),
        Kernel(kind, moved, unit, operator.flops or 0, workspace=output.bytes),
        _buffer(kind, output.bytes),
    ]


def _product(operator: Operator) -> list[Kernel]:
    left, right = operator.operands[-2:]
    *batch, rows, inner = left.shape
    columns = right.shape[-1]
    tiles = math.prod(batch) * _padded(rows, TILE) * _padded(columns, TILE) / TILE**2
    unit = _precision(operator)
    if left.itemsize == 2 and (inner % ALIGNMENT or columns % ALIGNMENT):
        unit = "unaligned"
    flops = 2 * tiles * TILE**2 * _padded(inner, TILE // 2)
    copies = [copy for x in (left, right) if 1 not in x.strides[-2:] for copy in _contiguous(x, kinds.PRODUCT)]
    return [*copies, Kernel(kinds.PRODUCT, operator.moved_bytes, unit, flops)]


def _attention(operator: Operator) -> list[Kernel]:
    """FlashAttention if that is possible, else the memory-efficient kernel, and else products with all scores."""
    if scores := stored_scores(operator):
        return _unfused_attention(operator, scores)
    query, key, value, *others = operator.operands
    is_of_torch = operator.name == ATTENTION
    masks = others if is_of_torch else []
    flops = (operator.flops or 0) * _padded(query.shape[-1], TILE // 2) / query.shape[-1]
    if is_of_torch:
        flops *= math.prod(_padded(x.shape[-2], TILE) / x.shape[-2] for x in (query, key))
    kernels = [copy for mask in masks for copy in _mask_as_bias(mask, query)]
    if query.itemsize > 2:  # it keeps the precision by three products in TF32
        return [*kernels, Kernel(kinds.ATTENTION, operator.moved_bytes, "tf32", 3 * flops)]
    if not (FLASH in operator.traits if is_of_torch else query.shape[-1] == value.shape[-1] <= 256):
        return [*kernels, Kernel(kinds.ATTENTION, operator.moved_bytes, "masked", flops)]
    channels = query.shape[-1]
    if channels % ALIGNMENT:
        kernels += [
            _buffer(kinds.ATTENTION, x.bytes // channels * _padded(channels, ALIGNMENT)) for x in (query, key, value)
        ]
    log_sum_exp = 4 * query.elements // channels
    return [*kernels, Kernel(kinds.ATTENTION, operator.moved_bytes, "flash", flops, workspace=log_sum_exp)]


def stored_scores(operator: Operator) -> Layout | None:
    """Return the scores of torch's attention, if it has no fused kernel and so stores them."""
    if operator.name != ATTENTION or FLASH in operator.traits or EFFICIENT in operator.traits:
        return None
    query, key = operator.operands[:2]
    scores = _matrices(query, query.shape[-2], key.shape[-2])
    is_converted = SCORES_IN_FLOAT32 in operator.traits
    return scores._replace(dtype="float32", itemsize=4) if is_converted else scores


def _matrices(like: Layout, rows: int, columns: int) -> Layout:
    """Return contiguous matrices, as many as another tensor has."""
    return like._replace(shape=(math.prod(like.shape[:-2]), rows, columns), strides=(rows * columns, columns, 1))


def _unfused_attention(operator: Operator, scores: Layout) -> list[Kernel]:
    """It scales copies of the queries and the keys, and holds the scores before and after the softmax."""
    query, key, value, *masks = operator.operands
    _, queries, keys = scores.shape
    q, k = _matrices(scores, queries, query.shape[-1]), _matrices(scores, key.shape[-1], keys)
    v, output = _matrices(scores, keys, value.shape[-1]), _matrices(scores, queries, value.shape[-1])
    is_converted = SCORES_IN_FLOAT32 in operator.traits
    copies = (q, k, v, q, k) if is_converted else (q, k)
    softmax = _safe_softmax if is_converted else _softmax
    kernels = [
        *(_buffer(kinds.ATTENTION, tensor.bytes) for tensor in copies),
        *(copy for mask in masks for copy in (*_mask_as_bias(mask, q), Kernel(kinds.ATTENTION, 2 * scores.bytes))),
        *_product(Operator("bmm", operands=(q, k), results=(scores,))),
        *softmax(Operator("_softmax", operands=(scores,), results=(scores,))),
        *_product(Operator("bmm", operands=(scores, v), results=(output,))),
    ]
    kernels[-1] = kernels[-1]._replace(workspace=2 * scores.bytes)
    return [kernel._replace(kind=kinds.ATTENTION) for kernel in kernels]


def _mask_as_bias(mask: Layout, query: Layout) -> list[Kernel]:
    """A boolean mask becomes a bias of its whole shape, and a bias with unaligned rows is padded."""
    size = mask.elements * query.itemsize
    keys = mask.shape[-1]
    kernels = [_buffer(kinds.ATTENTION, size)] if mask.dtype == "bool" else []
    if keys % ALIGNMENT:
        kernels.append(_buffer(kinds.ATTENTION, size // keys * _padded(keys, ALIGNMENT)))
    return kernels


def _layer_norm(operator: Operator) -> list[Kernel]:
    """Each row has a thread block, however few channels it has."""
    x = operator.operands[0]
    rows = x.elements / math.prod(operator.option("normalized_shape"))
    return [*_contiguous(x, kinds.NORMALISATION), Kernel(kinds.NORMALISATION, 2 * x.bytes, "rows", rows)]


def _group_norm(operator: Operator) -> list[Kernel]:
    """One thread block reduces a whole group of a sample, which leaves most of a GPU idle.

    Where torch has a channels-last kernel, the result has that layout, and the input is not copied.
    """
    x = operator.operands[0]
    kind = kinds.NORMALISATION
    (groups,) = operator.option("group")
    return [
        *_contiguous(x, kind, 1 if has_channels_last(operator.results[0]) else -1),
        Kernel(kind, x.bytes, "moments", x.elements, blocks=x.shape[0] * groups),
        Kernel(kind, 2 * x.bytes, "strided", x.elements),
    ]


def _streaming(operator: Operator) -> list[Kernel]:
    return [Kernel(kinds.kind_of(operator.name), operator.moved_bytes)]


def _softmax(operator: Operator) -> list[Kernel]:
    return [*_contiguous(operator.operands[0], kinds.ATTENTION), *_streaming(operator)]


def _safe_softmax(operator: Operator) -> list[Kernel]:
    """It then finds the rows whose keys are all hidden, and sets them to zero in a second result."""
    (output,) = operator.results
    is_hidden = Kernel(kinds.ATTENTION, output.bytes + 2 * output.elements, workspace=output.elements)
    return [*_softmax(operator), is_hidden, Kernel(kinds.ATTENTION, 2 * output.bytes)]


def _nearest(operator: Operator) -> list[Kernel]:
    """Return the kernels of nearest-neighbour upsampling.

    The channels-last kernel needs four channels. With fewer, torch writes a contiguous result and copies that.
    """
    (output,) = operator.results
    copies = _contiguous(output, kinds.COPIES) if output.shape[1] < 4 else []
    return [_elementwise(operator, kinds.ELEMENTWISE), *copies]


def _embedding_bag(operator: Operator) -> list[Kernel]:
    table, rows = operator.operands[:2]
    moved = sum(tensor.bytes for tensor in (*operator.operands, operator.results[0]))
    return [Kernel(kinds.ELEMENTWISE, moved, reread=rows.shape[0] * table.bytes / table.shape[0])]


def _roll(operator: Operator) -> list[Kernel]:
    """It copies the tensor once for each axis."""
    copy = Kernel(kinds.COPIES, operator.moved_bytes, "strided", operator.operands[0].elements)
    return [copy for _ in operator.option("shifts")]


def _constant_padding(operator: Operator) -> list[Kernel]:
    """It fills the whole output, and then copies the input into it."""
    return [Kernel(kinds.COPIES, operator.results[0].bytes), _elementwise(operator, kinds.COPIES)]


_RULES: dict[str, Callable[[Operator], list[Kernel]]] = {
    **dict.fromkeys(("convolution", "_convolution", "cudnn_convolution"), _convolution),
    "torchvision::deform_conv2d": _deformable_convolution,
    **dict.fromkeys(("mm", "addmm", "bmm", "baddbmm"), _product),
    **dict.fromkeys(("native_layer_norm", "rms_norm", "_fused_rms_norm"), _layer_norm),
    "native_group_norm": _group_norm,
    "native_batch_norm": _streaming,
    "_softmax": _softmax,
    "_safe_softmax": _safe_softmax,
    "upsample_nearest2d": _nearest,
    **dict.fromkeys(("_embedding_bag", "_embedding_bag_forward_only"), _embedding_bag),
    "roll": _roll,
    "constant_pad_nd": _constant_padding,
}
