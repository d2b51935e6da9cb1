"""Apply the routing that `oasis profile` wrote to a loaded upscaler of any kind."""

import copy
from dataclasses import replace
from typing import Any

import torch

from oasis.attention.capture.watching import Watcher
from oasis.errors import UserError
from oasis.heads.models import upscalers
from oasis.heads.routed import routed
from oasis.heads.routed.routing_config import profiled_grid
from oasis.model import loading
from oasis.networks.loaded import LoadedModel
from oasis.networks.pipelines.families import FAMILIES
from oasis.routing import RoutingTable

_TRIAL = torch.zeros(1, 3, 64, 64, dtype=torch.uint8)


def route_loaded(loaded: LoadedModel, table: RoutingTable) -> LoadedModel:
    """Restrict the heads of a loaded model to their patterns, in place.

    Args:
        loaded: An OASIS model, DOVE, or a super-resolution transformer.
        table: A routing that was profiled for its weights.

    Returns:
        The model, with a warning if the routing cannot make it faster.

    Raises:
        UserError: If the routing is for other weights or other layers.
    """
    model: Any = loaded.model
    if table.weights_sha256 != loaded.weights_sha256:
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
