"""The one loader behind ``--model``, ``--method`` and the Python API."""

import difflib
import inspect
import json
import os
import secrets
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field, fields, replace
from pathlib import Path
from typing import Any, Literal, TypeAlias

import torch
from torch import nn

from oasis import files, networks, runs
from oasis.data.weights import WEIGHTS
from oasis.errors import UserError
from oasis.model import spandrel, tensors
from oasis.model.configs import EARLIER, MODELS
from oasis.model.loading import load_model
from oasis.model.oasis import Oasis
from oasis.networks import detection, recomputation
from oasis.networks.base import PublishedNetwork
from oasis.networks.building import UserCode, module_of
from oasis.networks.checkpoints import load_weights
from oasis.networks.custom import CustomNetwork, FunctionModule
from oasis.networks.onnx_weights import load_onnx_weights
from oasis.networks.spec import Convention, ModelSpec, describe
from oasis.networks.state import copy_module, seeded
from oasis.routing import RoutingTable
from oasis.runs import user_code

__all__ = ["Convention", "LoadedModel", "Model", "ModelSpec", "kind_of", "load"]

Kind: TypeAlias = Literal["published", "spandrel", "onnx", "oasis", "reduced", "diffusers", "code"]
DIFFUSERS_PREFIX = "diffusers:"
SOURCES = (
    "a weights file that spandrel supports, an .onnx file, the folder of an OASIS or reduced model, diffusers:PATH, or "
    "your own code as file.py:Name"
)


@dataclass(frozen=True)
class LoadedModel:
    """A model that is ready for inference.

    Attributes:
        model: Maps ``(1, 3, t, h, w)`` RGB in [-1, 1] to the same at `model.scale` times the size. It is in eval mode
            and its parameters need no gradients. A wrapped module is `model.network`.
        name: The name for tables and folders.
        weights_sha256: Identifies the weights; empty if there are none.
        trained: False if the weights are random.
        spec: Loads the same model again without a trial. None for objects in memory.
        assumed: Lines for the user about what was detected or assumed, and about output that looks wrong.
        code_sha256: Identifies user code with its arguments and calling convention; empty for built-in models. It
            is random for objects in memory, which may have changed in any way.
        scope: The imported files of code that was named by its path.
    """

    model: Oasis | PublishedNetwork
    name: str
    weights_sha256: str
    trained: bool = True
    spec: ModelSpec | None = None
    assumed: tuple[str, ...] = ()
    code_sha256: str = ""
    scope: user_code.ImportScope | None = field(default=None, compare=False, repr=False)

    def __iter__(self) -> Iterator[Any]:
        """Unpack as ``model, weights_sha256, trained``, like the results of the loaders that came before."""
        return iter((self.model, self.weights_sha256, self.trained))


Model: TypeAlias = str | Path | ModelSpec | LoadedModel | nn.Module | Callable[..., Any]


def load(
    model: Model,
    *,
    weights: str | Path | None = None,
    device: str | torch.device = "cpu",
    dtype: str | torch.dtype | None = None,
    routing: RoutingTable | None = None,
    weights_key: str | None = None,
    name: str | None = None,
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
        routing: A routing table for an OASIS model that is given by name or path.
        weights_key: Selects one of several state dicts in the checkpoint.
        name: What messages and tables call user code. Defaults to the name of its class or function.
        **convention: Fields of `Convention`, such as ``value_range="-1..1"``. The others are detected by a trial.

    Returns:
        The model with its name, the hash of its weights, and what was assumed.

    Raises:
        UserError: If the model is unknown, the checkpoint does not fit, or no calling convention works.
        FileNotFoundError: If a file or published weights are missing.
    """
    if unknown := convention.keys() - {each.name for each in fields(Convention)}:
        raise UserError(f"unknown option {min(unknown)!r}; choose from {', '.join(f.name for f in fields(Convention))}")
    dtype = None if dtype is None else _dtype_name(dtype)
    given = {"weights": weights, "weights_key": weights_key, **convention}
    given = {key: value for key, value in given.items() if value is not None}
    if isinstance(model, str | Path | ModelSpec):
        spec = replace(model if isinstance(model, ModelSpec) else ModelSpec.from_text(str(model)), **given)
        loaded = _load_spec(spec, device, dtype, routing, name)
    elif routing is not None:
        raise UserError("routing needs an OASIS model given by name or path; route a module with oasis.adapters.route")
    else:
        loaded = _load_object(model, ModelSpec("", **given), device, name)
    if dtype is not None and not (loaded.spec and kind_of(loaded.spec.source) == "diffusers"):
        if dtype != "float32" and isinstance(getattr(loaded.model, "network", None), FunctionModule):
            raise UserError(f"--dtype {dtype} cannot convert the function {loaded.name}; name a torch module instead")
        if isinstance(model, LoadedModel):
            loaded = replace(loaded, model=copy_module(loaded.model))
        loaded.model.to(getattr(torch, dtype))
    return loaded


def _dtype_name(dtype: str | torch.dtype) -> str:
    name = str(dtype).removeprefix("torch.")
    found = getattr(torch, name, None)
    if not (isinstance(found, torch.dtype) and found.is_floating_point):
        raise UserError(f"dtype is {dtype!r}; choose one of float32, bfloat16, float16")
    return name


def kind_of(source: str) -> Kind:
    """Classify a model source without loading it or importing user code.

    Raises:
        UserError: If it is not a model. The message says what to pass instead.
    """
    path = Path(source)
    if source in networks.NAMES:
        return "published"
    if source in MODELS or source in EARLIER:
        return "oasis"
    if source.startswith(DIFFUSERS_PREFIX):
        return "diffusers"
    if os.path.isdir(path):
        return _kind_of_folder(path)
    if user_code.split_reference(source) and not os.path.isfile(path):
        return "code"
    if path.suffix.lower() in spandrel.SUFFIXES:
        return "spandrel"
    if networks.is_onnx(path):
        return "onnx"
    if path.suffix == ".py":
        raise UserError(f"{source}: add the name of the class or function, as in {source}:Net")
    names = (*MODELS, *networks.NAMES)
    guess = "".join(f" (did you mean {name}?)" for name in difflib.get_close_matches(source, names, n=1))
    raise UserError(f"model {source!r} is unknown{guess}; allowed: {', '.join(names)}, {SOURCES}")


def _kind_of_folder(folder: Path) -> Kind:
    if (folder / "reduced.json").is_file():
        return "reduced"
    if (folder / "transformer").is_dir() or (folder / "model_index.json").is_file():
        return "diffusers"
    try:
        config = json.loads((folder / "config.json").read_text(encoding="utf-8"))
    except (OSError, ValueError):
        return "oasis"  # its loader names the file that is missing or damaged
    if isinstance(config, dict) and "format" not in config and config.keys() & {"model_type", "_class_name"}:
        library = "transformers" if "model_type" in config else "diffusers"
        raise UserError(
            f"{folder} is a Hugging Face {library} model, not an OASIS model. Write a function that builds it and "
            "pass --model file.py:build(); pass a whole diffusers pipeline as diffusers:PATH; or, if it is not an "
            "upscaler, record its attention in Python with oasis.heads.watch"
        )
    return "oasis"


def _load_spec(
    spec: ModelSpec, device: str | torch.device, dtype: str | None, routing: RoutingTable | None, name: str | None
) -> LoadedModel:
    kind = kind_of(spec.source)
    if routing is not None and kind != "oasis":
        raise UserError(f"--routing applies to OASIS models, and {spec.source} is not one")
    if kind == "code":
        place, expression = user_code.split_reference(spec.source) or ("", "")
        return load_user_code(spec, UserCode(place, expression), device, name)
    if kind == "onnx":
        return _load_onnx(spec, device, dtype, name)
    _refuse_options(spec, spec.source, takes_weights=kind == "published")
    if kind == "reduced":
        from oasis.redundancy.recipe import load_reduced

        loaded: LoadedModel = load_reduced(Path(spec.source), str(device))
    elif kind == "diffusers":
        loaded = _load_pipeline(Path(spec.source.removeprefix(DIFFUSERS_PREFIX)), dtype)
    elif spec.weights is not None:
        loaded = _load_architecture(spec, Path(spec.weights))
    else:
        model, sha256, trained = load_model(spec.source, routing) if kind == "oasis" else networks.load(spec.source)
        loaded = LoadedModel(model, model.name, sha256, trained, assumed=getattr(model, "assumed", ()))
    loaded.model.to(device)
    return replace(loaded, spec=_with_absolute_paths(spec))


def _refuse_options(spec: ModelSpec, name: str, *, takes_weights: bool) -> None:
    options = [*spec.declared(), *(["weights"] if spec.weights and not takes_weights else [])]
    if options:
        flags = ", ".join(f"--{option.replace('_', '-')}" for option in options)
        raise UserError(f"{flags} applies to your own code (file.py:Name), not to {name}; leave it out")


def _with_absolute_paths(spec: ModelSpec) -> ModelSpec:
    source, kind = spec.source, kind_of(spec.source)
    if kind == "code" and (parts := user_code.split_reference(source)):
        source = f"{os.path.abspath(parts[0])}:{parts[1]}" if parts[0].endswith(".py") else source
    elif source.startswith(DIFFUSERS_PREFIX):
        source = DIFFUSERS_PREFIX + os.path.abspath(source.removeprefix(DIFFUSERS_PREFIX))
    elif source not in (*networks.NAMES, *MODELS, *EARLIER):
        source = os.path.abspath(source)
    return replace(spec, source=source, weights=spec.weights and os.path.abspath(spec.weights))


def _load_onnx(spec: ModelSpec, device: str | torch.device, dtype: str | None, name: str | None) -> LoadedModel:
    from oasis.networks.onnx_model import load_onnx

    model = load_onnx(spec, device, dtype, name)
    convention = model.convention.declared()
    spec, code = _with_absolute_paths(replace(spec, **convention)), runs.hash_of_values(convention=convention)
    return LoadedModel(model, model.name, model.weights_sha256, spec=spec, assumed=model.assumed, code_sha256=code)


def _load_pipeline(folder: Path, dtype: str | None) -> LoadedModel:
    from oasis.upscale import dove

    model = dove.load(folder, dtype or "float32")
    return LoadedModel(model, model.name, model.weights_sha256)


def _load_architecture(spec: ModelSpec, path: Path) -> LoadedModel:
    """Load the user's weights into a published architecture. The result is named after the file, not the paper."""
    if spec.source == networks.BICUBIC or WEIGHTS[spec.source].network in ("spandrel", "span", "realesrgan"):
        raise UserError(f"{spec.source} takes no --weights; pass the file itself as the model: {path}")
    with seeded():
        model = networks.build(spec.source).eval().requires_grad_(False)
    line = _load_weights(model.network, path, spec.weights_key)
    model.name = path.stem
    sha256 = tensors.sha256_of_state(model.network.state_dict())
    return LoadedModel(model, model.name, sha256, assumed=(f"{spec.source}: {line}",))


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
        loaded = _load_object(network, spec, device, name)
    else:
        model = CustomNetwork(
            name or expression.partition("(")[0], network, Convention(**spec.declared()), method, scope
        )
        loaded = _prepare(model, spec, device, trained=trained)
        spec, scope = replace(spec, **model.convention.declared()), model.scope
    if source.pretends_cuda:
        line = f"{loaded.name}: built with the layers that its code adds only where CUDA is available"
        loaded = replace(loaded, assumed=(line, *loaded.assumed))
    sources = {*scope.source_files(), *map(Path, filter(None, [getattr(module, "__file__", None)]))}
    code = runs.hash_of_values(files=sorted(map(files.sha256, sources)), name=expression, convention=spec.declared())
    return replace(loaded, spec=_with_absolute_paths(spec), code_sha256=code, scope=scope)


def _load_object(target: object, spec: ModelSpec, device: str | torch.device, name: str | None) -> LoadedModel:
    if isinstance(target, LoadedModel):
        _refuse_options(spec, "a model that is already loaded", takes_weights=False)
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
    _refuse_options(spec, network.name, takes_weights=False)
    network.to(device).eval().requires_grad_(False)
    return LoadedModel(
        network, network.name, tensors.sha256_of_state(network.state_dict()), code_sha256=secrets.token_hex(32)
    )


def _prepare(model: CustomNetwork, spec: ModelSpec, device: str | torch.device, *, trained: bool) -> LoadedModel:
    """Load the checkpoint, move the model, and complete its convention."""
    network, declared, lines = model.network, model.convention, []
    if spec.weights is not None:
        if isinstance(network, FunctionModule):
            raise UserError(f"--weights needs a torch module, but {model.name} is a function; name the module's class")
        lines.append(f"{model.name}: {_load_weights(network, Path(spec.weights), spec.weights_key)}")
    recomputation.remove_wrappers(network)
    with model.scope.entered():
        network.eval()  # in a statement of its own: some modules override train() and return None
    model.training = False
    first = next((each for each in network.parameters() if each.is_floating_point()), model.place)
    model.place = model.place.to(first.dtype)
    model.to(device)
    doubts = [] if declared.is_complete else detection.detect(model, trained=trained)
    model.requires_grad_(False)
    lines.append(f"{model.name}: {describe(model.convention, declared)}")
    if not trained:
        doubts.append(f"{model.name} has random weights; pass a checkpoint with --weights")
    state = {name: value for name, value in network.state_dict().items() if _is_dense(value)}
    sha256 = tensors.sha256_of_state(state) if state else ""
    lines += [f"warning: {each}" for each in doubts]
    return LoadedModel(model, model.name, sha256, trained, None, tuple(lines), secrets.token_hex(32))


def _load_weights(network: nn.Module, path: Path, key: str | None) -> str:
    if not networks.is_onnx(path):
        return load_weights(network, path, key)
    if key is not None:
        raise UserError(f"--weights-key {key} does not apply to {path}, which has one set of weights; leave it out")
    return load_onnx_weights(network, path)


def _is_dense(value: object) -> bool:
    return (
        isinstance(value, torch.Tensor) and value.layout == torch.strided and not (value.is_quantized or value.is_meta)
    )
