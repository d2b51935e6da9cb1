"""Which weights of a pipeline's folder are measured: of two transformers, and of several variants."""

import json
from collections.abc import Callable
from pathlib import Path
from shutil import copytree

import pytest
import torch
from diffusers import WanTransformer3DModel
from safetensors.torch import load_file, save_file
from test_pipeline_inputs import load

from oasis import adapters
from oasis.attention.patterns import parse_pattern
from oasis.core import files
from oasis.routing import RoutingTable

Folder = Callable[[str], Path]
WEIGHTS = "diffusion_pytorch_model.safetensors"


@pytest.fixture
def wan(folder_of: Folder, tmp_path: Path) -> Path:
    return copytree(folder_of("wan"), tmp_path / "wan")


def write_other(weights: Path, to: Path) -> str:
    save_file({name: 1.5 * tensor for name, tensor in load_file(weights).items()}, to, metadata={"format": "pt"})
    return files.sha256(to)


def test_of_two_transformers_the_one_that_runs_at_the_timestep_is_measured(wan: Path) -> None:
    first = files.sha256(wan / "transformer" / WEIGHTS)
    copytree(wan / "transformer", wan / "transformer_2")
    second = write_other(wan / "transformer" / WEIGHTS, wan / "transformer_2" / WEIGHTS)
    (wan / "model_index.json").write_text(json.dumps({"_class_name": "WanPipeline", "boundary_ratio": 0.875}))
    result = {timestep: load(wan, timestep=timestep).weights_sha256 for timestep in (874.0, 875.0)}
    assert result == {874.0: second, 875.0: first}
    model = load(wan)
    assert model.description.record["of the transformers"] == "transformer_2"
    with model.at_timestep(200.0) as same, model.at_timestep(900.0) as other:
        assert same.transformer is model.transformer and other.weights_sha256 == first


def test_the_other_transformer_is_loaded_onto_the_same_gpu(wan: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    model = load(wan)
    (wan / "model_index.json").write_text(json.dumps({"_class_name": "WanPipeline", "boundary_ratio": 0.875}))
    monkeypatch.setattr(WanTransformer3DModel, "device", torch.device("cuda:1"))
    monkeypatch.setattr("oasis.heads.models.pipelines.load", lambda folder, options, device: device)
    with model.at_timestep(200.0) as device:
        assert device == "cuda:1"


def test_each_of_two_transformers_takes_the_table_of_its_own_weights(wan: Path) -> None:
    copytree(wan / "transformer", wan / "transformer_2")
    write_other(wan / "transformer" / WEIGHTS, wan / "transformer_2" / WEIGHTS)
    names = ("transformer", "transformer_2")
    models = [WanTransformer3DModel.from_pretrained(wan, subfolder=name) for name in names]
    for model, other, name in zip(models, models[::-1], names, strict=True):
        digest = files.sha256(wan / name / WEIGHTS)
        table = RoutingTable(
            model="wan", weights_sha256=digest, patterns={"F": parse_pattern("frame")}, layers=("FFF",) * 3
        )
        adapters.route(model, table)
        with pytest.raises(ValueError, match=rf"{digest}.* check_weights=False"):
            adapters.route(other, table)
        adapters.unroute(model)


def test_a_variant_is_read_where_it_is_alone_or_asked_for(wan: Path) -> None:
    plain = wan / "transformer" / WEIGHTS
    half = plain.with_suffix(".fp16.safetensors")
    other = write_other(plain, half)
    assert load(wan).weights_sha256 == files.sha256(plain)
    chosen = load(wan, variant="fp16")
    assert chosen.weights_sha256 == other
    assert (chosen.transformer.patch_embedding.weight == 1.5 * load(wan).transformer.patch_embedding.weight).all()
    with pytest.raises(ValueError, match=r"--variant 'bf16'.* diffusion_pytorch_model\.safetensors"):
        load(wan, variant="bf16")
    plain.unlink()
    assert load(wan).weights_sha256 == other


def test_a_variant_may_lie_in_shards(wan: Path) -> None:
    whole = load(wan)
    (wan / "transformer" / WEIGHTS).unlink()
    whole.transformer.save_pretrained(wan / "transformer", variant="fp16", max_shard_size="10KB")
    assert len(list((wan / "transformer").glob("*.safetensors"))) > 1
    result = load(wan)
    assert result.weights_sha256 != whole.weights_sha256
    assert (result.transformer.patch_embedding.weight == whole.transformer.patch_embedding.weight).all()
