import json
from functools import partial

import numpy as np
import pytest
import torch
from hypothesis import given, settings
from hypothesis import strategies as st
from hypothesis.extra import numpy as arrays
from messages import raises_about
from raft_recipe import official_state
from safetensors.numpy import load_file

from oasis.data import builtin, weights
from oasis.data.video.warp import sample_along_flow
from oasis.score.metrics import batch, flow, warping
from oasis.score.metrics.meter import Frame, measure_clip
from oasis.score.registry import find, metrics_of_family

cv2 = pytest.importorskip("cv2", exc_type=ImportError)

WARPING = (*metrics_of_family("ewarp"), *metrics_of_family("ewarp_excess"))
SIZES = st.tuples(st.integers(2, 9), st.integers(2, 9))


measured = partial(measure_clip, warping.make)


def occlusion_mask(forward, backward):
    return warping.occlusion_mask(torch.from_numpy(forward), torch.from_numpy(backward)).numpy()


def motion_of(forward, hidden):
    return warping.VisibleMotion(torch.from_numpy(forward), torch.from_numpy(hidden))


def plain_warp(image, flow_map):
    height, width, _ = image.shape
    y, x = np.mgrid[:height, :width].astype(np.float64)
    x, y = np.clip(x + flow_map[..., 0], 0, width - 1), np.clip(y + flow_map[..., 1], 0, height - 1)
    left, top = np.floor(x).astype(int), np.floor(y).astype(int)
    right, below = np.minimum(left + 1, width - 1), np.minimum(top + 1, height - 1)
    a, b = (x - left)[..., None], (y - top)[..., None]
    upper = (1 - a) * image[top, left] + a * image[top, right]
    return (1 - b) * upper + b * ((1 - a) * image[below, left] + a * image[below, right])


def plain_occluded(forward, backward):
    returned = plain_warp(backward.astype(np.float64), forward.astype(np.float64))
    hidden = np.zeros(forward.shape[:2], dtype=bool)
    for y, x in np.ndindex(hidden.shape):
        ahead, back = forward[y, x].astype(np.float64), returned[y, x]
        hidden[y, x] = sum((ahead + back) ** 2) > 0.01 * (sum(ahead**2) + sum(back**2)) + 0.5
        steps = [forward[y, x + 1] - ahead if x + 1 < hidden.shape[1] else 0 * ahead]
        steps += [forward[y + 1, x] - ahead if y + 1 < hidden.shape[0] else 0 * ahead]
        hidden[y, x] |= sum(sum(step**2) for step in steps) > 0.01 * sum(ahead**2) + 0.002
    return hidden


def plain_half(rgb):
    height, width = (side // 2 for side in rgb.shape[:2])
    half = rgb[: 2 * height, : 2 * width].reshape(height, 2, width, 2, 3).mean(axis=(1, 3)) / 255
    return np.pad(
        half, [(extra // 2, extra - extra // 2) for extra in (-height % 8, -width % 8)] + [(0, 0)], mode="edge"
    )


def warp(image, flow_map):
    return sample_along_flow(image.double(), torch.from_numpy(flow_map).double()[None])


def flow_maps(shape, largest=12):
    return arrays.arrays(np.float32, (*shape, 2), elements=st.floats(-largest, largest, width=32))


@given(st.data(), SIZES)
def test_warping_is_bilinear_and_clamped(data, size):
    flow_map = data.draw(flow_maps(size))
    image = np.random.default_rng(0).random((*size, 3))
    result = warp(torch.from_numpy(image.transpose(2, 0, 1)[None].copy()), flow_map)[0].numpy().transpose(1, 2, 0)
    assert np.abs(result - plain_warp(image, flow_map.astype(np.float64))).max() < 1e-12


@given(st.integers(-3, 3), st.integers(-3, 3))
def test_warping_by_whole_pixels_shifts(dx, dy):
    image = torch.rand(1, 3, 12, 14, dtype=torch.float64, generator=torch.Generator().manual_seed(0))
    result = warp(image, np.full((12, 14, 2), (dx, dy), dtype=np.float32))
    assert torch.allclose(result[..., 3:-3, 3:-3], image[..., 3 + dy : 9 + dy, 3 + dx : 11 + dx], atol=1e-12)


@given(st.data(), SIZES)
def test_occlusion_is_that_of_its_definition(data, size):
    smooth = data.draw(st.booleans())  # anything goes is nearly always a motion boundary
    forward = (
        np.full((*size, 2), data.draw(flow_maps(())), dtype=np.float32) if smooth else data.draw(flow_maps(size, 1))
    )
    backward = data.draw(flow_maps(size, 3)) - forward
    assert np.array_equal(occlusion_mask(forward, backward), plain_occluded(forward, backward))


@pytest.mark.slow
@pytest.mark.parametrize("case", ["translation", "zoom"])
def test_masks_and_errors_of_both_published_scripts(shared, case):
    inputs, outputs = (load_file(shared(f"golden/ewarp/{case}/{name}.safetensors")) for name in ("inputs", "outputs"))
    frames = [Frame(rgb) for rgb in inputs["frames_u8"]]
    half = warping.halve_and_pad(frames[0].tensor)[0].numpy()
    assert np.abs(half - outputs["B_half_padded_img1"][0]).max() < 1e-6
    assert np.abs(half.transpose(1, 2, 0) - plain_half(frames[0].rgb)).max() < 1e-6
    for key, script, ending in (("lai-full-occ-x1000", "A", ""), ("dove-half-occ-x1000", "B", "_half_padded")):
        errors = []
        for t, (forward, backward) in enumerate(
            zip(inputs[f"fw_flow{ending}"], inputs[f"bw_flow{ending}"], strict=True)
        ):
            forward, backward = (flow_map.transpose(1, 2, 0).copy() for flow_map in (forward, backward))
            hidden = occlusion_mask(forward, backward)
            assert np.array_equal(hidden, outputs[f"{script}_occlusion{ending}"][t].astype(bool))
            assert np.array_equal(hidden, plain_occluded(forward, backward))
            motion = motion_of(forward, hidden)
            errors.append(warping.PROTOCOLS[key].error(frames[t], frames[t + 1], motion).item())
        assert errors == pytest.approx(outputs[f"{script}_error_per_pair"], rel=1e-4)
    assert 1000 * np.mean(errors) == pytest.approx(outputs["B_ewarp_x1000"][0], rel=1e-4)


@pytest.fixture
def random_raft(shared, tmp_path, monkeypatch, recipe):
    """Let the recipe's random weights stand for raft-things.pth, and return their configuration."""
    config = json.loads(shared("golden/ewarp/end_to_end_recipe_raft/config.json").read_text())
    mapping = json.loads(shared("golden/raft/large/mapping.json").read_text())
    state = official_state(recipe, mapping["shapes"], config["seed"])
    for name in ("update_block.flow_head.conv2.weight", "update_block.flow_head.conv2.bias"):
        state[name] *= config["flow_head_conv2_scale"] / 0.5
    path = tmp_path / "raft-things.pth"
    torch.save({f"module.{name}": tensor for name, tensor in state.items()}, path)
    monkeypatch.setattr(weights, "find_weights", {flow.THINGS: path}.__getitem__)
    return config


@pytest.mark.slow
@pytest.mark.sampled(2)
@pytest.mark.parametrize(("size", "expected"), [((3, 266, 284), 2.619725), ((2, 257, 301), 2.616814)])
def test_doves_released_value_end_to_end(random_raft, recipe, size, expected):
    """VSREval 0.1.0 gives these values, and so does a CPU transcription of zhengchen1999/DOVE@1a499a84."""
    name = "ewarp@dove-released-half-occ-x1000"
    assert measured([name], recipe.formula_video(*size))[name].value == pytest.approx(expected, rel=2e-4)


@pytest.mark.slow
@pytest.mark.exhaustive
def test_evalcrafters_value_end_to_end(random_raft, recipe):
    config = random_raft
    frames = recipe.formula_video(config["T"], config["H"], config["W"])
    twice, fair = (
        config["expected"][name] for name in ("official_quirk_images_0_1_into_raft", "images_0_255_into_raft")
    )
    name = "ewarp@dove-exact-half-occ-x1000"
    result = measured([name], frames)[name]
    assert result.value == pytest.approx(twice["ewarp_x1000"], rel=2e-3)
    assert abs(twice["ewarp_x1000"] - fair["ewarp_x1000"]) > 0.1 * fair["ewarp_x1000"]
    assert result.numbers == (1, 2)


def moving(frames, dx, dy, size=(48, 64), seed=0):
    rng = np.random.default_rng(seed)
    wide = rng.integers(0, 256, (size[0] + 2 * frames * abs(dy), size[1] + 2 * frames * abs(dx), 3)).astype(np.uint8)
    corners = [(frames * abs(dy) - t * dy, frames * abs(dx) - t * dx) for t in range(frames)]
    return [wide[y : y + size[0], x : x + size[1]] for y, x in corners]


def constant(dx, dy, size=(48, 64)):
    flow_map = np.full((*size, 2), (dx, dy), dtype=np.float32)
    y, x = np.mgrid[: size[0], : size[1]]
    hidden = (x + dx < 0) | (x + dx >= size[1]) | (y + dy < 0) | (y + dy >= size[0])
    return lambda t: (flow_map, hidden)


@given(st.integers(-3, 3), st.integers(-3, 3))
@settings(max_examples=10)
def test_what_moves_without_change_has_no_error(dx, dy):
    clip = moving(3, dx, dy)
    names = ["ewarp@true-flow-x1000", "ewarp_excess@true-flow-x1000"]
    result = measured(names, clip, clip, true_flow=constant(dx, dy))
    assert result[names[0]].value < 1e-20
    assert result[names[1]].value == 0
    wrong = measured(names[:1], clip, true_flow=constant(dx + 1, dy))
    assert wrong[names[0]].value > 100


@given(st.integers(1, 20))
@settings(max_examples=8)
def test_a_known_flicker_is_a_known_error(amplitude):
    still = np.full((32, 40, 3), 100, dtype=np.uint8)
    flicker = [still, still + np.uint8(amplitude), still]
    names = ["ewarp@true-flow-x1000", "ewarp_excess@true-flow-x1000"]
    result = measured(names, flicker, [still] * 3, true_flow=constant(0, 0, (32, 40)))
    for name in names:
        assert result[name].series == pytest.approx([1000 * (amplitude / 255) ** 2] * 2, rel=1e-5)
        assert result[name].numbers == (1, 2)


@pytest.mark.parametrize("name", ["chelsea-zoom", "page-over-brick"])
def test_ground_truth_has_little_error_and_blur_has_less(name):
    clip = builtin.render_clip(name, frames=4, height=96, width=160)
    blurred = [cv2.GaussianBlur(frame, (0, 0), 2) for frame in clip.hr]
    names = [
        f"{family}@{protocol}-x1000"
        for family in ("ewarp", "ewarp_excess")
        for protocol in ("true-flow", "dis-full-occ")
    ]
    facts = dict(true_flow=lambda t: (clip.flow[t], clip.occluded[t]))
    true, soft = (measured(names, frames, clip.hr, **facts) for frames in (list(clip.hr), blurred))
    shuffled = measured(names, list(clip.hr[[0, 3, 1, 2]]), clip.hr, **facts)
    for metric in names[:2]:
        assert soft[metric].value < 0.5 * true[metric].value < 0.1 * shuffled[metric].value
    for metric in names[2:]:
        assert true[metric].value == 0
        assert soft[metric].value < 0
    for plain, excess in zip(names[:2], names[2:], strict=True):
        assert soft[excess].value == pytest.approx(soft[plain].value - true[plain].value)


@pytest.mark.slow
def test_errors_by_dis_are_those_of_plain_code():
    clip = builtin.render_clip("chelsea-zoom", frames=2, height=64, width=96).hr
    soft = [cv2.GaussianBlur(frame, (0, 0), 1) for frame in clip]
    dis = cv2.DISOpticalFlow.create(cv2.DISOPTICAL_FLOW_PRESET_MEDIUM)

    def plain(flow_frames, scored):
        first, second = (cv2.cvtColor(frame, cv2.COLOR_RGB2GRAY) for frame in flow_frames)
        forward, backward = dis.calc(first, second, None), dis.calc(second, first, None)
        error = (plain_warp(scored[1] / 255, forward.astype(np.float64)) - scored[0] / 255) ** 2
        return 1000 * error[~plain_occluded(forward, backward)].mean()

    result = measured([f"{family}@dis-full-occ-x1000" for family in ("ewarp", "ewarp_excess")], soft, clip)
    assert result["ewarp@dis-full-occ-x1000"].value == pytest.approx(plain(clip, soft), rel=1e-6)
    assert result["ewarp_excess@dis-full-occ-x1000"].value == pytest.approx(
        plain(clip, soft) - plain(clip, clip), rel=1e-6
    )
    output = measured(["ewarp@dis-output-full-occ-x1000"], soft)["ewarp@dis-output-full-occ-x1000"]
    assert output.value == pytest.approx(plain(soft, soft), rel=1e-6)


@pytest.mark.parametrize("pixels", [1, 10_000])
@pytest.mark.parametrize("shift", [0, 3.3, -7, 50])
def test_strips_do_not_change_masks_or_errors(pixels, shift, monkeypatch):
    monkeypatch.setattr(batch, "STRIP_PIXELS", pixels)
    rng = np.random.default_rng(0)
    forward = rng.normal(shift, 0.02 + abs(shift) / 20, (23, 17, 2)).astype(np.float32)
    backward = rng.normal(-forward, 0.4).astype(np.float32)
    hidden = occlusion_mask(forward, backward)
    assert 0 < hidden.mean() < 1 and np.array_equal(hidden, plain_occluded(forward, backward))
    first, second = moving(2, 1, 1, (23, 17))
    error = warping.Protocol(by="dis").error(Frame(first), Frame(second), motion_of(forward, hidden)).item()
    assert error == pytest.approx(((plain_warp(second / 255, forward) - first / 255) ** 2)[~hidden].mean(), rel=1e-9)


def test_exact_motion_leaves_out_cuts_and_dis_does_not():
    clip = builtin.render_clip("rocket-hubble-cut", frames=6, height=64, width=96)
    facts = dict(true_flow=lambda t: (clip.flow[t], clip.occluded[t]), cuts=tuple(clip.cut))
    names = ["ewarp@true-flow-x1000", "ewarp@dis-full-occ-x1000"]
    result = measured(names, list(clip.hr), clip.hr, **facts)
    assert clip.cut == [3]
    assert result[names[0]].numbers == (1, 2, 4, 5)
    assert result[names[1]].numbers == (1, 2, 3, 4, 5)
    with raises_about("occluded"):
        measured(names[:1], list(clip.hr[2:4]), true_flow=lambda t: (clip.flow[2], clip.occluded[2]))


@pytest.mark.parametrize("name", ["ewarp@dis-output-full-occ-x1000", "ewarp_excess@dis-full-occ-x1000"])
def test_every_nth_pair_has_the_value_that_it_has_among_all_pairs(name):
    clip, sampled = moving(8, 2, 0), f"{name}-every3"
    output = [frame // (1 + number % 3) for number, frame in enumerate(clip)]
    complete, result = (measured([one], output, clip)[one] for one in (name, sampled))
    assert result.numbers == (3, 6) and result.series == complete.series[2::3]
    assert result.value == pytest.approx(np.mean(result.series)) and result.value != complete.value
    assert find(sampled).better == find(name).better
    with raises_about("consecutive 3"):
        measured([sampled], output[:3], clip[:3])


def test_flow_of_the_output_and_of_the_reference_differ():
    clip = moving(3, 2, 0)
    frozen = [clip[0]] * 3
    names = ["ewarp@dis-full-occ-x1000", "ewarp@dis-output-full-occ-x1000"]
    result = measured(names, frozen, clip)
    assert result[names[1]].value == measured(names[1:], frozen)[names[1]].value == pytest.approx(0, abs=1e-9)
    assert result[names[0]].value > 10


@pytest.mark.parametrize(
    ("name", "network", "of", "sees", "half"),
    [
        ("lai-full-occ", flow.TORCHVISION, "reference", (-1, 1), False),
        ("lai-output-full-occ", flow.TORCHVISION, "output", (-1, 1), False),
        ("dove-half-occ", flow.TORCHVISION, "output", (-1, 1), True),
        ("dove-released-half-occ", flow.THINGS, "output", (-1, 1), True),
        ("dove-exact-half-occ", flow.THINGS, "output", (-1, 2 / 255 - 1), True),
    ],
)
def test_raft_is_shown_what_its_protocol_says(name, network, of, sees, half, monkeypatch):
    inputs = []

    def still(weights, images, ways, updates):
        assert (weights, ways, updates) == (network, 2, 20)
        inputs.extend(images)
        return torch.zeros(2, 2, *images.shape[-2:])

    monkeypatch.setattr(flow, "load_raft", lambda name, device: name)
    monkeypatch.setattr(flow, "final_flows", still)
    clips = {"output": moving(2, 1, 0, (264, 296)), "reference": moving(2, 2, 1, (264, 296), seed=1)}
    result = measured([f"ewarp@{name}-x1000"], clips["output"], clips["reference"])[f"ewarp@{name}-x1000"]
    low, high = sees
    pair = [(plain_half(rgb) if half else rgb / 255) * (high - low) + low for rgb in clips[of]]
    for image, expected in zip(inputs, pair, strict=True):
        assert np.abs(image.numpy().transpose(1, 2, 0) - expected).max() < 1e-5
    previous, later = ((plain_half(rgb) if half else rgb / 255) for rgb in clips["output"])
    scale = 3 if half else 1  # a sum over R, G and B, not a mean
    assert result.value == pytest.approx(1000 * scale * ((later - previous) ** 2).mean(), rel=1e-5)


def test_every_warping_metric_is_measured_and_nothing_else():
    protocols = {metric.name.partition("@")[2] for metric in WARPING}
    assert protocols == set(warping.PROTOCOLS)
    assert all(metric.name.endswith("-x1000") and metric.unit == "x1e-3" for metric in WARPING)
