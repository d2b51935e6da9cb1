"""Any history of edits, runs and interruptions gives the table of a fresh folder.

`OASIS_HISTORY_STEPS=2000` makes the search that long, over all kinds of methods together.
"""

import contextlib
import csv
import io
import json
import os
import shutil
import sys
import tempfile
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from unittest import mock

import mini_models
import pytest
import torch
import torch.nn.functional as F
from bench_methods import use_cost_size
from hypothesis import Phase, assume, seed, settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, precondition, rule, run_state_machine_as_test

import oasis
from oasis.attention.patterns import GLOBAL, window
from oasis.core import files
from oasis.data.video.reading import read_clip
from oasis.data.video.target import write_clip
from oasis.routing import FRAME, RoutingTable

pytestmark = pytest.mark.usefixtures("no_alignment_check")
STEPS = int(os.environ.get("OASIS_HISTORY_STEPS", 80))
EDITS = {
    "published": ["protocol"],
    "function": ["code", "weights", "protocol"],
    "file": ["code", "weights", "configuration", "protocol"],
    "onnx": ["weights", "protocol"],
    "oasis": ["weights", "configuration", "routing", "protocol"],
    "script": ["code", "weights", "configuration", "package data", "checkpoint"],
    "outputs": ["outputs"],
}
IN_CI = ("script",)
"""The kinds of methods that CI tries at full length. `tox -e slow` also tries the others."""
SHORT = ("published", "oasis")
"""The kinds of which CI tries a history of three steps."""
SHARES = {"file": 0.07, "published": 0.06}
"""Fewer steps: each run of a file starts several processes, and a published network has little to edit."""
OPTIONS = {
    "name": ["mine", "yours"],
    "metrics": ["psnr", "ssim,flicker@vbench"],
    "sample": [None, 2, 3],
    "seed": [0, 1],
}
CONVENTION = {"layout": "bchw", "value_range": "0..1", "scale": 4, "size_multiple": 1, "min_size": 1, "stateful": False}
NET = """
import json, torch
from parts import WIDTH
class Net(torch.nn.Module):
    def __init__(self):
        super().__init__()
        self.gain = torch.nn.Parameter(torch.ones(()))
        self.mode = json.load(open("code/settings.json"))
    def forward(self, x):
        x = x + torch.nn.functional.conv2d(x, x.new_ones(WIDTH, 3, 1, 1)).sum(1, keepdim=True) / 500
        return torch.nn.functional.interpolate(self.gain * x, scale_factor=4, mode=self.mode)
"""
SCRIPT = """
import json, os, pathlib, sys, time
from PIL import Image
from parts import WIDTH
from parts.data import BIAS
how = getattr(Image, json.load(open("settings" + ".json")).upper())
offset = WIDTH + 2 * int(pathlib.Path(sys.argv[3], "offset").read_text())
offset += 4 * BIAS + 8 * int(sorted(pathlib.Path("../training").iterdir())[-1].read_text())
if signal := os.environ.get("WAIT_FOR_TRAINING"):
    os.mkdir(signal)
    while os.access(signal, os.F_OK):
        time.sleep(0.01)
for path in pathlib.Path(sys.argv[1]).glob("*/*.png"):
    (folder := pathlib.Path(sys.argv[2], path.parent.name)).mkdir(exist_ok=True)
    Image.open(path).resize((32, 32), how).point(lambda value: value + offset).save(folder / path.name)
print("called", file=open("calls.log", "a"))
"""


def write(path, text):
    Path(path).parent.mkdir(parents=True, exist_ok=True)
    Path(path).write_text(text)


def save_clip(path, frames):
    shutil.rmtree(path, ignore_errors=True)
    Path(path).parent.mkdir(parents=True, exist_ok=True)
    write_clip(path, frames, 25)


def save_checkpoint(exists):
    """Add the newest checkpoint of a training job, or remove it."""
    write("training/2000", "1") if exists else Path("training/2000").unlink(missing_ok=True)


@contextlib.contextmanager
def beside_training(checkpoint):
    """Change the newest checkpoint after the script has loaded it, if the script runs."""
    signal, is_over = Path(tempfile.mkdtemp(dir="."), "loaded").absolute(), threading.Event()

    def train():
        while not is_over.wait(0.01):
            if signal.exists():
                save_checkpoint(checkpoint)
                signal.rmdir()

    with mock.patch.dict(os.environ, WAIT_FOR_TRAINING=str(signal)), ThreadPoolExecutor(1) as pool:
        pool.submit(train)
        try:
            yield
        finally:
            is_over.set()


def network(state):
    layers = torch.nn.Sequential(torch.nn.Conv2d(3, 3, 1, bias=False), torch.nn.Upsample(scale_factor=4))
    layers[0].weight.data = torch.eye(3)[..., None, None] * (1 - state["weights"] / 50)
    layers[1].mode = ["nearest", "bilinear"][state["code"]]
    return layers


def write_method(kind, state):
    """Write the files of a method, and return its source."""
    if kind == "published":
        return "bicubic"
    if kind == "function":
        return oasis.load_model(network(state), **CONVENTION)
    if kind == "onnx":
        axes = {"x": {2: "h", 3: "w"}}
        torch.onnx.export(
            network(state), torch.ones(1, 3, 8, 8), "net.onnx", dynamo=False, input_names=["x"], dynamic_axes=axes
        )
        return "net.onnx"
    if kind == "outputs":
        for name in "ab":
            small = F.avg_pool2d(read_clip(f"data/{name}").frames.float(), 2)
            save_clip(
                f"outputs/{name}_x4",
                F.interpolate(small, scale_factor=2, mode=["nearest", "bilinear"][state["outputs"]]).byte(),
            )
        return "outputs"
    if kind == "oasis":
        path = mini_models.checkpoint(Path("model"), seed=state["weights"]) / "config.json"
        config = json.loads(path.read_text()) | {"timestep": [399.0, 900.0][state["configuration"]]}
        write(path, json.dumps(config))
        patterns = {"G": GLOBAL, "L": [GLOBAL, FRAME, window(2, 2)][state["routing"]]}
        table = RoutingTable(
            model="little", weights_sha256=config["weights_sha256"], patterns=patterns, layers=("GL", "LL")
        )
        table.save("routing.json")
        return "model"
    write("code/parts/__init__.py", "from .inner import WIDTH")
    write("code/parts/inner.py", f"WIDTH = {1 + state['code']}")
    write("code/settings.json", json.dumps(["nearest", "bilinear"][state["configuration"]]))
    if kind == "script":
        write("code/infer.py", SCRIPT)
        write("code/parts/data.py", "BIAS = int(open('../elsewhere/' + 'bias').read())")
        write("elsewhere/bias", str(state["package data"]))
        write("training/1000", "0")
        save_checkpoint(state["checkpoint"])
        write("weights/offset", str(state["weights"]))
        return oasis.ScriptSpec("infer.py {input_clips} {output} ../weights", clone="code", python=sys.executable)
    write("code/net.py", NET)
    torch.save({"gain": torch.tensor(1 - state["weights"] / 50)}, "net.pth")
    return oasis.ModelSpec("code/net.py:Net", weights="net.pth", **CONVENTION)


def table_of(result):
    """Return all of a table but its times, which no two runs share."""
    (table,) = result.tables
    (line,) = table.lines
    cells = {
        column.key: cell.exact for column, cell in zip(table.columns, line.cells, strict=True) if column.key != "time"
    }
    values = list(csv.DictReader(io.StringIO((result.out / "table.csv").read_text())))
    values = [{**row, "runtime_s_per_frame": "", "file_to_file_seconds_per_frame": ""} for row in values]
    return table.title, line.title, cells, values, result.complete


@contextlib.contextmanager
def interrupted(writes):
    """Press Ctrl-C when so many files have been written."""
    replacing_file = files.replacing_file
    left = iter(range(writes))

    def replacing(path, **options):
        if next(left, None) is None:
            raise KeyboardInterrupt
        return replacing_file(path, **options)

    with mock.patch.object(files, "replacing_file", replacing), contextlib.suppress(KeyboardInterrupt):
        yield


def machine_of(kind, root, counts):
    fresh = {}
    choices = {part: 2 for part in ("code", "weights", "configuration", "protocol", "outputs", "clips")}
    choices |= {"package data": 2, "checkpoint": 2}
    choices |= {"routing": 3} | {name: len(values) for name, values in OPTIONS.items()}

    class History(RuleBasedStateMachine):
        """Each step changes something and then runs the benchmark, unless it is interrupted."""

        def __init__(self):
            super().__init__()
            os.chdir(tempfile.mkdtemp(dir=root))
            self.state = dict.fromkeys(choices, 0)
            self.earlier = [self.state]
            self.clips = None
            self.interruptions = 0

        @initialize(number=st.integers())
        def start(self, number):
            assume(number)  # Hypothesis begins with its simplest history, which repeats one step
            self.bench("out")

        def bench(self, out, cache=True):
            state = self.state
            if self.clips != state["clips"]:
                self.clips = state["clips"]
                for number, name in enumerate("ab"):
                    save_clip(f"data/{name}", mini_models.moving(5, 32, 32, seed=number * (1 + self.clips)))
            options = {name: values[state[name]] for name, values in OPTIONS.items()}
            options |= {"routing": "routing.json"} if state["routing"] else {}
            options |= {"tile": "4x6x6"} if state["protocol"] else {}
            options["cache"] = cache
            methods = {options.pop("name"): write_method(kind, state)}
            return oasis.bench(
                methods, data="data", out=out, version=str(state["code"]), timing=False, align="as-is", **options
            )

        def go_to(self, state, writes=None):
            counts.append(state)
            self.state = state
            self.earlier.append(state)
            if writes is not None:
                self.interruptions += 1
                with interrupted(writes):
                    self.bench("out")
                return
            if str(state) not in fresh:
                fresh[str(state)] = table_of(self.bench(tempfile.mkdtemp(dir=root)))
            assert table_of(self.bench("out")) == fresh[str(state)]
            stored = Path("out/work/outputs/.versions").glob("*/*/a-*")
            assert len(list(stored)) <= 2 * len(OPTIONS["name"]) + self.interruptions

        @rule(
            action=st.sampled_from(["edit", "option", "revert", "edit and option"]),
            part=st.sampled_from([*EDITS[kind], "clips"]),
            option=st.sampled_from(list(OPTIONS)),
            back=st.integers(1, 8),
            writes=st.sampled_from([None] * 75 + list(range(25))),
        )
        def step(self, action, part, option, back, writes):
            state = dict(self.earlier[-back:][0] if action == "revert" else self.state)
            for name in [part] * ("edit" in action) + [option] * ("option" in action):
                state[name] = (state[name] + 1) % choices[name]
            self.go_to(state, writes)

        @precondition(lambda _: kind == "script")
        @rule(keeps_checkpoint=st.booleans())
        def train_meanwhile(self, keeps_checkpoint):
            trained = self.state | {"checkpoint": 1 - self.state["checkpoint"]}
            with beside_training(trained["checkpoint"]):
                mixed = self.bench("out", cache=False)
            assert "training/" in str(mixed) and not mixed.complete and mixed.values["value"].isna().all()
            self.go_to(trained if keeps_checkpoint else self.state)

    return History


def full_length(kind):
    marks = [] if kind in IN_CI else [pytest.mark.exhaustive]
    return pytest.param(kind, STEPS * SHARES.get(kind, 0.155), marks=marks, id=kind)


@pytest.mark.slow
@pytest.mark.exhaustive
@pytest.mark.timeout(max(1200, STEPS))
@pytest.mark.parametrize(("kind", "length"), [*map(full_length, EDITS), *((kind, 3) for kind in SHORT)])
def test_any_history_gives_the_table_of_a_fresh_folder(kind, length, tmp_path, monkeypatch, record_property):
    monkeypatch.chdir(tmp_path)
    use_cost_size(monkeypatch, "2x180x320" if kind in ("file", "function") else "2x8x8")
    monkeypatch.setattr("oasis.benchmark.steps.publishing.write_leaderboard", lambda *_: [])
    monkeypatch.setattr("oasis.benchmark.paper.figures.write_figures", lambda *_: [])
    steps = []
    machine = machine_of(kind, tmp_path, steps)
    while len(steps) < length:
        options = settings(max_examples=1, stateful_step_count=min(50, round(length)), phases=[Phase.generate])
        run_state_machine_as_test(seed(len(steps) + len(kind))(machine), settings=options)
    record_property("steps", len(steps))
    assert len(set(map(str, steps))) > min(2, length - 2)
