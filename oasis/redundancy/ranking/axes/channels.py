"""Channels: remove output channels with everything that is coupled to them, and refit the layers that read them."""

import contextlib
import functools
import itertools
import math
from collections import Counter, defaultdict
from collections.abc import Iterable, Sequence
from typing import Any

import numpy as np
import torch
from jaxtyping import Float
from torch import Tensor, nn

from oasis.core.runs.gradients import cell_sums, tap
from oasis.core.runs.precision import exact_float32
from oasis.networks.inference import forward_clip, hooked, root_of
from oasis.networks.reduced import layers
from oasis.networks.reduced.steps import Step, remove_channels
from oasis.redundancy.inputs.original_model import OriginalModel
from oasis.redundancy.ranking import axis
from oasis.redundancy.ranking.coupling import Group, Member, trace_coupling
from oasis.redundancy.ranking.removable_modules import filter_by_bisection

LEVELS = {0.05: False, 0.1: True, 0.15: False, 0.25: True, 0.5: True}
"""Shares of the units to change, and whether the controls also run at each."""
WIDTH_MULTIPLES = {48: 16, 32: 8}
"""From these widths on, layers shrink to multiples of so many channels. Other widths save FLOPs but no time, and int8
kernels gain nothing even from widths such as 24 or 40."""
NARROW_STEPS = 8
_RIDGE = 1e-6


class Channels(axis.Axis):
    """Ranks every removable channel by the error that remains after the other channels have taken over."""

    name, verb = "channels", "removed"
    needs_gradients = True

    def __init__(self, network: OriginalModel) -> None:
        super().__init__(network)
        coupling = trace_coupling(
            network.root, [functools.partial(forward_clip, network.model, lq) for lq in network.probes]
        )
        # Why each layer would be out of reach if it ended up in no group; every filter below overwrites the reason.
        self._reasons = {name: f"in layers whose channels {cause}" for name, cause in coupling.pinned_by.items()}
        self._note(coupling.groups, "excluded by --modules")
        groups = [group for group in coupling.groups if network.selects(group.name)]
        self._note(groups, "in layers that are coupled to one that runs only on larger frames than --crop")
        groups = [group for group in groups if all(network.flops[reader.module] for reader in group.readers)]
        self._note(groups, "in layers whose width is written into the code")
        self.groups = filter_by_bisection(groups, self._equals_masking)
        self._note(self.groups, "without a gradient")
        if not self.groups:
            unreached = self._reach([])[1]
            reasons = f" (of the FLOPs, {unreached})" if unreached else ""
            raise axis.NotApplicable(
                f"no convolution or linear layer has channels that can be removed on their own{reasons}"
            )
        self._groups_read_by = defaultdict[str, list[tuple[int, Member]]](list)
        for number, group in enumerate(self.groups):
            for member in group.readers:
                self._groups_read_by[member.module].append((number, member))
        self.readers = sorted(self._groups_read_by)
        self.statistics = network.input_statistics(self.readers)
        self._activations: dict[int, Any] = defaultdict(float)
        self._gradients: dict[int, Any] = defaultdict(float)

    def _note(self, groups: Sequence[Group], reason: str) -> None:
        self._reasons |= {member.module: reason for group in groups for member in group.members}

    def _reach(self, groups: Iterable[Group]) -> tuple[float, str]:
        """Return the share of the FLOPs in layers that can shrink, and why the others cannot."""
        flops, total = self.network.flops, self.network.count.total
        reached = {member.module for group in groups for member in group.members}
        reasons = Counter[str]()
        for name, layer in self.network.root.named_modules():
            if name in reached:
                continue
            if layers.is_dense(layer) or layers.is_per_channel(layer):
                reasons[self._reasons.get(name, "in layers whose channels are all coupled")] += flops[name]
            elif isinstance(layer, layers.CONVOLUTIONS) and layer.groups > 1:
                reasons["in grouped convolutions"] += flops[name]
        reach = sum(flops[name] for name in reached)
        reasons["in attention products or custom layers"] = total - reach - reasons.total()
        return min(1.0, reach / max(total, 1)), axis.describe_unreached(reasons, total)

    @torch.no_grad()
    @exact_float32()
    def _equals_masking(self, groups: Sequence[Group]) -> bool:
        """Return whether removing a channel of each group equals masking it; a width in the code prevents that."""
        model, probes = self.network.copy(), self.network.probes
        for reader in (member for group in groups for member in group.readers):
            layers.filters(root_of(model).get_submodule(reader.module))[:, reader.indices[0]] = 0
        masked = [forward_clip(model, lq) for lq in probes]
        try:
            remove_channels(model, Step(self.name, axis.merge_units(self._removal(group, [0]) for group in groups)))
            return all(
                _is_close(forward_clip(model, lq), expected) for lq, expected in zip(probes, masked, strict=True)
            )
        except (RuntimeError, ValueError, AssertionError, IndexError):  # the model's own checks of its shapes
            return False

    def probing(self) -> contextlib.AbstractContextManager[Any]:
        """Record the activations and gradients of each group where layers read it."""
        return hooked(self.network.root, self.readers, before=self._tap_input)

    def _tap_input(self, name: str, layer: nn.Module, args: Any, kwargs: Any) -> Any:
        if not args:
            return None
        record = functools.partial(self._record, name, args[0].detach(), layers.channel_dim(layer, args[0]))
        return (tap(args[0], record), *args[1:]), kwargs

    def _record(self, name: str, inputs: Tensor, dim: int, gradient: Tensor) -> None:
        inputs, gradient = inputs.movedim(dim, 0).float(), gradient.movedim(dim, 0).float()
        means, unpredictable = self.statistics.predictor(name)
        centred = inputs.flatten(1) - means[:, None]
        for number, member in self._groups_read_by[name]:
            rows = list(member.indices)
            values, slopes = centred[rows], gradient[rows]
            # Refitting leaves only what the other channels cannot predict, so the sensitivity to that part counts.
            residual = (unpredictable[rows] @ centred).view(slopes.shape)
            self.effects.add(number, cell_sums(residual * slopes, 0))
            moments = (slopes.flatten(1) @ slopes.flatten(1).T).double().cpu()
            self._gradients[number] += moments
            self._activations[number] += (values @ values.T).double().cpu() * moments.trace()

    def plan(self) -> axis.Plan:
        """Rank by error per FLOP; the controls remove the same share of every group, at random or by L1 norm."""
        importance = self.effects.means()
        groups = {number: group for number, group in enumerate(self.groups) if number in importance}
        if not groups:
            raise axis.NotApplicable("no gradient reaches a removable channel; remove torch.no_grad() from the forward")
        units, removals = [], []
        for number, group in groups.items():
            order, errors = elimination_order(importance[number], self._activations[number], self._gradients[number])
            flops, indices = self._removal(group, [0]).flops, group.members[0].indices
            units += [
                self.unit(group.name, indices[index], error, flops)
                for index, error in sorted(zip(order, errors, strict=True))
            ]
            removals += self._removals(group, order, errors)
        removals.sort(key=lambda removal: removal.error_per_flop)
        rankings: dict[tuple[str, int | None], list[axis.Removal]] = {(axis.IMPORTANCE, None): removals}
        for seed, generator in self.generators():
            orders = [(group, generator.permutation(group.width).tolist()) for group in groups.values()]
            rankings[axis.RANDOM, seed] = self._evenly(orders, generator)
        orders = [(group, self._by_magnitude(group)) for group in groups.values()]
        rankings["magnitude", None] = self._evenly(orders, np.random.default_rng(self.network.options.seed))
        settings = {"readers": self.readers}
        template = self.template("{count} of {total} channels removed", settings)
        batches = axis.ranked_batches(template, rankings, LEVELS, total=len(units))
        reach, unreached = self._reach(groups.values())
        return axis.Plan(
            units=units, batches=batches, removals=removals, settings=settings, reach=reach, unreached=unreached
        )

    def _removal(self, group: Group, channels: Sequence[int], error_per_flop: float = 0.0) -> axis.Removal:
        units, flops = defaultdict[str, list[int]](list), 0.0
        for member in group.members:
            units[f"{member.module}:{member.side}"] += [member.indices[channel] for channel in channels]
            inputs, outputs = layers.widths(self.network.root.get_submodule(member.module))
            width = outputs if member.side == "out" else inputs
            flops += self.network.flops[member.module] * len(channels) / width
        return axis.Removal(dict(units), len(channels), flops, error_per_flop)

    def _removals(
        self, group: Group, order: Sequence[int], errors: Sequence[float] | None = None
    ) -> list[axis.Removal]:
        """Split ordered channels into removals; the last `_step_size` channels always stay.

        The error per FLOP is made non-decreasing, so that sorting by it keeps this order.
        """
        step = _step_size(group)
        bounds = [0, *range(group.width % step or step, group.width - step + 1, step)]
        flops, price, removals = max(self._removal(group, [0]).flops, 1.0), 0.0, []
        for start, stop in itertools.pairwise(bounds):
            price = max(price, float(np.mean(errors[start:stop])) / flops) if errors else 0.0
            removals.append(self._removal(group, order[start:stop], price))
        return removals

    def _evenly(self, orders: Sequence[tuple[Group, list[int]]], generator: np.random.Generator) -> list[axis.Removal]:
        """Interleave the removals of all groups so that each loses about the same share."""
        placed = []
        for group, order in orders:
            removals, jitter = self._removals(group, order), generator.random()
            placed += [((number + jitter) / (len(removals) + 1), removal) for number, removal in enumerate(removals)]
        return [removal for _, removal in sorted(placed, key=lambda pair: pair[0])]

    def _by_magnitude(self, group: Group) -> list[int]:
        writers = [(self.network.root.get_submodule(name), rows) for name, side, rows in group.members if side == "out"]
        norms = [
            layers.filters(layer)[list(rows)].abs().flatten(1).sum(1)
            for layer, rows in writers
            if layers.is_dense(layer)
        ]
        return torch.stack(norms).sum(0).argsort().tolist() if norms else list(range(group.width))

    @staticmethod
    def build(model: nn.Module, step: Step, network: OriginalModel) -> nn.Module:
        """Refit the layers that read the channels, and then remove them."""
        statistics = network.input_statistics(step.settings["readers"])
        for key, channels in step.units.items():
            name, _, side = key.rpartition(":")
            if side == "in":
                statistics.refit(name, root_of(model).get_submodule(name), channels)
        return remove_channels(model, step)


def elimination_order(
    importance: Float[Tensor, "c"], activations: Float[Tensor, "c c"], gradients: Float[Tensor, "c c"]
) -> tuple[list[int], list[float]]:
    """Order the channels of a group by what their removal costs once the others have taken over what they can.

    Channels are removed greedily, as in Optimal Brain Surgeon.
    A channel costs its sensitivity times the variance that a linear prediction from the remaining channels leaves, so a
    duplicate costs nothing. After a removal, the predicting channels inherit its sensitivity.

    Args:
        importance: Output error from replacing each channel by its mean.
        activations: Covariance of the channels.
        gradients: Second moments of their gradients; only the correlations are used.

    Returns:
        The channels in the order of removal, and the output error that each removal adds.
    """
    variance = activations.diagonal().clamp(min=0)
    spread = (variance + _RIDGE**2 * variance.mean() + 1e-30).sqrt()
    correlation = activations / spread / spread[:, None]
    precision = torch.linalg.inv(correlation.fill_diagonal_(1 + _RIDGE))
    gain = (importance / gradients.diagonal().clamp(min=1e-300)).sqrt()
    sensitivity = gradients * gain * gain[:, None]
    removed = torch.zeros(len(importance), dtype=torch.bool)
    order, costs = [], []
    for _ in range(len(importance)):
        cost = (sensitivity.diagonal() / precision.diagonal()).abs().masked_fill(removed, torch.inf)
        channel = int(cost.argmin())
        order.append(channel)
        costs.append(float(cost[channel]))
        removed[channel] = True
        prediction = (-precision[channel] / precision[channel, channel]).masked_fill(removed, 0)
        precision -= torch.outer(precision[channel], precision[channel]) / precision[channel, channel]
        inherited = torch.outer(prediction, sensitivity[channel] + 0.5 * sensitivity[channel, channel] * prediction)
        sensitivity += inherited + inherited.T
    return order, costs


def _step_size(group: Group) -> int:
    """Return how many units of a group go together. Behind a GroupNorm, each unit is several channels."""
    channels_per_unit = min(Counter(member[:2] for member in group.members).values())
    for min_width, multiple in WIDTH_MULTIPLES.items():
        step = multiple // math.gcd(multiple, channels_per_unit)
        if group.width * channels_per_unit >= min_width and group.width >= 3 * step:
            return step
    return max(1, group.width // NARROW_STEPS)


def _is_close(output: Tensor, expected: Tensor) -> bool:
    return output.shape == expected.shape and torch.allclose(output, expected, atol=2e-3 * float(expected.abs().max()))
