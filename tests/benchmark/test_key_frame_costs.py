"""A model with key frames shows what it spent on the dataset of each table."""

import pytest
import torch
import torch.nn.functional as F
from torch import nn

import oasis
from oasis import video
from oasis.benchmark import timing
from oasis.report.board.measured import scored_datasets


class Net(nn.Module):
    def __init__(self):
        super().__init__()
        self.conv = nn.Conv2d(3, 3, 1, bias=False)
        nn.init.dirac_(self.conv.weight)

    def forward(self, x):
        return F.interpolate(self.conv(x), scale_factor=4, mode="bicubic")


@pytest.mark.usefixtures("undrawn")
@pytest.mark.parametrize(("speed", "share"), [(0, 1 / 9), (1, 2 / 9)])
def test_flops_and_time_follow_the_dataset(speed, share, tmp_path, monkeypatch):
    monkeypatch.setattr(timing, "TURNS", 1)
    noise = torch.rand(1, 3, 3, 5, generator=torch.Generator().manual_seed(0))
    scene = (50 + 150 * F.interpolate(noise, scale_factor=64, mode="bicubic")[0]).byte()
    (tmp_path / "gt").mkdir()
    video.write_clip(tmp_path / "gt/pan.mkv", torch.stack([scene.narrow(2, speed * t, 256) for t in range(9)]), 25)
    models = {name: oasis.load_model(Net(), value_range="0..1", key_frames=name == "keys") for name in ("all", "keys")}
    for _ in range(2):  # the second run is cached
        result = oasis.bench(models, data=tmp_path / "gt", metrics=["psnr"], out=tmp_path / "out", version="1")
        (scored,) = scored_datasets(result.rows).values()
        keys = [column.key for column in scored.table.columns]
        cells = {line.method: dict(zip(keys, line.cells, strict=True)) for line in scored.table.lines}
        assert cells["keys"]["flops"].value / cells["all"]["flops"].value == pytest.approx(share, abs=1e-3)
        assert all(cells[name]["time"].value == stated.seconds for (name, _), stated in scored.conditions.items())
