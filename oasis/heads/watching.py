"""Watch and change the attention of any PyTorch model while it runs, whatever its class.

`functions` finds the attention; here it becomes layers. Every module of the model says when it is called, so that it
does not matter who calls it: the model's forward, a pipeline that runs blocks one by one, or a checkpoint that runs
them again for gradients.
"""

import contextlib
import functools
import inspect
import logging
import sys
import types
from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass, field
from typing import Any, NamedTuple

import torch
from torch import Tensor, nn

from oasis.heads.axes import Axes, ByTensor
from oasis.heads.calls import AttentionCall, Contents, Observer, Together, Tokens
from oasis.heads.functions import Mode, Origin, tensors_in
from oasis.heads.layouts import SLICES, Facts, by_head, heads_of, join_parts
from oasis.heads.parts import Axis, order_of
from oasis.heads.sequences import Sequences, is_other_input
from oasis.routing.grid import Grid

WRAPPERS = ("_orig_mod", "module", "_fsdp_wrapped_module")
"""Names under which torch.compile, (Fully Sharded) Data Parallel and engines for training keep the model itself."""
TIMES = ("timestep", "timesteps", "t", "sigma", "sigmas", "time")
"""What forwards call the timestep."""
EMBEDDED_TIMES = ("temb", "t_mod", "t_emb", "time_emb", "e")
"""What blocks call that which a pipeline has made of the timestep before it calls them."""
NUMBERED_BY_NAME = ("WanTransformer3DModel", "WanVACETransformer3DModel", "CogVideoXTransformer3DModel")
"""Classes of diffusers whose layers have the order of their names, as in stored tables; VACE runs them in another."""
logger = logging.getLogger("oasis")


@contextlib.contextmanager
def watch(
    model: nn.Module,
    observe: Observer | Sequence[Observer],
    *,
    tokens: Contents | None = None,
    layers: Sequence[str] | None = None,
    order: Sequence[int] | None = None,
) -> Iterator["Watcher"]:
    """Show `observe` every attention of a model within the `with` block; `str` of what it gives says what was seen.

    `observe` is an `Observer`, or a list of them. As long as it returns None, outputs keep their bits (but for the last
    one where `nn.MultiheadAttention` leaves its fused path). Compiled models run uncompiled.

    `tokens`: what lies in the sequence of a self-attention, in order, as {"text": 256, "video": (13, 30, 45)}; by
    default it is worked out. Where it is text or sound alone, of any length, say "text". `order`: where a model sorts
    the tokens of the grid, their numbers in the order of the sequence, or (frames, rows, columns) of the windows into
    which it sorts them. `layers`: the modules that are layers 0, 1, ... and must each attend once in a forward; by
    default in the order of their calls.

    ValueError if the model attends by a kernel of another package, which it names, not at all, or in fewer layers than
    `observe` has to see.
    """
    watcher = Watcher(model, observe if callable(observe) else Together(observe), tokens, layers, order)
    watcher.start()
    try:
        yield watcher
        watcher.check_seen()
    finally:
        watcher.stop()


class Running(NamedTuple):
    """A module that runs: its name, and the modules that it has called; it is told from other calls by its identity."""

    path: str
    module: nn.Module
    called: list[str]


@dataclass(eq=False)
class Layer:
    """The layer that attended last. `site`: the lines of code from which it did; `parts`: shown to those who wait."""

    running: Running
    site: tuple[Any, ...]
    number: int | None
    tokens: Tokens | None
    parts: list[dict[str, Any]] = field(default_factory=list)


class Watcher:
    """Shows every attention of a model to an observer between `start` and `stop`."""

    def __init__(
        self,
        model: nn.Module,
        observe: Observer,
        tokens: Contents | None = None,
        layers: Sequence[str] | None = None,
        order: Sequence[int] | None = None,
    ) -> None:
        if not isinstance(model, nn.Module):
            raise ValueError(
                f"a {type(model).__name__} cannot be watched; allowed: a torch module, such as pipe.transformer"
            )
        self.model = unwrap(model)
        self.name = type(self.model).__name__
        if layers is None and self.name in NUMBERED_BY_NAME:
            layers = list(attention_modules(self.model))
        self.observe, self.layers = observe, layers
        self.needed: int = getattr(observe, "layers", 0)
        self.tokens: Tokens | str | None = tokens if tokens is None or isinstance(tokens, str) else Tokens.of(tokens)
        if order is not None:
            if not isinstance(self.tokens, Tokens):
                raise ValueError("order= says how tokens of a grid are sorted; tokens= must name the grid")
            self.tokens = self.tokens.sorted_as(order)
        self.calls, self.forwards, self.step = 0, 0, -1
        self.time: Any = None
        """The timestep as the last forward got it."""
        self.timestep: float | None = None
        """The same as a number."""
        self.numbers: dict[tuple[str, int], int] = {}
        """Of layers, by their module and how many it had before in the same forward."""
        self.seen: list[int] = []
        """The layers of this forward, in order."""
        self.attended: Counter[str] = Counter()
        """How many layers each module has had in this forward."""
        self.sizes: Counter[str] = Counter()
        """Heads and grids of all layers so far, in words."""
        self.sequences = Sequences()
        self.axes = Axes(self.sequences.note)
        self.first_shape: Sequence[int] = ()
        """That of the first tensor that the forward got."""
        self.lengths: set[int] = set()
        """Of the sequences whose tokens attended to each other."""
        self.without_grid: dict[str, tuple[int, Axis]] = {}
        """Modules whose tokens attended to each other in this forward on no known grid: how many, and their axis."""
        self.sorting: set[str] = set()
        """Modules that sort tokens before they attend."""
        self.before_changes: set[str] = set()
        """Modules that others called before the observer answered in the place of these."""
        self.from_clip = ByTensor[bool]()
        """The tensors that the forward computed from its first argument."""
        self.from_layer = ByTensor[bool]()
        """Those computed from what the last layer returned."""
        self.running: list[Running] = []
        self.ran: Counter[str] = Counter()
        """How often the modules of `layers` were called in this forward."""
        self.blocks: set[str] | None = None
        """What attended in this forward, if a pipeline calls the model's parts itself."""
        self.last: Layer | None = None
        self.arguments: dict[str, Any] | None = None
        """Those of the part that a pipeline calls, until it attends."""
        self.active = False
        self._undo = contextlib.ExitStack()

    def start(self) -> None:
        """Take the place of the calls of all modules; ValueError if another watcher has."""
        if watcher_of(self.model) is not None:
            raise ValueError(f"this {self.name} is routed or watched already; oasis.adapters.unroute it first")
        if any(isinstance(module, torch.jit.ScriptModule) for module in self.model.modules()):
            raise ValueError(f"this {self.name} is compiled by torch.jit, which shows no calls; load it as Python code")
        if (begin := getattr(self.observe, "begin_watch", None)) is not None:
            begin(self.model)
        self.active = True
        self._undo.callback(setattr, self, "active", False)
        # The compiler is slow to import, and a model that is compiled has done so.
        run = torch.compiler.disable(self._run) if "torch._dynamo" in sys.modules else self._run
        for path, module in self.model.named_modules():
            # Not `forward`: offloading replaces that before and after every prompt.
            self._replace(module, "_call_impl", Entrance(run, self, path, module, module._call_impl))
            if module._compiled_call_impl is not None:
                self._replace(module, "_compiled_call_impl", None)
        # Some call `model.forward` itself.
        self._replace(self.model, "forward", Entrance(run, self, "", self.model, self.model.forward))

    def _replace(self, module: nn.Module, name: str, value: "Entrance | None") -> None:
        own = vars(module)  # compiled modules pass attributes on
        before, call = {name: own[name]} if name in own else {}, getattr(value, "call", None)

        def restore() -> None:
            if name in own and own[name] is value:
                del own[name]
                own.update(before)
            elif call is not None and own.get("_old_forward") is value:  # offloading keeps it there
                own["_old_forward"] = call

        own[name] = value
        self._undo.callback(restore)

    def stop(self) -> None:
        """Give the model its own calls back."""
        self._undo.close()

    def __str__(self) -> str:
        layers = f"{len(self.numbers)} layers ({', '.join(self.sizes)})" if self.numbers else "no layer over a grid"
        return f"{self.name}: {layers}, {self.forwards} forwards at {self.step + 1} steps"

    def check_seen(self) -> None:
        """Say what was seen; ValueError if it was nothing."""
        if not self.forwards:
            raise ValueError(f"nothing was seen, because this {self.name} did not run")
        self._check_number()
        logger.info("%s", self)

    def _run(self, path: str, module: nn.Module, call: Callable[..., Any], args: Any, named: Any) -> Any:
        """Call a module of the model."""
        if not self.active:  # a copy of the call that offloading or a compiler has kept
            return call(*args, **named)
        if self.running:
            self.running[-1].called.append(path)
            self.running.append(Running(path, module, []))
            self.ran[path] += 1
            try:
                return call(*args, **named)
            finally:
                self.running.pop()
        self._begin(path, module, args, named)
        # A submodule may be compiled, too.
        eager: AbstractContextManager[Any] = contextlib.nullcontext()
        if "torch._dynamo" in sys.modules:
            eager = torch.compiler.set_stance("force_eager")
        try:
            with eager, Mode(self):
                output = call(*args, **named)
            self._finish_layer()
            if not computes_gradients():
                self._end(path)
            return output
        finally:
            self.running, self.last = [], None

    def _begin(self, path: str, module: nn.Module, args: Sequence[Any], named: Mapping[str, Any]) -> None:
        """Begin a forward, or go on with one of which a pipeline calls the parts."""
        if computes_gradients() and path in self.before_changes:
            raise ValueError(
                f"a function of {self.name} that calls {path} runs again for gradients, and its attention would not be "
                "changed; let torch.utils.checkpoint call the module itself, or disable it"
            )
        self.running = [Running(path, module, [])]
        self.ran[path] += 1
        forward = inspect.signature(type(module).forward)
        self.arguments = {**forward.bind_partial(module, *args, **named).arguments, **named}
        self.from_clip.clear()
        self.from_layer.clear()
        first: list[Tensor] = next(filter(None, ([*tensors_in([x])] for x in self.arguments.values())), [])
        for tensor in first:
            self.from_clip.put(tensor, True)
            self.first_shape = tensor.shape
        if path == "" and not computes_gradients():
            self._begin_forward(self.arguments)
            self.blocks = None
            self.axes.clear()
            self.sequences.begin_forward()
        self.axes.begin(first)
        self.axes.begin(tensors_in(self.arguments.values()), "other input")

    def _begin_forward(self, arguments: Mapping[str, Any]) -> None:
        # Some call a number of frames `t`.
        kinds = {name: Tensor if name == "t" else (Tensor, int, float) for name in TIMES}
        time = next((arguments[name] for name, kind in kinds.items() if isinstance(arguments.get(name), kind)), None)
        numbers = time.flatten().tolist() if isinstance(time, Tensor) else [time] if time is not None else []
        self.timestep = max(map(float, numbers), default=None)
        if time is None:
            time = next((arguments[name] for name in EMBEDDED_TIMES if isinstance(arguments.get(name), Tensor)), None)
        if isinstance(time, Tensor) and isinstance(self.time, Tensor):
            same = torch.equal(time, self.time)
        else:
            same = type(time) is type(self.time) and time == self.time
        self.step, self.time = self.step + (time is None or not same), time
        self.forwards += 1
        self.seen, self.without_grid, self.attended = [], {}, Counter()
        self.ran = Counter(path for path, *_ in self.running)

    def _end(self, path: str) -> None:
        """Check a forward, or a part of one that a pipeline calls."""
        if path:
            if self.needed and self.tokens is None and self.without_grid and not self.seen:
                (module, (length, _)), *_ = self.without_grid.items()
                raise ValueError(
                    f"this pipeline calls {path} and not the forward of {self.name}, which would show how the {length} "
                    f"tokens of {module} lie; " + self._remedy
                )
            return
        if not self.calls:
            raise ValueError(f"no attention was seen in {self.name}; kernels that torch does not call are not seen")
        for module, (length, axis) in self.without_grid.items():
            if module in self.sorting or self.layers is not None:
                continue
            if (tokens := self._tokens_of(module, axis, length)) is not None:
                raise ValueError(
                    f"the grid of the {length} tokens of {module} became known only after it had attended; say it: "
                    f"tokens={tokens.contents}"
                )
        self._check_layers()
        self._check_number()

    @property
    def _remedy(self) -> str:
        counts = f"{' and '.join(map(str, sorted(self.lengths)))} seen"
        if isinstance(self.tokens, Tokens):
            counts = f"{self.tokens.count} tokens named, {counts}"
        example = '"text" or {"text": 256, "video": (13, 30, 45)}'
        order = "; order= says how the model sorts them" if self.sorting else ""
        return f"tokens= says what its sequences hold, such as {example} ({counts}){order}"

    def _check_layers(self) -> None:
        """Raise ValueError unless every module of `layers` attended once, or was skipped after it had done so."""
        names = self.layers or ()
        counts = Counter(names[number] for number in self.seen if names)
        # Guidance skips layers, and caches answer for those that have attended before.
        skipped = {name for name in names if not counts[name] and (not self.ran[name] or (name, 0) in self.numbers)}
        wrong = [name for name in names if counts[name] != 1 and name not in skipped]
        if wrong and wrong[0] in self.without_grid:
            count, _ = self.without_grid[wrong[0]]
            raise ValueError(f"{wrong[0]} attends to {count} tokens that lie on no known grid; {self._remedy}")
        if wrong:
            raise ValueError(
                f"{wrong[0]} attended {counts[wrong[0]]} times in one forward, not once ({len(wrong)} of {len(names)} "
                "layers), so its heads cannot be measured or routed"
            )

    def _check_number(self) -> None:
        skipped = [name for name in self.layers or () if not self.ran[name] and (name, 0) not in self.numbers]
        if len(self.numbers) + (len(skipped) if self.numbers else 0) >= self.needed:
            return
        if not self.lengths:
            raise ValueError(
                f"{self.name} has 0 layers whose tokens attend to each other by torch's scaled_dot_product_attention "
                f"or by a softmax between two matrix products; at least {self.needed} needed"
            )
        raise ValueError(
            f"{self.name} has {len(self.numbers)} layers whose tokens lie on a known grid; at least {self.needed} "
            f"needed; {self._remedy}" + "; no forward may skip layers before a whole one has run" * bool(self.numbers)
        )

    def show(
        self, query: Tensor, key: Tensor, value: Tensor, compute: Callable[[], Tensor], origin: Origin, **facts: Any
    ) -> Tensor | None:
        """Show a call to the observer, and return what it puts in the place of the output, if anything."""
        self.calls += 1
        again = computes_gradients()  # a layer runs once more, because a checkpoint kept nothing of it
        if self.running[0].path and not again:
            self._go_on()
        running = self.running[-1]
        layer, goes_on = self._layer_of(query, key, origin, again)
        facts |= {"query": query, "key": key, "value": value, "compute": compute}
        if layer.number is not None and getattr(self.observe, "whole_layers", False):
            if not again:
                layer.parts.append(facts)
            return None
        heads = heads_of(running.module)
        is_slice = len(query) % heads > 0 if query.ndim == 3 else goes_on and query.shape[-3] < heads
        if layer.number is not None and is_slice:
            raise ValueError(SLICES.format(running.path or self.name))
        output = self.observe(self._make_call(layer, facts))
        if output is not None:
            self.before_changes.update(running.called)
        return output

    def _layer_of(self, query: Tensor, key: Tensor, origin: Origin, again: bool) -> tuple[Layer, bool]:
        """Return the layer of a call, and whether it has attended before, as to another window."""
        running, site, last = self.running[-1], _lines_of_code(), self.last
        if last is not None and running is last.running and site == last.site and not origin.follows:
            return last, True
        self._finish_layer()
        self.from_layer.clear()
        tokens = self._tokens_for(running.path, query, key, origin)
        number = None if tokens is None else self._number_of(running.path, again)
        self.last = Layer(running, site, number, tokens)
        return self.last, False

    def _go_on(self) -> None:
        """Begin another forward if a part of the model attends that has done so."""
        if self.arguments is None:
            return
        path = self.running[0].path
        if self.blocks is None or path in self.blocks:
            if self.blocks is not None:
                self._check_number()
            self._begin_forward(self.arguments)
            self.blocks = set()
        self.blocks.add(path)
        self.arguments = None

    def _tokens_for(self, path: str, query: Tensor, key: Tensor, origin: Origin) -> Tokens | None:
        """Return what lies in the sequence of a new layer, None unless it is a self-attention over a grid."""
        count = query.shape[-2]
        if count != key.shape[-2]:
            return None
        is_named = self.layers is not None and path in self.layers
        if not is_named and (origin.crosses or self._is_prompt(origin.axis, count)):
            return None
        self.lengths.add(count)
        order = order_of(origin.axis)
        tokens = self._tokens_of(path, origin.axis, count)
        has_sides = tokens is not None and _axes_of(tokens.grid) > 1
        if order == "sorted":
            self.sorting.add(path)
        if order == "sorted" and has_sides and isinstance(self.tokens, Tokens) and self.tokens.order is None:
            raise ValueError(
                f"{path or self.name} sorts its {count} tokens before they attend, as into windows; order= says how, "
                "such as (2, 8, 8) for windows of 2 frames, 8 rows and 8 columns"
            )
        if order == "row" and has_sides:
            return None  # such as all frames at one place, which may be as many as the tokens of a frame
        if tokens is None and (order != "row" or is_named):
            self.without_grid[path] = count, origin.axis
        return tokens

    def _is_prompt(self, axis: Axis, count: int) -> bool:
        """Return whether a sequence is that of another argument, though it may be as long as the video's."""
        if isinstance(self.tokens, str) or not is_other_input(axis):
            return False
        if self.running[0].path:  # a pipeline calls a block, whose arguments do not say which is the video
            return False
        return len(self.first_shape) > 3 or count in self.first_shape  # else the video may be that argument

    def _number_of(self, path: str, again: bool) -> int | None:
        """Return the number of a layer; those of a module that attends several times follow each other."""
        if self.layers is not None and path not in self.layers:
            return None
        if again:
            if (path, 0) not in self.numbers or (path, 1) in self.numbers:
                raise ValueError(
                    f"{path or self.name} runs again for gradients, and which of its layers that is cannot be told; "
                    "disable gradient checkpointing"
                )
            return self.numbers[path, 0]
        place = path, self.attended[path]
        self.attended[path] += 1
        if place not in self.numbers:
            number = len(self.numbers)
            if self.layers is not None:
                number = self.layers.index(path)
            elif self.forwards > 1 and max(self.seen, default=-1) < number - 1:
                raise ValueError(
                    f"{path or self.name} attends for the first time in forward {self.forwards}, between layers that "
                    "have numbers; where guidance or a cache skips layers, a whole forward must come first"
                )
            self.numbers[place] = number
        self.seen.append(self.numbers[place])
        return self.numbers[place]

    def _finish_layer(self) -> None:
        """Show the layer that attended last to an observer that waits for all its parts."""
        last, self.last = self.last, None
        if last is not None and last.parts:
            facts = join_parts(last.parts, heads_of(last.running.module), last.running.path or "the model")
            self.observe(self._make_call(last, facts).in_raster())

    def _make_call(self, layer: Layer, facts: Facts) -> AttentionCall:
        """Return an attention as observers know it."""
        facts = by_head(facts, heads_of(layer.running.module))
        if layer.number is not None and layer.tokens is not None:
            self.sizes[f"{facts['query'].shape[1]} heads over {layer.tokens.grid}"] += 1
        return AttentionCall(
            module=layer.running.path,
            layer=layer.number,
            tokens=layer.tokens,
            forward=self.forwards - 1,
            step=self.step,
            timestep=self.timestep,
            **facts,
        )

    def _tokens_of(self, path: str, axis: Axis, count: int) -> Tokens | None:
        if isinstance(self.tokens, str):
            return Tokens.of({self.tokens: (1, 1, count)})
        if self.tokens is not None:
            return self.tokens if self.tokens.count == count else None
        try:
            return self.sequences.tokens_of(axis, count, rows=path in (self.layers or ()))
        except ValueError as error:
            raise ValueError(f"{path or self.name}: {error}; {self._remedy}") from error


class Entrance:
    """Stands in the place of a module's call, and lets a watcher run it."""

    def __init__(
        self, run: Callable[..., Any], watcher: Watcher, path: str, module: nn.Module, call: Callable[..., Any]
    ) -> None:
        functools.update_wrapper(self, call)
        self.run, self.watcher, self.path, self.module, self.call = run, watcher, path, module, call

    def __call__(self, *args: Any, **named: Any) -> Any:
        """Call the module."""
        return self.run(self.path, self.module, self.call, args, named)

    def __reduce__(self) -> Any:
        """Raise ValueError: a copy would run the weights of the first model."""
        raise ValueError(
            f"this {self.watcher.name} is routed or watched; oasis.adapters.unroute it before it is copied"
        )


def watcher_of(model: nn.Module) -> Watcher | None:
    """Return what watches or routes a model."""
    entrance = vars(model).get("_call_impl")
    if not isinstance(entrance, Entrance) or entrance.path or not entrance.watcher.active:
        return None
    return entrance.watcher


def unwrap(model: nn.Module) -> nn.Module:
    """Return the model inside of what compiles it or spreads it over devices."""
    while type(model).__module__.startswith(("torch.", "deepspeed.", "accelerate.")):
        inner = next((model._modules[name] for name in WRAPPERS if model._modules.get(name) is not None), None)
        if inner is None:
            break
        model = inner
    return model


def attention_modules(transformer: nn.Module) -> dict[str, Any]:
    """Return the self-attentions of `NUMBERED_BY_NAME` by name; VACE's control blocks come last."""
    return {name: module for name, module in transformer.named_modules() if name.endswith(".attn1")}


def computes_gradients() -> bool:
    """Return whether a backward pass runs, in which checkpoints call modules again."""
    return torch._C._current_graph_task_id() != -1


def _lines_of_code() -> tuple[tuple[types.CodeType, int], ...]:
    """Return where the module that runs calls its attention: the same lines for all turns of a loop."""
    lines, frame = [], sys._getframe(2)
    while frame is not None and frame.f_code is not Watcher._run.__code__:
        lines.append((frame.f_code, frame.f_lasti))
        frame = frame.f_back  # type: ignore[assignment]
    return tuple(lines)


def _axes_of(grid: Grid) -> int:
    return sum(side > 1 for side in (grid.t, grid.h, grid.w))
