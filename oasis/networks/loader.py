"""The one loader behind ``--model``, ``--method`` and the Python API."""

from collections.abc import Callable
from dataclasses import fields, replace
from pathlib import Path
from typing import Any, TypeAlias

import torch
from torch import nn

from oasis import networks
from oasis.attention.capture.weights import sha256_of_state
from oasis.core import runs
from oasis.core.options import DEVICE, PATH, SWITCH, TEXT
from oasis.core.provenance.observation import Observation
from oasis.core.runs import user_code
from oasis.core.runs.seeding import seeded
from oasis.data.weights import WEIGHTS
from oasis.errors import UserError
from oasis.model.loading import NO_ROUTING, load_model, select_routing
from oasis.networks.key_frames import with_key_frames
from oasis.networks.loaded import LoadedModel as LoadedModel
from oasis.networks.loading.building import UserCode
from oasis.networks.loading.custom import FunctionModule
from oasis.networks.loading.sources import DIFFUSERS_PREFIX, kind_of, with_absolute_paths
from oasis.networks.loading.user_models import check_no_options, load_checkpoint, load_object, load_user_code
from oasis.networks.published.basicvsr import from_mmagic
from oasis.networks.spec import Convention, ModelSpec
from oasis.networks.state import copy_module
from oasis.routing import RoutingTable

Model: TypeAlias = str | Path | ModelSpec | LoadedModel | nn.Module | Callable[..., Any]
Routing: TypeAlias = RoutingTable | str | Path


def load(
    model: Model,
    *,
    weights: str | Path | None = None,
    device: str | torch.device = "cpu",
    dtype: str | torch.dtype | None = None,
    routing: Routing | None = None,
    weights_key: str | None = None,
    name: str | None = None,
    key_frames: bool | None = None,
    **convention: Any,
) -> LoadedModel:
    """Load any model behind one calling convention.

    Args:
        model: A published name such as ``"basicvsr-reds4"``, a weights file that spandrel supports, an ONNX file, the
            folder of an OASIS model or of a reduced model, ``"diffusers:PATH"``, ``"file.py:Name"``,
            ``"package.module:Name"`` (both may have literal arguments, as in ``"file.py:Name(width=32)"``), a
            `ModelSpec`, or any module or callable. A module is copied, so the original is never changed.
        weights: A checkpoint for a module or for a published architecture, or an ONNX file exported from it.
        device: Where the model runs.
        dtype: ``"float32"``, ``"bfloat16"`` or ``"float16"``. By default the model keeps its precision.
        routing: A routing table, its file, or ``"none"``, for an OASIS model that is given by name or path. Defaults to
            the routing that the model was trained with, if any.
        weights_key: Selects one of several state dicts in the checkpoint.
        name: What messages and tables call user code. Defaults to the name of its class or function.
        key_frames: Run the network on key frames only, and make the other frames of a clip from them. By default only
            a reduced model does so, if that passed its verification.
        **convention: Fields of `Convention`, such as ``value_range="-1..1"``. The others are detected by a trial.

    Returns:
        The model with its name, the hash of its weights, and what was assumed.

    Raises:
        UserError: If the model is unknown, the checkpoint does not fit, or no calling convention works.
        FileNotFoundError: If a file or published weights are missing.
    """
    DEVICE.check(device=device)
    PATH.check(weights=weights)
    TEXT.check(weights_key=weights_key, name=name)
    SWITCH.check(key_frames=key_frames)
    if unknown := convention.keys() - {field.name for field in fields(Convention)}:
        raise UserError(f"unknown option {min(unknown)!r}; choose from {', '.join(f.name for f in fields(Convention))}")
    dtype = None if dtype is None else _dtype_name(dtype)
    options = {"weights": weights, "weights_key": weights_key, **convention}
    options = {key: value for key, value in options.items() if value is not None}
    if isinstance(model, str | Path | ModelSpec):
        spec = replace(model if isinstance(model, ModelSpec) else ModelSpec.from_text(str(model)), **options)
        loaded = _load_spec(spec, device, dtype, routing, name)
    elif routing is not None:
        raise UserError("routing needs an OASIS model given by name or path; route a module with oasis.adapters.route")
    else:
        loaded = load_object(model, ModelSpec("", **options), device, name)
    if dtype is not None and not (loaded.spec and kind_of(loaded.spec.source) == "diffusers"):
        if dtype != "float32" and isinstance(getattr(loaded.model, "network", None), FunctionModule):
            raise UserError(f"--dtype {dtype} cannot convert the function {loaded.name}; name a torch module instead")
        if isinstance(model, LoadedModel):
            loaded = replace(loaded, model=copy_module(loaded.model))
        loaded.model.to(getattr(torch, dtype))
    return with_key_frames(loaded, key_frames)


_dependency_states: dict[tuple[Path, str], dict[str, str]] = {}
"""What each source has used in this process. A library is imported once, so only the first load shows what it reads."""


def load_observed(model: Model, **options: Any) -> LoadedModel:
    """Call `load` for a run that stores results, and set `dependencies_sha256` if the model is code named by path."""
    source = model.source if isinstance(model, ModelSpec) else model
    if not isinstance(source, str | Path) or kind_of(ModelSpec.from_text(str(source)).source) != "code":
        return load(model, **options)
    with Observation().observing() as used:
        loaded = load(model, **options)
    # The run itself may write into a listed folder, and `code_sha256` has the code. Names would tie it to a place.
    names = (name for name in used.states.keys() - used.listed if not name.endswith(".py"))
    states = _dependency_states.setdefault((Path.cwd(), str(source)), {})
    states |= {name: used.states[name] for name in names}
    return replace(loaded, dependencies_sha256=runs.hash_of_values(states=sorted(filter(None, states.values()))))


def _dtype_name(dtype: str | torch.dtype) -> str:
    name = str(dtype).removeprefix("torch.")
    resolved = getattr(torch, name, None)
    if not (isinstance(resolved, torch.dtype) and resolved.is_floating_point):
        raise UserError(f"dtype is {dtype!r}; choose one of float32, bfloat16, float16")
    return name


def _load_spec(
    spec: ModelSpec, device: str | torch.device, dtype: str | None, routing: Routing | None, name: str | None
) -> LoadedModel:
    kind = kind_of(spec.source)
    if routing is not None and kind != "oasis":
        raise UserError(f"--routing applies to OASIS models, and {spec.source} is not one")
    if kind == "code":
        location, expression = user_code.split_reference(spec.source) or ("", "")
        return load_user_code(spec, UserCode(location, expression), device, name)
    if kind == "onnx":
        from oasis.networks.loading.onnx_model import load_onnx

        return load_onnx(spec, device, dtype, name)
    check_no_options(spec, spec.source, takes_weights=kind == "published")
    if kind == "reduced":
        from oasis.networks.reduced.recipe import load_reduced

        loaded = load_reduced(Path(spec.source), str(device), load)
    elif kind == "diffusers":
        from oasis.networks.published import dove

        pipeline = dove.load(Path(spec.source.removeprefix(DIFFUSERS_PREFIX)), dtype or "float32")
        loaded = LoadedModel(pipeline, pipeline.name, pipeline.weights_sha256)
    elif spec.weights is not None:
        loaded = _load_architecture(spec, Path(spec.weights))
    elif kind == "oasis":
        loaded = _load_oasis(spec.source, routing)
    else:
        loaded = networks.load(spec.source)
    loaded.model.to(device)
    return replace(loaded, spec=with_absolute_paths(spec))


def _load_oasis(source: str, routing: Routing | None) -> LoadedModel:
    model, sha256, trained = load_model(source, select_routing(source, routing), dense=routing == NO_ROUTING)
    return LoadedModel(model, model.name, sha256, trained)


def _load_architecture(spec: ModelSpec, path: Path) -> LoadedModel:
    """Load the user's weights into a published architecture. The result is named after the file, not the paper."""
    if spec.source == networks.BICUBIC or WEIGHTS[spec.source].network in ("spandrel", "span", "realesrgan"):
        raise UserError(f"{spec.source} takes no --weights; pass the file itself as the model: {path}")
    with seeded():
        model = networks.build(spec.source).eval().requires_grad_(False)
    line = load_checkpoint(model.network, path, spec.weights_key, from_mmagic)
    model.name = path.stem
    sha256 = sha256_of_state(model.network.state_dict())
    return LoadedModel(model, model.name, sha256, assumed=(f"{spec.source}: {line}",))
