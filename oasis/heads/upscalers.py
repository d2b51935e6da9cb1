"""Model adapter for super-resolution transformers: any that spandrel loads (SwinIR, HAT, DAT, ...), or user code.

Their heads attend inside windows of pixels, so patterns are smaller windows, down to the pixel itself. A layer is one
call of attention; where calls differ in their number of heads, each is cut into several layers of equal size.
"""

import contextlib
import math
import statistics
import sys
from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from functools import partial
from typing import Any, NamedTuple

import torch
from einops import rearrange
from jaxtyping import Float, UInt8
from torch import Tensor, nn
from tqdm import tqdm

from oasis.errors import UserError
from oasis.heads.calls import AttentionCall, Observer, change
from oasis.heads.description import AdapterDescription, AttentionLayer, Changes, VideoAdapter
from oasis.heads.routed import attend_by
from oasis.heads.watching import watch
from oasis.model.spandrel import SpandrelNetwork
from oasis.networks import loader
from oasis.networks.custom import CustomNetwork
from oasis.networks.pipelines.layers import WatchedLayer
from oasis.networks.spec import ModelSpec
from oasis.routing import RoutingTable
from oasis.routing.grid import Grid

PATTERNS = ("window-4x4", "window-1x1")
"""Default candidate patterns. With a 1x1 window, a pixel attends only to itself."""


class HeadGroup(NamedTuple):
    """A slice of the heads of one attention module, which tables list as one layer."""

    module: str
    heads: slice


@dataclass(frozen=True, kw_only=True)
class UpscalerAdapter(VideoAdapter):
    """Model adapter for an image upscaler, which takes a clip as a batch. `window` is its attention window."""

    name: str
    weights_sha256: str
    network: "SpandrelNetwork | _BatchOfFrames"
    layers: tuple[HeadGroup, ...]
    window: Grid
    head_dim: int
    trained: bool = True
    code_sha256: str = ""

    @property
    def description(self) -> AdapterDescription:
        """The model's description, for tables and run.json."""
        heads = self.layers[0].heads
        return AdapterDescription(
            name=self.name,
            weights_sha256=self.weights_sha256,
            trained=self.trained,
            timestep=0.0,
            backend="sdpa",
            dtype="float32",
            head_order=(tuple(range(heads.stop - heads.start)),) * len(self.layers),
            head_dim=self.head_dim,
            token=(1, 1),
            scale=self.network.scale,
            record={
                **({"code_sha256": self.code_sha256} if self.code_sha256 else {}),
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

    @contextlib.contextmanager
    def at_timestep(self, timestep: float) -> Iterator["UpscalerAdapter"]:
        """Raise UserError, because these networks have no timesteps."""
        raise UserError(
            f"{self.name} is not a diffusion model and has no timesteps, so it cannot run at timestep {timestep:g}; "
            "remove --steps"
        )
        yield self

    def grid(self, frames: UInt8[Tensor, "t 3 h w"]) -> Grid:
        """Return the grid of a window, whatever the size of the clip."""
        return self.window

    def background_images(self, frames: UInt8[Tensor, "t 3 h w"]) -> list[UInt8[Tensor, "3 h w"]]:
        """Return the mean of all windows of the first frame, as the background of attention maps."""
        windows = frames[0].unfold(1, self.window.h, self.window.h).unfold(2, self.window.w, self.window.w)
        return [windows.float().mean(dim=(1, 2)).to(torch.uint8)]

    def run(self, frames: UInt8[Tensor, "t 3 h w"], observe: Observer | None = None) -> Float[Tensor, "t 3 y x"]:
        """Return the upscaled frames in [0, 1]; `observe` is called for every layer."""
        with watch(self.network.network, self._by_layer(observe or change({}))):
            return self.network(frames.to(next(self.network.parameters()).device) / 255)

    def dense(self, frames: UInt8[Tensor, "t 3 h w"]) -> "DenseUpscaler":
        """Return the dense forward of a clip."""
        return DenseUpscaler(self, frames)

    def routed(self, frames: UInt8[Tensor, "t 3 h w"], table: RoutingTable | None) -> Callable[[], Tensor]:
        """Return a function that upscales the frames with a routing, or densely."""
        return lambda: self.run(frames, None if table is None else attend_by(table))

    def _by_layer(self, observe: Observer) -> Observer:
        def observe_groups(call: AttentionCall) -> Tensor | None:
            groups = [(layer, group.heads) for layer, group in enumerate(self.layers) if group.module == call.module]
            outputs = [(heads, observe(call.part(layer, heads))) for layer, heads in groups]
            if all(output is None for _, output in outputs):
                return None
            whole = call.output().clone()
            for heads, output in outputs:
                if output is not None:
                    whole[:, heads] = output
            return whole

        return observe_groups


class DenseUpscaler:
    """The dense forward pass of a clip. `latents` holds the upscaled frames.

    Block outputs are cached, so a change recomputes only the first affected block and those after it. Nothing is
    cached if blocks are direct children of the network.
    """

    def __init__(self, model: UpscalerAdapter, frames: UInt8[Tensor, "t 3 h w"]) -> None:
        self.model = model
        self.frames = frames
        self.grid = model.window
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
        changed = {self.model.layers[layer].module for layer, _ in changes}
        with contextlib.ExitStack() as undo:
            for name, output in self._outputs.items():
                if any(module.startswith(f"{name}.") for module in changed):
                    break
                if output is not None:
                    block = self.model.network.network.get_submodule(name)
                    if "forward" in vars(block):  # the user's code has replaced it on the instance
                        undo.callback(setattr, block, "forward", block.forward)
                    block.forward = partial(_return, *output)
                    undo.callback(delattr, block, "forward")
            return self.model.run(self.frames, change(changes))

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
            calls[call.layer] = call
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


def _window_attention(network: SpandrelNetwork | _BatchOfFrames, frames: int, device: str) -> list[AttentionCall]:
    calls: list[AttentionCall] = []
    image = torch.linspace(0, 1, 3 * 64 * 64, device=device).view(1, 3, 64, 64)
    with torch.inference_mode(), watch(network.network, calls.append):
        network(image.repeat(frames, 1, 1, 1))
    return [call for call in calls if call.layer is not None]


def load(model: str | ModelSpec, device: str = "cpu") -> UpscalerAdapter:
    """Load a super-resolution transformer by its name, its weights file or its code.

    Raises:
        UserError: If it has no attention over windows of pixels, or if its attention depends on the clip length.
    """
    loaded = loader.load(model, device=device)
    for line in loaded.assumed:
        tqdm.write(line, file=sys.stderr)
    remedy = "`oasis redundancy` analyses any network, and oasis.heads.watch records any attention in Python"
    network: Any = _BatchOfFrames(loaded.model) if isinstance(loaded.model, CustomNetwork) else loaded.model.network
    if not isinstance(network, SpandrelNetwork | _BatchOfFrames):
        raise UserError(f"{loaded.name} has no attention heads that this command can measure; {remedy}")
    try:
        windows = _window_attention(network, 1, device)
    except UserError as error:
        raise UserError(f"{error}; {remedy}") from error
    if not windows:
        raise UserError(f"{loaded.name} does not use spatial window attention, which this command requires; {remedy}")
    if isinstance(loaded.model, CustomNetwork):
        longer = _window_attention(network, loaded.model.convention.padded_length(1) + 1, device)
        shapes = [[(call.module, call.query.shape[1:]) for call in calls] for calls in (windows, longer)]
        if shapes[0] != shapes[1] or loaded.model.convention.stateful:
            raise UserError(
                f"the attention layers or windows of {loaded.name} change with the clip length, which this command "
                f"does not support; {remedy}"
            )
    # A pattern must cost the same in all layers, so only layers with the most common window size are used.
    tokens = statistics.mode(call.query.shape[2] for call in windows)
    windows = [call for call in windows if call.query.shape[2] == tokens]
    size = math.gcd(*(call.query.shape[1] for call in windows))
    layers = [
        HeadGroup(call.module, slice(first, first + size))
        for call in windows
        for first in range(0, call.query.shape[1], size)
    ]
    return UpscalerAdapter(
        name=loaded.name,
        weights_sha256=loaded.weights_sha256,
        trained=loaded.trained,
        code_sha256=loaded.code_sha256,
        network=network,
        layers=tuple(layers),
        window=windows[0].grid,
        head_dim=windows[0].query.shape[3],
    )


def _block_name(network: nn.Module, name: str) -> str:
    """Return the nearest enclosing module that has a norm; its input is the residual stream."""
    while name:
        name = name.rpartition(".")[0]
        if any("norm" in type(child).__name__.lower() for child in network.get_submodule(name).children()):
            return name
    return name


def _return(output: Any, *_: Any, **__: Any) -> Any:
    return output
