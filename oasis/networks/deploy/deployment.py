"""How a model is run: in PyTorch, with channels-last weights, or with ONNX graphs instead of its methods."""

import contextlib
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field

import torch
from torch import nn

from oasis.networks.deploy.dispatch import GraphCall, Runner
from oasis.networks.deploy.runtime import Session

EAGER, CHANNELS_LAST, OPENVINO = "eager PyTorch", "channels-last PyTorch", "OpenVINO"
MODES = (EAGER, CHANNELS_LAST, OPENVINO)


@dataclass(frozen=True)
class Graph:
    """An ONNX file that computes a method of a module.

    Attributes:
        file: Its path in a reduced folder.
        content: Its bytes.
        module: The name of the module within the loaded model.
        method: The name of the method.
        runner: Converts between the method's arguments and the graph's.
    """

    file: str
    content: bytes
    module: str
    method: str
    runner: Runner


@dataclass
class Deployment:
    """One of `MODES`, with the graphs that it needs. Sessions are compiled on first use, and kept."""

    mode: str = EAGER
    graphs: Sequence[Graph] = ()
    _sessions: dict[str, Session] = field(default_factory=dict, repr=False)
    _sizes: set[tuple[int, ...]] = field(default_factory=set, repr=False)

    def install(self, model: nn.Module) -> None:
        """Make a model run in this way, in place."""
        for weight in _convolution_weights(model) if self.mode == CHANNELS_LAST else ():
            weight.data = weight.data.contiguous(memory_format=torch.channels_last)
        for graph in self.graphs:
            module = model.get_submodule(graph.module)
            session = self._sessions.setdefault(graph.file, Session(graph.content))
            vars(module)[graph.method] = GraphCall(module, graph.method, session, graph.runner)

    @contextlib.contextmanager
    def installed(self, model: nn.Module) -> Iterator[None]:
        """Make a model run in this way during a block, which needs no copy of it."""
        weights = [(weight, weight.data) for weight in _convolution_weights(model)]
        self.install(model)
        try:
            yield
        finally:
            for weight, data in weights:
                weight.data = data
            for graph in self.graphs:
                del vars(model.get_submodule(graph.module))[graph.method]

    def needs_warm_up(self, size: Sequence[int]) -> bool:
        """Return whether graphs must still be compiled for clips of this size; the caller is expected to do so."""
        is_new = tuple(size) not in self._sizes
        self._sizes.add(tuple(size))
        return is_new and bool(self.graphs)

    def release(self) -> None:
        """Free the memory of the compiled graphs."""
        self._sizes.clear()
        self._sessions.clear()


def _convolution_weights(model: nn.Module) -> list[torch.Tensor]:
    return [layer.weight for layer in model.modules() if isinstance(layer, nn.Conv2d | nn.ConvTranspose2d)]
