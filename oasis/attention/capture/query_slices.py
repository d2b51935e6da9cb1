"""Join the calls of a layer that takes its queries in slices, each against all keys, to save memory."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

import torch
from torch import Tensor

from ...errors import UserError
from .layouts import CallFields

INCOMPLETE = (
    "only some tokens of {} could be located, and they cannot stand for its layer; let it attend with all its queries "
    "at once, or in consecutive slices"
)


def join_slices(parts: Sequence[CallFields], name: str) -> Iterator[CallFields]:
    """Yield the parts of a layer, with one call in place of the slices that together have all queries of the grid.

    A slice has the fields "slice", with the indices of its queries among the keys, and "whole", with its location as
    a whole. Raises UserError if slices are left over that have no layout of their own, as whole frames have.
    """
    for run in _runs(parts):
        if "slice" in run[0] and _covers_grid(run):
            yield _joined(run)
        elif any(part.get("start") is not None for part in run):
            raise UserError(INCOMPLETE.format(name))
        else:
            yield from run


def _runs(parts: Sequence[CallFields]) -> list[list[CallFields]]:
    runs: list[list[CallFields]] = []
    for part in parts:
        last = runs[-1][-1] if runs else {}
        is_next = "slice" in part and "slice" in last and part["slice"].start == last["slice"].stop
        if is_next and part["key"].shape == last["key"].shape:
            runs[-1].append(part)
        else:
            runs.append([part])
    return runs


def _covers_grid(run: Sequence[CallFields]) -> bool:
    video = run[0]["whole"].tokens.video
    return run[0]["slice"].start <= video.start and run[-1]["slice"].stop >= video.stop


def _joined(run: Sequence[CallFields]) -> CallFields:
    """Queries outside the grid, such as text, may have been in no slice. No statistic uses them."""
    first, whole = run[0], run[0]["whole"]
    margins = first["slice"].start, whole.tokens.count - run[-1]["slice"].stop

    def join(tensors: Sequence[Tensor]) -> Tensor:
        before, after = (tensors[0].new_zeros(*tensors[0].shape[:-2], rows, tensors[0].shape[-1]) for rows in margins)
        return torch.cat([before, *tensors, after], dim=-2)

    def compute() -> Tensor:
        return join([part["compute"]().reshape(*part["query"].shape[:-1], -1) for part in run])

    joined = {name: join([part[name] for part in run]) for name in ("query", "logits") if name in first}
    if first.get("mask") is not None:
        joined["mask"] = join([_full_mask(part) for part in run])
    if "score_rows" in first:
        indices = (torch.arange(part["query"].shape[-2], device=first["query"].device) for part in run)
        scores = join([part["score_rows"](rows) for part, rows in zip(run, indices)])
        joined["logits"] = scores.reshape(*joined["query"].shape[:-1], -1)
    location = {"tokens": whole.tokens, "positions": whole.positions, "cache": None, "start": None}
    kept = {name: value for name, value in first.items() if name != "score_rows"}
    return {**kept, **joined, **location, "compute": compute, "is_sliced": True, "digest": whole.digest}


def _full_mask(part: CallFields) -> Tensor:
    """Return the mask of a slice with a row for each query."""
    mask = part["mask"]
    return mask.expand(*mask.shape[:-2], part["query"].shape[-2], part["key"].shape[-2])
