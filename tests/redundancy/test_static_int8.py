"""int8 survives content that the calibration clips lack, and its symmetric form meets TensorRT's rules."""

import numpy as np
import onnx_rules
import pytest
import torch
import torch.nn.functional as F
from PIL import ImageFont
from torch import nn

from oasis.data.video.reading import read_clip
from oasis.networks import loader
from oasis.networks.deploy.runtime import Session
from oasis.networks.inference import forward_clip
from oasis.redundancy import quality
from oasis.redundancy.executing import exporting
from oasis.redundancy.inputs import generated_clips
from oasis.redundancy.inputs.original_model import OriginalModel
from oasis.redundancy.inputs.samples import Cropping, read_samples
from oasis.redundancy.options import Options
from oasis.redundancy.ranking import static_int8
from oasis.score.metrics import of_tensors

KNOWN = {"layout": "bchw", "value_range": "0..1", "scale": 2, "size_multiple": 1, "min_size": 1, "stateful": False}


def cropping(size, scale, **options):
    return Cropping(frames=1, crop=size, scale=scale, max_clips=3, degradation="bicubic", **options)


def calibrated_at_night(model, device="cpu"):
    coarse = 0.3 * torch.rand(2, 3, 12, 12, generator=torch.Generator().manual_seed(0))
    clips = list(F.interpolate(coarse, (96, 96), mode="bilinear").split(1))
    return OriginalModel(model, read_samples(None, clips, cropping((24, 24), model.scale)), Options(device=device))


def small_network(device="cpu"):
    torch.manual_seed(0)
    layers = nn.Conv2d(3, 16, 3, padding=1), nn.ReLU(), nn.Conv2d(16, 16, 3, padding=1), nn.ConvTranspose2d(16, 3, 2, 2)
    return calibrated_at_night(loader.load(nn.Sequential(*layers), device=device, **KNOWN).model, device)


def in_int8(network, *, kept=(), **options):
    model = network.copy()
    names = [name for name in static_int8.parameters_of_original(network) if name not in kept]
    static_int8.attach_int8(network, model, names, **options)
    return model


def test_a_model_calibrated_at_night_keeps_white_and_saturated_frames():
    network = small_network()
    model = in_int8(network)
    for colour in ((1, 1, 1), (1, -1, -1), (-1, 1, -1), (-1, -1, 1), (1, 1, -1)):
        frame = torch.tensor(colour).float().view(1, 3, 1, 1, 1).expand(1, 3, 1, 12, 12)
        assert 0 < (forward_clip(model, frame) - forward_clip(network.model, frame)).abs().max() / 2 < 2 / 255


def test_the_drawn_clips_that_verify_share_no_generator_and_no_font_with_calibration(monkeypatch):
    for module, name in (
        (generated_clips, "_shapes_clip"),
        (generated_clips, "_test_card"),
        (ImageFont, "load_default"),
    ):
        monkeypatch.delattr(module, name)
    cel, screen = generated_clips.drawn_samples("test", cropping((56, 76), 4))
    assert all((clip.lq.min(), clip.lq.max()) == (0, 255) for clip in (cel, screen))
    assert (screen.gt == 255).float().mean() > 0.2 and (screen.gt == 0).float().mean() > 0.2


@pytest.mark.parametrize(
    "device",
    [
        "cpu",
        pytest.param(
            "cuda", marks=[pytest.mark.gpu, pytest.mark.skipif(not torch.cuda.is_available(), reason="needs CUDA")]
        ),
    ],
)
def test_the_symmetric_file_meets_the_rules_of_tensorrt_and_computes_its_module(device):
    network = small_network(device)
    model = in_int8(network)
    with pytest.raises(AssertionError):
        onnx_rules.check_tensorrt_int8(exporting.export_frame(model.cpu()))
    static_int8.attach_int8(network, model.to(device), ["2", "3"], symmetric=True)
    (frame,), _ = exporting.frame_call(network, network.copy().cpu(), (1, 21, 30))
    lq = (2 * frame - 1)[:, :, None]
    simulated, exact = (quality.to_frames(forward_clip(item, lq.to(device))) for item in (model, network.model))
    content = exporting.export_frame(model.cpu())
    onnx_rules.check_tensorrt_int8(content)
    assert onnx_rules.operators(content).count("QuantizeLinear") == 2 and "Cast" not in onnx_rules.operators(content)
    output = Session(content)(frame)[0].clamp(0, 1)
    assert quality.psnr_between(output, simulated) > quality.psnr_between(output, exact) + 10 > 60


@pytest.mark.slow
@pytest.mark.exhaustive
def test_real_esrgan_with_the_noise_filter_keeps_a_sky_smooth(published, monkeypatch):
    monkeypatch.setenv("OASIS_WEIGHTS", str(published("realesr-general-x4v3")))
    monkeypatch.setattr(generated_clips, "MAX_CARDS", 1)
    monkeypatch.setattr(generated_clips, "MIN_SMOOTH_SIZE", (40, 52))
    clips = read_samples(None, None, cropping((16, 16), 4, is_calibration=True))[:2]
    network = OriginalModel(loader.load("realesr-general-x4v3").model, clips, Options())
    sky = (torch.tensor([-0.3, 0.1, 0.6]).view(3, 1, 1, 1) + torch.linspace(0, 0.15, 24)[:, None]).expand(
        1, 3, 1, 24, 32
    )
    filtered, exact = in_int8(network, denoised=True), forward_clip(network.model, sky)
    plain, clean = (
        F.avg_pool3d(forward_clip(model, sky) - exact, (1, 2, 2)).diff().std() for model in (in_int8(network), filtered)
    )
    assert clean < 0.5 * plain
    static_int8.detach_int8(filtered)
    assert torch.equal(forward_clip(filtered, sky), exact)


@pytest.mark.slow
@pytest.mark.exhaustive
def test_rlfn_calibrated_at_night_keeps_a_real_cartoon_and_a_screen_recording(shared, monkeypatch):
    monkeypatch.setenv("OASIS_WEIGHTS", str(shared("data/weights")))
    network = calibrated_at_night(loader.load("rlfn").model)
    model = in_int8(network, kept=("upsampler.0", "LR_conv"))  # as every analysis of RLFN decides
    for name in ("cartoon_360p.mp4", "screen_1024x768.264"):
        frames = read_clip(shared(f"data/test/{name}"), 41).frames[::20]
        losses = []
        for crop in read_samples(None, list(frames.split(1)), cropping((64, 64), 4, is_calibration=True)):
            before, after = (
                quality.to_frames(forward_clip(item, crop.input("cpu"))) for item in (network.model, model)
            )
            losses.append(of_tensors.psnr_y(before, crop.gt) - of_tensors.psnr_y(after, crop.gt))
        assert np.mean(losses) < 0.5 and max(losses) < 1, name
