"""Networks of every calling convention export as one graph where one exists, with the output of PyTorch."""

import onnx_rules
import planted
import pytest
import torch
import torch.nn.functional as F
from torch import nn

from oasis.core.runs.store import Store
from oasis.networks import loader
from oasis.networks.deploy import export, parts
from oasis.networks.deploy.deployment import EAGER, OPENVINO
from oasis.networks.deploy.runtime import GraphError
from oasis.networks.inference import forward_clip
from oasis.redundancy.cache import Cache
from oasis.redundancy.executing import exporting, timing
from oasis.redundancy.executing.timing import Timer
from oasis.redundancy.inputs.original_model import OriginalModel
from oasis.redundancy.inputs.samples import Sample
from oasis.redundancy.options import Options, Workload

KNOWN = {"layout": "bchw", "value_range": "0..1", "scale": 3, "size_multiple": 1, "min_size": 1, "stateful": False}


class Antialiased(nn.Conv2d):
    def forward(self, image):
        return F.interpolate(super().forward(image), scale_factor=3, mode="bicubic", antialias=True)


class Casting(nn.Conv2d):
    def forward(self, image):
        return F.interpolate(super().forward(image.float()).type_as(image), scale_factor=3)


def upscaler(channels, window=1):
    return nn.Sequential(nn.Conv2d(window * channels, 9 * channels, 3, padding=1), nn.PixelShuffle(3))


def planned(module, **convention):
    model = loader.load(module, **KNOWN | convention).model
    network = OriginalModel(
        model, [Sample("clip", (255 * planted.clips(1)[0]).byte(), None)], Options(runtime="openvino")
    )
    return network, exporting.plan_export(network, model, with_parts=True)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("module", "convention"),
    [
        (upscaler(3), {"value_range": "0..255", "channels": "bgr", "size_multiple": 8}),
        (upscaler(1), {"channels": "y"}),
        (nn.Conv2d(3, 3, 3, padding=1), {"pre_upsample": 3}),
        (upscaler(3, 3), {"window": 3, "value_range": "-1..1", "size_multiple": 4}),
        (upscaler(3, 3), {"window": 3, "channels": "bgr"}),
        (upscaler(1, 3), {"window": 3, "channels": "y"}),
    ],
)
@pytest.mark.sampled(2)
def test_the_convention_becomes_part_of_the_graph(module, convention):
    network, plan = planned(module, **convention)
    assert plan.whole, plan.reason
    lq = torch.rand(1, 3, 2, 19, 16) * 2 - 1
    with exporting.deploy(network, network.model, plan).installed(network.model):
        output = forward_clip(network.model, lq)
    torch.testing.assert_close(output, forward_clip(network.model, lq), atol=1e-4, rtol=0)
    onnx_rules.check_float16(exporting.export_frame(network.model))


@pytest.mark.slow
@pytest.mark.parametrize("rules", [{}, {"multiple_of": 8, "minimum": 16}, {"multiple_of": 4, "square": True}])
def test_the_graph_of_a_spandrel_model_pads_every_size_as_spandrel_does(rules, tmp_path):
    from spandrel import SizeRequirements
    from spandrel.architectures.Compact import Compact

    torch.save(Compact(num_feat=8, num_conv=1, upscale=2).state_dict(), tmp_path / "compact.pth")
    model = loader.load(tmp_path / "compact.pth").model
    model.network.call.size_requirements = SizeRequirements(**rules)
    images = [torch.rand(1, 3, *size) for size in ((16, 16), (19, 13), (21, 30))]
    export.check_graph(exporting.export_frame(model), [([image], [model.network(image)]) for image in images])


@pytest.mark.parametrize(
    ("module", "convention", "expected"),
    [
        (upscaler(3), {}, "Conv DepthToSpace"),
        (upscaler(3), {"min_size": 8}, "Conv DepthToSpace"),
        (upscaler(3, 5), {"window": 5}, "Conv DepthToSpace"),
        (upscaler(3), {"value_range": "0..255"}, "Mul Conv DepthToSpace Div"),
        (upscaler(3), {"channels": "bgr"}, "Split Concat Conv DepthToSpace Split Concat"),
        (Casting(3, 3, 1), {}, "Conv Resize"),
    ],
)
def test_a_graph_holds_only_what_the_network_and_its_convention_need(module, convention, expected):
    content = exporting.export_frame(loader.load(module, **KNOWN | convention).model)
    assert onnx_rules.operators(content) == expected.split()
    onnx_rules.check_float16(content)


def test_a_clip_is_exported_without_a_change_of_range():
    model, clip = loader.load(upscaler(3), **KNOWN).model, torch.rand(1, 2, 3, 8, 8)
    content = exporting.export_clip(model, clip)
    export.check_graph(content, [([clip], [model.network(clip[0])[None]])])
    assert not {"Mul", "Add", "Sub", "Div", "Cast"} & set(onnx_rules.operators(content))


def test_the_check_for_float16_rejects_a_cast_to_float32(monkeypatch):
    monkeypatch.setattr(export, "remove_no_ops", lambda model: None)
    with pytest.raises(Exception, match="Cast"):
        onnx_rules.check_float16(exporting.export_frame(loader.load(Casting(3, 3, 1), **KNOWN).model))


def wrapped(cause):
    error = GraphError("OpenVINO cannot run the graph")
    error.__cause__ = cause
    return error


@pytest.mark.slow
@pytest.mark.parametrize(
    ("module", "place"),
    [
        (upscaler(3), (torch.onnx, "export")),
        (upscaler(3), (export.Session, "__call__")),
        (upscaler(3), (exporting, "forward_clip")),
        (nn.Sequential(nn.Conv2d(3, 3, 1), Antialiased(3, 3, 1)), (export.Session, "__call__")),
        (nn.Sequential(nn.Conv2d(3, 3, 1), Antialiased(3, 3, 1)), (parts, "export_graph")),
    ],
)
@pytest.mark.parametrize(
    "error",
    [
        MemoryError(),
        torch.OutOfMemoryError("CUDA"),
        RuntimeError("DefaultCPUAllocator: can't allocate memory"),
        wrapped(RuntimeError("Failed to allocate 4096 bytes of memory")),
    ],
)
def test_a_lack_of_memory_does_not_become_a_plan(module, place, error, monkeypatch):
    def fail(*_, **__):
        raise error

    monkeypatch.setattr(*place, fail)
    with pytest.raises((MemoryError, torch.OutOfMemoryError)):
        planned(module)


def test_the_loss_of_the_exporter_is_not_blamed_on_the_network(monkeypatch):
    monkeypatch.delattr(torch.onnx, "export")
    _, plan = planned(upscaler(3))
    assert not plan.share and plan.reason == export.unavailable_reason() and torch.__version__ in plan.reason


def test_a_failed_export_names_the_operator_and_prints_nothing(capfd):
    _, plan = planned(Antialiased(3, 3, 1))
    assert not plan.whole and "upsample_bicubic2d_aa" in plan.reason
    assert capfd.readouterr().out == ""


@pytest.mark.slow
@pytest.mark.parametrize(
    ("module", "expected"),
    [(upscaler(3), OPENVINO), (nn.Sequential(nn.Conv2d(3, 3, 3, padding=1), Antialiased(3, 3, 1)), EAGER)],
)
def test_openvino_wins_a_tie_only_with_a_whole_graph(module, expected, monkeypatch, tmp_path):
    monkeypatch.setattr(timing, "seconds_of", lambda function, device: 0.01)
    baseline = Timer(planned(module)[0], Cache(Store(tmp_path)), Workload(), (16, 16)).baseline
    assert OPENVINO in baseline["seconds"]
    assert baseline["mode"] == expected
