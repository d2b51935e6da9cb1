"""Blocks: replace residual blocks by the identity, and branches by zeros or their mean."""

import contextlib
import functools
from collections.abc import Hashable, Mapping, Sequence
from typing import Any

from torch import Tensor, nn

from oasis.core.runs.gradients import cell_sums, tap
from oasis.networks.inference import hooked, root_of
from oasis.networks.reduced.stand_ins import FIRST_INPUT, Description, make_stand_ins, outermost, replace_modules
from oasis.networks.reduced.steps import Step, describe_stand_ins
from oasis.redundancy.inputs.original_model import OriginalModel
from oasis.redundancy.ranking import axis
from oasis.redundancy.ranking.dataflow import returned_values
from oasis.redundancy.ranking.removable_modules import find_removable, fit_stand_ins, refit_readers

LEVELS = {0.05: False, 0.1: True, 0.25: True, 0.5: True}
"""Shares of the units to change, and whether the controls also run at each."""
BRANCH = "branch "
"""The name of a variant without one branch is this prefix and the module's name."""
MIN_BRANCH_SHARE = 0.005
HEAVIEST_BRANCHES, EXECUTED_BRANCHES = 4, 6
"""Of the branches with enough FLOPs, the heaviest are executed one by one, and then the least important others."""
FITTING_CLIPS = 3
_REPLACEMENTS = {"zeros": "zeros", "mean": "its mean", "gain": "a constant gain", "input": "its input"}


class Blocks(axis.Axis):
    """Ranks the modules that `oasis.redundancy.ranking.removable_modules` finds by the effect of their stand-ins."""

    name, verb = "blocks", "removed"
    needs_gradients = True

    def __init__(self, network: OriginalModel) -> None:
        super().__init__(network)
        self._removable = find_removable(network)
        self.units = {name: unit for name, unit in self._removable.items() if network.selects(name)}
        if not self.units:
            raise axis.NotApplicable("no module adds its result to its input, or merges it with other features")
        self._descriptions = {name: unit.description for name, unit in self.units.items()}
        self._stand_ins = make_stand_ins(network.root, self._descriptions)
        if any(_needs_fitting(description) for description in self._descriptions.values()):
            fit_stand_ins(network.model, self._stand_ins, network.inputs(FITTING_CLIPS))
        self._substitutes: dict[str, list[Any]] = {}

    def probing(self) -> contextlib.AbstractContextManager[Any]:
        """Record how each stand-in would change the output of its module, and the gradient there."""
        return hooked(self.network.root, self.units, before=self._substitute, after=self._tap_outputs)

    def _substitute(self, name: str, _: nn.Module, args: Any, kwargs: Any) -> None:
        values = returned_values(self._stand_ins[name](*args, **kwargs))
        # The module may change its input in place.
        self._substitutes[name] = [value.detach().clone() if isinstance(value, Tensor) else None for value in values]

    def _tap_outputs(self, name: str, _: nn.Module, _args: Any, _kwargs: Any, result: Any) -> Any:
        values = []
        for value, substitute in zip(returned_values(result), self._substitutes.pop(name), strict=True):
            if substitute is not None and value.is_floating_point():
                values.append(tap(value, functools.partial(self._record, name, substitute - value.detach())).clone())
            else:
                values.append(value)
        return type(result)(values) if isinstance(result, tuple | list) else values[0]

    def _record(self, name: str, delta: Tensor, gradient: Tensor) -> None:
        # The layout is unknown: tokens and 5D features usually have their channels last, images first.
        self.effects.add(name, cell_sums(gradient * delta, 1 if delta.ndim == 4 else -1).sum(0, keepdim=True))

    def single_removals(self) -> dict[Hashable, list[Step]]:
        """Return the removal of each block and branch."""
        return {name: [self._step(name)] for name in self.units}

    def _step(self, name: str) -> Step:
        return Step(self.name, {name: []}, self._settings([name]))

    def _settings(self, names: Sequence[str]) -> dict[str, Any]:
        descriptions = {name: self._descriptions[name] for name in names if self._descriptions[name] != FIRST_INPUT}
        return {"stand_ins": descriptions} if descriptions else {}

    def plan(self) -> axis.Plan:
        """Rank blocks and branches by error per FLOP. Blocks are removed in growing sets, branches one by one."""
        importance = {name: float(error) for name, error in self.effects.means().items()}
        names, flops = [name for name in self.units if name in importance], self.network.flops
        if not names:
            raise axis.NotApplicable("no gradient reaches a block; remove torch.no_grad() from the forward")
        ranking = sorted(names, key=lambda name: importance[name] / flops[name])
        removals = {name: axis.Removal({name: []}, 1, flops[name], importance[name] / flops[name]) for name in ranking}
        blocks = {name: removal for name, removal in removals.items() if self.units[name].is_block}
        branches = [name for name in ranking if name not in blocks]
        reach, unreached = self._reach(names)
        return axis.Plan(
            units=[self.unit(name, 0, importance[name], flops[name]) for name in names],
            batches=[*self._block_batches(blocks), *self._branch_batches(branches)],
            removals=list(removals.values()),
            settings=self._settings(names),
            reach=reach,
            unreached=unreached,
        )

    def _block_batches(self, blocks: Mapping[str, axis.Removal]) -> list[list[axis.Variant]]:
        if not blocks:
            return []
        removals = list(blocks.values())
        template = self.template("{count} of {total} blocks removed", self._settings(list(blocks)))
        rankings = {(axis.IMPORTANCE, None): removals, **self.random_orders(removals)}
        return axis.ranked_batches(template, rankings, LEVELS, total=len(removals))

    def _branch_batches(self, ranking: Sequence[str]) -> list[list[axis.Variant]]:
        flops, total = self.network.flops, self.network.count.total
        heavy = [name for name in ranking if flops[name] >= MIN_BRANCH_SHARE * total] or ranking[:2]
        heaviest = sorted(heavy, key=flops.__getitem__, reverse=True)[:HEAVIEST_BRANCHES]
        chosen = list(dict.fromkeys([*heaviest, *heavy]))[:EXECUTED_BRANCHES]
        variants = [
            axis.Variant(
                axis=self.name,
                name=BRANCH + name,
                level=round(flops[name] / total, 4),
                description=f"{name} replaced by {_REPLACEMENTS[self._descriptions[name]['outputs'][0]['kind']]}",
                steps=(self._step(name),),
            )
            for name in heavy
            if name in chosen
        ]
        return [variants[start : start + 3] for start in range(0, len(variants), 3)]

    def _reach(self, ranked: Sequence[str]) -> tuple[float, str]:
        total = self.network.count.total
        reached, selected, removable = (
            sum(self.network.flops[name] for name in outermost(names))
            for names in (ranked, self.units, self._removable)
        )
        reasons = {
            "on the main path, outside any block or branch": total - removable,
            "excluded by --modules": removable - selected,
            "without a gradient": selected - reached,
        }
        return min(1.0, reached / total), axis.describe_unreached(reasons, total)

    @staticmethod
    def build(model: nn.Module, step: Step, network: OriginalModel) -> nn.Module:
        """Replace the modules by fitted stand-ins."""
        descriptions = describe_stand_ins(step)
        stand_ins = make_stand_ins(root_of(model), descriptions)
        _calibrate(model, stand_ins, descriptions, network)
        replace_modules(root_of(model), stand_ins)
        return model


def _calibrate(
    model: nn.Module,
    stand_ins: Mapping[str, nn.Module],
    descriptions: Mapping[str, Description],
    original: OriginalModel,
) -> None:
    """Fit the stand-ins and the layers behind them to a model that may have lost channels already."""
    kinds = {name: description["outputs"][0]["kind"] for name, description in descriptions.items()}
    if any(_needs_fitting(description) for description in descriptions.values()):
        fit_stand_ins(model, stand_ins, original.inputs(FITTING_CLIPS))
    elif any(kind == "zeros" and _is_narrowed(model, original, name) for name, kind in kinds.items()):
        fit_stand_ins(model, stand_ins, [original.example])
    if branches := [name for name, kind in kinds.items() if kind == "mean"]:
        refit_readers(model, branches, original.inputs(FITTING_CLIPS), original.small_example)


def _is_narrowed(model: nn.Module, original: OriginalModel, name: str) -> bool:
    shapes = [
        [weight.shape for weight in root.get_submodule(name).parameters()] for root in (root_of(model), original.root)
    ]
    return shapes[0] != shapes[1]


def _needs_fitting(description: Description) -> bool:
    return any(output["kind"] in ("mean", "gain") for output in description["outputs"])
