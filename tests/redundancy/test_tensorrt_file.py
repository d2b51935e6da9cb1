"""The int8 file for TensorRT stays valid when vs-mlrt converts it to float16."""

import onnx
import onnx_rules
import pytest
import torch
import torch.nn.functional as F
from torch import nn

from oasis.networks import loader
from oasis.networks.deploy import quantization
from oasis.networks.deploy.calibration import Pass, collect_statistics
from oasis.networks.deploy.runtime import Session
from oasis.redundancy.executing import exporting
from oasis.redundancy.reducing import tensorrt


class Network(nn.Module):
    """Uses operators whose definitions differ between opsets 17 and 19."""

    def __init__(self):
        super().__init__()
        self.head, self.body = nn.Conv2d(3, 16, 3, padding=1, padding_mode="reflect"), nn.Conv2d(8, 12, 3, padding=1)

    def forward(self, image):
        kept, gate = self.head(image).split(8, dim=1)
        features = kept * gate.mean((2, 3), keepdim=True).sigmoid() + F.avg_pool2d(gate, 3, 1, 1)
        return F.interpolate(image, scale_factor=2, mode="bilinear") / 2 + F.pixel_shuffle(self.body(features), 2) / 4


@torch.no_grad()
def test_the_file_computes_the_same_and_survives_float16():
    torch.manual_seed(0)
    network, frame = Network(), torch.rand(1, 3, 21, 30)
    statistics = collect_statistics({"body": network.body}, [Pass(lambda: network(frame), 1)])["body"]
    known = {"layout": "bchw", "value_range": "0..1", "scale": 2, "size_multiple": 1, "min_size": 2, "stateful": False}
    model = loader.load(network, **known).model
    (body,) = (layer for name, layer in model.named_modules() if name.endswith("body"))
    vars(body)["forward"] = quantization.Int8Forward(body, quantization.quantize(body, statistics, symmetric=True))
    traced, content = exporting.export_frame(model), tensorrt.export_file(model)
    with pytest.raises(onnx.shape_inference.InferenceError, match="float16"):
        onnx_rules.check_float16(traced)
    onnx_rules.check_float16(content)
    onnx_rules.check_tensorrt_int8(content)
    assert onnx.load_from_string(content).metadata_props == onnx.load_from_string(traced).metadata_props
    torch.testing.assert_close(Session(content)(frame), Session(traced)(frame))
