"""Apply a routing to the module of a script that has the profiled weights."""

from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path

from torch import Tensor, nn

from oasis.attention.calls import AttentionCall, Observer
from oasis.attention.patterns import GLOBAL, Pattern
from oasis.attention.positions.locator import Locator
from oasis.attention.routed import routed_attention
from oasis.errors import UserError
from oasis.heads.routing.routed import HookRouting
from oasis.heads.routing.routing_config import RoutingSettings
from oasis.heads.weight_hash import check_weights_match
from oasis.routing import RoutingTable
from oasis.scripts.inside.positions import RecordingLocator, ReplayingLocator
from oasis.scripts.inside.reporting import Settings
from oasis.scripts.inside.spans import Meter
from oasis.scripts.inside.watching import WatchingHandler, may_attend, why_routing_saves_nothing


class Router(WatchingHandler):
    """Routes the modules of the table's class; for a table that names none, any part with its weights."""

    def __init__(self, settings: Settings, meter: Meter | None = None) -> None:
        super().__init__(settings)
        self.meter = meter or Meter()
        self.table = RoutingTable.load(Path(settings["routing"]))

    def choose(self, name: str, model: nn.Module) -> list[str]:
        """Return the modules of a part that have the table's weights."""
        paths = [path for path, module in model.named_modules() if type(module).__name__ == self.table.model]
        if not paths and may_attend(name, model):
            paths = [""]
        return [path for path in paths if self._has_weights(model.get_submodule(path))]

    def _has_weights(self, module: nn.Module) -> bool:
        try:
            check_weights_match(module, self.table.weights_sha256, None)
        except UserError:
            self.report_once("other weights", type=type(module).__name__)
            return False
        return True

    def observer_for(self, name: str, module: nn.Module) -> Observer:
        """Return the observer that routes."""
        return _ReportedRouting(self)

    def locator_for(self, module: nn.Module) -> Locator | None:
        """Let the counting run record the token positions, and the runs that are given them replay them."""
        if self.settings["job"] == "count":
            return RecordingLocator(module, self.settings)
        return ReplayingLocator(module, self.settings) if self.settings["replays"] else None


class _ReportedRouting:
    """Routes the layers that the table was chosen for, which are some of them if they differ in shape."""

    def __init__(self, router: Router) -> None:
        self._router = router
        self._routing = HookRouting(RoutingSettings(router.table, "folded", None, None, None))
        self._numbers = router.table.probe.get("layers")
        self._prepared: set[object] = set()
        self.layers = self._routing.layers

    def __call__(self, call: AttentionCall) -> Tensor | None:
        if self._numbers is not None and call.layer is not None:
            if call.layer not in self._numbers:
                return None
            call = replace(call, layer=self._numbers.index(call.layer))
        if call.layer is None:
            return self._routing(call)
        self._prepare(call)
        return self._attend(call)

    def _prepare(self, call: AttentionCall) -> None:
        """Compute each new kind of call once off the clock, which compiles and tries kernels and builds their plans."""
        key = call.layer, call.query.shape, call.key.shape, call.grid
        if key in self._prepared:
            return
        self._prepared.add(key)
        with self._router.meter.untimed():
            reason = why_routing_saves_nothing(call)
            self._router.report_once("routed", saves_nothing=reason)
            if self._router.settings["replays"] and not (reason or call.dropout or self._router.meter.graph):
                self._attend(call)

    def _attend(self, call: AttentionCall) -> Tensor | None:
        if self._router.settings["is_control"]:
            return _attend_as_control(call, self._router.table.layer_patterns(call.layer or 0))
        return self._routing(call)


def _attend_as_control(call: AttentionCall, patterns: Sequence[Pattern]) -> Tensor | None:
    """Restrict no head, but use the kernel that the global heads of the routed layer use: torch's, not the model's."""
    if all(pattern.kind == GLOBAL.kind for pattern in patterns):
        return None
    in_torch = replace(call, compute=lambda: call.attend(GLOBAL, slice(0, len(patterns))))
    return routed_attention(in_torch, [GLOBAL] * len(patterns), "folded")
