"""Precision: run layers in bfloat16, float16 or static int8; a type without kernels is simulated."""

import contextlib
from collections import Counter
from collections.abc import Mapping
from typing import Any

import torch
from torch import Tensor, nn

from oasis.core.runs.gradients import cell_sums, tap
from oasis.networks.deploy import quantization
from oasis.networks.inference import hooked
from oasis.networks.reduced.steps import HALF_TYPES, Step, has_kernels, is_static_int8, set_precision
from oasis.redundancy.inputs.original_model import OriginalModel
from oasis.redundancy.ranking import static_int8
from oasis.redundancy.ranking.axis import IMPORTANCE, Axis, Plan, Removal, Variant, ranked_batches

INT8_LEVELS = {0.5: True, 0.75: False, 0.9: False, 1.0: False}
"""Shares of the units to change, and whether the controls also run at each."""
STATIC_INT8 = {"dtype": "int8", "static": True}
"""The settings of a step that quantises layers."""


class Precision(Axis):
    """Runs the whole model in each 16-bit type, and ranks layers by the effect of quantising them to int8."""

    name = "precision"

    def __init__(self, network: OriginalModel) -> None:
        super().__init__(network)
        self.layers = {
            name: layer
            for name, layer in network.root.named_modules()
            if isinstance(layer, quantization.LAYERS) and network.flops[name] and network.selects(name)
        }
        self.quantized = static_int8.parameters_of_original(network)
        self.needs_gradients = bool(self.quantized)

    def probing(self) -> contextlib.AbstractContextManager[Any]:
        """Record how int8 changes the output of every layer, and the gradient there."""
        return hooked(self.network.root, self.quantized, after=self._tap_output)

    def _tap_output(self, name: str, layer: Any, args: Any, kwargs: Any, output: Tensor) -> Tensor:
        with torch.no_grad():
            error = quantization.Int8Forward(layer, self.quantized[name])(*args, **kwargs) - output
        dim = -1 if isinstance(layer, nn.Linear) else 1 - layer.weight.ndim

        def record(gradient: Tensor) -> None:
            self.effects.add(name, cell_sums((gradient * error).sum(dim, keepdim=True), dim))

        return tap(output, record).clone()  # an activation may follow in place

    def plan(self) -> Plan:
        """Execute a 16-bit type if the device has kernels for it, and simulate it otherwise."""
        device, flops = self.network.options.device, self.network.flops
        missing = [dtype for dtype in HALF_TYPES if not has_kernels(dtype, device)]
        is_partial = self.network.options.modules != "*"  # autocast would change the other modules too
        batches = [
            [self._half_variant(dtype, simulated=dtype in missing or is_partial)]
            for dtype in HALF_TYPES
            if self.layers or dtype not in missing
        ]
        importance = {name: float(error) for name, error in self.effects.means().items() if name in self.layers}
        removals = [Removal({name: []}, 1, flops[name], error / flops[name]) for name, error in importance.items()]
        removals.sort(key=lambda removal: removal.error_per_flop)
        total = max(self.network.count.total, 1)
        notes = [f"this device has no kernels for {' or '.join(missing)}"] if missing else []
        if removals and self.network.options.runtime != "openvino":
            notes.append("int8 saves time only with --runtime openvino on a CPU")
        return Plan(
            units=[self.unit(name, 0, importance[name], flops[name]) for name in self.layers if name in importance],
            batches=[*batches, *self._int8_batches(removals)],
            removals=removals,
            settings=STATIC_INT8,
            note="; ".join(notes),
            reach=sum(removal.flops for removal in removals) / total,
            unreached=self._left_in_float(importance, total),
        )

    def _int8_batches(self, removals: list[Removal]) -> list[list[Variant]]:
        """Quantise the least sensitive layers first. All variants form one batch, because they share a calibration."""
        if not removals:
            return []
        execution = "real" if self.network.options.runtime == "openvino" else "simulated"
        description = "{count} of {total} layers in int8"
        template = self.template(description, STATIC_INT8, name="int8", execution=execution, flops_ratio=1.0)
        rankings = {(IMPORTANCE, None): removals, **self.random_orders(removals)}
        batches = ranked_batches(template, rankings, INT8_LEVELS, total=len(removals))
        return [[variant for batch in batches for variant in batch]]

    def _left_in_float(self, ranked: Mapping[str, float], total: int) -> str:
        """Return which layers cannot run in int8, and why."""
        names, flops = dict[str, list[str]](), Counter[str]()
        for name in (name for name in self.layers if name not in ranked):
            fallback = "without a gradient" if name in self.quantized else "whose weights are used without calling them"
            reason = quantization.exclusion(self.layers[name]) or fallback
            names.setdefault(reason, []).append(name)
            flops[reason] += self.network.flops[name]
        parts = []
        for reason, count in flops.most_common():
            examples = ", ".join(names[reason][:2]) + (", ..." if len(names[reason]) > 2 else "")
            parts.append(f"{100 * count / total:.1f} % in layers {reason} ({examples})")
        rest = 1 - sum(self.network.flops[name] for name in self.layers) / total
        if self.layers and rest > 0.005:
            parts.append(f"{100 * rest:.0f} % in other operations")
        return ", ".join(parts)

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
    def build(model: nn.Module, step: Step, network: OriginalModel) -> nn.Module:
        """Quantise layers, or change the type in which the model computes."""
        if is_static_int8(step):
            static_int8.attach_int8(network, model, step.units, denoised=step.settings.get("denoised", False))
        return set_precision(model, step)
