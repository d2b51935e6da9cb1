"""Load published weights into third-party networks: strictly, without running pickled code and without downloads."""

import contextlib
import functools
import importlib
import sys
import textwrap
import types
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, ParamSpec, TypeVar, cast

import packaging.version
import torch
from safetensors.torch import load_file
from torch import Tensor, nn

from oasis.core.files.pth import read_pth
from oasis.core.observer.patching import patched
from oasis.core.runs.precision import default_dtypes
from oasis.errors import UserError
from oasis.score.metrics import torchscript

Arguments = ParamSpec("Arguments")
Network = TypeVar("Network")
_releases: list[Callable[[], None]] = []


def kept_loaded(load: Callable[Arguments, Network]) -> Callable[Arguments, Network]:
    """Decorate a loader, so that a process keeps what it returns for all clips, until `release_networks`."""
    cached = functools.cache(default_dtypes()(load))  # a network built in half precision would round its weights
    _releases.append(cached.cache_clear)
    return cast(Callable[Arguments, Network], cached)


def release_networks() -> None:
    """Free the networks that this process keeps loaded between clips."""
    for release in _releases:
        release()


def load_tensors(path: Path) -> Any:
    """Read tensors from a safetensors, torch or TorchScript file, without executing code from it.

    Where the format allows, a tensor takes no memory until it is used.
    """
    if path.suffix == ".safetensors":
        return load_file(path)
    return torchscript.read_state_dict(path) if torchscript.is_torchscript(path) else read_pth(path, mmap=True)


def fill_network(network: nn.Module, state: dict[str, Tensor]) -> nn.Module:
    """Load exactly the tensors of the network, and return it in float32 and eval mode."""
    named_tensors = {name.removeprefix("module."): value for name, value in state.items()}  # DataParallel's prefix
    network.load_state_dict(named_tensors, strict=True, assign=True)
    return network.float().eval().requires_grad_(False)


def pyiqa_class(name: str) -> Callable[..., nn.Module]:
    """Import a network of pyiqa, such as "NIQE"; pyiqa is slow to import, and under a licence of its own."""
    return getattr(importlib.import_module(f"pyiqa.archs.{name.lower()}_arch"), name)


@contextlib.contextmanager
def naming_wrong_file(path: Path, what: str) -> Iterator[None]:
    """Re-raise any error in the block as a UserError that names the file."""
    try:
        yield
    except Exception as error:
        reason = textwrap.shorten(str(error), 300)
        raise UserError(f"{path} does not contain the weights of {what} ({reason})") from error


@contextlib.contextmanager
def without_trunk_downloads() -> Iterator[None]:
    """Stop network constructors from downloading a backbone; it is built on the meta device, to be filled later.

    The state of torch's random generator stays as it is.
    """
    import timm
    from torchvision import models

    with contextlib.ExitStack() as stack:
        stack.enter_context(torch.random.fork_rng(devices=[]))
        for module, name in ((models, "alexnet"), (models, "vgg16"), (timm, "create_model")):
            stack.enter_context(patched(module, {name: _on_meta_device(getattr(module, name))}))
        yield


def _on_meta_device(build: Callable[..., nn.Module]) -> Callable[..., nn.Module]:
    def built(*architecture: str, **_: object) -> nn.Module:
        with torch.device("meta"):
            return build(*architecture)

    return built


@contextlib.contextmanager
def clip_importable() -> Iterator[None]:
    """Make openai-clip 1.0.1 importable: it imports `packaging` from pkg_resources, which setuptools no longer has."""
    present = {name: module for name, module in sys.modules.items() if name == "pkg_resources"}
    sys.modules["pkg_resources"] = types.SimpleNamespace(packaging=packaging)  # type: ignore[assignment]
    try:
        yield
    finally:
        del sys.modules["pkg_resources"]
        sys.modules.update(present)
