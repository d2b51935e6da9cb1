"""Our names against complete lists of the public Wan2.1 files, and of diffusers."""

import dataclasses
from collections.abc import Callable
from pathlib import Path

import pytest
import torch
from wan_golden import DIT_CASES, REAL_SIZE, dit_config, listed_shapes, read

from oasis.model.checkpoint import VAE_HALVES, detect_naming, official_vae_name, translate_dit_name
from oasis.model.configs import WAN_1_3B
from oasis.model.dit import DiT
from oasis.model.wan_decoder import WanDecoder

Shared = Callable[[str], Path]
NAMINGS = ("official", "diffusers")


@pytest.mark.parametrize("naming", NAMINGS)
def test_transformer_has_every_tensor_of_the_public_file(shared: Shared, naming: str) -> None:
    with torch.device("meta"):
        dit = DiT(dataclasses.replace(WAN_1_3B.dit, in_channels=16))
    result = {translate_dit_name(name, naming): tuple(tensor.shape) for name, tensor in dit.state_dict().items()}
    assert result == listed_shapes(shared("golden/wan_dit") / f"names_wan2.1_t2v_1.3B_{naming}.txt")
    assert len(result) == 825
    assert sum(p.numel() for p in dit.parameters()) == 1_418_996_800


@pytest.mark.parametrize("naming", NAMINGS)
def test_decoder_has_every_tensor_of_the_public_file_but_the_encoder(shared: Shared, naming: str) -> None:
    with torch.device("meta"):
        decoder = WanDecoder(WAN_1_3B.vae)
    listed = listed_shapes(shared("golden/wan_vae") / f"names_wan2.1_vae_{naming}.txt")
    expected = {name: shape for name, shape in listed.items() if not name.startswith(VAE_HALVES["encoder"][naming])}
    shapes = {name: tuple(tensor.shape) for name, tensor in decoder.state_dict().items()}
    assert {
        official_vae_name(name, 2) if naming == "official" else name: shape for name, shape in shapes.items()
    } == expected
    assert len(listed) == 194 and 0 < len(expected) < 194


def test_the_whole_file_of_the_vae_has_its_other_names(shared: Shared) -> None:
    folder = shared("golden/wan_vae")
    ours, reference = (listed_shapes(folder / f"names_wan2.1_vae_{naming}.txt") for naming in ("diffusers", "official"))
    assert {official_vae_name(name, 2): shape for name, shape in ours.items()} == reference


@pytest.mark.parametrize("lists", ["wan_dit/names_wan2.1_t2v_1.3B", "wan_vae/names_wan2.1_vae"])
@pytest.mark.parametrize("naming", NAMINGS)
def test_the_naming_scheme_is_detected(shared: Shared, lists: str, naming: str) -> None:
    stem = shared("golden") / lists
    assert detect_naming(listed_shapes(stem.with_name(f"{stem.name}_{naming}.txt"))) == naming
    with pytest.raises(ValueError, match=r"Wan2\.1 .* diffusers"):
        detect_naming(["blocks.0.ffn.0.weight", "encoder.conv_in.weight"])


@pytest.mark.parametrize("name", [*DIT_CASES, REAL_SIZE])
def test_transformer_names_of_both_kinds_agree(shared: Shared, name: str) -> None:
    case = read(shared(f"golden/wan_dit/{name}"), skip=("",))
    with torch.device("meta"):
        names = list(DiT(dit_config(case.config["model"])).state_dict())
    assert {
        translate_dit_name(name, "official"): translate_dit_name(name, "diffusers") for name in names
    } == case.to_diffusers
