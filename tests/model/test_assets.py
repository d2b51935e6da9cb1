"""The trained models that ship inside the package: what a card says must be true of its files."""

import importlib.resources
import json
import re
import shutil
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

import numpy as np
import pandas as pd
import pytest
import torch
from messages import raises_about
from plain_psnr import psnr_y

from oasis.attention.kernels.masked import pattern_mask
from oasis.attention.patterns import window
from oasis.core import files
from oasis.data import builtin
from oasis.data.video.tensors import frames_to_tensor
from oasis.heads import probe
from oasis.heads.models.dit import OasisAdapter, network_input, token_grid
from oasis.model import legacy, loading
from oasis.model.checkpoint import LoadedWeights, save
from oasis.model.configs import TINY, TRAINED
from oasis.model.loading import load_model, mark_as_trained
from oasis.model.oasis import Oasis
from oasis.routing import FRAME, RoutingTable, decide
from oasis.routing.heads import read_heads, share_of_specialised_heads
from oasis.routing.rules import parse_rule
from oasis.train import publish
from oasis.train.stages import PRESETS

ASSETS = Path(str(importlib.resources.files("oasis"))) / "assets"
BOTH = pytest.mark.parametrize("name", TRAINED)


@pytest.fixture(scope="module")
def tiny() -> LoadedWeights:
    return load_model("tiny")


@BOTH
def test_it_is_the_trained_preset(name: str) -> None:
    loaded = load_model(name)
    assert loaded.trained and loaded.model.config == TINY
    assert loaded.weights_sha256 == files.sha256(ASSETS / name / "model.safetensors")


def test_assets_are_small() -> None:
    assert 1e6 < sum(path.stat().st_size for path in ASSETS.rglob("*") if path.is_file()) <= 24e6


@pytest.mark.slow
def test_a_table_of_an_earlier_version_brings_its_weights_along(tiny: LoadedWeights) -> None:
    for name in legacy.MODELS:
        digits = load_model(name).weights_sha256
        assert digits.startswith(name.partition("@")[2]) and digits != tiny.weights_sha256
        table = loading.packaged_routing("tiny-routed@c6a45b96")
        result = load_model(name.partition("@")[0], replace(table, weights_sha256=digits))
        assert result.weights_sha256 == digits and FRAME in result.model.dit.patterns[0]


def test_earlier_weights_are_found_where_the_package_came_from_or_where_the_user_put_them(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    name, checkout = legacy.MODELS[0], Path(__file__).parents[2]
    note = SimpleNamespace(read_text=lambda file: json.dumps({"url": checkout.as_uri(), "dir_info": {}}))
    monkeypatch.setattr(legacy, "_CHECKOUT", tmp_path / "site-packages")
    monkeypatch.setenv("OASIS_WEIGHTS", str(tmp_path))
    monkeypatch.setattr(legacy.metadata, "distribution", lambda distribution: note)
    assert loading._packaged_folder(name) == checkout / "earlier" / name
    note.read_text = lambda file: None  # it came from an index
    with raises_about(f"earlier/{name} {tmp_path}", FileNotFoundError):
        load_model(name)
    save(Oasis(TINY), tmp_path / name, trained=True)
    with raises_about(f"{tmp_path / name} weights"):
        load_model(name)
    shutil.rmtree(tmp_path / name)
    shutil.copytree(checkout / "earlier" / name, tmp_path / name)
    assert load_model(name).weights_sha256.startswith("0a5279bf")


def test_statistics_and_routing_belong_to_these_weights(tiny: LoadedWeights) -> None:
    heads, table = read_heads(ASSETS / "tiny" / "heads.csv"), RoutingTable.load(ASSETS / "tiny" / "routing.json")
    assert set(heads["weights_sha256"]) == {tiny.weights_sha256} == {table.weights_sha256}
    sha256 = files.sha256(ASSETS / "tiny" / "heads.csv")
    assert table.probe["heads_csv_sha256"] == sha256
    assert decide.route_heads(heads, parse_rule(PRESETS["tiny"].rule), heads_csv_sha256=sha256).layers == table.layers


def test_the_routed_model_was_trained_on_the_routing_of_the_dense_one() -> None:
    routed = load_model("tiny-routed")
    dense, routed_table = (RoutingTable.load(ASSETS / name / "routing.json") for name in TRAINED)
    assert (
        routed_table == mark_as_trained(dense, routed.weights_sha256) and routed.weights_sha256 != dense.weights_sha256
    )
    assert routed_table.rule["attention_flops_ratio"] <= 0.45
    assert [len(set(layer)) > 1 for layer in routed.model.dit.patterns].count(True) > 0
    assert set(read_heads(ASSETS / "tiny-routed" / "heads.csv")["weights_sha256"]) == {routed.weights_sha256}


@BOTH
def test_the_card_states_the_share_of_specialised_heads(name: str) -> None:
    share = share_of_specialised_heads(read_heads(ASSETS / name / "heads.csv"))
    text = " ".join((ASSETS / name / "README.md").read_text().split())
    assert re.search(rf"\b{100 * share:.0f} %[^.]* KL[^.]* 0\.7\b", text)


@BOTH
def test_the_card_states_the_gains_of_its_scores(name: str) -> None:
    text = (ASSETS / name / "README.md").read_text()
    scores = pd.read_csv(ASSETS / name / "scores.csv")
    for method, baseline in (("dense", "bicubic"), ("routed", "bicubic"), ("routed", "dense"), ("in-band", "bicubic")):
        for row in publish.gains(scores, method, baseline).to_dict("records"):
            gain = f"{row['gain']:+.4f} | {row['low']:+.4f} .. {row['high']:+.4f} | {row['won']} of {row['clips']} |"
            assert f"{row[baseline]:.4f} | {row[method]:.4f} | {gain}" in text


@pytest.mark.slow
@pytest.mark.sampled(2)
@pytest.mark.parametrize(("name", "row"), [("tiny", "dense"), ("tiny-routed", "routed")])
def test_a_held_out_clip_scores_as_in_the_file(name: str, row: str) -> None:
    """One clip is upscaled and scored here and now, better than bicubic, and as the committed scores say."""
    clip = builtin.render_clip("flower-turn")
    pair = publish.HeldOutPair(
        group="built-in", name=clip.name, lq=frames_to_tensor(clip.lq), hr=frames_to_tensor(clip.hr)
    )
    scores = pd.read_csv(ASSETS / name / "scores.csv").set_index(["clip", "method", "measure"])["value"]
    methods = {
        "bicubic": publish.upscale_bicubically,
        "in-band": publish.remove_in_band_errors,
        row: publish.upscaling_method(load_model(name).model),
    }
    values = {method: psnr_y(give(pair), pair.hr) for method, give in methods.items()}
    assert values["bicubic"] + 0.5 < values[row] < values["in-band"]
    for method, value in values.items():
        assert value == pytest.approx(scores[pair.name, method, "psnr_y"], abs=0.02)


@pytest.mark.slow
def test_float32_statistics_of_trained_layers_equal_float64_matrices(tiny: LoadedWeights) -> None:
    """The probe's float32 path on real activations, against explicit matrices of the same queries in float64."""
    frames = frames_to_tensor(builtin.render_clip("chelsea-zoom", frames=9).lq)[:, :, :24, :40]
    patterns = (FRAME, window(8, 8))
    rows = probe.measure_heads(OasisAdapter(tiny), [("clip", frames)], patterns, queries=None).heads.set_index(
        ["layer", "head", "pattern"]
    )
    layers: dict[int, tuple[torch.Tensor, ...]] = {}
    lq = network_input(tiny.model, frames)
    with torch.inference_mode():
        tiny.model.latents(lq, probe=lambda layer, *qkv: layers.__setitem__(layer, qkv))
    grid = token_grid(tiny.model, lq)
    token = torch.arange(grid.tokens)
    t, y, x = token // grid.frame, token // grid.w % grid.h, token % grid.w
    apart = ((y[:, None] - y) ** 2 + (x[:, None] - x) ** 2).double().sqrt()
    for layer in (0, 3, 7):
        query, key, _ = (tensor[0].double() for tensor in layers[layer])
        p = (query @ key.transpose(-1, -2) / query.shape[-1] ** 0.5).softmax(-1)
        expected = {
            "entropy_mean": -(p * p.clamp_min(1e-300).log()).sum(-1).mean(-1),
            "dist_t": (p * (t[:, None] - t).abs()).sum(-1).mean(-1),
            "dist_xy": (p * apart).sum(-1).mean(-1),
            "self_mass": p.diagonal(dim1=-2, dim2=-1).mean(-1),
        }
        for pattern in patterns:
            inside = (p * pattern_mask(pattern, grid, device="cpu")).sum(-1)
            result = rows.xs((layer, pattern.name), level=("layer", "pattern")).sort_index()
            for name, values in {**expected, "kl_mean": -inside.log().mean(-1), "mass_mean": inside.mean(-1)}.items():
                np.testing.assert_allclose(result[name], values, atol=1e-4, rtol=0, err_msg=f"layer {layer}, {name}")
