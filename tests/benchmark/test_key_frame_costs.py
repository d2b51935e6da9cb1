"""A reduced model shows how it ran, and what it spends on the real frames of the cost clip."""

import pytest
import torch
import torch.nn.functional as F
from torch import nn

import oasis
from oasis.benchmark.leaderboard.measured import scored_datasets
from oasis.data.video.target import write_clip
from oasis.networks.deploy.calibration import Pass, collect_statistics
from oasis.networks.deploy.deployment import OPENVINO, Deployment
from oasis.networks.deploy.quantization import Int8Forward, quantize
from oasis.networks.reduced.graphs import frame_graph
from oasis.redundancy.executing.exporting import export_frame


class Net(nn.Module):
    def __init__(self, passes=1):
        super().__init__()
        self.passes = passes
        self.conv = nn.Conv2d(3, 3, 1, bias=False)
        nn.init.dirac_(self.conv.weight)

    def forward(self, x):
        for _ in range(self.passes):
            x = self.conv(x)
        return F.interpolate(x, scale_factor=4, mode="bicubic")


@pytest.mark.slow
@pytest.mark.usefixtures("undrawn")
@pytest.mark.parametrize(("speed", "share"), [(0, 1 / 9), (1, 2 / 9)])
@pytest.mark.sampled(2)
def test_the_costs_of_key_frames_follow_the_cost_clip(speed, share, tmp_path):
    noise = torch.rand(1, 3, 3, 5, generator=torch.Generator().manual_seed(0))
    scene = (50 + 150 * F.interpolate(noise, scale_factor=64, mode="bicubic")[0]).byte()
    (tmp_path / "gt").mkdir()
    write_clip(tmp_path / "gt/pan.mkv", torch.stack([scene.narrow(2, speed * t, 256) for t in range(9)]), 25)
    nets = {"all": Net(), "keys": Net(), "twice": Net(2)}
    models = {name: oasis.load_model(net, value_range="0..1", key_frames=name != "all") for name, net in nets.items()}
    result = oasis.bench(models, data=tmp_path / "gt", metrics=["psnr"], out=tmp_path / "out", cost_size="9x48x64")
    whole, keys, twice = (result.rows.records[f"results/measured/{name}-gt.csv"] for name in models)
    assert whole.flops.value == 18 * 48 * 64 and whole.memory.value == 4 * (3 * 48 * 64 * (1 + 1 + 16) + 9)
    in_network = twice.flops.value - keys.flops.value
    assert in_network == pytest.approx(share * whole.flops.value)
    assert (keys.flops.value > 1.01 * in_network) == bool(speed)  # the transfer of moving frames counts too
    assert keys.parameters == whole.parameters == 9 and keys.time.value > 0 and keys.memory.value > 0


@pytest.mark.slow
@pytest.mark.usefixtures("undrawn")
@pytest.mark.filterwarnings("ignore::DeprecationWarning")
def test_the_caption_names_the_runtime_and_the_int8_layers_of_a_reduced_model(tmp_path):
    (tmp_path / "gt").mkdir()
    frames = torch.randint(256, (2, 3, 64, 64), generator=torch.Generator().manual_seed(0), dtype=torch.uint8)
    write_clip(tmp_path / "gt/noise.mkv", frames, 25)
    models = {name: oasis.load_model(Net(), value_range="0..1") for name in ("eager", "lossless", "fast")}
    lossless = models["lossless"].model
    Deployment(OPENVINO, [frame_graph(lossless, export_frame(lossless))]).install(lossless)
    model = models["fast"].model
    layer = model.network.conv
    statistics = collect_statistics({"": layer}, [Pass(lambda: layer(frames / 255), 1)])[""]
    layer.forward = Int8Forward(layer, quantize(layer, statistics))
    Deployment(OPENVINO, [frame_graph(model, export_frame(model))]).install(model)
    del layer.forward  # as in a stored model, only the graph is quantised
    result = oasis.bench(
        models, data=tmp_path / "gt", metrics=["psnr"], out=tmp_path / "out", version="1", timing=False
    )
    (scored,) = scored_datasets(result.rows).values()
    captions = {name: " ".join(stated.caveats) for (name, _), stated in scored.conditions.items()}
    assert "OpenVINO" in captions["fast"] and "int8" in captions["fast"]
    assert "OpenVINO" in captions["lossless"] and "int8" not in captions["lossless"]
    assert "OpenVINO" not in captions["eager"]
