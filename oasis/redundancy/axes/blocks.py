"""Blocks: replace residual blocks and transformer layers by the identity."""

import contextlib
import functools
from collections.abc import Hashable, Iterator
from typing import Any

import torch
from torch import Tensor, nn

from oasis.redundancy.axis import IMPORTANCE, Axis, Cut, NotApplicable, Plan, Step, Variant, ranked_batches
from oasis.redundancy.gradients import cell_sums, tap
from oasis.redundancy.network import Network, root_of, run

LEVELS = {0.05: False, 0.1: True, 0.25: True, 0.5: True}


class Skip(nn.Module):
    """Stands in for a removed block: returns its first argument."""

    def forward(self, x: Tensor, *_: Any, **__: Any) -> Tensor:
        """Return the input."""
        return x


class Blocks(Axis):
    """Finds the innermost modules that are the identity when their weights are zero."""

    name = "blocks"
    needs_gradients = True

    def __init__(self, network: Network) -> None:
        super().__init__(network)
        self.blocks = [name for name in _residual_blocks(network) if network.selects(name)]
        if not self.blocks:
            raise NotApplicable("no module adds its result to its input and returns one tensor")
        self._inputs: dict[str, Tensor] = {}

    @contextlib.contextmanager
    def probing(self) -> Iterator[None]:
        """Record what each block adds, and the gradient at its output."""
        with contextlib.ExitStack() as hooks:
            for name in self.blocks:
                block = self.network.root.get_submodule(name)
                hooks.enter_context(block.register_forward_pre_hook(functools.partial(self._keep_input, name)))
                hooks.enter_context(block.register_forward_hook(functools.partial(self._tap_output, name)))
            yield

    def _keep_input(self, name: str, _: nn.Module, args: Any) -> None:
        self._inputs[name] = args[0].detach().clone()  # the block may add in place

    def _tap_output(self, name: str, _: nn.Module, __: Any, output: Tensor) -> Tensor:
        delta = self._inputs.pop(name) - output.detach()

        def record(gradient: Tensor) -> None:
            # The layout is unknown: tokens and 5D features usually have their channels last, images first.
            self.effects.add(name, cell_sums(gradient * delta, 1 if delta.ndim == 4 else -1).sum(0, keepdim=True))

        return tap(output, record).clone()

    def single_removals(self) -> dict[Hashable, list[Step]]:
        """Return the removal of each block."""
        return {name: [Step(self.name, {name: []})] for name in self.blocks}

    def plan(self) -> Plan:
        """Rank blocks by error per FLOP."""
        importance = {name: float(error) for name, error in self.effects.means().items()}
        names, flops = [name for name in self.blocks if name in importance], self.network.flops
        if not names:
            raise NotApplicable("no gradient reaches a block; remove torch.no_grad() from the forward")
        cuts = [Cut({name: []}, 1, flops[name], importance[name] / max(flops[name], 1)) for name in names]
        cuts.sort(key=lambda cut: cut.error_per_flop)
        template = Variant(
            axis=self.name, name=self.name, level=0, description="{count} of {total} blocks removed", steps=()
        )
        return Plan(
            units=[self.unit(name, 0, importance[name], flops[name]) for name in names],
            batches=ranked_batches(
                template, {(IMPORTANCE, None): cuts, **self.random_orders(cuts)}, LEVELS, total=len(cuts)
            ),
            cuts=cuts,
        )

    @staticmethod
    def build(model: nn.Module, step: Step, calibrated: Network | None) -> nn.Module:
        """Replace the blocks, under every name that they have."""
        root = root_of(model)
        removed = {root.get_submodule(name) for name in step.units}
        for parent in list(root.modules()):
            parent._modules.update({name: Skip() for name, child in parent._modules.items() if child in removed})
        return model


def _residual_blocks(network: Network) -> list[str]:
    """Return the innermost residual modules that can be replaced by `Skip`, in execution order."""
    model = network.copy()
    root = root_of(model)
    blocks: list[str] = []
    for name, (args, kwargs) in _calls_that_keep_the_shape(model, network.small_example).items():
        is_innermost = not any(other.startswith(f"{name}.") for other in blocks)  # children finish first
        if is_innermost and _is_identity_without_weights(root.get_submodule(name), args, kwargs):
            blocks.append(name)
    return _replaceable(network, blocks)


def _calls_that_keep_the_shape(model: nn.Module, lq: Tensor) -> dict[str, tuple[Any, Any]]:
    calls: dict[str, tuple[Any, Any]] = {}
    unfit = set()

    def record(name: str, _: nn.Module, args: Any, kwargs: Any, output: Any) -> None:
        if args and isinstance(args[0], Tensor) and isinstance(output, Tensor) and output.shape == args[0].shape:
            calls.setdefault(name, (args, kwargs))
        else:
            unfit.add(name)

    with contextlib.ExitStack() as hooks:
        for name, module in root_of(model).named_modules():
            if name and any(module.children()) and next(module.parameters(), None) is not None:
                hooks.enter_context(module.register_forward_hook(functools.partial(record, name), with_kwargs=True))
        run(model, lq)
    return {name: call for name, call in calls.items() if name not in unfit}


@torch.no_grad()
def _is_identity_without_weights(module: nn.Module, args: Any, kwargs: Any) -> bool:
    if not args[0].is_floating_point():
        return False
    probe = torch.randn(args[0].shape, generator=torch.Generator().manual_seed(0)).to(args[0])
    zeros = {name: torch.zeros_like(weight) for name, weight in module.named_parameters()}
    output = torch.func.functional_call(module, zeros, (probe.clone(), *args[1:]), kwargs)
    # Some blocks end with a ReLU after the sum; they are the identity on what the block before them returns.
    return bool(torch.allclose(output, probe, atol=1e-4) or (args[0].min() >= 0 and output.equal(probe.relu())))


def _replaceable(network: Network, names: list[str]) -> list[str]:
    """Return the blocks without which the model still runs; a parent may read attributes of a block."""
    if not names:
        return []
    try:
        run(Blocks.build(network.copy(), Step(Blocks.name, dict.fromkeys(names, ())), None), network.small_example)
    except (AttributeError, TypeError, RuntimeError):
        half = len(names) // 2
        return _replaceable(network, names[:half]) + _replaceable(network, names[half:]) if half else []
    return names
