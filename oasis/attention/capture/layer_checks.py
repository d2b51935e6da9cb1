"""Check that a watched model has the layers that its observer needs, and say what to do if it does not."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass

from ...errors import UserError
from ..positions.declared import Declarations
from .numbering import LayerNumbers
from .omissions import Omissions

DETECTED = (
    "only scaled_dot_product_attention, a softmax between two matrix products and the kernels of known packages are "
    "detected, not custom kernels"
)


@dataclass(frozen=True)
class LayerChecks:
    """What a `Watcher` has found so far. The fields are its attributes of the same names."""

    name: str
    min_layers: int
    numbering: LayerNumbers
    declarations: Declarations
    omissions: Omissions
    lengths: set[int]
    without_grid: Mapping[str, tuple[int, str]]

    def check_part(self, path: str) -> None:
        """Raise UserError if the tokens of the first submodule that a pipeline calls directly have no grid."""
        if self.min_layers and self.declarations.tokens is None and self.without_grid and not self.numbering.numbers:
            raise UserError(
                f"this pipeline calls {path} directly instead of the forward of {self.name}; {self._remedy()}"
            )

    def _remedy(self, wanted: str | None = None) -> str:
        """Return what is known of a module without a grid, by default the first, and what to do."""
        problems = [
            f"the {count} tokens of {module or self.name} have no position ({reason.partition(';')[0]}); "
            for module, (count, reason) in self.without_grid.items()
            if wanted in (None, module)
        ]
        return "".join(problems[:1]) + self.declarations.remedy(self.lengths)

    def check_named_layers(self) -> None:
        """Raise UserError unless every module that was named as a layer attended once, or was skipped."""
        miscounted = self.numbering.miscounted()
        if not miscounted:
            return
        module, times = miscounted[0]
        if module in self.without_grid:
            raise UserError(self._remedy(module))
        raise UserError(
            f"{module} computed attention {times} times in one forward pass ({len(miscounted)} of "
            f"{len(self.numbering.names or ())} layers are affected); each module in layers= must attend exactly once "
            "to be measured or routed"
        )

    def check_layer_count(self) -> None:
        """Raise UserError if there are fewer layers than the observer has to see."""
        if self.numbering.count >= self.min_layers:
            return
        if not self.lengths:
            raise UserError(
                f"{self.name} has 0 self-attention layers, but needs at least {self.min_layers}; "
                f"{self.omissions or DETECTED}"
            )
        skipping = ". The first forward pass must not skip any layers" if self.numbering.numbers else ""
        raise UserError(
            f"{self.name} has {len(self.numbering.numbers)} layers with a known token grid, but needs at least "
            f"{self.min_layers}; {self._remedy()}{skipping}"
        )
