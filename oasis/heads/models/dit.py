"""Model adapter for OASIS. The model must be dense, or head statistics would only reflect its routing."""

import contextlib
import copy
import dataclasses
from collections.abc import Callable, Iterator
from dataclasses import dataclass

import torch
from einops import rearrange
from jaxtyping import Float, UInt8
from torch import Tensor

from oasis.attention.calls import AttentionCall, Observer
from oasis.attention.kernels import attend
from oasis.attention.patterns import GLOBAL
from oasis.attention.patterns.grid import Grid
from oasis.attention.positions.tokens import Tokens
from oasis.data.video.tensors import to_network
from oasis.errors import UserError
from oasis.heads.models.description import (
    AdapterDescription,
    AttentionLayer,
    Changes,
    VideoAdapter,
    patterns_by_layer,
)
from oasis.model.checkpoint import LoadedWeights
from oasis.model.configs import TEMPORAL_STRIDE
from oasis.model.dit import Probe
from oasis.model.layers import rotary_table
from oasis.model.loading import route
from oasis.model.oasis import Oasis
from oasis.model.unshuffle import crop_clip, pad_clip, unshuffle
from oasis.networks.pipelines.layers import WatchedLayer
from oasis.routing import Pattern, RoutingTable


@dataclass(frozen=True)
class OasisAdapter(VideoAdapter):
    """Model adapter for OASIS. Running or changing a routed model raises UserError."""

    loaded: LoadedWeights

    @property
    def description(self) -> AdapterDescription:
        """The model's description, for tables and run.json."""
        model = self.loaded.model
        fold, (_, rows, columns) = 8 // model.config.scale, model.config.dit.patch
        return AdapterDescription(
            name=model.config.name,
            weights_sha256=self.loaded.weights_sha256,
            trained=self.loaded.trained,
            timestep=model.config.timestep,
            backend=model.dit.backend,
            dtype=str(model.dtype).removeprefix("torch."),
            head_order=model.dit.head_order,
            head_dim=model.config.dit.head_dim,
            token=(fold * rows, fold * columns),
            scale=model.config.scale,
        )

    @property
    def blocks(self) -> list[WatchedLayer]:
        """The layers in their order."""
        layers = []
        for block in self.loaded.model.dit.blocks:
            attention = {"self-attention": block.self_attention.output, "cross-attention": block.cross_attention.output}
            layers.append(WatchedLayer(block, {**attention, "mlp": block.mlp}))
        return layers

    @contextlib.contextmanager
    def at_timestep(self, timestep: float) -> Iterator["OasisAdapter"]:
        """Use another timestep, 0..1000, within the `with` block."""
        model, original_config = self.loaded.model, self.loaded.model.config
        model.config = dataclasses.replace(original_config, timestep=timestep)
        model.fold_constants()
        try:
            yield self
        finally:
            model.config = original_config
            model.fold_constants()

    def grid(self, frames: UInt8[Tensor, "t 3 h w"]) -> Grid:
        """Return the token grid of an LQ clip."""
        return token_grid(self.loaded.model, network_input(self.loaded.model, frames))

    def first_frame_of_token(self, t: int, length: int) -> int:
        """Return the number of the first LQ frame in a token frame."""
        return TEMPORAL_STRIDE * t

    def run(self, frames: UInt8[Tensor, "t 3 h w"], observe: Observer | None = None) -> Float[Tensor, "1 c t4 h8 w8"]:
        """Return the latents of an LQ clip; `observe` is called for every layer."""
        model = self.loaded.model
        require_dense(model)
        lq = network_input(model, frames)
        probe = None if observe is None else as_probe(observe, token_grid(model, lq), model.dit.backend)
        return model.latents(lq, probe=probe)

    def dense(self, frames: UInt8[Tensor, "t 3 h w"]) -> "DenseOasis":
        """Return the dense forward of an LQ clip."""
        return DenseOasis(self.loaded.model, frames)

    def routed(self, frames: UInt8[Tensor, "t 3 h w"], table: RoutingTable | None) -> Callable[[], Tensor]:
        """Return a function from LQ pixels to latents, routed as by `load_model`."""
        model = copy.deepcopy(self.loaded.model)
        if table is not None:
            route(model, table, self.loaded.weights_sha256)
            model.fold_constants()
        lq = network_input(model, frames)
        return lambda: model.latents(lq)


class DenseOasis:
    """The dense forward pass of one clip. Layer inputs are cached, so a change reruns only the affected layers.

    Memory: layers x tokens x width values, plus the queries, keys, values and outputs of one layer.
    """

    def __init__(self, model: Oasis, frames: UInt8[Tensor, "t 3 h w"]) -> None:
        require_dense(model)
        self.model, self.size = model, (frames.shape[0], frames.shape[2], frames.shape[3])
        self.lq = network_input(model, frames)
        self.grid = token_grid(model, self.lq)
        with torch.inference_mode():
            self.folded = unshuffle(self.lq, model.config.scale)
            self.condition = model.condition()
            self.inputs = [model.dit.embed_patches(self.folded)]
            for layer in range(model.config.dit.layers):
                self.inputs.append(self._run_layers(range(layer, layer + 1), self.inputs[-1], model.dit.patterns))
            self.latents = self._output_latents(self.inputs.pop())
        self._layer: tuple[int, AttentionLayer] | None = None

    @torch.inference_mode()
    def layer(self, number: int) -> AttentionLayer:
        """Return the inputs and outputs of one layer's self-attention; the last one is cached."""
        if self._layer is None or self._layer[0] != number:
            self._layer = None  # free it first, so that only one layer is in memory
            dit = self.model.dit
            block, tokens = dit.blocks[number], self.inputs[number]
            condition = dit.condition_of_layer(self.condition, number)
            rotation = rotary_table(self.grid, dit.config.head_dim, like=tokens)
            projections = block.project_qkv(tokens, condition, rotation)
            columns = rearrange(block.self_attention.output.weight, "c (heads d) -> heads c d", heads=dit.config.heads)
            outputs = self._attend(projections, slice(None), GLOBAL)
            gate = condition.modulation[2]
            self._layer = number, AttentionLayer(*projections, outputs, tokens, columns, gate, self.grid)
        return self._layer[1]

    @torch.inference_mode()
    def changed(self, changes: Changes) -> Float[Tensor, "1 c t4 h8 w8"]:
        """Return the latents with the patterns of some heads changed, computed from the first changed layer on.

        In that layer only the changed heads are computed again. On a CPU the result is bit-identical to a whole forward
        with heads in checkpoint order; a routed model has them in another order, which changes rounding.
        """
        if not changes:
            return self.latents
        first = min(layer for layer, _ in changes)
        layer = self.layer(first)
        outputs = layer.output.clone()
        for (number, head), pattern in changes.items():
            if number == first:
                outputs[:, head] = self._attend(layer[:3], slice(head, head + 1), pattern)[:, 0]
        dit = self.model.dit
        x = dit.blocks[first].add_attended(self.inputs[first], outputs, dit.condition_of_layer(self.condition, first))
        patterns = patterns_by_layer(changes, (dit.config.layers, dit.config.heads))
        return self._output_latents(self._run_layers(range(first + 1, len(dit.blocks)), x, patterns))

    @torch.inference_mode()
    def pixels(self, latents: Float[Tensor, "1 c t4 h8 w8"]) -> Float[Tensor, "t 3 y x"]:
        """Return the upscaled clip of latents in [0, 1], not rounded to 8 bits."""
        return decode_latents(self.model, latents, self.lq, self.size)

    def _attend(self, projections: tuple[Tensor, ...], heads: slice, pattern: Pattern) -> Float[Tensor, "1 heads n d"]:
        query, key, value = (x[:, heads] for x in projections)
        return attend(query, key, value, (pattern,) * query.shape[1], self.grid, backend=self.model.dit.backend)

    def _run_layers(self, layers: range, x: Tensor, patterns: tuple[tuple[Pattern, ...], ...]) -> Tensor:
        return self.model.dit.run_layers(layers, x, self.condition, self.grid, patterns)

    def _output_latents(self, x: Tensor) -> Tensor:
        return self.model.add_skip(self.folded, self.model.dit.unpatchify(x, self.condition, self.grid))


def as_probe(observe: Observer, grid: Grid, backend: str) -> Probe:
    """Return a probe for a dense OASIS transformer that passes each self-attention to an observer."""

    def probe_layer(layer: int, query: Tensor, key: Tensor, value: Tensor) -> Tensor | None:
        call = AttentionCall(
            module=f"blocks.{layer}",
            layer=layer,
            query=query,
            key=key,
            value=value,
            tokens=Tokens({"video": grid.tokens}, "video", grid),
            scale=query.shape[-1] ** -0.5,
            compute=lambda: attend(query, key, value, (GLOBAL,) * query.shape[1], grid, backend=backend),
        )
        return observe(call)

    return probe_layer


def network_input(model: Oasis, frames: UInt8[Tensor, "t 3 h w"]) -> Float[Tensor, "1 3 f y x"]:
    """Return a clip as the model reads it: in [-1, 1], padded, in its dtype and on its device."""
    clip = to_network(frames).transpose(0, 1)[None]
    return pad_clip(clip.to(model.prompt), model.config.scale, model.config.dit.patch)


def decode_latents(model: Oasis, latents: Tensor, lq: Tensor, size: tuple[int, int, int]) -> Float[Tensor, "t 3 y x"]:
    """Return the upscaled clip in [0, 1]; `size` is that of the LQ clip before `network_input` padded it."""
    clip = crop_clip(model.decode(latents, lq), size, model.config.scale).clamp(-1, 1)
    return (rearrange(clip, "1 c t y x -> t c y x").float() + 1) / 2


def token_grid(model: Oasis, lq: Float[Tensor, "b 3 t h w"]) -> Grid:
    """Return the token grid of a padded LQ clip."""
    fold = 8 // model.config.scale
    return model.dit.grid(((lq.shape[2] + 3) // 4, lq.shape[3] // fold, lq.shape[4] // fold))


def require_dense(model: Oasis) -> None:
    """Raise UserError if the model is routed."""
    if any(pattern != GLOBAL for layer in model.dit.patterns for pattern in layer):
        raise UserError(
            "the model is routed, but head profiling and ablation need a dense model; load it without a routing"
        )
