"""The costs of scripts in `oasis bench`: warm-up, stored costs, and the keys of their outputs."""

import copy
import dataclasses
import shutil
from pathlib import Path

import pandas as pd
import pytest
import torch
import yaml

import oasis
from oasis.benchmark.datasets.discovery import find_datasets
from oasis.benchmark.datasets.inputs import PreparedDataset
from oasis.benchmark.entries import MethodEntry
from oasis.benchmark.method_selection import choose_methods, with_all_methods
from oasis.benchmark.methods.script_spec import ScriptRecipe, ScriptSpec
from oasis.benchmark.request import BenchRequest
from oasis.benchmark.store.store import ResultStore
from oasis.cli import main
from oasis.data.video.target import write_clip
from oasis.data.video.timestamps import FPS
from oasis.networks.inference import convention_of
from oasis.networks.spec import Convention
from oasis.routing import FRAME, RoutingTable

SCRIPT = """
import pathlib, sys, time
import numpy as np, torch
from PIL import Image

clock = [time.perf_counter()]
time.perf_counter = lambda: clock[0]

class Layer(torch.nn.Conv2d):
    first = 600
    def forward(self, x):
        clock[0] += len(x) + self.first
        self.first = 0
        scratch = x.repeat(1, 20, 1, 1)
        return x + 0 * super().forward(x)

model, cleaner = Layer(3, 3, 1), Layer(3, 3, 1)
source, target = map(pathlib.Path, sys.argv[1:3])
for clip in sorted({path.parent for path in source.rglob("*.png")}):
    paths = sorted(clip.iterdir())
    lq = torch.from_numpy(np.stack([Image.open(path) for path in paths])).movedim(3, 1).float()
    (target / clip.name).mkdir()
    for path, frame in zip(paths, model(cleaner(lq)).byte().movedim(1, 3).numpy()):
        Image.fromarray(frame).resize((64, 48), Image.BICUBIC).save(target / clip.name / path.name)
"""
BENCH = ["bench", "--data", "data", "--metrics", "psnr", "--workers", "1", "--out", "out", "--cost-size", "3x12x16"]
MANY = ["--method", "many=infer.py {input_clips} {output}"]


class Layer(torch.nn.Conv2d):
    def forward(self, x):
        scratch = x.repeat(1, 20, 1, 1)  # noqa: F841
        return x + 0 * super().forward(x)


class NetOfScript(torch.nn.Module):
    def __init__(self):
        super().__init__()
        self.model, self.cleaner = Layer(3, 3, 1), Layer(3, 3, 1)

    def forward(self, x):
        _, frames, _, height, width = x.shape
        x = self.model(self.cleaner(x.view(frames, 3, height, width)))
        return torch.nn.functional.interpolate(x, scale_factor=4, mode="bicubic")[None]


@pytest.fixture(autouse=True)
def beside_a_script(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("infer.py").write_text(SCRIPT)
    Path("data").mkdir()
    for name, frames in (("a", 3), ("b", 4)):
        coarse = torch.randint(0, 256, (1, 3, 6, 8), dtype=torch.uint8, generator=torch.Generator().manual_seed(frames))
        frame = torch.nn.functional.interpolate(coarse, (48, 64), mode="bicubic")
        write_clip(Path("data", name), frame.repeat(frames, 1, 1, 1), FPS)


def times():
    table = pd.read_csv("out/table.csv", index_col="method")
    return {name: (row["model_seconds_per_frame"], row["model_time_is_warm"]) for name, row in table.iterrows()}


@pytest.mark.slow
@pytest.mark.usefixtures("undrawn", "warm_processes")
def test_a_script_is_warm_whether_it_takes_many_clips_or_one():
    assert main([*BENCH, *MANY, "--method", "single=infer.py {input} {output}"]) == 0
    assert times() == {"many": (2, True), "single": (2, True)}


STATES = {
    "a cache": "if hasattr(self, 'last'): return self.last\n        self.last = x",
    "one call": "assert self.first",
}


@pytest.mark.slow
@pytest.mark.sampled(2)
@pytest.mark.usefixtures("undrawn", "warm_processes")
@pytest.mark.parametrize("kind", STATES)
def test_a_repeat_that_fails_or_does_other_work_gives_no_time(kind):
    Path("infer.py").write_text(SCRIPT.replace("clock[0] += ", f"{STATES[kind]}\n        clock[0] += "))
    assert main([*BENCH, "--clips", "1", "--method", "single=infer.py {input} {output}"]) == 0
    (row,) = pd.read_csv("out/table.csv").to_dict("records")
    assert pd.isna(row["model_seconds_per_frame"]) and row["flops_per_frame"] == 2 * 18 * 12 * 16
    assert "never warm" in Path("out/table.md").read_text()


@pytest.mark.slow
@pytest.mark.exhaustive
@pytest.mark.usefixtures("undrawn", "warm_processes")
def test_other_parts_are_measured_again_without_making_the_outputs_again(capsys):
    for options, seconds in (([], 2), (["--exclude", "cleaner"], 1)):
        capsys.readouterr()
        assert main([*BENCH, "--clips", "1", *MANY, *options]) == 0
        assert times() == {"many": (seconds, True)}
        assert f"parameters: {12 * seconds}" in Path("out/methods/many.yaml").read_text()
    assert "matched" not in capsys.readouterr().err
    assert main([*BENCH, "--clips", "1", *MANY, "--exclude", "typo"]) == 2


@pytest.mark.slow
@pytest.mark.usefixtures("undrawn", "warm_processes")
def test_the_peak_of_a_script_is_that_of_its_module():
    methods = {name: ScriptSpec("infer.py {input} {output}", exclude=name) for name in ("model", "cleaner")}
    result = oasis.bench(
        methods | {"module": NetOfScript()}, data="data/a", metrics="psnr", cost_size=(3, 12, 16), timing=False
    )
    # A layer holds its input, 20 copies of it, a product and a sum. The second one also has the clip beside it.
    clip, weights = 4 * 3 * 3 * 12 * 16, 4 * 24
    peaks = {"model": 23 * clip + weights, **dict.fromkeys(["cleaner", "module"], 24 * clip + weights)}
    values = result.values.set_index("method")
    assert values["peak_memory_bytes"].to_dict() == peaks and set(values["peak_memory_clip"]) == {"3x12x16"}


PIXELS = 180 * 320
GROWING_WORK = {
    "tiles": ("for tile in F.pad(x, (0, -x.shape[3] % 100)).split(100, 3): extra(tile)", 18 * 180 * 400),
    "squares": ("y = F.avg_pool2d(x, 4).flatten(2); y.mT @ y", 6 * (45 * 80) ** 2),
    "shape of values": ("x[x > 0]; y = F.avg_pool2d(x, 4).flatten(2); y.mT @ y", 6 * (45 * 80) ** 2),
    "branch on values": ("if model(x).max() > 1: extra(x)", 36 * PIXELS),
    "one size": ("assert x.shape[2] < 100", None),
}


@pytest.mark.slow
@pytest.mark.sampled(3)
@pytest.mark.usefixtures("undrawn", "warm_processes")
@pytest.mark.parametrize("kind", GROWING_WORK)
def test_flops_are_counted_at_the_cost_size_or_left_out(kind):
    code, flops = GROWING_WORK[kind]
    last = "    for path, frame in zip"
    added = f"    x, F, extra = lq, torch.nn.functional, Layer(3, 3, 1)\n    {code}\n"
    Path("infer.py").write_text(
        SCRIPT.replace("model(cleaner(lq))", "lq").replace(last, f"{added}    model(x)\n{last}")
    )
    options = "--clips", "1", "--cost-size", "2x180x320", "--no-timing"
    assert main([*BENCH, *options, "--method", "mine=infer.py {input} {output}"]) == 0
    shown = pd.read_csv("out/table.csv")["flops_g"][0]
    if flops is None:
        assert pd.isna(shown) and "--cost-size 3x12x16" in Path("out/table.md").read_text()
    else:
        assert 1e9 * shown == pytest.approx(18 * PIXELS + flops, rel=5e-3)


@pytest.mark.slow
@pytest.mark.usefixtures("undrawn", "warm_processes")
def test_on_the_cpu_a_script_gets_the_kernel_that_it_needs_and_not_one_that_it_only_tries():
    imports = "import xformers\ntry:\n    import flash_attn_interface\n    exit(1)\nexcept ImportError:\n    pass\n"
    Path("infer.py").write_text(imports + SCRIPT)
    assert main([*BENCH, "--clips", "1", "--device", "cpu", "--method", "mine=infer.py {input} {output}"]) == 0
    assert pd.read_csv("out/table.csv")["flops_g"][0] > 0


RECIPE = {"command": "infer.py {input} {output}", "weights": "a.pth", "copies": {"copy": "infer.py"}}
ROUTING = RoutingTable(model="Net", weights_sha256="0", patterns={"F": FRAME}, layers=("F",))
OTHER_VALUES = {
    ScriptSpec: {
        "source": "recipe.yaml --steps 2",
        "clone": "other",
        "python": "sh",
        "weights": "b.pth",
        "frame_multiple": 8,
        "size_multiple": 7,
    },
    ScriptRecipe: {
        "command": "infer.py {input_clips} {output}",
        "weights": "b.pth",
        "output_multiple": 100,
        "untagged_bt601": True,
        "copies": {},
        "replacements": {"a": "b"},
        "min_output_side": 100,
        "workdir": "other",
        "links": {"results": "{output}"},
        "emptied": ["other"],
        "frame_multiple": "8n+1",
        "min_frames": 9,
        "special_cases": [{"arguments": "--tile"}],
        "versions": {"2": {"command": "infer.py {input} {output} --new", "weights": "a.pth"}},
    },
    BenchRequest: {
        "routing": ROUTING,
        "names": "{clip}_x4",
        "limit": 2,
        "data": Path("data"),
        "inputs": "bd",
        "align": "matrix:reference=601",
        "methods": "infer.py {input} {output}",
        "device": "cpu",
        "dtype": "bfloat16",
        "tile": "2x32x32",
    },
}
WITHOUT_EFFECT = {
    ScriptSpec: "exclude include formulas",
    ScriptRecipe: "title repository commit weight_files scale harmless_error caveat swallowed_error optional_files "
    "downloads",
    BenchRequest: "sets clips metrics fetch timing cache reported figures tables engine delete_outputs keep_versions "
    "sample budget seed model functions name workdir study_heads vary controls out work workers timeout "
    "added_methods cost_size",
}
"""The options that change no pixel of an output. `model`, `vary` and `controls` only say which methods run."""


def key_of(kind=None, name="", *, of_model=False):
    changes = {other: {name: OTHER_VALUES[kind][name]} if other is kind else {} for other in OTHER_VALUES}
    Path("recipe.yaml").write_text(yaml.safe_dump(RECIPE | changes[ScriptRecipe]))
    script = ScriptSpec(**{"source": "recipe.yaml", "clone": ".", "weights": "a.pth"} | changes[ScriptSpec])
    source = torch.nn.Upsample(scale_factor=4) if of_model else script
    options = {"data": Path("sets"), "methods": source} | changes[BenchRequest]
    routing = options.pop("routing", ())  # a command takes only its own
    entry = MethodEntry.of(options["methods"], title="mine", version="1", routing=routing)
    request = with_all_methods(BenchRequest(**options | {"methods": [entry]}))
    (method,) = choose_methods(request, Path("heads"), ResultStore(Path()))
    (dataset,) = find_datasets(request.data[0].path, inputs=request.inputs)
    prepared = PreparedDataset(dataset, request.limit, Path("work"), request.allowed.matrix, generates=False)
    return method.output_key(prepared.clips[0])


@pytest.mark.slow
@pytest.mark.sampled(3)
@pytest.mark.parametrize("kind", OTHER_VALUES)
def test_every_option_that_can_change_an_output_is_in_its_key(kind):
    options = {field.name for field in dataclasses.fields(kind)}
    assert options == {*OTHER_VALUES[kind], *WITHOUT_EFFECT[kind].split()}
    Path("other").mkdir()
    shutil.copytree("data/b", "sets/Vid4/GT/city")
    for path in ("a.pth", "b.pth", "other/infer.py"):
        Path(path).touch()
    for name in OTHER_VALUES[kind]:
        of_model = kind is BenchRequest and name in ("dtype", "tile")
        assert key_of(kind, name, of_model=of_model) != key_of(of_model=of_model) == key_of(of_model=of_model), name


def test_every_option_of_a_calling_convention_is_in_the_key():
    loaded = oasis.load_model(torch.nn.Upsample(scale_factor=4), device="cpu")
    original = loaded.model.convention
    keys = {str(convention_of(loaded.model))}
    for field in dataclasses.fields(Convention):
        loaded.model.convention = copy.copy(original)
        object.__setattr__(loaded.model.convention, field.name, 7 if "int" in str(field.type) else "other")
        keys.add(str(convention_of(loaded.model)))
    assert len(keys) == 1 + len(dataclasses.fields(Convention))
