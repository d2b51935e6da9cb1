"""The table and the figures that a benchmark writes for a paper."""

import shutil
import subprocess
import time
from pathlib import Path

import mini_models
import numpy as np
import pytest
import torch.nn.functional as F
from bench_methods import use_cost_size
from PIL import Image
from torch import nn

from oasis import bench
from oasis.benchmark.experiment.record import ClipFile, RecordedClip
from oasis.benchmark.leaderboard import figures, paper_table
from oasis.benchmark.leaderboard.reported_rows import read_reported
from oasis.benchmark.paper.crops import Cutter
from oasis.benchmark.paper.regions import CropBox, Region, best_box, parse_regions
from oasis.benchmark.store.clip_hashes import hash_if_readable
from oasis.errors import UserError

FIGURES = ("qualitative-clips", "comparison", "temporal", "quality-time-clips", "teaser")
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
        use_cost_size(patch, "x".join(map(str, TIMED)))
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
    assert [cells[name]["memory"].text for name in cells] == ["", "89.6", "94.9"]
    pages = [(result.out / name).read_text() for name in ("table.md", "table.tex", "leaderboard.md", "index.html")]
    pages[2] += (result.out / "leaderboard-notes.md").read_text()
    for text in (str(result), *pages):
        assert "94.9" in text and "8 input frames of 320x180" in " ".join(text.split())
    assert WARM and 0 < cells["net"]["time"].value < 3 / 8
    plotted = figures.quality_and_time(result.rows).set_index("method")["p50"].to_dict()
    assert plotted == {name: cells[name]["time"].value for name in ("plain", "net")}
    assert [path.name for path in result.figures] == [f"{name}.pdf" for name in FIGURES]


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


@pytest.fixture
def cutter(tmp_path):
    """Return the cutter of a clip with two outputs, of which one differs from the ground truth in frame 2."""
    gt = np.ascontiguousarray(mini_models.moving(3, 192, 256).permute(0, 2, 3, 1).numpy())
    other = gt.copy()
    other[2, 80:144, 120:216] ^= 64

    def file(name, frames):
        return ClipFile(name, hash_if_readable(save(tmp_path / name, frames)))

    outputs = {"same": file("same", gt), "other": file("other", other)}
    recorded = RecordedClip([3, 48, 64, 4], file("lq", gt[:, ::4, ::4]), outputs["same"], outputs)
    return Cutter(tmp_path, tmp_path, {"clips": {"a": recorded}}, {}), other


def test_the_figures_look_where_the_methods_differ_and_keep_their_pixels_without_the_clips(cutter, tmp_path):
    cutter, other = cutter
    for _ in ("from the clips", "from the stored crops"):
        region = cutter.placed(Region("clips"))
        assert region == Region("clips", "a", 2, CropBox(120, 80, 96, 64))
        assert parse_regions([str(region)], {"clips": {"a": [3, 48, 64, 4]}}) == [region]
        crops, profiles = (dict(cutter.scene(region, {"other": "Other"}, over_time=on).panels) for on in (False, True))
        assert list(crops) == ["LQ input", "Other", "Ground truth"]
        assert np.array_equal(crops["Other"], other[2, 80:144, 120:216])
        assert np.array_equal(profiles["Other"], other[:, 112, 120:216])
        for name in ("lq", "other"):
            shutil.rmtree(tmp_path / name, ignore_errors=True)


def test_an_output_that_has_changed_since_the_run_is_not_shown(cutter, tmp_path):
    cutter, other = cutter
    Image.fromarray(other[0]).save(tmp_path / "other" / "00000001.png")
    with pytest.warns(UserWarning, match="lack Other"):
        scene = cutter.scene(Region("clips", "a", 1, CropBox(0, 0, 8, 8)), {"other": "Other"}, over_time=False)
    assert [title for title, _ in scene.panels] == ["LQ input", "Ground truth"]


def test_of_two_places_that_differ_alike_the_box_takes_the_one_with_contours():
    frame = np.full((200, 640, 3), 128, np.uint8)
    frame[60:140, 440:520] = 20
    noise = np.random.default_rng(0).integers(0, 30, frame.shape, np.uint8)
    noise[:, :320] += 5
    box = best_box([frame, frame + noise])[1]
    assert box.x < 520 and box.x + box.width > 440 and box[2:] == (128, 88)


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
        ("method,runtime\nA,1\n", "'runtime'.* runtime_s_per_frame"),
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
