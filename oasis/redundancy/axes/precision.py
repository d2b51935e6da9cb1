"""Precision: run layers in bfloat16, float16 or int8; a type without fast kernels is simulated."""

import contextlib
import functools
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any

import torch
from torch import Tensor, nn

from oasis.networks.base import PublishedNetwork, Recurrent
from oasis.networks.custom import CustomNetwork
from oasis.networks.state import seeded
from oasis.redundancy import int8
from oasis.redundancy.axis import IMPORTANCE, Axis, Cut, Plan, Step, Variant, ranked_batches
from oasis.redundancy.gradients import OUT_OF_MEMORY, cell_sums, tap
from oasis.redundancy.layers import channel_dim
from oasis.redundancy.network import Network, is_frame_wise, root_of, run
from oasis.redundancy.wrappers import Autocast, Wrapped
from oasis.runs.timing import measure

HALF_TYPES = ("bfloat16", "float16")
INT8_LEVELS = {0.5: True, 0.75: False, 0.9: False, 1.0: False}
MIN_INT8_SHARE = 0.25
"""If the int8 kernel covers a smaller share of the FLOPs, all layers are simulated instead."""
MAX_SLOWDOWN = 1.5
"""A type whose convolution is slower than float32 by more than this has no native kernel, and is only simulated."""
_LAYERS = (nn.Linear, nn.Conv1d, nn.Conv2d, nn.Conv3d)


class Precision(Axis):
    """Runs the whole model in each 16-bit type, and ranks layers by the effect of int8 activations."""

    name = "precision"

    def __init__(self, network: Network) -> None:
        super().__init__(network)
        self.layers = {
            name: layer
            for name, layer in network.root.named_modules()
            if isinstance(layer, _LAYERS) and network.flops[name] and network.selects(name)
        }
        self.needs_gradients = bool(self.layers)

    @contextlib.contextmanager
    def probing(self) -> Iterator[None]:
        """Record the gradient at the input of every layer."""
        with contextlib.ExitStack() as hooks:
            for name, layer in self.layers.items():
                hooks.enter_context(layer.register_forward_pre_hook(functools.partial(self._tap_input, name)))
            yield

    def _tap_input(self, name: str, layer: nn.Module, args: Any) -> Any:
        if not args:
            return None
        inputs, dim = args[0].detach(), channel_dim(layer, args[0])

        def record(gradient: Tensor) -> None:
            effect = gradient * (_rounded(inputs, "int8") - inputs)
            self.effects.add(name, cell_sums(effect.sum(dim, keepdim=True), dim))

        return (tap(args[0], record), *args[1:])

    def plan(self) -> Plan:
        """Execute a 16-bit type if the device has kernels for it, and simulate it otherwise."""
        device = self.network.options.device
        slowdowns = {dtype: half_precision_slowdown(dtype, device) for dtype in HALF_TYPES}
        slow = [dtype for dtype, ratio in slowdowns.items() if ratio > MAX_SLOWDOWN]
        is_partial = self.network.options.modules != "*"  # autocast would change the other modules too
        batches = [
            [self._half_variant(dtype, simulated=dtype in slow or is_partial)]
            for dtype in HALF_TYPES
            if self.layers or dtype not in slow
        ]
        note = f"this device has no fast kernels for {' or '.join(slow)}" if slow else ""
        importance, flops = {name: float(error) for name, error in self.effects.means().items()}, self.network.flops
        names = [name for name in self.layers if name in importance]
        batches += self._int8_batches({name: importance[name] for name in names})
        units = [self.unit(name, 0, importance[name], flops[name]) for name in names]
        return Plan(units=units, batches=batches, note=note)

    def _int8_batches(self, importance: Mapping[str, float]) -> list[list[Variant]]:
        """Quantise the least sensitive layers first: convolutions on a real kernel, or all layers in simulation."""
        flops = self.network.flops
        names = [name for name in importance if int8.is_supported(self.layers[name])]
        is_worth_it = sum(flops[name] for name in names) >= MIN_INT8_SHARE * self.network.count.total
        settings = self._kernel_settings(names) if names and is_worth_it else None
        cuts = [
            Cut({name: []}, 1, flops[name], importance[name] / flops[name])
            for name in (names if settings else importance)
        ]
        cuts.sort(key=lambda cut: cut.error_per_flop)
        template = Variant(
            axis=self.name,
            name="int8",
            level=0,
            description=f"{{count}} of {{total}} {'convolutions' if settings else 'layers'} in int8",
            steps=(Step(self.name, settings=settings or {"dtype": "int8", "simulated": True}),),
            execution="real" if settings else "simulated",
            flops_ratio=1.0,
        )
        rankings = {(IMPORTANCE, None): cuts, **self.random_orders(cuts)}
        return ranked_batches(template, rankings, INT8_LEVELS, total=len(cuts)) if cuts else []

    def _kernel_settings(self, names: Sequence[str]) -> dict[str, Any] | None:
        """Return the settings with which the model runs on a fast int8 kernel, or None if there are none."""
        if not has_fast_int8(self.network.options.device):
            return None
        # A single-image model runs on one image here, so the layout cannot be tried on its batches.
        common = {"dtype": "int8", "simulated": False, "contiguous_batches": is_frame_wise(self.network.model)}
        for contiguous in (False, True):
            step = Step(self.name, dict.fromkeys(names, ()), common | {"contiguous": contiguous})
            with contextlib.suppress(RuntimeError, *OUT_OF_MEMORY):
                run(self.build(self.network.copy(), step, None), self.network.example)
                return dict(step.settings)
        return None

    def _half_variant(self, dtype: str, *, simulated: bool) -> Variant:
        units: dict[str, list[int]] = {name: [] for name in self.layers} if simulated else {}
        return Variant(
            axis=self.name,
            name=dtype,
            level=1.0,
            description=dtype,
            steps=(Step(self.name, units, {"dtype": dtype, "simulated": simulated}),),
            execution="simulated" if simulated else "real",
            flops_ratio=1.0,
        )

    @staticmethod
    def build(model: nn.Module, step: Step, calibrated: Network | None) -> nn.Module:
        """Wrap the model in autocast, give convolutions the int8 kernel, or make layers round their operands."""
        dtype = step.settings["dtype"]
        if step.settings["simulated"]:
            for name in step.units:
                _simulate(root_of(model).get_submodule(name), dtype)
            return model
        if dtype == "int8":
            layout = {name: bool(step.settings.get(name)) for name in ("contiguous", "contiguous_batches")}
            for name, layer in root_of(model).named_modules():  # some may have gone with a removed block
                if name in step.units:
                    int8.convert(layer, **layout)
            return model
        if dtype not in HALF_TYPES:
            raise KeyError(dtype)
        return _with_autocast(model, getattr(torch, dtype))


def half_precision_slowdown(dtype: str, device: str) -> float:
    """Return the measured time of a typical convolution in a 16-bit type, as a multiple of its time in float32."""
    return _slowdown(lambda layer: layer.to(getattr(torch, dtype)), device)


def has_fast_int8(device: str) -> bool:
    """Return whether there is an int8 convolution that is fast enough to be worth timing in a model."""
    if device != "cpu" or not int8.has_kernel():
        return False
    return _slowdown(functools.partial(int8.convert, contiguous=False), device) <= MAX_SLOWDOWN


@torch.no_grad()
def _slowdown(change: Callable[[nn.Conv2d], object], device: str) -> float:
    with seeded():
        layers = {name: nn.Conv2d(64, 64, 3, padding=1, device=device) for name in ("float32", "changed")}
    change(layers["changed"])
    calls = {name: functools.partial(layer, layer.weight.new_ones(1, 64, 48, 48)) for name, layer in layers.items()}
    return measure(calls, 5, device=device)["changed"]["total"].ratio or 1.0


def _with_autocast(model: Any, dtype: torch.dtype) -> nn.Module:
    """Use autocast, not a cast of all weights: flow fields and sampling grids need float32."""
    if isinstance(model, Recurrent):  # `oasis upscale` calls its parts, so that long videos fit into memory
        for name, child in list(model.network.named_children()):
            setattr(model.network, name, Autocast(child, dtype))
    elif isinstance(model, CustomNetwork):
        model.network, model.method = Autocast(model.network, dtype, model.method), ""
    elif isinstance(model, PublishedNetwork):
        model.network = Autocast(model.network, dtype)
    else:
        return Wrapped(model, Autocast(model, dtype))
    return model


def _rounded(values: Tensor, dtype: str) -> Tensor:
    return values.to(getattr(torch, dtype)).to(values.dtype) if dtype in HALF_TYPES else int8.round_inputs(values)


@torch.no_grad()
def _simulate(layer: Any, dtype: str) -> None:
    layer.register_forward_pre_hook(lambda _, args: (_rounded(args[0], dtype), *args[1:]) if args else None)
    if dtype in HALF_TYPES:
        layer.weight.copy_(_rounded(layer.weight, dtype))
        layer.register_forward_hook(lambda _, __, output: _rounded(output, dtype))
    else:
        layer.weight.copy_(int8.round_weights(layer.weight, 127))
