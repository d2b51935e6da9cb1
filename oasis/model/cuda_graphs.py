"""CUDA graphs of the network's stages, captured once per input shape and replayed to remove launch overhead.

A graph keeps the weights, routing, attention backend and kernels of the first call with its shape.
"""

from collections.abc import Callable
from typing import Any

import torch
from torch import Tensor, nn
from torch.utils._pytree import tree_leaves, tree_map

from oasis.attention.kernels.cache import hold_cached_results
from oasis.core.runs.failures import is_out_of_memory
from oasis.core.runs.sections import report_sections_to
from oasis.errors import UserError
from oasis.model.oasis import Oasis
from oasis.model.wan_decoder import WanDecoder

WARM_UP = 3
"""Calls before the capture, in which libraries allocate workspaces and choose kernels, and tables are computed."""


def capture_graphs(model: Oasis) -> Oasis:
    """Let `model` replay the step from LQ clip to latents, and the Wan decoder's steps, and return it.

    Afterwards it stays on its device, in its dtype, with its routing; `release_graphs` frees the memory. For inference.
    UserError on other devices than CUDA.
    """
    _check_cuda(model.prompt)
    model.graphed = Graphs(model.latents)
    if isinstance(model.vae, WanDecoder):
        capture_decoder_steps(model.vae)
    return model


def capture_decoder_steps(decoder: WanDecoder) -> None:
    """Let a decoder replay its steps; it then decodes one clip at a time, because the state is that of the graph.

    UserError on other devices than CUDA.
    """
    _check_cuda(decoder.post_quant_conv.weight)
    setattr(decoder, "step_in_place", Graphs(decoder.step_in_place))  # noqa: B010 (a method, to mypy)


def release_graphs(model: nn.Module) -> None:
    """Free the memory of all graphs that a model may have; its next steps are captured again."""
    for part in model.modules():
        for step in (getattr(part, "graphed", None), getattr(part, "step_in_place", None)):
            if isinstance(step, Graphs):
                step.graph_of_shape.clear()


class Graphs:
    """A function of tensors that is captured at its first call with each shape and dtype, and then replayed."""

    def __init__(self, function: Callable[..., Any]) -> None:
        self.function = function
        self.graph_of_shape: dict[tuple[tuple[torch.Size, torch.dtype], ...], Graph] = {}

    @torch.no_grad()
    def __call__(self, *inputs: Any) -> Any:
        """Return the function's result, by capture or replay."""
        key = tuple((leaf.shape, leaf.dtype) for leaf in tree_leaves(inputs))
        if key not in self.graph_of_shape:
            # One pool for all shapes: they never run at once, and of a replay nothing is read after the next one.
            pool = next((graph.pool for graph in self.graph_of_shape.values()), None)
            self.graph_of_shape[key] = Graph(self.function, inputs, pool)
        return self.graph_of_shape[key](*inputs)


class Graph:
    """A function captured for inputs of one shape, with the tensors that it reads and writes."""

    def __init__(self, function: Callable[..., Any], inputs: tuple[Any, ...], pool: Any) -> None:
        self.inputs = tree_map(torch.clone, inputs)
        self.changed_inputs = {id(leaf) for leaf in tree_leaves(self.inputs)}
        device = tree_leaves(inputs)[0].device
        with hold_cached_results() as self.held_results:
            self.replay, self.output, self.pool = record_graph(lambda: function(*self.inputs), device, pool)

    def __call__(self, *inputs: Any) -> Any:
        """Replay. Inputs that the function changes in place are returned themselves, other outputs as copies."""
        for static, input_tensor in zip(tree_leaves(self.inputs), tree_leaves(inputs), strict=True):
            if static is not input_tensor:
                static.copy_(input_tensor)
        self.replay()
        return tree_map(lambda leaf: leaf if id(leaf) in self.changed_inputs else leaf.clone(), self.output)


def record_graph(function: Callable[[], Any], device: torch.device, pool: Any) -> tuple[Callable[[], None], Any, Any]:
    """Capture a call on CUDA; return a function that repeats it, its output, and the memory pool that holds it.

    UserError if something in it cannot be captured; running out of memory raises torch's own error.
    """
    with torch.cuda.device(device), report_sections_to(None):
        current, side_stream = torch.cuda.current_stream(), torch.cuda.Stream()
        side_stream.wait_stream(current)
        with torch.cuda.stream(side_stream):
            for _ in range(WARM_UP):
                function()
        current.wait_stream(side_stream)
        graph = torch.cuda.CUDAGraph()
        try:
            with torch.cuda.graph(graph, pool=pool):
                output = function()
        except RuntimeError as error:
            _raise_out_of_memory(error)
            reason = str(error).partition("\n")[0]
            raise UserError(
                f"this step cannot be captured in a CUDA graph ({reason}); run without CUDA graphs"
            ) from error
        return graph.replay, output, graph.pool()


def _check_cuda(weight: Tensor) -> None:
    if not weight.is_cuda:
        raise UserError(
            f"CUDA graphs need a CUDA device, but this model is on {weight.device}; move it to a GPU, or run without "
            "CUDA graphs"
        )


def _raise_out_of_memory(error: BaseException) -> None:
    """Raise the out-of-memory error that ended a capture; the error of ending the capture hides it."""
    cause: BaseException | None = error
    while cause is not None:
        if is_out_of_memory(cause):
            raise cause
        cause = cause.__context__
