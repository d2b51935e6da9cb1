"""The profile of the Wan decoder: candidates that decode the same, rows that come back, errors near seams."""

import dataclasses
from pathlib import Path
from typing import get_args

import diffusers
import profile_decoder as decoder
import pytest
import torch
from messages import raises_about
from profile_decoder import DecoderCandidate
from profiler import Profile
from safetensors.torch import save_file

from oasis.core.files import tables
from oasis.core.runs.timing.results import TimingSetting
from oasis.model.configs import VAEConfig
from oasis.model.wan_decoder import WAN_MEAN, WAN_STD, WanDecoder

STREAMED = DecoderCandidate(mode="streamed", width=2, tile=(3, 3), overlap=1, vae=None, setting=TimingSetting())


def test_every_mode_has_a_row_that_refers_to_the_first_and_comes_back(tmp_path: Path) -> None:
    candidates = [dataclasses.replace(STREAMED, mode=mode) for mode in get_args(decoder.Mode)[:4]]
    result = decoder.time_decoders(Profile(setting=TimingSetting(rounds=1)), candidates, [(2, 1, 2)])
    assert [row.subject for row in result.rows] == ["diffusers", "streamed", "whole", "tiles 3x3 sharing 1"]
    assert {(row.case, row.frames, row.what) for row in result.rows} == {("2x1x2", 5, "decoder")}
    assert {row.baseline for row in result.rows} == {"diffusers"} and result.rows[0].ratio == 1
    result.write(tmp_path / "rows.csv")
    assert tables.read_rows(tmp_path / "rows.csv", tables.Timing)[0] == result.rows


def test_graphs_are_refused_on_the_cpu() -> None:
    with raises_about("CUDA graph cpu"):
        decoder.decoding_call(dataclasses.replace(STREAMED, mode="graphed"), (2, 1, 2))


def test_diffusers_decodes_with_the_same_weights(monkeypatch: pytest.MonkeyPatch) -> None:
    clips: list[torch.Tensor] = []
    plain = diffusers.AutoencoderKLWan.decode
    monkeypatch.setattr(diffusers.AutoencoderKLWan, "decode", lambda *a, **k: clips.append(plain(*a, **k)[0]))
    candidate = dataclasses.replace(STREAMED, mode="diffusers")
    decoder.decoding_call(candidate, (2, 2, 2))()
    mean, std = (torch.tensor(values)[:, None, None, None] for values in (WAN_MEAN, WAN_STD))
    z = (decoder.random_latents(candidate, (2, 2, 2)) - mean) / std
    # Twice the bound of the decoder's own tests: latents are normalised and back in float32.
    assert (clips[0] - decoder.build_decoder(candidate).decode(z).clamp(-1, 1)).abs().max() < 2e-5


def test_errors_are_told_by_distance_from_the_seam() -> None:
    bands = decoder.seam_errors(STREAMED, (1, 3, 5))  # tiles at 0 and 2 share one column: a seam at 20 of 40 pixels
    assert [(band.start, band.stop) for band in bands] == [(0, 8), (8, 16), (16, 24)]
    assert all(0 < band.mean <= band.max for band in bands)
    assert decoder.seam_errors(STREAMED, (1, 3, 3)) == []


def test_weights_of_a_file_are_used(tmp_path: Path) -> None:
    other = WanDecoder(VAEConfig(kind="wan", channels=16, width=2, blocks=2)).requires_grad_(False)
    save_file(other.state_dict(), tmp_path / "vae.safetensors")
    result = decoder.build_decoder(dataclasses.replace(STREAMED, vae=tmp_path / "vae.safetensors"))
    assert all(torch.equal(tensor, other.state_dict()[name]) for name, tensor in result.state_dict().items())
