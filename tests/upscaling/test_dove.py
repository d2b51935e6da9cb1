"""DOVE against its official script, against its steps written plainly, and the folders that are no DOVE."""

import json
import shutil
from collections.abc import Callable
from pathlib import Path

import mini_dove
import pytest
import torch
import torch.nn.functional as F
from bench_methods import method_of
from diffusers.models.embeddings import get_3d_rotary_pos_embed
from safetensors.torch import load_file, save_file
from torch import Tensor

from oasis import cli
from oasis.attention.patterns import parse_pattern
from oasis.benchmark.methods.protocol import InferenceProtocol, protocol_of
from oasis.data.video.reading import read_clip
from oasis.data.video.target import write_clip
from oasis.data.video.tensors import from_network, to_network
from oasis.networks import loader
from oasis.networks.published import dove
from oasis.networks.stack.build import build_stack
from oasis.networks.stack.interface import numbered
from oasis.networks.upscaler import load_network
from oasis.profiling.api import profile_loaded
from oasis.routing import RoutingTable
from oasis.upscaling.memory import requirements

pytestmark = pytest.mark.slow
# What inference_script.py (zhengchen1999/DOVE@ad649cc, --is_vae_st --dtype float32) makes of little_dove's folder and
# clips: the `sampled_pixels`, red, then green, then blue, in [0, 1]. Made with torch 2.15 and diffusers 0.42 on a
# CPU.
OFFICIAL = {
    (1, 16, 16): [
        0.54678,
        0.59307,
        0.38227,
        0.49696,
        0.66882,
        0.49767,
        0.22011,
        0.57157,
        0.66382,
        0.63799,
        0.8889,
        0.62741,
    ],
    (6, 20, 24): [
        0.63756,
        0.31393,
        0.38505,
        0.63856,
        0.65261,
        0.27051,
        0.34893,
        0.55983,
        0.52512,
        0.70431,
        0.5052,
        0.57821,
    ],
    (10, 33, 17): [
        0.53057,
        0.54879,
        0.5327,
        0.60623,
        0.53366,
        0.47899,
        0.1171,
        0.06827,
        0.53373,
        0.41736,
        0.84953,
        0.69695,
    ],
}
SIGNAL = 0.39354405750427773
"""alphas_cumprod of CogVideoX1.5's schedule at timestep 399."""


@pytest.fixture(scope="module")
def folder(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return mini_dove.folder(tmp_path_factory.mktemp("published"))


@pytest.fixture(scope="module")
def model(folder: Path) -> dove.Dove:
    return dove.load(folder, "float32")


def lq(t: int, h: int, w: int) -> Tensor:
    return to_network(mini_dove.clip(t, h, w)).transpose(0, 1)[None]


def sampled_pixels(clip: Tensor, h: int, w: int) -> Tensor:
    return clip[0, :, -1, 7 :: 2 * h, 5 :: 2 * w].flatten()


@pytest.mark.parametrize("size", OFFICIAL)
def test_pixels_are_those_of_the_official_script(size: tuple[int, int, int], model: dove.Dove) -> None:
    t, h, w = size
    result = model(lq(*size))
    assert result.shape == (1, 3, t, 4 * h, 4 * w)
    torch.testing.assert_close(sampled_pixels(result, h, w) / 2 + 0.5, torch.tensor(OFFICIAL[size]), rtol=0, atol=5e-5)


@pytest.mark.parametrize("size", [(2, 16, 16), (8, 5, 18), (17, 12, 12)])
def test_the_steps_of_the_forward_pass(size: tuple[int, int, int], model: dove.Dove) -> None:
    t, h, w = size
    frames, rows, columns = 8 * -(-(t - 1) // 8) + 1, 16 * -(-h // 16), 16 * -(-w // 16)
    black = torch.full((1, 3, frames, rows, columns), -1.0)
    for frame in range(frames):
        black[:, :, frame, :h, :w] = lq(*size)[:, :, min(frame, t - 1)]
    enlarged = F.interpolate(black, scale_factor=(1, 4, 4), mode="trilinear")
    with torch.random.fork_rng(), torch.no_grad():
        torch.manual_seed(42)
        latents = model.vae.encode(enlarged).latent_dist.sample() * 0.7
        noised = torch.cat([latents[:, :, :1], latents], dim=2).transpose(1, 2)  # an odd number, and patches span two
        rows, columns = (
            rows // 4,
            columns // 4,
        )  # of tokens: 4 times as large, 8 pixels to a latent, 2 latents to a patch
        rotary = get_3d_rotary_pos_embed(
            16, None, (rows, columns), noised.shape[1] // 2, grid_type="slice", max_size=(rows, columns)
        )
        velocity = model.network(
            noised, mini_dove.drawn("prompt", 1, 5, 6), torch.tensor([399]), image_rotary_emb=rotary
        )
        clean = SIGNAL**0.5 * noised - (1 - SIGNAL) ** 0.5 * velocity.sample
        expected = model.vae.decode(clean[:, 1:].transpose(1, 2) / 0.7).sample[:, :, :t, : 4 * h, : 4 * w]
    torch.testing.assert_close(model(lq(*size)), expected.clamp(-1, 1), rtol=0, atol=1e-4)


def test_without_a_tiling_a_clip_is_one_call(model: dove.Dove, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(dove, "LARGEST_TILE", (5, 8, 8))
    assert requirements(model, None, 10, 16, 16).memory > requirements(model, model.tiling(16, 16), 10, 16, 16).memory
    outputs = build_stack(model, None)(numbered(mini_dove.clip(10, 16, 16)))
    torch.testing.assert_close(torch.stack([output.pixels for output in outputs], 1), model(lq(10, 16, 16))[0])


def test_the_benchmark_gives_it_whole_clips(folder: Path) -> None:
    assert protocol_of(loader.load(folder)) == InferenceProtocol(seed=dove.SEED)


def test_weights_are_bfloat16_unless_asked_and_pixels_float32(folder: Path, model: dove.Dove) -> None:
    half = dove.load(folder)
    assert {x.dtype for x in half.parameters()} == {torch.bfloat16}
    assert load_network(str(folder), "cpu", "bfloat16").model.dtype == torch.float32  # of clips, and in records
    result = half(lq(6, 20, 24))
    assert result.dtype == torch.float32 and 0 < (result - model(lq(6, 20, 24))).abs().mean() < 0.01


def test_what_is_not_dove_is_refused(folder: Path, tmp_path: Path) -> None:
    def moved(name: str, change: Callable[[Path], object]) -> Path:  # away from the embedded prompt
        copy = Path(shutil.copytree(folder, tmp_path / name))
        change(copy)
        return copy

    def of_1_0(copy: Path) -> None:
        path = copy / "transformer" / "config.json"
        path.write_text(json.dumps(json.loads(path.read_text()) | {"patch_size_t": None}))

    cases = [
        (tmp_path / "none", r"transformer/config\.json does not exist"),
        (moved("a", of_1_0), r"DOVE.* patch_size_t 2"),
        (
            moved("b", lambda copy: None),
            r"prompt_embeddings/e3b0\w+\.safetensors: .* text_encoder/",
        ),
        (moved("c", lambda copy: (copy / "text_encoder").mkdir()), r"text encoder .* tokenizer"),
    ]
    for wrong, message in cases:
        with pytest.raises((ValueError, FileNotFoundError), match=message) as caught:
            dove.load(wrong)
        assert "\n" not in str(caught.value)


def test_its_folder_is_a_model_of_the_command(folder: Path, tmp_path: Path) -> None:
    write_clip(tmp_path / "in.mkv", mini_dove.clip(3, 16, 20), 24)
    assert cli.main(["upscale", str(tmp_path / "in.mkv"), str(tmp_path / "out.mkv"), "--model", str(folder)]) == 0
    expected = load_network(str(folder), "cpu").model(lq(3, 16, 20))[0].transpose(0, 1)
    assert torch.equal(read_clip(tmp_path / "out.mkv").frames, from_network(expected))
    record = json.loads((tmp_path / "out.mkv.json").read_text())
    assert record["model"] == "dove" and len(record["weights_sha256"]) == 64


@pytest.mark.exhaustive
def test_its_benchmark_results_follow_its_routing_vae_and_prompt(tmp_path: Path) -> None:
    folder = mini_dove.folder(tmp_path)

    def method(**options: object):
        return method_of(folder, "dove", **options)

    dense = method()
    config, output = dense.loaded.model.network.config, dense.loaded.model(lq(2, 16, 16))
    table = RoutingTable(
        model="dove",
        weights_sha256=dense.loaded.weights_sha256,
        patterns={"W": parse_pattern("window-2x2+text5")},
        layers=("W" * config.num_attention_heads,) * config.num_layers,
    )
    routed = method(routing=table)
    assert not torch.allclose(routed.loaded.model(lq(2, 16, 16)), output)
    assert profile_loaded(routed.loaded, (1, 32, 32)).flops < profile_loaded(dense.loaded, (1, 32, 32)).flops
    identities = {dense.identity, routed.identity, method().identity}
    for path in (next(folder.glob("vae/*.safetensors")), folder.parent / dove.PROMPT):
        save_file({name: 2 * tensor for name, tensor in load_file(path).items()}, path)
        identities.add(method().identity)
    assert len(identities) == 4
