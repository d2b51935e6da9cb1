"""Patterns with a summary in whole models: those of diffusers and transformers, and OASIS."""

from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
import torch
from mini_models import network
from test_routed_models import IDS, LANGUAGE, METHODS, VISION, build_model, case, run, table_of

from oasis import adapters, heads
from oasis.attention.patterns import SUMMARY_KINDS
from oasis.errors import UserError
from oasis.model import cost
from oasis.model.cost.operations import total
from oasis.model.oasis import Oasis
from oasis.model.sequence_parallel import set_attention_backend
from oasis.profiling.flops import count_flops
from oasis.routing import RoutingTable
from oasis.routing.shares import read_or_build_table

CLIP = torch.rand(1, 3, 5, 14, 18, generator=torch.Generator().manual_seed(0)) * 2 - 1
TABLE = read_or_build_table("frame+summary4,window-7x4+summary8", "little", 1, 2)


def with_summaries(table: RoutingTable, size: int) -> RoutingTable:
    patterns = {
        letter: replace(pattern, summary=size) if pattern.kind in SUMMARY_KINDS else pattern
        for letter, pattern in table.patterns.items()
    }
    return replace(table, patterns=patterns)


def case_of(name: str) -> tuple[Any, dict[str, Any], RoutingTable, dict[str, Any]]:
    if name != "padded-bert":
        return case(name)
    model, mask = build_model("bert", **LANGUAGE), (torch.arange(14) < torch.tensor([[14], [9]])).long()
    return model, {"input_ids": IDS, "attention_mask": mask}, table_of(model, ["BGBB", "GGGG"]), {"tokens": "text"}


def routed_oasis() -> Oasis:
    model = network(layers=1).requires_grad_(False)
    model.dit.route(TABLE)
    model.fold_constants()
    return model


@pytest.mark.slow
@pytest.mark.parametrize("name", ["wan", "cogvideox-1.0", "dinov2", "padded-bert"])
def test_summaries_lie_between_plain_patterns_and_dense_attention(name: str) -> None:
    model, inputs, table, options = case_of(name)
    dense = run(model, inputs)

    def routed(size: int, method: Any = "processor") -> torch.Tensor:
        adapters.route(model, with_summaries(table, size), method=method, **options)
        output = run(model, inputs)
        adapters.unroute(model)
        return output

    torch.testing.assert_close(routed(10_000), dense, atol=1e-4, rtol=1e-4)
    summarised = routed(4)
    assert 0 < (summarised - dense).norm() < 0.6 * (routed(0) - dense).norm()
    torch.testing.assert_close(routed(4, "hook"), summarised)
    with heads.watch(model, heads.change(with_summaries(table, 4).pattern_by_head), **options):
        torch.testing.assert_close(run(model, inputs), summarised)


@pytest.mark.slow
@pytest.mark.parametrize("name", ["dinov2", "padded-bert"])
@pytest.mark.sampled(2)
def test_a_model_with_summaries_is_saved_exported_and_compiled(name: str, tmp_path: Path) -> None:
    model, inputs, table, options = case_of(name)
    adapters.route(model, with_summaries(table, 4), **options)
    expected = run(model, inputs)
    model.save_pretrained(tmp_path)
    loaded = type(model).from_pretrained(tmp_path).requires_grad_(False)
    adapters.route(loaded)
    torch.compiler.reset()
    compiled = torch.compile(loaded, fullgraph=True, backend="aot_eager")
    for variant in (loaded, torch.export.export(loaded, (), inputs).module(), compiled):
        torch.testing.assert_close(run(variant, inputs), expected)


@pytest.mark.parametrize("is_padded", [False, True])
@pytest.mark.parametrize("method", METHODS)
def test_causal_attention_is_refused(method: Any, is_padded: bool) -> None:
    model, inputs, table, options = case("llama")
    with pytest.raises(UserError, match="causal"):
        adapters.route(model, with_summaries(table, 4), method=method, **options)
        assert method == "hook", "processors know it before the first forward pass"
        run(model, inputs if is_padded else inputs | {"attention_mask": None})


def test_written_out_attention_other_backends_and_kl_are_refused() -> None:
    model = build_model("dinov2", **VISION, attn_implementation="eager")
    observer = heads.change({(0, 0): "window-2x2+summary4"})
    with pytest.raises(UserError, match="scaled_dot_product_attention"), heads.watch(model, observer):
        model(torch.zeros(1, 3, 32, 32))
    with pytest.raises(UserError, match="flex"):
        adapters.route(model, TABLE, backend="flex")
    with pytest.raises(UserError, match="ordered"):
        set_attention_backend(routed_oasis(), "ordered")
    with pytest.raises(UserError, match="--summaries"):
        heads.HeadTable(model, ["frame+summary"])


def test_both_flop_counts_of_oasis_include_the_clustering() -> None:
    routed, dense = routed_oasis(), network(layers=1)
    dense.fold_constants()
    priced = total(cost.operations(routed.config, (5, 14, 18), TABLE))
    saved = count_flops(dense, CLIP).total - count_flops(routed, CLIP).total
    assert saved == pytest.approx(priced.dense - priced.executed, rel=0.001)  # the price lacks the seeds' offsets
    assert saved > 0


@pytest.mark.parametrize("level", [-1.0, 0.0])
def test_black_and_flat_clips_stay_finite(level: float) -> None:
    assert routed_oasis().latents(torch.full_like(CLIP, level)).isfinite().all()


@pytest.mark.slow
@pytest.mark.exhaustive
def test_oasis_with_summaries_is_one_graph() -> None:
    model = routed_oasis()
    torch.compiler.reset()
    step = torch.compile(model.latents, backend="eager", fullgraph=True, dynamic=False)
    torch.testing.assert_close(step(CLIP), model.latents(CLIP))
