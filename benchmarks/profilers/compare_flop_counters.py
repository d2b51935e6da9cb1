"""Compare the FLOP counts of fvcore and torch, on attention and whole networks, with the useful and executed FLOPs.

Arguments:
    --csv OUT.csv  also write the rows to this file
"""

import warnings
from collections.abc import Callable, Iterator, Sequence
from importlib.metadata import version
from pathlib import Path
from typing import Any

import pandas as pd
import torch
from torch import Tensor, nn
from torch.utils.flop_counter import FlopCounterMode, sdpa_flop_count

from oasis.attention.kernels import attend
from oasis.attention.patterns import GLOBAL, window
from oasis.attention.patterns.grid import Grid
from oasis.attention.patterns.pairs import attended_pairs, executed_pairs
from oasis.benchmark.costs.fvcore_count import flop_count_analysis
from oasis.cli.programs import run_script
from oasis.core import files
from oasis.model import cost
from oasis.model.configs import TINY, WAN_1_3B, OasisConfig
from oasis.model.cost.operations import OperationCount, SumLevel, sums_by_level
from oasis.model.oasis import Oasis
from oasis.routing import FRAME, Pattern

GRID, D = Grid(5, 12, 20), 64
SLIDING = Pattern(kind="sliding", radius=(2, 2))
ROUTINGS: dict[str, list[Pattern]] = {
    "dense": [GLOBAL] * 4,
    "frame": [FRAME] * 4,
    "window-8x8": [window(8, 8)] * 4,
    "sliding-r2x2": [SLIDING] * 4,
    "one of each": [GLOBAL, FRAME, window(8, 8), SLIDING],
}


class Attention(nn.Module):
    """Routed attention as a module, which fvcore wants."""

    def __init__(self, patterns: Sequence[Pattern], backend: str) -> None:
        super().__init__()
        self.patterns, self.backend = patterns, backend

    def forward(self, q: Tensor, k: Tensor, v: Tensor) -> Tensor:
        """Attend on GRID."""
        return attend(q, k, v, self.patterns, GRID, backend=self.backend)


def count_with_torch(model: nn.Module, inputs: Sequence[Tensor]) -> float:
    with torch.no_grad(), FlopCounterMode(display=False) as counter:
        model(*inputs)
    return counter.get_total_flops()


def analyse_with_fvcore(model: nn.Module, inputs: Sequence[Tensor], *, handle: bool) -> Any:
    """Return its multiply-adds, with or without a handle for dense attention, which it lacks; masks are not seen."""
    analysis = flop_count_analysis(model, tuple(inputs))
    analysis.unsupported_ops_warnings(False).uncalled_modules_warnings(False)
    if handle:
        analysis.set_op_handle(
            "aten::scaled_dot_product_attention",
            lambda inputs, outputs: sdpa_flop_count(*(value.type().sizes() for value in inputs[:3])) // 2,
        )
    return analysis


COUNTERS: dict[str, Callable[[nn.Module, Sequence[Tensor]], float]] = {
    "fvcore x 2": lambda model, inputs: 2 * float(analyse_with_fvcore(model, inputs, handle=False).total()),
    "fvcore x 2, with a handle for attention": lambda model, inputs: (
        2 * float(analyse_with_fvcore(model, inputs, handle=True).total())
    ),
    "torch FlopCounterMode": count_with_torch,
}


def rows_of_counters(
    what: str, backend: str, model: nn.Module, inputs: Sequence[Tensor], work: OperationCount
) -> Iterator[dict[str, object]]:
    """Yield what each counter says, in FLOPs (2 per multiply-add), beside the count from shapes."""
    for name, counter in COUNTERS.items():
        flops, note = None, ""
        try:
            flops = counter(model, inputs)
        except Exception as error:  # a counter that cannot run here is a result, too
            note = f"{type(error).__name__}: {str(error).splitlines()[0]}"
        yield {
            "what": what,
            "backend": backend,
            "counter": name,
            "flops": "cannot run" if flops is None else f"{flops:.0f}",
            "useful": work.useful,
            "executed": work.executed,
            "counted_by_useful": "" if flops is None else f"{flops / work.useful:.4f}",
            "counted_by_executed": "" if flops is None else f"{flops / work.executed:.4f}",
            "note": note,
        }


def attention_rows(backend: str, names: Sequence[str] = tuple(ROUTINGS)) -> Iterator[dict[str, object]]:
    """Self-attention alone, by routings of these names."""
    qkv = [torch.randn(1, 4, GRID.tokens, D) for _ in range(3)]
    for name in names:
        patterns = ROUTINGS[name]
        useful = 4 * D * sum(attended_pairs(pattern, GRID) for pattern in patterns)
        executed = sum(4 * D * executed_pairs(pattern, GRID, backend) for pattern in patterns)
        work = OperationCount(useful=useful, executed=executed)
        yield from rows_of_counters(f"attention, {name}", backend, Attention(patterns, backend), qkv, work)


def network_rows(config: OasisConfig, size: tuple[int, int, int], device: str) -> Iterator[dict[str, object]]:
    """A whole dense network without weights or with random ones."""
    with torch.device(device):
        model = Oasis(config).eval().requires_grad_(False)
        lq = torch.zeros(1, 3, *size)
    model.fold_constants()
    work = sums_by_level(cost.operations(config, size))[SumLevel("total")]
    return rows_of_counters(f"{config.name}, dense, LQ {'x'.join(map(str, size))}", "folded", model, (lq,), work)


def compare_counters(csv: Path | None) -> None:
    warnings.simplefilter("ignore")  # tracing warns of every Python number
    torch.manual_seed(0)
    rows = [
        *attention_rows("masked"),
        *attention_rows("folded"),
        *attention_rows("flex", ["one of each"]),
        *network_rows(TINY, (9, 48, 80), "cpu"),
        *network_rows(WAN_1_3B, (5, 16, 16), "meta"),
    ]
    table = pd.DataFrame(rows)
    print(table.drop(columns=["useful", "executed"]).to_string(index=False, max_colwidth=40))
    if csv:
        files.write_csv(csv, table.assign(torch=torch.__version__.split("+")[0], fvcore=version("fvcore")))


if __name__ == "__main__":
    raise SystemExit(run_script(__doc__, compare_counters, ("what", "backend", "counter", "flops")))
