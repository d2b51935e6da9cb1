"""The blocks axis finds branches, and their stand-ins equal a hook that overwrites the output, at any size."""

import json
from dataclasses import asdict

import onnx_rules
import planted
import pytest
import torch
from torch import nn

import oasis
from oasis.networks.deploy.runtime import Session
from oasis.networks.inference import forward_clip, root_of
from oasis.networks.reduced.stand_ins import Skip, StandIn
from oasis.networks.reduced.steps import Step, apply_stored_steps
from oasis.profiling.flops import count_flops
from oasis.redundancy.ranking.axes import apply_steps
from oasis.redundancy.ranking.axis import Plan, merge_units
from oasis.redundancy.ranking.planning import plan_axes

KINDS = {
    "flow.coarse": ["zeros"],
    "flow.fine": ["zeros"],
    "flow": ["zeros"],
    "align.offsets": ["zeros"],
    "align": ["input"],
    "trunk": ["mean"],
    "twin": ["mean"],
    "gate.attention": ["mean"],
    "gate": ["gain"],
    "block": ["input", "mean", "input", "none"],
}


@pytest.fixture(scope="module")
def network():
    return planted.network(planted.Branched())


@pytest.fixture(scope="module")
def plans(network):
    plans = plan_axes(network, ["channels", "blocks"])
    return {name: Plan.from_json(json.loads(json.dumps(asdict(plan)))) for name, plan in plans.items()}


def removal(plans, *names):
    return Step("blocks", dict.fromkeys(names, ()), plans["blocks"].settings)


def clip(frames, height, width):
    return torch.rand(1, 3, frames, height, width, generator=torch.Generator().manual_seed(0)) * 2 - 1


def test_every_kind_of_branch_is_found_and_the_main_path_is_not(network, plans):
    plan = plans["blocks"]
    assert {name: [out["kind"] for out in s["outputs"]] for name, s in plan.settings["stand_ins"].items()} == KINDS
    assert {name for removal in plan.removals for name in removal.units} == set(KINDS)
    assert list(plan.removals[0].units) == ["flow.fine"]
    reached = sum(network.flops[name] for name in KINDS if "." not in name)
    assert plan.reach == pytest.approx(reached / network.count.total)
    assert "branch flow.fine" in [variant.name for batch in plan.batches for variant in batch]


@pytest.mark.parametrize("name", ["flow.coarse", "flow.fine", "flow", "align.offsets"])
@pytest.mark.parametrize("size", [(1, 16, 16), (4, 21, 38), (2, 50, 17)])
def test_an_added_branch_becomes_zeros_at_any_size(network, plans, name, size):
    reduced, lq = apply_steps(network.copy(), [removal(plans, name)], network), clip(*size)
    with network.root.get_submodule(name).register_forward_hook(lambda _, __, output: torch.zeros_like(output)):
        torch.testing.assert_close(forward_clip(reduced, lq), forward_clip(network.model, lq))
    assert count_flops(reduced, network.example).total == network.count.total - network.flops[name]


def test_the_layer_behind_a_concatenation_takes_over(network, plans):
    lq = network.example.flip(3)
    steps = [removal(plans, "twin")]
    refitted, plain = apply_steps(network.copy(), steps, network), apply_stored_steps(network.copy(), steps)
    errors = [(forward_clip(model, lq) - forward_clip(network.model, lq)).std() for model in (refitted, plain)]
    assert errors[0] < 0.01 * errors[1]


def test_a_constant_gate_is_replaced_exactly(plans):
    module = planted.Branched()
    nn.init.zeros_(module.gate.attention[2].weight)
    module.gate.attention[2].bias.data = torch.linspace(-2, 2, planted.WIDTH)
    network, lq = planted.network(module), clip(2, 19, 24)
    for name in ("gate", "gate.attention"):
        reduced = apply_steps(network.copy(), [removal(plans, name)], network)
        torch.testing.assert_close(forward_clip(reduced, lq), forward_clip(network.model, lq))


def test_narrowed_and_nested_branches_are_rebuilt_from_json(network, plans):
    channels = Step("channels", merge_units(plans["channels"].removals), plans["channels"].settings)
    steps = [channels, removal(plans, "flow", "flow.fine", "twin", "gate", "block")]
    reduced = apply_steps(network.copy(), steps, network)
    assert len(root_of(reduced).twin.outputs[0].value) < planted.WIDTH
    loaded = apply_stored_steps(network.copy(), [Step(**json.loads(json.dumps(asdict(step)))) for step in steps])
    loaded.load_state_dict(reduced.state_dict())
    lq = clip(5, 23, 30)
    assert torch.equal(forward_clip(loaded, lq), forward_clip(reduced, lq))


def test_a_stand_in_is_exported_with_free_height_and_width(network, plans):
    stand_in = StandIn(plans["blocks"].settings["stand_ins"]["flow.coarse"])
    pair, free = torch.zeros(1, 6, 20, 24), torch.export.Dim.DYNAMIC
    exported = torch.export.export(nn.Sequential(stand_in), (pair,), dynamic_shapes=({2: free, 3: free},)).module()
    assert exported(torch.zeros(1, 6, 33, 47)).shape == (1, 2, 17, 24)


def test_a_step_without_descriptions_skips_blocks():
    network = planted.network(planted.Net())
    assert plan_axes(network, ["blocks"])["blocks"].settings == {}
    assert isinstance(root_of(apply_stored_steps(network.copy(), [Step("blocks", {"body.1": []})])).body[1], Skip)


def test_a_branch_whose_attributes_are_read_is_left_alone():
    class Reading(planted.Branched):
        def forward(self, x):
            return super().forward(x) * self.twin[0].groups

    plan = plan_axes(planted.network(Reading()), ["blocks"])["blocks"]
    assert {unit["module"] for unit in plan.units} == set(KINDS) - {"twin"}


def test_a_fixed_filter_does_not_hide_the_branch_before_it():
    class Smoothed(nn.Module):
        def __init__(self):
            super().__init__()
            self.flow, self.tail = planted.Flow(), planted.conv(3, 12)

        def forward(self, x):
            flow = nn.functional.conv2d(self.flow(x[0], x[0].flip(0)), x.new_ones(2, 1, 3, 3), padding=1, groups=2)
            return nn.functional.pixel_shuffle(self.tail(planted.warp(x[0], flow)), 2)[None]

    plan = plan_axes(planted.network(Smoothed()), ["blocks"])["blocks"]
    assert {unit["module"] for unit in plan.units} == {"flow", "flow.coarse", "flow.fine"}


class LongSkip(nn.Module):
    """As in RLFN, `deep` feeds only `last`, which is added to the shallow features. Here it adds almost nothing."""

    def __init__(self):
        super().__init__()
        torch.manual_seed(0)
        self.head, self.tail = planted.conv(3, planted.WIDTH), planted.conv(planted.WIDTH, 12)
        self.deep = planted.two_layers(planted.WIDTH, planted.WIDTH)
        self.last = planted.conv(planted.WIDTH, planted.WIDTH, bias=False)
        self.last.weight.data *= 1e-5

    def forward(self, image):
        shallow = self.head(image)
        return nn.functional.pixel_shuffle(self.tail(self.last(self.deep(shallow)) + shallow), 2)


@pytest.mark.slow
@pytest.mark.usefixtures("counted_time")
@pytest.mark.parametrize(("runtime", "hidden_layers"), [("torch", 2), ("openvino", 0)])
def test_layers_that_only_feed_a_removed_branch_count_where_they_run(runtime, hidden_layers, tmp_path):
    convention = {"layout": "bchw", "value_range": "0..1", "scale": 2, "size_multiple": 1, "min_size": 1}
    options = {"calibration": planted.clips(1, side=48, seed=1), "crop": (16, 16), "frames": 1, "device": "cpu"}
    lq = planted.clips(1, frames=1, side=16)
    report = oasis.analyze(LongSkip(), lq, axes="blocks", runtime=runtime, stateful=False, **convention, **options)
    ends = 3 + 12  # each layer's FLOPs are proportional to the channels on one side, because the other has `WIDTH`
    expected = pytest.approx((ends + hidden_layers * planted.WIDTH) / (ends + 3 * planted.WIDTH))
    flops = report.variants.set_index("variant")["flops_ratio"]
    assert flops["branch last"] == expected and flops["combined"] == expected
    assert "branch" in report.variants.iloc[-1]["description"]
    if runtime == "openvino":
        kernels = onnx_rules.kernels(Session(report.export(tmp_path / "fast.onnx")), (1, 3, 16, 16))
        assert sum(kernel["layerType"] == "Convolution" for kernel in kernels) == 2
