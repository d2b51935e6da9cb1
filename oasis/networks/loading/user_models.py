"""Load the user's own code or objects, and detect how they are called."""

import inspect
import secrets
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from typing import Any

import torch
from torch import nn

from oasis import networks
from oasis.attention.capture.weights import sha256_of_state
from oasis.core import files, runs
from oasis.core.runs import user_code
from oasis.core.runs.seeding import seeded
from oasis.errors import UserError
from oasis.model.oasis import Oasis
from oasis.networks.base import PublishedNetwork
from oasis.networks.loaded import LoadedModel
from oasis.networks.loading import detection, gradient_checkpointing
from oasis.networks.loading.building import UserCode, module_of
from oasis.networks.loading.checkpoints import load_weights
from oasis.networks.loading.custom import CustomNetwork, FunctionModule
from oasis.networks.loading.onnx_weights import load_onnx_weights
from oasis.networks.loading.sources import with_absolute_paths
from oasis.networks.spec import Convention, ModelSpec, describe
from oasis.networks.state import copy_module


def load_user_code(
    spec: ModelSpec, source: UserCode, device: str | torch.device = "cpu", name: str | None = None
) -> LoadedModel:
    """Load the model that `source` builds, with the weights and the calling convention of `spec`."""
    expression = source.expression
    if spec.weights is not None:
        files.existing_path(spec.weights)
    with user_code.reporting_errors(f"{spec.source} cannot be loaded"):
        target = source.load()
        gets_weights = spec.weights is not None or source.is_restricted  # those of a reduced model follow
        trained = gets_weights or not source.has_random_weights(target)
    module, scope = source.module, source.scope
    if not callable(target):
        raise UserError(f"{spec.source} is a {type(target).__name__}; name a torch module, a class or a function")

    def reload() -> Callable[..., Any]:
        fresh = source.load()
        model.scope = source.scope
        return fresh

    network, method = module_of(target) or (FunctionModule(target, reload), "")
    if isinstance(network, Oasis | PublishedNetwork) and not method:
        loaded = load_object(network, spec, device, name)
    else:
        name = name or expression.partition("(")[0]
        model = CustomNetwork(name, network, Convention(**spec.declared()), method, scope)
        loaded = _prepare(model, spec, device, trained=trained)
        spec, scope = replace(spec, **model.convention.declared()), model.scope
    if source.pretends_cuda:
        line = f"{loaded.name}: built with the layers that its code adds only where CUDA is available"
        loaded = replace(loaded, assumed=(line, *loaded.assumed))
    sources = {*scope.source_files(), *map(Path, filter(None, [getattr(module, "__file__", None)]))}
    code = runs.hash_of_values(files=sorted(map(files.sha256, sources)), name=expression, convention=spec.declared())
    return replace(loaded, spec=with_absolute_paths(spec), code_sha256=code, scope=scope)


def load_object(target: object, spec: ModelSpec, device: str | torch.device, name: str | None) -> LoadedModel:
    """Load a copy of a module, a class, a callable or a model that is loaded already."""
    if isinstance(target, LoadedModel):
        check_no_options(spec, "a model that is already loaded", takes_weights=False)
        is_there = target.model.device == torch.empty(0, device=device).device
        model = target.model if is_there else copy_module(target.model).to(device)
        return replace(target, model=model, code_sha256=secrets.token_hex(32))  # it may have been modified since
    if inspect.isclass(target):
        with user_code.reporting_errors(f"{target.__name__} cannot be built"), seeded():
            target = target()
    if not callable(target):
        raise UserError(f"the model is a {type(target).__name__}; pass a module, a callable, a name or a path")
    name = name or str(getattr(target, "__name__", type(target).__name__))
    network, method = module_of(target) or (FunctionModule(target), "")
    with user_code.reporting_errors(f"{name} cannot be copied; pass a function that calls it"):
        network = copy_module(network)
    if not isinstance(network, Oasis | PublishedNetwork) or method:
        return _prepare(CustomNetwork(name, network, Convention(**spec.declared()), method), spec, device, trained=True)
    check_no_options(spec, network.name, takes_weights=False)
    network.to(device).eval().requires_grad_(False)
    sha256 = sha256_of_state(network.state_dict())
    return LoadedModel(network, network.name, sha256, code_sha256=secrets.token_hex(32))


def _prepare(model: CustomNetwork, spec: ModelSpec, device: str | torch.device, *, trained: bool) -> LoadedModel:
    """Load the checkpoint, move the model, and complete its convention."""
    network, declared, lines = model.network, model.convention, []
    if spec.weights is not None:
        if isinstance(network, FunctionModule):
            raise UserError(f"--weights needs a torch module, but {model.name} is a function; name the module's class")
        lines.append(f"{model.name}: {load_checkpoint(network, Path(spec.weights), spec.weights_key)}")
    gradient_checkpointing.remove_wrappers(network)
    with model.scope.entered():
        network.eval()  # in a statement of its own: some modules override train() and return None
    model.training = False
    first = next((p for p in network.parameters() if p.is_floating_point()), model.place)
    model.place = model.place.to(first.dtype)
    model.to(device)
    problems = [] if declared.is_complete else detection.detect(model, trained=trained)
    model.requires_grad_(False)
    lines.append(f"{model.name}: {describe(model.convention, declared)}")
    if not trained:
        problems.append(f"{model.name} has random weights; pass a checkpoint with --weights")
    state = {name: value for name, value in network.state_dict().items() if isinstance(value, torch.Tensor)}
    state = {name: x for name, x in state.items() if x.layout == torch.strided and not (x.is_quantized or x.is_meta)}
    sha256 = sha256_of_state(state) if state else ""
    lines += [f"warning: {warning}" for warning in problems]
    return LoadedModel(model, model.name, sha256, trained, assumed=tuple(lines), code_sha256=secrets.token_hex(32))


def load_checkpoint(network: nn.Module, path: Path, key: str | None, rename: Callable[[str], str] = str) -> str:
    """Load a checkpoint or an ONNX file into a module, and return a line that says what was loaded."""
    if not networks.is_onnx(path):
        return load_weights(network, path, key, rename)
    if key is not None:
        raise UserError(f"--weights-key {key} does not apply to {path}, which has one set of weights; leave it out")
    return load_onnx_weights(network, path)


def check_no_options(spec: ModelSpec, name: str, *, takes_weights: bool) -> None:
    """Raise UserError if a spec has options that apply only to the user's own code."""
    options = [*spec.declared(), *(["weights"] if spec.weights and not takes_weights else [])]
    if options:
        flags = ", ".join(f"--{option.replace('_', '-')}" for option in options)
        raise UserError(f"{flags} applies to your own code (file.py:Name), not to {name}; leave it out")
