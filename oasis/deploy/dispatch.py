"""Send the calls of a module's method to an ONNX graph, and leave to PyTorch what the graph cannot do."""

import warnings
from collections.abc import Callable, Sequence
from typing import Any

import torch
from torch import Tensor, nn

from oasis.deploy.runtime import GraphError, Session

Runner = Callable[[Session, Sequence[Any], dict[str, Any]], Any]
"""Computes a call with a session, given the arguments and keywords; returns None if the graph does not take them."""


class GraphCall:
    """Stands in for a method of a module, so that the module keeps its class, attributes and state dict.

    The method itself runs on other devices and types, for gradients, and for tools that follow torch's operators, such
    as the FLOP counter. It has the float weights, so it never loses quality.
    """

    __slots__ = ("method", "module", "runner", "session")  # no __dict__, which would be reset with a model's state

    def __init__(self, module: nn.Module, method: str, session: Session, runner: Runner) -> None:
        self.module, self.method, self.session, self.runner = module, method, session, runner

    def __call__(self, *args: Any, **kwargs: Any) -> Any:
        """Call the graph if it applies, and the method otherwise."""
        if self._applies([value for value in (*args, *kwargs.values()) if isinstance(value, Tensor)]):
            try:
                if (result := self.runner(self.session, args, kwargs)) is not None:
                    return result
            except GraphError as error:
                warnings.warn(f"{error}; this input runs in PyTorch, which is slower", stacklevel=2)
        return getattr(type(self.module), self.method)(self.module, *args, **kwargs)

    def _applies(self, tensors: Sequence[Tensor]) -> bool:
        if torch.compiler.is_compiling() or torch.jit.is_tracing():  # type: ignore[attr-defined]
            return False
        if torch._C._len_torch_dispatch_stack():
            return False
        weight = next(self.module.parameters(), None)
        tensors = [*tensors, *([] if weight is None else [weight])]
        if torch.is_grad_enabled() and any(tensor.requires_grad for tensor in tensors):
            return False
        return all(
            tensor.is_cpu and (tensor.dtype == torch.float32 or not tensor.is_floating_point()) for tensor in tensors
        )


def remove_graphs(model: nn.Module) -> None:
    """Let a model run in PyTorch alone again, in place."""
    for module in model.modules():
        for name in [name for name, value in vars(module).items() if isinstance(value, GraphCall)]:
            delattr(module, name)
