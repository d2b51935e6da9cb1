"""A second implementation of ONNX, against which OpenVINO is checked: it ignores some attributes without a word.

This is ONNX's reference evaluator, with torch's kernels for the operators that it computes in Python loops.
"""

import contextlib
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any

import numpy as np
import onnx
import torch
import torch.nn.functional as F
from onnx import NodeProto, helper, numpy_helper
from onnx.reference import ReferenceEvaluator
from torch import Tensor

from oasis.errors import one_line
from oasis.networks.deploy.runtime import GraphError, Session
from oasis.networks.loading.onnx_graph import evaluator_of, model_of
from oasis.networks.loading.onnx_operators import attributes_of, upgraded

Arrays = dict[str, Any]
_ROUNDING = 1e-3
"""The error, relative to the standard deviation of a result, up to which two implementations are equal."""
_INT8_FAILS = "they fail or saturate on this graph"


class ReferenceSession:
    """Runs a graph node by node; it is called like `deploy.runtime.Session`, and also computes in float32."""

    def __init__(self, model: bytes) -> None:
        self.model = model
        self._upgraded = upgraded(onnx.load_model_from_string(model))
        graph = self._upgraded.graph
        self.is_quantized = any("QuantizeLinear" in node.op_type for node in graph.node)
        self._opsets = {opset.domain: opset.version for opset in self._upgraded.opset_import}
        self._weights = {item.name: _widened(numpy_helper.to_array(item).copy()) for item in graph.initializer}
        self._last_use = {name: index for index, node in enumerate(graph.node) for name in _names_read(node)}
        self._last_use |= dict.fromkeys((value.name for value in graph.output), -1)
        self._evaluators: dict[int, ReferenceEvaluator] = {}

    def __reduce__(self) -> tuple[Any, ...]:
        """Copy and pickle the graph alone."""
        return ReferenceSession, (self.model,)

    def __call__(self, *inputs: Tensor) -> list[Tensor]:
        """Run the graph, and return new CPU tensors.

        Raises:
            GraphError: If a node cannot be computed.
        """
        values = self._feeds(inputs)
        for _ in self._steps(values):
            pass
        return [torch.tensor(np.ascontiguousarray(values[value.name])) for value in self._upgraded.graph.output]

    def first_difference(self, *inputs: Tensor) -> str | None:
        """Describe the first node that OpenVINO computes differently on its own; None if there is none."""
        values, tried = self._feeds(inputs), set[object]()
        for node in self._steps(values):
            expected, attributes = values.get(node.output[0]), attributes_of(node)
            if not isinstance(expected, np.ndarray) or expected.dtype.kind != "f" or "Random" in node.op_type:
                continue
            kind = node.op_type, expected.shape, tuple(item.SerializeToString() for item in node.attribute)
            if node.input and kind not in tried:
                tried.add(kind)
                with contextlib.suppress(GraphError):
                    if _error(self._in_openvino(node, values)[0], expected) > _ROUNDING * expected.std() + 1e-6:
                        shown = (f"{name}={value}" for name, value in attributes.items() if len(str(value)) < 30)
                        return f"{node.op_type}({', '.join(shown)})"
        return None

    def _feeds(self, inputs: Sequence[Tensor]) -> Arrays:
        ports = [value for value in self._upgraded.graph.input if value.name not in self._weights]
        values = dict(self._weights)
        for port, tensor in zip(ports, inputs, strict=True):
            dtype = helper.tensor_dtype_to_np_dtype(port.type.tensor_type.elem_type)
            values[port.name] = _widened(tensor.numpy(force=True).astype(dtype))
        return values

    def _steps(self, values: Arrays) -> Iterator[NodeProto]:
        """Add the results of each node to `values`, yield the node, and free what no later one reads."""
        for index, node in enumerate(self._upgraded.graph.node):
            try:
                values.update(zip(node.output, map(_widened, self._compute(index, node, values)), strict=False))
            except MemoryError:
                raise
            except Exception as error:  # from NumPy, torch, ONNX or OpenVINO
                raise GraphError(f"its {node.op_type} cannot be computed ({one_line(error, 160)})") from error
            yield node
            for name in _names_read(node):
                if self._last_use[name] == index:
                    values.pop(name, None)

    def _compute(self, index: int, node: NodeProto, values: Arrays) -> Sequence[Any]:
        if node.domain:
            return self._in_openvino(node, values)
        if node.op_type in _KERNELS and len(node.output) == 1:
            tensors = [
                torch.from_numpy(np.require(values[name], None, ["C", "W"])) if name else None for name in node.input
            ]
            with contextlib.suppress(NotImplementedError):
                return [_KERNELS[node.op_type](attributes_of(node), *tensors).numpy()]
        feeds = {name: values[name] for name in _names_read(node) if name in values}
        try:
            if index not in self._evaluators:
                self._evaluators[index] = evaluator_of(node, feeds, self._opsets)
            with np.errstate(all="ignore"):
                return list(self._evaluators[index].run(None, feeds))
        except (RuntimeError, ValueError):  # the evaluator lacks a few operators and modes
            return self._in_openvino(node, values)

    def _in_openvino(self, node: NodeProto, values: Arrays) -> list[Any]:
        data, *others = dict.fromkeys(filter(None, node.input))
        tensor = torch.tensor(np.array(values[data]))
        port = helper.make_tensor_type_proto(helper.np_dtype_to_tensor_dtype(values[data].dtype), tensor.shape)
        constants = {name: numpy_helper.from_array(np.asarray(values[name]), name) for name in others}
        session = Session(model_of(node, {data: port}, constants, self._opsets))
        return [output.numpy() for output in session(tensor)]


def checked(session: Session, probe: Tensor) -> tuple[Session | ReferenceSession, str]:
    """Return the fastest session that computes a graph as the standard defines it, and why it is not the given one.

    Raises:
        GraphError: If the reference implementation cannot run the graph on `probe`.
    """
    assert isinstance(session.model, bytes)
    reference, reason = ReferenceSession(session.model), ""
    if reference.is_quantized and _saturates(session, probe):
        session, reason = Session(session.model, int8_kernels=False), _INT8_FAILS
    expected = max(reference(probe), key=Tensor.numel).float()
    error = _session_error(session, probe, expected)
    if error <= _ROUNDING * expected.std() + 1e-6:
        return session, reason
    if node := reference.first_difference(probe):
        return reference, f"OpenVINO computes its {node} differently"
    # Rounding flips levels in a quantised graph, but does no more than rounding the input to 8 bits does.
    tolerance = _session_error(reference, _nudged(probe), expected)
    if error <= tolerance:
        return session, reason
    in_float = Session(session.model, int8_kernels=False)
    if _session_error(in_float, probe, expected) <= tolerance:
        return in_float, _INT8_FAILS
    return reference, "OpenVINO gives another result" if np.isfinite(error) else "OpenVINO cannot run it"


def _saturates(session: Session, probe: Tensor) -> bool:
    """Return whether the int8 kernels err by far more than rounding at full contrast, as they can without VNNI."""
    is_bright = torch.rand(probe.shape, generator=torch.Generator().manual_seed(1)) < 0.5
    extreme, in_float = torch.where(is_bright, probe.max(), probe.min()), Session(session.model, int8_kernels=False)
    try:
        expected = max(in_float(extreme), key=Tensor.numel).float()
    except GraphError:
        return False
    return _session_error(session, extreme, expected) > 3 * _session_error(in_float, _nudged(extreme), expected)


def _nudged(probe: Tensor) -> Tensor:
    """Move every value by about one of 255 levels."""
    signs = torch.randint(2, probe.shape, generator=torch.Generator().manual_seed(0)) * 2 - 1
    return (probe + signs * (probe.max() - probe.min()) / 255).clamp(probe.min(), probe.max())


def _session_error(session: Session | ReferenceSession, probe: Tensor, expected: Tensor) -> float:
    try:
        return _error(max(session(probe), key=Tensor.numel).numpy(), expected.numpy())
    except GraphError:
        return np.inf


def _error(actual: Any, expected: Any) -> float:
    if actual.shape != expected.shape:
        return np.inf
    return float(np.square(np.nan_to_num(actual) - np.nan_to_num(expected), dtype=np.float64).mean() ** 0.5)


def _widened(value: Any) -> Any:
    if isinstance(value, np.ndarray | np.generic):
        return np.asarray(value, np.float32 if value.dtype == np.float16 else None)
    return value


def _names_read(node: NodeProto) -> list[str]:
    """Return the inputs of a node, and those of the nodes in its branches and loops."""
    inner = (name for item in node.attribute for child in item.g.node for name in _names_read(child))
    return [*filter(None, node.input), *inner]


def _padded(options: Mapping[str, Any], values: Tensor, kernel: Sequence[int], fill: float = 0) -> Tensor:
    dims, mode = len(kernel), options.get("auto_pad", "NOTSET")
    pads = options.get("pads", [0] * 2 * dims)
    if mode.startswith("SAME"):
        geometry = values.shape[2:], kernel, options.get("strides", [1] * dims), options.get("dilations", [1] * dims)
        totals = [max((k - 1) * d - (size - 1) % s, 0) for size, k, s, d in zip(*geometry, strict=True)]
        starts = [(total + (mode == "SAME_LOWER")) // 2 for total in totals]
        pads = [*starts, *(total - start for total, start in zip(totals, starts, strict=True))]
    return F.pad(values, [pads[axis + end] for axis in reversed(range(dims)) for end in (0, dims)], value=fill)


def _convolution(options: Mapping[str, Any], values: Tensor, weight: Tensor, bias: Tensor | None = None) -> Any:
    geometry = options.get("strides", 1), 0, options.get("dilations", 1), options.get("group", 1)
    return getattr(F, f"conv{weight.ndim - 2}d")(_padded(options, values, weight.shape[2:]), weight, bias, *geometry)


def _integer_convolution(options: Mapping[str, Any], values: Tensor, weight: Tensor, *zeros: Tensor | None) -> Any:
    zero, weight_zero = (torch.zeros(()) if item is None else item.double() for item in (*zeros, None, None)[:2])
    weight = weight.double() - weight_zero.view(-1, *[1] * (weight.ndim - 1))
    return _convolution(options, values.double() - zero, weight).round().int()


def _transposed_convolution(options: Mapping[str, Any], values: Tensor, weight: Tensor, bias: Any = None) -> Any:
    dims, mode = weight.ndim - 2, options.get("auto_pad", "NOTSET")
    strides, extra = options.get("strides", [1] * dims), np.array(options.get("output_padding", [0] * dims))
    geometry = strides, 0, 0, options.get("group", 1), options.get("dilations", 1)
    full = getattr(F, f"conv_transpose{dims}d")(values, weight, None, *geometry)
    starts, ends = np.array(options.get("pads", [0] * 2 * dims)).reshape(2, dims)
    if "output_shape" in options or mode.startswith("SAME"):
        totals = full.shape[2:] + extra - options.get("output_shape", np.multiply(values.shape[2:], strides))[-dims:]
        starts = np.maximum(totals + (mode != "SAME_UPPER"), 0) // 2
        ends = totals - starts
    output = _padded({"pads": [*(-starts).tolist(), *(extra - ends).tolist()]}, full, weight.shape[2:])
    return output if bias is None else output + bias.view(-1, *[1] * dims)


def _pool(kind: str, options: Mapping[str, Any], values: Tensor) -> Any:
    kernel, is_ceiled = options["kernel_shape"], bool(options.get("ceil_mode"))
    if max(options.get("dilations", [1])) > 1 or (is_ceiled and any(options.get("pads", ()))):
        raise NotImplementedError

    def pooled(inputs: Tensor, fill: float) -> Any:
        pool = getattr(F, f"{kind}_pool{len(kernel)}d")
        return pool(
            _padded(options, inputs.float(), kernel, fill), kernel, options.get("strides", 1), ceil_mode=is_ceiled
        )

    if kind == "max":
        return pooled(values, -np.inf).to(values.dtype)
    return pooled(values, 0) / pooled(torch.ones_like(values[:1, :1]), options.get("count_include_pad", 0))


def _grid_sample(options: Mapping[str, Any], values: Tensor, grid: Tensor) -> Tensor:
    mode = options.get("mode", "linear")
    mode = f"bi{mode}" if mode in ("linear", "cubic") else mode
    return F.grid_sample(values, grid, mode, options.get("padding_mode", "zeros"), bool(options.get("align_corners")))


_KERNELS: dict[str, Callable[..., Tensor]] = {
    "AveragePool": lambda *arguments: _pool("avg", *arguments),
    "Conv": _convolution,
    "ConvInteger": _integer_convolution,
    "ConvTranspose": _transposed_convolution,
    "Erf": lambda _, values: values.erf(),
    "Gelu": lambda options, values: F.gelu(values, approximate=options.get("approximate", "none")),
    "GridSample": _grid_sample,
    "MaxPool": lambda *arguments: _pool("max", *arguments),
}
"""Each takes the attributes and the inputs of a node, and raises NotImplementedError to leave it to the evaluator."""
