"""Fused attention kernels of other packages: FlashAttention, SageAttention, xformers, block-sparse and FlexAttention.

`calls` reads the arguments of a call, `masks` its masks and biases, `interception` shows calls to torch function modes,
and `stand_ins` replaces packages that are not installed. This file does not import torch.
"""

PACKAGES = ("flash_attn", "flash_attn_interface", "sageattention", "xformers", "block_sparse_attn")
"""The packages that have a stand-in."""
