"""`heads.models.load` takes what the loader takes, and rejects the rest before any work."""

import json
from pathlib import Path

import pytest
import torch
from mini_models import moving

from oasis.errors import UserError
from oasis.heads.models import load
from oasis.networks.spec import ModelSpec

ARGUMENTS = {"embed_dim": 8, "depths": [2], "num_heads": [2], "window_size": 8, "upsampler": "pixelshuffledirect"}
SWINIR = f"spandrel.architectures.SwinIR:SwinIR(upscale=2, {', '.join(f'{k}={v!r}' for k, v in ARGUMENTS.items())})"


@pytest.mark.slow
def test_swinir_named_as_code_has_its_own_output_and_heads(tmp_path: Path) -> None:
    from spandrel.architectures.SwinIR import SwinIR

    network, frames = SwinIR(**ARGUMENTS, upscale=2).eval(), moving(2, 16, 24)
    torch.save({"params": network.state_dict()}, tmp_path / "net.pth")
    adapter = load(ModelSpec(SWINIR, str(tmp_path / "net.pth"), value_range="0..1").to_text())
    calls = []
    with torch.no_grad():
        torch.testing.assert_close(adapter.run(frames, calls.append), network(frames / 255))
    assert adapter.description.shape == (2, 2) and len(calls) == 2 and adapter.grid(frames).tokens == 64


def test_other_models_are_rejected_with_a_remedy(tmp_path: Path) -> None:
    (tmp_path / "config.json").write_text(json.dumps({"model_type": "vit"}))
    for model in (str(tmp_path), "bicubic", "oasis.networks.base:Bicubic"):
        with pytest.raises(UserError, match=r"heads\.watch"):
            load(model)
