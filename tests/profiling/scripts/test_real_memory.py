"""The holders that the probe finds in a script, compared with what the script measures by itself."""

import json
import os
import random
import subprocess
import sys
from pathlib import Path

import pytest

from oasis.profiling.scripts.cost_table import redundancy_of_trace, trace_script
from oasis.profiling.scripts.jobs import Job
from oasis.profiling.scripts.programs import CommandLine

pytestmark = pytest.mark.slow
OTHER_PYTHONS = ("OASIS_SCRIPT_PYTHON", "OASIS_NEWEST_PYTHON")
"""Python 3.9 copies the variables of a frame for whoever reads them, and Python 3.13 no longer does."""
WAYS = {
    "a = {}": ("`a`", "a = None"),
    "view = {}[:1]": ("`view`", "del view"),
    "items = [{}, {}]": ("`items`", "del items"),
    "table = dict(key=({},))": ("`table`", "table.clear()"),
    "self.child.cache = {}": ("`self.child.cache`", "self.child.cache = None"),
    "box = Box(); box.frames = {}": ("`box.frames`", "del box"),
    "one = {}; two = [one]": ("`one`", "del one, two"),
    "outer = inner({})": ("`outer`", "outer = None"),
}
"""Ways to hold a tensor, each with the name of its holder and the statement that lets it go."""
HOLDING = """
import itertools, json, sys
import torch
from torch import nn

class Box:
    @property
    def trap(self):
        raise AssertionError("the search ran the program's code")

def inner(kept):
    return kept

class Program(nn.Module):
    def __init__(self):
        super().__init__()
        self.child = nn.Linear(1024, 1, bias=False)

    def forward(self, x, released):
        early = x.repeat(100, 1)  # a snapshot sees it, and must not keep it alive
        x = x + early.repeat(2, 1).mean()
        del early
{body}
        result = self.child(x.repeat(256, 1))[:4].tolist()
        self.child.cache = None
        return result

def measure(released):
    torch.manual_seed(0)
    with torch.no_grad(), torch.autograd.profiler.profile(profile_memory=True) as profile:
        output = Program()(torch.rand(4, 1024), released)
    events = [event for event in profile.kineto_results.events() if event.name() == "[memory]"]
    events.sort(key=lambda event: event.start_ns() if hasattr(event, "start_ns") else event.start_us())
    return max(itertools.accumulate(event.nbytes() for event in events)), output

with open(sys.argv[1], "w") as file:
    json.dump([measure(int(number)) for number in sys.argv[2:]], file)
"""
ON_THE_HOST = """
import json, sys
import numpy as np
import torch
from PIL import Image

def resident_bytes():
    with open("/proc/self/statm") as file:
        return 4096 * int(file.read().split()[1])

def main(frames):
    net = torch.nn.Upsample(scale_factor=4)
    tensors, arrays, images, growth = [], [], [], {}
    conversions = {
        "tensors": (tensors, lambda x: x),
        "arrays": (arrays, lambda x: x.numpy().astype(np.float16)),
        "images": (images, lambda x: Image.fromarray(x.permute(1, 2, 0).byte().contiguous().numpy())),
    }
    for kind, (kept, convert) in conversions.items():
        sizes = []
        for _ in range(frames):
            kept.append(convert(net(torch.rand(1, 3, 90, 160))[0]))
            sizes.append(resident_bytes())
        growth[kind] = (sizes[-1] - sizes[8]) / (frames - 9)
    net(torch.rand(1, 3, 90, 160))
    return growth

with open(sys.argv[1], "w") as file:
    json.dump(main(int(sys.argv[2])), file)
"""


@pytest.fixture(autouse=True)
def in_empty_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def run_alone(python, *arguments):
    subprocess.run([python, "script.py", "alone.json", *map(str, arguments)], check=True)
    return json.loads(Path("alone.json").read_text())


def run_observed(python, *arguments):
    trace, _ = trace_script(CommandLine([python, "script.py", "observed.json", *map(str, arguments)]), Job())
    return json.loads(Path("observed.json").read_text()), redundancy_of_trace(trace).memory


@pytest.mark.sampled(3)
@pytest.mark.parametrize(("seed", "variable"), list(enumerate(["", *OTHER_PYTHONS])))
def test_observing_changes_nothing_and_releasing_a_holder_frees_its_row(seed, variable):
    python = os.environ.get(variable) if variable else sys.executable
    if not python:
        pytest.skip(f"needs {variable}; see CONTRIBUTING.md")
    generator = random.Random(seed)
    ways = generator.sample(list(WAYS), len(WAYS))
    lines = [way.format(*(f"x.repeat({generator.randrange(32, 64)}, 1)" for _ in range(2))) for way in ways]
    lines += [f"if released == {number}: {WAYS[way][1]}" for number, way in enumerate(ways)]
    Path("script.py").write_text(HOLDING.format(body="\n".join(8 * " " + line for line in lines)))

    (peak, output), *after_releases = run_alone(python, -1, *range(len(ways)))
    [(observed_peak, observed_output)], memory = run_observed(python, -1)
    assert observed_output == output
    assert observed_peak == pytest.approx(peak, rel=0.002)
    assert sum(row.bytes for row in memory.peak.rows) == pytest.approx(peak, rel=0.02)
    sizes = {row.holder: row.bytes for row in memory.peak.rows}
    for way, (lower_peak, _) in zip(ways, after_releases, strict=True):
        assert peak - lower_peak == pytest.approx(sizes[f"{WAYS[way][0]} in Program.forward"], abs=64)


@pytest.mark.exhaustive
@pytest.mark.skipif(sys.platform != "linux", reason="reads /proc")
@pytest.mark.usefixtures("default_allocator")
def test_the_growth_of_the_host_for_each_frame_is_that_of_the_resident_memory(monkeypatch):
    monkeypatch.setenv("GLIBC_TUNABLES", "glibc.malloc.mmap_threshold=131072")  # freed frames leave no holes
    Path("script.py").write_text(ON_THE_HOST)
    measured = run_alone(sys.executable, 40)
    _, memory = run_observed(sys.executable, 40)
    counted = {kind: sum(row.bytes for row in memory.host.rows if row.kind == kind) / 40 for kind in measured}
    assert counted == pytest.approx(measured, rel=0.1)
