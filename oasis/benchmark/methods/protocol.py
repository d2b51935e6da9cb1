"""How the benchmark runs a model. Inference, timing, FLOP counting, the cache key and captions all read this value."""

from collections.abc import Mapping
from dataclasses import dataclass, replace

from oasis.model.tiling import Tiling
from oasis.networks.loader import LoadedModel, Routing
from oasis.profiling.clips import Size

WHOLE = "whole"
"""The value of --tile for whole clips and whole frames."""
_UNLIMITED = 2**20


@dataclass(frozen=True)
class Overrides:
    """What the user chose in place of a model's default protocol and routing; None keeps the default."""

    dtype: str | None = None
    tile: str | None = None
    routing: Routing | None = None


@dataclass(frozen=True, kw_only=True)
class InferenceProtocol:
    """Everything besides the model and the clip that determines an output. A recurrent state is never restarted.

    Attributes:
        tiling: The chunks and tiles, or None for whole clips and whole frames.
        max_frames: The length to which a video model itself limits its clips, if it does.
        cuts: Whether a chunk ends at each scene cut.
        dtype: The precision of the model.
        seed: The random seed at the start of every clip.
    """

    tiling: Tiling | None = None
    max_frames: int | None = None
    cuts: bool = False
    dtype: str = "float32"
    seed: int = 0

    def calls(self, size: Size) -> Mapping[Size, int]:
        """Return the sizes on which the model is called for a clip without cuts, and how often."""
        return self.tiling.calls(size) if self.tiling else {size: 1}

    def __str__(self) -> str:
        parts = [self._describe_chunks(), self._describe_tiles()]
        if self.max_frames:
            parts.append(f"at most {self.max_frames} frames per call")
        if self.cuts:
            parts.append("split at scene cuts")
        return ", ".join([*parts, self.dtype, f"seed {self.seed}"])

    def _describe_chunks(self) -> str:
        if self.tiling is None:
            return "whole clips"
        return f"{self.tiling.frames}-frame chunks (overlap {self.tiling.overlap_frames})"

    def _describe_tiles(self) -> str:
        if self.tiling is None or min(self.tiling.height, self.tiling.width) >= _UNLIMITED:
            return "whole frames"
        return f"{self.tiling.width}x{self.tiling.height} tiles (overlap {self.tiling.overlap})"


def diffusion_dtype(device: str) -> str:
    """Return the default precision of OASIS and DOVE, whose authors use bfloat16. Most CPUs only emulate that."""
    return "float32" if device == "cpu" else "bfloat16"


def is_diffusion_model(loaded: LoadedModel) -> bool:
    """Return whether a model is OASIS or DOVE."""
    return loaded.capabilities.is_oasis or loaded.capabilities.prefers_bfloat16


def protocol_of(loaded: LoadedModel, tile: str | None = None) -> InferenceProtocol:
    """Return the protocol of a model, which depends neither on its device nor on how it was named.

    Args:
        loaded: The model, in the precision in which it will run.
        tile: The value of --tile. By default a model gets whole clips, as in its paper. Only OASIS and models with key
            frames have chunks as a part of the method.
    """
    capabilities = loaded.capabilities
    has_chunks = bool(capabilities.key_frames) or (capabilities.is_tiled and not capabilities.is_scored_whole)
    tiling = loaded.model.tiling(_UNLIMITED, _UNLIMITED) if has_chunks else None
    if tile == WHOLE:
        tiling = tiling if capabilities.key_frames else None  # key frames need their chunks
    elif tile is not None:
        tiling = Tiling.of(*map(int, tile.split("x")))
        if capabilities.gives_single_frames:
            tiling = replace(tiling, overlap_frames=0)  # no frame is computed twice
    return InferenceProtocol(
        tiling=tiling,
        max_frames=capabilities.max_frames if capabilities.context == "clip" else None,
        cuts=has_chunks and tiling is not None,
        dtype=str(loaded.model.dtype).removeprefix("torch."),
        seed=capabilities.seed,
    )
