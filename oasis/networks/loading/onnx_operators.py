"""Rewrite the quantised and fused operators that ONNX Runtime's tools write as the standard ones that they stand for.

OpenVINO runs only some of them, and ONNX knows neither their shapes nor their values.
"""

import contextlib
from collections.abc import Callable, Sequence
from typing import Any

import numpy as np
import onnx
import onnx.inliner
import onnx.version_converter
from onnx import NodeProto, TensorProto, helper, numpy_helper

OPSET = 21
"""The first with 16-bit quantisation."""
_QUANTIZED = "Add AveragePool Concat Conv GlobalAveragePool LeakyRelu MatMul Mul ReduceMean Sigmoid Softmax Where"


def attributes_of(node: NodeProto) -> dict[str, Any]:
    """Return the attributes of a node by name, with text decoded."""
    values = {item.name: helper.get_attribute_value(item) for item in node.attribute}
    return {name: value.decode() if isinstance(value, bytes) else value for name, value in values.items()}


def upgraded(model: onnx.ModelProto) -> onnx.ModelProto:
    """Return a model without local functions and, if ONNX can convert it, in at least `OPSET`."""
    model = onnx.inliner.inline_local_functions(model) if model.functions else model
    if any(not opset.domain and opset.version < OPSET for opset in model.opset_import):
        with contextlib.suppress(Exception):  # the converter has errors of its own
            return onnx.version_converter.convert_version(model, OPSET)
    return model


def standardized(model: onnx.ModelProto) -> onnx.ModelProto:
    """Return the model itself if there is nothing to rewrite, else an equivalent one."""
    if not any(map(_rule_for, model.graph.node)):
        return model
    result = onnx.ModelProto()
    result.CopyFrom(upgraded(model))
    nodes: list[onnx.NodeProto] = []
    for node in result.graph.node:
        rule = _rule_for(node)
        nodes += _Rewrite(node, result.graph).apply(rule) if rule else [node]
    graph = onnx.GraphProto(node=nodes)
    del result.graph.node[:]
    result.graph.node.extend(graph.node)
    return result


class _Rewrite:
    """Collects the nodes that replace one node."""

    def __init__(self, node: NodeProto, graph: onnx.GraphProto) -> None:
        self.node, self.graph, self.attributes = node, graph, attributes_of(node)
        self.inputs = [*node.input, *[""] * 9]  # optional inputs may be left out
        self.nodes: list[NodeProto] = []

    def apply(self, rule: Callable[["_Rewrite"], str]) -> list[NodeProto]:
        rule(self)
        self.nodes[-1].output[0] = self.node.output[0]
        return self.nodes

    def add(self, operator: str, *inputs: str, **attributes: Any) -> str:
        name = f"{self.node.output[0]}/{operator}_{len(self.nodes)}"
        self.nodes.append(helper.make_node(operator, list(filter(None, inputs)), [name], **attributes))
        return name

    def constant(self, value: Any) -> str:
        return self.add("Constant", value=numpy_helper.from_array(np.asarray(value, np.float32)))

    def stored(self, index: int) -> Any:
        return next(numpy_helper.to_array(item) for item in self.graph.initializer if item.name == self.inputs[index])

    def real(self, first: int, axis: int = 1) -> str:
        """Dequantise an input with the scale and the zero point that follow it."""
        return self.add("DequantizeLinear", *self.inputs[first : first + 3], axis=axis)

    def real_bias(self, index: int) -> str:
        if not self.inputs[index]:
            return ""
        scale = self.add("Mul", self.inputs[1], self.inputs[4])
        return self.add("Mul", self.add("Cast", self.inputs[index], to=TensorProto.FLOAT), scale)

    def then(self, operator: str, value: str, operand: str) -> str:
        return self.add(operator, value, operand) if operand else value

    def quantized(self, value: str, first: int) -> str:
        return self.add("QuantizeLinear", value, *self.inputs[first : first + 2]) if self.inputs[first] else value


def _quantized_operator(new: _Rewrite) -> str:
    operator = new.node.op_type.removeprefix("QLinear")
    attributes = {name: value for name, value in new.attributes.items() if name not in ("channels_last", "opset")}
    operands: Sequence[str]
    if operator == "Concat":
        operands, output = [new.real(first) for first in range(2, len(new.node.input), 3)], 0
    elif operator == "Where":
        operands, output = [new.inputs[0], new.real(1), new.real(4)], 7
    elif operator == "Conv":
        operands, output = [new.real(0), new.real(3, axis=0), new.real_bias(8)], 6
    elif operator in ("Add", "MatMul", "Mul"):
        operands, output = [new.real(0), new.real(3, axis=-1)], 6
    else:
        operands, output = [new.real(0)], 3
    return new.quantized(new.add(operator, *operands, **attributes), output)


def _quantized_gemm(new: _Rewrite) -> str:
    weight = new.real(3, axis=0 if new.attributes.get("transB") else 1)
    attributes = new.attributes | {"beta": new.attributes.get("alpha", 1.0)}
    return new.quantized(new.add("Gemm", new.real(0), weight, new.real_bias(6), **attributes), 7)


def _integer_product(new: _Rewrite) -> str:
    if new.node.op_type == "DynamicQuantizeMatMul":
        left, right, right_scale, right_zero, bias = new.inputs[:5]
        left = new.add("DynamicQuantizeLinear", left)
        left_scale, left_zero = f"{left}_scale", f"{left}_zero"
        new.nodes[-1].output.extend([left_scale, left_zero])
    else:
        left, right, left_scale, right_scale, left_zero, right_zero, bias = new.inputs[:7]
    left = new.add("DequantizeLinear", left, left_scale, left_zero)
    right = new.add("DequantizeLinear", right, right_scale, right_zero, axis=-1)
    return new.then("Add", new.add("MatMul", left, right), bias)


def _packed_product(new: _Rewrite) -> str:
    """Unpack weights of a few bits, which have a scale and a zero point for each block of a column."""
    rows, columns, bits = new.attributes["K"], new.attributes["N"], new.attributes.get("bits", 4)

    def unpacked(values: Any) -> Any:
        values = values.reshape(columns, -1)
        if values.dtype != np.uint8:
            return values
        return ((values[..., None].astype(np.int16) >> np.arange(0, 8, bits)) % 2**bits).reshape(columns, -1)

    blocks = np.arange(rows) // new.attributes["block_size"]
    zero = unpacked(new.stored(3))[:, blocks] if new.inputs[3] else 2 ** (bits - 1)
    weight = (unpacked(new.stored(1))[:, :rows] - zero) * new.stored(2).reshape(columns, -1)[:, blocks]
    weight = new.add("CastLike", new.constant(weight.T), new.inputs[0])
    return new.then("Add", new.add("MatMul", new.inputs[0], weight), new.inputs[5])


def _fused_layer(new: _Rewrite) -> str:
    own = {name: value for name, value in new.attributes.items() if not name.startswith("activation")}
    value = new.then("Add", new.add(new.node.op_type.removeprefix("Fused"), *new.inputs[:3], **own), new.inputs[3])
    activation, numbers = new.attributes.get("activation", "Identity"), new.attributes.get("activation_params", ())
    if activation == "Clip":
        return new.add(activation, value, *map(new.constant, numbers))
    named = {name: new.attributes.get(f"activation_{name}") for name in ("alpha", "beta", "gamma")}
    return new.add(activation, value, **(named | dict(zip(("alpha", "beta"), numbers, strict=False))))


def _fused_product(new: _Rewrite) -> str:
    left, right = ("ji" if new.attributes.get("transA") else "ij"), ("kj" if new.attributes.get("transB") else "jk")
    product = new.add("Einsum", *new.inputs[:2], equation=f"...{left},...{right}->...ik")
    return new.add("Mul", product, new.add("CastLike", new.constant(new.attributes.get("alpha", 1)), product))


_RULES: dict[str, Callable[[_Rewrite], str]] = {
    **{f"QLinear{name}": _quantized_operator for name in _QUANTIZED.split()},
    **dict.fromkeys(("DynamicQuantizeMatMul", "MatMulIntegerToFloat"), _integer_product),
    **dict.fromkeys(("FusedConv", "FusedGemm"), _fused_layer),
    "FusedMatMul": _fused_product,
    "MatMulNBits": _packed_product,
    "QGemm": _quantized_gemm,
}


def _rule_for(node: NodeProto) -> Callable[[_Rewrite], str] | None:
    if node.domain == "com.microsoft" and node.op_type in ("DequantizeLinear", "QuantizeLinear"):
        return lambda new: new.add(node.op_type, *new.inputs, **new.attributes)
    if node.op_type not in _RULES or node.domain not in ("", "com.microsoft"):
        return None
    is_permuted = any(map(attributes_of(node).get, ("channels_last", "transBatchA", "transBatchB")))
    return None if is_permuted else _RULES[node.op_type]
