"""Key frames on loaded models: which frames get the network, and what the others look like."""

import functools
import json
from unittest import mock

import pytest
import torch
import torch.nn.functional as F
from torch import nn

import oasis
from oasis.cli import main
from oasis.data import builtin
from oasis.data.video.reading import read_clip
from oasis.data.video.target import write_clip
from oasis.data.video.tensors import frames_to_tensor, from_network, to_network
from oasis.errors import UserError
from oasis.networks import traits as probes
from oasis.networks.deploy import runtime
from oasis.networks.deploy.deployment import OPENVINO, Deployment
from oasis.networks.inference import forward_clip
from oasis.networks.key_frames import key_frames_of, use_key_frames
from oasis.networks.keyframes.matching import active_area, grey_levels
from oasis.networks.keyframes.selection import select
from oasis.networks.keyframes.settings import KeyFrameSettings
from oasis.networks.keyframes.stream import KeyFrameStream
from oasis.networks.keyframes.transfer import sharpness
from oasis.networks.reduced.graphs import frame_graph
from oasis.networks.stack.build import upscale_frames
from oasis.networks.upscaling import upscale
from oasis.redundancy.executing.exporting import export_frame
from oasis.upscaling import job


@functools.cache
def scene(name="china-pan", side=384):
    frames = builtin.render_clip(name, frames=1, height=side, width=side, degraded=False).hr
    return to_network(frames_to_tensor(frames))[0]


def pan(length=9, scale=2, side=48, name="china-pan", speed=1):
    """Return the ground truth of a pan by whole output pixels."""
    size = scale * side
    return torch.stack([scene(name)[:, 150 : 150 + size, speed * t : speed * t + size] for t in range(length)])


def downscaled(gt, scale=2):
    return F.interpolate(gt, scale_factor=1 / scale, mode="bicubic", antialias=True)


def run(gt, scale=2, **settings):
    """Return the frames and their computed shares, for a network that knows the ground truth."""

    def network(number, crop):
        return gt[number] if crop is None else gt[(number, ..., *crop.slices(scale))]

    outputs = list(KeyFrameStream(downscaled(gt, scale), network, scale, KeyFrameSettings(**settings)).outputs())
    return torch.stack([output.frame for output in outputs]).permute(0, 3, 1, 2), [
        output.computed for output in outputs
    ]


def shares(model, lq):
    return [output.computed for output in upscale_frames(model, lq[0].transpose(0, 1))]


def psnr(frames, other):
    return float(10 * torch.log10(4 / (frames - other).square().mean()))


@pytest.mark.parametrize("scale", [1, 2, 3, 4])
def test_a_pan_is_transferred_far_better_than_by_bicubic_and_does_not_pulse(scale):
    gt = pan(scale=scale)
    frames, computed = run(gt, scale, tolerance=30)
    assert computed == [1, 0, 0, 0, 0, 0, 0, 0, 1]
    bicubic = F.interpolate(downscaled(gt, scale), scale_factor=scale, mode="bicubic")
    assert psnr(frames, gt) > min(psnr(bicubic, gt) + 8, 45)
    ratios = [
        sharpness(one.permute(1, 2, 0)) / sharpness(other.permute(1, 2, 0))
        for one, other in zip(frames, gt, strict=True)
    ]
    assert 0.95 < min(ratios) <= max(ratios) < 1.05


def test_key_frames_that_were_loaded_to_choose_steps_do_not_change_the_output():
    gt, settings = pan(12), KeyFrameSettings()
    used, fresh = (KeyFrameStream(downscaled(gt), lambda number, _: gt[number], 2, settings) for _ in range(2))
    assert [step for step in used.steps() if isinstance(step, int)] == [0, 6, 11]
    steps = list(select(used.frames, range(4), settings))  # as if the first group had been split
    for one, other in zip(used.outputs(steps), fresh.outputs(steps), strict=True):
        assert torch.equal(one.frame, other.frame)


def test_identical_frames_get_identical_outputs_without_the_network():
    frames, computed = run(pan()[[0, 0, 1, 1, 1, 2, 3, 3]], tolerance=30)
    assert computed == [1, 0, 0, 0, 0, 0, 1, 0]
    assert all(torch.equal(frames[first], frames[first + 1]) for first in (0, 2, 3, 6))


def test_what_stands_still_keeps_its_values_beside_what_moves():
    gt = pan()
    gt[..., :48, :] = gt[0, :, :48]
    frames, computed = run(gt, tolerance=1e3, sharpening=0)
    assert sum(computed) == 2
    torch.testing.assert_close(frames[..., :24, :], gt[..., :24, :], atol=2e-6, rtol=0)


@pytest.mark.parametrize("bar", [2, 4, 9, 22])
@pytest.mark.parametrize("turns", range(4))
def test_a_black_bar_does_not_hold_back_what_moves_beside_it(bar, turns):
    gt = pan(scale=4, speed=2) / 2 + 0.5
    boxed = gt.clone()
    boxed[..., :bar] = -1
    frames = run(boxed.rot90(turns, (2, 3)), 4, tolerance=1e3)[0].rot90(-turns, (2, 3))
    beside = slice(bar + 8, bar + 32)
    assert psnr(frames[..., beside], gt[..., beside]) > 27  # a flow over the whole frame gives less than 26


def test_shadows_and_shapes_on_black_are_no_bars():
    shadow = (pan() + 1) * torch.linspace(-0.5, 1, 96).clamp(min=0.05) - 1
    black = torch.full_like(shadow, -1)
    shape, line = black.clone(), black.clone()
    shape[..., 30:60, 30:60], line[..., 40:44, :] = 1, 1
    assert {active_area(grey_levels(clip)) for clip in (shadow, black, shape, line)} == {(0, 96, 0, 96)}


@pytest.mark.slow
def test_the_receptive_field_is_measured_once_for_all_chunks():
    frames = from_network(downscaled(pan(70, speed=0)))
    frames[:, :, 0, 0] = torch.arange(70)[:, None]
    model = oasis.load_model("bicubic", key_frames=True).model
    with mock.patch.object(probes, "_radius_along_strip", return_value=2) as measure:
        assert len(list(upscale(model, frames, model.tiling(48, 48)))) == 70
    assert measure.call_count == 2  # rows and columns


def flash(gt):
    gt[4] = (gt[4] + 1.2).clamp(max=1)
    return [4]


def cut(gt):
    gt[5:] = pan(name="coffee-turn")[5:]
    return []  # even if nothing has told the stream about it, each frame follows from its own side


def photographs(gt):
    gt[:] = torch.stack([scene().rot90(t, (1, 2))[:, 30 * t : 30 * t + 96, 140:236] for t in range(9)])
    return range(9)


def fade(gt):
    gt *= 0
    gt += (pan() + 1) * torch.tensor([1, 1, 1, 1, 0.6, 0.2, 0, 0, 0]).view(-1, 1, 1, 1) - 1
    return [5]


def jumping_outline(gt):
    gt[:] = 0.8
    for frame, left in zip(gt, [10, 10, 10, 40, 40, 40, 22, 22, 22], strict=True):
        frame[:, 20:70, left : left + 30] = -1
        frame[:, 23:67, left + 3 : left + 27] = 0.3
    gt[3:6, :, 40:44, 40:70] = -1  # no flow explains this pose
    return [0, 3, 6]


@pytest.mark.parametrize("event", [flash, cut, photographs, fade, jumping_outline])
def test_what_does_not_follow_from_its_neighbours_gets_the_network(event):
    gt = pan()
    needed = event(gt)
    frames, computed = run(gt)
    assert all(computed[number] == 1 for number in needed)
    assert min(psnr(*pair) for pair in zip(frames, gt, strict=True)) > 31  # bicubic has 23 to 26


@pytest.mark.parametrize("regions", [True, False])
def test_a_fast_thin_object_gets_the_network_on_its_region_or_frame(regions):
    gt = pan(side=176, name="coffee-turn", speed=0)
    gt += 0.002 * torch.arange(9).view(-1, 1, 1, 1)
    gt[3, :, 60:100, 80:83] = -gt[3, :, 60:100, 80:83].mean().sign()
    frames, computed = run(gt, regions=regions)
    assert 0 < computed[3] < 0.3 if regions else computed[3] == 1
    torch.testing.assert_close(frames[3, :, 62:98, 78:85], gt[3, :, 62:98, 78:85])
    assert psnr(frames[[2, 4], :, 60:100, 70:95], gt[[2, 4], :, 60:100, 70:95]) > 38


def upscale_image(image):
    return F.interpolate(image, scale_factor=2, mode="bicubic")


class Window(nn.Module):
    def forward(self, frames):
        return upscale_image(frames[:, 1] + 0.02 * (frames[:, 0] - frames[:, 2]))


class Convolution(nn.Module):
    def __init__(self):
        super().__init__()
        self.conv = nn.Conv2d(3, 3, 3, padding=1)
        self.conv.weight.data *= 0.01
        self.conv.bias.data *= 0

    def forward(self, image):
        return upscale_image(image + self.conv(image))


def exported(folder):
    axes = {"input": {2: "h", 3: "w"}}
    path = folder / "net.onnx"
    torch.onnx.export(
        Convolution(), (torch.rand(1, 3, 20, 24),), path, dynamo=False, input_names=["input"], dynamic_axes=axes
    )
    return path


@pytest.mark.slow
@pytest.mark.sampled(2)
@pytest.mark.filterwarnings("ignore::DeprecationWarning")
@pytest.mark.parametrize("kind", ["function", "module", "window", "onnx"])
def test_any_model_of_single_frames_takes_key_frames(kind, tmp_path):
    model = (
        exported(tmp_path)
        if kind == "onnx"
        else {"function": upscale_image, "module": Convolution(), "window": Window()}[kind]
    )
    convention = {"layout": "btchw", "window": 3} if kind == "window" else {"layout": "bchw"}
    plain = oasis.load_model(model, value_range="0..1", **convention)
    fast = oasis.load_model(plain, key_frames=True)
    assert "not verified" in fast.assumed[-1] and fast.weights_sha256 != plain.weights_sha256
    lq = downscaled(pan(speed=2, side=96)).transpose(0, 1)[None]
    expected, output = (forward_clip(loaded.model, lq).clamp(-1, 1) for loaded in (plain, fast))
    keys = torch.tensor(shares(fast.model, lq)) == 1
    assert keys.sum() <= 5 and torch.equal(output[:, :, keys], expected[:, :, keys]) and psnr(output, expected) > 34
    assert key_frames_of(plain.model) is None
    assert torch.equal(forward_clip(oasis.load_model(fast, key_frames=False).model, lq).clamp(-1, 1), expected)


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore::DeprecationWarning")
def test_regions_get_no_graph_for_their_size_which_a_resumed_run_might_lack():
    model = oasis.load_model(Convolution(), layout="bchw", value_range="0..1").model
    Deployment(OPENVINO, [frame_graph(model, export_frame(model))]).install(model)
    use_key_frames(model, KeyFrameSettings())
    lq = downscaled(scene("coffee-turn")[None, :, 150:, :352]) + 0.01 * torch.arange(9).view(-1, 1, 1, 1)
    lq[3, :, 30:50, 40:42] = -lq[3, :, 30:50, 40:42].mean().sign()
    graphs = runtime._CompiledGraphs
    with mock.patch.object(graphs, "_compile", autospec=True, side_effect=graphs._compile) as compile_graph:
        list(upscale(model, from_network(lq), model.tiling(*lq.shape[2:])))
        forward_clip(model, lq.transpose(0, 1)[None])
    assert [call.args[1] for call in compile_graph.call_args_list] == [None, (lq[:1].shape,)]


def test_the_transfer_removes_noise_if_the_network_does():
    def denoiser(image):
        return upscale_image(F.avg_pool2d(F.pad(image, (1,) * 4, mode="replicate"), 3, 1))

    loaded = oasis.load_model(denoiser, layout="bchw", value_range="0..1", key_frames=True)
    clean = downscaled(pan(speed=0)).transpose(0, 1)[None]
    lq = clean + 0.05 * torch.randn(clean.shape, generator=torch.Generator().manual_seed(0))
    output = forward_clip(loaded.model, lq)
    errors = (output - forward_clip(loaded.model, clean)).square().mean((0, 1, 3, 4))
    assert sum(shares(loaded.model, lq)) < 5 and errors.max() < 1.3 * errors[0]


def test_a_network_with_global_pooling_gets_no_regions_even_if_its_settings_allow_them():
    def pooling(image):
        return upscale_image(image * (0.75 + 0.5 * image.mean((1, 2, 3), keepdim=True)))

    lq = downscaled(scene("coffee-turn")[None, :, 150:, :352]) + 0.01 * torch.arange(9).view(-1, 1, 1, 1)
    lq[3, :, 30:50, 40:42] = -lq[3, :, 30:50, 40:42].mean().sign()
    models = (
        oasis.load_model(function, layout="bchw", value_range="0..1").model for function in (upscale_image, pooling)
    )
    local, pooled = (shares(use_key_frames(model, KeyFrameSettings()), lq.transpose(0, 1)[None])[3] for model in models)
    assert 0 < local < 0.3 and pooled == 1


def test_gradients_and_recurrent_networks_get_every_frame():
    model = use_key_frames(oasis.load_model(Convolution(), layout="bchw", value_range="0..1").model, KeyFrameSettings())
    lq = downscaled(pan()).transpose(0, 1)[None].requires_grad_()
    model(lq).sum().backward()
    assert (lq.grad.sum((0, 1, 3, 4)) > 1000).all()
    with pytest.raises(UserError, match="whole clips"):
        oasis.load_model(lambda clip: upscale_image(clip[0])[None], layout="btchw", value_range="0..1", key_frames=True)


@pytest.mark.slow
@pytest.mark.parametrize("model", ["bicubic", f"{__file__}:Convolution", f"{__file__}:Window"])
@pytest.mark.exhaustive
def test_a_resumed_upscale_gives_the_same_bytes_and_names_the_share(model, tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    torch.save({} if "Window" in model else Convolution().state_dict(), "net.pth")
    write_clip(tmp_path / "in.mkv", from_network(downscaled(pan(80, side=32))), 25)
    options = ["--model", model, "--key-frames", "--device", "cpu"]
    options += ["--layout", "btchw", "--window", "3"] * ("Window" in model) + ["--weights", "net.pth"] * (
        "Conv" in model
    )
    assert main(["upscale", "in.mkv", "whole.mkv", *options]) == 0
    said, record = capsys.readouterr(), json.loads(next(tmp_path.glob("whole*.json")).read_text())
    assert "not verified" in said.err and 0.1 < record["computed"] < 0.7 and f"{record['computed']:.0%}" in said.out
    add = job.FinishedSegments.add

    def add_and_stop(*args, **kwargs):
        add(*args, **kwargs)
        raise KeyboardInterrupt

    with monkeypatch.context() as patch:
        patch.setattr(job.FinishedSegments, "add", add_and_stop)
        assert main(["upscale", "in.mkv", "resumed.mkv", *options]) != 0
    assert main(["upscale", "in.mkv", "resumed.mkv", *options]) == 0
    assert (tmp_path / "resumed.mkv").read_bytes() == (tmp_path / "whole.mkv").read_bytes()


@pytest.mark.gpu
@pytest.mark.skipif(not torch.cuda.is_available(), reason="needs CUDA")
def test_the_transfer_runs_on_cuda():
    lq = downscaled(pan(speed=2)).transpose(0, 1)[None]
    lq[:, :, 4, 10:14, 10:14] += 0.1
    lq[..., :3, :] = -1  # a black bar
    models = [oasis.load_model("bicubic", device=device, key_frames=True).model for device in ("cpu", "cuda")]
    expected, output = (forward_clip(model, lq.to(model.device)) for model in models)
    assert output.is_cuda and min(shares(models[1], lq)) < 0.5 and psnr(output.cpu(), expected) > 55


@pytest.mark.slow
@pytest.mark.parametrize("name", ["test/fixed_camera_360p.mp4", "testsets/vid4/city.mkv"])
@pytest.mark.exhaustive
def test_span_transfers_frames_of_real_video_and_loses_little(name, shared, published, monkeypatch):
    monkeypatch.setenv("OASIS_WEIGHTS", str(published("span-48")))
    gt = to_network(read_clip(shared(f"data/{name}"), 17).frames[:, :, 52:308, 160:480])
    lq = from_network(downscaled(gt, 4))
    every, keys = (list(upscale_frames(oasis.load_model("span-48", key_frames=on).model, lq)) for on in (False, True))
    transferred = [output.source.number for output in keys if output.made == "transferred"]
    before, after = (
        psnr(torch.stack([outputs[number].pixels for number in transferred]).clamp(-1, 1), gt[transferred])
        for outputs in (every, keys)
    )
    assert len(transferred) >= 3 and before - 0.5 < after != before
