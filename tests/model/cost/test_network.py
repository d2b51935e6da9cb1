"""Counts of the whole network against masks, torch's FlopCounterMode, the modules' parameters and real runs."""

import dataclasses
import itertools
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

import pytest
import torch
from hypothesis import given
from hypothesis import strategies as st
from mini_models import parameter_counts
from small_models import SMALL_VAE, WAN_VAE, small_oasis
from strategies import grids, patterns
from torch import Tensor, nn
from torch.utils.flop_counter import FlopCounterMode, sdpa_flop_count

from oasis.attention.kernels.masked import pattern_mask
from oasis.attention.patterns import GLOBAL, window
from oasis.attention.patterns.axes import Tile
from oasis.attention.patterns.grid import Grid
from oasis.attention.patterns.pairs import EXACT, executed_pairs
from oasis.model import cost
from oasis.model.configs import (
    PRESETS,
    TINY,
    WAN_1_3B,
    WAN_1_3B_FAST,
    OasisConfig,
    VAEConfig,
)
from oasis.model.cost.network import SELF_ATTENTION, self_attention
from oasis.model.cost.operations import Operation, SumLevel, cost_rows, sums_by_level, total
from oasis.model.loading import build, route
from oasis.model.oasis import Oasis, network_without_values
from oasis.model.tiling import Tiling
from oasis.networks.upscaling import upscale
from oasis.routing import FRAME, Pattern, RoutingTable

FAST_VAE = VAEConfig(kind="fast", channels=16, width=8, blocks=2)
SIZES = [(1, 8, 8), (5, 16, 8), (10, 10, 14)]


def little(vae: VAEConfig = SMALL_VAE, scale: int = 4, **changes: Any) -> OasisConfig:
    return small_oasis(scale, vae=vae, skip=vae.kind == "small", **changes)


VARIETY = [
    little(),
    little(patch=(1, 1, 1), scale=2),
    little(patch=(2, 1, 1), layers=3),
    little(text_len=3),
    little(WAN_VAE),
    little(FAST_VAE),
    little(FAST_VAE, scale=2),
    little(dataclasses.replace(WAN_VAE, blocks=2), text_len=4),
]


def ready(config: OasisConfig, device: str = "cpu", table: RoutingTable | None = None) -> Oasis:
    with torch.device(device):
        model = (build(config) if device == "cpu" else Oasis(config).eval()).requires_grad_(False)
    if table is not None:
        route(model, table, None)
    model.fold_constants()
    return model


@contextmanager
def counted() -> Iterator[Callable[[], dict[str, int]]]:
    """Yield a function that returns FLOPs by module; "" is the whole, and names go on from the model's."""
    kernel = torch.ops.aten._scaled_dot_product_flash_attention_for_cpu  # torch 2.14 has no formula for it
    formulas = {kernel: lambda q, k, v, *_, **__: sdpa_flop_count(q, k, v)}
    with torch.no_grad(), FlopCounterMode(display=False, custom_mapping=formulas) as counter:
        yield lambda: {
            name.removeprefix("Oasis.") if name != "Global" else "": sum(result.values())
            for name, result in counter.get_flop_counts().items()
        }


def executed(operations: list[Operation], **where: object) -> int:
    selected = [
        operation
        for operation in operations
        if all(getattr(operation, field) == value for field, value in where.items())
    ]
    assert selected
    return total(selected).executed


def per_call(operations: list[Operation]) -> int:
    return sums_by_level(operations)[SumLevel("total")].executed


@given(grids, patterns, st.integers(1, 4))
def test_useful_flops_of_heads_are_their_mask(grid: Grid, pattern: Pattern, heads: int) -> None:
    work = self_attention(pattern, heads, grid, 12, "folded", EXACT)
    assert work.useful == 4 * 12 * heads * int(pattern_mask(pattern, grid).sum())
    assert work.dense == 4 * 12 * heads * grid.tokens**2
    assert work.executed == 4 * 12 * heads * executed_pairs(pattern, grid, "folded")


@pytest.mark.slow
@pytest.mark.parametrize(("config", "size"), list(zip(VARIETY, itertools.cycle(SIZES), strict=False)))
def test_every_module_costs_what_torch_counts(config: OasisConfig, size: tuple[int, int, int]) -> None:
    check_modules(config, size)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("config", "size"), [(TINY, (9, 16, 24)), (WAN_1_3B, (9, 30, 50)), (WAN_1_3B_FAST, (9, 30, 50))], ids=PRESETS
)
def test_presets_cost_what_torch_counts_without_weights(config: OasisConfig, size: tuple[int, int, int]) -> None:
    dit = dataclasses.replace(config.dit, layers=2)  # all are alike
    check_modules(dataclasses.replace(config, dit=dit), size)


def check_modules(config: OasisConfig, size: tuple[int, int, int]) -> None:
    model = ready(config, "meta")
    operations = cost.operations(config, size)
    with counted() as result:
        model(torch.zeros(1, 3, *size, device="meta"))
    flops = result()
    assert per_call(operations) == flops[""]
    assert executed(operations, phase="dit") == flops["dit"]
    assert executed(operations, part="head") == flops["dit.head"]
    for layer in range(config.dit.layers):
        name = f"dit.blocks.{layer}"
        assert executed(operations, phase="dit", layer=layer) == flops[name]
        assert executed(operations, part="mlp", layer=layer) == flops[f"{name}.mlp"]
        projections = sum(flops[f"{name}.self_attention.{item}"] for item in ("query", "key", "value", "output"))
        assert executed(operations, part="self-attention projections", layer=layer) == projections
        projections = sum(flops[f"{name}.cross_attention.{item}"] for item in ("query", "output"))
        assert executed(operations, part="cross-attention projections", layer=layer) == projections
    if config.skip:
        assert executed(operations, phase="skip") == flops["skip"]
    convolutions = {
        operation.detail: operation.work.executed
        for operation in operations
        if operation.phase == "decoder" and operation.detail
    }
    modules = {name.removeprefix("vae.").removeprefix("decoder."): item for name, item in flops.items()}
    steps = {name: work for name, work in convolutions.items() if ".attentions." not in name}
    assert steps == {name: modules.get(name, 0) for name in steps}
    for name in {
        name.partition(".0")[0] + ".0" for name in convolutions.keys() - steps.keys()
    }:  # its products are no modules
        assert modules[name] == sum(work for step, work in convolutions.items() if step.startswith(name))
    ours = {
        name.removeprefix("decoder.")
        for name, item in model.vae.named_modules()
        if isinstance(item, (nn.Conv2d, nn.Conv3d))
    }
    assert ours <= set(convolutions)


@pytest.mark.parametrize("config", VARIETY, ids=range(len(VARIETY)))
def test_the_set_up_costs_what_torch_counts(config: OasisConfig) -> None:
    model = ready(config)
    with counted() as result:
        model.fold_constants()
    assert executed(cost.operations(config, (5, 8, 8)), phase="setup") == result()[""]


@pytest.mark.slow
@pytest.mark.parametrize("config", [*VARIETY, *PRESETS.values()], ids=lambda config: config.name)
def test_parameters_are_the_modules(config: OasisConfig) -> None:
    model = network_without_values(config)
    expected = parameter_counts(model)
    sums = {level: work.parameters for level, work in sums_by_level(cost.operations(config, (5, 8, 8))).items()}
    keys_and_values = sums[SumLevel("setup", "cross-attention keys and values")]
    assert sums[SumLevel("total")] == expected["total"] == sum(tensor.numel() for tensor in model.state_dict().values())
    assert sums[SumLevel("dit", "patch embedding")] == expected["patch embedding"]
    assert sums[SumLevel("dit", "self-attention projections")] == expected["self-attention"]
    assert sums[SumLevel("dit", "cross-attention projections")] + keys_and_values == expected["cross-attention"]
    assert sums[SumLevel("dit", "mlp")] == expected["mlp"]
    assert sums[SumLevel("dit", "head")] + sums[SumLevel("setup", "head modulation")] == expected["head"]
    assert sums[SumLevel("decoder")] == expected["decoder"]
    assert sums.get(SumLevel("skip"), 0) == expected["skip"]
    for part in ("prompt", "text embedding", "time embedding", "modulation"):
        assert sums[SumLevel("setup", part)] == expected[part]


def test_routed_heads_cost_what_torch_counts_in_the_folded_calls() -> None:
    config = little(patch=(1, 1, 1))
    sliding = Pattern(kind="sliding", radius=(1, 1))
    table = RoutingTable(
        model="small",
        weights_sha256="0",
        patterns={"G": GLOBAL, "F": FRAME, "W": window(2, 3), "S": sliding},
        layers=("GFWS", "SSFG"),
    )
    operations = cost.operations(config, (9, 10, 14), table)
    with counted() as result:
        ready(config, table=table)(torch.zeros(1, 3, 9, 10, 14))
    assert result()["dit"] == executed(operations, phase="dit")
    work = sums_by_level(operations)[SumLevel("total")]
    assert work.useful < work.executed < work.dense


@pytest.mark.parametrize(
    "config", [little(patch=(1, 1, 1)), little(WAN_VAE), little(FAST_VAE)], ids=["small", "wan", "fast"]
)
def test_activations_are_what_goes_into_and_out_of_the_modules(config: OasisConfig) -> None:
    moved: Counter[str] = Counter()
    model = ready(config)

    def note(name: str) -> Callable[[nn.Module, tuple[Tensor, ...], Tensor], None]:
        def hook(module: nn.Module, inputs: tuple[Tensor, ...], output: Tensor) -> None:
            carried = inputs[0].shape[2] - output.shape[2] if isinstance(module, nn.Conv3d) else 0
            moved[name] += inputs[0][:, :, carried:].numel() + output.numel()  # what is carried went in before

        return hook

    for name, module in model.named_modules():
        if isinstance(module, (nn.Linear, nn.Conv2d, nn.Conv3d)):
            module.register_forward_hook(note(name))
    with torch.no_grad():
        model(torch.zeros(1, 3, 9, 16, 8))
    operations = cost.operations(config, (9, 16, 8))
    sums = {level: work.activations for level, work in sums_by_level(operations).items()}
    assert sums[SumLevel("dit", "mlp")] == sum(number for name, number in moved.items() if ".mlp." in name)
    assert sums[SumLevel("dit", "head")] == moved["dit.head.projection"]
    for part in ("self-attention", "cross-attention"):
        inside = f".{part.replace('-', '_')}."
        assert sums[SumLevel("dit", f"{part} projections")] == sum(
            number for name, number in moved.items() if inside in name
        )
    convolutions = {
        operation.detail: operation.work.activations
        for operation in operations
        if operation.phase == "decoder" and operation.detail
    }
    for name, number in moved.items():
        inner = name.removeprefix("vae.").removeprefix("decoder.")
        if name.startswith("vae."):
            assert convolutions[inner] == number, name


def test_only_masked_attention_writes_its_scores() -> None:
    folded, masked = (
        sums_by_level(cost.operations(little(), (5, 16, 16), backend=backend))[SumLevel("dit", SELF_ATTENTION)]
        for backend in ("folded", "masked")
    )
    tokens = 2 * 4 * 4
    assert folded.activations == 2 * 4 * tokens * 48
    assert masked.activations - folded.activations == 2 * 4 * 2 * tokens**2


@pytest.mark.slow
def test_a_clip_in_tiles_costs_what_upscale_runs() -> None:
    config, tiling = little(patch=(1, 1, 1)), Tiling(frames=6, height=10, width=8, overlap_frames=2, overlap=2)
    model = ready(config)
    sizes: Counter[tuple[int, ...]] = Counter()
    model.register_forward_pre_hook(lambda module, inputs: sizes.update([tuple(inputs[0].shape[2:])]))
    for size in ((6, 10, 8), (7, 15, 9), (11, 4, 8)):
        sizes.clear()
        with counted() as result:
            assert len(list(upscale(model, torch.zeros(size[0], 3, *size[1:], dtype=torch.uint8), tiling))) == size[0]
        assert tiling.calls(size) == sizes
        operations = cost.operations(config, size, tiling=tiling)
        assert per_call(operations) == result()[""]
        once = cost.operations(config, size)
        assert total(operations).parameters == total(once).parameters
        assert executed(operations, phase="setup") == executed(once, phase="setup")
        weights = sums_by_level(operations)[SumLevel("total")].weights
        assert weights == sums_by_level(once)[SumLevel("total")].weights * sizes.total()


def test_tiles_of_a_kernel_touch_only_attention() -> None:
    exact, padded = (cost.operations(little(WAN_VAE), (5, 12, 12), tile=tile) for tile in (EXACT, Tile(64, 32)))
    changed = {one.part for one, other in zip(exact, padded, strict=True) if one.work.executed != other.work.executed}
    assert changed == {SELF_ATTENTION, "cross-attention scores and values", "middle"}
    assert all(one.work.useful == other.work.useful for one, other in zip(exact, padded, strict=True))


def test_a_table_of_other_sizes_is_refused() -> None:
    table = RoutingTable(model="small", weights_sha256="0", patterns={"G": GLOBAL}, layers=("GG",))
    with pytest.raises(ValueError, match=r"1 layers of 2 .* small .* 2 layers of 4"):
        cost.operations(little(), (5, 8, 8), table)


def test_levels_add_up() -> None:
    operations = cost.operations(TINY, (5, 16, 16))
    sums = sums_by_level(operations)
    assert next(iter(sums)) == SumLevel("total")
    phases = [work for level, work in sums.items() if not level.part and level.phase not in ("total", "setup")]
    assert sum(work.useful for work in phases) == sums[SumLevel("total")].useful
    for level, work in sums.items():
        if level.part and level.layer < 0 and not level.detail:
            layers = [item for key, item in sums.items() if key[:2] == level[:2] and key.layer >= 0 and not key.detail]
            assert not layers or sum(layer.executed for layer in layers) == work.executed
    rows = cost_rows(operations, subject="tiny", case="5x16x16", itemsize=2)
    assert len(rows) == 3 * len(sums) == len({(row.phase, row.part, row.layer, row.kind) for row in rows})
    assert rows[0].phase == "total" and rows[0].parameters == 5_066_832
