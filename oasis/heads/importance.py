"""Importance of attention heads from gradients, for any model that `oasis.heads.watch` can hook into."""

import contextlib
import functools
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Any, NamedTuple

import pandas as pd
import torch
from torch import Tensor, nn

from oasis.attention.calls import AttentionCall
from oasis.attention.capture.watching import watch
from oasis.attention.costs import head_flops
from oasis.attention.patterns import GLOBAL
from oasis.attention.positions.tokens import Contents
from oasis.attention.statistics import head_statistics
from oasis.core.options import COUNT, WHOLE
from oasis.core.runs.gradients import Effects, NoGradient, backpropagate_noise, cell_sums, memory_limit, tap
from oasis.heads.models import ModelAdapter
from oasis.routing import Pattern
from oasis.routing.heads import parse_local_patterns

CELLS_PER_SIDE, PASSES = 4, 4
"""Restricting a head changes neighbouring tokens alike, so cells are large, and more cotangents make up for it."""
MAX_KL_TOKENS = 8192


class Site(NamedTuple):
    """One attention layer under one pattern."""

    layer: int
    module: str
    pattern: Pattern


class ImportanceProbe:
    """An observer that records how the model's output responds to restricting each head to each pattern.

    Attributes:
        kl: For each site, KL divergences of its heads from the pattern, one tensor per call; filled if `with_kl`.
    """

    def __init__(self, patterns: Sequence[Pattern], effects: Effects, *, with_kl: bool = False) -> None:
        self.patterns, self.effects, self.with_kl = patterns, effects, with_kl
        self.kl = defaultdict[Site, list[Tensor]](list)

    def __call__(self, call: AttentionCall) -> Tensor | None:
        """Return the unchanged output of a self-attention, with a hook on its gradient."""
        if call.layer is None:
            return None
        output, deltas = call.output(), {}
        with torch.no_grad():
            for pattern in self.patterns:
                site = Site(call.layer, call.module, pattern)
                deltas[site] = call.attend(pattern) - output
                if self.with_kl and not pattern.summary and call.query.shape[2] <= MAX_KL_TOKENS:
                    rows = head_statistics(call, [pattern], queries=1).heads
                    self.kl[site].append(torch.tensor([row["kl_mean"] for row in rows]))
        return tap(output, functools.partial(self._record, deltas)).clone()

    def _record(self, deltas: dict[Site, Tensor], gradient: Tensor) -> None:
        for site, delta in deltas.items():
            self.effects.add(site, cell_sums((gradient * delta).sum(-1), 1, CELLS_PER_SIDE))


def flops_saved_per_head(call: AttentionCall, pattern: Pattern) -> int:
    """Return the FLOPs that a kernel would save by restricting one head of a call to a pattern."""
    return head_flops(call, GLOBAL) - head_flops(call, pattern)


def head_importance(
    model: nn.Module,
    run: Callable[[], Tensor],
    patterns: Sequence[str] = ("frame", "window-8x8"),
    *,
    tokens: Contents | None = None,
    passes: int = PASSES,
    seed: int = 0,
) -> pd.DataFrame:
    """Estimate how much the output changes when each attention head is restricted to a local pattern.

    The cost is one forward and `passes` backward passes, whatever the number of heads. No labels or loss are needed, so
    the model need not be an upscaler. Its weights and their gradients stay as they are.

    Args:
        model: Any module whose self-attention `oasis.heads.watch` can record.
        run: Calls the model once, with gradients allowed, and returns the output tensor that matters.
        patterns: Local attention patterns, such as "frame" or "window-4x4+summary".
        tokens: The layout of the token sequence, as for `oasis.heads.watch`.
        passes: Backward passes to average; more of them reduce the noise of the estimate.
        seed: Seed of the random cotangents.

    Returns:
        A table with the columns `layer`, `module`, `head`, `pattern` and `importance`, the estimated mean squared error
        of the output.

    Raises:
        UserError: If no attention is found, or if no gradient reaches it.

    Example:
        >>> table = oasis.head_importance(vit, lambda: vit(images).logits, ["window-4x4"])  # doctest: +SKIP
    """
    COUNT.check(passes=passes)
    WHOLE.check(seed=seed)

    def observed(probe: ImportanceProbe) -> Tensor:
        with watch(model, probe, tokens=tokens):
            return run()

    with frozen(model):
        return estimate_importance(observed, parse_local_patterns(patterns, summaries=True), seed, passes)


@contextlib.contextmanager
def frozen(model: nn.Module) -> Iterator[None]:
    """Keep backward passes from computing gradients of a model's weights."""
    trainable = [parameter for parameter in model.parameters() if parameter.requires_grad]
    try:
        model.requires_grad_(False)
        yield
    finally:
        for parameter in trainable:
            parameter.requires_grad_(True)


def with_importance(
    heads: pd.DataFrame, adapter: ModelAdapter, clips: Iterable[tuple[str, Tensor]], patterns: Sequence[Pattern]
) -> pd.DataFrame:
    """Return the rows of heads.csv with the column `importance`, the estimated mean squared error of the latents."""

    def run(frames: Tensor, probe: ImportanceProbe) -> Tensor:
        with memory_limit():
            return adapter.run(frames, probe)

    tables = [
        estimate_importance(functools.partial(run, frames), patterns, seed, PASSES).assign(clip=name)
        for seed, (name, frames) in enumerate(clips)
    ]
    keys = ["clip", "layer", "head", "pattern"]
    importance = pd.concat(tables).groupby(keys, as_index=False)["importance"].sum()
    return heads.merge(importance, on=keys, how="left").fillna({"importance": 0.0})


def estimate_importance(
    run: Callable[[ImportanceProbe], Any], patterns: Sequence[Pattern], seed: int, passes: int
) -> pd.DataFrame:
    """Return the table of `head_importance`; `run` calls the model with an observer and returns its output."""
    effects = Effects()
    with torch.inference_mode(False), torch.enable_grad():
        backpropagate_noise(run(ImportanceProbe(patterns, effects)), [effects], seed, passes)
    rows = [
        (site.layer, site.module, head, site.pattern.name, error)
        for site, errors in effects.means().items()
        for head, error in enumerate(errors.tolist())
    ]
    if not rows:
        raise NoGradient("no gradient reaches a self-attention over a known token grid; check `run` and `tokens`")
    return pd.DataFrame(sorted(rows), columns=["layer", "module", "head", "pattern", "importance"])
