"""Apply a routing to the modules of a script that have the profiled weights."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import Any

from torch import Tensor, nn

from ....attention.calls import AttentionCall, Observer
from ....attention.capture.weights import hashes_of
from ....attention.capture.wrappers import unwrap
from ....attention.costs import layer_name, why_routing_saves_nothing
from ....attention.patterns import GLOBAL, Pattern, parse_pattern
from ....attention.positions.locator import Locator
from ....attention.positions.tokens import check_text_tokens
from ....attention.routed import Restriction, routed_attention
from ....errors import UserError
from ...formulas import attention_flops
from .parts import ModulePlace
from .positions import OutputSamples, RecordingLocator, ReplayingLocator
from .reporting import Settings, read_input
from .spans import Call, Meter
from .watching import WatchingHandler, may_attend


class Router(WatchingHandler):
    """Routes the modules of the classes that the table names; if a part has none, the part itself."""

    def __init__(self, settings: Settings, meter: Meter | None = None) -> None:
        super().__init__(settings)
        self.meter = meter or Meter()
        self._parts: list[dict[str, Any]] = read_input(settings, "routing")
        self._chosen: dict[int, dict[str, Any]] = {}
        self._samples = OutputSamples(settings)

    def __call__(self, location: ModulePlace, module: nn.Module, call: Call) -> Any:
        """Make a call, and sample its output if it was routed."""
        output = super().__call__(location, module, call)
        if (model := location.model()) is not None and self._watched[model] and self.meter.graph is None:
            self._samples.add(location.name, output)
        return output

    def choose(self, name: str, model: nn.Module) -> list[str]:
        """Return the modules of a part that have weights of the table."""
        classes = {part["model"] for part in self._parts}
        paths = [path for path, module in model.named_modules() if type(module).__name__ in classes]
        if not paths and may_attend(name, model):
            paths = [""]
        return [path for path in paths if self._has_weights(name, unwrap(model.get_submodule(path)))]

    def _has_weights(self, name: str, module: nn.Module) -> bool:
        parts = sorted(self._parts, key=lambda part: part["name"] != name)  # copies of a model have the same weights
        if (part := next(self._matching_parts(module, parts), None)) is None:
            self.report_once("other weights", type=type(module).__name__)
            return False
        self._chosen[id(module)] = part
        return True

    def _matching_parts(self, module: nn.Module, parts: list[dict[str, Any]]) -> Iterator[dict[str, Any]]:
        """Yield the parts of the table that were made for a module's weights or, on shapes, for its class."""
        if self.settings["gpu"]:
            return (part for part in parts if part["model"] == type(module).__name__)
        return (part for sha256 in hashes_of(module) for part in parts if part["weights_sha256"] == sha256)

    def observer_for(self, name: str, module: nn.Module) -> Observer:
        """Return the observer that routes."""
        return _ReportedRouting(self, self._chosen.pop(id(module)))

    def locator_for(self, module: nn.Module) -> Locator | None:
        """Let the counting run record the token positions, and the runs that are given them replay them."""
        if self.settings["job"] == "count":
            return RecordingLocator(module, self.settings)
        return ReplayingLocator(module, self.settings) if self.settings["replays"] else None


class _ReportedRouting:
    """Routes the layers of one part, by their names if the table has any, and otherwise by their numbers."""

    def __init__(self, router: Router, part: dict[str, Any]) -> None:
        self._router = router
        self._part = part
        self._patterns = {layer: [*map(parse_pattern, names)] for layer, names in part["layers"]}
        self._routing = Restriction(self._patterns_of)
        self._prepared: set[object] = set()
        self.axial_layers = part["has_names"]
        self.layers = 1 if part["has_names"] else len(self._patterns)

    def _key_of(self, call: AttentionCall) -> object:
        return layer_name(call) if self._part["has_names"] else call.layer

    def _patterns_of(self, call: AttentionCall) -> Sequence[Pattern]:
        patterns = self._patterns.get(self._key_of(call), [])
        if len(patterns) != call.query.shape[1]:
            raise UserError(f"the routing does not fit the heads of {call.module}; profile this script again")
        if not self._part["has_names"]:
            check_text_tokens(patterns[0].text, call.text_tokens)
        return patterns

    def __call__(self, call: AttentionCall) -> Tensor | None:
        if call.layer is None or (self._part["is_partial"] and self._key_of(call) not in self._patterns):
            return None
        self._prepare(call)
        if why_routing_saves_nothing(call):
            return self._attend(call)
        with self._router.meter.replacing(attention_flops((call.query, call.key, call.value), ())):
            return self._attend(call)

    def _prepare(self, call: AttentionCall) -> None:
        """Compute each new kind of call once off the clock, which compiles and tries kernels and builds their plans."""
        key = call.layer, call.query.shape, call.key.shape, call.grid
        if key in self._prepared:
            return
        self._prepared.add(key)
        with self._router.meter.untimed():
            reason = why_routing_saves_nothing(call)
            self._router.report_once("routed", weights=self._part["weights_sha256"], saves_nothing=reason)
            if self._router.settings["replays"] and not (reason or call.dropout or self._router.meter.graph):
                self._attend(call)

    def _attend(self, call: AttentionCall) -> Tensor | None:
        if self._router.settings["is_control"]:
            return _attend_as_control(call, self._patterns_of(call))
        return self._routing(call)


def _attend_as_control(call: AttentionCall, patterns: Sequence[Pattern]) -> Tensor | None:
    """Restrict no head, but use the kernel that the global heads of the routed layer use: torch's, not the model's."""
    if all(pattern.kind == GLOBAL.kind for pattern in patterns):
        return None
    in_torch = replace(call, compute=lambda: call.attend(GLOBAL, slice(0, len(patterns))))
    return routed_attention(in_torch, [GLOBAL] * len(patterns), "folded")
