"""The fixed prompt: what transformers' UMT5 says of it, padded and masked as Wan2.1 does, is what the network reads."""

import functools
import json
import os
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
import torch
from mini_umt5 import write_text_encoder
from safetensors.torch import load_file, save_file
from transformers import PreTrainedTokenizerFast, UMT5EncoderModel
from wan_sources import SMALL, official, preset

from oasis.model.loading import load_model
from oasis.train.convert import ConversionRequest, Prompt, convert, embed_prompt
from oasis.train.stages import PRESETS

CONFIG = SMALL.dit
text_encoder = functools.partial(write_text_encoder, width=CONFIG.text_dim)


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    return text_encoder(tmp_path / "umt5")


@pytest.mark.parametrize(("text", "tokens"), [("sharp video", 3), ("", 1), ("  high\n quality sharp\tvideo", 5)])
def test_the_embedding_is_that_of_a_padded_and_masked_prompt(folder: Path, text: str, tokens: int) -> None:
    encoder = UMT5EncoderModel.from_pretrained(folder / "text_encoder")
    tokenizer = PreTrainedTokenizerFast.from_pretrained(folder / "tokenizer")
    padded = tokenizer(text, padding="max_length", max_length=CONFIG.text_len, return_tensors="pt")
    with torch.no_grad():
        states = encoder(input_ids=padded.input_ids, attention_mask=padded.attention_mask).last_hidden_state
    result = embed_prompt(folder, text, CONFIG)
    assert result.embedding.shape == (1, tokens, CONFIG.text_dim) and int(padded.attention_mask.sum()) == tokens
    torch.testing.assert_close(result.embedding, states[:, :tokens], atol=1e-6, rtol=1e-5)
    assert result.text == " ".join(text.split())
    assert set(result.files) == {"model.safetensors", "tokenizer.json", "tokenizer_config.json"}


def test_the_model_reads_the_prompt_and_the_zeros_after_it(
    folder: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setitem(PRESETS, "wan-1.3b", preset())
    request = ConversionRequest(
        source=official(tmp_path / "wan"),
        embedding="random",
        text_encoder=folder,
        prompt="sharp video",
        dtype=torch.float32,
    )
    record = convert(request, tmp_path / "out")
    model = load_model(tmp_path / "out").model
    expected = embed_prompt(folder, "sharp video", CONFIG).embedding
    assert model.config.prompt_tokens == 3 and torch.equal(model.prompt, expected)
    assert record["prompt"]["text"] == "sharp video" and record["prompt"]["tokens"] == 3
    assert "“sharp video”, 3 tokens embedded by UMT5" in (tmp_path / "out" / "README.md").read_text()
    # Wan2.1 hands all `text_len` rows over, zeros included: the same output as with the prompt alone.
    whole = torch.cat([expected, torch.zeros(1, CONFIG.text_len - 3, CONFIG.text_dim)], dim=1)
    timestep = torch.full((1,), model.config.timestep, dtype=torch.float64)
    x = torch.randn(1, CONFIG.in_channels, 1, 4, 4, generator=torch.Generator().manual_seed(0))
    result, reference = model.dit(x, model.condition()), model.dit(x, model.dit.condition(timestep, whole))
    torch.testing.assert_close(result, reference, atol=1e-5, rtol=1e-5)
    without = model.dit(x, model.dit.condition(timestep, torch.zeros_like(whole)))
    assert (result - without).abs().max() > 1e-3


def test_an_encoder_may_be_stored_in_half_and_lie_beside_its_tokenizer(tmp_path: Path) -> None:
    folder = text_encoder(tmp_path / "half", dtype=torch.bfloat16)
    expected = embed_prompt(folder, "sharp", CONFIG)
    assert expected.embedding.dtype == torch.float32 and expected.embedding.std() > 0.1
    together = tmp_path / "together"
    together.mkdir()
    for path in [*(folder / "text_encoder").iterdir(), *(folder / "tokenizer").iterdir()]:
        path.rename(together / path.name)
    assert torch.equal(embed_prompt(together, "sharp", CONFIG).embedding, expected.embedding)


def edit(folder: Path, change: Callable[[dict[str, Any]], Any]) -> None:
    path = folder / "text_encoder" / "model.safetensors"
    state = {name: tensor.clone() for name, tensor in load_file(path).items()}
    change(state)
    save_file(state, path, metadata={"format": "pt"})


def reconfigure(folder: Path, **changes: Any) -> None:
    path = folder / "text_encoder" / "config.json"
    path.write_text(json.dumps(json.loads(path.read_text()) | changes))


NORM = "encoder.final_layer_norm.weight"


@pytest.mark.parametrize(
    ("damage", "message"),
    [
        (lambda f: edit(f, lambda s: s.pop(NORM)), rf"text_encoder: .*missing tensor '{NORM}'"),
        (
            lambda f: edit(f, lambda s: s.update(x=torch.zeros(1))),
            r"text_encoder: .*unexpected tensor 'x'",
        ),
        (lambda f: edit(f, lambda s: s.update({NORM: torch.zeros(2)})), "cannot load the UMT5"),
        (lambda f: edit(f, lambda s: s[NORM].fill_(torch.nan)), r"embedding .*NaN"),
        (lambda f: (f / "text_encoder" / "model.safetensors").unlink(), "cannot load the UMT5"),
        (lambda f: (f / "text_encoder" / "model.safetensors").write_bytes(b"x"), "cannot load the UMT5"),
        (lambda f: (f / "tokenizer" / "tokenizer.json").unlink(), "cannot load the UMT5"),
        (lambda f: reconfigure(f, model_type="t5"), "field 'model_type' is 't5'; allowed: umt5"),
        (lambda f: (f / "text_encoder" / "config.json").write_text("{"), r"config\.json.* JSON"),
        (
            lambda f: (f / "text_encoder" / "config.json").unlink(),
            r"config\.json: .* --text-encoder",
        ),
    ],
)
def test_an_encoder_that_is_not_whole_is_refused(folder: Path, damage: Callable[[Path], Any], message: str) -> None:
    damage(folder)
    with pytest.raises((ValueError, FileNotFoundError), match=message) as caught:
        embed_prompt(folder, "sharp", CONFIG)
    assert "\n" not in str(caught.value) and str(caught.value).startswith(str(folder))


def test_what_does_not_fit_the_network_is_refused(folder: Path, tmp_path: Path) -> None:
    with pytest.raises(ValueError, match=r"--prompt has 11 .* 10"):
        embed_prompt(folder, "sharp " * 10, CONFIG)
    with pytest.raises(ValueError, match=r"16 tokens of width 15.* width 12"):
        embed_prompt(text_encoder(tmp_path / "wide", width=15), "sharp", CONFIG)
    with pytest.raises(ValueError, match=r"4 tokens of width 12.* token 6"):
        embed_prompt(text_encoder(tmp_path / "few", vocabulary=4), "quality", CONFIG)


def test_a_missing_transformers_package_is_reported(folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "transformers", None)
    with pytest.raises(ValueError, match=r"--text-encoder .*pip install transformers"):
        embed_prompt(folder, "sharp", CONFIG)


def test_no_network_connection_is_opened(folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def connect(*_: Any) -> Any:
        raise AssertionError("a connection was asked for")

    monkeypatch.setattr("socket.socket.connect", connect)
    assert isinstance(embed_prompt(folder, "sharp", CONFIG), Prompt)
    assert os.environ.get("HF_HUB_OFFLINE") is None  # it is not this that keeps it from asking
