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
from oasis.networks.checkpoints import load_weights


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
