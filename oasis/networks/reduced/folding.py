"""Replace layers whose weights are computed, at each call or in ``eval()``, by plain layers with the same output.

Such weights cannot be pruned or quantised: the next call or ``eval()`` computes them again from their sources. There
are three kinds of fold:

- ``parametrization``: ``weight_norm``, ``spectral_norm``, ``prune`` and ``parametrize`` are removed from a layer.
- ``layer``: a module that amounts to one convolution or linear layer, such as SPAN's Conv3XC, is replaced by it.
- ``mode``: a module whose ``train()`` or ``eval()`` rewrites weights gets the methods of `nn.Module` back.

Two more kinds, which `oasis.redundancy.ranking.exact` finds, list the ``modules`` that they replace:

- ``unused``: a module whose result never reaches the output gives way to a stand-in.
- ``merged``: modules that together compute one convolution are replaced by it.
"""

import contextlib
import functools
import gc
import warnings
from collections import defaultdict
from collections.abc import Mapping, Sequence
from typing import Any

import torch
from torch import Tensor, nn
from torch.nn.utils import parametrize, prune
from torch.nn.utils.spectral_norm import SpectralNorm, SpectralNormLoadStateDictPreHook
from torch.nn.utils.weight_norm import WeightNorm

from oasis.attention.capture.hooks import eager_mode
from oasis.core.runs.failures import is_out_of_memory
from oasis.core.runs.seeding import seeded
from oasis.errors import UserError
from oasis.networks.inference import forward_clip, root_of
from oasis.networks.reduced.merging import merge
from oasis.networks.reduced.plain_layers import as_plain_layer, has_computed_weights
from oasis.networks.reduced.stand_ins import make_stand_ins, replace_modules
from oasis.networks.stack.capabilities import capabilities_of
from oasis.networks.state import copy_module

Folds = dict[str, dict[str, Any]]
_PROBE_SIDE = 16


def find_folds(model: nn.Module, example: Tensor) -> Folds:
    """Find the layers of a model whose weights are computed. The model is not changed.

    Weights that are computed but cannot be folded cause a warning.

    Args:
        model: A model in the loader's calling convention.
        example: A small input, ``(1, 3, t, h, w)``. The folded model is verified to give the same output for it.

    Returns:
        A JSON-serialisable description of each fold, by module name relative to `root_of`. Empty if there is none.
    """
    if next(root_of(model).parameters(), None) is None:
        return {}
    with warnings.catch_warnings(), eager_mode():
        warnings.simplefilter("ignore")  # the model has given its warnings before
        candidates, rewritten = _find_candidates(model, example)
        folds, rewritten = _select_folds(model, example, candidates, rewritten) if candidates or rewritten else ({}, [])
    if rewritten:
        warnings.warn(
            f"the model recomputes {len(rewritten)} of its weights while it runs, such as {rewritten[0]}, and they "
            "cannot be folded; changes to these layers have no effect. Convert the model to its deployment form first",
            stacklevel=2,
        )
    return folds


def apply_folds(model: nn.Module, folds: Mapping[str, Mapping[str, Any]]) -> None:
    """Fold layers in place. This needs no data, and works for any weights of the same architecture.

    Args:
        model: A model in the loader's calling convention.
        folds: A result of `find_folds`.

    Raises:
        UserError: If a fold does not fit the model.
    """
    root = root_of(model)
    for name, fold in folds.items():
        try:
            with environment(model):
                _apply_fold(root, name, fold)
        except (AttributeError, LookupError, TypeError, ValueError) as error:
            raise UserError(f"{name!r} cannot be folded ({error}); run `oasis redundancy` again") from error


def _apply_fold(root: nn.Module, name: str, fold: Mapping[str, Any]) -> None:
    names = fold.get("modules", [name])
    module = root.get_submodule(names[0])
    if fold["kind"] == "unused":
        replace_modules(root, make_stand_ins(root, dict.fromkeys(names, fold["stand_in"])))
    elif fold["kind"] == "merged":
        merged = merge([root.get_submodule(name) for name in names], fold["convolution"], fold["scale"])
        replace_modules(root, {name: nn.Identity().eval() for name in names} | {names[0]: merged})
    elif fold["kind"] == "parametrization":
        _remove_parametrizations(module)
    elif fold["kind"] == "mode":
        vars(module)["train"] = functools.partial(nn.Module.train, module)
        vars(module)["eval"] = functools.partial(nn.Module.train, module, False)
    elif fold["kind"] == "layer":
        layer = as_plain_layer(module, fold["input_shape"])
        if layer is None:
            raise ValueError("it is not a single convolution or linear layer")
        replace_modules(root, {name: layer})
    else:
        raise ValueError(f"unknown kind {fold['kind']!r}")


def environment(model: Any) -> contextlib.AbstractContextManager[None]:
    """Return the context in which the modules of a loaded model can be called on their own."""
    return model.environment() if capabilities_of(model).is_user_code else contextlib.nullcontext()


def _weight_hooks(module: nn.Module) -> list[Any]:
    hooks = module._forward_pre_hooks.values()
    return [hook for hook in hooks if isinstance(hook, WeightNorm | SpectralNorm | prune.BasePruningMethod)]


def _remove_parametrizations(module: Any) -> None:
    requires_grad = any(parameter.requires_grad for parameter in module.parameters())
    for hook in _weight_hooks(module):
        if isinstance(hook, WeightNorm):
            nn.utils.remove_weight_norm(module, hook.name)
        elif isinstance(hook, SpectralNorm):
            nn.utils.remove_spectral_norm(module, hook.name)
            loading_hooks = module._load_state_dict_pre_hooks  # torch leaves one that asks for the removed tensors
            for key, wrapper in list(loading_hooks.items()):
                if isinstance(wrapper.hook, SpectralNormLoadStateDictPreHook):
                    del loading_hooks[key]
        else:
            prune.remove(module, hook._tensor_name)
    if parametrize.is_parametrized(module):
        # torch's own removal edits the class of the layer, which copies of the model share.
        values = {name: getattr(module, name).detach().clone() for name in module.parametrizations}
        module.__class__ = parametrize.type_before_parametrizations(module)
        del module.parametrizations
        for name, value in values.items():
            module.register_parameter(name, nn.Parameter(value))
    module.requires_grad_(requires_grad)


def _find_candidates(model: nn.Module, example: Tensor) -> tuple[Folds, list[str]]:
    """Return the folds that look possible, and the parameters that the model rewrites."""
    trial = copy_module(model)
    root = root_of(trial)
    shapes: dict[nn.Module, list[int] | None] = {}

    def record(module: nn.Module, args: tuple[Any, ...], kwargs: dict[str, Any]) -> None:
        takes_one_tensor = len(args) == 1 and not kwargs and isinstance(args[0], Tensor)
        shapes[module] = shapes.get(module, list(args[0].shape)) if takes_one_tensor else None

    with contextlib.ExitStack() as hooks:
        for module in root.modules():
            if not isinstance(module, torch.jit.ScriptModule):
                hooks.enter_context(module.register_forward_pre_hook(record, with_kwargs=True))
        rewritten = _rewritten_parameters(trial, example)
    folds: Folds = {}
    replaced: set[nn.Module] = set()
    for name, module in list(root.named_modules()):
        if module in replaced:
            continue
        with environment(trial):
            probe_shape = _probe_shape(module, shapes.get(module), name, rewritten)
        if probe_shape:
            folds[name] = {"kind": "layer", "input_shape": probe_shape}
            replaced.update(module.modules())
        elif _weight_hooks(module) or parametrize.is_parametrized(module):
            folds[name] = {"kind": "parametrization"}
    return folds, rewritten


def _probe_shape(module: nn.Module, shape: list[int] | None, name: str, rewritten: list[str]) -> list[int] | None:
    """Return a small input shape for a module that is one layer with computed weights; None for any other module."""
    is_standard = (type(module).forward.__module__ or "").startswith("torch.nn.")
    if not name or not shape or is_standard or next(module.parameters(), None) is None:
        return None
    for channel_dim in (1, len(shape) - 1):
        probe_shape = [size if dim == channel_dim else min(size, _PROBE_SIDE) for dim, size in enumerate(shape)]
        if as_plain_layer(module, probe_shape) is not None:
            is_rewritten = any(parameter.startswith(f"{name}.") for parameter in rewritten)
            return probe_shape if is_rewritten or has_computed_weights(module, probe_shape) else None
    return None


def _rewritten_parameters(trial: nn.Module, example: Tensor) -> list[str]:
    """Return the parameters that a change of mode or a call overwrites. This destroys the weights of `trial`."""
    root = root_of(trial)

    def checksums() -> dict[str, float]:
        return {name: float(value.detach().float().nan_to_num().abs().sum()) for name, value in root.named_parameters()}

    with seeded():
        for parameter in root.parameters():
            if parameter.is_floating_point():
                parameter.data.mul_(0.8 + 0.1 * float(torch.rand(())))
    before = checksums()
    with environment(trial), contextlib.suppress(NotImplementedError):  # exported modules have no modes
        root.train()
        root.eval()
    forward_clip(trial, example)
    return [name for name, checksum in checksums().items() if checksum != before.get(name)]


def _select_folds(
    model: nn.Module, example: Tensor, candidates: Folds, rewritten: list[str]
) -> tuple[Folds, list[str]]:
    """Return the folds that keep the output, and the parameters that are still rewritten after them."""
    root, expected = root_of(model), forward_clip(model, example)
    modes: Folds = {name: {"kind": "mode"} for name, module in root.named_modules() if _overrides_mode(module)}
    by_class = defaultdict[type, Folds](dict)
    for name, fold in candidates.items():
        by_class[parametrize.type_before_parametrizations(root.get_submodule(name))][name] = fold
    accepted: Folds = {}
    for group in [candidates, *(by_class.values() if len(by_class) > 1 else ())]:
        for folds in _with_and_without_modes(accepted | group, modes):
            remaining = try_folds(model, [(example, expected)], folds)
            if remaining is not None and (len(remaining) < len(rewritten) or group.keys() - accepted.keys()):
                accepted, rewritten = folds, remaining
            if remaining == []:
                break
        if candidates.keys() <= accepted.keys():
            break
    return accepted, rewritten


def _overrides_mode(module: nn.Module) -> bool:
    return type(module).train is not nn.Module.train or type(module).eval is not nn.Module.eval


def _with_and_without_modes(folds: Folds, modes: Folds) -> list[Folds]:
    replaced = tuple(f"{name}." for name, fold in folds.items() if fold["kind"] == "layer")
    outside = {name: fold for name, fold in modes.items() if not f"{name}.".startswith(replaced)}
    return [folds, outside | folds] if outside else [folds]


def try_folds(model: nn.Module, examples: Sequence[tuple[Tensor, Tensor]], folds: Folds) -> list[str] | None:
    """Return the parameters that a folded copy still rewrites; None if it fails or changes the output of an example."""
    gc.collect()  # an earlier copy may be held by a reference cycle
    trial = copy_module(model)
    tolerance = 1e-4 if all(parameter.element_size() >= 4 for parameter in trial.parameters()) else 2e-2
    try:
        apply_folds(trial, folds)
        equal = ((forward_clip(trial, lq) - out).abs().max() <= tolerance * out.abs().max() for lq, out in examples)
        return _rewritten_parameters(trial, examples[0][0]) if all(equal) else None
    except Exception as error:  # the user's code may need any attribute of a module that was replaced
        if is_out_of_memory(error):
            raise
        return None
