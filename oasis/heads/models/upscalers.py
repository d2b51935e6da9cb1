"""Model adapter for super-resolution transformers: any that spandrel loads (SwinIR, HAT, DAT, ...), or user code.

Their heads attend inside windows of pixels or over the whole frame, so patterns are smaller windows, down to the token
itself. A layer is one call of attention, and `whole` gives the adapter of all of them. Ablations need layers of equal
cost: their adapter holds those of one token grid, and cuts calls with more heads than others into several layers.
"""

import contextlib
import math
from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Any, NamedTuple

import torch
from einops import rearrange
from jaxtyping import Float, UInt8
from torch import Tensor, nn

from oasis.attention.calls import AttentionCall, Observer
from oasis.attention.capture.numbering import FIRST_AXIAL
from oasis.attention.capture.omissions import Omissions
from oasis.attention.capture.watching import watch
from oasis.attention.costs import layer_name
from oasis.attention.patterns.grid import Grid
from oasis.attention.positions.records import KEPT_RECORDS, keep_positions
from oasis.attention.positions.tokens import check_text_tokens
from oasis.attention.routed import Restriction, change
from oasis.core.observer.patching import patched
from oasis.core.progress import logger
from oasis.errors import UserError
from oasis.heads.models.description import AdapterDescription, AttentionLayer, Changes, VideoAdapter
from oasis.model.spandrel import SpandrelNetwork
from oasis.networks import loader
from oasis.networks.loading.custom import CustomNetwork
from oasis.networks.pipelines.layers import WatchedLayer
from oasis.networks.spec import ModelSpec
from oasis.routing import Pattern, RoutingTable

PATTERNS = ("window-4x4", "window-1x1")
"""Default candidate patterns. With a 1x1 window, a pixel attends only to itself."""
_REMEDY = "`oasis redundancy` analyses any network, and oasis.heads.watch records any attention in Python"


class HeadGroup(NamedTuple):
    """A slice of the heads of one attention module, which tables list as one layer.

    `call` tells apart the calls of a module that attends several times in a forward pass.
    """

    module: str
    heads: slice
    call: int = 0


class _Call(NamedTuple):
    """One self-attention call, without its tensors; `shape` is that of its queries."""

    module: str
    call: int
    grid: Grid
    shape: torch.Size
    is_axial: bool = False


@dataclass(frozen=True, kw_only=True)
class UpscalerAdapter(VideoAdapter):
    """Model adapter for an image upscaler, which takes a clip as a batch.

    `window` is its token grid on the clip that it was made for, and `text` the number of other tokens. `left_out`
    describes the attention calls that are not among its layers. `is_whole` marks the result of `whole`.
    """

    name: str
    weights_sha256: str
    network: "SpandrelNetwork | _BatchOfFrames"
    layers: tuple[HeadGroup, ...]
    window: Grid
    head_dim: int
    trained: bool = True
    code_sha256: str = ""
    dependencies_sha256: str = ""
    text: int = 0
    left_out: str = ""
    is_whole: bool = False
    _traces: dict[torch.Size, tuple[list[_Call], Omissions]] = field(default_factory=dict, repr=False, compare=False)

    @property
    def description(self) -> AdapterDescription:
        """The model's description, for tables and run.json."""
        return AdapterDescription(
            name=self.name,
            weights_sha256=self.weights_sha256,
            trained=self.trained,
            timestep=0.0,
            backend="sdpa",
            dtype="float32",
            head_order=tuple(tuple(range(layer.heads.stop - layer.heads.start)) for layer in self.layers),
            head_dim=self.head_dim,
            token=(1, 1),
            text=self.text,
            scale=self.network.scale,
            record={
                **({"code_sha256": self.code_sha256} if self.code_sha256 else {}),
                **({"dependencies": self.dependencies_sha256} if self.dependencies_sha256 else {}),
                **({"left out": self.left_out} if self.left_out else {}),
                "network": type(self.network.network).__name__,
                "layer names": [f"{layer.module}, heads from {layer.heads.start}" for layer in self.layers],
            },
        )

    @property
    def blocks(self) -> list[WatchedLayer]:
        """Raise UserError, because the layers of these networks share no common structure."""
        raise UserError(
            f"layer redundancy can only be measured for video transformers, and {self.name} is not one; use `oasis "
            "redundancy --axes blocks` instead"
        )

    def at_timestep(self, timestep: float) -> contextlib.AbstractContextManager["UpscalerAdapter"]:
        """Raise UserError, because these networks have no timesteps."""
        raise UserError(
            f"{self.name} is not a diffusion model and has no timesteps, so it cannot run at timestep {timestep:g}; "
            "remove --steps"
        )

    def by_grid(self, frames: UInt8[Tensor, "t 3 h w"]) -> list["UpscalerAdapter"]:
        """Return an adapter for each token grid of the network on a clip; that with the most calls comes first."""
        calls, omissions = self._trace(frames)
        groups = defaultdict[tuple[int, ...], list[_Call]](list)
        for call in [call for call in calls if not call.is_axial] or calls:
            groups[_tokens_of(call)].append(call)
        ranked = sorted(groups.values(), key=lambda group: (-len(group), -group[0].shape[2]))
        return [self._with_layers(group, str(omissions)) for group in ranked]

    def whole(self, frames: UInt8[Tensor, "t 3 h w"]) -> "UpscalerAdapter":
        """Return the adapter of all self-attention on a clip. Its `text` is 0 if that of the layers differs."""
        calls, omissions = self._trace(frames)
        layers = tuple(HeadGroup(call.module, slice(0, call.shape[1]), call.call) for call in calls)
        text, *others = {call.shape[2] - call.grid.tokens for call in calls}
        return replace(
            self._with_layers(calls, str(omissions)), layers=layers, text=0 if others else text, is_whole=True
        )

    def grids(self, frames: UInt8[Tensor, "t 3 h w"]) -> list[Grid]:
        """Return the token grid of every self-attention of the network on a clip."""
        return [call.grid for call in self._trace(frames)[0]]

    def has_one_grid(self, frames: UInt8[Tensor, "t 3 h w"]) -> bool:
        """Return whether all its layers have the same tokens on a clip, up to transposition."""
        return not self.is_whole or len(set(map(_tokens_of, self._trace(frames)[0]))) == 1

    def has_one_shape(self, frames: UInt8[Tensor, "t 3 h w"]) -> bool:
        """Return whether they also have the same number of heads."""
        return self.has_one_grid(frames) and len(set(self.description.head_order)) == 1

    def _with_layers(self, calls: Sequence[_Call], left_out: str) -> "UpscalerAdapter":
        size, first = math.gcd(*(call.shape[1] for call in calls)), calls[0]
        layers = tuple(
            HeadGroup(call.module, slice(start, start + size), call.call)
            for call in calls
            for start in range(0, call.shape[1], size)
        )
        text = first.shape[2] - first.grid.tokens
        return replace(self, layers=layers, window=first.grid, head_dim=first.shape[3], text=text, left_out=left_out)

    def _trace(self, frames: UInt8[Tensor, "t 3 h w"]) -> tuple[list[_Call], Omissions]:
        """Return the self-attention calls on clips of a size, and what else attends."""
        if frames.shape not in self._traces:
            calls: dict[int, _Call] = {}

            def note(call: AttentionCall) -> None:
                is_axial = (call.layer or 0) >= FIRST_AXIAL
                if call.layer in calls:
                    raise UserError(f"{call.module} attends to windows or chunks one after the other")
                if call.layer is not None:
                    calls[call.layer] = _Call(call.module, call.repeat, call.grid, call.query.shape, is_axial)

            try:
                with torch.inference_mode(), watch(self.network.network, _with_axial_layers(note)) as seen:
                    self._upscale(frames)
            except UserError as error:
                raise UserError(f"{error}; {_REMEDY}") from error
            if not calls:
                raise UserError(f"{self.name} has no self-attention over a token grid ({seen.omissions}); {_REMEDY}")
            self._traces[frames.shape] = [calls[layer] for layer in sorted(calls)], seen.omissions
        return self._traces[frames.shape]

    def _first_call(self, frames: UInt8[Tensor, "t 3 h w"]) -> _Call:
        first = self.layers[0]
        for call in self._trace(frames)[0]:
            if (call.module, call.call) == (first.module, first.call):
                return call
        raise UserError(
            f"{first.module} has no token grid on frames of {frames.shape[2]}x{frames.shape[3]}; raise --crop"
        )

    def grid(self, frames: UInt8[Tensor, "t 3 h w"]) -> Grid:
        """Return the grid of a window, or that of the whole frame or clip. The model runs once for each size."""
        return self._first_call(frames).grid

    def background_images(self, frames: UInt8[Tensor, "t 3 h w"]) -> list[UInt8[Tensor, "3 h w"]]:
        """Return the backgrounds of attention maps: frames, or for window attention the mean of their windows."""
        _, _, grid, shape, _ = self._first_call(frames)
        shown = [frames[t * len(frames) // grid.t] for t in range(grid.t)]
        if shape[0] <= len(frames) or grid.h > frames.shape[2] or grid.w > frames.shape[3]:
            return shown
        windows = (frame.unfold(1, grid.h, grid.h).unfold(2, grid.w, grid.w) for frame in shown)
        return [frame.float().mean(dim=(1, 2)).to(torch.uint8) for frame in windows]

    def _upscale(self, frames: UInt8[Tensor, "t 3 h w"]) -> Float[Tensor, "t 3 y x"]:
        return self.network(frames.to(next(self.network.parameters(), frames).device) / 255)

    def run(self, frames: UInt8[Tensor, "t 3 h w"], observe: Observer | None = None) -> Float[Tensor, "t 3 y x"]:
        """Return the upscaled frames in [0, 1]; `observe` is called for every layer."""
        with watch(self.network.network, self._by_layer(observe or change({}))) as watcher:
            watcher.locator.traces_every_pass = observe is not None
            return self._upscale(frames)

    def dense(self, frames: UInt8[Tensor, "t 3 h w"]) -> "DenseUpscaler":
        """Return the dense forward of a clip."""
        return DenseUpscaler(self, frames)

    def routed(self, frames: UInt8[Tensor, "t 3 h w"], table: RoutingTable | None) -> Callable[[], Tensor]:
        """Return a function that upscales the frames with a routing, or densely and without hooks."""
        if table is None:
            return partial(self._upscale, frames)

        def forward() -> Tensor:
            with watch(self.network.network, self.restriction(table)):
                return self._upscale(frames)

        return forward

    def restriction(self, table: RoutingTable) -> Observer:
        """Return the observer that applies a routing. It joins the layers of one call, so that each head runs once."""
        if table.parts:
            return restriction_by_name(table.patterns_of(table.parts[0]))
        layers, heads = self.description.shape
        if (len(table.layers), table.heads) != (layers, heads):
            raise UserError(
                f"the routing table has {len(table.layers)} layers of {table.heads} heads, but {self.name} has "
                f"{layers} layers of {heads} heads; use a table that was profiled for this model"
            )
        check_text_tokens(table.text, self.text)
        patterns = defaultdict[tuple[str, int], list[Pattern]](list)
        for layer, group in enumerate(self.layers):
            patterns[group.module, group.call] += table.layer_patterns(layer)
        return Restriction(lambda call: patterns.get((call.module, call.repeat), ()))

    def _by_layer(self, observe: Observer) -> Observer:
        def observe_groups(call: AttentionCall) -> Tensor | None:
            if call.layer is None:
                return None
            key = call.module, call.repeat
            groups = [(n, group.heads) for n, group in enumerate(self.layers) if (group.module, group.call) == key]
            outputs = [(heads, observe(call.part(layer, heads))) for layer, heads in groups]
            if all(output is None for _, output in outputs):
                return None
            whole = call.output().clone()
            for heads, output in outputs:
                if output is not None:
                    whole[:, heads] = output
            return whole

        return _with_axial_layers(observe_groups)


class DenseUpscaler:
    """The dense forward pass of a clip. `latents` holds the upscaled frames.

    Block outputs are cached, so a change recomputes only the first affected block and those after it. Nothing is
    cached if blocks are direct children of the network, or if passes have to be traced again.
    """

    def __init__(self, model: UpscalerAdapter, frames: UInt8[Tensor, "t 3 h w"]) -> None:
        self.model = model
        self.frames = frames
        self.grid = model.grid(frames)
        self._layers: list[AttentionLayer] = []
        self._outputs: dict[str, Any] = {}
        network = model.network.network
        parents = dict.fromkeys(_block_name(network, group.module).rpartition(".")[0] for group in model.layers)
        if "" in parents:  # the network's other children, such as convolutions, may be followed by in-place operators
            parents.clear()
        with contextlib.ExitStack() as hooks, torch.inference_mode():
            for parent in parents:
                for name, block in network.get_submodule(parent).named_children():
                    record = partial(self._record_output, f"{parent}.{name}")
                    hooks.enter_context(block.register_forward_hook(record))
            self.latents = model.run(frames)

    def _record_output(self, name: str, _: nn.Module, __: Any, output: Any) -> None:
        self._outputs[name] = None if name in self._outputs else (output,)  # a block that runs twice is not cached

    @torch.inference_mode()
    def changed(self, changes: Changes) -> Float[Tensor, "t 3 y x"]:
        """Return the upscaled frames with some heads' patterns changed."""
        if not changes:
            return self.latents
        network = self.model.network.network
        changed = {self.model.layers[layer].module for layer, _ in changes}
        with contextlib.ExitStack() as undo:
            for name, output in self._outputs.items():
                if any(module.startswith(f"{name}.") for module in changed):
                    break
                if output is not None:
                    block = network.get_submodule(name)
                    undo.enter_context(patched(block, {"forward": partial(_return, *output)}))
            with watch(network, self.model._by_layer(change(changes))) as watcher:
                upscaled = self.model._upscale(self.frames)
        if self._outputs and watcher.locator.has_traced:  # cached outputs have no positions, so layers were missed
            self._outputs.clear()
            KEPT_RECORDS.get(network, {}).clear()
            return self.changed(changes)
        return upscaled

    def pixels(self, latents: Float[Tensor, "t 3 y x"]) -> Float[Tensor, "t 3 y x"]:
        """Return the frames as they are."""
        return latents

    @torch.inference_mode()
    def layer(self, number: int) -> AttentionLayer:
        """Return the inputs and outputs of one layer, with its output projection and residual stream.

        The projection is the next linear layer whose input width equals the width of the preceding heads. The residual
        stream is the input of the nearest enclosing module that has a norm.
        """
        if not self._layers:
            self._layers = self._record_layers()
        return self._layers[number]

    def _record_layers(self) -> list[AttentionLayer]:
        model, network = self.model, self.model.network.network
        calls: dict[int, AttentionCall] = {}
        columns: dict[int, Tensor] = {}
        streams: dict[str, Tensor] = {}
        waiting: list[int] = []

        def record_call(call: AttentionCall) -> None:
            assert call.layer is not None
            calls[call.layer] = call.in_raster()
            waiting.append(call.layer)

        def record_projection(linear: nn.Linear, _: Any) -> None:
            widths = [calls[layer].value.shape[1] * calls[layer].value.shape[3] for layer in waiting]
            if waiting and sum(widths) == linear.in_features:
                for layer, weight in zip(waiting, linear.weight.split(widths, dim=1), strict=True):
                    heads = calls[layer].value.shape[1]
                    columns[layer] = rearrange(weight, "c (heads d) -> heads c d", heads=heads)
                waiting.clear()

        def record_stream(name: str, _: nn.Module, inputs: tuple[Tensor, ...]) -> None:
            streams[name] = inputs[0]

        with contextlib.ExitStack() as hooks:
            for module in network.modules():
                if isinstance(module, nn.Linear):
                    hooks.enter_context(module.register_forward_pre_hook(record_projection))
            for name in {group.module for group in model.layers}:
                block = network.get_submodule(_block_name(network, name))
                hooks.enter_context(block.register_forward_pre_hook(partial(record_stream, name)))
            model.run(self.frames, record_call)
        return [
            AttentionLayer(
                *calls[number].products(),
                calls[number].output(),
                streams[group.module],
                columns[number],
                streams[group.module].new_ones(1, 1, 1),
                calls[number].grid,
            )
            for number, group in enumerate(model.layers)
        ]


class _BatchOfFrames(nn.Module):
    """A user's model with the call of `SpandrelNetwork`: all frames at once, in 0..1."""

    def __init__(self, model: CustomNetwork) -> None:
        super().__init__()
        convention = model.convention
        if convention.layout == "bchw" and not convention.window:  # one call for all frames, so one for each layer
            output_layout = "tchw" if convention.output_layout else None
            model.convention = replace(convention, layout="tchw", output_layout=output_layout, max_frames=None)
        self.network, self.scale, self.upscale_frames = model.network, model.scale, model.upscale_frames

    def forward(self, frames: Float[Tensor, "t 3 h w"]) -> Float[Tensor, "t 3 y x"]:
        """Return the upscaled frames."""
        return torch.cat(list(self.upscale_frames(frames)))


def load(model: str | ModelSpec, device: str = "cpu") -> UpscalerAdapter:
    """Load a super-resolution transformer by its name, its weights file or its code.

    The adapter holds the layers of the most common token grid; `by_grid` returns the others as well.

    Raises:
        UserError: If it has no self-attention over a token grid, or keeps a state between frames.
    """
    loaded = loader.load_observed(model, device=device)
    loaded.log_assumed()
    wrapper: Any = loaded.model
    is_user_code = loaded.capabilities.is_user_code
    network: Any = _BatchOfFrames(wrapper) if is_user_code else wrapper.network
    if not isinstance(network, SpandrelNetwork | _BatchOfFrames):
        raise UserError(f"{loaded.name} has no attention heads that this command can measure; {_REMEDY}")
    if is_user_code and wrapper.convention.stateful:
        raise UserError(f"{loaded.name} keeps a state between frames, which this command does not support; {_REMEDY}")
    keep_positions(network.network)
    whole = UpscalerAdapter(
        name=loaded.name,
        weights_sha256=loaded.weights_sha256 or loaded.code_sha256,  # a function shows no weights
        trained=loaded.trained,
        code_sha256=loaded.code_sha256,
        dependencies_sha256=loaded.dependencies_sha256,
        network=network,
        layers=(),
        window=Grid(1, 1, 1),
        head_dim=0,
    )
    image = torch.linspace(0, 255, 3 * 64 * 64).view(1, 3, 64, 64).to(torch.uint8)
    adapter, *others = whole.by_grid(image)
    if is_user_code:
        longer = image.repeat(wrapper.convention.padded_length(1) + 1, 1, 1, 1)
        if len({sum(not call.is_axial for call in whole._trace(clip)[0]) for clip in (image, longer)}) > 1:
            raise UserError(
                f"the number of attention layers of {loaded.name} changes with the clip length, which this command "
                f"does not support; {_REMEDY}"
            )
    if adapter.left_out:
        logger.info(f"{loaded.name}: {adapter.left_out}")
    if others:
        logger.info(
            f"{loaded.name} attends over {len(others) + 1} token grids. `oasis profile` measures all; ablations "
            f"leave out all but that of {adapter.layers[0].module}."
        )
    return adapter


def _tokens_of(call: _Call) -> tuple[int, ...]:
    return (call.shape[2], call.grid.t, *sorted((call.grid.h, call.grid.w)))


def _with_axial_layers(observe: Any) -> Observer:
    observe.axial_layers = True
    return observe


def restriction_by_name(patterns: Mapping[str, Sequence[Pattern]]) -> Observer:
    """Return the observer that applies the patterns of named layers."""

    def patterns_of(call: AttentionCall) -> Sequence[Pattern]:
        of_layer = patterns.get(layer_name(call), ())
        if len(of_layer) not in (0, call.query.shape[1]):
            raise UserError(f"the routing does not fit the heads of {call.module}; profile this model again")
        return of_layer

    return Restriction(patterns_of, axial_layers=True)


def _block_name(network: nn.Module, name: str) -> str:
    """Return the nearest enclosing module that has a norm; its input is the residual stream."""
    while name:
        name = name.rpartition(".")[0]
        if any("norm" in type(child).__name__.lower() for child in network.get_submodule(name).children()):
            return name
    return name


def _return(output: Any, *_: Any, **__: Any) -> Any:
    return output
