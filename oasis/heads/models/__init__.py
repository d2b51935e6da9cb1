"""Model adapters for attention analysis: OASIS, diffusers pipelines, and super-resolution transformers.

`ModelAdapter` and `DenseForward` define the interface that studies use. `dit` is the simplest implementation.
"""

from collections.abc import Callable, Iterable
from contextlib import AbstractContextManager
from pathlib import Path
from typing import Protocol

from jaxtyping import Float, UInt8
from torch import Tensor

from oasis.attention.calls import Observer
from oasis.attention.kernels import check_backend
from oasis.attention.patterns.grid import Grid
from oasis.errors import UserError
from oasis.heads.models import pipelines, upscalers
from oasis.heads.models.description import AdapterDescription, AttentionLayer, Changes
from oasis.heads.models.dit import OasisAdapter
from oasis.model.checkpoint import LoadedWeights
from oasis.model.loading import NO_ROUTING, find_config
from oasis.model.oasis import Oasis
from oasis.networks import loader
from oasis.networks.loading.sources import kind_of
from oasis.networks.pipelines.layers import WatchedLayer
from oasis.networks.pipelines.loading import DiffusersOptions
from oasis.networks.published import dove
from oasis.networks.spec import ModelSpec
from oasis.routing import RoutingTable
from oasis.routing.heads import PATTERNS

PREFIX = "diffusers:"
"""Marks a model's name as the folder of a diffusers pipeline."""


class ModelAdapter(Protocol):
    """Model adapter: a dense model whose heads can be observed and restricted.

    `frames` are RGB in 0..255; `description.clean` says whether they are GT or LQ. Operations that do not apply to a
    model, such as timesteps for an image upscaler, raise UserError.
    """

    @property
    def description(self) -> AdapterDescription:
        """Its name, weights and sizes, for tables and run.json."""

    @property
    def blocks(self) -> list[WatchedLayer]:
        """Its layers in their order, with the modules that add to the tokens."""

    def grid(self, frames: UInt8[Tensor, "t 3 h w"]) -> Grid:
        """Return the grid of the tokens that attend to each other, without running the model."""

    def background_images(self, frames: UInt8[Tensor, "t 3 h w"]) -> list[UInt8[Tensor, "3 h w"]]:
        """Return one background image per frame of the token grid, for attention maps."""

    def run(self, frames: UInt8[Tensor, "t 3 h w"], observe: Observer | None = None) -> Tensor:
        """Run one deterministic forward pass for its attention, and return the latents; it does not upscale a clip.

        `observe` is called once per layer; a tensor that it returns replaces that layer's attention output.
        """

    def dense(self, frames: UInt8[Tensor, "t 3 h w"]) -> "DenseForward":
        """Return the dense forward of a clip, from which heads can be changed."""

    def routed(self, frames: UInt8[Tensor, "t 3 h w"], table: RoutingTable | None) -> Callable[[], Tensor]:
        """Return a function that runs one forward, routed by a table or dense, to be timed."""

    def at_timestep(self, timestep: float) -> AbstractContextManager["ModelAdapter"]:
        """Return the adapter at another timestep, for a `with` block."""

    def run_timesteps(self, count: int) -> list[float]:
        """Return the timesteps of a sampling run with `count` steps."""


class DenseForward(Protocol):
    """The dense forward of one clip, from which heads can be changed."""

    @property
    def grid(self) -> Grid:
        """The grid of its tokens."""

    @property
    def latents(self) -> Tensor:
        """The model's output with all heads unchanged."""

    def changed(self, changes: Changes) -> Tensor:
        """Return the latents with the patterns of some heads changed."""

    def layer(self, number: int) -> AttentionLayer:
        """Return the inputs and outputs of one layer's self-attention."""

    def pixels(self, latents: Tensor) -> Float[Tensor, "t 3 y x"]:
        """Decode latents to a clip in [0, 1]."""


def load(
    model: str | ModelSpec, *, options: DiffusersOptions | None = None, backend: str = "folded", device: str = "cpu"
) -> ModelAdapter:
    """Load a model whose attention heads are to be analysed.

    Args:
        model: Any source that `oasis.load_model` accepts, a `ModelSpec`, or its `to_text()`.
        options: How to run a diffusers pipeline. By default, DOVE runs as its authors run it: on enlarged LQ clips,
            without noise, at timestep 399, and with its prompt embedding.
        backend: The attention kernel of an OASIS model.
        device: Where the model runs.

    Returns:
        The model adapter.

    Raises:
        UserError: If an option does not apply to this kind of model, or if it has no attention that can be analysed.
    """
    check_backend(backend)
    spec = _spec_of(model)
    kind, name = kind_of(spec.source), spec.source
    if kind != "oasis" and backend != "folded":
        raise UserError(f"--backend {backend} only applies to OASIS models; remove it for {name}")
    if kind == "diffusers":
        if spec != ModelSpec(name):
            raise UserError(
                f"--weights and the calling convention options do not apply to the diffusers pipeline {name}; remove "
                "them"
            )
        folder = Path(name.removeprefix(PREFIX))
        return pipelines.load(folder, options or dove.published_options(folder) or DiffusersOptions(), device)
    if options is not None:
        raise UserError(
            "--timestep, --clean, --enlarge, --prompt-embeds and --dtype only apply to diffusers pipelines; "
            f"remove them for {name!r}"
        )
    if kind != "oasis":
        return upscalers.load(spec, device)
    routing = NO_ROUTING if Path(name).is_dir() else None  # heads are measured dense
    loaded = loader.load(spec, device=device, routing=routing)
    assert isinstance(loaded.model, Oasis)
    loaded.model.dit.backend = backend
    return OasisAdapter(LoadedWeights(loaded.model, loaded.weights_sha256, loaded.trained))


def _spec_of(model: str | ModelSpec) -> ModelSpec:
    if not isinstance(model, str | Path | ModelSpec):
        raise UserError(f"model is a {type(model).__name__}; pass a name or a path, or use heads.watch for a module")
    return model if isinstance(model, ModelSpec) else ModelSpec.from_text(str(model))


def default_patterns(model: str | ModelSpec) -> tuple[str, ...]:
    """Return the local patterns to try for the heads of a model, named as in `load`."""
    source = _spec_of(model).source
    kind = kind_of(source)
    if kind not in ("oasis", "diffusers"):
        return upscalers.PATTERNS
    config = find_config(source) if kind == "oasis" else None
    return PATTERNS if config is None else config.dit.local_patterns


def common_grid(adapter: ModelAdapter, clips: Iterable[tuple[str, UInt8[Tensor, "t 3 h w"]]]) -> Grid:
    """Return the token grid of all clips (name, frames); UserError if they have several."""
    (first, grid), *others = ((name, adapter.grid(frames)) for name, frames in clips)
    for name, other in others:
        if other != grid:
            raise UserError(
                f"clip {name!r} has a token grid of {other} (t, h, w), but clip {first!r} has {grid}; use --frames "
                "and --crop to give all clips the same size"
            )
    return grid
