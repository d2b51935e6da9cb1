"""Types that describe a model adapter, its attention layers and the patterns of its heads."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from jaxtyping import Float, UInt8
from torch import Tensor

from oasis.attention.kernels import attend
from oasis.attention.patterns import GLOBAL
from oasis.attention.patterns.grid import Grid
from oasis.errors import UserError
from oasis.routing import Pattern, RoutingTable

Changes = Mapping[tuple[int, int], Pattern]
"""The pattern of every changed head, by (layer, head)."""


class VideoAdapter:
    """Shared methods of the model adapters, whose tokens each cover a patch of one or more frames."""

    def background_images(self: Any, frames: UInt8[Tensor, "t 3 h w"]) -> list[UInt8[Tensor, "3 h w"]]:
        """Return the first frame of every token frame."""
        length, grid = len(frames), self.grid(frames)
        return [frames[min(self.first_frame_of_token(t, length), length - 1)] for t in range(grid.t)]

    def run_timesteps(self: Any, count: int) -> list[float]:
        """Raise UserError; only adapters of diffusion pipelines have multi-step schedules."""
        raise UserError(
            f"{self.description.name} is a one-step model and cannot run {count} sampling steps; "
            "use a diffusers pipeline"
        )


@dataclass(frozen=True, kw_only=True)
class AdapterDescription:
    """Description of a model adapter, for tables and run.json.

    `text`: number of prompt tokens before the video's in its self-attention. `head_order`: the checkpoint's number of
    every head, by layer. `token`: rows and columns of clip pixels per token. `clean`: whether it reads clean clips
    instead of LQ ones. `enlarge`: whether LQ clips must be enlarged to the output size for it. `scale`: factor by which
    its input clips are enlarged for display. `record`: additional entries of run.json.
    """

    name: str
    weights_sha256: str
    trained: bool
    timestep: float
    backend: str
    dtype: str
    head_order: Sequence[Sequence[int]]
    head_dim: int
    token: tuple[int, int]
    text: int = 0
    clean: bool = False
    enlarge: bool = False
    scale: int = 1
    record: Mapping[str, Any] = field(default_factory=dict)

    @property
    def shape(self) -> tuple[int, int]:
        """Number of layers, and of heads in each."""
        return len(self.head_order), len(self.head_order[0])


class AttentionLayer(NamedTuple):
    """Self-attention of one layer in a dense forward.

    `output`: output of every head. The layer multiplies it by the head's `columns` of the output projection and by
    `gate`, and adds it to the video's `tokens`. Text tokens, if any, come first among the n tokens. Windows lie in the
    first axis.
    """

    query: Float[Tensor, "1 heads n d"]
    key: Float[Tensor, "1 heads n d"]
    value: Float[Tensor, "1 heads n d"]
    output: Float[Tensor, "1 heads n d"]
    tokens: Float[Tensor, "1 video c"]
    columns: Float[Tensor, "heads c d"]
    gate: Float[Tensor, "1 #video c"]
    grid: Grid

    def output_under(self, pattern: Pattern) -> Float[Tensor, "1 heads n d"]:
        """Return the output of every head under a pattern."""
        output = attend(self.query, self.key, self.value, (pattern,) * self.query.shape[1], self.grid)
        return output[..., : self.output.shape[-1]]


def local_head_patterns(table: RoutingTable) -> dict[tuple[int, int], Pattern]:
    """Return the pattern of every head that a routing restricts to a local pattern."""
    return {head: pattern for head, pattern in table.pattern_by_head.items() if pattern.kind != GLOBAL.kind}


def patterns_by_layer(changes: Changes, shape: tuple[int, int]) -> tuple[tuple[Pattern, ...], ...]:
    """Return the pattern of every head, layer by layer; `shape`: (layers, heads)."""
    layers, heads = shape
    return tuple(tuple(changes.get((layer, head), GLOBAL) for head in range(heads)) for layer in range(layers))
