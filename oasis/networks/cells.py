"""Run a recurrent cell, such as ``forward(frame, previous, state)``, over a clip.

A declaration such as ``"frame,previous,state:64"`` gives the role of each positional argument; see `CELL_HELP`.
"""

import inspect
import itertools
import re
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from torch import Tensor, nn

from oasis.errors import UserError

CELL_HELP = (
    "frame, previous or next (LQ frames; join them as previous+frame), output (the previous result; output:C starts "
    "as C channels of zeros at the LQ size), state:C (starts as such zeros; state:C@0.5 at another size), state "
    "(starts as None), or first (True for the first frame)"
)
_OFFSETS = {"previous": -1, "frame": 0, "next": 1}
_FEEDBACK = re.compile(r"(state|output)(?::([1-9]\d*)(?:@(\d*\.?\d+))?)?")
_STATE_WORDS = {"state", "states", "hidden", "h", "hx", "memory", "cache", "carry"}
_FRAME_WORDS = {"frame", "cur", "curr", "current", "x", "lr", "lq", "input", "img", "image"}
_NEXT_WORDS = {"next", "future"}
_PREVIOUS_WORDS = {"prev", "previous", "last", "pre", "past"}
_OUTPUT_WORDS = {"o", "out", "output", "hr", "sr", "y", "pred", "prediction", "est"}
_MAX_GUESSES = 100


@dataclass(frozen=True)
class Argument:
    """The role of one argument of a cell.

    Attributes:
        role: ``"frames"``, ``"output"``, ``"state"`` or ``"first"``.
        offsets: For frames, their positions relative to the one that is being restored.
        channels: The channels of the zeros that an output or state starts as.
        factor: The size of these zeros relative to an LQ frame.
    """

    role: str
    offsets: tuple[int, ...] = ()
    channels: int | None = None
    factor: float = 1.0


def parse(declaration: str) -> list[Argument]:
    """Return the arguments that a declaration describes; UserError if it is invalid."""
    arguments = []
    for word in declaration.split(","):
        if all(part in _OFFSETS for part in word.split("+")):
            arguments.append(Argument("frames", tuple(_OFFSETS[part] for part in word.split("+"))))
        elif match := _FEEDBACK.fullmatch(word):
            arguments.append(Argument(match[1], (), int(match[2]) if match[2] else None, float(match[3] or 1)))
        elif word == "first":
            arguments.append(Argument(word))
        else:
            raise UserError(f"--cell {declaration}: {word!r} is unknown; each argument is {CELL_HELP}")
    if not any(0 in argument.offsets for argument in arguments):
        raise UserError(f"--cell {declaration}: one argument must be the frame, as in frame,previous,state:64")
    return arguments


def initial_value(argument: Argument, frame: Tensor, scale: int) -> Any:
    """Return what an output or a state is before the first step; `frame` is ``(1, c, h, w)``."""
    _, channels, height, width = frame.shape
    if argument.channels:
        return frame.new_zeros(1, argument.channels, int(argument.factor * height), int(argument.factor * width))
    return frame.new_zeros(1, channels, scale * height, scale * width) if argument.role == "output" else None


def unroll(
    step: Callable[..., Any],
    arguments: Sequence[Argument],
    initial: Sequence[Any],
    windows: Iterable[Sequence[Tensor]],
    join: Callable[[list[Tensor]], Tensor],
    output_of: Callable[[Any], Tensor],
) -> Iterator[Tensor]:
    """Call a cell for every frame of a clip, and yield its outputs.

    Args:
        step: The cell.
        arguments: The roles of its arguments.
        initial: The `initial_value` of each argument.
        windows: For each frame, the previous one, itself and the next one.
        join: Returns the input tensor for some frames.
        output_of: Returns the restored frame in a result of the cell. The other entries are its states.
    """
    values = list(initial)
    states = [index for index, argument in enumerate(arguments) if argument.role == "state"]
    for number, window in enumerate(windows):
        for index, argument in enumerate(arguments):
            if argument.role == "frames":
                values[index] = join([window[1 + offset] for offset in argument.offsets])
            elif argument.role == "first":
                values[index] = number == 0
        result = step(*values)
        output = output_of(result)
        yield output.clone()  # the next step may modify what it is given
        others = [entry for entry in entries(result) if entry is not output]
        for index, state in zip(states, _next_states([initial[i] for i in states], others), strict=True):
            values[index] = state
        values = [output if a.role == "output" else value for a, value in zip(arguments, values, strict=True)]


def entries(result: Any) -> list[Any]:
    """Return the entries of a tuple, list or dictionary, or else the result itself."""
    if isinstance(result, Mapping):
        return list(result.values())
    return list(result) if isinstance(result, tuple | list) else [result]


def _next_states(initial: Sequence[Tensor | None], returned: list[Any]) -> list[Any]:
    """Match returned values to states: by position if their numbers agree, else by shape."""
    states = []
    is_positional = len(returned) == len(initial)
    for start in initial:
        if start is None:
            matches = [0] if is_positional else []
        else:
            matches = [i for i, value in enumerate(returned) if getattr(value, "shape", None) == start.shape]
        if not matches:
            raise _missing_state(start, returned)
        states.append(returned.pop(matches[0]))
    return states


def _missing_state(start: Tensor | None, returned: list[Any]) -> UserError:
    shapes = [str(tuple(value.shape)) if isinstance(value, Tensor) else type(value).__name__ for value in returned]
    expected = "one value for each state" if start is None else f"a state of shape {tuple(start.shape)}"
    return UserError(f"the cell returned {', '.join(shapes) or 'nothing'} beside its frame, not {expected}")


def argument_names(step: Callable[..., Any]) -> tuple[list[str], int]:
    """Return the positional arguments that a cell would need, and how many of them have no default."""
    try:
        parameters = inspect.signature(step).parameters.values()
    except (TypeError, ValueError):
        return [], 0
    positional = [p for p in parameters if p.kind in (p.POSITIONAL_ONLY, p.POSITIONAL_OR_KEYWORD)]
    names = [parameter.name for parameter in positional if parameter.default is parameter.empty]
    required = len(names)
    for parameter in positional[required:]:
        if parameter.default is not None or not _words(parameter.name) & (_STATE_WORDS | _PREVIOUS_WORDS):
            break
        names.append(parameter.name)
    return names, required


def guesses(names: Sequence[str], network: nn.Module) -> Iterator[str]:
    """Yield declarations that the names of a cell's arguments and the widths of its layers suggest."""
    layers = [module for module in network.modules() if isinstance(module, nn.Conv2d)]
    widths = list(dict.fromkeys(layer.out_channels for layer in layers))
    widths += [width // 4 for width in widths if width % 4 == 0 and width // 4 not in widths]  # the gates of an LSTM
    options = [_roles_for(name, widths) for name in names]
    position = next((index for index, name in enumerate(names) if _is_frame(name)), 0)
    for frames in ("frame", "previous+frame"):
        options[position] = [frames]
        yield from map(",".join, itertools.islice(itertools.product(*options), _MAX_GUESSES))


def _is_frame(name: str) -> bool:
    words = _words(name)
    return bool(words & _FRAME_WORDS) and not words & (_STATE_WORDS | _PREVIOUS_WORDS | _OUTPUT_WORDS | _NEXT_WORDS)


def _words(name: str) -> set[str]:
    return set(re.findall("[a-z]+", re.sub("([a-z])([A-Z])", r"\1_\2", name).lower()))


def _roles_for(name: str, widths: Sequence[int]) -> list[str]:
    words = _words(name)
    states = ["state", *(f"state:{width}" for width in widths)]
    if words & {"init", "first", "reset"} and not words & _STATE_WORDS:
        return ["first"]
    if words & _STATE_WORDS:
        return states
    if words & _OUTPUT_WORDS:
        return ["output", *(f"output:{width}" for width in widths if width % 3 == 0), *states]
    if words & _PREVIOUS_WORDS:
        return ["previous", "output", *states]
    return ["next"] if words & _NEXT_WORDS else states
