import json
from functools import partial
from pathlib import Path

import numpy as np
import pytest
import torch
from hypothesis import given, settings
from hypothesis import strategies as st
from messages import raises_about
from safetensors.numpy import load_file
from safetensors.torch import save_file
from scipy import ndimage

from oasis.core.files.pth import read_pth
from oasis.data import builtin
from oasis.score.metrics import flow, temporal
from oasis.score.metrics.meter import Frame, Setting, measure_clip, scored_region

cv2 = pytest.importorskip("cv2", exc_type=ImportError)


measured = partial(measure_clip, temporal.make)


@pytest.fixture
def pair(shared):
    clips = load_file(shared("golden/metrics/inputs.safetensors"))
    return clips["pred_u8"], clips["gt_u8"], json.loads(shared("golden/metrics/expected.json").read_text())["metrics"]


def test_tof_is_tecogans(pair, shared):
    output, reference, expected = pair
    result = measured(["tof@tecogan"], output, reference)["tof@tecogan"]
    assert result.value == pytest.approx(expected["tOF_official_mean"], abs=1e-3)
    assert result.series == pytest.approx(expected["tOF_per_pair_all"][2:5], abs=1e-3)
    assert result.numbers == (3, 4, 5)
    flow_map = flow.farneback_flow(*(Frame(rgb).grey for rgb in reference[2:4]))
    rows, columns = scored_region(
        "tof@tecogan", Setting(clip="clip", frames=9, height=reference.shape[1], width=reference.shape[2])
    )
    golden_flow = load_file(shared("golden/metrics/outputs.safetensors"))["farneback_flow_gt_pair2_cropped"]
    assert np.abs(flow_map[rows, columns] - golden_flow).max() < 1e-3


def test_tof_of_whole_frames_is_its_formula(pair):
    output, reference, _ = pair
    expected = []
    for t in range(1, len(output)):
        flows = []
        for clip in (output, reference):
            previous, later = (cv2.cvtColor(frame, cv2.COLOR_RGB2GRAY) for frame in clip[t - 1 : t + 1])
            flows.append(cv2.calcOpticalFlowFarneback(previous, later, None, 0.5, 3, 15, 3, 5, 1.2, 0).astype(float))
        expected.append(np.sqrt(((flows[0] - flows[1]) ** 2).sum(axis=2)).mean())
    assert measured(["tof@farneback"], output, reference)["tof@farneback"].series == pytest.approx(expected, rel=1e-6)


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore::UserWarning:torchvision")
def test_tlp_is_tecogans_and_stablevsrs(pair, folder, recipe):
    import lpips

    output, reference, expected = pair
    network = lpips.LPIPS(net="alex", pretrained=False, pnet_rand=True, verbose=False).eval().requires_grad_(False)
    network.load_state_dict(read_pth(Path(lpips.__file__).parent / "weights/v0.1/alex.pth"), strict=False)
    for name, tensor in network.state_dict().items():
        if name.startswith("net."):
            tensor.copy_(torch.from_numpy(recipe.recipe_perceptual(name, tensor.shape, 6001)))
    backbone = {f"features.{name.partition('.')[2]}": value for name, value in network.net.state_dict().items()}
    save_file(backbone, folder / "alexnet_features.safetensors")
    expected = expected["perceptual_with_recipe_trunk"]
    result = measured(["tlp@tecogan", "tlp@stablevsr"], output, reference)
    assert result["tlp@tecogan"].value == pytest.approx(expected["tLP100_alex_teco_cut2"], abs=1e-3)
    assert result["tlp@tecogan"].series == pytest.approx(expected["tLP100_alex_per_pair_crop8x8"][2:5], abs=1e-3)
    assert result["tlp@tecogan"].numbers == (3, 4, 5)
    steps = []
    for clip in (output, reference):
        images = torch.from_numpy(clip).permute(0, 3, 1, 2) / 127.5 - 1
        steps.append(network(images[:-1], images[1:]).flatten())
    assert result["tlp@stablevsr"].series == pytest.approx((1000 * (steps[0] - steps[1]).abs()).tolist(), abs=1e-3)


def test_tof_as_stablevsr_runs_raft(monkeypatch):
    def red_as_flow(is_training, images, ways, updates):
        assert is_training and (ways, updates) == (1, 12) and 0 <= images.min() < 0.1 and 0.9 < images.max() <= 1
        return torch.stack([images[0, 0], 0.5 * images[1, 0]])[None]

    monkeypatch.setattr(flow, "load_raft", lambda name, device, training: {flow.TORCHVISION: training}[name])
    monkeypatch.setattr(flow, "final_flows", red_as_flow)
    output, reference = np.random.default_rng(0).integers(0, 256, (2, 3, 128, 136, 3)).astype(np.uint8)
    output[1] = reference[1] // 2 * 2 + 1
    result = measured(["tof@stablevsr"], output, reference)["tof@stablevsr"]
    red = np.abs(output[..., 0] / 255 - reference[..., 0] / 255).mean(axis=(1, 2))
    assert result.series == pytest.approx([10 * (red[t] + 0.5 * red[t - 1]) / 2 for t in (1, 2)], rel=1e-5)


@given(st.integers(0, 40), st.integers(0, 2), st.integers(0, 5))
@settings(max_examples=15)
def test_flicker_is_seen_where_the_reference_stands_still(amplitude, noise, seed):
    rng = np.random.default_rng(seed)
    reference = np.repeat(rng.integers(0, 200, (1, 40, 60, 3)), 4, axis=0)
    reference[:, :, 30:] = rng.integers(0, 200, (4, 40, 30, 3))  # a moving half
    reference[1::2, :, :30] += noise
    output = np.array(reference)
    output[:, :, :30] = 100
    output[1::2, :, :30] += amplitude
    result = measured(["flicker@static"], output.astype(np.uint8), reference.astype(np.uint8))["flicker@static"]
    assert result.series == pytest.approx([amplitude] * 3)
    assert result.numbers == (1, 2, 3)


@given(st.integers(0, 9))
@settings(max_examples=10)
def test_still_pixels_are_those_of_the_definition(seed):
    rng = np.random.default_rng(seed)
    previous = rng.integers(0, 256, (20, 30, 3)).astype(np.uint8)
    later = previous.copy()
    later[rng.random(previous.shape) < 0.02] ^= 7  # a change of 1 to 7 grey levels
    calm = (np.abs(previous.astype(int) - later) <= 2).all(axis=2)
    is_static = temporal.static_pixels(Frame(previous), Frame(later))
    assert np.array_equal(is_static, ndimage.minimum_filter(calm, size=3, mode="nearest"))


def test_without_still_pixels_there_is_no_flicker():
    moving = np.random.default_rng(0).integers(0, 256, (3, 40, 60, 3)).astype(np.uint8)
    moving[1, :3, :3] = moving[0, :3, :3]  # the corner's 2x2 pixels have all their neighbours: 4 of 2400
    with raises_about("flicker@static 0.000% 0.1%"):
        measured(["flicker@static"], moving[1:], moving[1:])
    assert measured(["flicker@static"], moving, moving)["flicker@static"].numbers == (1,)


@given(st.integers(0, 255), st.integers(0, 255))
@settings(max_examples=10)
def test_vbenchs_flicker_is_the_change_of_frames(one, two):
    clip = [np.full((8, 8, 3), level, dtype=np.uint8) for level in (one, two, one)]
    result = measured(["flicker@vbench"], clip)["flicker@vbench"]
    assert result.series == pytest.approx([1 - abs(one - two) / 255] * 2)


def test_sharpness_is_the_variance_of_the_laplacian():
    clip = builtin.render_clip("chelsea-zoom", frames=1, height=64, width=96).hr
    grey = cv2.cvtColor(clip[0], cv2.COLOR_RGB2GRAY).astype(float)
    kernel = np.array([[0, 1, 0], [1, -4, 1], [0, 1, 0]])
    result = measured(["sharpness@laplacian"], clip)["sharpness@laplacian"]
    assert result.value == pytest.approx(ndimage.convolve(grey, kernel, mode="mirror").var())
    assert (result.series, result.numbers) == ((result.value,), (0,))
    soft, noisy = cv2.GaussianBlur(clip[0], (0, 0), 1), clip[0] + np.random.default_rng(0).integers(0, 5, clip[0].shape)
    values = [
        measured(["sharpness@laplacian"], [frame.astype(np.uint8)])["sharpness@laplacian"].value
        for frame in (soft, noisy)
    ]
    assert values[0] < 0.5 * result.value < result.value < values[1]
