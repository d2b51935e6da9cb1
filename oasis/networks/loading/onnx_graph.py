"""Count the FLOPs of an ONNX graph for given input shapes, without running it.

ONNX's own shape inference stops where a size is computed from another, as in ``interpolate(x, size=y.shape[2:])``. Here
it runs node by node, and small tensors such as these sizes are evaluated on the way.
"""

import contextlib
import math
from collections import Counter
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

import numpy as np
import onnx
import onnx.inliner
from onnx import NodeProto, TensorProto, helper, numpy_helper
from onnx.reference import ReferenceEvaluator

from oasis.networks.deploy import runtime
from oasis.networks.loading.onnx_operators import attributes_of, standardized

Shape = tuple[int, ...]
_MAX_EVALUATED = 1024
"""Tensors with more elements are never sizes or indices that decide a shape."""
_DATA_MOVEMENT = frozenset(
    """
    Cast CastLike Concat ConstantOfShape DepthToSpace Expand Flatten Gather Identity Pad Reshape Slice SpaceToDepth
    Split Squeeze Tile Transpose Unsqueeze
    """.split()  # noqa: SIM905
)
_EXPENSIVE = frozenset(("DFT", "GRU", "If", "Loop", "LSTM", "RNN", "Scan", "STFT"))
_DATA_INPUTS = {
    **dict.fromkeys(("DequantizeLinear", "FakeQuantize", "Pad", "QuantizeLinear", "Resize", "Upsample"), 1),
    **dict.fromkeys(("ConvInteger", "MatMulInteger"), 2),
}
"""The later inputs of these operators are settings, such as scales and zero points, and not weights."""


@dataclass(frozen=True, kw_only=True)
class GraphCost:
    """The cost of one run of a graph, in the conventions of `oasis.profiling.flops`.

    Attributes:
        by_operator: FLOPs of convolutions, matrix products and attention; 2 per multiply-add, also in int8.
        uncounted: Calls of the other arithmetic operators. Those that may be expensive are named ``onnx::Name``.
        parameters: Number of stored weights, without the scales and zero points of quantisation.
        output_shapes: The shape of each output; None if it depends on the values of the input.
    """

    by_operator: dict[str, int]
    uncounted: dict[str, int]
    parameters: int
    output_shapes: tuple[Shape | None, ...]

    @property
    def flops(self) -> int:
        """The sum of `by_operator`."""
        return sum(self.by_operator.values())


class OnnxGraph:
    """An ONNX model whose cost can be counted for any input shapes."""

    def __init__(self, model: onnx.ModelProto) -> None:
        self.model = standardized(onnx.inliner.inline_local_functions(model) if model.functions else model)
        self._costs: dict[tuple[Shape, ...], GraphCost] = {}

    def __deepcopy__(self, memo: dict[int, Any]) -> "OnnxGraph":
        """Share the graph, which never changes, between copies of a module."""
        return self

    @property
    def inputs(self) -> list[onnx.ValueInfoProto]:
        """The inputs that a caller must provide. Old exporters also list the weights as inputs."""
        weights = {tensor.name for tensor in self.model.graph.initializer}
        return [value for value in self.model.graph.input if value.name not in weights]

    def cost(self, input_shapes: Sequence[Sequence[int]]) -> GraphCost:
        """Return the cost of one run.

        Args:
            input_shapes: The shape of each of `inputs`.
        """
        key = tuple(tuple(shape) for shape in input_shapes)
        if key not in self._costs:
            tracer = _Tracer(self.model)
            for value, shape in zip(self.inputs, key, strict=True):
                tracer.types[value.name] = helper.make_tensor_type_proto(value.type.tensor_type.elem_type, shape)
            tracer.trace(self.model.graph)
            self._costs[key] = GraphCost(
                by_operator=dict(tracer.flops),
                uncounted=dict(tracer.uncounted),
                parameters=sum(tracer.stored[name] for name in tracer.used_weights - tracer.settings),
                output_shapes=tuple(tracer.shape(value.name) for value in self.model.graph.output),
            )
        return self._costs[key]


class _Tracer:
    """Follows types, shapes and small values through a graph. Shapes that the file states are ignored."""

    def __init__(self, model: onnx.ModelProto) -> None:
        self.opsets = {opset.domain: opset.version for opset in model.opset_import}
        self.types: dict[str, onnx.TypeProto] = {}
        self.values: dict[str, TensorProto] = {}
        self.constants: set[str] = set()  # computed from weights and sizes alone
        self.stored: dict[str, int] = {}
        self.used_weights: set[str] = set()
        self.settings: set[str] = set()
        self.dynamic_scales: set[str] = set()
        self.flops, self.uncounted = Counter[str](), Counter[str]()

    def shape(self, name: str) -> Shape | None:
        if name not in self.types or not self.types[name].tensor_type.HasField("shape"):
            return None
        dims = self.types[name].tensor_type.shape.dim
        return tuple(dim.dim_value for dim in dims) if all(dim.HasField("dim_value") for dim in dims) else None

    def trace(self, graph: onnx.GraphProto) -> None:
        for tensor in graph.initializer:
            self._add_stored(tensor.name, tensor)
        for node in graph.node:
            if node.op_type == "Constant" and (tensor := attributes_of(node).get("value")) is not None:
                self._add_stored(node.output[0], tensor)
            elif node.op_type == "If" and node.input[0] in self.values:
                self._trace_branch(node)
            else:
                self._trace_node(node)

    def _add_stored(self, name: str, tensor: TensorProto) -> None:
        self._add_constant(name, tensor)
        if tensor.dims and tensor.data_type not in (TensorProto.INT64, TensorProto.BOOL):
            self.stored[name] = math.prod(tensor.dims)

    def _add_constant(self, name: str, tensor: TensorProto) -> None:
        self.types[name] = helper.make_tensor_type_proto(tensor.data_type, tensor.dims)
        self.constants.add(name)
        if math.prod(tensor.dims) <= _MAX_EVALUATED:
            self.values[name] = tensor

    def _trace_branch(self, node: NodeProto) -> None:
        is_true = numpy_helper.to_array(self.values[node.input[0]]).all()
        branch = attributes_of(node)["then_branch" if is_true else "else_branch"]
        self.trace(branch)
        for inner, outer in zip(branch.output, node.output, strict=True):
            self._trace_node(helper.make_node("Identity", [inner.name], [outer]))

    def _trace_node(self, node: NodeProto) -> None:
        inputs = [name for name in node.input if name]
        self.used_weights.update(name for name in inputs if name in self.stored)
        self.settings.update(node.input[_DATA_INPUTS.get(node.op_type, len(node.input)) :])
        if node.op_type == "DynamicQuantizeLinear":
            self.dynamic_scales.add(node.output[1])
        elif node.op_type == "Mul" and self.dynamic_scales.intersection(inputs):  # by the scales of the weights
            self.settings.update(inputs)
        # An unknown operator or an impossible shape leaves the outputs unknown, which `_count` reports.
        with contextlib.suppress(Exception):
            self._infer(node, inputs)
            self._evaluate(node, inputs)
        is_constant = node.op_type in ("Shape", "Size") or self.constants.issuperset(inputs)
        if is_constant and node.op_type not in _EXPENSIVE:
            self.constants.update(node.output)
        else:
            self._count(node)

    def _infer(self, node: NodeProto, inputs: list[str]) -> None:
        types = {name: self.types[name] for name in inputs}
        if not onnx.defs.has(node.op_type, node.domain):  # OpenVINO knows many operators of other vendors
            constants = {name: self.values[name] for name in inputs if name in self.values}
            results = runtime.output_types(model_of(node, types, constants, self.opsets))
            for name, (dtype, shape) in zip(filter(None, node.output), results, strict=True):
                self.types[name] = helper.make_tensor_type_proto(helper.np_dtype_to_tensor_dtype(dtype), shape)
            return
        schema = onnx.defs.get_schema(node.op_type, self.opsets[node.domain], node.domain)
        opsets = [helper.make_opsetid(*opset) for opset in self.opsets.items()]
        self.types |= onnx.shape_inference.infer_node_outputs(schema, node, types, self.values, opset_imports=opsets)
        if not schema.has_type_and_shape_inference_function:  # normalisations that are defined as functions
            self.types[node.output[0]] = self.types[inputs[0]]

    def _evaluate(self, node: NodeProto, inputs: list[str]) -> None:
        shapes = [self.shape(name) for name in node.output]
        if any(shape is None or math.prod(shape) > _MAX_EVALUATED for shape in shapes):
            return
        if node.op_type in ("Shape", "Size") and (shape := self.shape(inputs[0])) is not None:
            arrays: dict[str, Any] = {inputs[0]: np.broadcast_to(0, shape)}
        elif all(name in self.values for name in inputs) and node.op_type not in _EXPENSIVE:
            arrays = {name: numpy_helper.to_array(self.values[name]) for name in inputs}
        else:
            return
        results = evaluator_of(node, arrays, self.opsets).run(None, arrays)
        for name, result in zip(node.output, results, strict=True):
            self._add_constant(name, numpy_helper.from_array(np.asarray(result), name))

    def _count(self, node: NodeProto) -> None:
        formula = _FORMULAS.get(node.op_type)
        shapes = [self.shape(name) if name else () for name in (node.output[0], *node.input)]
        if formula is not None and None not in shapes:
            self.flops[node.op_type] += 2 * formula(node, *shapes)
        elif formula is not None or node.op_type in _EXPENSIVE or node.domain:
            self.uncounted[f"onnx::{node.op_type}"] += 1
        elif node.op_type not in _DATA_MOVEMENT:
            self.uncounted[node.op_type] += 1


def evaluator_of(node: NodeProto, inputs: Iterable[str], opsets: dict[str, int]) -> ReferenceEvaluator:
    """Return ONNX's reference implementation of one node."""
    untyped = helper.make_empty_tensor_value_info
    graph = helper.make_graph([node], "node", list(map(untyped, inputs)), list(map(untyped, node.output)))
    return ReferenceEvaluator(graph, opsets=opsets)


def model_of(
    node: NodeProto, types: Mapping[str, onnx.TypeProto], constants: Mapping[str, TensorProto], opsets: dict[str, int]
) -> bytes:
    """Return a serialised model of one node, whose inputs are those of `types` that are not constants."""
    inputs = [helper.make_value_info(name, kind) for name, kind in types.items() if name not in constants]
    outputs = list(map(helper.make_empty_tensor_value_info, filter(None, node.output)))
    nodes = [helper.make_node("Constant", [], [name], value=value) for name, value in constants.items()]
    graph = helper.make_graph([*nodes, node], "node", inputs, outputs)
    model = helper.make_model(graph, opset_imports=[helper.make_opsetid(*opset) for opset in opsets.items()])
    return bytes(model.SerializeToString())


def _convolution(node: NodeProto, output: Shape, *inputs: Shape) -> int:
    positions = inputs[0] if node.op_type == "ConvTranspose" else output
    return math.prod(positions) * math.prod(inputs[1][1:])


def _matrix_product(node: NodeProto, output: Shape, left: Shape, *_: Shape) -> int:
    return math.prod(output) * left[0 if attributes_of(node).get("transA") else -1]


def _einsum(node: NodeProto, output: Shape, *inputs: Shape) -> int:
    """Return the size of the output times that of all axes that are summed over."""
    operands, arrow, result = attributes_of(node)["equation"].replace(" ", "").partition("->")
    sizes: dict[str, int] = {}
    for operand, shape in zip(operands.split(","), inputs, strict=True):
        leading, _, trailing = operand.partition("...")
        sizes.update(zip(leading, shape, strict=False))
        sizes.update(zip(reversed(trailing), reversed(shape), strict=False))
    summed = [axis for axis in sizes if operands.count(axis) > 1 and not (arrow and axis in result)]
    return math.prod(output) * math.prod(sizes[axis] for axis in summed) if len(inputs) > 1 and summed else 0


def _attention(_: NodeProto, output: Shape, query: Shape, key: Shape, *__: Shape) -> int:
    return (math.prod(query) + math.prod(output)) * key[-2]


_FORMULAS: dict[str, Callable[..., int]] = {
    **dict.fromkeys(("Conv", "ConvInteger", "ConvTranspose", "DeformConv"), _convolution),
    **dict.fromkeys(("Gemm", "MatMul", "MatMulInteger"), _matrix_product),
    "Einsum": _einsum,
    "Attention": _attention,
}
"""Multiply-adds of a node, from the shapes of its first output and of its inputs."""
