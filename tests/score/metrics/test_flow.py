import json
from unittest import mock

import numpy as np
import pytest
import torch
from hypothesis import given, settings
from hypothesis import strategies as st
from messages import raises_about
from raft_recipe import official_state
from safetensors.torch import load_file
from torch import nn
from torchvision.models.optical_flow import raft_large, raft_small

from oasis.data import weights
from oasis.score.metrics import flow

cv2 = pytest.importorskip("cv2", exc_type=ImportError)


def texture(height, width, seed=0):
    coarse = np.random.default_rng(seed).random((height // 4 + 2, width // 4 + 2)).astype(np.float32)
    return np.round(255 * np.clip(cv2.resize(coarse, (width, height), interpolation=cv2.INTER_CUBIC), 0, 1)).astype(
        np.uint8
    )


@given(st.integers(1, 40), st.integers(1, 40))
def test_padding_repeats_borders_evenly(height, width):
    image = np.random.default_rng(0).random((height, width))
    rows, columns = ((extra // 2, extra - extra // 2) for extra in (-height % 8, -width % 8))
    expected = np.pad(image, (rows, columns), mode="edge")
    assert np.array_equal(flow.pad_to_eight(torch.from_numpy(image)[None, None])[0, 0], expected)


@given(st.integers(128, 150), st.integers(128, 150), st.sampled_from([(-1.0, 1.0), (0.0, 1.0), (-1.0, 2 / 255 - 1)]))
@settings(max_examples=10)
def test_raft_sees_padded_images_in_its_range_and_its_flow_is_cut_back(height, width, sees):
    images = torch.rand(2, 1, 3, height, width, generator=torch.Generator().manual_seed(0))
    rows, columns = torch.meshgrid(*(torch.arange(float(n + -n % 8)) for n in (height, width)), indexing="ij")
    with mock.patch.object(flow, "final_flows", return_value=5 * torch.stack([columns, rows])[None]) as network:
        (result,) = flow.Raft(network=nn.Identity(), sees=sees)(*images).numpy()
    top, left = (-height % 8) // 2, (-width % 8) // 2
    assert (result.shape, result.dtype) == ((height, width, 2), np.float32)
    assert result[0, 0].tolist() == [5 * left, 5 * top]
    assert result[-1, -1].tolist() == [5 * (left + width - 1), 5 * (top + height - 1)]
    for image, recorded in zip(images, network.call_args.args[1].split(1), strict=True):
        expected = sees[0] + image * (sees[1] - sees[0])
        assert torch.allclose(recorded[:, :, top : top + height, left : left + width], expected, atol=1e-6)


@pytest.mark.slow
def test_both_ways_are_torchvisions_last_flows():
    network, images = raft_large().eval(), torch.rand(2, 3, 128, 136)
    with torch.no_grad():
        expected = network(images, images.flip(0), num_flow_updates=2)[-1]
        assert torch.allclose(flow.final_flows(network, images, 2, 2), expected, atol=1e-4)


@pytest.mark.parametrize("case", ["large", "small"])
def test_official_names_are_mapped_by_rule(shared, case):
    mapping = json.loads(shared(f"golden/raft/{case}/mapping.json").read_text())["official_to_torchvision"]
    assert {name: flow.torchvision_name(name) for name in mapping} == mapping


def test_the_published_files_names_become_torchvisions(shared):
    official, ours = (
        [line.split("\t")[0] for line in shared(f"golden/raft/names_{kind}.txt").read_text().splitlines()]
        for kind in ("raft-things_official", "raft_large_torchvision")
    )
    mapped = [flow.torchvision_name(name) for name in official]
    assert sorted(name for name in mapped if name) == sorted(ours)
    assert mapped.count(None) == 10


@pytest.mark.slow
def test_published_weights_give_the_official_flow(shared, tmp_path, monkeypatch, recipe):
    config, mapping = (
        json.loads(shared(f"golden/raft/large/{name}.json").read_text()) for name in ("config", "mapping")
    )
    state = official_state(recipe, mapping["shapes"], config["seed"])
    path = tmp_path / "raft-things.pth"
    torch.save({f"module.{name}": tensor for name, tensor in state.items()}, path)
    monkeypatch.setattr(weights, "find_weights", {flow.THINGS: path}.__getitem__)
    inputs = load_file(shared("golden/raft/large/inputs.safetensors"))
    estimate = flow.Raft(network=flow.load_raft(flow.THINGS, "cpu"), updates=12)
    (result,) = estimate(inputs["image1_u8"] / 255, inputs["image2_u8"] / 255).numpy()
    assert flow.load_raft(flow.THINGS, "cpu") is estimate.network
    expected = load_file(shared("golden/raft/large/outputs.safetensors"))["flow_up_final_padded"][0]
    assert np.abs(result.transpose(2, 0, 1) - expected.numpy()).max() < 2e-3


def test_padding_is_that_of_the_official_script(shared, recipe):
    config, mapping = (
        json.loads(shared(f"golden/raft/small/{name}.json").read_text()) for name in ("config", "mapping")
    )
    state = official_state(recipe, mapping["shapes"], config["seed"], small=True)
    network = raft_small(weights=None).eval()
    network.load_state_dict({flow.torchvision_name(name): tensor for name, tensor in state.items()})
    inputs = load_file(shared("golden/raft/small/inputs.safetensors"))
    (result,) = flow.Raft(network=network, updates=12)(inputs["image1_u8"] / 255, inputs["image2_u8"] / 255).numpy()
    expected = load_file(shared("golden/raft/small/outputs.safetensors"))["flow_up_final_padded"][0]
    assert np.abs(result.transpose(2, 0, 1) - expected[:, 3:-3, 1:-2].numpy()).max() < 2e-3


@given(st.integers(-4, 4), st.integers(-4, 4), st.integers(0, 9))
@settings(max_examples=8)
@pytest.mark.parametrize("estimate", [flow.dis_flow, flow.farneback_flow])
def test_opencv_finds_the_way_of_a_texture(estimate, dx, dy, seed):
    wide = texture(96 + 16, 128 + 16, seed)
    first = wide[8:-8, 8:-8].copy()
    second = wide[8 - dy : 104 - dy, 8 - dx : 136 - dx].copy()
    result = estimate(first, second)
    assert (result.shape, result.dtype) == ((96, 128, 2), np.float32)
    assert np.median(result[16:-16, 16:-16], axis=(0, 1)) == pytest.approx([dx, dy], abs=0.25)
    assert np.array_equal(result, estimate(first, second))


@pytest.mark.parametrize("size", [(32, 32), (33, 44), (64, 64), (65, 301), (203, 131)])
def test_a_reused_estimator_remembers_nothing(size):
    estimator = flow.dis_estimator()
    for seed in range(3):
        pair = texture(*size, seed), np.roll(texture(*size, seed), 3 - 2 * seed, axis=1)
        assert np.array_equal(flow.dis_flow(*pair, estimator), flow.dis_flow(*pair))


def test_small_frames_are_rejected_with_a_message():
    small = np.zeros((31, 400), dtype=np.uint8)
    for estimate in (flow.dis_flow, flow.farneback_flow):
        with raises_about("OpenCV 32x32 31x400"):
            estimate(small, small)
    with raises_about("RAFT 128x128 127x200"):
        flow.Raft(network=nn.Identity())(torch.zeros(1, 3, 127, 200), torch.zeros(1, 3, 127, 200))
