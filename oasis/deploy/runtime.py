"""Run ONNX graphs on the CPU with OpenVINO, in this process and without telemetry."""

import functools
import importlib
import sys
from collections import OrderedDict
from collections.abc import Sequence
from pathlib import Path
from types import ModuleType
from typing import Any

import numpy as np
import torch
from torch import Tensor

_CONVERTER = "openvino.tools.ovc"
"""OpenVINO's model converter, which reports its own import to Intel. Running a graph does not need it."""
MAX_COMPILED_SHAPES = 4
"""Compiled graphs that a session caches; tiles at the borders of a frame can have four sizes."""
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
        del sys.modules[_CONVERTER]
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


class Session:
    """An ONNX graph that is called with tensors. It is compiled for each input shape, which makes it faster.

    Float layers run in float32 on every CPU, with as many threads as torch uses.

    Args:
        model: The serialised graph, or the path of its file.
    """

    def __init__(self, model: bytes | Path) -> None:
        self.model = model
        self._requests = OrderedDict[tuple[Shapes, int], Any]()

    def __reduce__(self) -> tuple[Any, ...]:
        """Copy and pickle the graph, but not what was compiled from it."""
        return Session, (self.model,)

    def __call__(self, *inputs: Tensor) -> list[Tensor]:
        """Run the graph, and return new CPU tensors.

        Raises:
            GraphError: If the graph is damaged, or does not take these inputs.
        """
        openvino = import_openvino()
        arrays = [tensor.numpy(force=True) for tensor in inputs]
        try:
            request = self._request(tuple(array.shape for array in arrays))
            for index, (port, array) in enumerate(zip(request.model_inputs, arrays, strict=True)):
                array = np.require(array, port.get_element_type().to_dtype(), ["C", "W"])
                request.set_input_tensor(index, openvino.Tensor(array, shared_memory=True))
                arrays[index] = array  # must stay alive during the call
            outputs = [_bind_output(request, index) for index in range(len(request.model_outputs))]
            request.infer(share_outputs=True)
        except RuntimeError as error:
            raise GraphError(f"OpenVINO cannot run the graph: {_last_line(error)}") from error
        return [
            torch.from_numpy(request.get_output_tensor(index).data.copy()) if output is None else output
            for index, output in enumerate(outputs)
        ]

    def kernels(self, shapes: Sequence[Sequence[int]]) -> list[dict[str, str]]:
        """Return the kernels that run for some input shapes: `layerType`, `runtimePrecision`, `originalLayersNames`."""
        graph = self._request(tuple(map(tuple, shapes))).get_compiled_model().get_runtime_model()
        keys = ("layerType", "runtimePrecision", "originalLayersNames", "primitiveType")
        return [{key: str(node.get_rt_info()[key].value) for key in keys} for node in graph.get_ordered_ops()]

    def _request(self, shapes: Shapes) -> Any:
        key = shapes, torch.get_num_threads()
        if key not in self._requests:
            if len(self._requests) >= MAX_COMPILED_SHAPES:
                self._requests.popitem(last=False)
            self._requests[key] = self._compile(*key).create_infer_request()
        self._requests.move_to_end(key)
        return self._requests[key]

    def _compile(self, shapes: Shapes, threads: int) -> Any:
        graph = _core().read_model(self.model)
        if len(shapes) != len(graph.inputs):
            raise RuntimeError(f"it has {len(graph.inputs)} inputs, but got {len(shapes)}")
        graph.reshape({index: list(shape) for index, shape in enumerate(shapes)})
        settings = {
            "PERFORMANCE_HINT": "LATENCY",
            "INFERENCE_PRECISION_HINT": "f32",  # the default is bfloat16 where the CPU has it
            "DYNAMIC_QUANTIZATION_GROUP_SIZE": "0",
            "INFERENCE_NUM_THREADS": threads,
            "ENABLE_CPU_PINNING": False,  # several processes would all take the first core
        }
        return _core().compile_model(graph, "CPU", settings)


def _bind_output(request: Any, index: int) -> Tensor | None:
    """Let an output be written into a new tensor; None if its shape depends on the values of the input."""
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
