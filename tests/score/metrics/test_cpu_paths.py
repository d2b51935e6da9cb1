"""The fast CPU implementations against the packages' own forward passes."""

import copy
import math
from functools import cache

import numpy as np
import pytest
import torch
from PIL import Image
from safetensors.torch import save_file
from skimage import data
from torch import nn

from oasis.score.metrics import cpu_networks, loading, lpips_features, niqe, perceptual, strips
from oasis.score.metrics.meter import Frame

pytest.importorskip("cv2", exc_type=ImportError)

TEXTURED = ("photograph", "black bars", "white bars", "ramp", "posterised")


@pytest.fixture(autouse=True)
def small_strips(monkeypatch):
    """Let small frames take the paths of large ones."""
    monkeypatch.setattr(strips, "STRIP_PIXELS", 32)
    monkeypatch.setattr(strips, "WINOGRAD_PIXELS", 40)
    monkeypatch.setattr(strips, "WINOGRAD_STRIP_PIXELS", 60)
    monkeypatch.setattr(strips, "WINOGRAD_CHANNELS", 8)
    with torch.no_grad(), torch.random.fork_rng(devices=[]):
        torch.manual_seed(0)
        yield


def make_frame(kind, height, width, reduced=1):
    rgb = np.array(Image.fromarray(data.astronaut()).reduce(reduced).resize((width, height)))
    if kind.endswith("bars"):
        rgb[: height // 3] = rgb[:, -width // 5 :] = 255 * (kind == "white bars")
    elif kind == "ramp":
        rgb[: height // 2] = np.arange(width)[:, None] // 2
    elif kind == "flat":
        rgb[:] = 200 + reduced
    return Frame(rgb // 64 * 64 + 7 if kind == "posterised" else rgb)


def randomise(network):
    for module in network.modules():
        if isinstance(module, nn.Conv2d) and module.weight.is_meta:
            module.to_empty(device="cpu").reset_parameters()
            module.weight *= 6**0.5  # keeps the variance through a ReLU
        elif isinstance(module, nn.BatchNorm2d):
            for tensor in (module.weight, module.bias, module.running_mean, module.running_var):
                tensor += 0.5 * torch.rand_like(tensor)
    return network.eval()


@pytest.mark.parametrize(("size", "stride"), [(1, 1), (3, 1), (3, 2)])
def test_convolutions_in_strips_equal_torchs(size, stride):
    plain = randomise(nn.Sequential(nn.Conv2d(8, 5, size, stride, size // 2), nn.BatchNorm2d(5), nn.ReLU()))
    convolution = strips.Convolution(*plain[:2])
    for height, width in np.ndindex(18, 13):
        image = torch.randn(1, 8, height + 1, width + 1)
        parts = [part for _, part in strips.run_layers([convolution.with_relu()], strips.as_strip(image))]
        torch.testing.assert_close(strips.as_batch(torch.cat(parts)), plain(image), atol=5e-5, rtol=0)


@pytest.mark.parametrize("size", [3, 5])
def test_convolutions_of_whole_images_equal_torchs(size):
    plain = nn.Conv2d(8, 5, size, padding=size // 2)
    convolution = strips.Convolution(plain)
    for height, width in np.ndindex(18, 13):
        image = torch.randn(1, 8, height + 1, width + 1)
        torch.testing.assert_close(convolution.of_image(image), plain(image), atol=5e-5, rtol=0)


@cache
def random_dists():
    architecture = loading.pyiqa_class("DISTS")
    with loading.without_trunk_downloads():
        return randomise(architecture(pretrained=False))


@pytest.mark.slow
@pytest.mark.parametrize(("kind", "size"), [("photograph", (67, 45)), ("black bars", (48, 34)), ("flat", (17, 33))])
def test_dists_equals_pyiqas(kind, size):
    pair = [make_frame(kind, *size, reduced).tensor for reduced in (32, 1)]
    network = random_dists()
    assert float(cpu_networks.dists(network, *pair, lambda compute: compute())) == pytest.approx(
        float(network(*pair)), abs=1e-5
    )


@pytest.mark.slow
@pytest.mark.parametrize(("net", "size"), [("alex", (163, 141)), ("vgg", (37, 45))])
def test_lpips_equals_the_packages(net, size, tmp_path):
    import lpips

    with loading.without_trunk_downloads():
        backbone = randomise(lpips.LPIPS(net=net, pretrained=False, pnet_rand=True, verbose=False).net)
    path = tmp_path / "backbone.safetensors"
    save_file({f"features.{name.partition('.')[2]}": value for name, value in backbone.state_dict().items()}, path)
    theirs, ours = perceptual._load_lpips(net, path, "cpu"), lpips_features.Lpips(net, path, "cpu")
    for kind in ("photograph", "black bars", "flat"):
        pair = [make_frame(kind, *size, reduced) for reduced in (32, 1)]
        expected = float(theirs(*(frame.tensor for frame in pair), normalize=True))
        distance = ours.distance(*(ours.features(frame.pixels) for frame in pair))
        assert distance.item() == pytest.approx(expected, abs=1e-6)


@pytest.mark.filterwarnings("ignore::FutureWarning", "ignore::DeprecationWarning")
@pytest.mark.parametrize("size", [(32, 32), (33, 191), (263, 77), (318, 250)])
def test_clips_resnet_equals_pyiqas(size):
    with loading.clip_importable():
        from pyiqa.archs.clip_model import ModifiedResNet
    resnet = randomise(ModifiedResNet((2, 2, 1, 2), 16, 4, width=8))
    image = 20 * make_frame("black bars", *size).tensor
    torch.testing.assert_close(cpu_networks.clip_embedding(resnet, image), resnet(image))


@pytest.mark.slow
def test_musiq_equals_pyiqas():
    plain = loading.pyiqa_class("MUSIQ")(pretrained=False, num_layers=2, hidden_size=48).eval()
    reduced = copy.deepcopy(plain)
    cpu_networks.reduce_musiq_memory(reduced)
    image = make_frame("black bars", 67, 145).tensor  # not square, so some tokens are masked
    torch.testing.assert_close(reduced(image), plain(image))


@pytest.mark.parametrize("kind", TEXTURED)
@pytest.mark.parametrize("size", [(97, 131), (301, 203)])
def test_niqe_equals_pyiqas(kind, size, shared):
    path = shared("data/weights/niqe_modelparameters.mat")
    frame = make_frame(kind, *size)
    expected = float(loading.pyiqa_class("NIQE")(pretrained_model_path=str(path))(frame.tensor))
    assert perceptual._STATISTICS["niqe@pyiqa"](path)(frame, None) == pytest.approx(expected, abs=1e-3)


@pytest.mark.filterwarnings("error")
@pytest.mark.parametrize("level", [0, 16, 127, 255])
def test_niqe_of_a_flat_frame_is_nan(level):
    assert math.isnan(niqe.niqe(np.full((200, 300), level, dtype=np.float32), np.zeros(36), np.eye(36)))
