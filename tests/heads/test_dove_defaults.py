"""A DOVE folder is profiled as DOVE runs, unless the user says otherwise."""

import json
import shutil
from dataclasses import replace
from pathlib import Path
from unittest import mock

import pytest
import torch
from mini_pipelines import TEXT, frames
from safetensors.torch import save_file

from oasis.cli import main
from oasis.data.clips import ClipSelection, crop_centre
from oasis.data.video.target import write_clip
from oasis.data.video.tensors import to_network
from oasis.heads.models import load
from oasis.heads.profile.comparison import find_sample
from oasis.heads.profile.plan import ProfileRequest, make_plan
from oasis.heads.studies.stability import conditions
from oasis.networks.pipelines.loading import DiffusersOptions
from oasis.networks.published import dove
from oasis.routing.heads import read_heads

pytestmark = pytest.mark.slow
PROMPT = torch.randn(1, TEXT, 6, generator=torch.Generator().manual_seed(0))


@pytest.fixture
def folder(folder_of, tmp_path: Path) -> Path:
    (tmp_path / dove.PROMPT).parent.mkdir()
    save_file({"prompt_embedding": PROMPT}, tmp_path / dove.PROMPT)
    return shutil.copytree(folder_of("cogvideox-1.5"), tmp_path / "DOVE")


def test_the_transformer_reads_clean_latents_at_399_with_the_prompt_file(folder: Path) -> None:
    adapter, clip = load(f"diffusers:{folder}"), frames(5, 32, 48)
    arguments = adapter.arguments(clip)
    clean = load(f"diffusers:{folder}", options=DiffusersOptions(clean=True)).arguments(clip)
    assert arguments["timestep"].tolist() == [399]
    assert torch.equal(arguments["encoder_hidden_states"], PROMPT)
    assert torch.equal(arguments["hidden_states"], clean["hidden_states"])


@pytest.mark.parametrize("crop", [(32, 48), (28, 64), (64, 128), (192, 320)])
def test_profiled_and_held_out_frames_are_what_dove_encodes_when_it_upscales(folder, tmp_path, crop) -> None:
    lq = frames(9, 16, 32)
    network = dove.load(folder, "float32")
    with mock.patch.object(network.vae, "encode", wraps=network.vae.encode) as encode:
        network(to_network(lq).transpose(0, 1)[None])
    encoded = (encode.call_args.args[0][0].transpose(0, 1) + 1) * 127.5
    expected = crop_centre(encoded, ClipSelection(crop=(crop[0] // 4, crop[1] // 4)), 4)

    write_clip(tmp_path / "lq.mkv", lq, 24)
    request = ProfileRequest(
        model=f"diffusers:{folder}", data=str(tmp_path / "lq.mkv"), frames=5, crop=crop, patterns=("window-1x1",)
    )
    plan = make_plan(request, None)
    held_out = find_sample(request.data, request.cut, plan.explored, clean=False, enlarge=True)
    measured = torch.cat([plan.clips[0][1], held_out.frames])
    torch.testing.assert_close(measured.float(), expected, rtol=0, atol=0.501)


@pytest.mark.parametrize(
    ("name", "beside_prompt", "is_dove"),
    [("mine", True, True), ("CogVideoX1.5-5B", True, False), ("DOVE-Stage1", False, True), ("mine", False, False)],
)
def test_dove_is_told_from_its_base_model(folder: Path, name: str, beside_prompt: bool, is_dove: bool) -> None:
    if not beside_prompt:
        (folder.parent / dove.PROMPT).unlink()
    assert (dove.published_options(folder.rename(folder.with_name(name))) is not None) == is_dove


@pytest.mark.usefixtures("no_page")
@pytest.mark.parametrize(
    ("options", "timestep", "latents", "size"),
    [("--dtype float32", 399, "clean", [48, 64]), ("--noised --timestep 0 --enlarge no", 0, "noised", [32, 48])],
)
def test_options_override_one_setting_each(folder, clips, tmp_path, capsys, options, timestep, latents, size) -> None:
    paths = [f"--model=diffusers:{folder}", f"--data={clips / 'a.mkv'}", f"--out={tmp_path / 'run'}"]
    small = "--patterns frame,window-2x2 --frames 9 --crop 48x64 --rounds 0 --explorer-detail 0"
    assert main(["profile", *paths, *small.split(), *options.split()]) == 0
    record = json.loads((tmp_path / "run/run.json").read_text())
    assert (record["timestep"], record["latents"].split()[0]) == (timestep, latents)
    assert record["clips"]["a"][2:] == size
    assert record["prompt"].startswith(str(tmp_path / dove.PROMPT))
    assert capsys.readouterr().err.count(f"{latents} latents, timestep {timestep}") == 1


@pytest.mark.usefixtures("undrawn")
def test_each_of_the_steps_of_a_pipeline_gets_its_own_rows(folder, clips, tmp_path) -> None:
    paths = [f"--model=diffusers:{folder}", f"--data={clips / 'a.mkv'}", f"--out={tmp_path / 'run'}"]
    small = "--patterns frame --frames 9 --crop 48x64 --rounds 0 --explorer-detail 0 --steps 900,399"
    assert main(["profile", *paths, *small.split()]) == 0
    by_step = read_heads(tmp_path / "run/heads.csv").groupby("timestep")["kl_mean"].apply(list)
    assert list(by_step.index) == [399, 900]
    assert len(by_step[399]) == len(by_step[900]) and by_step[399] != by_step[900]


def test_a_study_of_enlarged_clips_does_not_resume_with_other_clips(folder: Path, tmp_path: Path) -> None:
    options = dove.published_options(folder)
    small = replace(conditions.CONDITIONS[0], frames=5, crop=(8, 12), clips=("astronaut-over-china",))
    arguments = f"diffusers:{folder}", tmp_path / "work", [small]
    (table,) = conditions.probe_conditions(*arguments, options=options).values()
    assert read_heads(table)[["H", "W"]].drop_duplicates().values.tolist() == [[2, 3]]
    with pytest.raises(ValueError, match="asked"):
        conditions.probe_conditions(*arguments, options=replace(options, enlarge=False))
