"""Trace the forward passes of a model, to locate the tokens of its attention calls.

A profile traces every pass. Other observers replay the trace of an earlier pass of the same shapes, unless the model
rearranges its tokens or keeps some for a later pass. Under `keep_positions`, fixed windows are replayed too.
"""

from __future__ import annotations

import contextlib
import math
import weakref
from collections import Counter, deque
from collections.abc import Collection, Hashable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any

import torch
from torch import Tensor, nn

from ...core.versions.pytorch import nbytes
from ..tensors import is_backward_pass, is_capturing, tensors_in
from .locate import CHANNELS, IRREGULAR, Location, locate
from .records import ALWAYS_TRACED, KEPT_RECORDS, Record, store
from .shadows import Shadow, compact, storage_of
from .sources import LOST, OUTSIDE
from .state import random_state, reachable_tensors, settings_of, signature, state_of
from .tracer import Tracer

CHANGED = "the call did not occur when this input shape was traced; the next forward pass is traced again"
MAX_SHADOW_OF_SLICE = 2**24
"""The elements of a long video above which a slice of it is not numbered, unless it is at least a quarter of it."""


@dataclass(eq=False)
class _Pass:
    """One call of the model, or of a submodule that a pipeline calls directly."""

    record: Record
    is_traced: bool
    first: Tensor
    video: object = None
    """The argument that holds the video for certain."""
    key: Hashable = None
    """Its module, the shapes of its arguments and the settings of the model."""
    random_state: bytes = b""
    calls: Counter[str] = field(default_factory=Counter)
    is_stale: bool = False
    cached: list[Shadow] = field(default_factory=list)
    """The shadows of its keys and values."""


class Locator:
    """Locates the attention calls of one model.

    Attributes:
        ignored: The names of arguments that cannot change positions, such as the timestep.
        needs_history: Whether chunks of a stream have to be traced. They do not if a text is declared.
        traces_every_pass: Whether no trace is replayed.
        traced_passes: How many passes with attention were traced.
    """

    def __init__(self, model: nn.Module, ignored: Collection[str], *, needs_history: bool = True) -> None:
        self.tracer, self.ignored, self.needs_history = Tracer(), ignored, needs_history
        self.traces_every_pass = False
        self.traced_passes = 0
        self._replays_windows = model in KEPT_RECORDS
        self._records = KEPT_RECORDS.get(model, {})
        self._passes: list[_Pass] = []
        self._grid: object = None
        """The grid that a pipeline last passed to a submodule; the blocks after it get tokens of that grid."""
        self._last_records: dict[str, Record] = {}
        self._recent = deque[tuple[Sequence[Tensor], Location]](maxlen=4)
        """The numbers and locations of the last calls, which the next layers usually share."""
        self._attended = self._layer_start = 0
        self._latest: Record = {}
        self._by_input = weakref.WeakKeyDictionary[torch.UntypedStorage, Record]()

    @property
    def is_tracing(self) -> bool:
        """Whether the running pass, or one around it, is traced."""
        return any(current.is_traced for current in self._passes)

    @property
    def has_traced(self) -> bool:
        """Whether any pass was traced, at least in part."""
        return self.tracer.shadows.writes > 0

    @property
    def clip(self) -> Tensor:
        """The first input tensor of the running pass."""
        return self._passes[-1].first

    def untraced(self) -> contextlib.AbstractContextManager[None]:
        """Turn tracing off for a block, such as an observer's work."""
        return self.tracer.switched(False) if self.is_tracing else contextlib.nullcontext()

    @contextlib.contextmanager
    def visit(self, path: str, module: nn.Module, arguments: Mapping[str, Any]) -> Iterator[list[Any]]:
        """Run a pass, and trace it if it is new. Append the module's output to the list that this yields.

        Between the submodules that a pipeline calls, tracing stays on for as long as their outputs have positions.
        """
        tracer, shadows, outputs = self.tracer, self.tracer.shadows, list[Any]()
        with self.tracer.unobserved():
            current = self._begin(path, module, arguments)
        writes, was_on = shadows.writes, tracer.switch(current.is_traced or self.is_tracing)
        self._passes.append(current)
        tracer.starts_grids = True
        try:
            yield outputs
            with tracer.unobserved():
                self._finish(path, module, arguments, outputs, writes)
        finally:
            self._passes.pop()
            tracer.starts_grids = bool(self._passes)
            continues = bool(path) and current.is_traced and any(map(self._is_placed, reachable_tensors(outputs)))
            tracer.switch(was_on if self._passes or is_backward_pass() else continues)

    def _begin(self, path: str, module: nn.Module, arguments: Mapping[str, Any]) -> _Pass:
        inputs = {name: found for name, value in arguments.items() if (found := _inputs_in(value))}
        name, first = next(iter(inputs.items()), ("", [torch.empty(0)]))
        if is_backward_pass():  # gradient checkpointing repeats a part of an earlier pass
            storage = storage_of(first[0])
            record = self._latest if storage is None else self._by_input.get(storage, self._latest)
            return _Pass(record, False, first[0])
        if path and (shadow := self.tracer.shadows.of(first[0])) and shadow.source and shadow.source.kind == "grid":
            self._grid = shadow.source.resolution, tuple(shadow.source.size)
        shapes = [x.shape for x in first]  # the words of a text do not move its tokens
        if is_capturing() and path in self._last_records:  # a CUDA graph is captured on the inputs of its warm-up
            return _Pass(self._last_records[path], False, first[0])
        key = self._key_of(path, module, {**arguments, name: shapes})
        if key in self._records and not (self.traces_every_pass or ALWAYS_TRACED in self._records):
            return _Pass(self._records[key], False, first[0])
        if not self._passes:
            self.tracer.depends_on_values = self.tracer.reads_input = False
            self.tracer.sources.forward += not path
        self._start_inputs(path, inputs, arguments)
        return _Pass({}, True, first[0], None if path else (path, name), key, random_state())

    def _key_of(self, path: str, module: nn.Module, arguments: dict[str, Any]) -> Hashable:
        """Describe a pass. The timestep counts only where windows are replayed, because they may shift with it."""
        times = [arguments.pop(name, None) for name in self.ignored]
        timestep = repr(times) if self._replays_windows else None
        return path, path and self._grid, signature(arguments), settings_of(module), timestep

    def _finish(
        self, path: str, module: nn.Module, arguments: Mapping[str, Any], outputs: list[Any], since: int
    ) -> None:
        """Keep the trace of the pass that ends, if it holds for later ones."""
        current = self._passes[-1]
        self._last_records[path] = current.record
        if current.is_stale:
            self._records.clear()
        if not (current.is_traced and current.calls):
            return
        self.traced_passes += 1
        if ALWAYS_TRACED in self._records:
            return
        if self._may_move_tokens(current) or (
            self.needs_history and self._keeps_tokens(module, arguments, outputs, since)
        ):
            self._records[ALWAYS_TRACED] = {}
        else:
            store(self._records, current.key, current.record)

    def _may_move_tokens(self, current: _Pass) -> bool:
        """Return whether another pass of the same shapes may have its tokens elsewhere."""
        if self.tracer.depends_on_values:
            return True
        if not any(location.is_rearranged for location in current.record.values()):
            return False
        is_whole_model = current.video is not None
        is_foreseeable = not self.tracer.reads_input and current.random_state == random_state()
        return not (self._replays_windows and is_whole_model and is_foreseeable)

    def _start_inputs(self, path: str, inputs: Mapping[str, list[Tensor]], arguments: Mapping[str, Any]) -> None:
        """Number the first argument, and the flat others. Another argument is a video only if the first is none."""
        has_video, seen = False, set[int]()
        for index, (name, tensors) in enumerate(inputs.items()):
            for tensor in (x for x in tensors if id(x) not in seen):  # such as queries, keys and values in one
                seen.add(id(tensor))
                is_input = tensor.ndim < 4 or (tensor.ndim == 5 and not has_video)
                if (not index or (is_input and tensor.is_floating_point())) and self._is_new(tensor, (path, name)):
                    self.tracer.start(tensor, (path, name), () if index else _grid_of_arguments(tensor, arguments))
            has_video |= tensors[0].ndim > 3 or self._is_placed(tensors[0])

    def _is_new(self, tensor: Tensor, argument: tuple[str, str]) -> bool:
        """Return whether an argument is an input, rather than tokens that were followed up to here."""
        storage, shadow = storage_of(tensor), self.tracer.shadows.of(tensor)
        if storage is None or storage.nbytes() > max(4 * nbytes(tensor), MAX_SHADOW_OF_SLICE * tensor.element_size()):
            return False
        if shadow is None or shadow.source is None or shadow.source.clip.argument == argument:
            return True
        if shadow.source.kind != "grid" and (not argument[0] or (shadow.source.kind == "flat") == (tensor.ndim > 3)):
            return True
        return tensor.ndim > 3 and (shadow.layer > 0 or bool(compact(self.tracer.shadows.read(tensor)).min() < 0))

    def _is_placed(self, tensor: Tensor) -> bool:
        shadow = self.tracer.shadows.of(tensor)
        return shadow is not None and shadow.source is not None and shadow.source.kind != "flat"

    def _keeps_tokens(self, module: nn.Module, arguments: Mapping[str, Any], outputs: list[Any], since: int) -> bool:
        """Return whether a pass has left tokens in its modules or arguments, or returns its keys or values."""
        shadows, cached = self.tracer.shadows, self._passes[-1].cached
        left = {shadows.of(x) for x in reachable_tensors(state_of(module, arguments)) if self._is_placed(x)}
        left -= {shadows.of(x) for x in next(filter(None, map(_inputs_in, arguments.values())), [])}
        returns_keys = any(shadows.of(x) in cached for x in reachable_tensors(outputs) if self._is_placed(x))
        return returns_keys or any(shadow is not None and shadow.written > since for shadow in left)

    def before_module(self, module: nn.Module, inputs: Sequence[Tensor]) -> None:
        """Note the pass of a submodule, which gradient checkpointing may call again."""
        if inputs and (module.training or torch.is_grad_enabled()) and not is_backward_pass():
            with torch._C.DisableTorchFunction():
                if (storage := storage_of(inputs[0])) is not None:
                    self._by_input[storage] = self._passes[-1].record

    def after_module(self, module: nn.Module, inputs: Sequence[Tensor], output: object) -> None:
        """Pass positions through a normalisation or linear layer whose kernel is not one of torch's."""
        name = type(module).__name__
        if not (self.is_tracing and inputs and isinstance(output, Tensor)) or next(module.children(), None):
            return
        with self.tracer.unobserved():
            shadows, before = self.tracer.shadows, self.tracer.shadows.of(inputs[0])
            if before is None or getattr(shadows.of(output), "source", None) is not None:
                return
            if "Norm" in name and output.shape == inputs[0].shape:
                shadows.write(output, shadows.read(inputs[0]), before.layer)
            elif "Linear" in name and output.shape[:-1] == inputs[0].shape[:-1]:
                shadows.write(output, self.tracer.tokens(inputs[0])[..., None], before.layer)

    def locate(self, path: str, query: Tensor, key: Tensor, value: Tensor) -> Location:
        """Return the location of a module's next attention call. The tensors are "... tokens channels"."""
        current = self._passes[-1]
        site = path, current.calls[path], query.shape[:-1], key.shape[:-1]
        current.calls[path] += 1
        if current.is_traced:
            with self.tracer.unobserved(), torch.inference_mode(False):
                location = self._trace(current, query, key, value)
                current.record[site] = location._replace(has_constant_values=_is_constant(self.tracer.tokens(value)))
        current.is_stale |= site not in current.record
        location = self._latest[site] = current.record.get(site, Location(reason=CHANGED))
        return location

    def _trace(self, current: _Pass, query: Tensor, key: Tensor, value: Tensor) -> Location:
        shadows = self.tracer.shadows
        current.cached += filter(None, map(shadows.of, (key, value)))
        shadow = shadows.of(query)
        follows = shadow is not None and shadow.layer > self._layer_start
        cells = compact(shadows.read(query))
        if cells.shape[-2] == 1 < min(cells.shape[-1], query.shape[-2]):
            return Location(reason=CHANNELS, follows=follows)
        queries, keys = (self._sequences(x, query.shape[:-2]) for x in (query, key))
        if keys is not None and keys.max() < 0:  # a fused rotary embedding loses the keys, but not their values
            is_fixed = queries is not None and queries.shape == keys.shape and _is_constant(queries, keys)
            keys = self._sequences(value, query.shape[:-2])
            queries = keys if is_fixed else queries  # scores that depend on no input mix the values among themselves
        if queries is None or keys is None:
            return Location(reason=IRREGULAR, follows=follows)
        return self._location_of(current, queries, keys)._replace(follows=follows)

    def _location_of(self, current: _Pass, queries: Tensor, keys: Tensor) -> Location:
        """Return the location of a call from the numbers of its queries and keys on the CPU."""
        for numbers, location in self._recent:
            if all(map(torch.equal, numbers, (queries, keys))):
                return location
        is_video = current.first.ndim > 3 or queries.shape[1] in current.first.shape
        location = locate(self.tracer.sources, queries, keys, current.video if is_video else None)
        self._recent.append(((queries, keys), location))
        if self.needs_history and self._has_earlier_clips(queries, keys):
            self._records[ALWAYS_TRACED] = {}
        return location

    def _has_earlier_clips(self, queries: Tensor, keys: Tensor) -> bool:
        own, seen = ({s.clip for s, _ in self.tracer.sources.among(x) if s.kind == "grid"} for x in (queries, keys))
        return any(clip.argument == other.argument for clip in seen - own for other in own)

    def _sequences(self, tensor: Tensor, leading: Sequence[int]) -> Tensor | None:
        """Return the numbers "sequences tokens" on the CPU; None if heads differ. Three dimensions have no heads."""
        numbers = self.tracer.tokens(tensor).long().cpu()
        if len(leading) > 1 and numbers.ndim > 1:
            known = numbers.amax(dim=-2, keepdim=True)
            if ((numbers != known) & (numbers > OUTSIDE)).any():
                return None
            numbers, leading = known, [*leading[:-1], 1]
        is_broadcast = all(n in (1, m) for n, m in zip(reversed(numbers.shape[:-1]), reversed(leading)))
        if not is_broadcast or numbers.ndim > len(leading) + 1:
            numbers = numbers.reshape(-1, numbers.shape[-1])
            numbers = numbers.repeat_interleave(max(math.prod(leading) // len(numbers), 1), dim=0)
            leading = [len(numbers)]
        return numbers.expand(*leading, tensor.shape[-2]).reshape(-1, tensor.shape[-2])

    def begin_layer(self) -> None:
        """Note that the call that was just located is the first of a layer."""
        self._layer_start = self._attended

    def attended(self, output: Tensor, query: Tensor, value: Tensor | None = None) -> None:
        """Give the output of an attention call the positions of its queries, or between channels of its values."""
        if not self.is_tracing:
            return
        self._attended += 1
        with self.tracer.unobserved():
            cells = compact(self.tracer.shadows.read(query))
            if value is not None and cells.shape[-2] == 1 < min(cells.shape[-1], query.shape[-2]):
                numbers = self.tracer.tokens(value.mT)[..., None, :]
            else:
                numbers = self.tracer.sources.tokens(cells)[..., None]
            if numbers.shape[-1] == 1 and query.shape[:-1] != output.shape[:-1]:  # the model has reshaped its scores
                numbers = numbers.expand(*query.shape[:-1], 1).reshape(*output.shape[:-1], 1)
            self.tracer.shadows.write(output, numbers, self._attended)


def _is_constant(*numbers: Tensor) -> bool:
    """Return whether tokens are known not to come from any input."""
    return not any(((x >= 0) | (x == LOST)).any() for x in numbers)


def _inputs_in(argument: object) -> list[Tensor]:
    """Return the tensors of an argument that can hold tokens."""
    values = argument.values() if isinstance(argument, Mapping) else [argument]
    return [tensor for tensor in tensors_in(values) if tensor.ndim > 1]


def _grid_of_arguments(tokens: Tensor, arguments: Mapping[str, Any]) -> Sequence[int]:
    """Return the grid of flat tokens whose forward pass is told it, as that of LTX-Video is."""
    sides: list[Any] = [arguments.get(name) for name in ("num_frames", "height", "width")]
    is_told = tokens.ndim == 3 and all(type(side) is int for side in sides) and math.prod(sides) == tokens.shape[1]
    return sides if is_told else ()
