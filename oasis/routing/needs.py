"""Summarise which pattern each head needs, and how much attention mass a routing removes."""

from collections.abc import Sequence
from dataclasses import dataclass, replace

import numpy as np
import pandas as pd
from jaxtyping import Float

from oasis.core.runs.formatting import counted
from oasis.routing import RoutingTable, names_of, rules
from oasis.routing.heads import clip_names, worst_step_by_head
from oasis.routing.layers import by_head
from oasis.routing.rules import Choices, PatternIndices

TAU = 0.5
"""A head is local if its KL to a cheaper pattern is below this at every step, so it keeps 61 % of its mass."""
SAFE_RULE = f"threshold:tau={TAU}"
"""The rule that restricts the local heads and no others."""


@dataclass(frozen=True, kw_only=True, eq=False)
class Needs:
    """The pattern that each head needs: its `choices` by KL, and the attention mass `kept` under every pattern.

    Both are those of the head's worst timestep. `step_note` says which heads change their role between steps.
    """

    choices: Choices
    kept: Float[np.ndarray, "layers heads patterns"]
    step_note: str = ""

    @classmethod
    def of(cls, heads: pd.DataFrame) -> "Needs":
        """Build from the rows of heads.csv, averaged over clips."""
        choices = Choices.of(heads)
        local = [pattern.name for pattern in choices.patterns[1:]]
        mass = worst_step_by_head(heads, "mass_mean", local, "min").clip(0, 1)
        kept = np.pad(mass, ((0, 0), (0, 0), (1, 0)), constant_values=1)
        return cls(choices=choices, kept=kept, step_note=_describe_steps(heads, choices))

    @property
    def names(self) -> list[str]:
        """The names of the patterns without their text tokens, global first."""
        return [replace(pattern, text=0).name for pattern in self.choices.patterns]

    @property
    def needed(self) -> PatternIndices:
        """The cheapest pattern that suffices for every head, as `SAFE_RULE` chooses it."""
        return rules.threshold(self.choices, TAU)

    @property
    def local_counts(self) -> dict[str, int]:
        """For each local pattern, the number of heads for which it is the cheapest that suffices."""
        counts = np.bincount(self.needed.ravel(), minlength=len(self.names))
        return dict(zip(self.names[1:], counts[1:].tolist(), strict=True))

    def kept_by(self, chosen: PatternIndices) -> Float[np.ndarray, "layers heads"]:
        """Return the share of its attention that every head keeps under its pattern."""
        return rules.values_of_chosen(self.kept, chosen)

    def __str__(self) -> str:
        return "; ".join(filter(None, (self._summary(), self.step_note)))

    def _summary(self) -> str:
        needed, heads = self.needed, self.choices.exists.sum()
        if not needed.any():
            return (
                f"{self.choices.model}: none of the {heads} heads is local (patterns tried: "
                f"{', '.join(self.names[1:])})"
            )
        kinds = [f"{count} {name}" for name, count in self.local_counts.items() if count]
        return (
            f"{self.choices.model}: {np.count_nonzero(needed)} of {heads} heads are local "
            f"({', '.join(kinds)}); restricting them leaves {self.choices.ratio(needed):.0%} of the attention FLOPs"
        )

    def cost_of(self, table: RoutingTable) -> "RoutingCost":
        """Return the attention mass that a routing removes from these heads."""
        return RoutingCost(needs=self, chosen=self.choices.indices_of(table), letters=table.layers)


def _describe_steps(heads: pd.DataFrame, choices: Choices) -> str:
    """Return a sentence on the heads that are local at only some steps, or "" if there are none.

    Forward passes without a timestep may be tiles or chunks, so their mean decides, and the sentence only warns.
    """
    steps = heads["timestep"].nunique()
    passes = heads["clip"].groupby(clip_names(heads)).nunique().max()
    if steps == 1 and (passes == 1 or heads["timestep"].iloc[0] != 0):
        return ""
    local = [pattern.name for pattern in choices.patterns[1:]]

    def is_local(kl: Float[np.ndarray, "layers heads local"]) -> np.ndarray:
        return rules.threshold(replace(choices, loss=np.pad(kl, ((0, 0), (0, 0), (1, 0)))), TAU) > 0

    always = is_local(choices.loss[..., 1:])
    if steps > 1:
        changing = is_local(worst_step_by_head(heads, "kl_mean", local, "min")) & ~always
        finding = f"the {steps} steps differ: heads that are local at only some steps do not count as local"
    else:
        changing = always & ~is_local(by_head(heads, "kl_mean", local, "max"))
        finding = (
            "the forward passes differ, and have no timestep that tells steps from tiles: heads that are local on "
            "average, but not in every pass, count as local"
        )
    if not changing.any():
        return ""
    layer, head = np.argwhere(changing)[0]
    return f"{finding} ({counted(int(changing.sum()), 'head')}, such as head {head} of layer {layer})"


@dataclass(frozen=True, kw_only=True, eq=False)
class RoutingCost:
    """The attention mass that a routing removes. `letters` are the routing table's layers."""

    needs: Needs
    chosen: PatternIndices
    letters: Sequence[str]

    @property
    def lost(self) -> Float[np.ndarray, "layers heads"]:
        """The share of every head's attention that lies outside its pattern."""
        return 1 - self.needs.kept_by(self.chosen)

    @property
    def forced(self) -> int:
        """How many heads are restricted to a pattern whose KL is `TAU` or more."""
        return int(np.count_nonzero(rules.values_of_chosen(self.needs.choices.loss, self.chosen) >= TAU))

    def lines_by_layer(self) -> list[str]:
        """Return a table of layers by heads: the letter of each restricted head, and the percent that it loses."""
        if not self.chosen.any():
            return []
        lines = ["percentage of attention mass lost by each restricted head (F12 means pattern F, 12 % lost)"]
        lines.append("head    " + "".join(f"{head:>5}" for head in range(self.chosen.shape[1])))
        names = names_of(self.needs.choices.parts)
        for layer, rows in enumerate(zip(self.letters, self.chosen, self.lost, strict=True)):
            cells = [
                f"{letter}{100 * lost:.0f}" if chosen else "." for letter, chosen, lost in zip(*rows, strict=False)
            ]
            line = f"layer{layer:>3}" + "".join(f"{cell:>5}" for cell in cells)
            lines.append(f"{line:{len(lines[1])}}  {names[layer]}" if names else line)
        return lines

    def sentences(self) -> list[str]:
        """Return how much the restricted heads lose, and what the threshold rule would do if it differs."""
        restricted, needed = self.chosen > 0, self.needs.needed
        lines = ["no head is restricted"]
        if restricted.any():
            layer, head = np.unravel_index(self.lost.argmax(), restricted.shape)
            lines = [
                f"{restricted.sum()} of {self.needs.choices.exists.sum()} heads are restricted and lose "
                f"{self.lost[restricted].mean():.0%} of their attention mass on average "
                f"(at most {self.lost.max():.0%}: layer {layer}, head {head})"
            ]
        if self.forced and needed.any():
            lines.append(
                f"{self.forced} of them are not local (KL divergence of {TAU} or more); --rule {SAFE_RULE} would "
                f"restrict only the {np.count_nonzero(needed)} local heads, at {self.needs.choices.ratio(needed):.4f} "
                "of the dense attention FLOPs"
            )
        return [*lines, self.needs.step_note] if self.needs.step_note else lines

    @property
    def warning(self) -> str | None:
        """A warning if heads are restricted although none is local."""
        if not self.forced or self.needs.needed.any():
            return None
        patterns = " or ".join(self.needs.names[1:])
        return (
            f"no head of {self.needs.choices.model} is local (none has a KL divergence below {TAU} under {patterns}), "
            f"but this rule restricts {self.forced} heads; try other --patterns, or --rule {SAFE_RULE}, which "
            "restricts only local heads"
        )
