"""RealBasicVSR and BasicVSR++ load MMagic's checkpoints, agree with its code, and run in bounded memory."""

import math
import re
import zlib
from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest
import torch
from torch import Tensor, nn

from oasis import networks
from oasis.cli import main
from oasis.data import weights
from oasis.data.video.reading import read_clip
from oasis.data.video.source import describe_source
from oasis.data.video.target import choose_target, write_clip
from oasis.data.video.tensors import from_network, to_network
from oasis.model.tiling import Tiling
from oasis.networks import loader, spilling
from oasis.networks.loaded import LoadedModel
from oasis.networks.published import basicvsr, basicvsrpp, realbasicvsr
from oasis.networks.reduced.recipe import save_reduced
from oasis.networks.reduced.steps import Step, apply_stored_steps, set_precision
from oasis.networks.stack.build import build_stack
from oasis.networks.stack.interface import numbered
from oasis.profiling.flops import count_flops
from oasis.upscaling.job import Job
from oasis.upscaling.memory import requirements
from oasis.upscaling.run import upscale_clip

NAMES = ("basicvsrpp", "realbasicvsr")
# From MMagic's classes (0a560bb), with torchvision's deformable convolution for that of mmcv: the `samples` of the
# output for `noise(4, 64, 70)` and the weights of `mmagic_state`, and the parameters and FLOPs of that call.
OFFICIAL_PIXELS = {
    "basicvsrpp": (
        0.78461, 0.35478, 0.04075, 0.49345, 0.3212, 0.21699,
        0.66315, 0.38069, 0.84901, -0.00288, 0.11478, 0.56657,
    ),
    "realbasicvsr": (
        0.74765, 0.75768, 0.02152, 0.75941, 0.88896, 0.60908,
        0.55858, 1.27623, 0.9084, 0.32673, 0.31069, 0.97888,
    ),
}  # fmt: skip
OFFICIAL_COSTS = {"basicvsrpp": (7322927, 252456019200), "realbasicvsr": (6294834, 233860506880)}


def uniform(name: str, *shape: int) -> Tensor:
    """Return values in [-1, 1] that are the same with every version of NumPy and torch."""
    return torch.from_numpy(np.random.RandomState(zlib.crc32(name.encode())).uniform(-1, 1, shape)).float()


def noise(frames: int, height: int, width: int) -> Tensor:
    return uniform("clip", 1, 3, frames, height, width)


def samples(output: Tensor) -> Tensor:
    """Return the green value of three pixels of each frame: two near opposite borders, and one inside."""
    return output[0, 1, :, [1, 130, 254], [2, 141, 277]].flatten()


def mmagic_state(name: str) -> dict[str, Tensor]:
    """Return random weights under MMagic's names, large enough for every part to affect the output."""
    state = {}
    for key, tensor in networks.build(name).network.state_dict().items():
        key = re.sub(r"basic_module\.(\d)(?=\.weight|\.bias)", lambda m: f"basic_module.{int(m[1]) // 2}.conv", key)
        key = re.sub(r"upconv(\d)", r"upsample\1.upsample_conv", key).replace("_trunk", "_resblocks")
        if name == "realbasicvsr" and not key.startswith("image_cleaning"):
            key = f"basicvsr.{key}"
        gain = 0.3 if re.search(r"\.conv2\.|conv_offset\.6", key) else 2.0
        bound = gain / math.sqrt(tensor[0].numel()) if key.endswith("weight") else 0.05
        state[key] = bound * uniform(key, *tensor.shape) + 0.4 * key.endswith(("mean", "std"))
    return state


def publish(name: str, folder: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Write a checkpoint of the published layout to where the network's name finds it."""
    parts = {"generator": mmagic_state(name)}
    if name == "realbasicvsr":
        parts["generator_ema"] = parts["generator"]
        parts["generator"] = {key: tensor / 2 for key, tensor in parts["generator"].items()}
        parts["discriminator"] = {"conv_0.weight": torch.ones(64, 3, 3, 3)}
    state = {f"{part}.{key}": tensor for part, tensors in parts.items() for key, tensor in tensors.items()}
    path = folder / weights.WEIGHTS[name].file
    torch.save({"meta": {"iter": 1}, "state_dict": state | {"step_counter": torch.ones(1)}}, path)
    monkeypatch.setenv("OASIS_WEIGHTS", str(folder))
    monkeypatch.setitem(weights.WEIGHTS, name, replace(weights.WEIGHTS[name], sha256=None))
    return path


@pytest.fixture(params=NAMES)
def shallow(request: pytest.FixtureRequest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> nn.Module:
    monkeypatch.setattr(basicvsr, "LEVELS", 2)
    monkeypatch.setattr(realbasicvsr, "BLOCKS", 1)
    monkeypatch.setattr(basicvsrpp, "BLOCKS", 1)
    monkeypatch.setattr(basicvsrpp, "OUTER_BLOCKS", 1)
    return loader.load(request.param, weights=publish(request.param, tmp_path, monkeypatch)).model


@pytest.mark.slow
@pytest.mark.sampled(2)
@pytest.mark.parametrize("name", NAMES)
def test_pixels_and_costs_are_those_of_the_official_code(
    name: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    publish(name, tmp_path, monkeypatch)
    model = networks.load(name).model
    clip = noise(4, 64, 70)
    torch.testing.assert_close(samples(model(clip)) / 2 + 0.5, torch.tensor(OFFICIAL_PIXELS[name]), atol=1e-4, rtol=0)
    count = count_flops(model.to("meta"), clip.to("meta"))
    assert (count.parameters, count.total) == OFFICIAL_COSTS[name]
    deformable = sum(flops for operator, flops in count.by_operator.items() if "deform" in operator)
    assert deformable == (2 * 4 * 3 * 64 * 70 * 128 * 64 * 9 if name == "basicvsrpp" else 0)  # 4 passes of 3 steps


@pytest.mark.slow
def test_all_passes_keep_to_one_budget_and_to_the_forecast(shallow: nn.Module, monkeypatch: pytest.MonkeyPatch) -> None:
    clip = noise(5, 6, 7)
    expected = shallow(clip)[0]
    feature_map = 256 * 6 * 7
    monkeypatch.setattr(spilling, "CPU_BUDGET", 3 * feature_map)
    stacks, in_memory, on_disk = set(), [], []
    push = spilling.SpillingStack.push

    def measuring_push(stack: spilling.SpillingStack, tensor: Tensor) -> None:
        push(stack, tensor)
        stacks.add(stack)
        entries = [entry for stack in stacks for entry in stack._entries]
        in_memory.append(sum(entry.nbytes for entry in entries if isinstance(entry, Tensor)))
        on_disk.append(sum(entry.layout.nbytes for entry in entries if not isinstance(entry, Tensor)))

    monkeypatch.setattr("oasis.upscaling.memory.network_bytes", lambda *_: 0)  # a trace is slow, and uses no disk
    monkeypatch.setattr(spilling.SpillingStack, "push", measuring_push)
    outputs = build_stack(shallow, None)(numbered(clip[0].unbind(1)))
    torch.testing.assert_close(torch.stack([output.pixels for output in outputs], dim=1), expected)
    assert 2 * feature_map < max(in_memory) <= 3 * feature_map
    assert max(on_disk) == pytest.approx(requirements(shallow, None, 5, 6, 7).disk, abs=feature_map)


def test_strips_do_not_change_the_output(shallow: nn.Module, monkeypatch: pytest.MonkeyPatch) -> None:
    clip = noise(1, 13, 15)
    whole = shallow(clip)
    monkeypatch.setattr(basicvsr, "CPU_STRIP", (7, 8))
    monkeypatch.setattr(basicvsr, "LARGE_FRAME", 100)
    torch.testing.assert_close(shallow(clip), whole, atol=1e-5, rtol=0)


@pytest.mark.slow
@pytest.mark.parametrize("autocast", [False, True])
def test_bfloat16_is_close_to_float32(shallow: nn.Module, autocast: bool) -> None:
    clip = noise(3, 6, 7)
    expected = shallow(clip)
    if autocast:
        output = set_precision(shallow, Step("precision", settings={"dtype": "bfloat16", "simulated": False}))(clip)
    else:
        output = shallow.bfloat16()(clip.bfloat16())
    assert 0 < (output - expected).abs().mean() < 0.02


@pytest.mark.slow
@pytest.mark.sampled(2)
@pytest.mark.parametrize("name", NAMES)
def test_upscale_takes_them_by_name(name: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    publish(name, tmp_path, monkeypatch)
    monkeypatch.chdir(tmp_path)
    frames = from_network(noise(3, 16, 16)[0].transpose(0, 1))
    write_clip("in.mkv", frames, 25)
    assert main(["upscale", "in.mkv", "out.mkv", "--model", name, "--lossless"]) == 0
    expected = networks.load(name).model(to_network(frames).transpose(0, 1)[None])[0].transpose(0, 1)
    assert (read_clip("out.mkv").frames.int() - from_network(expected)).abs().max() <= 1


@pytest.mark.slow
@pytest.mark.exhaustive
def test_an_interrupted_run_resumes_bit_identically(shallow: nn.Module, tmp_path: Path) -> None:
    write_clip(tmp_path / "in.mkv", from_network(noise(19, 8, 8)[0].transpose(0, 1)), 25)
    source = describe_source(tmp_path / "in.mkv")
    tiling = Tiling(frames=2, height=99, width=99, overlap_frames=0, overlap=0)

    def upscale(out: Path, stop: float = math.inf) -> Tensor:
        counts = []

        def progress(count: int) -> None:
            counts.append(count)
            if sum(counts) >= stop:
                raise KeyboardInterrupt

        target = choose_target(out, source, scale=4)
        job = Job(source=source, target=target, out=out, scale=4, find_cuts=False, tiling=tiling, whole_clip=True)
        upscale_clip(LoadedModel(shallow, shallow.name, "0" * 64), job, progress=progress)
        return read_clip(out).frames

    with pytest.raises(KeyboardInterrupt):
        upscale(tmp_path / "resumed.mkv", stop=14)
    assert any((tmp_path / ".resumed.mkv.parts").glob("segment-*.json"))
    assert torch.equal(upscale(tmp_path / "resumed.mkv"), upscale(tmp_path / "whole.mkv"))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "trunk"), [("basicvsrpp", "backbone.forward_1"), ("realbasicvsr", "image_cleaning.0")]
)
def test_a_reduced_copy_loads_again(name: str, trunk: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    publish(name, tmp_path, monkeypatch)
    original = loader.load(name)
    steps = [Step("blocks", {f"{trunk}.main.2.3": []})]
    reduced = apply_stored_steps(original.model, steps)
    save_reduced(tmp_path / "reduced", original, reduced, steps)
    clip = noise(3, 6, 7)
    torch.testing.assert_close(loader.load(tmp_path / "reduced").model(clip), reduced(clip))
