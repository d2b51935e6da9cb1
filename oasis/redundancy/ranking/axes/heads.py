"""Heads: restrict attention heads to a local pattern."""

import contextlib
import itertools
from collections import Counter, defaultdict
from collections.abc import Hashable, Mapping, Sequence
from typing import Any

import torch
from torch import Tensor, nn

from oasis.attention.calls import Observer
from oasis.attention.patterns import GLOBAL, parse_pattern
from oasis.attention.patterns.grid import Grid
from oasis.attention.positions.records import keep_positions
from oasis.errors import UserError
from oasis.heads import AttentionCall, change, watch
from oasis.heads.importance import PASSES, ImportanceProbe, Site, flops_saved_per_head
from oasis.heads.models.dit import as_probe
from oasis.networks.inference import forward_clip, root_of
from oasis.networks.reduced.steps import Step, restrict_heads
from oasis.networks.stack.capabilities import capabilities_of
from oasis.redundancy.inputs.original_model import OriginalModel
from oasis.redundancy.ranking import axis
from oasis.routing import Pattern

LEVELS = {0.1: False, 0.25: True, 0.5: True, 0.75: True}
"""Shares of the units to change, and whether the controls also run at each."""
LARGEST_WINDOW = 32 * 32
"""Up to this many tokens, attention is taken to be inside a window already."""
Head = tuple[str, int]
"""A module, and the number of a head in it."""


class RestrictedHeads(nn.Module):
    """A model whose attention is changed by a hook while it runs."""

    def __init__(self, model: nn.Module, heads: Mapping[str, Sequence[int]], pattern: Pattern) -> None:
        super().__init__()
        self.model, self.heads, self.pattern = model, heads, pattern

    def forward(self, lq: Tensor) -> Tensor:
        """Run the model with the heads restricted."""
        keep_positions(root_of(self.model))
        with watch(root_of(self.model), self._observe):
            return self.model(lq)

    def _observe(self, call: AttentionCall) -> Tensor | None:
        heads = [head for head in self.heads.get(call.module, ()) if head < call.query.shape[1]]
        if call.layer is None or not heads:
            return None
        return change({(call.layer, head): self.pattern for head in heads})(call)


class Heads(axis.Axis):
    """Ranks heads by the effect of one local pattern. OASIS models run it natively, others through a hook."""

    name, verb = "heads", "restricted"
    needs_gradients = True
    needs_own_pass = True  # the hook finds the token grid by following tensors
    passes = PASSES

    def __init__(self, network: OriginalModel) -> None:
        super().__init__(network)
        model: Any = network.model
        calls = list[AttentionCall]()
        if capabilities_of(model).is_oasis and set(itertools.chain(*model.dit.patterns)) != {GLOBAL}:
            raise axis.NotApplicable("the model is routed already; analyse the dense model")
        try:
            with _observing(model, calls.append):
                forward_clip(model, network.example)
        except UserError as error:
            raise axis.NotApplicable(
                str(error) if calls else "the model has no attention that torch can hook into"
            ) from error
        calls = [call for call in calls if call.layer is not None and network.selects(self._module(call.module))]
        if not calls:
            raise axis.NotApplicable("no self-attention runs over a known grid of pixels (channel attention has none)")
        self.pattern = parse_pattern(network.options.pattern or _default_pattern(model, calls[0].grid))
        if self.pattern.summary:
            _check_summaries(calls)
        self.saved, self._attention_flops = Counter[str](), Counter[str]()
        for call in calls:
            pairs = call.query.shape[:3].numel() * call.key.shape[2]
            self._attention_flops[call.module] += 2 * pairs * (call.query.shape[-1] + call.value.shape[-1])
            self.saved[call.module] += flops_saved_per_head(call, self.pattern)
        self.saved = +self.saved  # drops the modules in which the pattern saves nothing
        if not self.saved:
            problem = "costs more than dense attention on the" if self.pattern.summary else "covers the whole"
            raise axis.NotApplicable(f"{self.pattern.name} {problem} token grid {calls[0].grid}; set --pattern")
        self.sites = {
            Site(call.layer or 0, call.module, self.pattern): call.query.shape[1]
            for call in calls
            if call.module in self.saved
        }
        self.probe = ImportanceProbe([self.pattern], self.effects, with_kl=True)

    def _module(self, name: str) -> str:
        return f"dit.{name}.self_attention" if capabilities_of(self.network.model).is_oasis else name

    def probing(self) -> contextlib.AbstractContextManager[Any]:
        """Record the effect and the KL divergence of every head."""
        return _observing(self.network.model, self.probe)

    def single_removals(self) -> dict[Hashable, list[Step]]:
        """Return the restriction of each head."""
        settings = {"pattern": self.pattern.name}
        by_module = {site.module: site for site in self.sites}  # a step restricts all calls of a module
        return {
            site: [Step(self.name, {self._module(module): [head]}, settings) for head in range(self.sites[site])]
            for module, site in by_module.items()
        }

    def plan(self) -> axis.Plan:
        """Rank heads by error per FLOP; the controls choose at random and by the lowest KL divergence."""
        errors = self._by_head(self.effects.means())
        kl = self._by_head({site: torch.stack(calls).mean(0) for site, calls in self.probe.kl.items()})
        if not errors:
            raise axis.NotApplicable("no gradient reaches the attention; remove torch.no_grad() from the forward")
        removals = {
            (module, head): axis.Removal(
                {self._module(module): [head]}, 1, self.saved[module], error / self.saved[module]
            )
            for (module, head), error in errors.items()
        }
        ranked = sorted(removals.values(), key=lambda removal: removal.error_per_flop)
        rankings = {(axis.IMPORTANCE, None): ranked, **self.random_orders([*removals.values()])}
        if any(kl.values()):
            rankings["kl", None] = [removals[key] for key in sorted(removals, key=kl.__getitem__)]
        is_native, settings = capabilities_of(self.network.model).is_oasis, {"pattern": self.pattern.name}
        description = f"{{count}} of {{total}} heads restricted to {self.pattern.name}"
        template = self.template(description, settings, execution="real" if is_native else "hooked")
        total_flops = 0 if is_native else self.network.count.total
        total, reached = self.network.count.total, sum(self._attention_flops[name] for name in {n for n, _ in errors})
        reasons = {
            "outside the products of spatial self-attention": total - self._attention_flops.total(),
            "in attention that the pattern covers, or without a gradient": self._attention_flops.total() - reached,
        }
        return axis.Plan(
            units=[
                self.unit(self._module(name), head, error, self.saved[name]) for (name, head), error in errors.items()
            ],
            batches=axis.ranked_batches(template, rankings, LEVELS, total=len(removals), total_flops=total_flops),
            removals=ranked if is_native else (),
            settings=settings,
            reach=min(1.0, reached / max(total, 1)),
            unreached=axis.describe_unreached(reasons, total),
        )

    def _by_head(self, values: Mapping[Site, Tensor]) -> defaultdict[Head, float]:
        """Sum the values of the heads that may be restricted over all calls of their module."""
        sums = defaultdict[Head, float](float)
        for site in sorted(values, key=lambda site: site.layer):
            for head, value in enumerate(values[site].tolist() if site.module in self.saved else ()):
                sums[site.module, head] += value
        return sums

    @staticmethod
    def build(model: Any, step: Step, network: OriginalModel) -> nn.Module:
        """Give the heads their pattern."""
        if capabilities_of(model).is_oasis:
            return restrict_heads(model, step)
        return RestrictedHeads(model, step.units, parse_pattern(step.settings["pattern"]))


def _check_summaries(calls: Sequence[AttentionCall]) -> None:
    try:
        for call in calls:
            call.check_summary()
    except UserError as error:
        raise axis.NotApplicable(str(error)) from error


def _default_pattern(model: Any, grid: Grid) -> str:
    if capabilities_of(model).is_oasis:
        return model.config.dit.local_patterns[-1]
    if grid.t > 1:
        return "frame"
    return "window-1x1" if grid.tokens <= LARGEST_WINDOW else "window-8x8"


def _observing(model: Any, observe: Observer) -> contextlib.AbstractContextManager[Any]:
    if not capabilities_of(model).is_oasis:
        return watch(root_of(model), observe)

    def add_probe(dit: Any, args: Any, kwargs: Any) -> Any:
        return args, kwargs | {"probe": as_probe(observe, dit.grid(args[0].shape), dit.backend)}

    return model.dit.register_forward_pre_hook(add_probe, with_kwargs=True)
