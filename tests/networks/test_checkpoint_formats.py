"""Checkpoints load as the common training frameworks save them."""

import argparse
from collections.abc import Callable
from pathlib import Path
from typing import Any

import numpy as np
import pytest
import torch
from safetensors.torch import save_file
from torch import nn

from oasis import networks
from oasis.errors import UserError
from oasis.networks.loading.checkpoints import load_weights


class AttributeDict(dict):
    """As Lightning stores hyperparameters."""


class Noisy:
    def __reduce__(self) -> tuple[object, ...]:
        return print, ("was run",)


def network(layers: int = 2, width: int = 4) -> nn.Module:
    return nn.Sequential(*(nn.Conv2d(width, width, 1) for _ in range(layers)), nn.BatchNorm2d(width))


def prefixed(prefix: str, state: dict) -> dict:
    return {prefix + name: value for name, value in state.items()}


FORMATS: dict[str, Callable[[dict, dict], Any]] = {
    "plain": lambda right, other: right,
    "BasicSR": lambda right, other: {"params": right},
    "BasicSR with EMA": lambda right, other: {"params": other, "params_ema": right},
    "KAIR with DataParallel": lambda right, other: prefixed("module.", right),
    "torch.compile": lambda right, other: {"model": prefixed("_orig_mod.", right), "epoch": 3},
    "mmagic": lambda right, other: {
        "meta": {"cfg": "model = dict()", "seed": np.int64(1)},
        "message_hub": {"log_scalars": Noisy(), "history": np.zeros(3)},
        "state_dict": {"step_counter": torch.zeros(1), "discriminator.0.weight": torch.zeros(2)}
        | prefixed("generator.", other)
        | prefixed("generator_ema.", right),
    },
    "mmagic with an averaged model": lambda right, other: {
        "state_dict": prefixed("generator.", other)
        | prefixed("generator_ema.module.", right)
        | {"generator_ema.steps": torch.tensor(9)},
    },
    "mmengine's EMAHook": lambda right, other: {
        "state_dict": prefixed("generator.", right),
        "ema_state_dict": {"steps": torch.tensor(9)} | prefixed("module.generator.", other),
    },
    "mmengine's EMAHook on a bare network": lambda right, other: {
        "state_dict": right,
        "ema_state_dict": {"steps": torch.tensor(9)} | prefixed("module.", other),
    },
    "EMA beside the state dict": lambda right, other: {"state_dict": other, "ema_state_dict": right},
    "Lightning": lambda right, other: {
        "state_dict": prefixed("net.", right) | {"loss.vgg.weight": torch.zeros(2)},
        "hyper_parameters": AttributeDict(lr=1e-4, args=argparse.Namespace(root=Path("data"))),
        "optimizer_states": [{"state": {0: {"exp_avg": torch.zeros(2)}}}],
    },
}


def parameters(state: dict) -> dict:
    return {name: value for name, value in state.items() if name.endswith(("weight", "bias"))}


def with_buffers(state: dict, source: dict) -> dict:
    return source | parameters(state)


def swa_callback(state: dict, updates: int) -> dict:
    return {"StochasticWeightAveraging": {"n_averaged": updates, "average_model_state": prefixed("net.", state)}}


FORMATS |= {
    "timm": lambda right, other: {"state_dict": other, "state_dict_ema": prefixed("module.", right)},
    "AveragedModel": lambda right, other: {
        "model": other,
        "smooth": prefixed("module.", right) | {"n_averaged": torch.tensor(3)},
    },
    "AveragedModel without updates": lambda right, other: {
        "model": right,
        "swa_model": prefixed("module.", other) | {"n_averaged": torch.tensor(0)},
    },
    "Lightning's WeightAveraging": lambda right, other: {
        "state_dict": prefixed("net.", right),
        "current_model_state": prefixed("net.", other),
    },
    "Lightning's SWA": lambda right, other: {
        "state_dict": prefixed("net.", other),
        "callbacks": swa_callback(right, 2),
    },
    "Lightning before SWA": lambda right, other: {"state_dict": right, "callbacks": swa_callback(other, 0)},
    "ema-pytorch": lambda right, other: {
        "model": other,
        "ema": prefixed("online_model.", other) | prefixed("ema_model.", right) | {"step": torch.tensor(5)},
    },
    "netE": lambda right, other: {"netG": other, "netE": right},
    "diffusers and torch-ema": lambda right, other: {
        "model": with_buffers(other, right),
        "ema": {"decay": 0.99, "shadow_params": [*parameters(right).values()], "collected_params": [*other.values()]},
    },
    "NeMo": lambda right, other: {
        "state_dict": with_buffers(other, right),
        "optimizer_states": [{"ema": tuple(parameters(right).values())}],
    },
    "latent diffusion": lambda right, other: {
        "state_dict": prefixed("model.", with_buffers(other, right))
        | {f"model_ema.{name.replace('.', '')}": value for name, value in parameters(right).items()}
        | {"model_ema.decay": torch.tensor(0.99)}
    },
}


def assert_has(module: nn.Module, state: dict) -> None:
    torch.testing.assert_close(module.state_dict(), state, rtol=0, atol=0)


@pytest.mark.parametrize("name", FORMATS)
def test_the_weights_for_inference_are_loaded_and_no_code_runs(name: str, tmp_path: Path, capsys) -> None:
    right, module = network().state_dict(), network()
    torch.save(FORMATS[name](right, network().state_dict()), tmp_path / "net.ckpt")
    load_weights(module, tmp_path / "net.ckpt")
    assert_has(module, right)
    assert not capsys.readouterr().out


def compact() -> dict:
    from spandrel.architectures.Compact import Compact

    return Compact(num_feat=8, num_conv=2, upscale=2).state_dict()


@pytest.mark.parametrize("name", FORMATS)
def test_the_same_weights_are_loaded_if_no_architecture_is_named(name: str, tmp_path: Path, capsys) -> None:
    right = compact()
    torch.save(FORMATS[name](right, compact()), tmp_path / "net.pth")
    assert_has(networks.load(str(tmp_path / "net.pth")).model.network.network, right)
    assert not capsys.readouterr().out


def test_two_known_networks_in_one_file_are_named(tmp_path: Path) -> None:
    torch.save({"teacher": compact(), "student": compact()}, tmp_path / "net.pth")
    with pytest.raises(UserError, match="'teacher', 'student'"):
        networks.load(str(tmp_path / "net.pth"))


def test_safetensors_and_the_format_before_torch_1_6(tmp_path: Path) -> None:
    right = network().state_dict()
    save_file(prefixed("model.", right), tmp_path / "net.safetensors")
    torch.save({"params": right}, tmp_path / "old.pth", _use_new_zipfile_serialization=False)
    for path in tmp_path.iterdir():
        load_weights(module := network(), path)
        assert_has(module, right)


def test_two_fitting_state_dicts_need_a_key(tmp_path: Path) -> None:
    student, module, path = network().state_dict(), network(), tmp_path / "net.pth"
    torch.save({"teacher": network().state_dict(), "student": student}, path)
    for key in (None, "pupil"):
        with pytest.raises(UserError, match="--weights-key from 'student', 'teacher'"):
            load_weights(module, path, key)
    load_weights(module, path, "student")
    assert_has(module, student)


@pytest.mark.parametrize(
    ("content", "message"),
    [
        (lambda: {"params": network(width=5).state_dict()}, r"0\.weight is \(5, 5, 1, 1\)"),
        (lambda: network().state_dict() | {"9.weight": torch.zeros(1)}, r"lacks 9\.weight"),
        (lambda: dict(list(network().state_dict().items())[1:]), r"lacks 0\.weight"),
        (lambda: network().state_dict() | {"0.bias": torch.full((4,), torch.nan)}, "NaN"),
        (network, "state_dict"),
    ],
)
def test_a_checkpoint_is_never_loaded_in_part(content: Callable[[], Any], message: str, tmp_path: Path) -> None:
    torch.save(content(), tmp_path / "net.pth")
    with pytest.raises(UserError, match=message):
        load_weights(network(), tmp_path / "net.pth")


def test_averaged_weights_that_are_not_loaded_are_named(tmp_path: Path) -> None:
    state = network().state_dict()
    for name in ("100_G.pth", "100_E.pth"):
        torch.save(state, tmp_path / name)
    assert "100_E.pth" in load_weights(network(), tmp_path / "100_G.pth")
    torch.save({"model": state, "ema": {"shadow_params": [torch.ones(3)]}}, tmp_path / "short.pth")
    assert "shadow_params" in load_weights(network(), tmp_path / "short.pth")


def test_a_layer_called_ema_is_no_average(tmp_path: Path) -> None:
    saved, loaded = (nn.ModuleDict({"ema": nn.ModuleDict({"conv": network()}), "conv": network()}) for _ in range(2))
    torch.save(saved.state_dict(), tmp_path / "net.pth")
    assert "averaged" not in load_weights(loaded, tmp_path / "net.pth")
    assert_has(loaded, saved.state_dict())
