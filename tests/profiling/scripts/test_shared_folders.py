"""No secret and no path of this machine reaches a file that people share."""

import gzip
import os
import random
import shlex
import string
import subprocess
import sys
import zipfile
from pathlib import Path

import mini_models
import pytest

import oasis
from oasis.data.video.target import write_clip

SCRIPT = """
import os, sys, numpy as np, torch
from pathlib import Path
from PIL import Image
from torch import nn

class Net(nn.Module):
    def __init__(self):
        super().__init__()
        self.head, self.tail = nn.Conv2d(3, 16, 8, 8), nn.ConvTranspose2d(16, 3, 32, 32)
        self.layer = nn.TransformerEncoderLayer(16, 4, 32, 0.0, batch_first=True)

    def forward(self, x):
        features = self.head(x)
        t, c, h, w = features.shape
        tokens = self.layer(features.permute(0, 2, 3, 1).reshape(1, -1, c))
        detail = self.tail(tokens.reshape(t, h, w, c).permute(0, 3, 1, 2))
        return nn.functional.interpolate(x, scale_factor=4, mode="bicubic") + detail / 100

os.environ.get("MY_SETTING"), os.environ.get("WANDB_API_KEY")
torch.manual_seed(0)
device = "cuda" if torch.cuda.is_available() else "cpu"
net, paths, out = Net().eval().to(device), sorted(Path(sys.argv[1]).glob("*.png")), Path(sys.argv[2])
out.mkdir(exist_ok=True)
with torch.no_grad():
    clip = torch.stack([torch.from_numpy(np.array(Image.open(path))).permute(2, 0, 1) / 255 for path in paths])
    frames = net(clip.to(device)).cpu()
for path, frame in zip(paths, frames):
    Image.fromarray((frame.clamp(0, 1) * 255).round().byte().permute(1, 2, 0).numpy()).save(out / path.name)
"""
COMMANDS = {
    "bench": "bench --data {here}/gt --metrics psnr --no-timing --workers 1 --out {here}/shared --method mine={quoted}",
    "profile": "profile --out {here}/shared -- {plain}",
    "profile with clips": "profile --data {here}/lq --frames 2 --crop 32x32 --out shared --model {quoted}",
    "flops": "flops --csv {here}/shared/cost.csv --save-trace shared/run.trace -- {plain}",
    "memory": "memory --out {here}/shared --save-trace shared/run.trace -- {plain}",
    "memory on a GPU": "memory --gpu a100 --size 4x32x32 --out shared --save-trace shared/run.trace --model {quoted}",
    "memory of settings": "memory --vary FILE={outside}/a/x,{outside}/b/x --out shared -- {plain} --file {{FILE}}",
}


def contents(path):
    """Return the bytes of a file, and those that it holds in compressed form."""
    data = path.read_bytes()
    if zipfile.is_zipfile(path):
        with zipfile.ZipFile(path) as archive:
            return data + b"".join(map(archive.read, archive.namelist()))
    return data + gzip.decompress(data) if data.startswith(b"\x1f\x8b") else data


@pytest.mark.slow
@pytest.mark.parametrize("name", COMMANDS)
@pytest.mark.sampled(6)
def test_planted_secrets_and_paths_stay_in_the_cache(name, tmp_path, monkeypatch, warm_python):
    generator = random.Random(name)
    planted = []

    def plant(prefix=""):
        planted.append("".join(generator.choices(string.ascii_lowercase, k=12)))
        return prefix + planted[-1]

    here, elsewhere = tmp_path / plant() / "project", tmp_path / plant() / "code"
    for folder in (here / "gt", here / "lq", here / "shared", elsewhere):
        folder.mkdir(parents=True)
    monkeypatch.chdir(here)
    (elsewhere / "infer.py").write_text(SCRIPT)
    for seed, clip in enumerate("ab"):
        write_clip(f"gt/{clip}", mini_models.moving(4, 64, 64, seed=seed), 25)
        write_clip(f"lq/{clip}", mini_models.moving(4, 32, 32, seed=seed), 25)
    variables = {"WANDB_API_KEY": plant(), "MY_SETTING": plant()}
    options = [
        f"--hf-token {plant()}",
        f"--password={plant()}",
        f"--use {plant('hf_')}",
        f"--tracker {variables['WANDB_API_KEY']}",
        f"--source https://someone:{plant()}@example.org/weights?signature={plant()}",
        f"--cache={tmp_path}/{plant()}/weights",
    ]
    generator.shuffle(options)
    setting = plant()
    start, end = f"ACCESS={setting} {sys.executable} {elsewhere}/infer.py", " ".join(options)
    template = f"{start} {{input}} {{output}} {end}"
    plain = f"{start} {here}/lq/a out {end}"
    command = COMMANDS[name].format(here=here, outside=elsewhere, plain=plain, quoted=shlex.quote(template))
    arguments = [warm_python, "-m", "oasis", *shlex.split(command)]
    done = subprocess.run(arguments, env=os.environ | variables, capture_output=True, text=True)
    assert done.returncode == 0, done.stderr
    written = [path for path in Path("shared").rglob("*") if path.is_file() and "work" not in path.parts]
    assert written
    private = [*planted, str(tmp_path), sys.prefix, str(Path(oasis.__file__).parent)]
    leaks = [(str(path), text) for path in written for text in private if text.encode() in contents(path)]
    # An experiment needs its settings to run again, so its file keeps them as typed.
    assert leaks == ([("shared/experiment.yaml", setting)] if name == "bench" else [])
    if name.startswith("profile"):  # the terminal shows a next command that can be run
        assert f"{elsewhere}/infer.py" in done.stdout
