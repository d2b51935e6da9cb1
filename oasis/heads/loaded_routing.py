"""Apply the routing that `oasis profile` wrote to a loaded upscaler of any kind."""

import copy
from collections.abc import Callable
from dataclasses import replace
from typing import Any

import torch
from torch import nn
from torch.nn.modules.module import register_module_forward_pre_hook

from oasis.attention.capture.watching import Watcher
from oasis.attention.capture.weights import hashes_of
from oasis.attention.positions.locate import UNTRACED
from oasis.attention.positions.records import KEPT_RECORDS, keep_positions
from oasis.data.video.tensors import to_network
from oasis.errors import UserError
from oasis.heads.models import upscalers
from oasis.heads.routed import routed
from oasis.heads.routed.routing_config import profiled_grid
from oasis.model import loading
from oasis.networks.loaded import LoadedModel
from oasis.networks.loading.custom import FunctionModule
from oasis.networks.pipelines.families import FAMILIES
from oasis.profiling.recording.device import NeedsValues
from oasis.routing import RoutingTable

_TRIAL = torch.zeros(1, 3, 64, 64, dtype=torch.uint8)


def route_loaded(loaded: LoadedModel, table: RoutingTable) -> LoadedModel:
    """Restrict the heads of a loaded model to their patterns, in place.

    Args:
        loaded: An OASIS model, DOVE, a super-resolution transformer, or a function that calls one.
        table: A routing that was profiled for its weights.

    Returns:
        The model, with a warning if the routing cannot make it faster.

    Raises:
        UserError: If the routing is for other weights or other layers.
    """
    model: Any = loaded.model
    if table.weights_sha256 != (loaded.weights_sha256 or loaded.code_sha256):
        if not loaded.weights_sha256 and (module := _called_module(model, table)):
            function = _routing_within(model.network.owner(), module, table)
            model.network.owner = lambda: function
            return loaded
        raise UserError(
            f"the routing is for {table.model} with the weights {table.weights_sha256[:12]}, but {loaded.name} has "
            f"{loaded.weights_sha256[:12] or 'none'}; run `oasis profile` on this model"
        )
    if loaded.capabilities.is_oasis:
        loading.route(model, table, None)
        model.fold_constants()
    elif type(model.network).__name__ in FAMILIES and not loaded.capabilities.is_user_code:
        routed.route(model.network, table, check_weights=False)
    else:
        adapter = _profiled_layers(loaded, table)
        has_scores: list[bool] = []
        with torch.no_grad():
            adapter.run(_TRIAL, lambda call: has_scores.append(call.logits is not None))
        Watcher(adapter.network.network, adapter.restriction(table)).start()
        if any(has_scores):
            warning = f"warning: {loaded.name} computes all attention scores itself, so its routing saves nothing"
            return replace(loaded, assumed=(*loaded.assumed, f"{warning}; let it call scaled_dot_product_attention"))
    return loaded


def _called_module(model: Any, table: RoutingTable) -> nn.Module | None:
    """Return the module with the routing's weights that a function calls. A stateful one is loaded for each clip."""
    if not (table.parts and isinstance(model.network, FunctionModule)) or model.convention.stateful:
        return None
    called: dict[nn.Module, None] = {}
    with torch.no_grad(), register_module_forward_pre_hook(lambda module, _: called.update({module: None})):
        model(to_network(_TRIAL).transpose(0, 1)[None].to(model.device))
    named = (module for module in called if type(module).__name__ == table.model)
    return next((module for module in named if table.weights_sha256 in hashes_of(module)), None)


def _routing_within(function: Callable[..., Any], module: nn.Module, table: RoutingTable) -> Callable[..., Any]:
    """Return a function in whose calls a module is routed. Other functions may share that module."""
    restriction = upscalers.restriction_by_name(table.patterns_of(table.parts[0]))
    keep_positions(module)

    def routed_function(*inputs: Any) -> Any:
        watcher = Watcher(module, restriction)
        watcher.start()
        try:
            output = function(*inputs)
        finally:
            watcher.stop()
        if UNTRACED in watcher.omissions.calls and inputs[0].is_meta:
            KEPT_RECORDS[module].clear()
            raise NeedsValues("the positions of its tokens depend on values")
        return output

    return routed_function


def _profiled_layers(loaded: LoadedModel, table: RoutingTable) -> upscalers.UpscalerAdapter:
    """Return the adapter of all layers, or for a routing without names that of the token grid that it is for."""
    wrapper: Any = replace(loaded, model=copy.copy(loaded.model), assumed=())  # the adapter changes its convention
    network = upscalers.load(wrapper, str(loaded.model.device))
    if table.parts:
        modules = dict(network.network.network.named_modules())
        if absent := [name for name in table.parts[0].layers if name.partition(":")[0] not in modules]:
            raise UserError(f"the routing names {absent[0]}, which {loaded.name} lacks; run `oasis profile` on it")
        return network.whole(_TRIAL)
    adapters = network.by_grid(_TRIAL)
    shape = [table.heads] * len(table.layers)
    fitting = [adapter for adapter in adapters if list(map(len, adapter.description.head_order)) == shape]
    if len(fitting) > 1:
        fitting = [part for part in fitting if (part.window.h, part.window.w) == profiled_grid(table)[1:]]
    if len(fitting) != 1:
        raise UserError(
            f"the routing has {len(table.layers)} layers of {table.heads} heads, which identify no token grid of "
            f"{loaded.name}; run `oasis profile --crop 64x64` on this model"
        )
    return fitting[0]
