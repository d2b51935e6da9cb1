"""Keep the routing of a module that is routed through the hook, while it is copied and recorded."""

import contextlib
import copy
from collections.abc import Iterator
from typing import Any

from torch import nn

from oasis.attention.capture.numbering import TIMES
from oasis.attention.capture.omissions import Omissions
from oasis.attention.capture.watching import Watcher, watcher_of
from oasis.attention.positions.locate import UNTRACED
from oasis.attention.positions.locator import Locator
from oasis.attention.routed import Restriction
from oasis.core.observer.patching import patched
from oasis.profiling.recording.device import NeedsValues


def _routers(model: nn.Module) -> dict[str, Watcher]:
    """Return the watchers that route a model, by the names of their modules."""
    watchers = ((name, watcher_of(module)) for name, module in model.named_modules())
    return {name: watcher for name, watcher in watchers if watcher and isinstance(watcher.observe, Restriction)}


def copy_with_routing(model: nn.Module, memo: dict[int, Any]) -> nn.Module:
    """Return `copy.deepcopy(model, memo)`, routed as the model is."""
    routers = _routers(model)
    with contextlib.ExitStack() as restart:
        for router in routers.values():
            router.stop()
            restart.callback(router.start)
        twin = copy.deepcopy(model, memo)
    for name, router in routers.items():
        watcher = Watcher(twin.get_submodule(name), router.observe)
        watcher.declarations, watcher.numbering = router.declarations, copy.deepcopy(router.numbering)
        watcher.start()
    return twin


@contextlib.contextmanager
def tracing_anew(model: nn.Module, *, has_values: bool) -> Iterator[None]:
    """Let a routed model trace its tokens above the dispatch modes that are now active, and forget them afterwards.

    Raises:
        NeedsValues: If a call without values has lost its tokens, and so was not routed as a real one may be.
    """
    routers = _routers(model).values()
    with contextlib.ExitStack() as undo:
        for router in routers:
            locator = Locator(nn.Module(), TIMES, needs_history=router.locator.needs_history)  # it has kept no trace
            undo.enter_context(patched(router, {"locator": locator, "omissions": Omissions()}))
        yield
        if not has_values and any(UNTRACED in router.omissions.calls for router in routers):
            raise NeedsValues("the positions of its tokens depend on values")
