"""Load checkpoints as common trainers save them, without running code from the file."""

import pickle
import re
import zipfile
from collections.abc import Callable, Collection, Iterator, Mapping
from pathlib import Path
from typing import Any

import torch
from torch import Tensor, nn

from oasis.core.files.pth import read_archive, read_pth
from oasis.errors import UserError, one_line
from oasis.model import tensors
from oasis.networks.loading import averaged_weights
from oasis.networks.loading.averaged_weights import State

_WRAPPERS = ("module", "_orig_mod", "_forward_module")  # added by DataParallel, torch.compile and Lightning
_BOOKKEEPING = ("num_batches_tracked", "total_ops", "total_params", "step_counter", "n_averaged")
_CONTAINER = re.compile(
    r"((ema|swa|avg|averaged|online|generator|gen|g|model|module|net[ge]?|network|orig|mod|params)_?)+", re.IGNORECASE
)
"""Names under which a training framework keeps a whole network, such as ``generator_ema`` and ``net_g``."""


def load_weights(module: nn.Module, path: Path, key: str | None = None, rename: Callable[[str], str] = str) -> str:
    """Find the state dict in a checkpoint that fits a module exactly, and load it.

    The state dict may be nested (``params``, ``state_dict``) and its names may have a prefix (``generator.``). If the
    checkpoint has both raw and averaged (EMA or SWA) weights, the averaged ones are used.

    Args:
        module: The module to fill.
        path: A ``.pth``, ``.pt``, ``.ckpt`` or ``.safetensors`` file, or a folder of safetensors shards.
        key: The state dict to use, such as ``"params"`` or ``"generator"``.
        rename: Translates the names of the stored tensors to those of the module.

    Returns:
        A line that says which weights were loaded.

    Raises:
        UserError: If the file cannot be read, or if no state dict or several fit.
    """
    initial = module.state_dict()
    expected = _normalized(initial)
    if not expected:
        raise UserError(f"{path}: the model has no parameters to load these weights into")
    everything = {rename(name): tensor for name, tensor in _flatten(read_checkpoint(path))}
    stored = _normalized(_without_step_counters(everything))
    if not stored:
        raise UserError(f"{path} contains no named tensors; save the model's state_dict(), not the model itself")
    candidates = dict(_candidates(stored, expected))
    fitting = {name: state for name, state in candidates.items() if not _mismatches(state, expected)}
    parameters = list(_normalized(dict(module.named_parameters())))
    stored = _without(stored, fitting)
    completed = averaged_weights.completed(stored, next(iter(fitting.values()), expected), parameters)
    fitting = {name: state for name, state in completed if _is_all_loaded(state, expected)} | fitting
    if not fitting:
        problems = min((_mismatches(state, expected) for state in candidates.values()), key=len)
        raise UserError(
            f"{path} does not fit {type(module).__name__}: {'; '.join(problems[:3])} ({len(problems)} mismatches). "
            "If the model needs constructor arguments, name it as 'file.py:Name(key=value)'"
        )
    averaged = averaged_weights.averaged(fitting, everything)
    chosen = _choose(fitting, _preferred(fitting, averaged) if key is None else _selected(fitting, key))
    if chosen is None:
        problem = "several state dicts fit the model"
        if key is not None and not _selected(fitting, key):
            problem = f"no state dict called {key!r} fits the model"
        raise UserError(f"{path}: {problem}; choose with --weights-key from {', '.join(map(repr, fitting))}")
    state = fitting[chosen]
    tensors.check_finite({name: state[name] for name in parameters}, str(path))
    module.load_state_dict({name: state.get(_plain_name(name), value) for name, value in initial.items()})
    others = ", ".join(name or "the top level" for name in fitting if name != chosen)
    where = f" from {chosen!r}" if chosen else ""
    weights = "EMA weights" if chosen in averaged and not averaged_weights.is_averaged_name(chosen) else "weights"
    remark = "" if averaged or key else averaged_weights.unused(path, stored)
    return f"{weights}{where} in {path.name}" + (f" (--weights-key selects {others})" if others else "") + remark


def find_network(path: Path, is_known: Callable[[State], bool]) -> tuple[State, str] | None:
    """Find the weights for inference in a checkpoint whose architecture is not named.

    Args:
        path: A checkpoint, as for `load_weights`.
        is_known: Whether a state dict is that of a known architecture.

    Returns:
        The state dict, and a line about it if there was a choice. None if the file is unreadable or has no known one.

    Raises:
        UserError: If it has several with equal claims.
    """
    try:
        content = read_checkpoint(path)
    except UserError:
        return None
    known = dict(_known_states(content, "", is_known))
    if not known:
        return None
    everything, raw = dict(_flatten(content)), next(iter(known.values()))
    stored = _without(_normalized(everything), known)
    if not averaged_weights.averaged(known, everything):
        parameters = [name for name in raw if not re.search("running_(mean|var)$|num_batches_tracked$", name)]
        known = dict(averaged_weights.completed(stored, raw, parameters)) | known
    averaged = averaged_weights.averaged(known, everything)
    names = _preferred(known, averaged)
    usual = [name for name in names if name.partition(".")[0] in ("state_dict", "model_state_dict", "params", "model")]
    chosen = _choose(known, usual or names)
    if chosen is None:
        raise UserError(
            f"{path} contains several networks ({', '.join(map(repr, known))}); save one of them to a file of its own, "
            f"or name the architecture as file.py:Name and pass --weights {path} --weights-key KEY"
        )
    others = ", ".join(repr(name) for name in known if name != chosen)
    line = f"weights from {chosen!r} in {path.name}, not from {others}" if others else ""
    remark = "" if averaged else averaged_weights.unused(path, stored)
    return known[chosen], (line or f"weights in {path.name}") + remark if remark else line


def read_checkpoint(path: Path) -> Any:
    """Return the content of a checkpoint. Objects other than tensors and plain data are replaced by placeholders."""
    if not path.exists():
        raise FileNotFoundError(f"{path}: no such file")
    if path.is_dir() or ".safetensors" in path.name:
        return tensors.read(path)
    try:
        return _read_pickled(path)
    except Exception as error:  # pickle, zip and torch each have their own
        reason = one_line(error, 160) or type(error).__name__
        raise UserError(f"{path}: cannot read the checkpoint ({reason}); save the model's state_dict()") from error


def _read_pickled(path: Path) -> Any:
    try:
        return read_pth(path)
    except (pickle.UnpicklingError, UserError):
        if not zipfile.is_zipfile(path):
            raise
    # Each gets a class of its own, because a pickle can set attributes on what it refers to.
    return read_archive(path, lambda module, name: type("Placeholder", (_Placeholder,), {}))


class _Placeholder:
    """Stands in for the configurations, loggers and callbacks that training frameworks store beside the weights."""

    def __init__(self, *_: Any, **__: Any) -> None:
        pass

    def _ignore(self, *_: Any) -> None:
        pass

    __setstate__ = __setitem__ = __call__ = append = extend = add = _ignore


def _flatten(content: Any, prefix: str = "", depth: int = 5) -> Iterator[tuple[str, Tensor]]:
    if isinstance(content, list | tuple) and (
        prefix == "optimizer_states." or averaged_weights.is_averaged_name(prefix)
    ):
        content = dict(enumerate(content))
    if isinstance(content, Tensor):
        yield prefix[:-1], content
    elif isinstance(content, int) and prefix.endswith("n_averaged."):
        yield prefix[:-1], torch.tensor(content)
    elif isinstance(content, Mapping) and depth:
        for name, value in content.items():
            yield from _flatten(value, f"{prefix}{name}.", depth - 1)


def _plain_name(name: str) -> str:
    return ".".join(part for part in name.split(".") if part not in _WRAPPERS)


def _normalized(state: Mapping[str, Any]) -> State:
    return {
        _plain_name(name): value
        for name, value in state.items()
        if isinstance(value, Tensor) and not name.endswith(_BOOKKEEPING)
    }


def _candidates(stored: State, expected: State) -> Iterator[tuple[str, State]]:
    """Yield the tensors under every prefix that is followed by one of the expected names."""
    prefixes = {""}
    for parts in (name.split(".") for name in stored):
        prefixes.update(".".join(parts[:end]) for end in range(len(parts)) if ".".join(parts[end:]) in expected)
    for prefix in sorted(prefixes):
        start = f"{prefix}." if prefix else ""
        yield prefix, {name.removeprefix(start): value for name, value in stored.items() if name.startswith(start)}


def _mismatches(state: State, expected: State) -> list[str]:
    shared = (name for name in expected if name in state and not nn.parameter.is_lazy(expected[name]))
    return [
        *(
            f"{name} is {tuple(state[name].shape)} in the file but {tuple(expected[name].shape)} in the model"
            for name in shared
            if state[name].shape != expected[name].shape
        ),
        *(f"the file lacks {name}" for name in expected if name not in state),
        *(f"the model lacks {name}" for name in state if name not in expected),
    ]


def _known_states(
    content: Any, name: str, is_known: Callable[[State], bool], depth: int = 5
) -> Iterator[tuple[str, State]]:
    """Yield the known state dicts in nested dictionaries, and behind prefixes such as ``generator.``."""
    if not isinstance(content, Mapping) or not depth:
        return
    state = _without_step_counters({str(key): value for key, value in content.items() if isinstance(value, Tensor)})
    if state and is_known(state):
        yield name, state
        return
    parts = {str(key): value for key, value in content.items() if isinstance(value, Mapping)}
    for key, tensor in state.items():
        prefix, _, rest = key.partition(".")
        if rest and _CONTAINER.fullmatch(prefix.lstrip("_")):
            parts.setdefault(prefix, {})[rest] = tensor  # type: ignore[index]
    for key, part in parts.items():
        yield from _known_states(part, f"{name}.{key}".lstrip("."), is_known, depth - 1)


def _without_step_counters(state: State) -> State:
    """Drop the ``steps`` that mmengine's averaged models store beside their ``module``."""
    counters = {name.partition("module.")[0] + "steps" for name in state if "module." in name}
    return {name: value for name, value in state.items() if name not in counters}


def _without(stored: State, states: Mapping[str, State]) -> State:
    """Return the tensors that belong to none of some state dicts, whose own layers may be called ``ema``."""
    taken = {id(value) for state in states.values() for value in state.values()}
    return {name: value for name, value in stored.items() if id(value) not in taken}


def _is_all_loaded(state: State, initial: State) -> bool:
    return all(value is not initial[name] for name, value in state.items())


def _preferred(names: Collection[str], averaged: list[str]) -> list[str]:
    """Return the averaged state dicts; without any, leave out averages that were never updated."""
    return averaged or [name for name in names if not averaged_weights.is_averaged_name(name)] or list(names)


def _selected(names: Collection[str], key: str) -> list[str]:
    return [name for name in names if f".{key.strip('.')}." in f".{name}."]


def _choose(states: Mapping[str, State], names: list[str]) -> str | None:
    """Return the first of some names if all their state dicts are equal, else None."""
    if not names:
        return None
    first = states[names[0]]
    for other in (states[name] for name in names[1:]):
        if other.keys() != first.keys() or not all(torch.equal(first[key], other[key]) for key in first):
            return None
    return names[0]
