"""`oasis bench --vary` makes a method of each setting."""

import csv
import sys
from dataclasses import replace
from pathlib import Path

import pytest
from messages import assert_mentions
from mini_models import moving

from oasis.benchmark.execution.sampling import Sampling
from oasis.cli import main
from oasis.data.video.target import write_clip

NET = """
from torch import nn

class Net(nn.Upsample):
    def __init__(self, mode):
        super().__init__(scale_factor=4, mode=mode)
"""
SCRIPT = """
import sys
from pathlib import Path
from PIL import Image
from settings import SCALE

for path in Path(sys.argv[1]).glob("*.png"):
    image = Image.open(path)
    size = SCALE * image.width, SCALE * image.height
    image.resize(size, Image.Resampling[sys.argv[3]]).save(Path(sys.argv[2], path.name))
"""


def psnr_by_title():
    with open("runs/bench/table.csv", encoding="utf-8") as file:
        return {row["method_title"]: float(row["value"]) for row in csv.DictReader(file)}


@pytest.fixture(autouse=True)
def in_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("net.py").write_text(NET)


@pytest.mark.slow
def test_each_setting_scores_as_the_method_written_out_and_keeps_its_options(undrawn):
    Path("clips").mkdir()
    write_clip(Path("clips/a.mkv"), moving(2, 64, 96), 25)
    varied = ["--method", "up=net.py:Net(mode='{MODE}')", "--tile", "2x12x12", "--vary", "MODE=nearest,bicubic"]
    plain = ["--method", "whole=net.py:Net(mode='bicubic')", "--method", "tiled=net.py:Net(mode='bicubic')"]
    options = ["--tile", "2x12x12", "--data", "clips", "--metrics", "psnr", "--no-timing", "--workers", "1"]
    assert main(["bench", *varied, *plain, *options]) == 0
    psnr = psnr_by_title()
    assert psnr["up (MODE=nearest)"] < psnr["up (MODE=bicubic)"] == psnr["tiled"] != psnr["whole"]


@pytest.mark.slow
def test_the_settings_of_a_command_get_rows_and_replace_nothing_in_a_new_folder(only_tables, monkeypatch):
    run_round = Sampling.run_round

    def run_first_setting(sampling, chosen, *arguments):
        first = next(iter(chosen.samples))
        run_round(sampling, replace(chosen, samples={first: chosen.samples[first]}), *arguments)
        return False  # the estimates are published before the second setting has run

    monkeypatch.setattr(Sampling, "run_round", run_first_setting)
    Path("clips").mkdir()
    write_clip(Path("clips/a.mkv"), moving(16, 64, 96), 25)
    Path("resize.py").write_text(SCRIPT)
    Path("settings.py").write_text("SCALE = 4")  # the first run shows that it belongs to the method
    command = f"{sys.executable} resize.py {{input}} {{output}} {{FILTER}}"
    varied = ["--method", f"up={command}", "--vary", "FILTER=NEAREST,BICUBIC"]
    assert main(["bench", *varied, "--data", "clips", "--metrics", "psnr", "--no-timing", "--workers", "1"]) == 0
    psnr = psnr_by_title()
    assert psnr["up (FILTER=NEAREST)"] < psnr["up (FILTER=BICUBIC)"]
    assert not list(Path("runs/bench").glob("replaced-*"))


def test_a_name_that_no_method_has_is_refused(capsys):
    assert main(["bench", "--method", "up=net.py:Net(mode='{MODE}')", "--vary", "MOD=a,b"]) == 2
    assert_mentions(capsys.readouterr().err, "MOD mean MODE")
    assert not Path("runs").exists()
