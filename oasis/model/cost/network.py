"""Count the operations of OASIS on an LQ clip by running it on torch's meta device.

Self-attention is not run; its cost is computed from the pairs that its patterns allow and its kernel multiplies.
"""

import contextlib
import functools
import math
import re
from collections import Counter
from collections.abc import Iterator, Sequence
from typing import Any, get_args

import torch
import torch.nn.functional as F
from torch import Tensor
from torch.overrides import TorchFunctionMode

from oasis.attention.patterns import GLOBAL
from oasis.attention.patterns.axes import Tile
from oasis.attention.patterns.grid import Grid
from oasis.attention.patterns.pairs import KERNELS, attended_pairs, executed_pairs, padded_pairs
from oasis.core.runs.sections import report_sections_to
from oasis.model.configs import OasisConfig
from oasis.model.cost.operations import Operation, OperationCount, Phase, SumLevel
from oasis.model.oasis import Oasis, network_without_values
from oasis.model.tiling import Tiling
from oasis.model.unshuffle import unshuffle
from oasis.routing import Pattern, RoutingTable

SELF_ATTENTION = "self-attention scores and values"
CROSS_ATTENTION = "cross-attention scores and values"
_PHASE_AND_PART = (
    (r"prompt", "setup", "prompt"),
    (r"dit\.text_embedding", "setup", "text embedding"),
    (r"dit\.time_embedding", "setup", "time embedding"),
    (r"dit\.blocks\.\d+\.cross_attention\.(key|value)", "setup", "cross-attention keys and values"),
    (r"dit\.blocks\.\d+\.modulation", "setup", "modulation"),
    (r"dit\.head\.modulation", "setup", "head modulation"),
    (r"dit\.patch_embedding", "dit", "patch embedding"),
    (r"dit\.blocks\.\d+\.self_attention", "dit", "self-attention projections"),
    (r"dit\.blocks\.\d+\.cross_", "dit", "cross-attention projections"),
    (r"dit\.blocks\.\d+\.mlp", "dit", "mlp"),
    (r"dit\.head", "dit", "head"),
    (r"skip", "skip", "filter"),
    (r"vae\.(mean|basis|std)", "decoder", "linear decoding"),
    (r"vae\.(unfold|enter|trunk|leave)", "decoder", "residual trunk"),
    (r"vae\.(post_quant_conv|decoder\.conv_in)", "decoder", "entry"),
    (r"vae\.decoder\.mid_block", "decoder", "middle"),
    (r"vae\.decoder\.up_blocks\.(\d)", "decoder", r"level \1"),
    (r"vae\.decoder", "decoder", "exit"),
)
"""Where a tensor's work counts, by the first pattern that its name begins with."""


def count_operations(
    config: OasisConfig,
    size: tuple[int, int, int],
    table: RoutingTable | None,
    backend: str,
    tile: Tile,
    tiling: Tiling | None,
) -> list[Operation]:
    """Return what `oasis.model.cost.operations` does."""
    patterns: Sequence[Sequence[Pattern]] = ((GLOBAL,) * config.dit.heads,) * config.dit.layers
    if table is not None:
        table.check(config.name, config.dit.layers, config.dit.heads)
        patterns = [table.layer_patterns(layer) for layer in range(config.dit.layers)]
    model = _cached_network(config).requires_grad_(False)
    counter = _Counter(model, tile)

    def attend(layer: int, query: Tensor, key: Tensor, value: Tensor) -> Tensor:
        for pattern, heads in Counter(patterns[layer]).items():
            work = self_attention(pattern, heads, grid, query.shape[-1], backend, tile)
            counter.add(SumLevel("dit", SELF_ATTENTION, layer, pattern.name), work)
        return query

    calls = {size: 1} if tiling is None else tiling.calls(size)
    with torch.no_grad(), report_sections_to(counter.enter_section), counter:
        model.fold_constants()
        for call, number in calls.items():
            counter.calls = number
            lq = torch.empty(1, 3, *model.padded(call), device="meta")
            folded = unshuffle(lq, config.scale)
            moved = OperationCount(activations=lq.numel() + folded.numel())
            counter.add(SumLevel("unshuffle", "pixel-unshuffle"), moved)
            grid = model.dit.grid(folded.shape)
            model.decode(model.latents(lq, probe=attend), lq)
    return counter.operations(sum(calls.values()))


def self_attention(pattern: Pattern, heads: int, grid: Grid, d: int, backend: str, tile: Tile) -> OperationCount:
    """Return the work of `heads` heads of width `d` with one pattern."""
    scores = 2 * grid.tokens**2 if KERNELS[backend].writes_scores else 0
    return OperationCount(
        dense=4 * d * heads * grid.tokens**2,
        useful=4 * d * heads * attended_pairs(pattern, grid),
        executed=4 * d * heads * executed_pairs(pattern, grid, backend, tile),
        activations=heads * (4 * d * grid.tokens + scores),
    )


_cached_network = functools.cache(network_without_values)


class _Counter(TorchFunctionMode):
    """Adds up the products that a network computes, under the level of the weights that they read."""

    def __init__(self, model: Oasis, tile: Tile) -> None:
        super().__init__()
        self.tile = tile
        self.calls = 1
        self.phase = "setup"
        self.tensors = model.state_dict(keep_vars=True)
        self.levels = {id(tensor): _level_of_tensor(name) for name, tensor in self.tensors.items()}
        self.level = SumLevel("setup")
        """Where the last product counted: attention reads no weights, and counts beside the projection before it."""
        self.sums: dict[SumLevel, OperationCount] = {}

    def add(self, level: SumLevel, work: OperationCount) -> None:
        """Add work that every call of the network does."""
        self.sums[level] = self.sums.get(level, OperationCount()) + work.repeated(self.calls)

    def operations(self, calls: int) -> list[Operation]:
        """Return the operations by phase, with the parameters of the network, which are read in each of `calls`."""
        self.calls = 1
        for tensor in self.tensors.values():
            level = self.levels[id(tensor)]
            reads = 1 if level.phase == "setup" else calls
            self.add(level, OperationCount(parameters=tensor.numel(), weights=tensor.numel() * reads))
        operations = [Operation(**level._asdict(), work=work) for level, work in self.sums.items()]
        return sorted(operations, key=lambda operation: get_args(Phase).index(operation.phase))

    @contextlib.contextmanager
    def enter_section(self, name: str) -> Iterator[None]:
        """Remember the phase while a section of the network runs."""
        previous, self.phase = self.phase, name if name in get_args(Phase) else self.phase
        yield
        self.phase = previous

    def __torch_function__(self, func: Any, types: Any, args: Sequence[Any] = (), kwargs: Any = None) -> Any:
        """Run a function, and count it if it is a product or the bicubic filter."""
        output = func(*args, **(kwargs or {}))
        if func in (F.linear, F.conv2d, F.conv3d):
            self._add_product(args[1], output)
        elif func is F.scaled_dot_product_attention:
            self._add_attention(*args[:3])
        elif func is F.interpolate and (kwargs or {})["mode"] == "bicubic":
            moved = OperationCount(activations=args[0].numel() + output.numel())
            self.add(SumLevel(self.phase, "interpolation"), moved)
        return output

    def _add_product(self, weight: Tensor, output: Tensor) -> None:
        outputs, inputs = weight.shape[:2]
        positions, reads = output.numel() // outputs, 0
        self.level = self.levels[id(weight if weight._base is None else weight._base)]
        if self.phase == "bicubic":  # the part of a clip that latents cannot hold: the decoder's basis again, twice
            decodes = outputs > inputs
            self.level = SumLevel("bicubic", "linear decoding" if decodes else "projection onto latents")
            reads = weight.numel()
        flops = 2 * positions * weight.numel()
        moved = positions * (inputs + outputs)
        work = OperationCount(dense=flops, useful=flops, executed=flops, weights=reads, activations=moved)
        self.add(self.level, work)

    def _add_attention(self, query: Tensor, key: Tensor, value: Tensor) -> None:
        level = self.level
        *batch, queries, d = query.shape
        keys = key.shape[-2]
        if level.phase == "dit":
            level = level._replace(part=CROSS_ATTENTION)
        else:
            level = level._replace(detail=level.detail.replace(".to_qkv", " scores and values"))
        flops_of_pair, pairs = 4 * d * math.prod(batch), queries * keys
        work = OperationCount(
            dense=flops_of_pair * pairs,
            useful=flops_of_pair * pairs,
            executed=flops_of_pair * padded_pairs(Tile(queries, keys), self.tile),
            activations=2 * query.numel() + key.numel() + value.numel(),
        )
        self.add(level, work)


def _level_of_tensor(name: str) -> SumLevel:
    """Return where the work with a tensor of the network counts."""
    phase, part = next(
        (phase, match.expand(part)) for pattern, phase, part in _PHASE_AND_PART if (match := re.match(pattern, name))
    )
    layer, detail = re.match(r"dit\.blocks\.(\d+)", name), ""
    if phase == "decoder" and part != "linear decoding":  # a convolution, with the norm before it
        detail = re.sub(r"^vae\.(decoder\.)?|\.\w+$", "", name)
        detail = re.sub(r"\.norm$", ".to_qkv", re.sub(r"\.norm(\d)$", r".conv\1", detail))
    return SumLevel(phase, part, int(layer[1]) if layer else -1, detail)
