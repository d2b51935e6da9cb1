"""Fused attention kernels of other packages: FlashAttention, SageAttention, xformers, block-sparse and FlexAttention.

`calls` reads the arguments of a call, `masks` its masks and biases, `interception` shows calls to torch function modes,
and `stand_ins` and `helpers` replace packages that are not installed. This file does not import torch.
"""

from __future__ import annotations

from collections.abc import Collection
from importlib.abc import MetaPathFinder

PACKAGES: tuple[str, ...] = ("flash_attn", "flash_attn_interface", "flash_attn_3", "sageattention", "sageattn3")
PACKAGES += ("xformers", "block_sparse_attn")
"""The packages that have a stand-in."""


def stand_in_finder(names: Collection[str]) -> MetaPathFinder | None:
    """Return an importer of stand-ins for those of some packages that have one, or None if none has."""
    known = frozenset(names).intersection(PACKAGES)
    if not known:
        return None
    from .stand_ins import StandInFinder  # imports torch

    return StandInFinder(known)
