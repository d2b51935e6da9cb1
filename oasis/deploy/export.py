"""Export a function of tensors as an ONNX graph, and check the graph against it."""

import io
import warnings
from collections.abc import Callable, Mapping, Sequence
from typing import Any

import torch
from torch import Tensor, nn

from oasis.deploy.runtime import GraphError, Session

OPSET = 17
"""The oldest that has all common operators, so that as many runtimes as possible take the file."""
FLOAT_ERROR = 1e-3
"""Largest error of a float graph, relative to the root mean square of the expected values."""
Axes = Mapping[int, str]
"""The names of the dimensions of a tensor that may have any size, by index."""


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
        return self.function[0](*inputs)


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
        owner: The module that holds its weights.
        example: Its arguments.
        inputs: The name and the free dimensions of each argument.
        outputs: The same for each result.
        metadata: Properties to store in the file.

    Raises:
        ExportError: If an operator has no ONNX equivalent, or an argument does not reach the result.
    """
    import onnx

    file = io.BytesIO()
    try:
        with warnings.catch_warnings(), torch.no_grad():
            warnings.simplefilter("ignore")
            # The newer exporter takes ten times as long, and an analysis exports dozens of variants.
            torch.onnx.export(
                _Function(function, owner),
                tuple(tensor.clone() for tensor in example),
                file,  # type: ignore[arg-type]
                dynamo=False,
                opset_version=OPSET,
                input_names=list(inputs),
                output_names=list(outputs),
                dynamic_axes={name: dict(axes) for name, axes in {**inputs, **outputs}.items()},
            )
    except Exception as error:  # the user's code runs under the tracer, and may raise anything
        lines = str(error).strip().splitlines() or [type(error).__name__]
        raise ExportError(lines[0].partition(". ")[0][:160]) from error
    model = onnx.load_from_string(file.getvalue())
    if [value.name for value in model.graph.input] != list(inputs):
        raise ExportError("tracing loses an input, as when it is converted to NumPy")
    onnx.helper.set_model_props(model, dict(metadata or {}))
    return bytes(model.SerializeToString())


def check_graph(graph: bytes, calls: Sequence[tuple[Sequence[Tensor], Sequence[Tensor]]]) -> None:
    """Raise ExportError unless a float graph reproduces some calls, each given as its arguments and its results."""
    session = Session(graph)
    for inputs, expected in calls:
        shape = "x".join(map(str, inputs[0].shape))
        try:
            outputs = session(*inputs)
        except GraphError as error:
            raise ExportError(f"its graph fails for an input of {shape}") from error
        if len(outputs) != len(expected) or not all(map(agrees, outputs, expected)):
            raise ExportError(f"its graph gives another result for an input of {shape}")


def agrees(actual: Tensor, expected: Tensor) -> bool:
    """Return whether two results of float32 computations are equal but for rounding."""
    if (actual.shape, actual.dtype) != (expected.shape, expected.dtype):
        return False
    error, size = (actual.double() - expected.double()).norm(), expected.double().norm()
    return bool(error <= FLOAT_ERROR * size + 1e-9)
