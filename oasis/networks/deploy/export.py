"""Export a function of tensors as an ONNX graph, and check the graph against it."""

import io
import re
import warnings
from collections.abc import Callable, Mapping, Sequence
from typing import Any

import torch
from torch import Tensor, nn
from torch.utils._python_dispatch import _disable_current_modes

from oasis.core.runs.failures import is_out_of_memory
from oasis.errors import one_line
from oasis.networks.deploy.denoising import filters_of
from oasis.networks.deploy.no_ops import remove_no_ops
from oasis.networks.deploy.quantization import file_properties
from oasis.networks.deploy.runtime import GraphError, Session

OPSET = 17
"""The oldest that has all common operators, so that as many runtimes as possible take the file."""
TESTED_TORCH = "2.16.0"
"""A release that has the TorchScript exporter."""
FLOAT_ERROR = 1e-3
"""Largest error of a float graph, relative to the root mean square of the expected values."""
Axes = Mapping[int, str]
"""The names of the dimensions of a tensor that may have any size, by index."""
_FAILED_ALLOCATION = re.compile("failed to allocate|cannot allocate", re.IGNORECASE)  # OpenVINO, libc


class ExportError(RuntimeError):
    """A function cannot be exported, or its graph computes something else."""


class _Function(nn.Module):
    """What the exporter takes. It never switches the mode of the user's module, which may do more than set a flag."""

    def __init__(self, function: Callable[..., Any], owner: nn.Module) -> None:
        super().__init__()
        self.function, self.owner, self.training = [function], owner, False

    def train(self, mode: bool = True) -> "_Function":
        return self

    def forward(self, *inputs: Tensor) -> Any:
        torch._C._jit_set_onnx_log_enabled(False)  # the exporter turns it on, and prints the whole graph if it fails
        result = self.function[0](*inputs)
        for noise_filter in filters_of(self.owner).values():
            result = noise_filter.apply(result)
        return result


def export_graph(
    function: Callable[..., Any],
    owner: nn.Module,
    example: Sequence[Tensor],
    inputs: Mapping[str, Axes],
    outputs: Mapping[str, Axes],
    metadata: Mapping[str, str] | None = None,
) -> bytes:
    """Trace a function on an example, and return one self-contained ONNX file.

    Tracing records the path that the example takes, so check the result with `check_graph` at other sizes.

    Args:
        function: Takes tensors, and returns a tensor or a flat sequence of them.
        owner: The module that holds its weights. If it has a noise filter, the result is frames, and is filtered.
        example: Its arguments.
        inputs: The name and the free dimensions of each argument.
        outputs: The same for each result.
        metadata: Properties to store in the file.

    Raises:
        ExportError: If an operator has no ONNX equivalent, an argument does not reach the result, or torch cannot
            export at all.
    """
    import onnx

    try:
        model = onnx.load_from_string(_trace(_Function(function, owner), example, inputs, outputs))
    except Exception as error:  # the user's code runs under the tracer, and may raise anything
        raise_if_out_of_memory(error)
        lines = str(error).strip().splitlines() or [type(error).__name__]
        raise ExportError(unavailable_reason() or lines[0].partition(". ")[0][:160]) from error
    if [value.name for value in model.graph.input] != list(inputs):
        raise ExportError("tracing loses an input, as when it is converted to NumPy")
    remove_no_ops(model)
    onnx.helper.set_model_props(model, {**file_properties(owner), **(metadata or {})})
    return bytes(model.SerializeToString())


def _trace(
    module: nn.Module, example: Sequence[Tensor], inputs: Mapping[str, Axes], outputs: Mapping[str, Axes]
) -> bytes:
    file = io.BytesIO()
    # A dispatch mode, such as a FLOP counter or a simulated device, hides operators from the tracer.
    with warnings.catch_warnings(), torch.no_grad(), _disable_current_modes():
        warnings.simplefilter("ignore")
        # The newer exporter takes ten times as long, and an analysis exports dozens of variants.
        torch.onnx.export(
            module,
            tuple(tensor.clone() for tensor in example),
            file,  # type: ignore[arg-type]
            dynamo=False,
            opset_version=OPSET,
            input_names=list(inputs),
            output_names=list(outputs),
            dynamic_axes={name: dict(axes) for name, axes in {**inputs, **outputs}.items()},
        )
    return file.getvalue()


def unavailable_reason() -> str | None:
    """Return why this version of torch cannot export even a single ReLU, or None if it can."""
    try:
        _trace(_Function(torch.relu, nn.Module()), [torch.zeros(1)], {"input": {}}, {"output": {}})
    except Exception as error:  # the exporter is deprecated, and nobody knows how its removal will show
        raise_if_out_of_memory(error)
        return (
            f"torch {torch.__version__} cannot export any network with its TorchScript exporter; install "
            f"torch=={TESTED_TORCH} ({one_line(error, 60)})"
        )
    return None


def raise_if_out_of_memory(error: BaseException) -> None:
    """Raise a memory error if an error or one of its causes means that memory ran out, which is no fault of a model."""
    if isinstance(error, MemoryError | torch.OutOfMemoryError):
        raise error
    if is_out_of_memory(error) or _FAILED_ALLOCATION.search(str(error)):
        raise MemoryError(one_line(error, 300)) from error
    if error.__cause__ is not None:
        raise_if_out_of_memory(error.__cause__)


def check_graph(graph: bytes, calls: Sequence[tuple[Sequence[Tensor], Sequence[Tensor]]]) -> None:
    """Raise ExportError unless a float graph reproduces some calls, each given as its arguments and its results."""
    session = Session(graph)
    for inputs, expected in calls:
        shape = "x".join(map(str, inputs[0].shape))
        try:
            outputs = session(*inputs)
        except GraphError as error:
            raise_if_out_of_memory(error)
            raise ExportError(f"its graph fails for an input of {shape}") from error
        if len(outputs) != len(expected) or not all(map(agrees, outputs, expected)):
            raise ExportError(f"its graph gives another result for an input of {shape}")


def agrees(actual: Tensor, expected: Tensor) -> bool:
    """Return whether two results of float32 computations are equal but for rounding."""
    if (actual.shape, actual.dtype) != (expected.shape, expected.dtype):
        return False
    error, size = (actual.double() - expected.double()).norm(), expected.double().norm()
    return bool(error <= FLOAT_ERROR * size + 1e-9)
