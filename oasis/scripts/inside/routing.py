"""Apply a routing to the module of a script that has the profiled weights."""

from dataclasses import replace
from pathlib import Path

from torch import Tensor, nn

from oasis.attention.calls import AttentionCall, Observer
from oasis.attention.capture.watching import Watcher
from oasis.attention.positions.records import keep_positions
from oasis.errors import UserError
from oasis.heads.routing.routed import HookRouting
from oasis.heads.routing.routing_config import RoutingSettings
from oasis.heads.weight_hash import check_weights_match
from oasis.routing import RoutingTable
from oasis.scripts.inside.positions import StoredPositions
from oasis.scripts.inside.reporting import Settings
from oasis.scripts.inside.watching import WatchingHandler, may_attend, why_routing_saves_nothing


class Router(WatchingHandler):
    """Routes the modules of the table's class; for a table that names none, any part with its weights."""

    def __init__(self, settings: Settings) -> None:
        super().__init__(settings)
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
        keep_positions(module, StoredPositions(self.settings))
        return _ReportedRouting(self)

    def after_call(self, name: str, watcher: Watcher, *, is_whole: bool) -> None:
        """Report whether tracing slowed the call. Submodules without attention are traced in every call."""
        if watcher.locator.has_traced or not is_whole:
            self.report_once("traced")


class _ReportedRouting:
    """Routes the layers that the table was chosen for, which are some of them if they differ in shape."""

    def __init__(self, router: Router) -> None:
        self._router = router
        self._routing = HookRouting(RoutingSettings(router.table, "folded", None, None, None))
        self._numbers = router.table.probe.get("layers")
        self.layers = self._routing.layers

    def __call__(self, call: AttentionCall) -> Tensor | None:
        if self._numbers is not None and call.layer is not None:
            if call.layer not in self._numbers:
                return None
            call = replace(call, layer=self._numbers.index(call.layer))
        if call.layer is not None:
            self._router.report_once("routed", saves_nothing=why_routing_saves_nothing(call))
        return self._routing(call)
