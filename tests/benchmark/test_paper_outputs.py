"""The table and the figures that a benchmark writes for a paper."""

import subprocess
import time
from pathlib import Path

import mini_models
import numpy as np
import pytest
import torch.nn.functional as F
from oasis.benchmark.tables.qualitative_regions import FigureClip, FigureRegion, complete_region
from PIL import Image
from torch import nn

from oasis import bench
from oasis.benchmark.costs import timing
from oasis.benchmark.datasets.discovery import InputSize
from oasis.benchmark.leaderboard import figures, paper_table
from oasis.benchmark.leaderboard.reported_rows import read_reported
from oasis.data.video.regions import Box
from oasis.errors import UserError

TIMED = (8, 180, 320)


def save(folder: Path, frames: np.ndarray) -> Path:
    folder.mkdir(parents=True)
    for number, frame in enumerate(frames):
        Image.fromarray(frame).save(folder / f"{number:08d}.png")
    return folder


def clip(seed: int = 0) -> np.ndarray:
    return np.ascontiguousarray(mini_models.moving(3, 96, 128, seed=seed).permute(0, 2, 3, 1).numpy())


class Net(nn.Module):
    """A (b, t, c, h, w) module whose first call at the timed size is slow."""

    def __init__(self):
        super().__init__()
        self.conv, self.unused = nn.Conv2d(3, 3, 3, padding=1), nn.Linear(9, 9)
        nn.init.dirac_(self.conv.weight), nn.init.zeros_(self.conv.bias)

    def forward(self, x):
        b, t, c, h, w = x.shape
        if h == TIMED[1] and not x.is_meta and not WARM:
            WARM.append(time.sleep(3))
        return F.interpolate(self.conv(x.reshape(b * t, c, h, w)), scale_factor=4, mode="bilinear")[None]


WARM = []


def nearest(frames):
    return F.interpolate(frames, scale_factor=4)


@pytest.fixture(scope="module")
def result(tmp_path_factory):
    folder = tmp_path_factory.mktemp("paper")
    save(folder / "clips" / "a", clip())
    (folder / "reported.csv").write_text(
        "method,dataset,PSNR,lpips,params_m,source\nA_B & C,clips,99.10,.250,6.3,Tab. 1\n"
    )
    with pytest.MonkeyPatch.context() as patch:
        patch.chdir(folder)
        patch.setattr(timing, "SIZE", TIMED)
        patch.setattr(timing, "TURNS", 1)
        patch.setattr(figures, "write_plots", lambda *_: [])
        yield bench(
            {"plain": nearest, "net": Net()}, data="clips", metrics="psnr", reported="reported.csv", device="cpu"
        )


@pytest.mark.slow
def test_every_method_has_its_costs_in_the_order_that_was_given(result):
    (table,) = result.tables
    cells = {
        line.title: dict(zip((column.key for column in table.columns), line.cells, strict=True)) for line in table.lines
    }
    assert list(cells) == ["A_B & C§", "plain", "net"]
    assert cells["A_B & C§"]["psnr@y"].best and cells["net"]["psnr@y"].second
    assert [cells["A_B & C§"][key].text for key in ("psnr@y", "lpips", "parameters")] == ["99.10", ".250", "6.3"]
    assert (cells["net"]["parameters"].value, cells["net"]["flops"].value) == (84, 2 * 81 * 180 * 320)
    assert (cells["plain"]["parameters"].text, cells["plain"]["flops"].text) == ("0", "0")
    # The input, the result of the convolution and the output are alive together, with all weights.
    assert cells["net"]["memory"].value == 4 * (3 * 8 * 180 * 320 * (1 + 1 + 16) + 84 + 90)
    assert [cells[name]["memory"].text for name in cells] == ["", "", "94.9"]
    pages = [(result.out / name).read_text() for name in ("table.md", "table.tex", "leaderboard.md", "index.html")]
    pages[2] += (result.out / "leaderboard-notes.md").read_text()
    for text in (str(result), *pages):
        assert "94.9" in text and "8 frames of 320x180" in " ".join(text.split())
    assert WARM and 0 < cells["net"]["time"].value < 3 / timing.CLIP_PIECE
    plotted = figures.quality_and_time(result.rows).set_index("method")["p50"].to_dict()
    assert plotted == {name: cells[name]["time"].value for name in ("plain", "net")}
    assert [path.name for path in result.figures] == ["qualitative-clips.pdf", "quality-time-clips.pdf"]


@pytest.mark.slow
@pytest.mark.usefixtures("latex")
def test_a_paper_can_refer_to_the_table_and_include_the_figures(result):
    figures = "".join(rf"\includegraphics[width=5cm]{{{path}}}" for path in result.figures)
    Path("paper.tex").write_text(
        rf"\documentclass{{article}}\usepackage{{booktabs,graphicx}}\begin{{document}}\input{{runs/bench/table}}{figures}"
        r"\end{document}"
    )
    subprocess.run(["pdflatex", "-interaction=nonstopmode", "paper.tex"], check=True, capture_output=True)
    assert r"\newlabel{tab:clips}" in Path("paper.aux").read_text()
    assert "U+" not in paper_table.as_latex(result.tables)


@pytest.mark.slow
def test_the_figure_looks_where_the_methods_differ_and_holds_their_pixels(tmp_path, monkeypatch):
    gt = clip()
    other = gt.copy()
    other[2, 40:72, 80:112] ^= 128
    outputs = {"same": save(tmp_path / "same", gt), "other": save(tmp_path / "other", other)}
    lq = save(tmp_path / "lq", gt[:, ::4, ::4])
    comparison = FigureClip(name="a", size=InputSize(3, 24, 32), lq=lq, gt=outputs["same"], outputs=outputs)
    region = complete_region([comparison], None)
    assert region == FigureRegion("a", 2, Box(80, 40, 32, 32)) == FigureRegion.parse(str(region))
    assert complete_region([comparison], FigureRegion.parse("a:1")).frame == 1
    assert comparison.as_pdf(region) == comparison.as_pdf(region)
    panels = {}
    monkeypatch.setattr(
        "oasis.benchmark.tables.qualitative_regions.draw_comparison", lambda *args: panels.update(args[2])
    )
    monkeypatch.setattr("oasis.benchmark.tables.qualitative_regions.as_pdf", lambda _: b"")
    comparison.as_pdf(region)
    assert list(panels) == ["LQ input", "same", "other", "Ground truth"]
    assert np.array_equal(panels["other"].crop, other[2, 40:72, 80:112])
    assert np.array_equal(panels["other"].xt_slice, other[:, 56, 80:112])


@pytest.mark.parametrize("region", ["b", "a:3", "a:0:100,0,32x32", "a:0:0,0,0x5", "a:0:1,2"])
def test_a_region_outside_the_clips_is_rejected_before_any_work(region, tmp_path):
    save(tmp_path / "clips" / "a", clip())
    with pytest.raises(UserError, match=f"--figure {region}"):
        bench("bicubic", data=tmp_path / "clips", metrics="psnr", figure=region, out=tmp_path / "out")
    assert not (tmp_path / "out").exists()


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("name,psnr\nA,1\n", "name,psnr"),
        ("method,runtime\nA,1\n", "'runtime'"),
        ("method,psnr\nA,\\input{x}\n", "line 2"),
        ("method,psnr\nA,1\nB,31,4\n", "line 3"),
        ("method,psnr,\nB,31,4\n", "unknown column"),
        ("method;psnr;PSNR (dB)\nA;1;2\n", "header"),
        ("method\tflops_g\nA\t1,234\n", "1,234"),
        ("method,psnr\n,31.4\n", "line 2"),
    ],
)
def test_a_bad_file_of_reported_results_is_refused(text, expected, tmp_path):
    (tmp_path / "reported.csv").write_text(text)
    with pytest.raises(UserError, match=expected):
        read_reported(tmp_path / "reported.csv")
