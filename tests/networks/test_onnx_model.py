"""ONNX files as models, compared with the PyTorch networks from which they were exported."""

import json
import warnings
from pathlib import Path
from typing import Any

import numpy as np
import onnx
import onnxruntime
import pytest
import torch
import torch.nn.functional as F
from bench_methods import costs_of, use_cost_size
from mini_models import moving
from onnx import TensorProto, helper, numpy_helper
from onnxruntime import quantization
from torch import Tensor, nn

import oasis
from oasis import networks
from oasis.cli import main
from oasis.data.video.reading import read_clip
from oasis.data.video.target import write_clip
from oasis.errors import UserError
from oasis.networks import loader
from oasis.networks.deploy.runtime import Session
from oasis.networks.loading.onnx_graph import OnnxGraph
from oasis.networks.loading.onnx_model import CONVENTION_KEY, OnnxModule
from oasis.networks.loading.onnx_reference import ReferenceSession
from oasis.networks.spec import ModelSpec
from oasis.profiling.flops import count_flops


class Net(nn.Module):
    """Upscales the centre frame of a window, which comes in some layout."""

    def __init__(self, window: int = 1, channels: int = 3, layout: str = "bchw", stride: int = 1) -> None:
        super().__init__()
        torch.manual_seed(0)
        self.window, self.channels, self.layout, self.stride = window, channels, layout, stride
        self.conv = nn.Conv2d(window * channels, channels * (2 * stride) ** 2, 3, stride, padding=1)

    def forward(self, frames: Tensor) -> Tensor:
        frames = frames.permute(0, 3, 1, 2) if self.layout == "bhwc" else frames.flatten(1, -3)
        centre = frames.narrow(1, self.window // 2 * self.channels, self.channels)
        output = F.interpolate(centre, scale_factor=2) + 0.02 * F.pixel_shuffle(self.conv(frames), 2 * self.stride)
        return output.permute(0, 2, 3, 1) if self.layout == "bhwc" else output


def export(module: nn.Module, path: Path, shape: tuple[int, ...], free: tuple[int, ...] = (2, 3)) -> Path:
    example = torch.zeros(shape, dtype=next(module.parameters(), torch.zeros(())).dtype)
    axes = {"input": {axis: f"axis{axis}" for axis in free}}
    with warnings.catch_warnings():
        warnings.simplefilter("ignore")
        torch.onnx.export(module.eval(), (example,), path, input_names=["input"], dynamic_axes=axes, dynamo=False)
    return path


def with_metadata(path: Path, text: str) -> Path:
    model = onnx.load(path)
    helper.set_model_props(model, {CONVENTION_KEY: text})
    onnx.save(model, path)
    return path


def clip(height: int = 21, width: int = 45) -> Tensor:
    return moving(6, height, width).transpose(0, 1)[None] / 127.5 - 1


@pytest.fixture(scope="module")
def window_file(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return export(Net(window=5), tmp_path_factory.mktemp("onnx") / "window.onnx", (1, 15, 8, 8))


@pytest.mark.slow
@pytest.mark.sampled(2)
@pytest.mark.parametrize(
    ("options", "shape", "free"),
    [
        ({}, (1, 3, 8, 8), (0, 2, 3)),
        ({"window": 5}, (1, 15, 8, 8), (2, 3)),
        ({"window": 5, "layout": "btchw"}, (1, 5, 3, 8, 8), (3, 4)),
        ({"window": 3, "layout": "btchw"}, (1, 3, 3, 8, 8), (3, 4)),
        ({"channels": 1}, (1, 1, 8, 8), (2, 3)),
        ({"channels": 1, "window": 3}, (1, 3, 8, 8), (2, 3)),
        ({"layout": "bhwc"}, (1, 8, 8, 3), (1, 2)),
        ({"stride": 4}, (1, 3, 8, 8), (2, 3)),
    ],
    ids=str,
)
def test_a_file_gives_the_output_and_flops_of_its_network(
    tmp_path: Path, options: dict[str, Any], shape: tuple[int, ...], free: tuple[int, ...]
) -> None:
    net = Net(**options)
    loaded = loader.load(export(net, tmp_path / "net.onnx", shape, free))
    convention = {"layout": net.layout, "channels": "y" if net.channels == 1 else "rgb", "size_multiple": net.stride}
    original = loader.load(net, window=net.window if net.window > 1 else None, **convention)
    torch.testing.assert_close(loaded.model(clip()), original.model(clip()), atol=1e-5, rtol=0)
    counted, expected = (oasis.profile_model(model, (7, 181, 322), device="cpu") for model in (loaded, original))
    assert (counted.flops, counted.parameters) == (expected.flops, expected.parameters)


@pytest.mark.slow
def test_a_float16_file_runs(tmp_path: Path) -> None:
    loaded = loader.load(export(Net().half(), tmp_path / "half.onnx", (1, 3, 8, 8)))
    torch.testing.assert_close(loaded.model(clip()), loader.load(Net()).model(clip()), atol=4e-3, rtol=0)


@pytest.mark.slow
@pytest.mark.parametrize("size", [(24, 32), (25, 33), (61, 70), (9, 70)], ids=str)
def test_a_fixed_size_is_padded_or_tiled_without_seams(tmp_path: Path, size: tuple[int, int]) -> None:
    loaded = loader.load(export(Net(), tmp_path / "fixed.onnx", (1, 3, 24, 32), free=()))
    output, expected = (model.model(clip(*size)) for model in (loaded, loader.load(Net())))
    rows = slice(-2 if size[0] < 24 else None)  # padding changes what the last row sees
    torch.testing.assert_close(output[..., rows, :], expected[..., rows, :], atol=1e-5, rtol=0)
    assert oasis.profile_model(loaded, (1, *size), device="cpu").flops % (2 * 24 * 32 * 12 * 27) == 0


def test_metadata_is_honoured_and_options_override_it(tmp_path: Path) -> None:
    stated = {"scale": 2, "window": 3, "window_target": 2, "window_padding": "reflection", "size_multiple": 4}
    path = with_metadata(export(Net(window=3), tmp_path / "net.onnx", (1, 9, 8, 8)), json.dumps(stated))
    loaded, changed = loader.load(path), loader.load(path, window_padding="replicate")
    assert stated.items() <= loaded.model.convention.declared().items()
    assert changed.model.convention.window_padding == "replicate" and changed.code_sha256 != loaded.code_sha256
    assert loader.load(loaded.spec).model.convention == loaded.model.convention


@pytest.mark.parametrize("text", ["{", "[1]", '{"scale": 0}', '{"colour": 1}', '{"scale": 3}', '{"min_size": 99999}'])
def test_wrong_metadata_is_an_error(tmp_path: Path, text: str) -> None:
    with pytest.raises(UserError, match="net"):
        loader.load(with_metadata(export(Net(), tmp_path / "net.onnx", (1, 3, 8, 8)), text))


def graph_of(nodes: list[onnx.NodeProto], inputs: dict[str, Any], **weights: np.ndarray) -> onnx.ModelProto:
    graph = helper.make_graph(
        nodes,
        "graph",
        [helper.make_tensor_value_info(name, TensorProto.FLOAT, shape) for name, shape in inputs.items()],
        [helper.make_tensor_value_info("y", TensorProto.FLOAT, None)],
        [numpy_helper.from_array(array, name) for name, array in weights.items()],
    )
    return helper.make_model(graph, opset_imports=[helper.make_opsetid("", 17)], ir_version=8)


@pytest.mark.slow
def test_damaged_and_unsuitable_files_are_errors(tmp_path: Path, window_file: Path) -> None:
    image, content = [1, 3, "h", "w"], window_file.read_bytes()
    graphs = {
        "2 inputs": graph_of([helper.make_node("Add", ["x", "z"], ["y"])], {"x": image, "z": image}),
        "shape 1x10": graph_of([helper.make_node("Relu", ["x"], ["y"])], {"x": [1, 10]}),
        "to 1x3x1x1": graph_of([helper.make_node("GlobalAveragePool", ["x"], ["y"])], {"x": image}),
        "Unheard": graph_of([helper.make_node("Unheard", ["x"], ["y"])], {"x": image}),
    }
    contents = {problem: graph.SerializeToString() for problem, graph in graphs.items()}
    contents |= {"no complete": b"", "cannot be read": content[: len(content) // 2], "complete": b"<html>Not found"}
    for problem, damaged in contents.items():
        (tmp_path / "bad.onnx").write_bytes(damaged)
        with pytest.raises(UserError, match=rf"bad\.onnx.*{problem}"):
            loader.load(tmp_path / "bad.onnx")


@pytest.mark.slow
def test_external_weights_are_read_and_missed(tmp_path: Path, window_file: Path) -> None:
    path = tmp_path / "split.onnx"
    onnx.save(onnx.load(window_file), path, save_as_external_data=True, location="split.data")
    assert loader.load(path).model(clip()).equal(loader.load(window_file).model(clip()))
    (tmp_path / "split.data").unlink()
    with pytest.raises(UserError, match="external weights"):
        loader.load(path)


@pytest.mark.parametrize(
    ("options", "advice"),
    [({"device": "cuda"}, "--device cpu"), ({"dtype": "float16"}, "--dtype"), ({"weights": "a.pth"}, "--weights")],
)
def test_options_that_cannot_apply_are_errors(window_file: Path, options: dict[str, str], advice: str) -> None:
    with pytest.raises(UserError, match=advice):
        loader.load(window_file, **options)


class Mixed(nn.Module):
    def __init__(self) -> None:
        super().__init__()
        self.up, self.grouped = nn.ConvTranspose2d(3, 8, 4, 2, 1), nn.Conv2d(8, 8, 3, groups=4, dilation=2)
        self.linear, self.head = nn.Linear(8, 6), nn.Linear(6, 4)

    def forward(self, image: Tensor) -> Tensor:
        tokens = self.linear(self.grouped(self.up(image)).flatten(2).transpose(1, 2))[:, : image.shape[2] // 2]
        attended = F.scaled_dot_product_attention(tokens[None], tokens[None], tokens[None])[0]
        return self.head(torch.einsum("bnc,bnd->bcd", attended, tokens)[0])


@pytest.mark.slow
@pytest.mark.parametrize("name", ["mixed", "rlfn"])
def test_flops_of_a_graph_are_those_of_torch(tmp_path: Path, name: str) -> None:
    module = Mixed() if name == "mixed" else networks.build(name).network
    graph = OnnxModule(export(module, tmp_path / "net.onnx", (1, 3, 32, 32)).read_bytes())
    for image in (torch.zeros(1, 3, 19, 23), torch.zeros(1, 3, 40, 17)):
        assert count_flops(graph, image).total == count_flops(module, image).total
        assert graph(image.to("meta"))[0].shape == module(image).shape


def test_quantised_convolutions_are_counted_and_unknown_work_is_named() -> None:
    nodes = [
        helper.make_node("QuantizeLinear", ["x", "step"], ["q"]),
        helper.make_node("DequantizeLinear", ["q", "step"], ["image"]),
        helper.make_node("DequantizeLinear", ["w", "steps"], ["weight"], axis=0),
        helper.make_node("Conv", ["image", "weight"], ["y"], pads=[1] * 4),
        helper.make_node("Fused", ["y"], ["z"], domain="vendor"),
    ]
    weights = {"w": np.ones((8, 3, 3, 3), np.int8), "step": np.array(1, np.float32), "steps": np.ones(8, np.float32)}
    cost = OnnxGraph(graph_of(nodes, {"x": [1, 3, "h", "w"]}, **weights)).cost([(1, 3, 10, 20)])
    assert (cost.flops, cost.parameters, cost.output_shapes) == (2 * 200 * 216, 216, ((1, 8, 10, 20),))
    assert cost.uncounted == {"QuantizeLinear": 1, "DequantizeLinear": 1, "onnx::Fused": 1}


@pytest.mark.slow
def test_upscale_and_flops_take_a_file(tmp_path: Path, window_file: Path, capsys: pytest.CaptureFixture[str]) -> None:
    write_clip(tmp_path / "lq", moving(6, 21, 45), 25)
    model = ["--model", str(window_file), "--device", "cpu"]
    assert main(["upscale", str(tmp_path / "lq"), f"{tmp_path}/sr.mkv", "--lossless", *model]) == 0
    expected = (loader.load(Net(window=5), window=5).model(clip())[0].transpose(0, 1).clamp(-1, 1) + 1) * 127.5
    assert (read_clip(tmp_path / "sr.mkv").frames - expected).abs().max() < 0.51
    assert main(["flops", "--size", "2x16x16", "--time", "--rounds", "1", *model]) == 0
    assert "frames/s" in capsys.readouterr().out


@pytest.mark.slow
@pytest.mark.usefixtures("undrawn")
def test_bench_scores_counts_and_times_a_file(
    tmp_path: Path, window_file: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    use_cost_size(monkeypatch, "2x24x32")
    monkeypatch.setattr("oasis.benchmark.leaderboard.figures.write_plots", lambda *_: [])
    gt = moving(6, 64, 96)
    for name in ("gt", "lq"):
        (tmp_path / "data" / name).mkdir(parents=True)
    write_clip(tmp_path / "data/gt/a", gt, 25)
    write_clip(tmp_path / "data/lq/a", F.avg_pool2d(gt.float(), 2).round().byte(), 25)
    methods = {
        "file": window_file,
        "declared": ModelSpec(str(window_file), window_padding="replicate"),
        "torch": loader.load(Net(window=5), window=5),
    }
    result = oasis.bench(methods, data=tmp_path / "data", metrics="psnr", out=tmp_path / "out", device="cpu")
    scores = result.values.query("measure == 'psnr'")["value"]
    assert len(scores) == 3 and scores.max() - scores.min() < 0.01
    assert [x.flops.value for x in costs_of(result.rows).values()] == [2 * 24 * 32 * 12 * 15 * 9] * 3
    assert list(result.values.dropna(subset="peak_memory_bytes")["method"].unique()) == ["torch"]
    assert all(costs_of(result.rows)[name].time.value for name in methods)


def in_onnxruntime(model: bytes | Path, image: Tensor) -> Tensor:
    options = onnxruntime.SessionOptions()
    options.add_session_config_entry("session.x64quantprecision", "1")  # no saturation without VNNI
    session = onnxruntime.InferenceSession(model, options)
    return torch.from_numpy(session.run(None, {session.get_inputs()[0].name: image.numpy()})[0])


def one_node(operator: str, *constants: Any, opset: int = 19, **attributes: Any) -> bytes:
    names = ["" if value is None else f"constant{index}" for index, value in enumerate(constants)]
    weights = [numpy_helper.from_array(value, name) for name, value in zip(names, constants, strict=True) if name]
    ports = [helper.make_tensor_value_info(name, TensorProto.FLOAT, [1, 3, name + "h", name + "w"]) for name in "xy"]
    graph = helper.make_graph(
        [helper.make_node(operator, ["x", *names], ["y"], **attributes)], "node", *zip(ports), weights
    )
    return helper.make_model(graph, opset_imports=[helper.make_opsetid("", opset)], ir_version=9).SerializeToString()


KERNEL = np.random.default_rng(0).normal(size=(3, 3, 4, 3)).astype(np.float32)


@pytest.mark.parametrize("padding", [{"auto_pad": "SAME_UPPER"}, {"auto_pad": "SAME_LOWER"}, {"pads": [1, 0, 2, 1]}])
def test_the_second_implementation_agrees_with_onnx_runtime(padding: dict[str, Any]) -> None:
    window = {"kernel_shape": [4, 3], "strides": [2, 2], **padding}
    models = [one_node(name, KERNEL, **window) for name in ("Conv", "ConvTranspose")]
    models += [one_node("MaxPool", **window), *(one_node("AveragePool", count_include_pad=n, **window) for n in (0, 1))]
    models += [one_node("Softmax", opset=11), one_node("Upsample", np.float32([1, 1, 2, 2]), opset=9, mode="linear")]
    image = clip(10, 13)[:, :, 0]
    for model in models:
        torch.testing.assert_close(ReferenceSession(model)(image)[0], in_onnxruntime(model, image), atol=1e-5, rtol=0)


def test_an_attribute_that_openvino_ignores_is_computed_and_named(tmp_path: Path) -> None:
    pillow = {"mode": "cubic", "cubic_coeff_a": -0.5, "exclude_outside": 1}
    (tmp_path / "net.onnx").write_bytes(one_node("Resize", None, np.float32([1, 1, 4, 4]), **pillow))
    loaded = loader.load(tmp_path / "net.onnx")
    torch.testing.assert_close(loaded.model(clip()), loader.load("bicubic").model(clip()), atol=1e-5, rtol=0)
    assert isinstance(loaded.model.network.graph.session, Session) or "exclude_outside=1" in loaded.assumed[-1]


class Unpadded(nn.Module):
    """Enlarges frames, and loses a border."""

    def __init__(self, scale: int, lost: int) -> None:
        super().__init__()
        self.scale, self.kept = scale, slice(lost // 2, lost // 2 - lost)

    def forward(self, frames: Tensor) -> Tensor:
        return F.interpolate(frames, scale_factor=self.scale)[..., self.kept, self.kept]


@pytest.mark.parametrize(
    ("scale", "lost", "source"),
    [*((*case, "module") for case in ((1, 12), (2, 1), (3, 8), (2, 32), (2, 72))), (2, 28, "free"), (3, 7, "fixed")],
)
def test_a_lost_border_is_made_up_for_in_place(tmp_path: Path, scale: int, lost: int, source: str) -> None:
    net: Any = Unpadded(scale, lost)
    if source != "module":
        net = export(net, tmp_path / "net.onnx", (1, 3, 24, 32), (2, 3) if source == "free" else ())
    loaded = loader.load(net)
    assert (loaded.model.scale, loaded.model.convention.lost_pixels, len(loaded.assumed)) == (scale, lost, 1)
    for frames in (clip(41, 45), clip(5, 9)):
        torch.testing.assert_close(loaded.model(frames), F.interpolate(frames, scale_factor=(1, scale, scale)))


class Attentive(nn.Module):
    """Has most of the layers for which ONNX Runtime has quantised operators of its own."""

    def __init__(self) -> None:
        super().__init__()
        torch.manual_seed(0)
        self.first, self.last = nn.Conv2d(3, 8, 3, padding=1), nn.Conv2d(16, 12, 3, padding=1)
        self.gate, self.mix = nn.Linear(8, 8), nn.Linear(8, 8)

    def forward(self, frames: Tensor) -> Tensor:
        features = F.leaky_relu(self.first(frames), 0.1)
        gated = features * self.gate(F.adaptive_avg_pool2d(features, 1).flatten(1)).sigmoid()[..., None, None]
        mixed = self.mix(features.permute(0, 2, 3, 1)).softmax(-1).permute(0, 3, 1, 2)
        return F.pixel_shuffle(self.last(torch.cat([gated + features, mixed], 1)), 2)


class Calibration(quantization.CalibrationDataReader):
    def __init__(self) -> None:
        self.frames = iter(clip().unbind(2))

    def get_next(self) -> Any:
        return next(({"input": (frame.numpy() + 1) / 2} for frame in self.frames), None)


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["QOperator", "QDQ", "dynamic"])
def test_a_graph_that_onnx_runtime_quantised_runs_and_is_counted_fully(tmp_path: Path, kind: str) -> None:
    net, path, image = Attentive(), tmp_path / "int8.onnx", (clip()[:, :, 0] + 1) / 2
    source = export(net, tmp_path / "float.onnx", (1, 3, 8, 8))
    options = {"per_channel": True, "weight_type": quantization.QuantType.QUInt8}
    if kind == "dynamic":
        quantization.quantize_dynamic(source, path, **options)
    else:
        options |= {"quant_format": quantization.QuantFormat[kind], "activation_type": quantization.QuantType.QUInt8}
        quantization.quantize_static(source, path, Calibration(), **options)
    graph = loader.load(path, scale=2, value_range="0..1", size_multiple=1, min_size=1).model.network.graph
    cost, expected = graph.external_cost(image), in_onnxruntime(path, image)
    assert (cost.flops, cost.parameters) == (count_flops(net, image).total, sum(x.numel() for x in net.parameters()))
    assert (graph(image)[0] - expected).std() < 0.02 * expected.std()


def test_packed_weights_and_fused_layers_run_and_are_counted() -> None:
    random = np.random.default_rng(0)
    weights = {"kernel": KERNEL, "packed": random.integers(256, size=(5, 2, 8), dtype=np.uint8)}
    weights |= {"scales": random.random(10, np.float32), "zeros": random.integers(256, size=5, dtype=np.uint8)}
    vendor = {"domain": "com.microsoft"}
    nodes = [
        helper.make_node(
            "FusedConv", ["x", "kernel"], ["a"], activation="LeakyRelu", activation_params=[0.2], **vendor
        ),
        helper.make_node("Gelu", ["a"], ["b"], **vendor),
        helper.make_node("MatMulNBits", ["b", "packed", "scales", "zeros"], ["y"], K=32, N=5, block_size=16, **vendor),
    ]
    model = graph_of(nodes, {"x": [1, 3, 6, 34]}, **weights)
    model.opset_import.append(helper.make_opsetid("com.microsoft", 1))
    model.opset_import[0].version, model.ir_version = 19, 9
    graph, image = OnnxModule(model.SerializeToString()), clip(6, 34)[:, :, 0]
    torch.testing.assert_close(graph(image)[0], in_onnxruntime(model.SerializeToString(), image), atol=1e-3, rtol=1e-3)
    cost = graph.external_cost(image)
    assert (cost.flops, cost.parameters) == (2 * 3 * 32 * (KERNEL.size + 3 * 5), KERNEL.size + 32 * 5)
