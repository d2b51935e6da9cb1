"""Watch and change the attention of any PyTorch model while it runs, whatever its class.

`hooks` reports module calls, `interception` finds the attention in them, `positions` locates its tokens, and
`numbering` numbers layers and forward passes. This module turns them into the `AttentionCall`s of an observer.
"""

from __future__ import annotations

import contextlib
import inspect
import logging
import math
import sys
import types
import warnings
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any, NamedTuple

import torch
from torch import Tensor, nn

from ...errors import UserError
from ..calls import AttentionCall, CombinedObserver, Observer
from ..observing import observing
from ..positions.declared import Declarations, Layouts
from ..positions.locate import CROSS, IRREGULAR, LINE, OTHER_KEYS, PROMPT, UNTRACED, Location
from ..positions.locator import Locator
from ..positions.tokens import Tokens
from ..tensors import is_backward_pass, tensors_in
from .fused.interception import intercepting_kernels
from .hooks import PROCESSORS, CallPatcher, TurnLock, eager_mode, owner_of, uncompiled
from .interception import AttentionMode, Refusal, active_listeners
from .layer_checks import DETECTED, LayerChecks
from .layouts import SLICES, UNKNOWN_HEADS, BatchedHeads, CallFields, by_head, heads_of, join_parts
from .numbering import TIMES, LayerNumbers, StepCounter, layer_names
from .omissions import NOT_NAMED, Omissions
from .query_slices import INCOMPLETE, join_slices
from .repeats import SeenCall
from .wrappers import unwrap

logger = logging.getLogger("oasis")
NUMBERED_BY_NAME = ("WanTransformer3DModel", "WanVACETransformer3DModel", "CogVideoXTransformer3DModel")
"""Stored tables number the layers of these models by name, and not in the order in which VACE runs them."""


@contextlib.contextmanager
def watch(
    model: nn.Module,
    observe: Observer | Sequence[Observer],
    *,
    tokens: Layouts | None = None,
    layers: Sequence[str | nn.Module] | None = None,
    order: Sequence[int] | None = None,
) -> Iterator["Watcher"]:
    """Hook into every attention call of a model for the duration of a `with` block.

    As long as the observer returns None, outputs are bit-identical (except for the last bit where
    `nn.MultiheadAttention` leaves its fused path). Compiled models run in eager mode. The forward passes of
    several threads take turns, and a call of the model within itself is a forward pass of its own.

    Forward passes are traced, to find the frame, row and column of every token. A call whose positions cannot be
    established is not a layer; the watcher names it, and says why.

    Args:
        model: Any module that calls `scaled_dot_product_attention`, a softmax between two matrix products,
            FlashAttention, SageAttention, xformers, `block_sparse_attn_func` or `flex_attention`.
        observe: An `Observer`, or a list of them. A tensor that it returns replaces the attention's output.
        tokens: Overrides the traced layout with the parts of the sequence, in order, such as {"text": 256, "video":
            (13, 30, 45)}, or "text" for text or audio of any length. -1 frames stands for any number. A function gets
            the name of each module that attends, and returns its layout, a list with one for each sequence that it
            packs, or None.
        layers: The modules that are, or contain, layers 0, 1, ..., or their names; each must attend once per forward.
            By default all self-attentions over a grid, in the order of their calls.
        order: Overrides the traced order of the tokens: their indices in the order of the sequence, or the (frames,
            rows, columns) of the windows into which it sorts them.

    Yields:
        The watcher, whose `str` summarises the layers, grids and forwards that were seen, and the calls that are not
        layers.

    Raises:
        UserError: If the model calls a kernel whose arguments cannot be read, has no attention, or has fewer layers
            than the observer needs.
    """
    watcher = Watcher(model, observe if callable(observe) else CombinedObserver(observe), tokens, layers, order)
    watcher.start()
    try:
        yield watcher
        watcher.check_recorded()
    finally:
        watcher.stop()


class RunningModule(NamedTuple):
    """A running module, with its name and the submodules that it has called. Calls are compared by identity."""

    path: str
    module: nn.Module
    called: list[str]


@dataclass(eq=False)
class Layer:
    """The last layer that attended.

    Attributes:
        site: Its call stack.
        parts: Its calls, which are buffered for `whole_layers` observers.
        next_slice: The first query and the number of keys of the slice that would continue it.
        digests: Those of the locations of its calls.
        has_gaps: Whether some of its calls attend over the video, but could not be located.
        latest: Its last call, unless that only repeated another.
    """

    running: RunningModule
    site: tuple[Any, ...]
    calls: int = 0
    number: int | None = None
    repeat: int = 0
    is_located: bool = False
    parts: list[dict[str, Any]] = field(default_factory=list)
    next_slice: tuple[int, int] | None = None
    digests: set[int] = field(default_factory=set)
    has_gaps: bool = False
    latest: SeenCall | None = None


class Watcher:
    """Passes every attention call of a model to an observer between `start` and `stop`; see `watch`."""

    def __init__(
        self,
        model: nn.Module,
        observe: Observer,
        tokens: Layouts | None = None,
        layers: Sequence[str | nn.Module] | None = None,
        order: Sequence[int] | None = None,
    ) -> None:
        self.model = unwrap(model)
        self.name = type(self.model).__name__
        if layers is None and self.name in NUMBERED_BY_NAME:
            layers = list(attention_modules(self.model)) or None
        self.observe = observe
        self.min_layers: int = getattr(observe, "layers", 0)
        self.takes_axial_layers = layers is None and getattr(observe, "axial_layers", False)
        self.step_counter = StepCounter()
        self.numbering = LayerNumbers(self.name, layer_names(self.model, layers))
        self.declarations = Declarations(tokens, order)
        self.locator = Locator(self.model, TIMES, needs_history=not isinstance(tokens, str))
        self.locator.traces_every_pass = getattr(observe, "whole_layers", False)
        self.calls = 0
        self.omissions = Omissions()
        self.lengths: set[int] = set()
        """The sequence lengths of all self-attention calls."""
        self.without_grid: dict[str, tuple[int, str]] = {}
        """The length and the reason for each module whose self-attention had no known grid in this forward pass."""
        self.sizes: Counter[str] = Counter()
        """The number of heads and the grid of every layer so far, as text."""
        self.before_changes: set[str] = set()
        """Modules called by a module whose attention output the observer then replaced."""
        self.running: list[RunningModule] = []
        self.blocks: set[str] | None = None
        """The blocks that attended in this forward pass, if a pipeline calls them directly."""
        self.last: Layer | None = None
        self.arguments: dict[str, Any] | None = None
        """The arguments of the block that a pipeline calls, until it attends."""
        self.active = False
        self._turn, self._refusal = TurnLock(), Refusal(self.name)
        self._entered: list[Callable[..., Any]] = []
        """Which of the model's own `_call_impl` and `forward` this forward pass has gone through."""
        self._undo = contextlib.ExitStack()

    @property
    def numbers(self) -> Mapping[tuple[str, int], int]:
        """Layer numbers, keyed by module and by the index of the call within a forward pass."""
        return self.numbering.numbers

    @property
    def forwards(self) -> int:
        """How many forwards have begun."""
        return self.step_counter.forwards

    @property
    def step(self) -> int:
        """The number of the last step, from 0."""
        return self.step_counter.step

    def start(self) -> None:
        """Patch the calls of all modules; UserError if the model is already routed or watched."""
        check_not_routed(self.model)
        if any(isinstance(module, torch.jit.ScriptModule) for module in self.model.modules()):
            raise UserError(
                f"this {self.name} is compiled with torch.jit, so its attention cannot be intercepted; load the model "
                "from its Python code"
            )
        if (begin := getattr(self.observe, "begin_watch", None)) is not None:
            begin(self.model)
        self.active = True
        self._undo.callback(setattr, self, "active", False)
        self._undo.callback(self.locator.tracer.switch, False)
        CallPatcher(self.model, uncompiled(self._run), owner=self).install(self._undo)

    def stop(self) -> None:
        """Restore the model's own calls."""
        self._undo.close()

    def __str__(self) -> str:
        count = len(self.numbers) + len(self.numbering.axial)
        layers = f"{count} layers ({', '.join(self.sizes)})" if count else "no layer over a grid"
        summary = f"{self.name}: {layers}, {self.forwards} forward passes in {self.step + 1} steps"
        return f"{summary}; {self.omissions}" if self.omissions else summary

    def check_recorded(self) -> None:
        """Log a summary, and warn of self-attention that was left out; UserError if there are too few layers."""
        if not self.forwards:
            raise UserError(f"nothing was recorded, because this {self.name} did not run inside the watch() block")
        self._checks.check_layer_count()
        logger.info("%s", self)
        if self.min_layers and self.omissions.are_unexpected:
            warnings.warn(f"{self.name}: {self.omissions}", stacklevel=4)

    def _run(self, path: str, module: nn.Module, call: Callable[..., Any], args: Any, kwargs: Any) -> Any:
        """Call a module of the model."""
        listeners = active_listeners()
        if self in listeners:
            is_nested = not path and (call in self._entered or not self._entered)
            return (self._run_nested if is_nested else self._run_inside)(path, module, call, args, kwargs)
        if not self.active or self._refusal in listeners:  # offloading or a compiler may have kept the patched call
            return call(*args, **kwargs)
        if path and _is_activation(module):  # diffusers has shared one among all models, so a VAE may be calling it
            return call(*args, **kwargs)
        if not self._turn.acquire(patience=0.0 if path else 1.0):
            with AttentionMode(self._refusal):
                return call(*args, **kwargs)
        try:
            with eager_mode(), intercepting_kernels(), AttentionMode(self):  # a submodule may be compiled, too
                output = self._run_pass(path, module, call, args, kwargs)
            if not is_backward_pass():
                self._check_forward(path)
            return output
        finally:
            self.running, self.last = [], None
            self._turn.release()

    def _run_inside(self, path: str, module: nn.Module, call: Callable[..., Any], args: Any, kwargs: Any) -> Any:
        self._entered += [] if path else [call]
        self.running[-1].called.append(path)
        self.running.append(RunningModule(path, module, []))
        self.numbering.ran[path] += 1
        inputs = tensors_in([*args, *kwargs.values()])
        self.locator.before_module(module, inputs)
        try:
            output = call(*args, **kwargs)
        finally:
            self.running.pop()
        self.locator.after_module(module, inputs, output)
        return output

    def _run_nested(self, path: str, module: nn.Module, call: Callable[..., Any], args: Any, kwargs: Any) -> Any:
        """Run the model within itself as a forward pass of its own, after which the outer one continues."""
        state = (self, "running _entered"), (self.numbering, "current_layers attended attended_axially ran")
        outer = [(owner, {name: getattr(owner, name) for name in names.split()}) for owner, names in state]
        self.finish_layer()
        try:
            return self._run_pass(path, module, call, args, kwargs)
        finally:
            for owner, values in outer:
                vars(owner).update(values)

    def _run_pass(self, path: str, module: nn.Module, call: Callable[..., Any], args: Any, kwargs: Any) -> Any:
        """Run a forward pass, or a submodule that a pipeline or gradient checkpointing calls directly."""
        if is_backward_pass() and path in self.before_changes:
            raise UserError(
                f"gradient checkpointing recomputes a function of {self.name} that calls {path}, and the recomputed "
                "attention would not be changed; pass the module itself to torch.utils.checkpoint, or disable "
                "checkpointing"
            )
        self.running, self._entered = [RunningModule(path, module, [])], [] if path else [call]
        self.numbering.ran[path] += 1
        forward = inspect.signature(type(module).forward)
        self.arguments = arguments = {**forward.bind_partial(module, *args, **kwargs).arguments, **kwargs}
        if not path and not is_backward_pass():
            self._begin_forward(arguments)
            self.blocks = None
        with self.locator.visit(path, module, arguments) as outputs:
            outputs.append(call(*args, **kwargs))
            self.locator.after_module(module, tensors_in(arguments.values()), outputs[0])
            self.finish_layer()
        return outputs[0]

    def _begin_forward(self, arguments: Mapping[str, Any]) -> None:
        self.step_counter.begin_forward(arguments)
        self.numbering.begin_forward(running.path for running in self.running)
        self.without_grid.clear()

    def _check_forward(self, path: str) -> None:
        """Check a forward, or a part of one that a pipeline calls."""
        if path:
            self._checks.check_part(path)
            return
        if not self.calls:
            raise UserError(f"no attention was found in {self.name}; {self.omissions or DETECTED}")
        self._checks.check_named_layers()
        self._checks.check_layer_count()

    @property
    def _checks(self) -> LayerChecks:
        found = self.numbering, self.declarations, self.omissions, self.lengths, self.without_grid
        return LayerChecks(self.name, self.min_layers, *found)

    def declared_tokens(self) -> list[Tokens] | Tokens | str | None:
        """Return the layout that the user declared for the running module."""
        self.declarations.enter(self._path())
        return self.declarations.current

    def leave_out(self, reason: str) -> None:
        """Count an attention call of the running module that is not a layer."""
        if not is_backward_pass():
            self.omissions.add(reason, self._path())

    def _path(self) -> str:
        """Return the name of the running module, or of the innermost one around it that `layers=` names."""
        paths = [running.path for running in reversed(self.running)]
        return next(filter(self.numbering.is_named, paths), paths[0])

    def show(self, query: Tensor, key: Tensor, value: Tensor, compute: Callable[[], Tensor], **fields: Any) -> Any:
        """Pass a call to the observer, and return its replacement output, if any."""
        self._check_undisturbed()
        self.calls += 1
        is_recomputed = is_backward_pass()  # gradient checkpointing is recomputing this layer
        if self.running[0].path and not is_recomputed and self.arguments is not None:
            self._enter_block(self.arguments)
        running = self.running[-1]
        traced = self.locator.locate(running.path, query, key, value)
        is_packed = fields.pop("is_packed", False)
        fields |= {"query": query, "key": key, "value": value, "compute": compute, "clip": self.locator.clip}
        seen = SeenCall(fields, traced)
        batched = BatchedHeads.of(query, traced, heads_of(running.module))
        with observing():
            fields = batched.split(fields) if batched else fields
        layer = self._repeated_layer(seen)
        if layer is None:
            shape = math.prod(query.shape[: -2 if query.ndim < 4 else -3]), query.shape[-2], value.shape[-2]
            layer = self._add_call(seen, fields["query"], shape, batched, is_packed)
        fields |= seen.layer_fields
        if fields["layer"] is not None and self._takes_whole_layers:
            if layer.latest is seen and not is_recomputed:
                layer.parts.append(_buffered(fields) | {"digest": traced.digest})
            return None
        output = self.observe(self._make_call(layer, fields))
        if output is None:
            return None
        self.before_changes.update(running.called)
        return batched.merge(output) if batched else output

    def _repeated_layer(self, seen: SeenCall) -> Layer | None:
        """Return the layer whose last call this one repeats. It keeps the one with the model's values."""
        layer = self.last
        if layer is None or layer.latest is None or layer.running is not self.running[-1]:
            return None
        if not seen.repeats(layer.latest):
            return None
        seen.layer_fields = layer.latest.layer_fields
        if not seen.location.has_constant_values:
            layer.latest = seen
            del layer.parts[-1:]
        return layer

    def _add_call(
        self, seen: SeenCall, query: Tensor, shape: tuple[int, int, int], batched: BatchedHeads | None, is_packed: bool
    ) -> Layer:
        """Return the layer that a call begins or continues, and note in `seen` which that is."""
        traced = seen.location
        layer = self._layer_of(traced, shape[2])
        with observing():
            location = self._declared(layer, traced, shape)
            seen.layer_fields = self._classify(
                layer, batched.of_items(location) if batched else location, shape, is_packed
            )
        if seen.layer_fields["layer"] is None:
            self.leave_out(seen.layer_fields["left_out"])
            layer.has_gaps |= seen.layer_fields["left_out"] in (IRREGULAR, OTHER_KEYS, UNTRACED)
        else:
            self._check_heads(layer, query, traced)
        layer.calls += 1
        layer.digests.add(traced.digest)
        layer.latest = seen if seen.layer_fields["layer"] is not None else None
        return layer

    @property
    def _takes_whole_layers(self) -> bool:
        return getattr(self.observe, "whole_layers", False)

    def _check_heads(self, layer: Layer, query: Tensor, traced: Location) -> None:
        """Raise UserError unless the heads of a call can be told apart. Those of a whole layer are joined later."""
        name, heads = self.running[-1].path or self.name, heads_of(self.running[-1].module)
        if not heads and query.ndim == 3 and len(query) > 1:
            raise UserError(UNKNOWN_HEADS.format(name, len(query)))
        if not heads:
            is_slice = bool(traced.digest) and traced.digest in layer.digests
        else:
            is_slice = len(query) % heads > 0 if query.ndim == 3 else bool(layer.calls) and query.shape[-3] < heads
        if is_slice and not self._takes_whole_layers:
            raise UserError(SLICES.format(name))

    def _check_undisturbed(self) -> None:
        if not self.active or active_listeners():
            problem = "runs inside another watched or routed model" if self.active else "is still running after watch()"
            raise UserError(f"this {self.name} {problem}; keep each forward pass within one watch() block or routing")

    def _layer_of(self, traced: Location, keys: int) -> Layer:
        """Return the layer of a call. It may continue the last one, with another window or another slice of queries."""
        running, last = self.running[-1], self.last
        site = _call_site()
        if last is not None:
            is_next_slice = traced.whole is not None and last.next_slice == (traced.start, keys)
            is_in_loop = running is last.running and site == last.site and not traced.follows
            if is_in_loop or (is_next_slice and running.path == last.running.path):
                return last
        self.finish_layer()
        self.locator.begin_layer()
        self.declarations.enter(self._path())
        self.last = Layer(running, site)
        return self.last

    def _declared(self, layer: Layer, traced: Location, shape: tuple[int, int, int]) -> Location:
        """Return the location of a call under the user's declarations, and note which slice would follow it."""
        _, count, keys = shape
        start = layer.next_slice[0] % keys if layer.next_slice else 0
        name = self._path() or self.name
        location = self.declarations.apply(traced, name, layer.calls, shape, start if start + count <= keys else None)
        layer.next_slice = (location.start + count, keys) if location.whole else None
        return location

    def _classify(
        self, layer: Layer, location: Location, shape: tuple[int, int, int], is_packed: bool
    ) -> dict[str, Any]:
        """Return the fields of `AttentionCall` that say which layer a call is, or why it is none."""
        path, (_, count, keys) = self._path(), shape
        is_named = self.numbering.is_named(path)
        location, of_slice = _as_slice(location, count)
        is_chunk = keys > count and "start" not in of_slice and of_slice.get("slice") != slice(0, count)
        tokens, positions, reason = location[:3]
        is_self_attention = count == keys and reason not in (CROSS, PROMPT)
        self.lengths |= {count} if is_self_attention else set()
        is_axial = reason == LINE and not (is_named or is_packed or layer.is_located)
        if is_axial and not (self.takes_axial_layers and tokens is not None and keys > 1):
            tokens = None
        elif tokens is None and is_self_attention:
            self.without_grid[path] = count, reason
        elif tokens is not None and not layer.is_located:
            self._number(layer, path, is_chunk=is_chunk, is_axial=is_axial)
        if tokens is None or positions is None or layer.number is None:
            return {"module": path, "tokens": tokens, "layer": None, "left_out": self._why_left_out(path, reason)}
        fields = {"module": path, "tokens": tokens, "layer": layer.number, "repeat": layer.repeat}
        return fields | of_slice | {"positions": positions, "cache": positions.cache}

    def _why_left_out(self, path: str, reason: str) -> str:
        is_excluded = self.numbering.names is not None and not self.numbering.is_named(path) and reason != CROSS
        return NOT_NAMED if is_excluded else reason

    def _number(self, layer: Layer, path: str, *, is_chunk: bool, is_axial: bool) -> None:
        is_recomputed = is_backward_pass()
        layer.is_located = True
        if is_axial:
            layer.number = self.numbering.axial_number_of(path, is_new=not (is_recomputed or is_chunk))
        else:
            layer.number = self.numbering.number_of(
                path, forward=self.forwards, is_recomputed=is_recomputed, is_chunk=is_chunk
            )
        layer.repeat = 0 if is_recomputed else self.numbering.repeat_of(path)

    def _enter_block(self, arguments: Mapping[str, Any]) -> None:
        """Begin a new forward pass if the block that attends has already attended in this one."""
        path = self.running[0].path
        if self.blocks is None or path in self.blocks:
            if self.blocks is not None:
                self._checks.check_layer_count()
            self._begin_forward(arguments)
            self.blocks = set()
        self.blocks.add(path)
        self.arguments = None

    def finish_layer(self) -> None:
        """Pass the buffered parts of the last layer to a `whole_layers` observer as one call."""
        last, self.last = self.last, None
        if last is None or not last.parts:
            return
        heads, name = heads_of(last.running.module), last.running.path or "the model"
        if last.has_gaps:
            raise UserError(INCOMPLETE.format(name))
        with torch._C.DisableTorchFunction(), self.locator.untraced(), observing():
            groups = _by_layout(join_slices(last.parts, name))
            calls = [self._make_call(last, join_parts(parts, heads, name)).in_raster() for parts in groups]
            first, *rest = sorted(calls, key=lambda call: -call.key.shape[2])
            self.observe(replace(first, rest=rest))

    def _make_call(self, layer: Layer, fields: CallFields) -> AttentionCall:
        """Build the `AttentionCall` that observers receive."""
        fields = {name: value for name, value in fields.items() if name not in ("slice", "whole", "digest")}
        fields = by_head(fields, heads_of(layer.running.module) or 1)
        call = AttentionCall(forward=self.forwards - 1, step=self.step, timestep=self.step_counter.timestep, **fields)
        if call.layer is not None:
            cached = f" and {call.key_tokens.grid.t - call.grid.t} cached frames" if call.cache else ""
            self.sizes[f"{call.query.shape[1]} heads over {call.grid}{cached}"] += 1
        return call


def _as_slice(location: Location, count: int) -> tuple[Location, dict[str, Any]]:
    """Return the location to use for a call, and its fields for `join_slices`.

    Queries that fill no box of their own get a "start", and the location of all queries.
    """
    if location.whole is None:
        return location, {}
    fields = {"slice": slice(location.start, location.start + count), "whole": location.whole}
    if location.tokens is not None and not location.reason:
        return location, fields
    return location.whole, fields | {"start": location.start, "is_sliced": True}


def _buffered(fields: dict[str, Any]) -> dict[str, Any]:
    """Return a call with copies of what the model may overwrite before its layer ends: a cache, or sliced queries."""
    names = [*(["query"] if "slice" in fields else []), *(["key", "value"] if fields["cache"] else [])]
    return fields | {name: fields[name].clone() for name in names}


def _by_layout(parts: Iterable[CallFields]) -> list[list[CallFields]]:
    """Group the parts of a layer that can be joined into one call."""
    groups = defaultdict[object, list[CallFields]](list)
    for index, part in enumerate(parts):
        tokens, key_tokens = part["tokens"], part["positions"].key_tokens
        layouts = [(x.grid, x.count, x.video.start, x.order) for x in (tokens, key_tokens) if x is not None]
        groups[index if "score_rows" in part else (*layouts, part["cache"] and part["cache"][1:])].append(part)
    return list(groups.values())


def watcher_of(model: nn.Module) -> Watcher | None:
    """Return the active watcher of a model that is watched, or routed through the hook."""
    owner = owner_of(model)
    return owner if isinstance(owner, Watcher) and owner.active else None


def check_not_routed(model: nn.Module) -> None:
    """Raise UserError if a model is routed or watched."""
    marks = {PROCESSORS, "oasis_routed_layer"}
    is_routed = any(marks & vars(x).keys() or hasattr(vars(x).get("processor"), "routing") for x in model.modules())
    if is_routed or watcher_of(model) is not None:
        raise UserError(
            f"this {type(model).__name__} is already routed or watched; call oasis.adapters.unroute or leave the "
            "watch() block first"
        )


def attention_modules(transformer: nn.Module) -> dict[str, Any]:
    """Return the self-attentions of a Wan or CogVideoX transformer by name; VACE's control blocks come last."""
    return {name: module for name, module in transformer.named_modules() if name.endswith(".attn1")}


def _is_activation(module: nn.Module) -> bool:
    return type(module).__module__ == nn.SiLU.__module__ and not isinstance(module, nn.MultiheadAttention)


def _call_site() -> tuple[tuple[types.CodeType, int], ...]:
    """Return the call stack from the running module to its attention; it is equal for all iterations of a loop."""
    lines, frame = [], sys._getframe(2)
    while frame is not None and frame.f_code is not Watcher._run.__code__:
        lines.append((frame.f_code, frame.f_lasti))
        frame = frame.f_back  # type: ignore[assignment]
    return tuple(lines)
