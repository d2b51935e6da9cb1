"""Run ONNX graphs on the CPU with OpenVINO, in this process and without telemetry."""

import contextlib
import functools
import importlib
import math
import sys
import threading
from collections.abc import Iterator
from contextvars import ContextVar
from pathlib import Path
from types import ModuleType
from typing import Any

import numpy as np
import torch
from torch import Tensor

from oasis.networks.deploy.quantization import SYMMETRIC_PROPERTY

_CONVERTER = "openvino.tools.ovc"
"""OpenVINO's model converter, which reports its own import to Intel. Running a graph does not need it."""
MAX_COMPILED_SHAPES = 4
"""Input shapes that get a compiled graph of their own; tiles at the borders of a frame can have four sizes."""
_MUCH_LARGER, _FREE = 1.5, -1
_is_crop = ContextVar("is_crop", default=False)
Shapes = tuple[tuple[int, ...], ...]


class GraphError(RuntimeError):
    """OpenVINO cannot read, compile or run a graph."""


def import_openvino() -> ModuleType:
    """Import OpenVINO without its converter, so that nothing is sent and none of the user's settings changes.

    `openvino.convert_model` keeps working: it imports the converter on first use.
    """
    if "openvino" in sys.modules:
        return importlib.import_module("openvino")
    sys.modules[_CONVERTER] = None  # type: ignore[assignment]  # makes the import fail, which OpenVINO expects
    try:
        openvino = importlib.import_module("openvino")
    finally:
        sys.modules.pop(_CONVERTER, None)
    vars(openvino).setdefault("__getattr__", _converter_attribute)
    return openvino


def _converter_attribute(name: str) -> Any:
    if name != "convert_model":
        raise AttributeError(f"module 'openvino' has no attribute {name!r}")
    return importlib.import_module(_CONVERTER).convert_model


@functools.cache
def _core() -> Any:
    return import_openvino().Core()


def unavailable_reason() -> str | None:
    """Return why OpenVINO cannot run on this machine, or None if it can."""
    try:
        _core().get_property("CPU", "FULL_DEVICE_NAME")
    except (ImportError, OSError, RuntimeError) as error:
        return f"OpenVINO cannot be loaded ({_last_line(error)})"
    return None


def version() -> str:
    """Return the release of OpenVINO, such as "2026.5.1"."""
    return str(import_openvino().__version__).partition("-")[0]


def output_types(model: bytes) -> list[tuple[np.dtype[Any], tuple[int, ...]]]:
    """Return the type and the shape of each output of a graph with fixed input shapes, without running it."""
    return [(np.dtype(port.element_type.to_dtype()), tuple(port.shape)) for port in _core().read_model(model).outputs]


def kernel_seconds(model: bytes, example: Tensor) -> dict[str, float]:
    """Return the time of each kernel in one warm call of a graph, by the name of the node that it was made from."""
    request = _CompiledGraphs(model, torch.get_num_threads(), True)._compile((tuple(example.shape),), PERF_COUNT=True)
    means = []
    for _ in range(2):  # OpenVINO reports the mean of all calls
        _infer(request, [example.numpy()])
        means.append({kernel.node_name: kernel.real_time.total_seconds() for kernel in request.profiling_info})
    return {name: max(0.0, 2 * mean - means[0][name]) for name, mean in means[1].items()}


@contextlib.contextmanager
def running_crops() -> Iterator[None]:
    """Let the calls in a block share one graph for all sizes.

    A graph for one size rounds differently, and which sizes have one depends on earlier calls. With crops of many
    sizes, a resumed run would then give other pixels.
    """
    token = _is_crop.set(True)
    try:
        yield
    finally:
        _is_crop.reset(token)


class Session:
    """An ONNX graph that is called with tensors, at any size. Calls from several threads take turns.

    Only the first call at a size can compile. Float layers run in float32 on every CPU, with as many threads as torch
    uses.

    Args:
        model: The serialised graph, or the path of its file.
        int8_kernels: If False, quantised layers are computed in float32. They always are in files for TensorRT.
    """

    def __init__(self, model: bytes | Path, int8_kernels: bool = True) -> None:
        self.model, self.int8_kernels = model, int8_kernels
        self._by_threads: dict[int, _CompiledGraphs] = {}
        self._lock = threading.Lock()

    def __reduce__(self) -> tuple[Any, ...]:
        """Copy and pickle the graph, but not what was compiled from it."""
        return Session, (self.model, self.int8_kernels)

    def __call__(self, *inputs: Tensor) -> list[Tensor]:
        """Run the graph, and return new CPU tensors.

        Raises:
            GraphError: If the graph is damaged, or does not take these inputs.
        """
        arrays = [tensor.numpy(force=True) for tensor in inputs]
        try:
            with self._lock:
                return _infer(self._request(tuple(array.shape for array in arrays)), arrays)
        except RuntimeError as error:
            raise GraphError(f"OpenVINO cannot run the graph: {_last_line(error)}") from error

    @property
    def has_int8_layers(self) -> bool:
        """Whether the graph quantises the input of any layer."""
        import onnx  # the light package lacks it

        if isinstance(self.model, bytes):
            graph = onnx.load_from_string(self.model).graph
        else:
            graph = onnx.load(self.model, load_external_data=False).graph
        return any(node.op_type == "QuantizeLinear" for node in graph.node)

    def _request(self, shapes: Shapes) -> Any:
        threads = torch.get_num_threads()
        if threads not in self._by_threads:
            self._by_threads[threads] = _CompiledGraphs(self.model, threads, self.int8_kernels)
        return self._by_threads[threads].request(shapes)


class _CompiledGraphs:
    """One graph for each of a few input shapes, which is fastest, and one with free dimensions for all others.

    The first shapes get a graph of their own. A later one replaces the smallest only if it is much larger than all.
    """

    def __init__(self, model: bytes | Path, threads: int, int8_kernels: bool) -> None:
        self.model, self.threads, self.int8_kernels = model, threads, int8_kernels
        self.fixed: dict[Shapes, Any] = {}
        self.flexible: dict[Shapes, Any] = {}  # at most one

    def request(self, shapes: Shapes) -> Any:
        """Return an inference request that takes these shapes."""
        if _is_crop.get() and self._as_declared is not None and _takes(self._as_declared, shapes):
            return self._as_declared
        if shapes in self.fixed:
            return self.fixed[shapes]
        if len(self.fixed) >= MAX_COMPILED_SHAPES:
            flexible = self._flexible_request(shapes)  # it also takes over the shape that may be replaced
            if flexible is not None and _elements(shapes) < _MUCH_LARGER * max(map(_elements, self.fixed)):
                return flexible
        request = self._compile(shapes)
        if len(self.fixed) >= MAX_COMPILED_SHAPES:
            del self.fixed[min(self.fixed, key=_elements)]
        self.fixed[shapes] = request
        return request

    @functools.cached_property
    def _as_declared(self) -> Any:
        """A request with the free dimensions that the file declares; None if that does not compile."""
        with contextlib.suppress(RuntimeError):
            return self._compile(None)
        return None

    def _flexible_request(self, shapes: Shapes) -> Any:
        """Return a request for these shapes and all earlier ones; None if the graph needs fixed sizes."""
        try:
            inputs = zip(shapes, *self.fixed, *self.flexible, strict=True)
            common = tuple(
                tuple(sizes[0] if len(set(sizes)) == 1 else _FREE for sizes in zip(*seen, strict=True))
                for seen in inputs
            )
        except ValueError:  # another number of inputs or dimensions
            return None
        if common not in self.flexible:
            with contextlib.suppress(RuntimeError):
                self.flexible = {common: self._compile(common)}
        return self.flexible.get(common)

    def _compile(self, shapes: Shapes | None, **settings: Any) -> Any:
        graph = _core().read_model(self.model)
        if shapes is not None:
            if len(shapes) != len(graph.inputs):
                raise RuntimeError(f"it has {len(graph.inputs)} inputs, but got {len(shapes)}")
            graph.reshape({index: list(shape) for index, shape in enumerate(shapes)})
        settings |= {
            "PERFORMANCE_HINT": "LATENCY",
            "INFERENCE_PRECISION_HINT": "f32",  # the default is bfloat16 where the CPU has it
            "DYNAMIC_QUANTIZATION_GROUP_SIZE": "0",
            "INFERENCE_NUM_THREADS": self.threads,
            "ENABLE_CPU_PINNING": False,  # several processes would all take the first core
        }
        if not self.int8_kernels or graph.has_rt_info(["framework", SYMMETRIC_PROPERTY]):
            settings["LP_TRANSFORMS_MODE"] = False  # 8-bit weights saturate in the int8 kernels of CPUs without VNNI
        return _core().compile_model(graph, "CPU", settings).create_infer_request()


def _takes(request: Any, shapes: Shapes) -> bool:
    ports, given = request.model_inputs, (import_openvino().PartialShape(list(shape)) for shape in shapes)
    return len(ports) == len(shapes) and all(
        port.get_partial_shape().compatible(shape) for port, shape in zip(ports, given, strict=True)
    )


def _elements(shapes: Shapes) -> int:
    return sum(map(math.prod, shapes))


def _infer(request: Any, arrays: list[Any]) -> list[Tensor]:
    for index, (port, array) in enumerate(zip(request.model_inputs, arrays, strict=True)):
        arrays[index] = np.require(array, port.get_element_type().to_dtype(), ["C", "W"])  # alive during the call
        request.set_input_tensor(index, import_openvino().Tensor(arrays[index], shared_memory=True))
    outputs = [_bind_output(request, index) for index in range(len(request.model_outputs))]
    request.infer(share_outputs=True)
    return [
        torch.from_numpy(request.get_output_tensor(index).data.copy()) if output is None else output
        for index, output in enumerate(outputs)
    ]


def _bind_output(request: Any, index: int) -> Tensor | None:
    """Let an output be written into a new tensor; None if its shape is not known before the call."""
    port = request.model_outputs[index]
    if port.get_partial_shape().is_dynamic:
        return None
    array = np.empty(tuple(port.get_shape()), port.get_element_type().to_dtype())
    request.set_output_tensor(index, import_openvino().Tensor(array, shared_memory=True))
    return torch.from_numpy(array)


def _last_line(error: BaseException) -> str:
    """Return the cause; OpenVINO lists the source files that an error passed before it."""
    lines = [line.strip() for line in str(error).splitlines() if line.strip()]
    return lines[-1][:300] if lines else type(error).__name__
