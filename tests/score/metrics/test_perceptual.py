import dataclasses
import json
import re
import sys
from collections.abc import Callable
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest import mock

import numpy as np
import piq
import pytest
import scipy.io
import torch
from einops import rearrange
from messages import raises_about
from numpy.typing import NDArray
from safetensors.numpy import load_file
from safetensors.torch import save_file
from torch import Tensor, nn

from oasis.data import weights
from oasis.data.video.reading import frame_tensors
from oasis.score.metrics import cpu_networks, loading, perceptual, sharing
from oasis.score.metrics.meter import Frame, Setting, measure_clip
from oasis.score.registry import METRICS

cv2 = pytest.importorskip("cv2", exc_type=ImportError)

Shared = Callable[[str], Path]
State = dict[str, Tensor]


@pytest.fixture
def golden(shared: Shared) -> tuple[dict[str, NDArray[np.uint8]], dict[str, Any]]:
    expected = json.loads(shared("golden/metrics/expected.json").read_text())["metrics"]
    return load_file(shared("golden/metrics/inputs.safetensors")), expected


measured = partial(measure_clip, perceptual.make)


def make_image(height: int, width: int, seed: int = 0) -> NDArray[np.uint8]:
    return np.random.default_rng(seed).integers(0, 256, (1, height, width, 3), dtype=np.uint8)


def save_trunk(recipe: SimpleNamespace, mapping: dict[str, str], shapes: dict[str, Any], path: Path) -> None:
    state = {
        theirs: torch.from_numpy(recipe.recipe_perceptual(ours, shapes[ours], 6001)) for ours, theirs in mapping.items()
    }
    save_file({name: value.contiguous() for name, value in state.items()}, path)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("net", "file"), [("alex", "alexnet_features.safetensors"), ("vgg", "vgg16_features.safetensors")]
)
def test_lpips_equals_the_package(
    net: Any, file: str, folder: Path, recipe: SimpleNamespace, golden: Any, shared: Shared
) -> None:
    names = json.loads(shared(f"golden/metrics/mapping_lpips_{net}.json").read_text())
    save_trunk(recipe, names["lpips_to_torchvision"], names["shapes"], folder / file)
    inputs, expected = golden
    expected = expected["perceptual_with_recipe_trunk"]

    before = torch.random.get_rng_state()
    result = measured([f"lpips@{net}"], inputs["pred_u8"], inputs["gt_u8"])[f"lpips@{net}"]
    assert torch.equal(torch.random.get_rng_state(), before)
    np.testing.assert_allclose(result.series, expected[f"lpips_{net}_per_frame"], atol=1e-4)

    network = perceptual.lpips_network(net)
    crop = [Frame(frame[16:48, 16:80]).tensor for frame in (*inputs["gt_u8"][:2], *inputs["pred_u8"][:2])]
    change = 100 * abs(network(crop[0], crop[1]) - network(crop[2], crop[3]))
    assert float(change) == pytest.approx(expected[f"tLP100_{net}_per_pair_crop8x8"][0], abs=1e-2)

    if net == "alex":
        tecogan = measured(["lpips@tecogan"], inputs["pred_u8"], inputs["gt_u8"])["lpips@tecogan"]
        cropped = measured(["lpips@alex"], inputs["pred_u8"][2:-2, 16:48, 16:80], inputs["gt_u8"][2:-2, 16:48, 16:80])
        assert tecogan.numbers == (2, 3, 4, 5)
        assert tecogan.series == pytest.approx(cropped["lpips@alex"].series, abs=1e-7)


@pytest.mark.slow
def test_dists_equals_the_reference_also_with_shared_features(
    folder: Path, recipe: SimpleNamespace, golden: Any
) -> None:
    inputs, expected = golden
    expected = expected["perceptual_with_recipe_trunk"]
    shapes = expected["dists_keys"]
    mapping = {
        key: f"features.{key.partition('.')[2]}" for key in shapes if re.fullmatch(r"stage.*\.(weight|bias)", key)
    }
    save_trunk(recipe, mapping, shapes, folder / "vgg16_features.safetensors")
    learned = {key: torch.from_numpy(recipe.recipe_perceptual(key, shapes[key], 6001)) for key in ("alpha", "beta")}
    torch.save(learned, folder / "DISTS_weights-f5e65c96.pth")
    result = measured(["dists@pyiqa"], inputs["pred_u8"], inputs["gt_u8"])["dists@pyiqa"]
    np.testing.assert_allclose(result.series, expected["dists_per_frame"], atol=1e-4)

    output, gt = Frame(inputs["pred_u8"][0]), Frame(inputs["gt_u8"][0])
    setting = Setting(clip="clip", frames=1, height=len(gt.rgb), width=gt.rgb.shape[1])
    passes = mock.Mock(wraps=cpu_networks.run_layers)
    with mock.patch.object(cpu_networks, "run_layers", passes), sharing.between_outputs(3):
        for _ in range(3):
            meter = perceptual.make(["dists@pyiqa"], setting)
            meter.add(Frame(output.rgb), gt)
            assert meter.result()["dists@pyiqa"].value == result.series[0]
    assert passes.call_count == 3 + 1  # the ground truth once


def test_niqe_equals_basicsr_and_pyiqa(folder: Path, golden: Any, shared: Shared) -> None:
    for file in ("niqe_pris_params.npz", "niqe_modelparameters.mat"):
        (folder / file).symlink_to(shared(f"data/weights/{file}"))
    inputs, expected = golden
    images = np.stack([inputs["niqe_image_u8"], inputs["niqe_image_blurred_u8"]])
    result = measured(["niqe@basicsr", "niqe@pyiqa"], images)
    np.testing.assert_allclose(result["niqe@basicsr"].series, expected["niqe_basicsr_y"], atol=1e-4)
    np.testing.assert_allclose(result["niqe@pyiqa"].series, expected["niqe_pyiqa_yiq_basicsr_params"], atol=0.02)
    # pyiqa rounds float32 luma: where exact halves fall depends on the processor, and some fifty pixels have one.


def test_imqualitys_brisque_lies_where_it_was_seen(folder: Path, shared: Shared) -> None:
    (folder / "brisque_svr.npz").symlink_to(shared("data/weights/brisque_svr.npz"))
    first = next(iter(frame_tensors(shared("data/peers/vid4_calendar/gt.mkv"))))
    clean = rearrange(first, "c h w -> h w c").numpy().copy()
    blocky = cv2.imdecode(cv2.imencode(".jpg", clean, [cv2.IMWRITE_JPEG_QUALITY, 8])[1], cv2.IMREAD_COLOR)
    recorded = np.stack([clean, blocky, cv2.GaussianBlur(clean, (0, 0), 3)])
    good, bad, worst = measured(["brisque@imquality"], recorded)["brisque@imquality"].series
    assert good < 10 < 30 < bad < 60 < worst < 71  # about what shared/data/MANIFEST.csv says of Vid4


def test_imqualitys_brisque_is_its_regression_on_piqs_statistics(folder: Path, shared: Shared) -> None:
    (folder / "brisque_svr.npz").symlink_to(shared("data/weights/brisque_svr.npz"))
    small = make_image(24, 30, seed=1)[0]
    smooth = cv2.GaussianBlur(cv2.resize(small, (120, 96), interpolation=cv2.INTER_CUBIC), (0, 0), 1)
    luma = torch.from_numpy((smooth @ np.array([0.299, 0.587, 0.114])).round().astype(np.float32))[None, None]
    theirs = sys.modules["piq.brisque"]
    half = theirs.imresize(luma, sizes=(48, 60))
    recorded = torch.cat([theirs._natural_scene_statistics(scale) for scale in (luma, half)], dim=-1)[0].numpy()
    model = np.load(folder / "brisque_svr.npz")
    scaled = 2 * (recorded - model["feat_min"]) / (model["feat_max"] - model["feat_min"]) - 1
    kernels = [np.exp(-float(model["gamma"]) * np.square(scaled - vector).sum()) for vector in model["sv"]]
    expected = float(np.dot(model["sv_coef"].ravel(), kernels)) - float(model["rho"])
    assert measured(["brisque@imquality"], smooth[None])["brisque@imquality"].value == pytest.approx(expected, abs=0.1)


def test_pyiqas_brisque_equals_piqs(folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    generator = torch.Generator().manual_seed(0)
    model = (torch.randn(50, generator=generator), torch.rand(50, 36, generator=generator) * 2 - 1)
    torch.save(model, folder / "brisque_svm_weights.pth")
    monkeypatch.setattr(sys.modules["piq.brisque"], "load_url", lambda *_, **__: tuple(part.clone() for part in model))
    small = make_image(24, 30)[0]
    smooth = cv2.GaussianBlur(cv2.resize(small, (120, 96), interpolation=cv2.INTER_CUBIC), (0, 0), 1)
    result = measured(["brisque@pyiqa"], smooth[None])["brisque@pyiqa"].value
    assert result == pytest.approx(float(piq.brisque(Frame(smooth).tensor, data_range=1.0)), abs=0.02)


@pytest.mark.slow
def test_pi_is_made_of_nrqm_and_niqe_of_matlabs_luma(folder: Path, shared: Shared) -> None:
    save_nrqm(folder / "NRQM_model.mat")
    for file in ("niqe_pris_params.npz", "niqe_modelparameters.mat"):
        (folder / file).symlink_to(shared(f"data/weights/{file}"))
    frames = make_image(104, 106)
    whole = {name: result.value for name, result in measured(["nrqm@pyiqa", "pi@pyiqa"], frames).items()}
    inner = measured(["niqe@basicsr"], frames[:, 4:-4, 4:-4])["niqe@basicsr"].value  # the same parameters
    assert whole["nrqm@pyiqa"] == pytest.approx(7 + 0.5)
    assert whole["pi@pyiqa"] == pytest.approx((10 - 7.5 + inner) / 2, abs=1e-3)


def test_the_smallest_frames_are_measured(folder: Path, shared: Shared) -> None:
    save_nrqm(folder / "NRQM_model.mat")
    torch.save((torch.ones(2), torch.rand(2, 36)), folder / "brisque_svm_weights.pth")
    for file in ("niqe_pris_params.npz", "niqe_modelparameters.mat", "brisque_svr.npz"):
        (folder / file).symlink_to(shared(f"data/weights/{file}"))
    for name in ("nrqm@pyiqa", "pi@pyiqa", "niqe@pyiqa", "niqe@basicsr", "brisque@pyiqa", "brisque@imquality"):
        side = METRICS[name].smallest
        assert np.isfinite(measured([name], make_image(side, side))[name].value), name


def save_nrqm(path: Path) -> None:
    """Write three forests of one tree each, which say 7, 2 and 4 of any image, and a regression on them to 7.5."""

    def forest(prediction: float) -> dict[str, Any]:
        leaf = np.zeros((1, 1))
        fields = {"ldau": leaf, "rdau": leaf, "x": leaf, "y": leaf, "threshold": leaf + 0.5}
        return fields | {"prediction": leaf + prediction, "attribute": np.ones((1, 1), dtype=np.int32)}

    cells = np.empty((1, 3), dtype=object)
    cells[0] = [forest(7), forest(2), forest(4)]
    scipy.io.savemat(path, {"model": {"linear": np.array([[0.5], [1.0], [2.0], [-1.0]]), "rf": cells}})


def shell(state: State) -> State:
    """Return tensors of the same names and shapes that take no room in a file."""
    return {name: torch.full((1,), 0.01, dtype=value.dtype).expand(value.shape) for name, value in state.items()}


def musiq() -> tuple[str, State]:
    from pyiqa.archs.musiq_arch import MUSIQ

    return "musiq_koniq_ckpt-e95806b9.pth", MUSIQ(pretrained=False).state_dict()


def maniqa() -> tuple[str, State]:
    from pyiqa.archs.maniqa_arch import MANIQA

    with loading.without_trunk_downloads():
        return "ckpt_koniq10k.pt", MANIQA(pretrained=False, scale=0.8).state_dict()


@pytest.mark.slow
@pytest.mark.parametrize(("name", "network"), [("musiq@pyiqa", musiq), ("maniqa@pyiqa", maniqa)])
def test_networks_take_all_of_their_tensors_or_none(
    name: str, network: Any, folder: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    file, state = network()
    whole = shell(state)
    lacking = dict(whole)
    first = next(iter(lacking))
    del lacking[first]
    torch.save(lacking, folder / file)
    with pytest.raises(ValueError, match=f"{file} .*weights.*{re.escape(first)}"):
        measured([name], make_image(40, 48))

    torch.save({f"module.{key}": value for key, value in whole.items()}, folder / ("again-" + file))
    for key, weight in weights.WEIGHTS.items():
        if weight.file == file:
            monkeypatch.setitem(weights.WEIGHTS, key, dataclasses.replace(weight, file="again-" + file))
    meter = perceptual.make([name], Setting(clip="clip", frames=1, height=40, width=48))
    if name == "musiq@pyiqa":  # MANIQA's 20 crops take too long here
        meter.add(Frame(make_image(40, 48)[0]), None)
        assert np.isfinite(meter.result()[name].value)


class Nest(nn.Module):
    """A module whose only use is that TorchScript stores its tensors under the given names."""

    def __init__(self, state: State) -> None:
        super().__init__()
        for name, value in state.items():
            if "." not in name:
                self.register_buffer(name, value)
        for child in sorted({name.partition(".")[0] for name in state if "." in name}):
            inside = {name.partition(".")[2]: value for name, value in state.items() if name.partition(".")[0] == child}
            self.add_module(child, Nest(inside))

    def forward(self, x: Tensor) -> Tensor:
        return x


@pytest.mark.filterwarnings("ignore::FutureWarning", "ignore::DeprecationWarning")
@pytest.mark.parametrize("size", [(1, 1, 1), (1, 7, 9), (2, 3, 2)])
def test_attention_pooling_of_clip_iqa_equals_pyiqas(size) -> None:
    with loading.clip_importable():
        from pyiqa.archs.clip_model import AttentionPool2d
    torch.manual_seed(0)
    pool, features = AttentionPool2d(7, 32, 4, 16).eval(), 3 * torch.randn(size[0], 32, *size[1:])
    torch.testing.assert_close(perceptual._pool_by_attention(pool, features), pool(features))


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore::FutureWarning", "ignore::DeprecationWarning")
@pytest.mark.parametrize("file", ["clip-rn50-openai.safetensors", "RN50.pt"])
def test_clip_iqa_equals_openais_package(folder: Path, monkeypatch: pytest.MonkeyPatch, file: str) -> None:
    from torch.jit._serialization import save as save_archive  # torch 2.16 has taken both out of torch.jit
    from torch.jit._trace import trace

    def save(state: State, path: Path) -> None:
        if path.suffix == ".safetensors":
            return save_file(state, path)
        sizes = {"input_resolution": 64, "context_length": 77, "vocab_size": 49408}  # as in OpenAI's archive
        stored = {name: value.half() if value.ndim > 1 else value for name, value in state.items()}
        stored |= {name: torch.tensor(size) for name, size in sizes.items()}
        return save_archive(trace(Nest(stored), torch.zeros(1)), path)

    with loading.clip_importable():
        from pyiqa.archs.clip_model import CLIP
    with torch.random.fork_rng(devices=[]):
        torch.manual_seed(0)
        small = CLIP(16, 64, (1, 1, 1, 1), 2, None, 77, 49408, 64, 1, 1)
    state = {name: value.detach() for name, value in small.state_dict().items()}
    save(state, folder / file)
    frames = make_image(40, 70)
    result = measured(["clipiqa@pyiqa"], frames)["clipiqa@pyiqa"].value
    with loading.clip_importable():
        import clip
        from clip.model import CLIP as OpenAI
    prompts = ["Good image", "bad image", "Sharp image", "blurry image", "sharp edges", "blurry edges"]
    prompts += ["High resolution image", "low resolution image", "Noise-free image", "noisy image"]
    mean, std = torch.tensor([[0.48145466, 0.4578275, 0.40821073], [0.26862954, 0.26130258, 0.27577711]])[
        ..., None, None
    ]
    with torch.no_grad():
        theirs = OpenAI(16, 64, (1, 1, 1, 1), 2, None, 77, 49408, 64, 1, 1)  # of the package, not pyiqa's copy
        theirs.load_state_dict({name: value.half().float() for name, value in state.items()})  # stored in float16
        theirs.eval().visual.attnpool.positional_embedding = nn.Parameter(torch.zeros(1 * 2 + 1, 64))  # 40x70 at 1/32
        logits, _ = theirs((Frame(frames[0]).tensor - mean) / std, clip.tokenize(prompts))
    assert result == pytest.approx(float(logits.reshape(5, 2).softmax(dim=1)[:, 0].mean()), abs=1e-3)

    lacking = {name: value for name, value in state.items() if name != "visual.bn1.weight"}
    save(lacking, folder / f"less-{file}")
    monkeypatch.setitem(
        weights.WEIGHTS, "clipiqa", dataclasses.replace(weights.WEIGHTS["clipiqa"], file=f"less-{file}")
    )
    with raises_about(f"less-{file} CLIP visual.bn1.weight"):
        measured(["clipiqa@pyiqa"], frames)
