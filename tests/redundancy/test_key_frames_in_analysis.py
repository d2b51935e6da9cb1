"""Key frames are variants with controls, a step of the reduced folder, and verified from it."""

import json

import pandas as pd
import pytest
import torch
import torch.nn.functional as F
from bench_methods import use_cost_size

import oasis
from oasis.cli import main
from oasis.data import builtin
from oasis.data.video.reading import read_clip
from oasis.data.video.target import write_clip
from oasis.data.video.tensors import frames_to_tensor, from_network, to_network
from oasis.networks.inference import forward_clip
from oasis.networks.key_frames import key_frames_of
from oasis.networks.stack.build import upscale_frames
from oasis.redundancy import quality
from oasis.redundancy.options import Tolerance
from oasis.redundancy.reducing import verification

pytestmark = [
    pytest.mark.usefixtures("clips_made_once", "undrawn"),
    pytest.mark.filterwarnings("ignore::DeprecationWarning"),
]
SOURCE = """
import torch
from torch import nn


class Net(nn.Module):
    def __init__(self):
        super().__init__()
        torch.manual_seed(0)
        self.body = nn.Sequential(nn.Conv2d(3, 96, 3, padding=1), nn.ReLU(), nn.Conv2d(96, 3, 3, padding=1))

    def forward(self, image):
        return nn.functional.interpolate(image + 1e-3 * self.body(image), scale_factor=4, mode="bicubic")


class Clips(Net):
    def forward(self, clip):
        return super().forward(clip[0])[None]
"""
SMALL = {"axes": "frames", "crop": (16, 16), "max_clips": 2, "value_range": "0..1", "device": "cpu"}


@pytest.fixture(scope="module")
def workspace(counted_time, warm_module, tmp_path_factory):
    """A network as code and as an ONNX file, and slow pans; verification takes nine frames."""
    folder = tmp_path_factory.mktemp("key-frames")
    (folder / "net.py").write_text(SOURCE)
    (folder / "gt").mkdir()
    for name in ("chelsea-zoom", "flower-turn"):
        scene = frames_to_tensor(builtin.render_clip(name, frames=1, height=256, width=256, degraded=False).hr)[0]
        write_clip(
            folder / "gt" / f"{name}.mkv", torch.stack([scene[:, 60:188, 40 + t : 200 + t] for t in range(9)]), 25
        )
    network = oasis.load_model(f"{folder}/net.py:Net", layout="bchw", value_range="0..1").model.network
    options = {"dynamo": False, "input_names": ["input"], "dynamic_axes": {"input": {2: "h", 3: "w"}}}
    torch.onnx.export(network, (torch.rand(1, 3, 20, 24),), folder / "net.onnx", **options)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(verification, "FRAMES", 9)
        yield folder


@pytest.mark.slow
@pytest.mark.parametrize("model", ["net.onnx", "net.py:Net"])
@pytest.mark.sampled(2)
def test_the_folder_uses_key_frames_wherever_it_is_a_model(model, workspace, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    report = oasis.analyze(f"{workspace}/{model}", gt=workspace / "gt", out="out", max_drop=0.5, budget=1e12, **SMALL)
    rows = report.variants.query("variant == 'key frames'").set_index("selection")
    assert rows.loc["importance", "psnr_change"] > rows.loc["repeat", "psnr_change"] + 1 and "bicubic" in rows.index
    reduced = json.loads((tmp_path / "out/reduced/reduced.json").read_text())
    assert reduced["format"] == 7 and reduced["key_frames"]["backs_off"]
    assert 0 < reduced["key_frames"]["overhead"] < 0.5
    share, (ratio, _, _) = reduced["measured"]["key_frames"].values()
    assert share == pytest.approx(report.loss_by_frame.query("group == 'held-out'")["computed"].mean())
    assert share <= ratio < 0.7 and report.variants.iloc[-1]["within_tolerance"]
    assert f"{100 * share:.0f} %" in report.summary["Speed"] and "out/reduced" in report.summary["Use"]
    if model == "net.py:Net":
        assert float(report.summary["Use"].rpartition("(")[2][:-2]) == pytest.approx(
            ratio / reduced["measured"]["time_ratio"], abs=0.1
        )
    assert (tmp_path / "out/index.html").read_text().count("data:image/png") == 3 + 3 * 3

    gt = read_clip(workspace / "gt/chelsea-zoom.mkv").frames
    lq = F.interpolate(gt.float(), scale_factor=0.25, mode="bicubic", antialias=True).round().clamp(0, 255).byte()
    loaded = oasis.load_model("out/reduced")
    expected = from_network(forward_clip(loaded.model, to_network(lq).transpose(0, 1)[None])[0].transpose(0, 1))
    assert sum(output.computed for output in upscale_frames(loaded.model, lq)) < 6
    write_clip(tmp_path / "in.mkv", lq, 25)
    for flags, is_equal in (([], True), (["--no-key-frames"], False)):
        assert main(["upscale", "in.mkv", f"{is_equal}.mkv", "--model", "out/reduced", *flags]) == 0
        assert ((read_clip(f"{is_equal}.mkv").frames.int() - expected).abs().max() <= 1) == is_equal
    if model == "net.py:Net":
        assert key_frames_of(oasis.load_model("out/reduced/model.onnx").model) is None
        use_cost_size(monkeypatch, "18x48x32")
        for out, method in {"bench": "--method fast=out/reduced", "listed": "--methods out/reduced"}.items():
            assert main(f"bench --data {workspace}/gt {method} --metrics psnr --out {out}".split()) == 0
            assert all(
                "key frames" in (tmp_path / out / page).read_text() for page in ("table.md", "leaderboard-notes.md")
            )
        output = read_clip(next((tmp_path / "bench").rglob("*fast*/**/chelsea-zoom.mkv"))).frames
        assert quality.psnr_between(output / 255, expected / 255) > 52


@pytest.mark.slow
@pytest.mark.exhaustive
def test_the_verified_scores_of_a_published_network_are_those_of_the_written_frames(
    workspace, published, tmp_path, monkeypatch
):
    monkeypatch.setenv("OASIS_WEIGHTS", str(published("rlfn")))
    monkeypatch.setattr(verification, "FRAMES", 40)  # more than one chunk
    monkeypatch.chdir(tmp_path)
    for name in ("chelsea-zoom", "flower-turn"):
        scene = frames_to_tensor(builtin.render_clip(name, frames=1, height=256, width=256, degraded=False).hr)[0]
        gt = torch.stack([scene[:, 60:156, 40 + t : 168 + t] for t in range(40)])
        lq = F.interpolate(gt.float(), scale_factor=0.25, mode="bicubic", antialias=True).round().clamp(0, 255).byte()
        for folder, frames in (("gt", gt), ("lq", lq)):
            (tmp_path / folder).mkdir(exist_ok=True)
            write_clip(tmp_path / folder / f"{name}.mkv", frames, 25)
    options = {key: value for key, value in SMALL.items() if key != "value_range"}
    report = oasis.analyze(
        "rlfn", clips="lq", gt="gt", out="out", max_drop=1.0, budget=1e12, runtime="torch", **options
    )
    verified = report.loss_by_frame.query("group == 'held-out'")
    assert key_frames_of(oasis.load_model("out/reduced").model) and verified["computed"].mean() < 0.6

    for name, rows in verified.groupby("clip"):
        gt, scores = read_clip(f"gt/{name}.mkv").frames, {}
        for model in ("rlfn", "out/reduced"):
            assert main(["upscale", f"lq/{name}.mkv", f"{name}.mkv", "--model", model, "--device", "cpu"]) == 0
            scores[model] = quality.scores(read_clip(f"{name}.mkv").frames / 255, gt, None)["psnr_by_frame"]
        changes = [after - before for before, after in zip(*scores.values(), strict=True)]
        assert len(rows) == 40 and rows["psnr_change"].tolist() == pytest.approx(changes, abs=1e-3)
        record = json.loads((tmp_path / f"{name}.mkv.json").read_text())
        assert record["computed"] == pytest.approx(rows["computed"].mean(), abs=1e-3)


@pytest.mark.slow
@pytest.mark.parametrize("has_gt", [True, False])
@pytest.mark.exhaustive
def test_a_network_of_whole_clips_gets_the_row_and_no_ground_truth_gets_advice(has_gt, workspace):
    clips = {"gt" if has_gt else "clips": workspace / "gt"}
    model = f"{workspace}/net.py:Clips"
    clips |= {"layout": "btchw", "stateful": False}
    report = oasis.analyze(model, max_drop=0.5, frames=3, runtime="torch", budget=1e12, **clips, **SMALL)
    row = report.variants.query("variant == 'key frames' and selection == 'importance'").iloc[0]
    assert row["flops_ratio"] < 0.7 and pd.notna(row["time_ratio"]) and ("--gt" in report.findings["frames"]) != has_gt
    assert report.findings["reduced"].startswith("none")


@pytest.mark.slow
@pytest.mark.sampled(2)
@pytest.mark.parametrize("budget", [1e-3, 1e12])
def test_a_larger_budget_is_advised_if_key_frames_save_nothing_on_crops(budget, workspace, tmp_path):
    for seed in range(2):
        noise = torch.randint(256, (4, 3, 80, 80), generator=torch.Generator().manual_seed(seed), dtype=torch.uint8)
        write_clip(tmp_path / f"{seed}.mkv", F.interpolate(noise, scale_factor=4), 25)
    report = oasis.analyze(f"{workspace}/net.py:Net", gt=tmp_path, runtime="torch", budget=budget, **SMALL)
    assert "nothing" in report.findings["frames"]
    assert ("--budget" in report.findings["frames"]) == (budget < 1)


@pytest.mark.parametrize(
    ("change", "is_within"),
    [({}, True), ({"sharpness": 0.94}, False), ({"worst_tile": 13}, False), ({"lpips_change": float("nan")}, False)],
)
def test_key_frames_are_guarded_by_sharpness_and_tiles_and_without_lpips_by_the_margin(change, is_within):
    means = {"psnr_original": 28, "psnr_to_original": 35, "psnr_change": 0.2, "lpips_change": 0.005}
    assert not quality.is_within(means, Tolerance())
    assert quality.is_within(means | {"sharpness": 0.97, "worst_tile": 3} | change, Tolerance()) == is_within
