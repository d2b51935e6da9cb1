"""The Triton kernels that build summary keys, in the order in which they run. `masked.summarised` specifies them.

The first axis of every launch is a `plan.SummaryHead`. The others are sized for the largest head, so some programs have
nothing to do. No sum depends on the order in which programs run, so the result is deterministic.
"""

import triton
import triton.language as tl

from ...patterns.pairs import CLUSTERING_QUERIES
from .. import clustering, masked
from .memory import (
    KEY,
    NEVER,
    QUERY,
    VALUE,
    indices,
    load_bias,
    load_tokens,
    locate_head,
    row_addresses,
    table_row,
)

PADDING = tl.constexpr(masked.MASKED / 2)
"""Tokens with a bias of at most this are padding."""
LOWEST_LOG_WEIGHT = tl.constexpr(masked.LOWEST_LOG_WEIGHT)
SAMPLES = tl.constexpr(CLUSTERING_QUERIES)
NUMERATOR, DENOMINATOR = map(tl.constexpr, clustering.GOLDEN_RATIO)


@triton.jit
def average_queries(
    q, layout, key_bias, length, heads, tokens, means, tops,
    WIDTH: tl.constexpr, D: tl.constexpr, UNIT: tl.constexpr, STEP: tl.constexpr,
):  # fmt: skip
    """Store the mean query of one window, without padding, and reset its highest score."""
    head, first_window, windows, _, _, _, _, window_spans = table_row(heads)
    window = tl.program_id(2) * tl.num_programs(1) + tl.program_id(1)
    if window >= windows:
        return
    q, stride = locate_head(q, layout, head, QUERY, UNIT)
    first_query = tl.load(tokens + window_spans + 2 * window)
    queries = tl.load(tokens + window_spans + 2 * window + 1)
    total = tl.zeros([STEP, D], tl.float32)
    count = tl.zeros([STEP], tl.float32)
    for start in range(0, queries, STEP):
        row, is_query = indices(start, queries, STEP)
        token = tl.load(tokens + first_query + row)
        included = is_query & (load_bias(key_bias, head, length, token) > PADDING)
        total += tl.where(included[:, None], load_tokens(q, stride, token, WIDTH, D).to(tl.float32), 0.0)
        count += included.to(tl.float32)
    mean = tl.sum(total, 0) / tl.maximum(tl.sum(count), 1.0)
    tl.store(means + (first_window + window).to(tl.int64) * D + tl.arange(0, D), mean)
    tl.store(tops + first_window + window, NEVER)


@triton.jit
def project_seeds(
    q, k, layout, visible, length, text, heads, tokens, means, coarse, fine, scales, offsets,
    WIDTH: tl.constexpr, D: tl.constexpr, UNIT: tl.constexpr, ROWS: tl.constexpr, STEP: tl.constexpr,
):  # fmt: skip
    """Store the directions and offsets of `clustering.cluster_keys` for some seeds.

    A direction is `scale * (coarse + fine)`. Two parts in the keys' dtype keep nearly the precision of float32.
    """
    head, first_window, _, first_cluster, clusters, _, window_of, _ = table_row(heads)
    if tl.program_id(1) * ROWS >= clusters:
        return
    q, q_stride = locate_head(q, layout, head, QUERY, UNIT)
    k, k_stride = locate_head(k, layout, head, KEY, UNIT)
    video = length - text
    origin = tl.zeros([D], tl.float32)
    for start in range(0, clusters, STEP):
        run, is_run = indices(start, clusters, STEP)
        keys = load_tokens(k, k_stride, text + _spread(run, clusters, visible, head, video), WIDTH, D)
        origin += tl.sum(tl.where(is_run[:, None], keys.to(tl.float32), 0.0), 0) / clusters

    cluster, is_cluster = indices(tl.program_id(1) * ROWS, clusters, ROWS)
    seeds = load_tokens(k, k_stride, text + _spread(cluster, clusters, visible, head, video), WIDTH, D).to(tl.float32)
    direction = tl.zeros([ROWS, D], tl.float32)
    samples = tl.minimum(video, SAMPLES)
    for start in range(0, samples, STEP):
        run, is_run = indices(start, samples, STEP)
        token = text + _spread(run, samples, visible, head, video)
        mean = tl.load(row_addresses(means, D, first_window + tl.load(tokens + window_of + token), D))
        residuals = tl.where(is_run[:, None], load_tokens(q, q_stride, token, WIDTH, D).to(tl.float32) - mean, 0.0)
        scores = tl.dot(seeds - origin[None, :], tl.trans(residuals), input_precision="tf32x3")
        direction += tl.dot(scores, residuals, input_precision="tf32x3")

    scale = tl.maximum(tl.max(tl.abs(direction), 1), 1e-30)
    direction /= scale[:, None]
    high = direction.to(coarse.dtype.element_ty)
    low = (direction - high.to(tl.float32)).to(high.dtype)
    offset = -0.5 * scale * tl.sum((high.to(tl.float32) + low.to(tl.float32)) * (seeds + origin[None, :]), 1)
    row = first_cluster + cluster
    tl.store(row_addresses(coarse, D, row, D), high, is_cluster[:, None])
    tl.store(row_addresses(fine, D, row, D), low, is_cluster[:, None])
    tl.store(scales + row, scale, is_cluster)
    tl.store(offsets + row, offset, is_cluster)


@triton.jit
def _spread(run, runs, visible, head, video):
    """Return `clustering._spread_indices`. A row of `visible` is a head's number of visible tokens, and then those."""
    total = video
    if visible is not None:
        visible += head.to(tl.int64) * (video + 1)
        total = tl.load(visible)
    run = run.to(tl.int64)
    start = run * total // runs
    rank = start + (run * NUMERATOR % DENOMINATOR) * ((run + 1) * total // runs - start) // DENOMINATOR
    if visible is not None:
        rank = tl.load(visible + 1 + rank)
    return rank


@triton.jit
def assign_keys(
    k, layout, key_bias, length, text, heads, means, tops, coarse, fine, scales, offsets, labels, counts,
    WIDTH: tl.constexpr, D: tl.constexpr, UNIT: tl.constexpr, ROWS: tl.constexpr, STEP: tl.constexpr,
):  # fmt: skip
    """Label one block of keys with their nearest seeds, count the labels, and update each window's highest score."""
    head, first_window, windows, first_cluster, clusters, _, _, _ = table_row(heads)
    k, stride = locate_head(k, layout, head, KEY, UNIT)
    token, is_key = indices(text + tl.program_id(1) * ROWS, length, ROWS)
    keys = load_tokens(k, stride, token, WIDTH, D)
    bias = load_bias(key_bias, head, length, token)

    best = tl.full([ROWS, STEP], -float("inf"), tl.float32)
    best_cluster = tl.zeros([ROWS, STEP], tl.int32)
    for start in range(0, clusters, STEP):
        cluster = indices(start, clusters, STEP)[0]
        row = first_cluster + cluster
        closeness = tl.dot(keys, tl.trans(tl.load(row_addresses(fine, D, row, D))))
        closeness = tl.dot(keys, tl.trans(tl.load(row_addresses(coarse, D, row, D))), closeness)
        closeness = closeness * tl.load(scales + row)[None, :] + tl.load(offsets + row)[None, :]
        is_closer = closeness > best  # never for NaN, so that every label is valid
        best_cluster = tl.where(is_closer, cluster[None, :], best_cluster)
        best = tl.where(is_closer, closeness, best)
    label = first_cluster + tl.min(tl.where(best == tl.max(best, 1)[:, None], best_cluster, clusters), 1)
    is_member = is_key & (bias > PADDING)
    tl.store(labels + _entries_of_block(ROWS), tl.where(is_member, label, -1))
    tl.atomic_add(counts + 1 + label.to(tl.int64) * tl.num_programs(1) + tl.program_id(1), 1, is_member, "relaxed")

    for start in range(0, windows, STEP):
        window, is_window = indices(start, windows, STEP)
        mean = tl.load(row_addresses(means, D, first_window + window, D)).to(keys.dtype)
        scores = tl.dot(keys, tl.trans(mean)) * WIDTH**-0.5 + bias[:, None]
        tl.atomic_max(tops + first_window + window, tl.max(scores, 0), is_window, "relaxed")


@triton.jit
def sort_keys(text, labels, starts, members, ROWS: tl.constexpr):
    """Finish a stable counting sort of the keys by label. `starts` is the cumulative sum of the counts."""
    row = tl.arange(0, ROWS)
    label = tl.load(labels + _entries_of_block(ROWS))
    earlier = tl.sum(((label[:, None] == label[None, :]) & (row[None, :] < row[:, None])).to(tl.int32), 1)
    start = tl.load(starts + label.to(tl.int64) * tl.num_programs(1) + tl.program_id(1), label >= 0)
    tl.store(members + start + earlier, text + tl.program_id(1) * ROWS + row, label >= 0)


@triton.jit
def _entries_of_block(ROWS: tl.constexpr):
    return (tl.program_id(0).to(tl.int64) * tl.num_programs(1) + tl.program_id(1)) * ROWS + tl.arange(0, ROWS)


@triton.jit
def summarise_clusters(
    k, v, layout, key_bias, length, heads, tokens, means, tops, starts, members, blocks,
    summary_keys, summary_values, summary_biases,
    WIDTH: tl.constexpr, D: tl.constexpr, UNIT: tl.constexpr, ROWS: tl.constexpr, STEP: tl.constexpr,
):  # fmt: skip
    """Store one cluster's summary for some windows: the attention of their mean queries over its members."""
    head, first_window, windows, first_cluster, clusters, first_summary, window_of, _ = table_row(heads)
    cluster = tl.program_id(1)
    if (cluster >= clusters) | (tl.program_id(2) * ROWS >= windows):
        return
    k, k_stride = locate_head(k, layout, head, KEY, UNIT)
    v, v_stride = locate_head(v, layout, head, VALUE, UNIT)
    window, is_window = indices(tl.program_id(2) * ROWS, windows, ROWS)
    mean = tl.load(row_addresses(means, D, first_window + window, D)).to(k.dtype.element_ty)
    highest = tl.load(tops + first_window + window)
    starts += (first_cluster + cluster).to(tl.int64) * blocks
    first, last = tl.load(starts), tl.load(starts + blocks)

    top = tl.full([ROWS], LOWEST_LOG_WEIGHT, tl.float32)
    total = tl.zeros([ROWS], tl.float32)
    weighted_logs = tl.zeros([ROWS], tl.float32)
    key_sum = tl.zeros([ROWS, D], tl.float32)
    value_sum = tl.zeros([ROWS, D], tl.float32)
    for start in range(first, last, STEP):
        member, is_member = indices(start, last, STEP)
        token = tl.load(members + member)
        keys = load_tokens(k, k_stride, token, WIDTH, D)
        bias = load_bias(key_bias, head, length, token)[None, :]
        is_outside = is_member[None, :] & (tl.load(tokens + window_of + token)[None, :] != window[:, None])
        scores = tl.dot(mean, tl.trans(keys)) * WIDTH**-0.5 + bias
        logs = tl.where(is_outside, tl.maximum(scores - highest[:, None], LOWEST_LOG_WEIGHT), NEVER)
        new_top = tl.maximum(top, tl.max(logs, 1))
        weights = tl.exp(logs - new_top[:, None]).to(keys.dtype)
        decay = tl.exp(top - new_top)
        top = new_top
        total = total * decay + tl.sum(weights.to(tl.float32), 1)
        weighted_logs = weighted_logs * decay + tl.sum(weights.to(tl.float32) * (logs - bias), 1)
        key_sum = tl.dot(weights, keys, key_sum * decay[:, None])
        value_sum = tl.dot(weights, load_tokens(v, v_stride, token, WIDTH, D), value_sum * decay[:, None])

    divisor = tl.maximum(total, 1.0)  # the highest weight is 1, unless no member lies outside the window
    # The entropy of the weights, plus the weighted mean of the model's own bias.
    summary_bias = top + tl.log(divisor) - weighted_logs / divisor
    row = first_summary + window * clusters + cluster
    tl.store(row_addresses(summary_keys, D, row, D), key_sum / divisor[:, None], is_window[:, None])
    tl.store(row_addresses(summary_values, D, row, D), value_sum / divisor[:, None], is_window[:, None])
    tl.store(summary_biases + row, tl.where(total > 0, summary_bias, NEVER), is_window)
