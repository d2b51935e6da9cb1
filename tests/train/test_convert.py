"""`oasis convert`: every tensor of Wan2.1 arrives under whichever names, fitted as in training; misfits are refused."""

import errno
import json
import os
from collections.abc import Callable
from contextlib import AbstractContextManager
from dataclasses import replace
from pathlib import Path
from typing import Any

import numpy as np
import pytest
import torch
from safetensors.torch import load_file, save_file
from wan_sources import SMALL, diffusers, official, preset, transformer, vae_state

from oasis.attention.patterns import GLOBAL
from oasis.cli import main
from oasis.model.checkpoint import load, load_decoder
from oasis.model.loading import load_model
from oasis.model.unshuffle import unshuffle
from oasis.model.wan_decoder import WanDecoder
from oasis.routing import FRAME, RoutingTable
from oasis.train import convert as module
from oasis.train import initialisation
from oasis.train.convert import ConversionRequest, convert
from oasis.train.dataset import ClipCrops, CropSize
from oasis.train.initialisation import load_trained_model
from oasis.train.stages import PRESETS

TABLE = RoutingTable(
    model=SMALL.name, weights_sha256="", patterns={"G": GLOBAL, "F": FRAME}, layers=("GF", "FG"), rule={"name": "mine"}
)


@pytest.fixture(autouse=True)
def small(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let the preset be a network of a few thousand weights, and the crops few and small."""
    monkeypatch.setitem(PRESETS, "wan-1.3b", preset())
    noise = np.random.default_rng(0).integers(0, 256, (9, 64, 64, 3), dtype=np.uint8)
    monkeypatch.setattr(module, "training_clips", lambda videos, family, **_: ClipCrops({"noise": noise}, family))
    monkeypatch.setattr(module, "CROP", CropSize(batch=1, frames=5, height=64, width=64))
    for target in (module, initialisation):
        monkeypatch.setattr(target, "FIT_BATCHES", 3)


@pytest.mark.parametrize("layout", [official, diffusers])
def test_every_tensor_arrives_from_either_layout(layout: Callable[[Path], Path], tmp_path: Path) -> None:
    source, out = layout(tmp_path / "wan"), tmp_path / "out"
    record = convert(ConversionRequest(source=source, embedding="random"), out)
    assert load_trained_model(str(out), None, PRESETS["wan-1.3b"]).latents(torch.rand(1, 3, 1, 8, 8)).isfinite().all()
    loaded = load(out)
    assert not loaded.trained and loaded.model.config == SMALL and loaded.weights_sha256 == record["weights_sha256"]
    ours = loaded.model.state_dict()
    for name, tensor in transformer().state_dict().items():
        if not name.startswith("patch_embedding."):
            assert torch.equal(ours[f"dit.{name}"], tensor), name
    decoder = WanDecoder(SMALL.vae)
    load_decoder(decoder, vae_state(), "diffusers")
    assert all(torch.equal(ours[f"vae.{name}"], tensor) for name, tensor in decoder.state_dict().items())
    assert not ours["prompt"].any() and ours["dit.patch_embedding.weight"].std() > 0
    assert {path.name for path in out.iterdir()} == {"config.json", "model.safetensors", "conversion.json", "README.md"}
    assert json.loads((out / "conversion.json").read_text()) == record
    names = layout.__name__
    assert record["transformer"]["names"] == record["vae"]["names"] == names
    assert len(record["transformer"]["files"]) == {"official": 1, "diffusers": 3}[names]
    text = (out / "README.md").read_text()
    assert "not trained for super-resolution" in text and record["weights_sha256"] in text
    assert f"({names} tensor names)" in text and "random (Xavier uniform, seed 2026)" in text and "{" not in text


@pytest.mark.slow
def test_the_fitted_embedding_shows_the_network_what_it_knows(tmp_path: Path) -> None:
    record = convert(ConversionRequest(source=official(tmp_path / "wan")), tmp_path / "out")
    again = convert(ConversionRequest(source=diffusers(tmp_path / "other")), tmp_path / "again")
    assert record["weights_sha256"] == again["weights_sha256"]
    explained = record["embedding"]["r_squared_by_latent"]
    assert len(explained) == 16 and max(explained) > 0.3  # three crops of noise determine 49 numbers per latent well
    assert record["embedding"]["crops"] == {
        "count": 3,
        "size": "5x64x64",
        "family": "moderate",
        "videos": {},
        "built-in": True,
    }
    text = (tmp_path / "out" / "README.md").read_text()
    assert "3 crops" in text
    # The same network from a model folder's point of view: the fit is that of `oasis train --backbone` on the same
    # crops.
    model = load(tmp_path / "out").model
    embedding, pretrained = model.dit.patch_embedding, transformer().patch_embedding
    encoder = module.read_encoder(tmp_path / "wan" / "Wan2.1_VAE.pth", SMALL.vae)
    batches = list(initialisation._fitting_batches(module.training_clips(None, "moderate"), (module.CROP,), 2026))
    recorded = torch.cat([embedding(unshuffle(batch.lq, 4)) for batch in batches])
    expected = torch.cat([pretrained(SMALL.clean_share * encoder.encode(batch.hr)) for batch in batches])
    assert (recorded - expected).var() < 0.9 * expected.var()


@pytest.mark.parametrize("dtype", [torch.bfloat16, torch.float16])
def test_other_dtypes_are_stored_and_round_once(tmp_path: Path, dtype: torch.dtype) -> None:
    wan = official(tmp_path / "wan")
    convert(ConversionRequest(source=wan / DIT, vae=wan / VAE, embedding="random", dtype=dtype), tmp_path / "out")
    stored = load_file(tmp_path / "out" / "model.safetensors")
    assert {tensor.dtype for tensor in stored.values()} == {dtype}
    name = "blocks.1.mlp.up.weight"
    assert torch.equal(stored[f"dit.{name}"], transformer().state_dict()[name].to(dtype))


@pytest.mark.slow
def test_a_routing_is_kept_if_it_fits(tmp_path: Path) -> None:
    source, path = official(tmp_path / "wan"), tmp_path / "table.json"

    def converted(table: RoutingTable, out: str) -> str:
        table.save(path)
        return convert(ConversionRequest(source=source, embedding="random", routing=path), tmp_path / out)[
            "weights_sha256"
        ]

    digest = converted(TABLE, "out")
    stored = RoutingTable.load(tmp_path / "out" / "routing.json")
    assert load_model(tmp_path / "out", stored).model.dit.patterns[0] == (FRAME, GLOBAL)
    assert converted(replace(TABLE, weights_sha256=digest), "same") == digest
    with pytest.raises(ValueError, match=rf"--routing .* {'a' * 64}.* {digest}"):
        converted(replace(TABLE, weights_sha256="a" * 64), "none")
    with pytest.raises(ValueError, match=r"1 layers of 2 .* 2 layers of 2"):
        converted(replace(TABLE, layers=("GF",)), "none")
    assert not (tmp_path / "none").exists()


@pytest.mark.parametrize(("layout", "claimed"), [(diffusers, "official"), (official, "diffusers")])
def test_names_that_are_claimed_must_be_true(layout: Callable[[Path], Path], claimed: Any, tmp_path: Path) -> None:
    with pytest.raises(ValueError, match=rf"{claimed} names: .* missing"):
        convert(ConversionRequest(source=layout(tmp_path / "wan"), names=claimed), tmp_path / "out")


def edit(path: Path, change: Callable[[dict[str, Any]], Any]) -> None:
    pth = path.suffix == ".pth"
    state = torch.load(path) if pth else {name: tensor.clone() for name, tensor in load_file(path).items()}
    change(state)
    torch.save(state, path) if pth else save_file(state, path)


DIT, VAE = "diffusion_pytorch_model.safetensors", "Wan2.1_VAE.pth"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("file", "change", "message"),
    [
        (
            DIT,
            lambda s: (s.pop("blocks.1.ffn.0.bias"), s.update({"x": torch.zeros(1), "head.head.bias": torch.zeros(3)})),
            r"missing \(blocks\.1\.ffn\.0\.bias\).* unexpected \(x\).* \(head\.head\.bias .*\(3,\).*\(64,\)",
        ),
        (
            DIT,
            lambda s: s["blocks.0.norm3.bias"].fill_(torch.inf),
            r"'blocks\.0\.norm3\.bias' .*NaN",
        ),
        (
            DIT,
            lambda s: s["patch_embedding.bias"].fill_(torch.nan),
            r"'patch_embedding\.bias' .*NaN",
        ),
        (DIT, lambda s: s.pop("head.head.weight"), r"Wan2\.1 .* diffusers"),
        (
            VAE,
            lambda s: s.pop("decoder.head.2.bias"),
            r"Wan decoder with official names: .* 1 missing \(decoder\.head\.2\.bias\)$",
        ),
        (
            VAE,
            lambda s: s.update({"decoder.extra.weight": torch.zeros(1)}),
            r"Wan decoder with official names: .* 1 unexpected \(decoder\.extra\.weight\)$",
        ),
        (VAE, lambda s: s.pop("encoder.head.2.bias"), r"Wan encoder .* 1 missing"),
        (VAE, lambda s: s["conv1.bias"].fill_(torch.nan), r"'conv1\.bias' .*NaN"),
        (
            VAE,
            lambda s: s.update({"encoder.x.bias": torch.zeros(1)}),
            r"Wan encoder .* (unexpected|misshapen|missing)",
        ),
        (VAE, lambda s: s["conv2.bias"].fill_(torch.nan), r"'conv2\.bias' .*NaN"),
        (VAE, lambda s: s.update(x=3), "dense tensors"),
    ],
)
def test_sources_that_do_not_fit_are_refused_by_name(
    tmp_path: Path, file: str, change: Callable[[dict[str, Any]], Any], message: str
) -> None:
    source = official(tmp_path / "wan")
    edit(source / file, change)
    with pytest.raises(ValueError, match=message) as caught:
        convert(ConversionRequest(source=source, embedding="random"), tmp_path / "out")
    assert "wan" in str(caught.value).split(": ")[0]  # the file is named first
    assert [path.name for path in tmp_path.iterdir()] == ["wan"]


@pytest.mark.parametrize(
    ("part", "change", "message"),
    [
        ("transformer", {"num_attention_heads": 4}, "field 'num_attention_heads' is 4"),
        ("transformer", {"patch_size": [2, 2, 2]}, r"field 'patch_size' is \[2, 2, 2\].* \[1, 2, 2\]"),
        ("vae", {"latents_std": [1.0] * 16}, r"field 'latents_std' is \[1\.0, "),
    ],
)
def test_what_shapes_cannot_tell_is_read_from_configurations(
    tmp_path: Path, part: str, change: dict[str, Any], message: str
) -> None:
    source = diffusers(tmp_path / "wan")
    path = source / part / "config.json"
    path.write_text(json.dumps(json.loads(path.read_text()) | change))
    with pytest.raises(ValueError, match=rf"{part}/config\.json: {message}"):
        convert(ConversionRequest(source=source, embedding="random"), tmp_path / "out")


@pytest.mark.slow
def test_the_command_reports_its_result_and_gives_short_errors(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    source, out = diffusers(tmp_path / "wan"), tmp_path / "out"
    assert main(["convert", str(source), "--out", str(out), "--dtype", "bfloat16", "--device", "cpu"]) == 0
    output = capsys.readouterr().out
    assert "transformer: diffusers " in output and "diffusion_pytorch_model.safetensors.index.json, " in output
    assert "patch embedding: R^2 0." in output and output.endswith(
        f"{out}  bfloat16, not trained for super-resolution\n"
    )

    def error_of(source: Path, out: Path, *arguments: Any) -> str:
        assert main(["convert", str(source), "--out", str(out), *map(str, arguments)]) == 2
        error = capsys.readouterr().err.splitlines()[-1]
        assert {path.name for path in tmp_path.iterdir()} <= {"wan", "out", "alone.safetensors"}
        return error

    new = tmp_path / "new"
    assert error_of(source, out).startswith(f"error: {out} already exists")
    assert "Wan encoder with official names:" in error_of(source, new, "--names", "official")
    save_file({"head.head.weight": torch.zeros(1)}, tmp_path / "alone.safetensors")
    assert "--vae" in error_of(tmp_path / "alone.safetensors", new)
    assert error_of(tmp_path / "none", new, "--vae", source).startswith(f"error: {tmp_path / 'none'}: no such")
    assert "--prompt needs --text-encoder" in error_of(source, new, "--prompt", "sharp")
    assert "--embedding random" in error_of(source, new, "--embedding", "random", "--videos", tmp_path)
    assert "--seed is -1" in error_of(source, new, "--seed", "-1")


def test_a_full_disk_leaves_nothing(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], file_size_limit: Callable[[int], AbstractContextManager[None]]
) -> None:
    source = official(tmp_path / "wan")
    with file_size_limit(20_000):
        status = main(["convert", str(source), "--out", str(tmp_path / "out"), "--embedding", "random"])
    assert status == 2
    assert capsys.readouterr().err == f"error: {tmp_path / 'out'}: {os.strerror(errno.EFBIG)}\n"
    assert [path.name for path in tmp_path.iterdir()] == ["wan"]
