"""Scale the FLOPs of real passes on small clips to a large clip, each operator by its own law.

The FLOPs of an operator are its rows, such as queries, times the work of a row, such as its keys. Both grow linearly
with frames, with height and with width, from whatever constant part they have, such as text tokens. Scaling them apart
makes global attention quadratic, and leaves windows, cross-attention and convolutions linear.
"""

from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from typing import Any, NamedTuple

from torch import Tensor, nn

from oasis.attention.capture.fused.calls import KernelCall
from oasis.attention.tensors import tensors_in
from oasis.profiling.flops import FlopCount
from oasis.profiling.shapes import TrialCounter


class Site(NamedTuple):
    """An operator, and the modules that its calls are charged to."""

    operator: str
    modules: frozenset[str]


class SiteCounter(TrialCounter):
    """Counts a real pass by site.

    Attributes:
        flops: The FLOPs of each site.
        rows: The rows of each site that multiplies activations with each other, as attention does.
    """

    def __init__(self, model: nn.Module) -> None:
        super().__init__(model)
        self.flops, self.rows = Counter[Site](), Counter[Site]()
        self._rows = 0

    def execute(self, func: Any, args: Sequence[Any], kwargs: Mapping[str, Any]) -> Any:
        """Run one operator."""
        return self._note_rows(super().execute(func, args, kwargs))

    def run_kernel(self, call: KernelCall, run: Callable[[], Any]) -> Any:
        """Run a fused attention kernel."""
        return super().run_kernel(call, lambda: self._note_rows(run()))

    def _note_rows(self, result: Any) -> Any:
        self._rows = next((tensor.shape[:-1].numel() for tensor in tensors_in([result]) if not tensor.is_nested), 0)
        return result

    def _add(self, operator: str, flops: int, operands: Sequence[Tensor]) -> None:
        super()._add(operator, flops, operands)
        site = Site(operator, self._charged_modules(operands))
        self.flops[site] += flops
        if flops and "conv" not in operator and not any(map(self._use.sources, operands)):
            self.rows[site] += self._rows


def scale(passes: Sequence[tuple[float, SiteCounter]], count: FlopCount) -> FlopCount:
    """Return a count with the FLOPs at another size; the weights of the passes extrapolate what is linear."""
    by_module, by_operator = Counter(dict.fromkeys(count.by_module, 0)), Counter[str]()
    for site in {site for _, counter in passes for site in counter.flops}:
        if all(counter.rows[site] for _, counter in passes):
            rows = sum(weight * counter.rows[site] for weight, counter in passes)
            flops = rows * sum(weight * counter.flops[site] / counter.rows[site] for weight, counter in passes)
        else:
            flops = sum(weight * counter.flops[site] for weight, counter in passes)
        by_module.update(dict.fromkeys(site.modules, max(0, round(flops))))
        by_operator[site.operator] += max(0, round(flops))
    # What grows faster than the linear `count` is attention. Memory cannot be scaled in this way.
    attention = {
        name: flops + by_module[name] - count.by_module[name] for name, flops in count.attention_by_module.items()
    }
    growth = attention.get("", 0) / (count.attention_by_module.get("") or 1)
    return replace(
        count,
        total=by_module[""],
        by_module=dict(by_module),
        by_operator=dict(by_operator.most_common()),
        attention_by_module=attention,
        attention_by_kind={kind: round(growth * flops) for kind, flops in count.attention_by_kind.items()},
        peak_by_module={},
    )
