"""Choose a routing with summary keys: `oasis profile --summaries`, and `profile_summaries` for any model.

The KL divergence measures the attention mass outside a pattern, which says nothing about how well a summary replaces
it. So every candidate is computed, and judged by its effect on the model's output.
"""

import warnings
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from functools import partial
from numbers import Integral
from pathlib import Path
from statistics import median
from typing import Any

import numpy as np
import pandas as pd
import torch
from torch import Tensor, nn
from torch.nn.modules.module import register_module_forward_pre_hook
from tqdm import tqdm

from oasis.attention.calls import AttentionCall, Observer
from oasis.attention.candidates import ChangeProbe, candidate_calls
from oasis.attention.capture.watching import watch
from oasis.attention.capture.wrappers import unwrap
from oasis.attention.costs import head_flops, with_costs
from oasis.attention.patterns import GLOBAL, Pattern
from oasis.attention.patterns.grid import Grid
from oasis.attention.patterns.pairs import check_summary_backend
from oasis.attention.positions.records import keeping_positions
from oasis.attention.positions.tokens import Contents
from oasis.core.runs.gradients import NoGradient, memory_limit
from oasis.core.runs.limits import available_memory
from oasis.core.runs.timing.rounds import device_clock, thread_clock
from oasis.errors import UserError, one_line
from oasis.heads.importance import PASSES, estimate_importance, frozen
from oasis.heads.models import ModelAdapter
from oasis.heads.savings import Forward, first_tensor, rounds_against_dense
from oasis.heads.weight_hash import weights_sha256
from oasis.routing.candidates import COLUMNS, Candidates, budget_of, candidate_patterns
from oasis.routing.heads import IMPORTANCE, PATTERNS, parse_local_patterns
from oasis.routing.layers import joined_rows
from oasis.routing.rules import Rule

OUTPUT_CHANGE = "output_change"
"""The error of restricting each head, without gradients: how much its projected output changes."""
MAX_CLIPS = 4
"""`oasis profile` takes this many clips, evenly spaced; each costs about ten dense forward passes."""
BACKWARD_PASSES = 8
"""The backward passes of all clips together; each clip gets at least one, and at most `PASSES`."""
ObservedRun = Callable[[Observer], Any]
"""Calls a model on one input with an observer, and returns its output."""
TIMED_ROUNDS = 7
LONG_SECONDS = 2.0
"""If dense attention takes longer than this, one round is precise enough."""


def profile_summaries(
    model: nn.Module,
    run: Callable[[], Any] | Sequence[Callable[[], Any]],
    patterns: Sequence[str] | str = PATTERNS,
    *,
    gradients: bool = True,
    weights: Path | str | None = None,
    tokens: Contents | None = None,
    layers: Sequence[str | nn.Module] | None = None,
    order: Sequence[int] | None = None,
    run_grid: Sequence[int] | None = None,
) -> Candidates:
    """Measure the error and time of every attention head under local patterns, with and without summary keys.

    Args:
        model: Any module whose self-attention `oasis.heads.watch` can record. It is left unchanged.
        run: Calls the model and returns its output, whose first tensor is judged; or a list of such functions, one per
            input. Use inputs of the size that you will run, or pass `run_grid`.
        patterns: Local patterns to try. Windows that suit the token grid are added, and summaries of three sizes.
        gradients: Estimate each error's effect on the model's output from backward passes. Otherwise, or with a
            warning if they fail or do not fit into memory, the change of each head's projected output is used.
        weights: The file or folder that the model was loaded from, as for `oasis.adapters.route`.
        tokens: The layout of the sequence, as for `oasis.heads.watch`.
        layers: The attention modules or their names, as for `oasis.heads.watch`.
        order: The order of the tokens, as for `oasis.heads.watch`.
        run_grid: The frames, rows and columns of tokens on which the routing will run; by default those of the inputs.
            Candidates are sized, timed and budgeted for it. Their errors are still measured on the inputs.

    Returns:
        The measurements; their method `route` chooses a routing for any budget.

    Raises:
        UserError: If the attention cannot have summaries, as causal attention, or if inputs differ in size.

    Example:
        >>> routing = profile_summaries(vit, lambda: vit(image)).route(budget=0.3)  # doctest: +SKIP
    """
    functions = run if isinstance(run, Sequence) else [run]
    if not functions or not all(map(callable, functions)):
        raise UserError("run must be a function that calls the model, such as `lambda: model(x)`, or a list of them")
    given = parse_local_patterns(patterns.split(",") if isinstance(patterns, str) else patterns, summaries=True)
    grid = None if run_grid is None else _parse_grid(run_grid)
    name, digest = type(unwrap(model)).__name__, weights_sha256(model, weights)

    def observed(function: Callable[[], Any], observe: Observer) -> Any:
        with watch(model, observe, tokens=tokens, layers=layers, order=order):
            output = function()
        return first_tensor(output) if gradients else output

    runs = {f"input {number}": partial(observed, function) for number, function in enumerate(functions)}
    with frozen(model), keeping_positions(unwrap(model)):
        return Candidates(_measure(runs, given, gradients, grid).assign(model=name, weights_sha256=digest))


def profile_adapter(
    adapter: ModelAdapter,
    clips: Sequence[tuple[str, Tensor]],
    patterns: Sequence[Pattern],
    *,
    gradients: bool = True,
    run_grid: Grid | None = None,
) -> Candidates:
    """Return what `profile_summaries` does for a model adapter, from at most `MAX_CLIPS` clips (name, frames)."""
    count, description = min(len(clips), MAX_CLIPS), adapter.description
    chosen = [clips[number * len(clips) // count] for number in range(count)]
    rows = _measure({name: partial(adapter.run, frames) for name, frames in chosen}, patterns, gradients, run_grid)
    return Candidates(rows.assign(model=description.name, weights_sha256=description.weights_sha256))


def check(
    adapter: ModelAdapter, frames: Tensor, patterns: Sequence[Pattern], rule: Rule, run_grid: Grid | None = None
) -> None:
    """Raise UserError if no routing with summaries can be chosen for this model, clip size or rule."""
    budget_of(rule)
    candidates = _Layers([partial(adapter.run, frames)]).candidates(patterns, run_grid)
    if adapter.description.backend != "sdpa":  # which stands for a model's own attention
        check_summary_backend(candidates, adapter.description.backend)


class _Layers:
    """The self-attention layers of a model, checked in one quick forward pass per input that skips their attention.

    Attributes:
        first: The call of the layer with the most FLOPs per head.
        numbers: The numbers of all layers.
        output_bytes: The size of the outputs of all layers for one input.
    """

    def __init__(self, runs: Sequence[ObservedRun]) -> None:
        self._by_shape: dict[object, AttentionCall] = {}
        self._calls: dict[int, AttentionCall] = {}
        """The call of each layer, with the tensors of the first of its shape."""
        for run in runs:
            self.output_bytes = 0
            with torch.no_grad():
                run(self._observe)
        if not self._calls:
            raise UserError("no self-attention runs over a known token grid; pass the layout as tokens=")
        self.first = max(self._by_shape.values(), key=lambda call: head_flops(call, GLOBAL))
        self.numbers = set(self._calls)

    def _observe(self, call: AttentionCall) -> Tensor | None:
        if call.layer is None:
            return None
        call.check_summary()
        earlier = self._calls.get(call.layer, call)
        if (earlier.grid, earlier.query.shape[2]) != (call.grid, call.query.shape[2]):
            raise UserError(
                f"{call.module} has {earlier.query.shape[2]} tokens ({earlier.grid}) and then {call.query.shape[2]} "
                f"({call.grid}), but a routing needs each layer in one shape; use inputs of one size"
            )
        alike = self._by_shape.setdefault((earlier.query.shape, earlier.grid), call)
        self._calls[call.layer] = replace(alike, module=call.module, repeat=call.repeat)
        self.output_bytes += call.value.nbytes
        return call.value.clone()

    def candidates(self, patterns: Sequence[Pattern], run_grid: Grid | None) -> tuple[Pattern, ...]:
        if run_grid and len({call.grid for call in self._calls.values()}) > 1:
            raise UserError("the layers have several token grids, so no other size can be given; profile at that size")
        text, *others = {call.query.shape[2] - call.grid.tokens for call in self._calls.values()}
        given = [replace(pattern, text=0 if others else text) for pattern in patterns]
        return candidate_patterns(given, self.first.grid, run_grid)

    def with_times(self, rows: pd.DataFrame, patterns: Sequence[Pattern], run_grid: Grid | None) -> pd.DataFrame:
        """Add the grid and the time of each pattern to rows, and if the layers differ, their names and FLOPs."""
        if run_grid or len(self._by_shape) == 1:
            grid = run_grid or self.first.grid
            times = relative_times(self.first, patterns, grid)
            return rows.assign(T=grid.t, H=grid.h, W=grid.w, time=rows["pattern"].map(times))
        by_shape = {shape: relative_times(call, patterns, call.grid) for shape, call in self._by_shape.items()}
        costs = []
        for layer, call in self._calls.items():
            times = by_shape[call.query.shape, call.grid]
            costs += with_costs(call, [{"layer": layer, "pattern": p.name, "time": times[p.name]} for p in patterns])
        merged = rows.merge(pd.DataFrame(costs), on=["layer", "pattern"])
        return joined_rows(merged, [name for name in COLUMNS if name in merged])


def _parse_grid(sides: Sequence[int]) -> Grid:
    if not isinstance(sides, Sequence) or len(sides) != 3 or not all(isinstance(side, Integral) for side in sides):
        raise UserError(f"run_grid is {sides!r}; pass the frames, rows and columns of tokens, such as (9, 45, 80)")
    return Grid(*map(int, sides))


def _measure(
    runs: Mapping[str, ObservedRun], patterns: Sequence[Pattern], gradients: bool, run_grid: Grid | None
) -> pd.DataFrame:
    """Return the rows of `Candidates`, without the model's name and hash."""
    layers = _Layers(list(runs.values()))
    candidates = layers.candidates(patterns, run_grid)
    rows = None
    if gradients:
        try:
            rows = _by_clip(runs, IMPORTANCE, partial(_importance, layers, candidates, len(runs)))
        except (NoGradient, MemoryError, RuntimeError) as error:  # such as an operator without a derivative
            warnings.warn(
                f"summaries are chosen by the change of each head's output, not by importance: {one_line(error, 200)}",
                stacklevel=3,
            )
    if rows is None:
        rows = _by_clip(runs, OUTPUT_CHANGE, lambda run, _: output_changes(run, candidates))
    if not np.isfinite(rows["error"]).all():
        raise UserError("the attention's output contains NaN or infinity; check the weights and the input range")
    return layers.with_times(rows, candidates, run_grid)


def _by_clip(
    runs: Mapping[str, ObservedRun], statistic: str, measure: Callable[[ObservedRun, int], pd.DataFrame]
) -> pd.DataFrame:
    clips = tqdm(runs.items(), desc="trying summaries", unit="clip", disable=None, leave=False)
    tables = [measure(run, seed).assign(clip=name) for seed, (name, run) in enumerate(clips)]
    return pd.concat(tables, ignore_index=True).assign(statistic=statistic)


def _importance(layers: _Layers, patterns: Sequence[Pattern], clips: int, run: ObservedRun, seed: int) -> pd.DataFrame:
    needed = layers.output_bytes * len(patterns)  # every candidate's output waits for the backward pass
    if layers.first.query.is_cpu and needed > available_memory() // 4:
        raise MemoryError(f"the backward pass needs more than {needed / 2**30:.1f} GiB")
    with memory_limit():
        table = estimate_importance(run, patterns, seed, passes=min(PASSES, -(-BACKWARD_PASSES // clips)))
    if unreached := layers.numbers - set(table["layer"]):
        raise NoGradient(f"no gradient reaches layer {min(unreached)}")
    return table.rename(columns={IMPORTANCE: "error"}).drop(columns="module")


def output_changes(run: Callable[[Observer], Any], patterns: Sequence[Pattern]) -> pd.DataFrame:
    """Measure the squared change of each head's output under each pattern, relative to the output of its layer.

    Both are taken after the output projection: the next linear layer, if it is as wide as all heads. Where there is
    none, they are taken as they are. This needs one forward pass, and the memory of one layer.

    Args:
        run: Calls the model once with an observer.
        patterns: The local patterns to try.

    Returns:
        A table with the columns `layer`, `head`, `pattern` and `error`.
    """
    probe = ChangeProbe(patterns)
    with torch.no_grad(), register_module_forward_pre_hook(probe.before_module):
        run(probe)
        probe.project(None)
    rows = [
        (layer, head, pattern.name, error)
        for layer, changes in probe.changes.items()
        for pattern, errors in zip(patterns, torch.stack(changes).sum(0).tolist(), strict=True)
        for head, error in enumerate(errors)
    ]
    return pd.DataFrame(rows, columns=["layer", "head", "pattern", "error"])


@torch.no_grad()
def relative_times(call: AttentionCall, patterns: Sequence[Pattern], grid: Grid) -> dict[str, float]:
    """Return the time of each pattern on a grid as a share of dense attention's: the median of interleaved rounds."""
    setups = {name: partial(_ready, forward) for name, forward in candidate_calls(call, patterns, grid).items()}
    clock = thread_clock if call.query.is_cpu else device_clock(call.query.device)
    (dense_seconds,), _ = rounds_against_dense(setups, 1, clock)  # the warm-up
    _, ratios = rounds_against_dense(setups, TIMED_ROUNDS if dense_seconds < LONG_SECONDS else 1, clock)
    medians = {name: median(values) for name, values in ratios.items()}
    return {name: round(ratio, 3) if ratio > 0 else 1.0 for name, ratio in medians.items()}


def _ready(forward: Forward) -> Forward:
    return forward
