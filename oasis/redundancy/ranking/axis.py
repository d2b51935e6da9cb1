"""The protocol that every axis of redundancy follows: list units, rank them, and build variants without some."""

import contextlib
import itertools
from abc import ABC, abstractmethod
from collections import defaultdict
from collections.abc import Hashable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any, ClassVar, Literal

import numpy as np
from torch import nn

from oasis.core.runs.gradients import Effects
from oasis.networks.reduced.steps import Step, is_static_int8
from oasis.redundancy.inputs.original_model import OriginalModel

Execution = Literal["real", "untimed", "hooked", "simulated", "upper bound"]
"""How a variant runs.

- real: FLOPs are counted and time is measured on the variant itself.
- untimed: FLOPs are counted on the variant itself, but it is not meant to save time.
- hooked: a hook changes the attention, so FLOPs are what a kernel would save, and the time includes the hook.
- simulated: values are rounded in float32, so there is no time.
- upper bound: the whole output is computed and then partly replaced, so there is no time, and FLOPs ignore any halo.
"""
IMPORTANCE, RANDOM = "importance", "random"


class NotApplicable(Exception):
    """An axis cannot be analysed for this model; the message says why."""


@dataclass(frozen=True)
class Removal:
    """The smallest removal that an axis makes: `count` units, their estimated output error, and their FLOPs."""

    units: Mapping[str, Sequence[int]]
    """Indices by module, or for channels by "module:in" and "module:out". No indices stand for the whole module."""
    count: int
    flops: float
    error_per_flop: float = 0.0

    @property
    def module(self) -> str:
        """The module of a removal that has only one, such as a layer in int8."""
        return min(self.units)


@dataclass(frozen=True, kw_only=True)
class Variant:
    """A changed model to execute.

    Attributes:
        name: The curve that it belongs to, such as "channels" or "bfloat16".
        level: How far it goes along that curve: the share of units; of FLOPs for branches and combinations; for frames
            the chunk length.
        description: What it does, for people.
        flops_ratio: Its share of the original's FLOPs where they cannot be counted.
    """

    axis: str
    name: str
    level: float
    description: str
    steps: tuple[Step, ...]
    selection: str = IMPORTANCE
    seed: int | None = None
    execution: Execution = "real"
    flops_ratio: float | None = None

    @property
    def has_int8(self) -> bool:
        """Whether it has layers in static int8, which save time only in OpenVINO."""
        return any(map(is_static_int8, self.steps))


@dataclass(frozen=True, kw_only=True)
class Plan:
    """What an axis found on the calibration clips.

    Attributes:
        units: Rows of importance.csv.
        batches: Variants from the mildest to the strongest; those of one batch are scored and cached together.
        removals: Removals that a reduced model may combine, cheapest first, with the `settings` of their step.
        note: A remark for the report, or why there are no variants.
        reach: The share of the model's FLOPs that the axis could analyse; None if that is unknown.
        unreached: Why it could not analyse the rest.
        profile: Rows of the temporal sensitivity (see `ranking.temporal`); only the frames axis has them.
    """

    units: Sequence[Mapping[str, Any]] = ()
    batches: Sequence[Sequence[Variant]] = ()
    removals: Sequence[Removal] = ()
    settings: Mapping[str, Any] = field(default_factory=dict)
    note: str = ""
    reach: float | None = None
    unreached: str = ""
    profile: Sequence[Mapping[str, Any]] = ()

    @classmethod
    def from_json(cls, stored: Mapping[str, Any]) -> "Plan":
        """Rebuild a plan from `dataclasses.asdict`."""
        batches = [
            [Variant(**variant | {"steps": tuple(Step(**step) for step in variant["steps"])}) for variant in batch]
            for batch in stored["batches"]
        ]
        return cls(**{**stored, "batches": batches, "removals": [Removal(**row) for row in stored["removals"]]})


class Axis(ABC):
    """One kind of redundancy. The constructor finds the units, and raises `NotApplicable` if there are none."""

    name: ClassVar[str]
    verb: ClassVar[str] = ""
    """What happens to its units, such as "removed". Only axes with a verb are pruned in a reduced model."""
    needs_gradients = False
    needs_own_pass = False
    """Whether the hooks of other axes would disturb `probing`."""
    passes = 1
    """Backward passes per calibration clip."""

    def __init__(self, network: OriginalModel) -> None:
        self.network = network
        self.effects = Effects()

    def probing(self) -> contextlib.AbstractContextManager[Any]:
        """Hook into one forward and backward pass, and add the effects of all units to `effects`."""
        return contextlib.nullcontext()

    def single_removals(self) -> Mapping[Hashable, Sequence[Step]]:
        """Return a step for each unit by its key in `effects`, to rank by ablation if there are no gradients."""
        return {}

    @abstractmethod
    def plan(self) -> Plan:
        """Return the importance of the units and the variants to execute."""

    @staticmethod
    @abstractmethod
    def build(model: nn.Module, step: Step, network: OriginalModel) -> nn.Module:
        """Apply a step to a copy of the model, and return the result. `network` is the original, for refitting."""

    def unit(self, module: str, unit: int, importance: float, flops: float) -> dict[str, Any]:
        """Return a row of importance.csv."""
        return {"axis": self.name, "module": module, "unit": unit, "importance": importance, "flops": round(flops)}

    def template(self, description: str, settings: Mapping[str, Any], **fields: Any) -> Variant:
        """Return a variant of this axis without units, which `ranked_batches` fills in."""
        steps = (Step(self.name, settings=settings),)
        return Variant(axis=self.name, level=0, description=description, steps=steps, **{"name": self.name, **fields})

    def random_orders(self, removals: Sequence[Removal]) -> dict[tuple[str, int | None], list[Removal]]:
        """Return the removals shuffled once for each random control."""
        orders = {seed: generator.permutation(len(removals)) for seed, generator in self.generators()}
        return {(RANDOM, seed): [removals[index] for index in order] for seed, order in orders.items()}

    def generators(self) -> Iterator[tuple[int, np.random.Generator]]:
        """Yield the seed and the generator of each random control."""
        options = self.network.options
        return ((seed, np.random.default_rng(seed)) for seed in range(options.seed, options.seed + options.seeds))


def describe_unreached(flops_by_reason: Mapping[str, float], total: float) -> str:
    """Return the three largest shares of the FLOPs that are out of reach, as in "12 % in grouped convolutions"."""
    largest = sorted(flops_by_reason.items(), key=lambda item: item[1], reverse=True)[:3]
    return ", ".join(f"{100 * flops / total:.0f} % {reason}" for reason, flops in largest if flops > 0.005 * total)


def merge_units(removals: Iterable[Removal]) -> dict[str, list[int]]:
    """Return the units of several removals together."""
    units = defaultdict[str, list[int]](list)
    for removal in removals:
        for key, indices in removal.units.items():
            units[key] += indices
    return {key: sorted(indices) for key, indices in units.items()}


def first_removals(ranking: Sequence[Removal], count: float) -> Sequence[Removal]:
    """Return the first removals of a ranking that come nearest to `count` units; at least one."""
    totals = np.array(list(itertools.accumulate(removal.count for removal in ranking)))
    return ranking[: int(np.abs(totals - count).argmin()) + 1]


def ranked_batches(
    template: Variant,
    rankings: Mapping[tuple[str, int | None], Sequence[Removal]],
    levels: Mapping[float, bool],
    *,
    total: int,
    total_flops: int = 0,
) -> list[list[Variant]]:
    """Return a batch of variants for each level, which make the first removals of each ranking.

    Args:
        template: Gives all other fields. Its description is formatted with `count` and `total`.
        rankings: Removals in their order, by selection and seed; the first ranking is not a control.
        levels: Shares of the units to remove, and whether the controls run at each.
        total: The number of units.
        total_flops: The model's FLOPs, if those of the variants cannot be counted.
    """
    batches: dict[int, list[Variant]] = {}
    for level, with_controls in levels.items():
        chosen = {key: first_removals(ranking, level * total) for key, ranking in rankings.items()}
        size = len(next(iter(chosen.values())))
        # Levels that round to the same removals share one batch; a level with controls replaces one without.
        if with_controls or size not in batches:
            batches[size] = [
                _variant(template, key, removals, total, total_flops)
                for key, removals in itertools.islice(chosen.items(), None if with_controls else 1)
            ]
    return list(batches.values())


def _variant(
    template: Variant, key: tuple[str, int | None], removals: Sequence[Removal], total: int, total_flops: int
) -> Variant:
    count = sum(removal.count for removal in removals)
    saved_flops = sum(removal.flops for removal in removals)
    return replace(
        template,
        level=round(count / total, 4),
        description=template.description.format(count=count, total=total),
        steps=(replace(template.steps[0], units=merge_units(removals)),),
        selection=key[0],
        seed=key[1],
        flops_ratio=1 - saved_flops / total_flops if total_flops else template.flops_ratio,
    )
