"""The limit corrects what a low-resolution grid can hold, and nothing else."""

import re
import shutil
from dataclasses import replace
from pathlib import Path
from unittest.mock import Mock

import numpy as np
import pandas as pd
import pytest
import torch
from hypothesis import given
from hypothesis import strategies as st
from plain_psnr import psnr_y

from oasis.attention.patterns import GLOBAL
from oasis.core import files
from oasis.data import builtin
from oasis.data.clips import find_clips
from oasis.data.video.target import write_clip
from oasis.data.video.tensors import frames_to_tensor
from oasis.model.configs import SMALL_WAN, TINY
from oasis.model.loading import load_model
from oasis.routing import RoutingTable
from oasis.train import publish
from oasis.train.publish import correct_in_band_errors, gains, hours_of_stages, render_card


@pytest.fixture
def scores() -> pd.DataFrame:
    values = {"psnr_y": ((20.0, 21.0), (25.0, 26.5), (30.0, 32.0)), "gmsd": ((0.2, 0.1), (0.2, 0.2), (0.2, 0.3))}
    return pd.DataFrame(
        {"group": "real", "clip": f"film-{number}", "method": method, "measure": metric, "value": value}
        for metric, clips in values.items()
        for number, pair in enumerate(clips)
        for method, value in zip(("bicubic", "dense"), pair, strict=True)
    )


def test_a_routing_that_a_run_may_have_begun_with_stays(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    table = RoutingTable(model="m", weights_sha256="f" * 64, patterns={"G": GLOBAL}, layers=("GG",))
    (tmp_path / "heads.csv").write_text("heads")
    assert publish.reusable_routing(tmp_path, "f" * 64) is None
    for digest, is_reused in ((files.sha256(tmp_path / "heads.csv"), True), ("0" * 64, False)):
        decided = replace(table, probe={"heads_csv_sha256": digest}, made_with={"torch": "1.0"})
        decided.save(tmp_path / "routing.json")
        assert publish.reusable_routing(tmp_path, "f" * 64) == (decided if is_reused else None)
        assert publish.reusable_routing(tmp_path, "e" * 64) is None


def test_long_videos_are_read_a_segment_at_a_time(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    video_file = np.random.default_rng(0).integers(0, 256, (60, 18, 22, 3), dtype=np.uint8)
    write_clip(tmp_path / "film.mkv", frames_to_tensor(video_file), 25)
    monkeypatch.setattr(builtin, "builtin_clip_names", lambda split: ())
    monkeypatch.setattr("oasis.data.video.reading.read_clip", lambda path: pytest.fail("a film is larger than memory"))
    pairs = list(publish.held_out_pairs(find_clips(tmp_path)))
    assert [pair.name for pair in pairs] == ["film-0", "film-21", "film-43"]
    for pair, start in zip(pairs, (0, 21, 43), strict=True):
        assert np.array_equal(pair.hr.permute(0, 2, 3, 1).numpy(), video_file[start : start + 17, :16, :20])


def test_gain_is_positive_where_the_method_is_better(scores: pd.DataFrame) -> None:
    rows = gains(scores, "dense").set_index("measure")
    assert rows.loc["psnr_y", "gain"] == pytest.approx(1.5) and rows.loc["psnr_y", "won"] == 3
    assert rows.loc["psnr_y", "low"] < 1 and rows.loc["psnr_y", "high"] > 2
    assert rows.loc["gmsd", "gain"] == pytest.approx(0) and rows.loc["gmsd", "won"] == 1


@pytest.mark.parametrize(("trained_routed", "rule"), [(False, {"attention_flops_ratio": 0.75}), (True, {})])
def test_every_field_of_the_card_is_filled(scores, tmp_path: Path, trained_routed: bool, rule) -> None:
    log = tmp_path / "log.csv"
    log.write_text("stage,step,seconds\nlatent,0,1\nlatent,10,7200\npixel,0,1800\n")
    routed = scores[scores["method"] == "dense"].assign(method="routed")
    limit = scores[scores["method"] == "dense"].assign(method="in-band", value=lambda rows: rows["value"] + 1)
    table = RoutingTable(model="m", weights_sha256="f" * 64, patterns={"G": GLOBAL}, layers=("GG",), rule=rule)
    text = render_card(
        scores=pd.concat([scores, routed, limit]),
        share=0.25,
        table=table,
        hours=hours_of_stages(log),
        clips=["a.mp4"],
        settings={
            "stages": [
                {"name": name, "trains": "transformer", "losses": {"latent": 1.0}, "steps": 11, "learning_rate": 0.1}
                for name in ("latent", "pixel")
            ],
            "schedule": {"name": "progressive"},
            "crops": {"family": "moderate"},
            "start": "a" * 64 if trained_routed else None,
            "backbone": None,
            "vae": None,
        },
        config=TINY,
        profiled_crops=0,
        patterns=TINY.dit.local_patterns,
        trained_routed=trained_routed,
        notes="Paused once.",
    )
    for stated in (
        "| latent | transformer | latent 1 | 11 | 0.1 | 2.00 |",
        "schedule `progressive` of the family `moderate`",
        "were trained with" if trained_routed else "were not trained with",
        "2.5 hours",
        "Paused once.",
        "# oasis-tiny",
        "8 layers of 8",
        f"initialised from the weights `{'a' * 64}`" if trained_routed else "no pretrained weights",
        "from film.",
        "- a.mp4",
        "f" * 64,
    ):
        assert stated in " ".join(text.split())
    assert ("0.75 of the dense" in text) == bool(rule)
    assert "| in-band vs. bicubic | real | psnr_y | 25.0000 | 27.5000 | +2.5000 | +" in text
    assert re.search(r"\+1\.5000 \| [+-]\d\.\d{4} \.\. \+\d\.\d{4} \| 3 of 3", text) and "25 % of the heads" in text
    assert "{" not in text and "}" not in text


def cosine(rows: int, columns: int, y: int = 16, x: int = 24) -> torch.Tensor:
    """One frame with a single frequency of the DCT-II, of amplitude 40 around 100."""
    wave = [np.cos(np.pi * k * (2 * np.arange(n) + 1) / (2 * n)) for k, n in ((rows, y), (columns, x))]
    return torch.from_numpy(np.rint(100 + 40 * np.outer(*wave))).to(torch.uint8).expand(1, 3, y, x)


@given(rows=st.integers(0, 15), columns=st.integers(0, 23))
def test_frequencies_below_those_of_the_small_grid_are_corrected_and_no_others(rows: int, columns: int) -> None:
    flat, wave = torch.full((1, 3, 16, 24), 100, dtype=torch.uint8), cosine(rows, columns)
    recorded = rows < 16 // 4 and columns < 24 // 4
    corrected = correct_in_band_errors(flat, wave, scale=4).int()
    assert (corrected - (wave if recorded else flat).int()).abs().max() <= 1  # the wave was rounded


@given(st.integers(0, 2**32))
def test_an_upscaled_clip_gains_and_the_ground_truth_is_unchanged(seed: int) -> None:
    generator = torch.Generator().manual_seed(seed)
    have, want = (torch.randint(60, 196, (2, 3, 16, 16), dtype=torch.uint8, generator=generator) for _ in range(2))
    assert psnr_y(correct_in_band_errors(have, want, scale=4), want) > psnr_y(have, want)
    assert torch.equal(correct_in_band_errors(want, want, scale=4), want)


def test_frames_that_do_not_fit_are_refused() -> None:
    frames = torch.zeros(1, 3, 16, 18, dtype=torch.uint8)
    with pytest.raises(ValueError, match="multiples of 4"):
        correct_in_band_errors(frames, frames, scale=4)


def test_clips_too_small_for_ms_ssim_get_the_other_metrics() -> None:
    frames = torch.randint(0, 256, (1, 3, 164, 164), dtype=torch.uint8, generator=torch.Generator().manual_seed(0))
    pairs = [
        publish.HeldOutPair(group="real", name=str(side), lq=frames[..., : side // 4, :41], hr=frames[..., :side, :])
        for side in (160, 164)
    ]
    rows = publish.score_methods({"bicubic": publish.upscale_bicubically}, pairs)
    assert list(rows.loc[rows["measure"] == "ms_ssim", "clip"]) == ["164"]
    assert len(rows) == 5 and rows["value"].notna().all()


@pytest.mark.slow
def test_a_model_trained_with_a_routing_is_published_even_if_the_rule_cannot_be_met(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    assets = SMALL_WAN.with_name("tiny")
    (tmp_path / "log.csv").write_text("stage,step,seconds\nlatent,0,1\n")
    monkeypatch.setattr(publish, "_measure_heads", lambda folder, *_: shutil.copy(assets / "heads.csv", folder))
    monkeypatch.setattr(publish, "plot_loss", Mock())
    monkeypatch.setattr(publish, "score_methods", lambda *_: pd.DataFrame({"value": [1.0]}))
    monkeypatch.setattr(publish, "held_out_pairs", lambda check: ())
    monkeypatch.setattr(publish, "read_run_record", lambda run: {"settings": {"stages": [], "crops": {"videos": {}}}})
    monkeypatch.setattr(publish, "render_card", lambda **_: "")
    routing = assets / "routing.json"
    folder = publish.publish(load_model("tiny").model, tmp_path, None, rule="budget:ratio=0.001", routing=routing)
    assert RoutingTable.load(folder / "routing.json").layers == RoutingTable.load(routing).layers
