"""After any one input has changed, a second run equals a fresh one. A run in a new terminal computes nothing."""

import csv
import os
import random
import shutil
import subprocess
import sys
from pathlib import Path

import mini_models
import pytest

from oasis.core.provenance import dependencies, file_hashes
from oasis.core.provenance.observation import Observation
from oasis.data.video.reading import read_clip
from oasis.data.video.target import write_clip

SETTINGS = """
import os
import fancy
from parts import CODE

def offset():
    print("called", file=open("calls.log", "a"))
    weights = int(open("weights/" + "offset").read())
    return CODE + 2 * weights + 4 * int(os.environ.get("MY_" + "GAIN", "0-").partition("-")[0]) + 8 * fancy.BIAS
"""
SCRIPT = """
import pathlib, sys
from PIL import Image
from settings import offset
added = offset()
for path in pathlib.Path(sys.argv[1]).glob("*.png"):
    Image.open(path).resize((32, 32)).point(lambda value: value + added).save(pathlib.Path(sys.argv[2], path.name))
"""
MODEL = """
import torch
def upscale(frames):
    added = 0
    if frames.shape[-2:] == (8, 8):  # no trial clip has this size
        from settings import offset
        added = offset() / 255
    return torch.nn.functional.interpolate(frames, scale_factor=4) + added
"""
METRIC = """
import functools
from settings import offset
loaded = functools.cache(offset)
def brightness(output):
    return output.mean() + loaded()
"""
CONVENTION = "--layout tchw --value-range 0..1 --size-multiple 1"
OPTIONS = {
    "script": ["--method", "mine={python} infer.py {{input}} {{output}}", "--metrics", "psnr"],
    "shell script": ["--method", "mine=infer.sh {{input}} {{output}}", "--metrics", "psnr"],
    "model": ["--method", "mine=net.py:upscale", *CONVENTION.split(), "--metrics", "psnr"],
    "metric": ["--method", "data", "--metrics", "metric.py:brightness"],
}
INPUTS = ("clip", "code", "weights", "variable", "package")
SECRET = "made-up-value"
WITHOUT_FIGURES = """
import sys
from oasis.benchmark.steps import publishing
from oasis.benchmark.paper import figures
from oasis.cli import main
publishing.write_leaderboard = lambda *_: []
figures.write_figures = lambda *_: []
sys.exit(main(sys.argv[1:]))
"""


def write(path, text):
    Path(path).parent.mkdir(parents=True, exist_ok=True)
    Path(path).write_text(text)


def change(name, version, variables):
    if name == "clip":
        Path("data").mkdir(exist_ok=True)
        write_clip(Path("data/a.mkv"), mini_models.moving(2, 32, 32, seed=version) // 2, 25)
    elif name == "variable" and version:
        variables["MY_GAIN"] = f"{version}-{SECRET}"
    elif name == "code":
        write("parts.py", f"CODE = {version}")
    elif name == "weights":
        write("weights/offset", str(version))
    elif name == "package":
        write("../site-packages/fancy/__init__.py", f"BIAS = {version}")


def new_terminal(generator):
    names = ("SLURM_JOB_ID", "SLURM_NODELIST", "TERM_SESSION_ID", "SSH_TTY", "WINDOWID", "TMUX_PANE", "OLDPWD", "SHLVL")
    return {name: str(generator.randrange(10**6)) for name in names}


@pytest.mark.slow
@pytest.mark.sampled(2)
@pytest.mark.parametrize("kind", OPTIONS)
def test_a_second_run_equals_a_fresh_one_and_an_unchanged_one_computes_nothing(
    kind, tmp_path, monkeypatch, warm_python
):
    (tmp_path / "project").mkdir()
    monkeypatch.chdir(tmp_path / "project")
    generator = random.Random(kind)
    variables = {"PYTHONPATH": str(tmp_path / "site-packages"), "PYTHONDONTWRITEBYTECODE": "1"}
    for name, text in {"settings.py": SETTINGS, "infer.py": SCRIPT, "net.py": MODEL, "metric.py": METRIC}.items():
        write(name, text)
    write("infer.sh", f'{sys.executable} infer.py "$@"')

    def bench(out):
        options = [option.format(python=sys.executable) for option in OPTIONS[kind]]
        command = ["bench", "--data", "data", *options, "--align", "as-is", "--no-timing", "--workers", "1"]
        environment = os.environ | variables | new_terminal(generator)
        done = subprocess.run(
            [warm_python, "-c", WITHOUT_FIGURES, *command, "--out", out],
            env=environment,
            capture_output=True,
            text=True,
        )
        assert done.returncode == 0, done.stderr
        (row,) = csv.DictReader(Path(out, "table.csv").read_text().splitlines())
        return float(row["value"])

    for name in INPUTS:
        change(name, 0, variables)
    values = [bench("out")]
    for name in generator.sample(INPUTS, len(INPUTS)):
        change(name, 1, variables)
        values.append(bench("out"))
        assert values[-1] not in values[:-1], name
        if len(values) % 2 == 0:  # each input has its own bit, so these also vouch for the steps between
            assert values[-1] == bench(f"fresh-{name}"), name
    calls = Path("calls.log").read_text()
    variables |= {} if kind == "shell script" else {"UNREAD": "1"}
    assert bench("out") == values[-1]
    assert Path("calls.log").read_text() == calls
    assert not [path for path in Path("out").rglob("*") if path.is_file() and SECRET.encode() in path.read_bytes()]


def test_a_large_file_is_known_by_its_content_and_read_once(tmp_path, monkeypatch):
    path = tmp_path / "weights.pth"
    with path.open("wb") as file:
        file.truncate(201_000_000)
    before = path.stat()
    state = dependencies.state_of(str(path))
    with path.open("r+b") as file:
        file.write(b"1")
    os.utime(path, ns=(before.st_atime_ns, before.st_mtime_ns))
    monkeypatch.setattr(file_hashes, "is_settled", lambda changed: True)
    assert dependencies.changed({str(path): state}) == [str(path)]
    monkeypatch.setattr("oasis.core.files.sha256", None)
    assert dependencies.state_of(str(path)) not in ("", state)


def test_a_package_changes_with_its_version_and_code_but_not_with_a_reinstallation(tmp_path):
    site = tmp_path / "site-packages"
    name = f"{dependencies.PACKAGE}{site}/fancy"
    site.mkdir()
    states = [dependencies.state_of(name)]
    write(site / "fancy/__init__.py", "A = 1")
    write(site / "fancy-1.0.dist-info/METADATA", "")
    states.append(dependencies.state_of(name))
    (site / "fancy-1.0.dist-info").rename(site / "fancy-1.1.dist-info")
    os.utime(site, ns=(1, 1))
    states.append(dependencies.state_of(name))
    write(site / "fancy/__init__.py", "A = 22")
    states.append(dependencies.state_of(name))
    assert len(set(states)) == 4
    write(site / "fancy/__init__.py", "A = 22")
    write(site / "fancy/__pycache__/__init__.pyc", "")
    write(site / "fancy_other.py", "")
    assert dependencies.state_of(name) == states[-1]


@pytest.mark.slow
def test_an_upscaled_clip_is_not_taken_for_finished_after_a_dependency_changed(tmp_path, monkeypatch, warm_python):
    (tmp_path / "project").mkdir()
    monkeypatch.chdir(tmp_path / "project")
    variables = {"PYTHONPATH": str(tmp_path / "site-packages"), "PYTHONDONTWRITEBYTECODE": "1"}
    write("settings.py", SETTINGS)
    write("net.py", MODEL.replace("frames.shape[-2:] == (8, 8)", "True"))

    def upscale():
        command = [warm_python, "-m", "oasis", "upscale", "data/a.mkv", "up.mkv", "--model", "net.py:upscale"]
        return subprocess.run(command, env=os.environ | variables, capture_output=True, text=True)

    for name in INPUTS:
        change(name, 0, variables)
    assert upscale().returncode == 0
    written = Path("up.mkv").stat().st_mtime_ns
    assert upscale().returncode == 0
    assert Path("up.mkv").stat().st_mtime_ns == written
    for name in ("weights", "package", "variable"):
        change(name, 1, variables)
        before = read_clip("up.mkv").frames.float().mean()
        assert upscale().returncode == 0
        assert read_clip("up.mkv").frames.float().mean() > before, name


LIBRARY = """
import importlib.metadata, os
import fancy
PLUGINS = importlib.metadata.entry_points(group="plugins")
MODE = os.environ.get("LIBRARY_MODE")
"""
LOAD_AGAIN = """
import os
from oasis.networks.loader import load_observed
for gain in ("0", "0", "1"):
    os.environ["MY_GAIN"] = gain
    print(load_observed("net.py:upscale").dependencies_sha256)
"""


@pytest.mark.slow
def test_a_model_keeps_its_identity_in_one_process_and_beside_unrelated_packages(tmp_path, monkeypatch, warm_python):
    (tmp_path / "project").mkdir()
    monkeypatch.chdir(tmp_path / "project")
    site = tmp_path / "site-packages"
    variables = {"PYTHONPATH": str(site), "PYTHONDONTWRITEBYTECODE": "1"}
    write(site / "library.py", LIBRARY)
    write("settings.py", 'import os, library\nGAIN = int(os.environ["MY_GAIN"])\ndef offset(): return GAIN')
    write("net.py", "import oasis.data.clips" + MODEL.replace("frames.shape[-2:] == (8, 8)", "True"))
    change("package", 0, variables)

    def identities(**more):
        environment = os.environ | variables | more
        return subprocess.check_output([warm_python, "-c", LOAD_AGAIN], env=environment, text=True).split()

    first, second, with_gain = identities()
    assert first == second != with_gain
    write(site / "unrelated-1.0.dist-info/METADATA", "Name: unrelated")
    write(site / "unrelated-1.0.dist-info/entry_points.txt", "[console_scripts]\nunrelated = unrelated:main")
    assert identities(SCIPY_DEVICE="cpu")[0] == first  # only OASIS imports SciPy
    assert identities(LIBRARY_MODE="fast")[0] != first
    change("package", 1, variables)
    assert identities()[0] != first


def test_a_model_depends_on_any_variable_that_it_names_but_not_on_those_of_the_terminal():
    with Observation().observing() as used:
        os.environ.get("TEMP"), os.getenv("WINDOW_SIZE"), os.getenv("CUDA_VISIBLE_DEVICES"), shutil.get_terminal_size()
    assert set(used.states) == {"the variable TEMP", "the variable WINDOW_SIZE"}
