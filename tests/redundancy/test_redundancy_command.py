"""`oasis redundancy` on a user's file and on published networks: files, resuming, and the reduced model's folder."""

import json
import shlex
import shutil
from pathlib import Path

import pandas as pd
import planted
import pytest
import torch
from mini_models import checkpoint

import oasis
from oasis.cli import main
from oasis.data.video.reading import read_clip
from oasis.data.video.target import write_clip
from oasis.errors import UserError
from oasis.networks import loader
from oasis.networks.inference import forward_clip, root_of
from oasis.networks.reduced.recipe import save_reduced
from oasis.networks.reduced.steps import Step, apply_stored_steps
from oasis.profiling.flops import count_flops
from oasis.redundancy import analysis

pytestmark = pytest.mark.usefixtures("clips_made_once", "counted_time")
COMMAND = shlex.split(
    "redundancy --model my_net.py:Net --weights net.pth --data lq --calibration clean --crop 16x16 --frames 2 "
    "--axes blocks,frames --seeds 1 --layout btchw --value-range 0..1 --stateless"
)
OUT = Path("runs/redundancy-Net")


@pytest.fixture(scope="module")
def finished(tmp_path_factory, favour_openvino):
    folder = tmp_path_factory.mktemp("user")
    shutil.copy(planted.__file__, folder / "my_net.py")
    torch.save({"params": planted.Net(dead_block=True).state_dict()}, folder / "net.pth")
    for name, clips in {"lq": planted.clips(2, side=16), "clean": planted.clips(2, side=48, seed=1)}.items():
        (folder / name).mkdir()
        for number, clip in enumerate(clips):
            write_clip(folder / name / f"{number}.mkv", (255 * clip).to(torch.uint8), 25)
    with pytest.MonkeyPatch.context() as patch:
        patch.chdir(folder)
        favour_openvino(patch)
        assert main([*COMMAND, "--workers", "1"]) == 0
    return folder


@pytest.mark.slow
def test_the_folder_has_tables_figures_and_a_reduced_model_without_pickles(finished):
    out = finished / OUT
    assert {"index.html", "redundancy.png", "redundancy.pdf"} <= {path.name for path in out.iterdir()}
    assert list(pd.read_csv(out / "importance.csv")["module"]) == ["body.0", "body.1", "body.2"]
    columns = "axis selection seed level flops_ratio time_ratio psnr_to_original psnr_change lpips_change"
    assert list(pd.read_csv(out / "redundancy.csv").columns[:9]) == columns.split()
    assert {path.suffix for path in (out / "reduced").rglob("*.*")} - {".py"} == {".json", ".safetensors", ".onnx"}
    assert set(pd.read_csv(out / "verification.csv")["group"]) == {"held-out", "smooth", "drawn"}


@pytest.mark.slow
@pytest.mark.exhaustive
def test_a_second_run_executes_nothing_and_gives_the_same_rows(finished, monkeypatch):
    monkeypatch.chdir(finished)
    before = (OUT / "redundancy.csv").read_bytes()
    for name in ("run_batch", "plan_axes"):
        monkeypatch.setattr(analysis, name, None)
    assert main(COMMAND) == 0
    assert (OUT / "redundancy.csv").read_bytes() == before and not list(OUT.glob("replaced-*"))


@pytest.mark.slow
def test_the_reduced_model_loads_without_the_checkpoint_and_names_its_source(finished, tmp_path, capsys):
    folder = shutil.copytree(finished / OUT / "reduced", tmp_path / "fast")
    fast, clip = loader.load(folder).model, planted.clips(1, side=20, seed=3)[0]
    assert str(folder / "code") in capsys.readouterr().err
    expected = planted.Net(dead_block=True)(clip[None])[0].transpose(0, 1)[None] * 2 - 1
    torch.testing.assert_close(fast(clip.transpose(0, 1)[None] * 2 - 1), expected, atol=1e-3, rtol=0)
    assert not list(fast.network.body[1].parameters())
    assert main(["flops", "--model", str(folder), "--size", "2x16x16"]) == 0
    assert main(["upscale", str(finished / "lq" / "0.mkv"), str(tmp_path / "up.mkv"), "--model", str(folder)]) == 0
    assert read_clip(tmp_path / "up.mkv").frames.shape == (3, 3, 32, 32)


@pytest.mark.slow
@pytest.mark.parametrize(
    "damage",
    [
        {"format": 99},
        {"key_frames": {"interval": 3}},
        {"key_frames": {"tolerance": -1}},
        {"runtime": {"mode": "tensorrt"}},
        {"steps": [{"axis": "regions"}]},
        {"steps": [{"axis": "blocks", "units": {"no": []}}]},
        {"steps": []},
    ],
)
def test_a_damaged_recipe_is_rejected(finished, tmp_path, damage):
    folder = shutil.copytree(finished / OUT / "reduced", tmp_path / "fast")
    recipe = json.loads((folder / "reduced.json").read_text())
    (folder / "reduced.json").write_text(json.dumps(recipe | damage))
    with pytest.raises(UserError, match="fast"):
        loader.load(folder)


@pytest.mark.slow
@pytest.mark.usefixtures("undrawn", "quick", "warm_processes")
@pytest.mark.parametrize("crop", ["16x16", "12x16"])
def test_oasis_models_keep_their_sections_even_on_clips_too_small_for_the_axes(crop, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    small = f"--data builtin-train --clips 2 --frames 5 --crop {crop} --seeds 1 --workers 1 --budget 1 --runtime torch"
    assert main(["redundancy", "--out", "out", "--model", str(checkpoint(tmp_path / "model")), *small.split()]) == 0
    assert Path("out/similarity/similarity.csv").is_file() and Path("out/layers/skips.csv").is_file()
    assert Path("out/redundancy.csv").is_file() == (crop == "16x16")
    if crop == "16x16":
        assert (
            'href="layers/index.html"' in Path("out/index.html").read_text() and Path("out/layers/index.html").exists()
        )
        modules = pd.read_csv("out/importance.csv").query("axis == 'blocks'")["module"]
        assert {name.partition(".")[0] for name in modules} == {"dit", "vae"}


BFLOAT16 = Step("precision", settings={"dtype": "bfloat16", "simulated": False})
REDUCTIONS = {
    "tiny": [
        Step("blocks", {"vae.trunk.1": [], "dit.blocks.7": []}),
        Step("heads", {"dit.blocks.0.self_attention": [1, 5]}, {"pattern": "window-2x2"}),
        Step("channels", {"dit.blocks.0.mlp.up:out": [0], "dit.blocks.0.mlp.down:in": [0]}),
    ],
    "animesr-v2": [Step("blocks", {"recurrent_cell.body_s1_first.1": []}), BFLOAT16],
    "realesr-animevideov3": [
        Step("channels", {"body.2:out": [0], "body.3:out": [0], "body.4:in": [0]}),
        Step("precision", {"body.2": [], "body.4": []}, {"dtype": "int8", "simulated": False, "contiguous": False}),
    ],
    "dat-light": [Step("blocks", {"layers.0.blocks.3": []})],
}


@pytest.mark.slow
@pytest.mark.sampled(2)
@pytest.mark.parametrize("name", REDUCTIONS)
def test_every_kind_of_reduced_model_survives_its_folder(name, published, tmp_path, monkeypatch):
    if name != "tiny":
        monkeypatch.setenv("OASIS_WEIGHTS", str(published(name)))
    original, lq = loader.load(name), torch.rand(1, 3, 2, 8, 8) * 2 - 1
    model = apply_stored_steps(loader.load(name).model, REDUCTIONS[name])
    save_reduced(tmp_path / "fast", original, model, REDUCTIONS[name])
    monkeypatch.setenv("OASIS_WEIGHTS", str(tmp_path / "none"))
    loaded = loader.load(tmp_path / "fast").model
    torch.testing.assert_close(forward_clip(loaded, lq), forward_clip(model, lq))
    assert count_flops(loaded, lq).total < count_flops(original.model, lq).total


@pytest.mark.slow
@pytest.mark.sampled(2)
@pytest.mark.parametrize("engine", ["local", "ray"])
def test_two_workers_give_the_same_quality(engine, finished, undrawn, monkeypatch, request):
    if engine == "ray":
        request.getfixturevalue("warm_ray_workers")
        request.getfixturevalue("no_reduction")  # the case with local workers also reduces the model
    else:
        request.getfixturevalue("warm_processes")
    monkeypatch.chdir(finished)
    monkeypatch.setenv("RAY_ADDRESS", "local")
    assert main([*COMMAND, "--workers", "2", "--engine", engine, "--out", engine + "-run"]) == 0
    one, two = (pd.read_csv(f"{out}/redundancy.csv").query("axis != 'combined'") for out in (OUT, engine + "-run"))
    assert list(two["psnr_to_original"]) == pytest.approx(list(one["psnr_to_original"]), abs=0.01)


@pytest.mark.slow
@pytest.mark.exhaustive  # CI runs a published network in int8 in test_reduction.py
def test_int8_runs_on_a_published_network(published, warm_processes, monkeypatch):
    monkeypatch.setenv("OASIS_WEIGHTS", str(published("basicvsr-reds4")))
    monkeypatch.setattr("oasis.redundancy.reducing.verification.FRAMES", 2)
    small = {"max_clips": 1, "frames": 2, "crop": (16, 16), "modules": "spynet.*.5,forward_trunk.main.2.[0-3],upconv*"}
    report = oasis.analyze("basicvsr-reds4", axes="precision", device="cpu", budget=1, size=(16, 16), **small)
    rows = report.variants.query("variant == 'int8' and selection == 'importance'")
    assert set(rows["execution"]) == {"real"} and rows["psnr_to_original"].between(38, 99).all()
    assert rows["psnr_to_original"].iloc[0] > rows["psnr_to_original"].iloc[-1]


@pytest.mark.slow
@pytest.mark.parametrize("name", ["basicvsr-reds4", "animesr-v2"])
def test_a_stored_recurrent_model_in_dynamic_int8_upscales_a_file(name, published, tmp_path, monkeypatch):
    monkeypatch.setenv("OASIS_WEIGHTS", str(published(name)))
    monkeypatch.chdir(tmp_path)
    original = loader.load(name)
    layers = {key: [] for key, layer in root_of(original.model).named_modules() if type(layer) is torch.nn.Conv2d}
    steps = [Step("precision", layers, {"dtype": "int8", "simulated": False, "contiguous": False})]
    save_reduced(Path("fast"), original, apply_stored_steps(loader.load(name).model, steps), steps)
    write_clip(Path("in.mkv"), (255 * planted.clips(1, side=16)[0]).to(torch.uint8), 25)
    for model in ("fast", name):
        assert main(["upscale", "in.mkv", f"{model}-out/", "--model", model]) == 0
    fast, exact = (read_clip(Path(f"{model}-out")).frames.float() for model in ("fast", name))
    assert 0 < (fast - exact).abs().mean() < 8


@pytest.mark.slow
def test_a_published_network_on_the_built_in_clips(published, undrawn, warm_processes, tmp_path, monkeypatch):
    monkeypatch.setenv("OASIS_WEIGHTS", str(published("animesr-v2")))
    monkeypatch.chdir(tmp_path)
    small = "--clips 2 --frames 2 --crop 16x16 --seeds 1 --workers 1 --budget 1 --axes channels,blocks,heads,frames"
    assert main(["redundancy", "--model", "animesr-v2", "--runtime", "torch", *small.split()]) == 0
    units = pd.read_csv("runs/redundancy-animesr-v2/importance.csv")
    assert (units["axis"] == "blocks").sum() == 10 and (units["axis"] == "channels").sum() > 640
    rows = pd.read_csv("runs/redundancy-animesr-v2/redundancy.csv").query("axis == 'channels'")
    quality = rows.groupby("selection").tail(2).groupby("selection")["psnr_to_original"].mean()
    assert quality["importance"] > quality["random"]
