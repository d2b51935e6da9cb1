"""Send the calls of a module's method to an ONNX graph, and leave to PyTorch what the graph cannot do."""

import warnings
from collections.abc import Callable, Sequence
from typing import Any

import torch
from torch import Tensor, nn

from oasis.networks.deploy.runtime import GraphError, Session

Runner = Callable[[Session, Sequence[Any], dict[str, Any]], Any]
"""Computes a call with a session, given the arguments and keywords; returns None if the graph does not take them."""


class GraphFallbackWarning(UserWarning):
    """A call that was meant for an ONNX graph runs in PyTorch."""


class GraphCall:
    """Stands in for a method of a module, so that the module keeps its class, attributes and state dict.

    The method itself runs on other devices and types, for gradients, for tools that follow torch's operators, such as
    the FLOP counter, and while the module differs from what it was when the graph was installed: in a weight, in
    training mode, or in the hooks of its layers. It has the float weights, so it never loses quality.
    """

    # No __dict__, which would be reset with a model's state.
    __slots__ = ("checksum", "hooks", "method", "module", "runner", "session", "training")

    def __init__(self, module: nn.Module, method: str, session: Session, runner: Runner) -> None:
        self.module, self.method, self.session, self.runner = module, method, session, runner
        weights, self.hooks, self.training = _inspect(module)
        self.checksum = checksum(weights)

    def __call__(self, *args: Any, **kwargs: Any) -> Any:
        """Call the graph if it applies, and the method otherwise."""
        if self._applies([value for value in (*args, *kwargs.values()) if isinstance(value, Tensor)]):
            try:
                if (result := self.runner(self.session, args, kwargs)) is not None:
                    return result
            except GraphError as error:
                warnings.warn(
                    f"{error}; this input runs in PyTorch, which is slower", GraphFallbackWarning, stacklevel=2
                )
        return getattr(type(self.module), self.method)(self.module, *args, **kwargs)

    def _applies(self, tensors: Sequence[Tensor]) -> bool:
        if torch.compiler.is_compiling() or torch.jit.is_tracing():  # type: ignore[attr-defined]
            return False
        if torch._C._len_torch_dispatch_stack():
            return False
        weights, hooks, training = _inspect(self.module)
        if hooks > self.hooks or training > self.training:
            return False
        if torch.is_grad_enabled() and any(tensor.requires_grad for tensor in (*tensors, *weights)):
            return False
        if not all(
            tensor.is_cpu and (tensor.dtype == torch.float32 or not tensor.is_floating_point())
            for tensor in (*tensors, *weights[:1])
        ):
            return False
        if checksum(weights) == self.checksum:
            return True
        warnings.warn(
            "the model's weights have changed, so it runs in PyTorch and without the speed-up of its ONNX graphs; run "
            "`oasis redundancy` on the new weights",
            GraphFallbackWarning,
            stacklevel=1,  # once, however many parts there are
        )
        return False


def _inspect(root: nn.Module) -> tuple[list[Tensor], int, int]:
    """Return the tensors of a state dict, the number of hooks below `root`, and that of modules in training mode.

    This runs at every call, and is several times as fast as `state_dict` or `modules`.
    """
    modules, seen = [root], {id(root), id(None)}
    weights: list[Any] = []
    hooks = training = 0
    for module in modules:
        weights += module._parameters.values()
        if module._buffers:
            weights += [x for name, x in module._buffers.items() if name not in module._non_persistent_buffers_set]
        hooks += module is not root and len(module._forward_hooks) + len(module._forward_pre_hooks)
        training += module.training
        for child in module._modules.values():
            if id(child) not in seen:
                seen.add(id(child))
                modules.append(child)  # type: ignore[arg-type]
    return [weight for weight in weights if weight is not None], hooks, training


def checksum(weights: Sequence[Tensor]) -> int:
    """Hash the values, in any memory format. Version counters would miss writes through ``.data`` and NumPy."""
    import xxhash  # the light package lacks it

    digest = xxhash.xxh3_64()
    for weight in weights:
        try:
            digest.update(weight.contiguous().numpy(force=True).data)
        except (TypeError, RuntimeError):  # a type or a layout that NumPy lacks, or no values at all
            if not weight.is_meta:
                digest.update(weight.to_dense().dequantize().contiguous().numpy(force=True).data)
    return digest.intdigest()


def remove_graphs(model: nn.Module) -> None:
    """Let a model run in PyTorch alone again, in place."""
    for module in model.modules():
        for name in [name for name, value in vars(module).items() if isinstance(value, GraphCall)]:
            delattr(module, name)
