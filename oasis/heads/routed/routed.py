"""Route a model: every head of its self-attention attends by its own pattern until `unroute` is called."""

import importlib
import logging
import warnings
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path
from typing import Literal, get_args

from torch import Tensor, nn

from oasis.attention.calls import AttentionCall, Observer
from oasis.attention.capture.hooks import PROCESSORS
from oasis.attention.capture.numbering import FIRST_AXIAL, layer_names
from oasis.attention.capture.watching import NUMBERED_BY_NAME, Watcher, check_not_routed, watcher_of
from oasis.attention.capture.wrappers import unwrap
from oasis.attention.costs import layer_name
from oasis.attention.kernels import check_backend
from oasis.attention.patterns.pairs import check_summary_backend
from oasis.attention.positions.declared import Declarations
from oasis.attention.positions.tokens import Contents, check_text_tokens, warn_if_far
from oasis.attention.routed import Restriction
from oasis.errors import UserError
from oasis.heads.routed import routing_config
from oasis.heads.routed.routing_config import RoutingSettings, profiled_grid
from oasis.heads.weight_hash import check_weights_match, is_transformers_model, weights_sha256
from oasis.routing import Pattern, RoutingTable

Method = Literal["auto", "processor", "hook"]
logger = logging.getLogger("oasis")


def route(
    transformer: nn.Module,
    table: RoutingTable | None = None,
    *,
    weights: Path | str | None = None,
    backend: str = "folded",
    tokens: Contents | None = None,
    layers: Sequence[str | nn.Module] | None = None,
    order: Sequence[int] | None = None,
    method: Method = "auto",
    check_weights: bool = True,
) -> None:
    """Restrict every self-attention head of a model to its pattern, in place, until `unroute` is called.

    The routing is also recorded in the config of a diffusers or transformers model, so `save_pretrained` saves it with
    the weights, and `route(model)` restores it after `from_pretrained`.

    Args:
        transformer: The model, such as `pipe.transformer`.
        table: The pattern of every head; by default the routing that was saved with the model.
        weights: The file or folder that the model was loaded from; by default the one that its config names.
        backend: The kernel for local patterns, one of `oasis.attention.kernels.BACKENDS`.
        tokens: The layout of the sequence, as for `oasis.heads.watch`.
        layers: The attention modules or their names, as for `oasis.heads.watch`.
        order: The order of the tokens, as for `oasis.heads.watch`.
        method: "processor" installs attention processors (Wan, CogVideoX, transformers), which can be compiled,
            exported and copied. "hook" intercepts the attention of any model, in eager mode. "auto" uses processors
            where it can.
        check_weights: Pass False to apply a table to other weights than were profiled, such as fine-tuned ones.

    Raises:
        UserError: If the table is for other weights, the model is routed already, or `method` is "processor" and the
            model has none. A forward raises it if its heads or tokens do not fit the table.
    """
    if table is not None and not isinstance(table, RoutingTable):
        raise UserError(f"table is a {type(table).__name__}; pass a RoutingTable, such as RoutingTable.load(path)")
    if method not in get_args(Method):
        raise UserError(f"unknown method {method!r}; choose from {', '.join(get_args(Method))}")
    model = unwrap(transformer)
    check_not_routed(model)
    names = layer_names(model, layers)
    Declarations(tokens, order)  # checks them
    if table is None:
        settings = routing_config.read(model).overridden(backend, tokens, names, order)
    else:
        table = _own_part(table, model, names, weights)
        settings = RoutingSettings(table, backend, tokens, names, order)
    check_backend(settings.backend)
    check_summary_backend(settings.table.pattern_by_head.values(), settings.backend)
    if table is not None and check_weights:
        check_weights_match(model, table.weights_sha256, weights)
    _install(model, settings, method)
    routing_config.write(model, settings)


def _own_part(
    table: RoutingTable, model: nn.Module, names: Sequence[str] | None, weights: Path | str | None
) -> RoutingTable:
    """Return the part of a table that is for this model, and of that the layers in `names` if it knows them all."""
    if not table.parts:
        return table
    parts = [part for part in table.parts if len(table.parts) == 1 or part.model == type(model).__name__]
    if len(parts) > 1:
        sha256 = weights_sha256(model, weights)
        parts = [part for part in parts if part.weights_sha256 == sha256]
    if not parts:
        raise UserError(f"the routing is for {table.model}, and none of these is this {type(model).__name__}")
    is_selection = names is not None and set(names) <= set(parts[0].layers)
    own = table.of_part(parts[0]._replace(layers=tuple(names or ())) if is_selection else parts[0])
    return own if len(table.parts) > 1 else replace(own, model=table.model, weights_sha256=table.weights_sha256)


def _install(model: nn.Module, settings: RoutingSettings, method: Method) -> None:
    from oasis.heads.routed import processors  # imports the compiler, which is slow; the hook needs it, too

    name = type(model).__name__
    if method != "hook":
        try:
            if name in NUMBERED_BY_NAME:
                importlib.import_module("oasis.heads.routed.diffusers_processors").install(model, settings)
            elif is_transformers_model(model):
                importlib.import_module("oasis.heads.routed.transformers_attention").install(model, settings)
            else:
                raise processors.NoProcessorError(
                    "processors are only available for Hugging Face transformers models and for "
                    + ", ".join(NUMBERED_BY_NAME)
                )
            return
        except processors.NoProcessorError as reason:
            if method == "processor":
                raise UserError(f"this {name} cannot be routed by attention processors: {reason}") from None
            logger.info("%s is routed through the generic hook, in eager mode: %s", name, reason)
    Watcher(model, HookRouting(settings), settings.tokens, settings.layers, settings.order).start()


def attend_by(table: RoutingTable, backend: str = "folded") -> Observer:
    """Return an observer that applies a routing table; it raises UserError if a call does not fit the table."""
    numbers = {name: number for part in table.parts for number, name in enumerate(part.layers)}

    def patterns_of(call: AttentionCall) -> Sequence[Pattern]:
        layer, heads = call.layer or 0, call.query.shape[1]
        if layer >= FIRST_AXIAL and (layer := numbers.get(layer_name(call), -1)) < 0:
            return ()
        if layer >= len(table.layers) or heads != len(table.layers[layer]):
            raise UserError(
                f"the routing table has {len(table.layers)} layers of {table.heads} heads, but {call.module} is layer "
                f"{layer} with {heads} heads; use a table that was profiled for this model"
            )
        if table.text or not table.parts:  # named layers whose texts differ record none
            check_text_tokens(table.text, call.text_tokens)
        return table.layer_patterns(layer)

    return Restriction(patterns_of, len(table.layers), backend, axial_layers=bool(table.parts))


class HookRouting:
    """The observer behind the generic hook: it applies a routing, and objects where that is not what is expected."""

    def __init__(self, settings: RoutingSettings) -> None:
        self.settings = settings
        self.layers = len(settings.table.layers)
        self.axial_layers = bool(settings.table.parts)
        self._attend = attend_by(settings.table, settings.backend)
        self._last_forward: dict[str, int] = {}
        """The last forward in which each module was routed."""
        self._has_other_attention: set[str] = set()
        """The modules that also attend in another way, such as to a prompt, in a forward in which they are routed."""
        self._warned: set[object] = set()

    def __call__(self, call: AttentionCall) -> Tensor | None:
        """Return the routed output of a layer, and None for any other attention."""
        output = self._attend(call)
        if output is None:
            if call.layer is None:
                self._check_dense_call(call)
            return None
        self._last_forward[call.module] = call.forward
        if self._is_new(call.grid):
            warn_if_far(call.grid, profiled_grid(self.settings.table))
        if (call.has_other_keys or call.score_rows) and self._is_new("masked"):
            warnings.warn(
                f"{call.module} has cached keys, keys of other frames, queries in slices or a kernel's own mask, so "
                "patterns are applied as masks on all scores. Routing changes its output but saves no time.",
                stacklevel=1,
            )
        if call.logits is not None and self._is_new("logits"):
            warnings.warn(
                f"{call.module} computes all attention scores itself, so routing changes its output but saves no "
                "time. Let the model call scaled_dot_product_attention (attn_implementation='sdpa').",
                stacklevel=1,
            )
        return output

    def _check_dense_call(self, call: AttentionCall) -> None:
        """Raise UserError if a layer that was routed in an earlier forward would run dense in this one."""
        if self._last_forward.get(call.module, call.forward) == call.forward:
            self._has_other_attention.add(call.module)
            return
        queries, keys = call.query.shape[2], call.key.shape[2]
        if keys < queries:
            return
        problem = (
            f"{call.module} has {queries} queries and {keys} keys, as with a KV cache, which the generic hook cannot "
            "route; disable the cache (use_cache=False), or route with method='processor'"
            if keys > queries
            else f"{call.module} cannot be routed, because the grid of its {queries} tokens is unknown in this forward "
            "pass; route the model again with tokens= for this size"
        )
        if call.module not in self._has_other_attention:
            raise UserError(problem)
        if self._is_new((call.module, keys > queries)):  # this may be its other attention, which is never routed
            warnings.warn(f"a call runs dense: {problem}", stacklevel=1)

    def _is_new(self, topic: object) -> bool:
        is_new = topic not in self._warned
        self._warned.add(topic)
        return is_new


def unroute(transformer: nn.Module, *, warn: bool = True) -> str:
    """Restore a model's own attention, and remove the routing from its config.

    Args:
        transformer: A routed model.
        warn: Whether to warn if no routed layer has run.

    Returns:
        A summary of what was routed: layers, heads, token grid and forwards.

    Raises:
        UserError: If the model is not routed.
    """
    model = unwrap(transformer)
    if (processors := vars(model).pop(PROCESSORS, None)) is not None:
        processors.remove()
        summary, has_run = str(processors), processors.has_run or not processors.layers
    elif (watcher := watcher_of(model)) is not None:
        watcher.stop()
        summary, has_run = str(watcher), bool(watcher.numbering.count)
    else:
        raise UserError(f"this {type(model).__name__} is not routed, so there is nothing to undo")
    routing_config.erase(model)
    if warn and not has_run:
        warnings.warn(f"unroute was called before any routed head had run ({summary})", stacklevel=2)
    logger.info("routed %s", summary)
    return summary


def routing_of(transformer: nn.Module) -> RoutingTable:
    """Return the table of a routed model, for the weights that it has now.

    Save it beside the `state_dict` of a model that has no `save_pretrained`.

    Args:
        transformer: A routed model, which may have been cast or fine-tuned since it was routed.

    Returns:
        The table, with the hash of the current weights.

    Raises:
        UserError: If the model is not routed.
    """
    model = unwrap(transformer)
    routing = vars(model).get(PROCESSORS) or getattr(watcher_of(model), "observe", None)
    settings = getattr(routing, "settings", None)
    if not isinstance(settings, RoutingSettings):
        raise UserError(f"this {type(model).__name__} is not routed; call oasis.adapters.route first")
    sha256 = weights_sha256(model)
    parts = tuple(part._replace(weights_sha256=sha256) for part in settings.table.parts)
    return replace(settings.table, weights_sha256=sha256, parts=parts)
