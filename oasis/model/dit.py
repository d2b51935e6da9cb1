"""The diffusion transformer of OASIS: Wan2.1's network with a pattern for every self-attention head.

The architecture follows `wan/modules/model.py` of Wan-Video/Wan2.1, which is assumed to be the base model of the OASIS
paper (arXiv 2509.23980). The routing follows the abstract and figures of that paper.
"""

from collections.abc import Callable, Sequence
from typing import NamedTuple, cast

import torch
import torch.nn.functional as F
from einops import rearrange
from jaxtyping import Float, Int
from torch import Tensor, nn
from torch.utils.checkpoint import checkpoint

from oasis.attention.kernels import attend
from oasis.attention.kernels.masked import Heads
from oasis.attention.patterns import GLOBAL
from oasis.attention.patterns.grid import Grid
from oasis.core.runs.sections import section
from oasis.errors import UserError
from oasis.model.configs import DiTConfig
from oasis.model.layers import MLP, LayerNorm, Projections, padding_key_bias, rotary_table, rotate, timestep_embedding
from oasis.routing import Pattern, RoutingTable

Probe = Callable[[int, Tensor, Tensor, Tensor], Tensor | None]
"""Called once per layer with (layer, query, key, value), each "b heads n d", after the norms and the rotation.

A probe that computes the layer's dense attention itself may return it, so that it is not computed again.
"""


class Conditioning(NamedTuple):
    """Everything that depends on timestep and prompt alone, for every layer; computed once when both are constants.

    `modulation` holds shift, scale and gate of the self-attention, then of the MLP; `head` shift and scale of the
    output; `key` and `value` those of the cross-attention, `bias` is added to its scores.
    """

    modulation: Float[Tensor, "layers six b 1 c"]
    head: Float[Tensor, "two b 1 c"]
    key: Float[Tensor, "layers b heads l d"]
    value: Float[Tensor, "layers b heads l d"]
    bias: Float[Tensor, "1 l"] | None


class Tokens:
    """The tokens of a clip, all of them on this process, frame by frame.

    `sequence_parallel` has two other forms: tokens in another order, and tokens split over several processes.
    """

    indices: slice | Int[Tensor, "local"] = slice(None)
    """Which tokens of the clip these are."""

    def __init__(self, grid: Grid, device: torch.device) -> None:
        self.grid = grid

    def attend(self, q: Heads, k: Heads, v: Heads, patterns: Sequence[Pattern], backend: str) -> Heads:
        """Return self-attention of this process's tokens to those of the whole clip."""
        return attend(q, k, v, patterns, self.grid, backend=backend)

    def gather(self, x: Float[Tensor, "b local p"]) -> Float[Tensor, "b n p"]:
        """Return the tokens of the whole clip."""
        return x


class DiT(nn.Module):
    """The diffusion transformer, which maps one latent grid to another in a single step."""

    def __init__(self, config: DiTConfig) -> None:
        super().__init__()
        self.config = config
        self.patch_embedding = nn.Conv3d(config.in_channels, config.dim, config.patch, stride=config.patch)
        self.text_embedding = MLP(config.text_dim, config.dim, config.dim)
        self.time_embedding = TimeEmbedding(config)
        self.blocks = cast("Sequence[Block]", nn.ModuleList(Block(config) for _ in range(config.layers)))
        self.head = Head(config)
        self.patterns: tuple[tuple[Pattern, ...], ...] = ((GLOBAL,) * config.heads,) * config.layers
        self.head_order: tuple[tuple[int, ...], ...] = (tuple(range(config.heads)),) * config.layers
        self.backend = "folded"
        self.make_tokens: Callable[[Grid, torch.device], Tokens] = Tokens
        """Makes the `Tokens` of a clip; `oasis.model.sequence_parallel` replaces it."""
        self.checkpointing = False
        """Whether the backward pass computes blocks again, instead of keeping their activations in memory."""

    def condition(self, timestep: Float[Tensor, "b"], context: Float[Tensor, "b l e"]) -> Conditioning:
        """Compute everything that timestep (0..1000) and prompt embedding decide.

        Wan2.1 pads the prompt with zeros to `text_len` tokens and does not mask them. They are all equal, so one key
        with a bias of log(their number) stands for them exactly.
        """
        tokens = context.shape[1]
        padded = self.config.text_len - tokens
        if padded < 0:
            raise UserError(
                f"the prompt has {tokens} tokens, but the model supports at most {self.config.text_len}; shorten it"
            )
        if padded > 0:
            context = F.pad(context, (0, 0, 0, 1))
        text = self.text_embedding(context)
        time, modulation = self.time_embedding(timestep, like=context)
        return Conditioning(
            modulation=torch.stack([_modulation_vectors(block.modulation, modulation) for block in self.blocks]),
            head=_modulation_vectors(self.head.modulation, time[:, None]),
            key=torch.stack([block.cross_attention.project_key(text) for block in self.blocks]),
            value=torch.stack([block.cross_attention.project_value(text) for block in self.blocks]),
            bias=padding_key_bias(tokens, padded, like=text),
        )

    def grid(self, shape: Sequence[int]) -> Grid:
        """Return the token grid of an input whose last axes are t, h, w."""
        t, h, w = (length // patch for length, patch in zip(shape[-3:], self.config.patch, strict=True))
        return Grid(t, h, w)

    def forward(
        self, x: Float[Tensor, "b i t h w"], condition: Conditioning, *, probe: Probe | None = None
    ) -> Float[Tensor, "b o t h w"]:
        """Map a latent grid whose sides the patch divides; `probe` sees every layer and changes nothing."""
        if any(length % patch for length, patch in zip(x.shape[-3:], self.config.patch, strict=True)):
            raise UserError(
                f"the input size {tuple(x.shape[-3:])} (t, h, w) is not a multiple of the patch size "
                f"{self.config.patch}; pad it first"
            )
        if probe is not None and self.make_tokens is not Tokens:
            raise UserError(
                "heads can only be profiled in one process with tokens in raster order; disable sequence parallelism "
                "and the 'ordered' backend"
            )
        grid = self.grid(x.shape)
        indices = self.make_tokens(grid, x.device).indices
        layers = range(self.config.layers)
        # A variable for the embedded patches would hold them until the last layer has run.
        x = self.run_layers(layers, self.embed_patches(x, indices), condition, grid, self.patterns, probe=probe)
        return self.unpatchify(x, condition, grid)

    def run_layers(
        self,
        layers: range,
        x: Float[Tensor, "b n c"],
        condition: Conditioning,
        grid: Grid,
        patterns: Sequence[Sequence[Pattern]],
        *,
        probe: Probe | None = None,
    ) -> Float[Tensor, "b n c"]:
        """Run embedded tokens through some layers; `patterns`: one per head of every layer of the whole network."""
        tokens = self.make_tokens(grid, x.device)
        rotation = rotary_table(grid, self.config.head_dim, like=x)[:, tokens.indices]
        for layer in layers:
            block, layer_condition = self.blocks[layer], self.condition_of_layer(condition, layer)
            arguments = (layer_condition, rotation, tokens, patterns[layer], self.backend, layer, probe)
            x = checkpoint(block, x, *arguments, use_reentrant=False) if self.checkpointing else block(x, *arguments)
        return x

    def unpatchify(self, x: Float[Tensor, "b n c"], condition: Conditioning, grid: Grid) -> Float[Tensor, "b o t h w"]:
        """Map the last layer's tokens to the latent grid."""
        patches = self.make_tokens(grid, x.device).gather(self.head(x, condition.head))
        pt, ph, pw = self.config.patch
        cells = {"t": grid.t, "h": grid.h, "pt": pt, "ph": ph, "pw": pw}
        return rearrange(patches, "b (t h w) (pt ph pw o) -> b o (t pt) (h ph) (w pw)", **cells)

    def embed_patches(
        self, x: Float[Tensor, "b i t h w"], indices: slice | Int[Tensor, "local"] = slice(None)
    ) -> Float[Tensor, "b local c"]:
        """Embed the patches in `indices`: a convolution whose stride is its kernel, done as a matrix product."""
        pt, ph, pw = self.config.patch
        patches = rearrange(x, "b i (t pt) (h ph) (w pw) -> b (t h w) (i pt ph pw)", pt=pt, ph=ph, pw=pw)
        return F.linear(patches[:, indices], self.patch_embedding.weight.flatten(1), self.patch_embedding.bias)

    def route(self, table: RoutingTable) -> None:
        """Give every head its pattern, and reorder the heads in the weights so that equal patterns are neighbours.

        Reordering leaves the network's function as it is; `head_order` remembers where each head came from.
        """
        table.check("the model", self.config.layers, self.config.heads)
        patterns, head_order = [], []
        for layer, block in enumerate(self.blocks):
            letters_of_heads = [table.layers[layer][head] for head in self.head_order[layer]]
            order = tuple(sorted(range(self.config.heads), key=lambda head: letters_of_heads[head]))
            block.self_attention.permute_heads(order)
            head_order.append(tuple(self.head_order[layer][head] for head in order))
            patterns.append(tuple(table.patterns[letters_of_heads[head]] for head in order))
        self.patterns, self.head_order = tuple(patterns), tuple(head_order)

    def condition_of_layer(self, condition: Conditioning, layer: int) -> Conditioning:
        """Return the part of the condition that one block uses."""
        return Conditioning(
            condition.modulation[layer], condition.head, condition.key[layer], condition.value[layer], condition.bias
        )


class Block(nn.Module):
    """Routed self-attention over the clip, cross-attention to the prompt, MLP; each around a residual."""

    def __init__(self, config: DiTConfig) -> None:
        super().__init__()
        self.modulation = _random_modulation(6, config.dim)
        self.self_norm = LayerNorm(config.dim, config.eps, elementwise_affine=False)
        self.self_attention = Projections(config.dim, config.heads, config.eps)
        self.cross_norm = LayerNorm(config.dim, config.eps)
        self.cross_attention = Projections(config.dim, config.heads, config.eps)
        self.mlp_norm = LayerNorm(config.dim, config.eps, elementwise_affine=False)
        self.mlp = MLP(config.dim, config.ffn_dim, config.dim)

    def forward(
        self,
        x: Float[Tensor, "b n c"],
        condition: Conditioning,
        rotation: Float[Tensor, "2 n d"],
        tokens: Tokens,
        patterns: Sequence[Pattern],
        backend: str,
        layer: int,
        probe: Probe | None,
    ) -> Float[Tensor, "b n c"]:
        """Apply the block; `condition` is this layer's slice."""
        query, key, value = self.project_qkv(x, condition, rotation)
        with section("self-attention"):
            y = None if probe is None else probe(layer, query, key, value)
            if y is None:
                y = tokens.attend(query, key, value, patterns, backend)
        del query, key, value
        return self.add_attended(x, y, condition)

    def project_qkv(
        self, x: Float[Tensor, "b n c"], condition: Conditioning, rotation: Float[Tensor, "2 n d"]
    ) -> tuple[Heads, Heads, Heads]:
        """Return query, key and value of the self-attention, after the norms and the rotation."""
        shift, scale = condition.modulation[:2]
        y = self.self_norm(x) * (1 + scale) + shift
        query = rotate(self.self_attention.project_query(y), rotation)
        key = rotate(self.self_attention.project_key(y), rotation)
        return query, key, self.self_attention.project_value(y)

    def add_attended(
        self, x: Float[Tensor, "b n c"], attended: Heads, condition: Conditioning
    ) -> Float[Tensor, "b n c"]:
        """Add the outputs of the self-attention's heads to the tokens, then cross-attention and MLP."""
        self_gate, mlp_shift, mlp_scale, mlp_gate = condition.modulation[2:]
        x = x + self.self_attention.merge_heads(attended) * self_gate

        with section("cross-attention"):
            query = self.cross_attention.project_query(self.cross_norm(x))
            x = x + self.cross_attention.merge_heads(_attend_to_prompt(query, condition))
            del query

        with section("mlp"):
            y = self.mlp_norm(x) * (1 + mlp_scale) + mlp_shift
            return x + self.mlp(y) * mlp_gate


class Head(nn.Module):
    """Modulated norm and the projection to patches of output channels."""

    def __init__(self, config: DiTConfig) -> None:
        super().__init__()
        pt, ph, pw = config.patch
        self.modulation = _random_modulation(2, config.dim)
        self.norm = LayerNorm(config.dim, config.eps, elementwise_affine=False)
        self.projection = nn.Linear(config.dim, pt * ph * pw * config.out_channels)

    def forward(self, x: Float[Tensor, "b n c"], modulation: Float[Tensor, "two #b 1 c"]) -> Float[Tensor, "b n p"]:
        """Map tokens to patches."""
        shift, scale = modulation
        return self.projection(self.norm(x) * (1 + scale) + shift)


class TimeEmbedding(nn.Module):
    """Timestep to one vector for the head and six for the blocks."""

    def __init__(self, config: DiTConfig) -> None:
        super().__init__()
        self.freq_dim = config.freq_dim
        self.up = nn.Linear(config.freq_dim, config.dim)
        self.down = nn.Linear(config.dim, config.dim)
        self.projection = nn.Linear(config.dim, 6 * config.dim)

    def forward(
        self, timestep: Float[Tensor, "b"], like: Tensor
    ) -> tuple[Float[Tensor, "b c"], Float[Tensor, "b six c"]]:
        """Return the head's vector (before the activation) and the blocks' six, in the dtype of `like`."""
        time = self.down(F.silu(self.up(timestep_embedding(timestep, self.freq_dim).to(like.dtype))))
        return time, rearrange(self.projection(F.silu(time)), "b (six c) -> b six c", six=6)


def _random_modulation(rows: int, width: int) -> nn.Parameter:
    vectors = torch.empty(1, rows, width)
    if not vectors.is_meta:  # on the meta device, normal_ imports SymPy, which takes half a second
        vectors.normal_().div_(width**0.5)
    return nn.Parameter(vectors)


def _modulation_vectors(
    table: Float[Tensor, "1 rows c"], vectors: Float[Tensor, "b #rows c"]
) -> Float[Tensor, "rows b 1 c"]:
    return rearrange(table + vectors, "b rows c -> rows b 1 c")


def _attend_to_prompt(query: Heads, condition: Conditioning) -> Heads:
    b, heads, _, d = query.shape
    key = condition.key.expand(b, heads, -1, d)
    value = condition.value.expand(b, heads, -1, d)
    bias = None if condition.bias is None else condition.bias.to(query.dtype)
    return F.scaled_dot_product_attention(query, key, value, attn_mask=bias)
