"""The statistics of every head of a layer: KL divergence and output error under each pattern, and where it attends.

Self-attention over a grid is measured with fused kernels, whose log-sum-exps give the KL divergence. Calls whose keys
are other tokens than their queries, or whose kernel has a mask of its own, are measured from explicit rows of scores.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import Any, NamedTuple

import torch
from torch import Tensor

from ..core.versions import zip_strict
from ..errors import UserError
from . import diagnostics
from .calls import AttentionCall
from .diagnostics import MIN_LOG_PROBABILITY, AttentionStatistics
from .kernels import narrow
from .kernels.biased import Bias
from .kernels.lse import AttentionWithLse, attention_lse, dense_and_frame_lse, narrow_lse, pattern_lse
from .kernels.masked import MASKED
from .patterns import FRAME, Pattern
from .patterns.grid import Grid
from .patterns.pairs import uniform_kl
from .tensors import Float, join_blocks

QUERIES = 48
"""Queries sampled per latent frame for diagnostics (entropy, distance). Routing statistics use all queries."""
LARGE_FRAME = 192
"""Tokens per frame from which dense attention is computed one key frame at a time."""
BUG_KL = -1e-3
"""A KL divergence below this value (in nats) indicates a bug rather than rounding error."""
Row = dict[str, Any]


class LayerStatistics(NamedTuple):
    """The result of `head_statistics`.

    Attributes:
        heads: One row per pattern and head, with the measured columns of heads.csv.
        profiles: One row per head and frame offset `dt`, with the attention `mass` there.
        text: One row per head with its `text_mass`, if the sequence has tokens outside the grid.
        output: The dense output, if it is bit-identical to that of `scaled_dot_product_attention` or `fast` was set.
    """

    heads: list[Row]
    profiles: list[Row]
    text: list[Row]
    output: Tensor | None


class _Measured(NamedTuple):
    """What restricting the heads of one call does to the queries of its grid, in all batch items."""

    kl: Float[Tensor, "patterns heads n"]
    uniform_kl: Float[Tensor, "patterns"]
    """The mean KL divergence of a head that attends uniformly to the keys that the mask allows."""
    squared_error: Float[Tensor, "patterns heads"]
    squared_norm: Float[Tensor, "heads"]
    diagnostics: AttentionStatistics
    output: Tensor | None = None


@torch.no_grad()
def head_statistics(
    call: AttentionCall, patterns: Sequence[Pattern], *, queries: int | None = QUERIES, fast: bool = False
) -> LayerStatistics:
    """Compare every head of a layer under each pattern with its dense attention.

    KL, mass and `out_err` are means over all queries of the grid. Keys outside the grid, such as text, belong to every
    pattern and to `density`. Entropy, distances and masses use the attention to the grid's keys, renormalised to 1, so
    they are comparable with those of heads without text. Distances are those in the clip. A query that sees no key
    loses nothing under any pattern, and one whose pattern holds no visible key counts 10,000 nats.

    Args:
        call: A layer's attention. Its `rest`, the windows of other sizes, is included.
        patterns: The local patterns.
        queries: Queries sampled per frame for entropy, distances and density; None for all.
        fast: Allow a faster kernel whose results differ by rounding.

    Returns:
        The rows of the layer.

    Raises:
        UserError: If the grid is unknown, or the queries, keys or values are not finite.
    """
    if call.start is not None:
        raise UserError(
            f"{call.module or 'the model'} takes its queries in slices, and one cannot stand for the layer; measure it "
            "with a HeadTable, or profile its script"
        )
    calls = [call, *call.rest]
    with torch.autocast(call.query.device.type, enabled=False):  # it would round the scores
        parts = [_measure(part, patterns, queries, fast) for part in calls]
    return LayerStatistics(
        heads=_head_rows(call, patterns, parts),
        profiles=_profile_rows(calls, parts),
        text=_text_rows(call, parts),
        output=None if call.rest else parts[0].output,
    )


def _head_rows(call: AttentionCall, patterns: Sequence[Pattern], parts: Sequence[_Measured]) -> list[Row]:
    kl = _kl_of_queries(parts)
    uniform = _mean_uniform_kl(parts).tolist()
    output_error = _relative_output_error(parts).tolist()
    diagnostic_columns = _diagnostic_columns(parts)
    return [
        {
            "layer": call.layer,
            "dtype": str(call.query.dtype).removeprefix("torch."),
            "pattern": replace(pattern, text=call.text_tokens).name,
            "head": head,
            **_kl_columns(kl[index, head], uniform[index]),
            "out_err": output_error[index][head],
            **diagnostic_columns[head],
        }
        for index, pattern in enumerate(patterns)
        for head in range(kl.shape[1])
    ]


def _kl_of_queries(parts: Sequence[_Measured]) -> Float[Tensor, "patterns heads n"]:
    """Return the KL divergence at every query, without the negative values that rounding gives."""
    return torch.cat([part.kl for part in parts], dim=2).clamp(min=0).cpu()


def _mean_uniform_kl(parts: Sequence[_Measured]) -> Float[Tensor, "patterns"]:
    """Return the KL divergence of a head that attends uniformly, as a mean over all queries."""
    total = torch.stack([part.uniform_kl * part.kl.shape[2] for part in parts]).sum(dim=0)
    return total / sum(part.kl.shape[2] for part in parts)


def _relative_output_error(parts: Sequence[_Measured]) -> Float[Tensor, "patterns heads"]:
    """Return the norm of the output's change over that of the dense output. If the latter is 0, any change counts 1."""
    squared_error = torch.stack([part.squared_error for part in parts]).sum(dim=0)
    squared_norm = torch.stack([part.squared_norm for part in parts]).sum(dim=0)
    return (squared_error / torch.where(squared_norm > 0, squared_norm, squared_error)).nan_to_num(0).sqrt()


def _kl_columns(kl: Float[Tensor, "n"], uniform: float) -> Row:
    """Return the columns that summarise the KL divergences of one head under one pattern."""
    mean = kl.mean().item()
    rising = kl.sort().values
    return {
        "kl_mean": mean,
        "kl_rel": mean / uniform if uniform else 0.0,
        "mass_mean": (-kl).exp().mean().item(),
        "kl_p50": _quantile(rising, 0.5),
        "kl_p95": _quantile(rising, 0.95),
    }


def _quantile(rising: Float[Tensor, "n"], share: float) -> float:
    """Return a quantile of sorted values. `torch.quantile` rejects more than 16 million of them."""
    last = len(rising) - 1
    index, weight = divmod(share * last, 1)
    return rising[int(index)].lerp(rising[min(int(index) + 1, last)], weight).item()


def _diagnostic_columns(parts: Sequence[_Measured]) -> list[Row]:
    """Return for each head the columns that no pattern changes, which are means over the sampled queries."""
    sampled = [part.diagnostics for part in parts]
    entropy = _mean_by_head([part.entropy for part in sampled])
    dist_t = _mean_by_head([part.dist_t for part in sampled])
    dist_xy = _mean_by_head([part.dist_xy for part in sampled])
    self_mass = _mean_by_head([part.self_mass for part in sampled])
    density = _mean_by_head([part.density for part in sampled])
    return [
        {
            "queries": sum(part.entropy[:, head].numel() for part in sampled),
            "entropy_mean": entropy[head],
            "dist_t": dist_t[head],
            "dist_xy": dist_xy[head],
            "self_mass": self_mass[head],
            "density": density[head],
        }
        for head in range(len(entropy))
    ]


def _mean_by_head(parts: Sequence[Float[Tensor, "b heads m"]]) -> list[float]:
    return torch.cat([part.transpose(0, 1).flatten(1) for part in parts], dim=1).double().mean(dim=1).tolist()


def _text_rows(call: AttentionCall, parts: Sequence[_Measured]) -> list[Row]:
    """Return the mean attention mass on the tokens outside the grid, if there are any."""
    if not call.text_tokens:
        return []
    masses = _mean_by_head([part.diagnostics.text_mass for part in parts])
    return [{"layer": call.layer, "head": head, "text_mass": mass} for head, mass in enumerate(masses)]


def _profile_rows(calls: Sequence[AttentionCall], parts: Sequence[_Measured]) -> list[Row]:
    """Return the mean attention mass on a key frame, by its offset from the query's frame in the clip."""
    offsets = [call.located.keys.frames[:, None] - call.located.queries.frames[:, :, None] for call in calls]
    distinct, index, counts = torch.cat([x.flatten() for x in offsets]).unique(return_inverse=True, return_counts=True)
    masses = torch.cat([part.diagnostics.frame_mass.transpose(0, 1).flatten(1) for part in parts], dim=1).double().cpu()
    means = masses.new_zeros(len(masses), len(distinct)).index_add_(1, index, masses) / counts
    return [
        {"layer": calls[0].layer, "head": head, "dt": dt, "mass": mass}
        for head, by_offset in enumerate(means.tolist())
        for dt, mass in zip_strict(distinct.tolist(), by_offset)
    ]


def _measure(call: AttentionCall, patterns: Sequence[Pattern], queries: int | None, fast: bool) -> _Measured:
    for name in ("query", "key", "value"):
        if not torch.isfinite(torch.stack(getattr(call, name).aminmax())).all():  # both are NaN if one value is
            raise UserError(
                f"the {name} of layer {call.layer} contains NaN or infinity; check the input and weights, or run the "
                "model in float32"
            )
    patterns = [replace(pattern, text=call.text_tokens) for pattern in patterns]
    if call.has_other_keys or call.has_own_scores:
        return _measure_rows(call, patterns, queries)
    return _measure_fused(call, patterns, queries, fast)


def _measure_fused(call: AttentionCall, patterns: Sequence[Pattern], queries: int | None, fast: bool) -> _Measured:
    grid, video = call.grid, slice(call.text_tokens, None)
    query, key, value, bias = call.for_kernels()
    can_reuse_output = bias is None and _can_reuse_output(call, query, value)
    query, key, value = (x.contiguous() for x in (query, key, value))  # faster, with bit-identical results
    dense, attend_locally = _attend(query, key, value, grid, bias, patterns, fast)
    sees_keys = (dense.lse > MASKED / 2)[:, :, video]
    first_head = int(sees_keys.any(dim=2).any(dim=0).int().argmax())
    kls, errors = [], []
    for pattern in patterns:
        local = attend_locally(pattern)
        kls.append(((dense.lse - local.lse)[:, :, video].double() * sees_keys).transpose(0, 1).flatten(1))
        errors.append(_squared_norm((dense.out - local.out)[:, :, video], sees_keys))
        if kls[-1].min() < BUG_KL:
            raise AssertionError(f"layer {call.layer}, {pattern.name}: the KL divergence is {kls[-1].min():.4g} nats")
    uniform = [_kl_of_uniform_head(call, pattern, bias and bias.of_heads([first_head])) for pattern in patterns]
    return _Measured(
        torch.stack(kls),
        torch.tensor(uniform, dtype=torch.float64),
        torch.stack(errors),
        _squared_norm(dense.out[:, :, video], sees_keys),
        diagnostics.attention_statistics(query, key, dense.lse, grid, queries, bias, call.located.queries),
        dense.out if can_reuse_output else None,
    )


def _attend(
    query: Tensor, key: Tensor, value: Tensor, grid: Grid, bias: Bias | None, patterns: Sequence[Pattern], fast: bool
) -> tuple[AttentionWithLse, Callable[[Pattern], AttentionWithLse]]:
    """Return dense attention, and a function that returns the attention under a pattern."""
    fast = fast and bias is None and narrow.is_faster(query, key, value)
    kernel = narrow_lse if fast else attention_lse
    done = {}
    if fast and FRAME in patterns and grid.frame >= LARGE_FRAME:
        dense, done[FRAME] = dense_and_frame_lse(query, key, value, grid, kernel)
    else:
        dense = kernel(query, key, value, None if bias is None else bias.of_queries(slice(None), query.dtype))
    return dense, lambda pattern: done.get(pattern) or pattern_lse(query, key, value, pattern, grid, bias, kernel)


def _squared_norm(values: Float[Tensor, "b heads n d"], included: Tensor) -> Float[Tensor, "heads"]:
    return (torch.linalg.vector_norm(values, dim=3, dtype=torch.float64).square() * included).sum(dim=(0, 2))


def _can_reuse_output(call: AttentionCall, query: Tensor, value: Tensor) -> bool:
    """Return whether the measured output can replace the model's own, bit for bit."""
    # Neither scaled, widened nor reordered.
    are_unchanged = query.data_ptr() == call.query.data_ptr() and value.data_ptr() == call.value.data_ptr()
    # No gradient passes through the measurement.
    needs_gradients = any(x.requires_grad for x in (call.query, call.key, call.value))
    return are_unchanged and query.device.type == "cpu" and not needs_gradients


def _kl_of_uniform_head(call: AttentionCall, pattern: Pattern, bias: Bias | None) -> float:
    """Return the KL of a head that attends uniformly to all keys that its mask allows.

    Masks that hide the same keys from every query, such as padding behind a text, do not count.
    """
    if bias is None or (call.masks_keys_alone and not call.is_masked_text):
        return uniform_kl(pattern, call.grid)
    # Where all scores are 0, a log-sum-exp counts the keys.
    zeros, bias = torch.zeros(len(call.query), 1, call.query.shape[2], 8, device=call.query.device), bias.visibility()
    dense_lse = attention_lse(zeros, zeros, zeros, bias.of_queries(slice(None), zeros.dtype)).lse
    local_lse = pattern_lse(zeros, zeros, zeros, pattern, call.grid, bias).lse
    return (dense_lse.clamp(min=0) - local_lse.clamp(min=0))[:, :, pattern.text :].mean().item()


def _measure_rows(call: AttentionCall, patterns: Sequence[Pattern], queries: int | None) -> _Measured:
    device = call.query.device
    raster, keys = call.known_tokens.video_last[-call.grid.tokens :].to(device), call.key_tokens.video_last.to(device)
    block = (4 * diagnostics.CPU_BLOCK if call.query.is_cpu else diagnostics.CUDA_BLOCK) // call.key.shape[:3].numel()
    blocks = (_measure_block(call, patterns, rows) for rows in raster.split(max(block, 16)))
    kl, uniform, error, norm = (x.double() for x in join_blocks(blocks, len(call.query) * len(raster), dim=2))

    def rows_of(tokens: Tensor) -> Callable[[slice], Tensor]:
        scores = _finite_scores(call, raster[tokens])[..., keys].flatten(0, 1)
        log_p = scores.log_softmax(-1).masked_fill_(scores.amax(-1, keepdim=True) < MASKED / 2, -torch.inf)
        return log_p.__getitem__

    sampled = diagnostics.statistics_of_rows(rows_of, call.key, call.located.queries, call.located.keys, queries)
    return _Measured(kl, uniform.mean(dim=(1, 2)).cpu(), error.sum(dim=2), norm[0].sum(dim=1), sampled)


def _finite_scores(call: AttentionCall, rows: Tensor) -> Tensor:
    """Return the scores of some queries, with `MASKED` in place of the infinite or huge values of masks."""
    scores = call.scores(rows)
    return scores.masked_fill(scores < 2 * MASKED, MASKED)


def _measure_block(call: AttentionCall, patterns: Sequence[Pattern], rows: Tensor) -> list[Tensor]:
    """Return KL, the KL of a uniform head, squared error and squared norm of some queries, each "patterns heads n"."""
    scores = _finite_scores(call, rows)
    lse, dense = _attend_to_scores(scores, call.value)
    sees_keys = lse > MASKED / 2
    first_head = int(sees_keys.any(dim=2).any(dim=0).int().argmax())
    visible = (scores[:, first_head, None] > MASKED / 2) | call.masks_keys_alone
    kl, uniform, error = [], [], []
    for pattern in patterns:
        inside = call.allowed(pattern, rows)
        local_lse, local = _attend_to_scores(call.restricted(scores, pattern, rows), call.value)
        kl.append((lse - local_lse).masked_fill(~inside.any(dim=1), -MASKED) * sees_keys)
        uniform.append((visible.sum(-1).clamp(min=1) / (visible & inside).sum(-1).clamp(min=1)).log())
        error.append((dense - local).square().sum(-1) * sees_keys)
    columns = kl, uniform, error, [dense.square().sum(-1) * sees_keys]
    return [torch.stack(column).transpose(1, 2).flatten(2) for column in columns]


def _attend_to_scores(scores: Tensor, value: Tensor) -> tuple[Tensor, Tensor]:
    """Return the log-sum-exps and the output."""
    peak = scores.amax(-1, keepdim=True)
    weights = torch.threshold_((scores - peak).clamp_(min=MIN_LOG_PROBABILITY).exp_(), 1e-30, 0)  # no denormal numbers
    total = weights.sum(-1, keepdim=True)
    return (peak + total.log())[..., 0], weights @ value.to(weights) / total
