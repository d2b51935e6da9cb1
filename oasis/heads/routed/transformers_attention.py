"""Route a Hugging Face transformers model through that library's attention interface."""

import copy
import inspect
import re
from collections.abc import Mapping
from typing import Any

import torch
from torch import Tensor, nn
from transformers import AttentionInterface

from oasis.errors import UserError
from oasis.heads.routed.processors import NoProcessorError, ProcessorRouting, RoutedLayer, named_layers
from oasis.heads.routed.routing_config import RoutingSettings

IMPLEMENTATION = "oasis_routed"
GRID_LAST = (
    "clip_vision_model",
    "deit",
    "dinov2",
    "dinov2_with_registers",
    "dinov3_vit",
    "ijepa",
    "siglip_vision_model",
    "videomae",
    "vit",
    "vivit",
)
"""Model types whose sequence is class and register tokens, then all patches in raster order; others need `tokens=`."""
_CROSS_ATTENTION = re.compile(r"cross_?att|encoder_attn|EncDecAttention")


class RoutedAttention(RoutedLayer):
    """Selects the routed attention function for one module, by giving that module a config of its own.

    The model's config keeps naming "sdpa", so masks are built as before and other modules are not affected.
    """

    def attach(self) -> None:
        """Let the module's config name the routed attention function."""
        self.original = self.module.config
        self.module.config = copy.copy(self.original)
        self.module.config._attn_implementation_internal = IMPLEMENTATION  # the property would set shared sub-configs
        self.module.oasis_routed_layer = self

    def detach(self) -> None:
        """Restore the module's config."""
        self.module.config = self.original
        del self.module.oasis_routed_layer

    def is_attached(self) -> bool:
        """Return whether the module's config still names the routed attention function."""
        return bool(self.module.config._attn_implementation == IMPLEMENTATION)


def routed_attention_forward(
    module: Any,
    query: Tensor,
    key: Tensor,
    value: Tensor,
    attention_mask: Tensor | None,
    dropout: float = 0.0,
    scaling: float | None = None,
    is_causal: bool | None = None,
    position_bias: Tensor | None = None,
    **options: Any,
) -> tuple[Tensor, None]:
    """Compute what the "sdpa" attention function of transformers does, with one pattern per head."""
    layer = module.oasis_routed_layer
    if layer.original._attn_implementation not in ("sdpa", "eager"):  # others pass masks of other kinds
        raise UserError(
            f"the attention implementation changed to {layer.original._attn_implementation!r} after the model was "
            "routed; set it back to 'sdpa', or call unroute"
        )
    causal = False
    if attention_mask is None and query.shape[2] > 1:
        causal = getattr(module, "is_causal", True) if is_causal is None else is_causal
    if position_bias is not None:
        attention_mask, causal = _with_bias(position_bias, attention_mask, causal), False
    limit = options.get("sliding_window")
    output = layer.attend(
        query, key, value, attention_mask, scale=scaling, causal=causal, dropout=dropout, cache_limit=limit
    )
    return output.transpose(1, 2).contiguous(), None


AttentionInterface.register(IMPLEMENTATION, routed_attention_forward)  # on import, so also when a model is unpickled


def install(model: nn.Module, settings: RoutingSettings) -> None:
    """Route a `PreTrainedModel` through the attention interface.

    Args:
        model: The model, loaded with `attn_implementation="sdpa"`.
        settings: The routing.

    Raises:
        NoProcessorError: If its layers or its token grid cannot be told without running it. The model is unchanged.
    """
    candidates = {name: module for name, module in model.named_modules() if _uses_interface(module)}
    if settings.layers is None:
        candidates = {name: module for name, module in candidates.items() if not _CROSS_ATTENTION.search(name)}
    modules: Mapping[str, Any] = named_layers(model, candidates, settings.layers)
    if not modules:
        raise NoProcessorError("none of its modules uses the attention interface of transformers")
    for name, module in modules.items():
        if (implementation := module.config._attn_implementation) != "sdpa":
            raise NoProcessorError(f"{name} uses {implementation!r}; load the model with attn_implementation='sdpa'")
    routing = ProcessorRouting(model, settings)
    embedding = None if routing.is_fixed else _patch_embedding(model, modules)
    routing.install(model, modules, RoutedAttention)
    if embedding is not None:
        routing.read_grid_from(embedding, routing.after_convolution)


def _uses_interface(module: nn.Module) -> bool:
    code = getattr(inspect.unwrap(type(module).forward), "__code__", None)
    return code is not None and "ALL_ATTENTION_FUNCTIONS" in code.co_names and hasattr(module, "config")


def _patch_embedding(model: nn.Module, modules: Mapping[str, Any]) -> nn.Module:
    """Return the convolution whose output is the token grid."""
    config = next(iter(modules.values())).config
    if all(module.config.model_type in GRID_LAST for module in modules.values()):
        convolutions = [
            module
            for module in model.modules()
            if isinstance(module, nn.Conv2d | nn.Conv3d)
            and (module.in_channels, module.out_channels) == (config.num_channels, config.hidden_size)
        ]
        if len(convolutions) == 1:
            return convolutions[0]
    raise NoProcessorError(
        f"the token layout of {config.model_type!r} is not known; pass tokens='text', or a layout such as "
        "tokens={'class': 1, 'image': (1, 16, 16)}"
    )


def _with_bias(bias: Tensor, mask: Tensor | None, causal: bool) -> Tensor:
    """Return a position bias and a mask as one additive mask."""
    if causal:
        mask = torch.ones(bias.shape[-2:], dtype=torch.bool, device=bias.device).tril()
    if mask is None:
        return bias
    return torch.where(mask, bias, torch.finfo(bias.dtype).min) if mask.dtype == torch.bool else bias + mask
