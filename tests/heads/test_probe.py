"""The probe against explicit attention matrices."""

import dataclasses

import numpy as np
import pytest
import torch
from reference_statistics import Recorder, check_statistics

from oasis.attention.patterns import parse_pattern, window
from oasis.attention.patterns.grid import Grid
from oasis.attention.patterns.pairs import uniform_kl
from oasis.heads import probe, watch
from oasis.heads.maps import QueryAttention
from oasis.heads.models.dit import OasisAdapter, network_input
from oasis.model.checkpoint import LoadedWeights
from oasis.model.configs import TINY
from oasis.model.loading import build, load_model
from oasis.routing import FRAME, RoutingTable
from oasis.routing.heads import check_heads

PATTERNS = (FRAME, window(2, 3), window(2, 3, shift=True), parse_pattern("sliding-r1x1"), parse_pattern("neighbour-1"))
SMALL = dataclasses.replace(
    TINY,
    name="small",
    dit=dataclasses.replace(TINY.dit, dim=48, heads=4, layers=2, ffn_dim=64),
    vae=dataclasses.replace(TINY.vae, width=8, blocks=1),
)


@pytest.fixture
def loaded() -> LoadedWeights:
    torch.manual_seed(0)
    return LoadedWeights(build(SMALL).double().requires_grad_(False), "0" * 64, trained=False)


def clip(t: int = 9, h: int = 9, w: int = 13) -> torch.Tensor:
    return torch.randint(0, 256, (t, 3, h, w), generator=torch.Generator().manual_seed(t), dtype=torch.uint8)


def projections(loaded: LoadedWeights) -> dict[int, tuple[torch.Tensor, ...]]:
    """Return queries, keys and values of the clip, by layer."""
    layers: dict[int, tuple[torch.Tensor, ...]] = {}
    loaded.model.latents(network_input(loaded.model, clip()), probe=lambda layer, *qkv: layers.__setitem__(layer, qkv))
    return layers


def test_every_statistic_equals_the_explicit_matrix_in_float64(loaded: LoadedWeights) -> None:
    result = probe.measure_heads(OasisAdapter(loaded), [("clip", clip())], PATTERNS)
    check_statistics(result, projections(loaded), Grid(3, 5, 7), PATTERNS)


def test_rows_are_complete_and_relative_to_a_uniform_head(loaded: LoadedWeights) -> None:
    result = probe.measure_heads(OasisAdapter(loaded), [("a", clip()), ("b", clip())], PATTERNS)
    check_heads(result.heads)
    assert len(result.heads) == 2 * 2 * 4 * len(PATTERNS)
    grid = Grid(3, 5, 7)
    for pattern in PATTERNS:
        part = result.heads[result.heads["pattern"] == pattern.name]
        np.testing.assert_allclose(part["kl_rel"], part["kl_mean"] / uniform_kl(pattern, grid))
    # Over the key frames, the mass of a query frame is 1; middle query frames have every offset from -1 to 1.
    assert set(result.profiles["dt"]) == {-2, -1, 0, 1, 2}
    assert result.profiles["mass"].between(0, 1).all()


def test_uniform_attention_scores_one_relative_to_itself(loaded: LoadedWeights) -> None:
    for block in loaded.model.dit.blocks:
        block.self_attention.query.weight.zero_()
        block.self_attention.query.bias.zero_()
    rows = probe.measure_heads(OasisAdapter(loaded), [("clip", clip())], PATTERNS).heads
    np.testing.assert_allclose(rows["kl_rel"], 1, atol=1e-9)
    np.testing.assert_allclose(rows["entropy_mean"], np.log(3 * 5 * 7), atol=1e-9)


@pytest.mark.slow
@pytest.mark.parametrize("returns_output", [False, True])
def test_the_probe_leaves_the_output_bit_identical(returns_output: bool) -> None:
    adapter = OasisAdapter(load_model("random-tiny"))
    recorder = Recorder(PATTERNS, returns_output=returns_output)
    assert torch.equal(adapter.run(clip(h=16, w=16)), adapter.run(clip(h=16, w=16), recorder))
    assert {row["layer"] for row in recorder.head_rows} == set(range(8))


def test_nan_is_refused_with_the_layer(loaded: LoadedWeights) -> None:
    loaded.model.dit.blocks[1].self_attention.value.bias[3] = torch.nan
    with pytest.raises(ValueError, match="value of layer 1 contains NaN"):
        probe.measure_heads(OasisAdapter(loaded), [("clip", clip())], PATTERNS)


def test_a_routed_model_is_refused(loaded: LoadedWeights) -> None:
    table = RoutingTable(model="small", weights_sha256="0" * 64, patterns={"F": FRAME}, layers=("FFFF", "FFFF"))
    loaded.model.dit.route(table)
    with pytest.raises(ValueError, match=r"routed.* dense"):
        probe.measure_heads(OasisAdapter(loaded), [("clip", clip())], PATTERNS)


def test_attention_rows_are_the_rows_of_the_matrix(loaded: LoadedWeights) -> None:
    layers = projections(loaded)
    adapter = OasisAdapter(loaded)
    recorder = QueryAttention(adapter, adapter.grid(clip()), (1, 4, 6))
    with torch.inference_mode():
        adapter.run(clip(), recorder)
    rows = recorder.maps([(1, 2), (0, 3)])
    for row, (layer, head) in zip(rows, [(1, 2), (0, 3)], strict=True):
        query, key, _ = layers[layer]
        whole = (query[0, head] @ key[0, head].T / 12**0.5).softmax(-1).view(3, 5, 7, 3, 5, 7)
        np.testing.assert_allclose(row, whole[1, 4, 6].numpy(), atol=1e-6)
    assert rows.sum(axis=(1, 2, 3)) == pytest.approx(1, abs=1e-6)


def test_a_head_that_looks_at_the_next_frame_has_its_mass_there() -> None:
    class Attention(torch.nn.Module):
        def forward(self, x: torch.Tensor) -> torch.Tensor:  # the last frame has no next one, and looks at the first
            return torch.nn.functional.scaled_dot_product_attention(x, x.roll(1, dims=2), x)

    recorder, model = Recorder((FRAME,)), Attention()
    with watch(model, recorder, tokens={"video": (3, 1, 1)}):
        model(99 * torch.eye(3)[None, None])
    assert {row["dt"]: row["mass"] for row in recorder.profile_rows} == pytest.approx({-2: 1, -1: 0, 0: 0, 1: 1, 2: 0})
