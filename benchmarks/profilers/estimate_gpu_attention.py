"""Estimate the time of a routed attention layer on an A100 and an H100, without a GPU. Nothing is measured.

The layer runs on tensors without values, and its kernels get their times from the forecast of `oasis flops --gpu`. The
Triton kernels are assumed to multiply at 65 % of the dense kernel's rate. No measurement has validated either part for
such a layer.

Arguments:
    --grid GRID...          token grids TxHxW (default: 9x45x80 and 6x30x50)
    --routing R...          patterns of the heads, as for profile_attention.py (default: five typical routings)
    --heads N=12            number of heads
    --d N=128               channels of a head
    --operators             also list the operators of each row
"""

from collections.abc import Sequence
from typing import NamedTuple

import pandas as pd
import torch
from attention_launches import GPUS, Count, counting, seconds
from profile_attention import describe_patterns, patterns_of_layer

from oasis.attention.kernels import attend, sdpa
from oasis.attention.patterns import GLOBAL, Pattern
from oasis.attention.patterns.grid import Grid
from oasis.cli.programs import run_script
from oasis.cli.values import parse_sizes
from oasis.routing.shares import THIRDS

GRIDS = ("9x45x80", "6x30x50")
"""A clip of 33x720x1280 in one piece, and a tile of it."""
ROUTINGS = (
    THIRDS,
    "global=1,frame=1,sliding-r1x2x2=1",
    "frame+summary256",
    "window-9x10+summary256",
    "window-9x10+summary1024",
)


class Layer(NamedTuple):
    """An attention layer in bfloat16."""

    patterns: tuple[Pattern, ...]
    grid: Grid
    width: int = 128

    def operators(self, on_triton: Sequence[Pattern] = ()) -> list[Count]:
        """Return the operators of the layer, with the Triton kernels for some patterns."""
        shape = (3, 1, self.grid.tokens, len(self.patterns), self.width)  # as a projection leaves tokens
        q, k, v = torch.empty(shape, dtype=torch.bfloat16, device="meta").transpose(2, 3)
        with sdpa.use_backends(dict.fromkeys(on_triton, "triton")), counting() as counts:
            attend(q, k, v, self.patterns, self.grid)
        return counts

    def dense(self) -> list[Count]:
        """Return the operators of the same layer without a routing."""
        return self._replace(patterns=(GLOBAL,) * len(self.patterns)).operators()

    def local_patterns(self) -> list[Pattern]:
        """Return the patterns that the Triton kernels can compute."""
        return [pattern for pattern in dict.fromkeys(self.patterns) if pattern != GLOBAL]

    def winners(self, gpu: str) -> list[Pattern]:
        """Return the patterns for which the Triton kernels would win their trial."""
        alone = {p: self._replace(patterns=(p,) * self.patterns.count(p)) for p in self.local_patterns()}
        return [p for p, layer in alone.items() if seconds(layer.operators([p]), gpu) < seconds(layer.operators(), gpu)]


def estimate_layer(layer: Layer) -> dict[str, dict[str, float]]:
    """Return launches, extra memory traffic and speed against dense: for torch's kernels, Triton's, and the default.

    The default takes the faster for each pattern. Its launches and traffic are those on the first GPU.
    """
    dense, with_torch, with_triton = layer.dense(), layer.operators(), layer.operators(layer.local_patterns())
    counts_by_gpu = {
        "torch": dict.fromkeys(GPUS, with_torch),
        "triton": dict.fromkeys(GPUS, with_triton),
        "default": {gpu: layer.operators(layer.winners(gpu)) for gpu in GPUS},
    }
    rows = {}
    for kernels, by_gpu in counts_by_gpu.items():
        first = next(iter(by_gpu.values()))
        rows[kernels] = {
            "launches": sum(count.launches for count in first),
            "extra GB": (sum(count.moved for count in first) - sum(count.moved for count in dense)) / 1e9,
            **{gpu: seconds(dense, gpu) / seconds(counts, gpu) for gpu, counts in by_gpu.items()},
        }
    return rows


def operator_table(counts: Sequence[Count]) -> pd.DataFrame:
    """Return the launches, gigabytes and milliseconds of each kind of operator."""
    rows = [
        {"operator": count.name, "launches": count.launches, "GB": count.moved / 1e9}
        | {f"{gpu} ms": 1000 * count.seconds(gpu) for gpu in GPUS}
        for count in counts
    ]
    return pd.DataFrame(rows).groupby("operator", sort=False).sum()


def estimate(grid: list[str] | None, routing: list[str] | None, heads: int, d: int, operators: bool) -> None:
    grids = [Grid(*parse_sizes("--grid", text, 3)) for text in grid or GRIDS]
    routings = [patterns_of_layer(text, heads) for text in routing or ROUTINGS]
    print(f"ESTIMATED, not measured: {heads} heads of {d} channels in bfloat16, speed against dense attention")
    for tokens in grids:
        rows: dict[tuple[str, str], dict[str, float]] = {}
        for patterns in routings:
            layer, name = Layer(patterns, tokens, d), describe_patterns(patterns)
            rows |= {(name, kernels): row for kernels, row in estimate_layer(layer).items()}
            for kernels, on_triton in (("torch", []), ("triton", layer.local_patterns())) if operators else ():
                print(
                    f"\n{name}, {kernels}\n{operator_table(layer.operators(on_triton)).to_string(float_format='%.3f')}"
                )
        print(f"\n{tokens} tokens\n{pd.DataFrame.from_dict(rows, orient='index').to_string(float_format='%.2f')}")


if __name__ == "__main__":
    raise SystemExit(run_script(__doc__, estimate))
