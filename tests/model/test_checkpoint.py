"""Checkpoints come back as written, and misfits are refused by name; models by name or folder, and tables for them."""

import json
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
import torch
from safetensors.torch import load_file, save_file
from small_models import SMALL_VAE, WAN_VAE, randomised, small_oasis
from torch import Tensor

from oasis.attention.patterns import GLOBAL, window
from oasis.core import files
from oasis.model import loading
from oasis.model.checkpoint import load, save
from oasis.model.configs import MODELS, VAEConfig
from oasis.model.loading import build, load_model, route
from oasis.model.oasis import Oasis
from oasis.routing import FRAME, RoutingTable

TABLE = RoutingTable(
    model="small", weights_sha256="", patterns={"G": GLOBAL, "F": FRAME, "W": window(2, 2)}, layers=("WGFG", "FWGW")
)


@pytest.fixture
def model() -> Oasis:
    return randomised(Oasis(small_oasis()))


@pytest.fixture
def folder(model: Oasis, tmp_path: Path) -> Path:
    save(model, tmp_path / "model", trained=True)
    return tmp_path / "model"


def edit_config(folder: Path, change: Callable[[dict[str, Any]], Any]) -> None:
    data = json.loads((folder / "config.json").read_text())
    change(data)
    (folder / "config.json").write_text(json.dumps(data))


def edit_weights(folder: Path, change: Callable[[dict[str, Tensor]], Any]) -> None:
    """Change the tensors, and the hash with them."""
    state = load_file(folder / "model.safetensors")
    change(state)
    save_file(state, folder / "model.safetensors")
    edit_config(folder, lambda data: data.update(weights_sha256=files.sha256(folder / "model.safetensors")))


@pytest.mark.parametrize("vae", [SMALL_VAE, replace(WAN_VAE, kind="fast")], ids=["small", "fast"])
def test_a_saved_model_is_loaded_bit_identically(tmp_path: Path, vae: VAEConfig) -> None:
    model, folder = randomised(Oasis(small_oasis(vae=vae, skip=vae is SMALL_VAE))), tmp_path / "model"
    save(model, folder, trained=True)
    loaded = load(folder)
    assert loaded.model.config == model.config and loaded.trained
    assert loaded.weights_sha256 == files.sha256(folder / "model.safetensors")
    expected = model.state_dict()
    assert all(torch.equal(tensor, expected[name]) for name, tensor in loaded.model.state_dict().items())
    lq = torch.rand(1, 3, 5, 4, 4)
    # Kernels may add up in another order where tensors lie at other addresses, so outputs are equal but for rounding.
    torch.testing.assert_close(loaded.model(lq), model(lq), atol=1e-5, rtol=1e-5)
    assert all(parameter.requires_grad for parameter in loaded.model.parameters())


def test_the_hash_is_written_and_other_files_stay(model: Oasis, folder: Path) -> None:
    (folder / "heads.csv").write_text("rows")
    digest = save(model, folder, trained=False)
    assert (folder / "heads.csv").read_text() == "rows"
    assert load(folder).trained is False and load(folder).weights_sha256 == digest
    assert json.loads((folder / "config.json").read_text())["format"] == 1
    modes = {path.name: path.stat().st_mode for path in folder.iterdir()}
    assert modes["model.safetensors"] == modes["heads.csv"]  # readable for whom every other new file is


@pytest.mark.parametrize("dtype", [torch.float32, torch.bfloat16, torch.float64])
def test_half_precision_files_load_into_the_requested_dtype(model: Oasis, tmp_path: Path, dtype: torch.dtype) -> None:
    save(model, tmp_path / "half", trained=True, dtype=torch.float16)
    state = load(tmp_path / "half", dtype=dtype).model.state_dict()
    assert all(tensor.dtype == dtype for tensor in state.values())
    expected = {name: tensor.half().to(dtype) for name, tensor in model.state_dict().items()}
    assert all(torch.equal(tensor, expected[name]) for name, tensor in state.items())


def test_a_routed_model_is_saved_with_its_heads_in_checkpoint_order(model: Oasis, folder: Path, tmp_path: Path) -> None:
    model.dit.route(TABLE)
    routed = {name: tensor.clone() for name, tensor in model.state_dict().items()}
    assert save(model, tmp_path / "routed", trained=True) == files.sha256(folder / "model.safetensors")
    assert all(torch.equal(tensor, routed[name]) for name, tensor in model.state_dict().items())
    name = "dit.blocks.0.self_attention.query.weight"
    assert not torch.equal(routed[name], load(folder).model.state_dict()[name])


def test_weights_that_are_not_finite_are_neither_saved_nor_loaded(model: Oasis, folder: Path) -> None:
    before = (folder / "model.safetensors").read_bytes()
    model.dit.head.projection.bias.data[0] = 1e6
    with pytest.raises(ValueError, match=r"model\.safetensors: tensor 'dit\.head\.projection\.bias' .*NaN.* float16"):
        save(model, folder, trained=True, dtype=torch.float16)
    assert (folder / "model.safetensors").read_bytes() == before
    edit_weights(folder, lambda state: state["prompt"].fill_(torch.nan))
    with pytest.raises(ValueError, match=r"model\.safetensors: tensor 'prompt' .*NaN"):
        load(folder)


@pytest.mark.parametrize(
    ("change", "message"),
    [
        (lambda data: data.update(format=2), "field 'format' is 2"),
        (lambda data: data.update(speed=1), r"field 'speed' .* name, scale, dit"),
        (lambda data: data.pop("timestep"), "field 'timestep' is missing"),
        (lambda data: data.pop("trained"), "field 'trained' is missing"),
        (lambda data: data.update(trained=1), "field 'trained' is 1"),
        (lambda data: data.update(name=3), "field 'name' is 3"),
        (lambda data: data["dit"].update(width=3), r"field 'dit\.width' .* in_channels"),
        (lambda data: data["dit"].pop("eps"), "field 'dit.eps' is missing"),
        (
            lambda data: data["dit"].update(layers=True),
            "field 'dit.layers' is True",
        ),
        (lambda data: data["dit"].update(heads=0), "field 'dit.heads' is 0"),
        (lambda data: data["dit"].update(heads=5), r"dim=48 .* heads=5"),
        (lambda data: data["dit"].update(patch=[1, 2]), r"field 'dit\.patch' is \[1, 2\].* 3"),
        (
            lambda data: data["dit"].update(patch=[1, 2, 2.0]),
            r"field 'dit\.patch\[2\]' is 2\.0",
        ),
        (lambda data: data["vae"].update(kind="flux"), "field 'vae.kind' is 'flux'; allowed: wan, small, fast"),
        (lambda data: data.update(vae=None), "field 'vae' is None"),
        (lambda data: data.update(timestep=float("nan")), "field 'timestep' is nan"),
        (lambda data: data.update(scale=3), "scale is 3.* 1, 2, 4, 8"),
    ],
)
def test_a_configuration_is_read_strictly(folder: Path, change: Callable[[dict[str, Any]], Any], message: str) -> None:
    edit_config(folder, change)
    with pytest.raises(ValueError, match=f"config.json: {message}"):
        load(folder)


@pytest.mark.parametrize(("text", "message"), [("[1]", r"\[1\].* mapping"), ("{", "JSON"), ("\xff", "")])
def test_a_configuration_that_is_no_object_is_refused(folder: Path, text: str, message: str) -> None:
    (folder / "config.json").write_bytes(text.encode("latin-1"))
    with pytest.raises(ValueError, match=rf"config\.json.*{message}"):
        load(folder)


@pytest.mark.parametrize(
    ("change", "message"),
    [
        (lambda state: state.pop("prompt"), r"1 missing \(prompt\)$"),
        (lambda state: state.update(extra=torch.zeros(1)), r"1 unexpected \(extra\)$"),
        (
            lambda state: state.update(prompt=torch.zeros(1, 2, 10)),
            r"1 misshapen \(prompt .*\(1, 2, 10\).*\(1, 3, 10\)\)$",
        ),
        (lambda state: state.update(prompt=state["prompt"].char()), r"1 .* float .*\(prompt torch\.int8\)$"),
        (
            lambda state: [state.pop(name) for name in list(state) if name.startswith("dit.blocks.1.")],
            r"27 missing \(dit\.blocks\.1\.modulation, dit\.[a-z0-9._]+, dit\.[a-z0-9._]+, \.\.\.\)$",
        ),
    ],
)
def test_weights_are_read_strictly(folder: Path, change: Callable[[dict[str, Tensor]], Any], message: str) -> None:
    edit_weights(folder, change)
    with pytest.raises(ValueError, match=rf"model\.safetensors: .*: {message}"):
        load(folder)


def test_weights_of_another_hash_are_refused(folder: Path) -> None:
    state = load_file(folder / "model.safetensors")
    state["prompt"] = state["prompt"] + 1
    save_file(state, folder / "model.safetensors")
    with pytest.raises(ValueError, match=r"sha256 .*[0-9a-f]{64}.* config\.json .*[0-9a-f]{64}"):
        load(folder)


def test_files_that_are_not_safetensors_are_refused(folder: Path, tmp_path: Path) -> None:
    whole = (folder / "model.safetensors").read_bytes()
    for broken in (whole[:-9], whole[:4], b"", b"{}" * 100):
        (folder / "model.safetensors").write_bytes(broken)
        with pytest.raises(ValueError, match=r"model\.safetensors: .*truncated"):
            load(folder)
    (folder / "model.safetensors").unlink()
    with pytest.raises(FileNotFoundError, match=r"model\.safetensors: no such file"):
        load(folder)
    with pytest.raises(FileNotFoundError, match=r"config\.json: .* checkpoint"):
        load(tmp_path / "nothing")


KINDS = RoutingTable(
    model="small", weights_sha256="a" * 64, patterns={"F": FRAME, "G": GLOBAL}, layers=("GFGF", "FFGG")
)


def test_a_loaded_model_is_ready_for_inference(folder: Path) -> None:
    loaded = load_model(folder)
    assert not loaded.model.training
    assert not any(parameter.requires_grad for parameter in loaded.model.parameters())
    assert loaded.model._folded is not None
    lq = torch.rand(1, 3, 5, 4, 4)
    assert torch.equal(loaded.model(lq), load(folder).model(lq))


def test_a_folder_may_be_given_as_text_and_a_table_with_it(folder: Path) -> None:
    digest = load_model(str(folder)).weights_sha256
    loaded = load_model(str(folder), replace(KINDS, weights_sha256=digest))
    assert loaded.model.dit.patterns[0] == (FRAME, FRAME, GLOBAL, GLOBAL)
    assert files.sha256(folder / "model.safetensors") == digest  # heads move in memory, not in the mapped file
    with pytest.raises(ValueError, match="weights aaa"):
        load_model(folder, KINDS)


def test_the_routed_model_is_put_on_its_own_routing(folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(loading, "_ASSETS", folder.parent)
    renamed = folder.rename(folder.with_name("tiny-routed"))
    table = replace(KINDS, weights_sha256=files.sha256(renamed / "model.safetensors"))
    table.save(renamed / "routing.json")
    assert load_model("tiny-routed").model.dit.patterns[1] == (FRAME, FRAME, GLOBAL, GLOBAL)
    other = replace(table, layers=("GGGG", "GGGF"))
    assert load_model("tiny-routed", other).model.dit.patterns[1] == (FRAME, GLOBAL, GLOBAL, GLOBAL)


def test_random_weights_are_the_same_on_every_call_and_leave_the_generator_alone() -> None:
    state = torch.random.get_rng_state()
    first, second = load_model("random-tiny"), load_model("random-tiny")
    assert torch.equal(torch.random.get_rng_state(), state)
    assert first.weights_sha256 == second.weights_sha256 and len(first.weights_sha256) == 64
    assert not first.trained and first.model.config.name == "random-tiny"
    assert all(tensor.any() for tensor in first.model.state_dict().values())
    lq = torch.rand(1, 3, 5, 8, 8)
    assert torch.equal(first.model(lq), second.model(lq)) and first.model(lq).std() > 0.01


def test_unknown_names_list_the_known_ones(tmp_path: Path) -> None:
    assert {"tiny", "tiny-routed", "random-tiny", "random-wan-1.3b", "random-wan-1.3b-fast"} < set(MODELS)
    with pytest.raises(ValueError, match=rf"'huge'.* {', '.join(MODELS)}"):
        load_model("huge")
    with pytest.raises(ValueError, match=r"unknown model .* tiny"):
        load_model(tmp_path / "nothing")


def test_build_gives_random_weights_in_eval_mode_and_routes() -> None:
    assert build(small_oasis()).dit.patterns == ((GLOBAL,) * 4,) * 2
    model = build(small_oasis())
    route(model, KINDS, None)
    assert not model.training
    assert model.dit.patterns[1] == (FRAME, FRAME, GLOBAL, GLOBAL)
    with pytest.raises(ValueError, match=rf"weights {'a' * 64}.* {'b' * 64}"):
        route(build(small_oasis()), KINDS, "b" * 64)


@pytest.mark.parametrize(
    ("change", "message"),
    [
        ({"model": "other"}, r"model 'other'.* 'small'"),
        ({"weights_sha256": "b" * 64}, rf"weights {'b' * 64}.* {'a' * 64}"),
        ({"layers": ("GFGF",)}, "1 layers of 4 .* 2 layers of 4"),
        ({"layers": ("GFG", "FFG")}, "2 layers of 3 .* 2 layers of 4"),
    ],
)
def test_a_table_that_does_not_fit_is_refused_and_nothing_moves(change: dict[str, object], message: str) -> None:
    model = build(small_oasis())
    before = {name: tensor.clone() for name, tensor in model.state_dict().items()}
    with pytest.raises(ValueError, match=message):
        route(model, replace(KINDS, **change), "a" * 64)
    assert model.dit.patterns == ((GLOBAL,) * 4,) * 2
    assert all(torch.equal(tensor, before[name]) for name, tensor in model.state_dict().items())
