"""Video transformers of diffusers with a few thousand random weights, and what their forwards read."""

from collections.abc import Mapping
from typing import Any

import torch

WAN: Mapping[str, Any] = {
    **{"num_attention_heads": 2, "attention_head_dim": 12, "in_channels": 4, "out_channels": 4, "text_dim": 16},
    **{"freq_dim": 16, "ffn_dim": 24, "num_layers": 2, "rope_max_seq_len": 32},
}
COG: Mapping[str, Any] = {
    **{"num_attention_heads": 2, "attention_head_dim": 16, "in_channels": 4, "out_channels": 4, "time_embed_dim": 8},
    **{"text_embed_dim": 16, "num_layers": 2, "sample_width": 12, "sample_height": 8, "max_text_seq_length": 9},
}
HUNYUAN: Mapping[str, Any] = {
    **{"in_channels": 4, "out_channels": 4, "num_attention_heads": 2, "attention_head_dim": 10, "num_layers": 1},
    **{"num_single_layers": 1, "text_embed_dim": 16, "rope_axes_dim": (2, 4, 4)},
}
MASK = {"encoder_attention_mask": torch.ones(1, 9)}
VIDEO = torch.randn(1, 4, 3, 8, 12, generator=torch.Generator().manual_seed(0))
POOLED = {"pooled_projections": torch.ones(1, 8)}
LATTE = {"sample_size": 8, "norm_type": "ada_norm_single", "norm_elementwise_affine": False, "video_length": 3}
KANDINSKY = {"visual_rope_pos": tuple(map(torch.arange, (3, 4, 6))), "text_rope_pos": torch.arange(9)}

TRANSFORMERS: dict[str, tuple[Mapping[str, Any], Mapping[str, Any], int, dict[str, int]]] = {
    "WanTransformer3DModel": (WAN, {}, 2, {"video": 72}),
    "WanVACETransformer3DModel": (
        {**WAN, "vace_layers": [0, 1], "vace_in_channels": 72},
        {"control_hidden_states": torch.ones(1, 72, 3, 8, 12)},
        4,
        {"video": 72},
    ),
    "SkyReelsV2Transformer3DModel": (WAN, {}, 2, {"video": 72}),
    "ChronoEditTransformer3DModel": (WAN, {}, 2, {"video": 72}),
    "CogVideoXTransformer3DModel": (COG, {"hidden_states": VIDEO.transpose(1, 2)}, 2, {"other": 9, "video": 72}),
    "ConsisIDTransformer3DModel": (COG, {"hidden_states": VIDEO.transpose(1, 2)}, 2, {"other": 9, "video": 72}),
    "HunyuanVideoTransformer3DModel": (
        {**HUNYUAN, "num_refiner_layers": 1, "pooled_projection_dim": 8},
        {**MASK, **POOLED, "guidance": torch.ones(1)},
        2,
        {"video": 72, "other": 9},
    ),
    "MotifVideoTransformer3DModel": (HUNYUAN, MASK, 2, {"video": 72, "other": 9}),
    "LTXVideoTransformer3DModel": (
        {
            **{"in_channels": 4, "out_channels": 4, "num_attention_heads": 2, "attention_head_dim": 8, "num_layers": 2},
            **{"cross_attention_dim": 16, "caption_channels": 16},
        },
        {**MASK, "hidden_states": VIDEO[..., ::2, ::2].flatten(2).mT, "num_frames": 3, "height": 4, "width": 6},
        2,
        {"video": 72},
    ),
    "MochiTransformer3DModel": (
        {
            **{"num_attention_heads": 2, "attention_head_dim": 8, "num_layers": 2, "pooled_projection_dim": 16},
            **{"in_channels": 4, "text_embed_dim": 16, "time_embed_dim": 4, "max_sequence_length": 9},
        },
        {"encoder_attention_mask": torch.ones(1, 9, dtype=torch.bool)},
        2,
        {"video": 72, "other": 9},
    ),
    "LatteTransformer3DModel": (  # its temporal attention sees 3 tokens, which are no grid
        {
            **{"num_attention_heads": 2, "attention_head_dim": 8, "in_channels": 4, "patch_size": 2, "num_layers": 1},
            **{**LATTE, "caption_channels": 16, "cross_attention_dim": 16, "num_embeds_ada_norm": 1000},
        },
        {"hidden_states": VIDEO[..., :8]},
        1,
        {"video": 16},
    ),
    "EasyAnimateTransformer3DModel": (
        {
            **{"num_attention_heads": 2, "attention_head_dim": 16, "in_channels": 4, "out_channels": 4},
            **{"time_embed_dim": 2, "text_embed_dim": 16, "num_layers": 1, "mmdit_layers": 1, "patch_size": 2},
        },
        {},
        1,
        {"other": 9, "video": 72},
    ),
    "CosmosTransformer3DModel": (
        {
            **{"in_channels": 4, "out_channels": 4, "num_attention_heads": 2, "attention_head_dim": 12},
            **{"num_layers": 2, "text_embed_dim": 16, "adaln_lora_dim": 4, "max_size": (4, 32, 32)},
        },
        {"fps": 30, "padding_mask": torch.zeros(1, 1, 8, 12)},
        2,
        {"video": 72},
    ),
    "Kandinsky5Transformer3DModel": (
        {
            **{"in_text_dim": 16, "in_text_dim2": 8, "time_dim": 8, "model_dim": 32, "ff_dim": 32},
            **{"num_text_blocks": 1, "num_visual_blocks": 2, "axes_dims": (4, 6, 6)},
        },
        {**POOLED, **KANDINSKY, "hidden_states": VIDEO.movedim(1, -1)},
        2,
        {"video": 72},
    ),
}
"""Sizes, further arguments, number of layers over the video, and what lies in their sequences."""
