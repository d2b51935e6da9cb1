"""`--routing`: the file that `oasis profile` wrote gives a row with the routed model's pixels, FLOPs and time."""

import shutil
from pathlib import Path

import mini_models
import pytest
import torch
from bench_methods import costs_of, use_cost_size
from messages import raises_about

import oasis
from oasis.attention.patterns import GLOBAL, parse_pattern
from oasis.cli import main
from oasis.data.video.reading import read_clip
from oasis.data.video.target import write_clip
from oasis.heads import models
from oasis.model.loading import mark_as_trained, trained_routing
from oasis.routing import RoutingTable

NET = """
import torch
class Net(torch.nn.Module):
    def __init__(self):
        super().__init__()
        self.norm, self.qkv, self.out = torch.nn.Identity(), torch.nn.Linear(3, 24), torch.nn.Linear(8, 3)
    def forward(self, x):
        q, k, v = self.qkv(x.flatten(2).mT).unflatten(2, (3, 2, 4)).permute(2, 0, 3, 1, 4)
        mixed = torch.nn.functional.scaled_dot_product_attention(q, k, v).transpose(1, 2).flatten(2)
        return torch.nn.functional.interpolate(x + 0.5 * self.out(mixed).mT.reshape(x.shape), scale_factor=4)
"""
BENCH = ["bench", "--data", "data", "--metrics", "psnr", "--workers", "1"]


@pytest.fixture(autouse=True)
def lq(tmp_path, monkeypatch, undrawn):
    monkeypatch.chdir(tmp_path)
    use_cost_size(monkeypatch, "5x32x32")
    frames = mini_models.moving(2, 32, 32)
    for role, scale in (("lq", 1), ("gt", 4)):
        Path("data", role).mkdir(parents=True)
        write_clip(f"data/{role}/a", frames.repeat_interleave(scale, 2).repeat_interleave(scale, 3), 25)
    return frames


def routing_of(adapter, pattern):
    about = adapter.description
    layers = tuple("G" + "L" * (len(heads) - 1) for heads in about.head_order)
    patterns = {"G": GLOBAL, "L": parse_pattern(pattern)}
    return RoutingTable(model=about.name, weights_sha256=about.weights_sha256, patterns=patterns, layers=layers)


def output(name):
    return read_clip(f"runs/bench/work/outputs/data/{name}/a.mkv").frames


def flops(result):
    return {name: record.flops.value for name, record in costs_of(result.rows).items()}


@pytest.mark.slow
@pytest.mark.exhaustive
def test_each_routing_of_an_oasis_model_gets_a_row_with_its_pixels_flops_and_time():
    mini_models.checkpoint(Path("model"))
    for name in ("window-2x2", "window-8x8"):
        routing_of(models.load("model"), name).save(f"{name}/routing.json")
    routings = ["none", "window-8x8/routing.json", "window-2x2/routing.json"]
    result = oasis.bench({"m": "model"}, routing={"m": routings}, data="data", metrics="psnr")
    names = ["m-dense", "m-window-8x8", "m-window-2x2"]
    assert all(costs_of(result.rows)[name].time.value for name in names)
    assert flops(result)[names[0]] > flops(result)[names[1]] > flops(result)[names[2]]
    assert result.values["value"].nunique() == 3
    assert main(["upscale", "data/lq/a", "up.mkv", "--model", "model", "--routing", routings[2]]) == 0
    assert (read_clip("up.mkv").frames.int() - output(names[2])).abs().max() <= 1


@pytest.mark.slow
@pytest.mark.sampled(2)
@pytest.mark.parametrize("model", [pytest.param("dat-light", marks=pytest.mark.exhaustive), "net.py:Net", "in memory"])
@torch.no_grad()
def test_a_routed_transformer_gives_the_pixels_that_its_profile_measured(model, lq, published):
    if model == "dat-light":
        published(model)
    Path("net.py").write_text(NET)
    source = oasis.load_model("net.py:Net") if model == "in memory" else model
    adapter = models.load(model.replace("in memory", "net.py:Net"))
    table = routing_of(adapter, "window-4x4")
    methods = {"dense": source, "routed": source}
    result = oasis.bench(methods, routing={"routed": table}, data="data", metrics="psnr", timing=False)
    for name, routing in (("dense", None), ("routed", table)):
        assert (adapter.routed(lq, routing)().clamp(0, 1) * 255 - output(name)).abs().max() < 0.51
    assert not torch.equal(output("dense"), output("routed"))
    saves_nothing = "saves nothing" in Path("runs/bench/table.md").read_text()
    assert saves_nothing == (flops(result)["routed"] >= flops(result)["dense"]) == (model == "dat-light")


@pytest.mark.slow
def test_a_model_that_was_trained_with_a_routing_runs_with_it_and_says_so(capsys):
    mini_models.checkpoint(Path("dense"))
    table = routing_of(models.load("dense"), "window-2x2")
    table.save("dense/routing.json")
    shutil.copytree("dense", "trained")
    mark_as_trained(table, table.weights_sha256).save("trained/routing.json")
    methods = "--method dense --method trained --method off=trained --routing none"
    methods += " --method on=dense --routing dense/routing.json"
    for command in ([*BENCH, "--no-timing", *methods.split()], ["flops"], ["upscale", "data/lq/a", "up.mkv"]):
        assert main(command if command[0] == "bench" else [*command, "--model", "trained"]) == 0
        assert "trained with" in capsys.readouterr().out
    assert torch.equal(output("dense"), output("off")) and torch.equal(output("trained"), output("on"))
    assert not torch.equal(output("on"), output("off"))
    assert main(["flops", "--model", "trained", "--routing", "none"]) == 0
    assert "little (dense" in capsys.readouterr().out


@pytest.mark.parametrize("negation", ["", "not "])
def test_the_card_of_a_stored_model_tells_whether_it_was_trained_with_its_routing(negation):
    mini_models.checkpoint(Path("model"))
    routing_of(models.load("model"), "frame").save("model/routing.json")
    Path("model/README.md").write_text(f"The weights were {negation}trained with it.")
    assert (trained_routing("model") is None) == bool(negation)


@pytest.mark.parametrize(("source", "facts"), [("bicubic", "little bicubic profile"), ("data/gt", "--routing models")])
def test_a_routing_for_something_else_is_rejected(source, facts):
    table = routing_of(models.load(str(mini_models.checkpoint(Path("model")))), "frame")
    with raises_about(facts):
        oasis.bench({"m": source}, routing={"m": table}, data="data")
