"""Model adapter for diffusers pipelines: prepare clips for the transformer, and run it under observation."""

import contextlib
import inspect
from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import torch
import torch.nn.functional as F
from einops import rearrange
from jaxtyping import Float, UInt8
from torch import Tensor

from oasis.attention.calls import AttentionCall, Observer
from oasis.attention.capture.watching import attention_modules, watch
from oasis.attention.patterns.grid import Grid
from oasis.attention.positions.records import keep_positions
from oasis.attention.positions.tokens import Contents
from oasis.attention.routed import change
from oasis.data.video.tensors import to_network
from oasis.errors import UserError
from oasis.heads.models.description import AdapterDescription, AttentionLayer, Changes, VideoAdapter
from oasis.heads.routed.routed import attend_by
from oasis.networks.pipelines.layers import WatchedLayer
from oasis.networks.pipelines.loading import DiffusersOptions, Pipeline, find_transformer_folder, load_pipeline
from oasis.routing import RoutingTable

SEED = 0
"""Seed of the noise, which is the same for all clips of one size."""


@dataclass(frozen=True, kw_only=True)
class DiffusersAdapter(Pipeline, VideoAdapter):
    """Model adapter for a pipeline's transformer and VAE."""

    @property
    def description(self) -> AdapterDescription:
        """Its description for tables and run.json; weights from a file count as trained."""
        layers = [name.removesuffix(".attn1") for name in attention_modules(self.transformer)]
        heads = self.transformer.config.num_attention_heads
        return AdapterDescription(
            name=self.name,
            weights_sha256=self.weights_sha256,
            trained=True,
            timestep=self.options.timestep,
            backend="sdpa",
            dtype=self.options.dtype,
            head_order=(tuple(range(heads)),) * len(layers),
            head_dim=self.transformer.config.attention_head_dim,
            token=(self.family.strides[1] * self.family.patch[1], self.family.strides[1] * self.family.patch[2]),
            text=self.family.text,
            clean=not self.options.enlarge,
            enlarge=self.options.enlarge,
            record={
                "pixels": "the enlarged LQ clip" if self.options.enlarge else "the clean clip where there is one",
                "transformer": type(self.transformer).__name__,
                **({} if self.part.name == "transformer" else {"of the transformers": self.part.name}),
                "layer names": layers,
                "latents": "clean" if self.options.clean else f"noised at the timestep, seed {SEED}",
                "timestep": self.options.timestep,
                "prompt": self.prompt.source,
                "dtype": self.options.dtype,
            },
        )

    @property
    def blocks(self) -> list[WatchedLayer]:
        """The layers in their order."""
        return self.family.blocks()

    @contextlib.contextmanager
    def at_timestep(self, timestep: float) -> Iterator["DiffusersAdapter"]:
        """Use another timestep within the `with` block; UserError if the schedule lacks it.

        If the pipeline runs its other transformer at that timestep, that one is loaded.
        """
        self.family.check_timestep(timestep)
        folder, options = self.part.parent, replace(self.options, timestep=timestep)
        part = find_transformer_folder(folder, timestep)
        device = str(self.transformer.device)
        yield replace(self, options=options) if part == self.part else load(folder, options, device)

    def run_timesteps(self, count: int) -> list[float]:
        """Return the timesteps at which the pipeline's scheduler runs the transformer in so many steps."""
        import diffusers

        settings = dict(self.family.scheduler)
        name = str(settings.get("_class_name"))
        if not (name.endswith("Scheduler") and hasattr(diffusers, name)):
            raise UserError(f"the scheduler {name} is unknown to diffusers; check scheduler/scheduler_config.json")
        scheduler = getattr(diffusers, name).from_config(settings)
        scheduler.set_timesteps(count)
        return scheduler.timesteps.tolist()

    def grid(self, frames: UInt8[Tensor, "t 3 h w"]) -> Grid:
        """Return the token grid of a clip; an incomplete patch of latent frames is padded."""
        (temporal, spatial), patch = self.family.strides, self.family.patch
        t, _, h, w = frames.shape
        latent_frames = count_latent_frames(t, temporal)
        return Grid(-(-latent_frames // patch[0]), -(-h // (spatial * patch[1])), -(-w // (spatial * patch[2])))

    def first_frame_of_token(self, t: int, length: int) -> int:
        """Return the number of the first clip frame in a token frame; latent frames may have been repeated in front."""
        temporal, spanned = self.family.strides[0], self.family.patch[0]
        return temporal * max(spanned * t - -count_latent_frames(length, temporal) % spanned, 0)

    def run(self, frames: UInt8[Tensor, "t 3 h w"], observe: Observer | None = None) -> Float[Tensor, "1 a b h w"]:
        """Encode a clip, noise it, run the transformer once and return its prediction; `observe` sees every layer.

        UserError unless every layer ran once.
        """
        return self.forward(self.arguments(frames), observe)

    def dense(self, frames: UInt8[Tensor, "t 3 h w"]) -> "DensePipeline":
        """Return the dense forward of a clip."""
        return DensePipeline(self, frames)

    def routed(self, frames: UInt8[Tensor, "t 3 h w"], table: RoutingTable | None) -> Callable[[], Tensor]:
        """Return a function that runs the transformer once on the latents of a clip."""
        arguments = self.arguments(frames)
        observe = None if table is None else attend_by(table)
        return lambda: self.forward(arguments, observe)

    def forward(self, arguments: dict[str, Any], observe: Observer | None = None) -> Float[Tensor, "1 a b h w"]:
        """Run the transformer once with the arguments from `arguments`; `observe` sees every self-attention."""
        grid = self.family.grid(arguments["hidden_states"].shape)
        tokens: Contents = {"text": self.family.text, "video": (grid.t, grid.h, grid.w)}
        keep_positions(self.transformer)
        with watch(self.transformer, observe or change({}), tokens=tokens):
            return self.transformer(**arguments, return_dict=False)[0]

    def arguments(self, frames: UInt8[Tensor, "t 3 h w"]) -> dict[str, Any]:
        """Return the transformer's arguments for a clip."""
        clip = padded_network_input(frames, self.family.strides, self.family.patch).to(self.prompt.embedding.device)
        latents = self.family.encode(clip)
        if not self.options.clean:
            # Drawn on the CPU, so that devices agree.
            noise = torch.randn(latents.shape, generator=torch.Generator().manual_seed(SEED))
            latents = self.family.add_noise(latents, noise.to(latents), self.options.timestep)
        return self.family.arguments(clip, latents, self.prompt.embedding, self.options.timestep)


class DensePipeline:
    """The dense forward of a clip; every change runs the transformer again. `latents`: its prediction."""

    def __init__(self, model: DiffusersAdapter, frames: UInt8[Tensor, "t 3 h w"]) -> None:
        self.model = model
        self.size = (len(frames), *frames.shape[2:])
        self.grid = model.grid(frames)
        with torch.inference_mode():
            self.inputs = model.arguments(frames)
        self.latents = self.changed({})

    @torch.inference_mode()
    def changed(self, changes: Changes) -> Float[Tensor, "1 a b h w"]:
        """Return the prediction with some heads' patterns changed."""
        return self.model.forward(self.inputs, change(changes))

    @torch.inference_mode()
    def layer(self, number: int) -> AttentionLayer:
        """Run the transformer and return the inputs and outputs of one layer's self-attention."""
        model = self.model
        calls: list[AttentionCall] = []
        streams: list[tuple[Tensor, Tensor]] = []
        name, attention = list(attention_modules(model.transformer).items())[number]
        block = model.transformer.get_submodule(name.removesuffix(".attn1"))

        def record_stream(_: Any, args: tuple[Any, ...], kwargs: dict[str, Any]) -> None:
            arguments = inspect.signature(block.forward).bind(*args, **kwargs).arguments
            streams.append(model.family.residual_stream(block, arguments))

        def record_call(call: AttentionCall) -> None:
            if call.layer == number:
                calls.append(call)

        with block.register_forward_pre_hook(record_stream, with_kwargs=True):
            model.forward(self.inputs, record_call)
        (call,), ((tokens, gate),) = calls, streams
        outputs = call.output()
        columns = rearrange(attention.to_out[0].weight, "c (heads d) -> heads c d", heads=outputs.shape[1])
        return AttentionLayer(call.query, call.key, call.value, outputs, tokens, columns, gate, self.grid)

    @torch.inference_mode()
    def pixels(self, latents: Float[Tensor, "1 a b h w"]) -> Float[Tensor, "t 3 y x"]:
        """Return the clip in [0, 1] of the clean latents that a prediction implies."""
        model, (t, h, w) = self.model, self.size
        states = self.inputs["hidden_states"].float()
        clean = model.family.predict_clean_latents(states, latents.float(), model.options.timestep)
        length = count_latent_frames(t, model.family.strides[0])  # without the frames that padded the first patch
        clip = model.family.decode(clean[:, :, -length:])[0].transpose(0, 1)
        return (clip[:t, :, :h, :w].clamp(-1, 1) + 1) / 2


def load(folder: Path, options: DiffusersOptions, device: str = "cpu") -> DiffusersAdapter:
    """Load a pipeline's folder, as `load_pipeline` does, and return its adapter."""
    return DiffusersAdapter(**vars(load_pipeline(folder, options, device)))


def padded_network_input(
    frames: UInt8[Tensor, "t 3 h w"], strides: tuple[int, int], patch: tuple[int, int, int]
) -> Float[Tensor, "1 3 f y x"]:
    """Return a clip in [-1, 1], padded by repeating its last frame, row and column until VAE and patches divide it."""
    clip = to_network(frames).transpose(0, 1)[None]
    t, h, w = clip.shape[2:]
    temporal, spatial = strides
    padding = (-(t - 1) % temporal, -h % (spatial * patch[1]), -w % (spatial * patch[2]))
    return F.pad(clip, (0, padding[2], 0, padding[1], 0, padding[0]), mode="replicate")


def count_latent_frames(length: int, temporal: int) -> int:
    """Return the number of latent frames of a clip: one for the first frame, then one for every `temporal`."""
    return -(-(length - 1) // temporal) + 1
