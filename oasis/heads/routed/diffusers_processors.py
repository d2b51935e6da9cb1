"""Attention processors that route the self-attention of diffusers' Wan and CogVideoX transformers."""

from collections.abc import Callable
from typing import Any

import torch
from diffusers.models.embeddings import apply_rotary_emb
from torch import Tensor

from oasis.attention.capture.watching import attention_modules
from oasis.heads.routed.processors import NoProcessorError, ProcessorRouting, RoutedLayer, named_layers
from oasis.heads.routed.routing_config import RoutingSettings

Rotary = tuple[Tensor, Tensor]
"""Cosines and sines of a rotary position embedding."""


class RoutedProcessor(RoutedLayer):
    """A processor that takes the place of one of diffusers' own, whose class names are in `replaces`."""

    replaces: tuple[str, ...] = ()

    def attach(self) -> None:
        """Replace the module's processor."""
        self.original = self.module.processor
        self.module.set_processor(self)

    def detach(self) -> None:
        """Restore the module's processor, unless the user has set another one since."""
        if self.is_attached():
            self.module.set_processor(self.original)

    def is_attached(self) -> bool:
        """Return whether this is the module's processor."""
        return self.module.processor is self


class RoutedWanProcessor(RoutedProcessor):
    """Self-attention of Wan with one pattern per head."""

    replaces = ("WanAttnProcessor",)

    def __call__(
        self,
        attn: Any,
        hidden_states: Tensor,
        encoder_hidden_states: Tensor | None = None,
        attention_mask: Tensor | None = None,
        rotary_emb: Rotary | None = None,
    ) -> Tensor:
        """Return the output of the attention module `attn` for (batch, tokens, channels)."""
        query, key, value = _project(attn, hidden_states)
        query, key, value = (x.unflatten(2, (attn.heads, -1)) for x in (attn.norm_q(query), attn.norm_k(key), value))
        if rotary_emb is not None:
            query, key = _rotate_pairs(query, rotary_emb), _rotate_pairs(key, rotary_emb)
        output = self.attend(query.transpose(1, 2), key.transpose(1, 2), value.transpose(1, 2), attention_mask)
        return _project_out(attn, output.type_as(query))


class RoutedCogVideoXProcessor(RoutedProcessor):
    """Joint attention of CogVideoX over text and video with one pattern per head."""

    replaces = ("CogVideoXAttnProcessor2_0", "FusedCogVideoXAttnProcessor2_0")

    def __call__(
        self,
        attn: Any,
        hidden_states: Tensor,
        encoder_hidden_states: Tensor,
        attention_mask: Tensor | None = None,
        image_rotary_emb: Rotary | None = None,
    ) -> tuple[Tensor, Tensor]:
        """Return the output of the attention module `attn` for the video's tokens and for the text's."""
        text = encoder_hidden_states.shape[1]
        joint = torch.cat([encoder_hidden_states, hidden_states], dim=1)
        query, key, value = (x.unflatten(2, (attn.heads, -1)).transpose(1, 2) for x in _project(attn, joint))
        if attn.norm_q is not None:
            query, key = attn.norm_q(query), attn.norm_k(key)
        if image_rotary_emb is not None:
            query, key = _rotate_video(query, text, image_rotary_emb), _rotate_video(key, text, image_rotary_emb)
        if attention_mask is not None:
            mask = attn.prepare_attention_mask(attention_mask, joint.shape[1], joint.shape[0])
            attention_mask = mask.unflatten(0, (-1, attn.heads))
        output = _project_out(attn, self.attend(query, key, value, attention_mask))
        return output[:, text:], output[:, :text]


class CogVideoXRouting(ProcessorRouting):
    """Reads the grid from the inputs of CogVideoX's patch embedding."""

    def after_patch_embedding(self, module: Any, inputs: tuple[Tensor, Tensor], _: Tensor) -> None:
        """Read the layout from the text, (batch, tokens, channels), and the video, (batch, frames, channels, h, w)."""
        text, video = inputs
        frames, side = video.shape[1] // (module.patch_size_t or 1), module.patch_size
        self.begin_forward((text.shape[1], frames, video.shape[3] // side, video.shape[4] // side, 0))


def install(model: Any, settings: RoutingSettings) -> None:
    """Route a Wan, VACE or CogVideoX transformer by attention processors.

    Args:
        model: The transformer.
        settings: The routing.

    Raises:
        NoProcessorError: If the model has custom processors, or the table does not fit it. The model is unchanged.
    """
    is_wan = type(model).__name__.startswith("Wan")
    kind = RoutedWanProcessor if is_wan else RoutedCogVideoXProcessor
    modules = named_layers(model, attention_modules(model), settings.layers)
    for name, module in modules.items():
        _check_module(name, module, kind, settings.table.heads)
    hook: Callable[..., None]
    if is_wan:
        routing = ProcessorRouting(model, settings)
        embedding, hook = model.patch_embedding, routing.after_convolution
    else:
        routing = joint = CogVideoXRouting(model, settings)
        embedding, hook = model.patch_embed, joint.after_patch_embedding
    routing.install(model, modules, kind)
    routing.read_grid_from(embedding, hook)


def _check_module(name: str, module: Any, kind: type[RoutedProcessor], heads: int) -> None:
    processor = type(getattr(module, "processor", None))
    if processor.__name__ not in kind.replaces or not processor.__module__.startswith("diffusers."):
        raise NoProcessorError(
            f"{name} has a custom attention processor, {processor.__name__}, which routing would overwrite"
        )
    if module.heads != heads:
        raise NoProcessorError(f"the table has {heads} heads per layer, but {name} has {module.heads}")


def _project(attn: Any, states: Tensor) -> tuple[Tensor, ...]:
    if getattr(attn, "fused_projections", False):
        return tuple(attn.to_qkv(states).chunk(3, dim=-1))
    return attn.to_q(states), attn.to_k(states), attn.to_v(states)


def _project_out(attn: Any, heads: Tensor) -> Tensor:
    projection, dropout = attn.to_out
    output: Tensor = dropout(projection(heads.transpose(1, 2).flatten(2)))
    return output


def _rotate_pairs(states: Tensor, rotary: Rotary) -> Tensor:
    """Rotate neighbouring channels as complex numbers; `rotary` holds every angle twice."""
    real, imaginary = states[..., 0::2], states[..., 1::2]
    cos, sin = rotary[0][..., 0::2], rotary[1][..., 0::2]
    parts = (real * cos - imaginary * sin).type_as(states), (real * sin + imaginary * cos).type_as(states)
    return torch.stack(parts, dim=-1).flatten(-2)


def _rotate_video(states: Tensor, text: int, rotary: Any) -> Tensor:
    video: Any = apply_rotary_emb(states[:, :, text:], rotary)
    return torch.cat([states[:, :, :text], video], dim=2)
