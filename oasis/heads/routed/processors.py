"""State shared by the attention processors of a routed model: the routing and the current token grid.

`diffusers_processors` and `transformers_attention` build on it. Everything that runs in a forward must stay traceable
by Dynamo, and everything that is stored must survive `copy.deepcopy` and pickling.
"""

import threading
from collections.abc import Mapping, Sequence
from typing import Any

import torch
from torch import Tensor, nn

from oasis.attention import summary_limits
from oasis.attention.capture.hooks import PROCESSORS
from oasis.attention.patterns import GLOBAL
from oasis.attention.positions.tokens import Tokens
from oasis.attention.tensors import is_backward_pass
from oasis.errors import UserError
from oasis.heads.routed.kernel import Layout, routed_attention
from oasis.heads.routed.routing_config import RoutingSettings, profiled_grid


class NoProcessorError(Exception):
    """A model cannot be routed by attention processors; the message says why."""


class _ThreadState(threading.local):
    """The layout of this thread's forward pass, and those of the passes around it. A copy starts empty."""

    def __init__(self) -> None:
        self.layout: Layout | None = None
        self.outer: tuple[Layout | None, ...] = ()

    def __reduce__(self) -> tuple[Any, ...]:
        return _ThreadState, ()


class RoutedLayer:
    """One attention module that has local heads. Subclasses attach it to the module."""

    def __init__(self, routing: "ProcessorRouting", name: str, module: nn.Module, patterns: tuple[str, ...]) -> None:
        self.routing = routing
        self.name = name
        self.module: Any = module
        self.patterns = patterns
        self.is_first = not routing.layers

    def attach(self) -> None:
        """Make the module call `attend`."""
        raise NotImplementedError

    def detach(self) -> None:
        """Restore the module's own attention."""
        raise NotImplementedError

    def is_attached(self) -> bool:
        """Return whether the module still calls `attend`."""
        raise NotImplementedError

    def attend(self, query: Tensor, key: Tensor, value: Tensor, mask: Tensor | None, **options: Any) -> Tensor:
        """Return routed attention of (batch, heads, tokens, channels); `options` are those of `routed_attention`."""
        routing = self.routing
        layout = routing.current_layout()
        if not torch.compiler.is_compiling():
            layout = routing.record_eager_call(self, query.shape[2])
        if layout is None and not routing.is_text:
            raise UserError(
                f"{self.name} ran before the model's patch embedding, so its token grid is unknown; route the model "
                'with tokens=, such as {"video": (13, 30, 45)}'
            )
        output: Tensor = routed_attention(
            query,
            key,
            value,
            mask,
            module=self.name,
            patterns=self.patterns,
            layout=layout,
            profiled=routing.profiled if self.is_first else (),
            backend=routing.backend,
            **options,
        )
        return output


class ProcessorRouting:
    """A routing that is installed as attention processors. Layers whose heads are all global are left untouched.

    Raises:
        NoProcessorError: If the settings need the generic hook.
    """

    def __init__(self, model: nn.Module, settings: RoutingSettings) -> None:
        if settings.order is not None:
            raise NoProcessorError("order= needs the generic hook")
        self.name = type(model).__name__
        self.settings = settings
        self.backend = settings.backend
        self.profiled = profiled_grid(settings.table)
        self.is_text = isinstance(settings.tokens, str)
        self.is_fixed = settings.tokens is not None
        """Whether `tokens=` gave the layout; otherwise every forward of the patch embedding does."""
        self.layout = _layout_of(Tokens.of(settings.tokens)) if isinstance(settings.tokens, Mapping) else None
        """The layout of the last forward pass in any thread."""
        self._thread = _ThreadState()
        self.layers: list[RoutedLayer] = []
        self.has_run = False
        self.forwards = 0
        self._hooks: list[Any] = []
        self._awaiting_backward: set[Layout] = set()
        self._has_recomputed = False

    def install(self, model: nn.Module, modules: Mapping[str, nn.Module], kind: type[RoutedLayer]) -> None:
        """Attach a layer of `kind` to those of a model's attention `modules` that have local heads."""
        table = self.settings.table
        if len(modules) != len(table.layers):
            raise NoProcessorError(
                f"the table has {len(table.layers)} layers, but {len(modules)} self-attention modules were found; "
                "name them with layers="
            )
        for number, (name, module) in enumerate(modules.items()):
            patterns = table.layer_patterns(number)
            if getattr(module, "is_causal", False) and any(pattern.summary for pattern in patterns):
                raise summary_limits.refusal(name, summary_limits.CAUSAL)
            if any(pattern.kind != GLOBAL.kind for pattern in patterns):
                self.layers.append(kind(self, name, module, tuple(pattern.name for pattern in patterns)))
        for layer in self.layers:
            layer.attach()
        vars(model)[PROCESSORS] = self
        self._hooks += (
            model.register_forward_pre_hook(self._enter),
            model.register_forward_hook(self._leave, always_call=True),
        )

    def _enter(self, *_: Any) -> None:
        self._thread.outer += (self._thread.layout if self._thread.outer else None,)

    def _leave(self, *_: Any) -> None:
        if len(self._thread.outer) > 1:  # the model was called within itself
            self._thread.layout = self._thread.outer[-1]
        self._thread.outer = self._thread.outer[:-1]

    def current_layout(self) -> Layout | None:
        """Return the layout of this thread's forward pass; a thread that only runs blocks gets the last one."""
        return self._thread.layout or self.layout

    def read_grid_from(self, module: nn.Module, hook: Any) -> None:
        """Register a forward hook that calls `begin_forward`, until `remove` is called."""
        self._hooks.append(module.register_forward_hook(hook))

    def remove(self) -> None:
        """Restore the model's own attention."""
        for layer in self.layers:
            layer.detach()
        for hook in self._hooks:
            hook.remove()

    def after_convolution(self, _: nn.Module, __: Any, output: Tensor) -> None:
        """Read the grid from a patch embedding's output, (batch, channels, [frames,] rows, columns)."""
        frames = output.shape[2] if output.ndim == 5 else 1
        self.begin_forward((self.settings.table.text, frames, output.shape[-2], output.shape[-1], 0))

    def begin_forward(self, layout: Layout) -> None:
        """Set the layout of a forward; UserError if the model would silently run dense."""
        for layer in self.layers:
            if not layer.is_attached():
                raise UserError(
                    f"the attention processor of {layer.name} was replaced after the model was routed, for example by "
                    "fuse_qkv_projections(); call unroute, and route the model again"
                )
        if not self.is_fixed:
            self.layout = self._thread.layout = layout
        self.has_run = True

    def record_eager_call(self, layer: RoutedLayer, count: int) -> Layout | None:
        """Count a call, and return its layout: that of an earlier forward if gradient checkpointing repeats one."""
        self.has_run, current = True, self.current_layout()
        if not is_backward_pass():
            self.forwards += layer.is_first
            if self._has_recomputed and layer.is_first:
                self._awaiting_backward, self._has_recomputed = set(), False
            if current is not None and layer.module.training | torch.is_grad_enabled():
                self._awaiting_backward.add(current)
            return current
        self._has_recomputed = True
        fitting = [layout for layout in [*self._awaiting_backward] if _token_count(layout) == count]
        if len(fitting) > 1:
            raise UserError(
                f"gradient checkpointing recomputes {layer.name}, but forward passes on {len(fitting)} different "
                f"grids of {count} tokens await their backward pass; call backward() after each forward pass"
            )
        return fitting[0] if fitting else current

    def __str__(self) -> str:
        table = self.settings.table
        grid = "text" if self.is_text else "an unknown grid"
        if self.layout is not None:
            grid = "x".join(map(str, self.layout[1:4]))
        return (
            f"{self.name}: {len(table.layers)} layers ({table.heads} heads over {grid}), {self.forwards} forward passes"
        )


def named_layers(
    model: nn.Module, modules: Mapping[str, nn.Module], names: Sequence[str] | None
) -> dict[str, nn.Module]:
    """Return the modules that `layers=` names, which must be among those `modules`; all of these without names."""
    if unknown := [name for name in names or () if name not in modules]:
        raise NoProcessorError(
            f"layers= names {unknown[0]!r}, which is not an attention module of {type(model).__name__}"
        )
    return {name: modules[name] for name in (modules if names is None else names)}


def _token_count(layout: Layout) -> int:
    before_video, frames, rows, columns, after_video = layout
    return before_video + frames * rows * columns + after_video


def _layout_of(tokens: Tokens) -> Layout:
    return tokens.video.start, tokens.grid.t, tokens.grid.h, tokens.grid.w, tokens.count - tokens.video.stop
