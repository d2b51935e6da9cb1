"""Recognise the averaged (EMA or SWA) weights that trainers store beside the raw ones."""

import re
from collections import defaultdict
from collections.abc import Collection, Iterator, Sequence
from pathlib import Path

from torch import Tensor

State = dict[str, Tensor]
_AVERAGED = re.compile(r"\b(ema(model)?|swa|avg|averaged?|shadow|polyak|net e)\b")
_RAW = re.compile(r"\b(online|backup|collected|stored|(exp|square|grad) avg)\b")
"""What averaging wrappers call the raw weights, and optimisers their moments."""


def is_averaged_name(name: str) -> bool:
    """Return whether a name such as ``params_ema``, ``netE`` or ``ema.ema_model`` stands for averaged weights."""
    words = re.sub(r"[^A-Za-z]+|(?<=[a-z])(?=[A-Z])", " ", name).lower()
    return bool(_AVERAGED.search(words)) and not _RAW.search(words)


def averaged(names: Collection[str], stored: State) -> list[str]:
    """Return those names of state dicts that hold averaged weights.

    Args:
        names: The prefixes of the state dicts.
        stored: All tensors of the checkpoint, by their dotted paths.
    """
    # mmengine's EMAHook and Lightning's WeightAveraging move the raw weights away, and save the average in their place.
    is_swapped = "ema_state_dict.steps" in stored or any(name.startswith("current_model_state") for name in names)
    if is_swapped and (swapped := [name for name in names if name.startswith("state_dict")]):
        return swapped
    # torch's AveragedModel counts its updates; before the first it still has the weights that training began with.
    counts = {name.removesuffix("n_averaged"): n for name, n in stored.items() if name.endswith("n_averaged")}
    stale = tuple(prefix for prefix, count in counts.items() if not count.any())
    names = [name for name in names if not f"{name}.".startswith(stale)]
    return [name for name in names if is_averaged_name(name) or f"{name.removesuffix('.module')}." in counts]


def completed(stored: State, raw: State, parameters: Sequence[str]) -> Iterator[tuple[str, State]]:
    """Yield averages that are no state dicts, by name, filled up with the buffers and frozen weights of `raw`.

    diffusers, torch-ema and NeMo store a list in the order of `parameters`, latent diffusion removes the dots from the
    names, and others store the trained parameters only.
    """
    groups, undotted = defaultdict[str, State](dict), {name.replace(".", ""): name for name in raw}
    for path, value in stored.items():
        parts = path.split(".")
        for prefix, rest in ((".".join(parts[:end]), ".".join(parts[end:])) for end in range(1, len(parts))):
            if is_averaged_name(prefix):
                groups[prefix][rest] = value
    for prefix, group in groups.items():
        if list(group) == [str(index) for index in range(len(parameters))]:
            group = dict(zip(parameters, group.values(), strict=True))
        values = {undotted.get(name.replace(".", ""), name): value for name, value in group.items()}
        values = {name: value for name, value in values.items() if name in raw or value.ndim}  # not decay or step
        if values and all(name in raw and value.shape == raw[name].shape for name, value in values.items()):
            yield prefix, raw | values


def unused(path: Path, stored: State) -> str:
    """Return a remark on averaged weights that were not loaded, in a checkpoint or beside it."""
    if name := next((name for name, value in stored.items() if value.ndim and is_averaged_name(name)), None):
        return f"; not from its averaged weights such as {name!r}, which are unused or do not fit"
    path = path.absolute()
    beside = (  # as KAIR and diffusers save them
        path.with_name(path.name.replace("_G.", "_E.")),
        path.with_name(f"{path.stem}_ema{path.suffix}"),
        path.parent.parent / f"{path.parent.name}_ema" / path.name,
    )
    return next(
        (f"; its averaged weights seem to be {other}" for other in beside if other != path and other.exists()), ""
    )
