"""The conversion at full size, against what is published about the files of Wan2.1-T2V-1.3B. No tensor has values."""

import hashlib
import json
from dataclasses import replace
from pathlib import Path

import pytest
import torch
from torch import Tensor

from oasis.model.checkpoint import detect_naming, official_vae_name, translate_dit_name
from oasis.model.configs import WAN_1_3B
from oasis.model.dit import DiT
from oasis.model.wan_decoder import WanDecoder
from oasis.train import convert
from oasis.train.encoder import WanEncoder

pytestmark = pytest.mark.slow

COMMON = {"eps": 1e-6, "ffn_dim": 8960, "freq_dim": 256, "num_layers": 30}
OFFICIAL = COMMON | {
    "_class_name": "WanModel",
    "dim": 1536,
    "in_dim": 16,
    "model_type": "t2v",
    "num_heads": 12,
    "out_dim": 16,
    "text_len": 512,
}
DIFFUSERS = COMMON | {
    "_class_name": "WanTransformer3DModel",
    "added_kv_proj_dim": None,
    "attention_head_dim": 128,
    "cross_attn_norm": True,
    "image_dim": None,
    "in_channels": 16,
    "num_attention_heads": 12,
    "out_channels": 16,
    "patch_size": [1, 2, 2],
    "qk_norm": "rms_norm_across_heads",
    "rope_max_seq_len": 1024,
    "text_dim": 4096,
}


def shapes(state: dict[str, Tensor]) -> dict[str, torch.Size]:
    return {name: tensor.shape for name, tensor in state.items()}


def expected_transformer(naming: str) -> dict[str, torch.Size]:
    with torch.device("meta"):
        state = DiT(replace(WAN_1_3B.dit, in_channels=16)).state_dict()
    return {translate_dit_name(name, naming): shape for name, shape in shapes(state).items()}


def expected_vae() -> dict[str, torch.Size]:
    with torch.device("meta"):
        return shapes(WanEncoder(WAN_1_3B.vae).state_dict() | WanDecoder(WAN_1_3B.vae).state_dict())


def fingerprint(tensors: dict[str, torch.Size]) -> str:
    """Return the hash of names and shapes by which DiffSynth-Studio recognises a published file."""
    with_shapes = [f"{name}:{'_'.join(map(str, shape))}" for name, shape in tensors.items()]
    return hashlib.md5(",".join(sorted([*tensors, *with_shapes])).encode()).hexdigest()


def test_names_and_shapes_are_those_of_the_official_files() -> None:
    transformer = expected_transformer("official")
    vae = {official_vae_name(name, WAN_1_3B.vae.blocks): shape for name, shape in expected_vae().items()}
    assert fingerprint(transformer) == "9269f8db9040a9d860eaca435be61814"
    assert fingerprint(vae) == "ccc42284ea13e1ad04693284c7a09be6"
    assert detect_naming(transformer) == detect_naming(vae) == "official"


def test_names_and_shapes_are_those_of_diffusers_with_the_published_configuration(tmp_path: Path) -> None:
    from diffusers import AutoencoderKLWan, WanTransformer3DModel

    with torch.device("meta"):
        transformer, vae = WanTransformer3DModel.from_config(DIFFUSERS), AutoencoderKLWan()
    assert expected_transformer("diffusers") == shapes(transformer.state_dict())
    assert expected_vae() == shapes(vae.state_dict())
    vae.save_config(tmp_path)
    convert._check_config(tmp_path / "config.json", WAN_1_3B)


@pytest.mark.parametrize(("config", "heads"), [(OFFICIAL, "num_heads"), (DIFFUSERS, "num_attention_heads")])
def test_the_published_configuration_passes_but_not_that_of_14b(config: dict, heads: str, tmp_path: Path) -> None:
    path = tmp_path / "config.json"
    path.write_text(json.dumps(config))
    convert._check_config(path, WAN_1_3B)
    path.write_text(json.dumps(config | {heads: 40}))
    with pytest.raises(ValueError, match=heads):
        convert._check_config(path, WAN_1_3B)
