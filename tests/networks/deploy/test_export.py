"""Exported graphs have no idle nodes, and a failure that is not the network's fault is not blamed on it."""

import onnx
import pytest
import torch
from torch import nn
from torch.utils.flop_counter import FlopCounterMode

from oasis.networks.deploy import export, no_ops
from oasis.networks.deploy.export import ExportError, export_graph
from oasis.networks.deploy.runtime import Session

IMAGE = torch.rand(1, 3, 8, 8, generator=torch.Generator().manual_seed(0))


def exported(function, owner=None):
    return export_graph(function, owner or nn.Module(), [IMAGE], {"input": {}}, {"output": {}})


@pytest.mark.parametrize(
    ("function", "expected"),
    [
        (lambda x: x.float().relu().to(x.device).type_as(x), ["Relu"]),
        (lambda x: x.float().float(), ["Cast"]),  # something must connect the input to the output
        (lambda x: x.float().half().float().sin(), ["Cast", "Cast", "Sin"]),
        (lambda x: (x > x.sin()).float().float(), ["Sin", "Greater", "Cast"]),
    ],
)
def test_only_casts_that_change_the_type_stay(function, expected):
    graph = exported(function)
    onnx.checker.check_model(graph, full_check=True)
    assert [node.op_type for node in onnx.load_from_string(graph).graph.node] == expected
    torch.testing.assert_close(Session(graph)(IMAGE)[0], function(IMAGE), atol=1e-3, rtol=0)


def test_branches_and_repeated_outputs_still_find_their_values(onnxruntime):
    model = onnx.parser.parse_model("""
        <ir_version: 8, opset_import: ["": 17]>
        graph (float[2] x, bool flag) => (float[2] first, float[2] second) {
            same = Cast<to = 1>(x)
            chosen = If(flag) <then_branch = yes () => (float[2] a) { a = Neg(same) },
                               else_branch = no () => (float[2] b) { b = Abs(same) }>
            first = Identity(chosen)
            second = Identity(chosen)
        }""")
    no_ops.remove_no_ops(model)
    assert [node.op_type for node in model.graph.node] == ["If", "Identity"]
    inputs = {"x": torch.tensor([1.0, -2.0]).numpy(), "flag": torch.tensor(True).numpy()}
    outputs = onnxruntime.InferenceSession(model.SerializeToString()).run(None, inputs)
    assert [output.tolist() for output in outputs] == [[-1, 2], [-1, 2]]


def test_a_dispatch_mode_does_not_disturb_the_trace():
    layer = nn.Conv2d(3, 3, 3)
    with FlopCounterMode(display=False) as counter:
        graph = exported(layer, layer)
    assert graph == exported(layer, layer) and counter.get_total_flops() == 0


def test_the_loss_of_the_exporter_names_torch_and_a_remedy(monkeypatch):
    def removed(*_, **__):
        raise TypeError("export() got an unexpected keyword argument 'dynamo'")

    assert export.unavailable_reason() is None
    monkeypatch.setattr(torch.onnx, "export", removed)
    with pytest.raises(ExportError, match=f"torch=={export.TESTED_TORCH}") as raised:
        exported(torch.sin)
    assert torch.__version__ in str(raised.value)
