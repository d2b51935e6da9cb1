"""The architecture of SeedVR2-3B (Wang et al., arXiv 2506.05301) with random weights, for measuring its cost.

A causal video VAE around a transformer that attends within windows of space and time; each also sees the prompt. Sizes
are those of ByteDance-Seed/SeedVR: configs_3b/main.yaml and models/video_vae_v3/s8_c16_t4_inflation_sd3.yaml.
"""

import itertools
import math
from dataclasses import dataclass

import torch
import torch.nn.functional as F
from einops import rearrange
from jaxtyping import Float
from torch import Tensor, nn

from oasis.attention.patterns.grid import Grid
from oasis.core.runs.sections import section
from oasis.model.layers import rotary_table, rotate, timestep_embedding
from oasis.model.unshuffle import crop_clip, pad_clip
from oasis.model.vae import upscale_bicubically

SCALE = 4
LATENTS = 16
PATCH = (1, 2, 2)
FREQUENCIES = 256
Cell = tuple[slice, slice, slice]
"""Latent frames, rows and columns of tokens that attend to each other."""


@dataclass(frozen=True, kw_only=True)
class Sizes:
    """Sizes of the network, by default those of the published 3B model.

    In the first `separate` layers the prompt has weights of its own. `prompt`: its tokens and their width; `widths`:
    channels of the VAE, from full size down to latents.
    """

    dim: int = 2560
    heads: int = 20
    layers: int = 32
    separate: int = 10
    prompt: tuple[int, int] = (58, 5120)
    widths: tuple[int, ...] = (128, 256, 512, 512)


class CausalConv(nn.Conv3d):
    """A convolution that sees no later frame. It keeps the last frames of one slice of a clip for the next."""

    past: Tensor | None = None

    def forward(self, input: Float[Tensor, "b i t h w"]) -> Float[Tensor, "b o f y x"]:
        """Filter a slice; before the first one, its first frame is repeated."""
        length, step = self.kernel_size[0], self.stride[0]
        past_frames = input[:, :, :1].expand(-1, -1, length - 1, -1, -1) if self.past is None else self.past
        frames = torch.cat([past_frames, input], dim=2)
        self.past = frames[:, :, frames.shape[2] - max(length - step, 0) :]
        return super().forward(frames)


class FrameNorm(nn.GroupNorm):
    """A group norm of every frame by itself."""

    def __init__(self, channels: int) -> None:
        super().__init__(min(32, channels), channels)

    def forward(self, input: Float[Tensor, "b c t h w"]) -> Float[Tensor, "b c t h w"]:
        """Normalise a clip."""
        frames = super().forward(rearrange(input, "b c t h w -> (b t) c h w"))
        return rearrange(frames, "(b t) c h w -> b c t h w", b=len(input))


class Residual(nn.Module):
    """Two convolutions and a way around them."""

    def __init__(self, channels: int, out: int) -> None:
        super().__init__()
        first, second = CausalConv(channels, out, 3, padding=(0, 1, 1)), CausalConv(out, out, 3, padding=(0, 1, 1))
        self.inner = nn.Sequential(FrameNorm(channels), nn.SiLU(), first, FrameNorm(out), nn.SiLU(), second)
        self.around = nn.Identity() if channels == out else nn.Conv3d(channels, out, 1)

    def forward(self, clip: Float[Tensor, "b i t h w"]) -> Float[Tensor, "b o t h w"]:
        """Filter a slice of a clip."""
        return self.around(clip) + self.inner(clip)


class FrameAttention(nn.Module):
    """Attention with one head, of every frame to itself."""

    def __init__(self, channels: int) -> None:
        super().__init__()
        self.norm = FrameNorm(channels)
        self.qkv, self.out = nn.Linear(channels, 3 * channels), nn.Linear(channels, channels)

    def forward(self, clip: Float[Tensor, "b c t h w"]) -> Float[Tensor, "b c t h w"]:
        """Apply self-attention within every frame."""
        b, _, _, h, _ = clip.shape
        tokens = rearrange(self.norm(clip), "b c t h w -> (b t) 1 (h w) c")
        attended = self.out(F.scaled_dot_product_attention(*self.qkv(tokens).chunk(3, dim=-1)))
        return clip + rearrange(attended, "(b t) 1 (h w) c -> b c t h w", b=b, h=h)


class Upsample(nn.Module):
    """Twice the rows and columns, and `frames` times the frames; the first latent frame stands for one frame."""

    def __init__(self, channels: int, frames: int) -> None:
        super().__init__()
        self.frames = frames
        self.spread = nn.Conv3d(channels, 4 * frames * channels, 1)
        self.smooth = CausalConv(channels, channels, 3, padding=(0, 1, 1))

    def forward(self, clip: Float[Tensor, "b c t h w"]) -> Float[Tensor, "b c f y x"]:
        """Enlarge a slice of a clip."""
        large = rearrange(self.spread(clip), "b (y x f c) t h w -> b c (t f) (h y) (w x)", y=2, x=2, f=self.frames)
        if self.smooth.past is None:
            large = torch.cat([large[:, :, :1], large[:, :, self.frames :]], dim=2)
        return self.smooth(large)


def vae_encoder(widths: tuple[int, ...]) -> nn.Sequential:
    """Return the VAE's encoder: latents have an eighth of the rows and columns and a quarter of the frames."""
    parts: list[nn.Module] = [CausalConv(3, widths[0], 3, padding=(0, 1, 1))]
    for level, (previous, width) in enumerate(zip((widths[0], *widths), widths, strict=False)):
        parts += [Residual(previous, width), Residual(width, width)]
        if level < len(widths) - 1:
            frames = 1 if level == 0 else 2
            kernel = (2 * frames - 1, 3, 3)
            parts += [nn.ZeroPad3d((0, 1, 0, 1, 0, 0)), CausalConv(width, width, kernel, stride=(frames, 2, 2))]
    last = widths[-1]
    parts += [Residual(last, last), FrameAttention(last), Residual(last, last), FrameNorm(last), nn.SiLU()]
    return nn.Sequential(*parts, CausalConv(last, 2 * LATENTS, 3, padding=(0, 1, 1)))


def vae_decoder(widths: tuple[int, ...]) -> nn.Sequential:
    """Return the VAE's decoder."""
    last = widths[-1]
    parts: list[nn.Module] = [CausalConv(LATENTS, last, 3, padding=(0, 1, 1))]
    parts += [Residual(last, last), FrameAttention(last), Residual(last, last)]
    for level, (previous, width) in enumerate(itertools.pairwise((last, *reversed(widths)))):
        parts += [Residual(previous, width), Residual(width, width), Residual(width, width)]
        if level < len(widths) - 1:
            parts.append(Upsample(width, 2 if level < 2 else 1))
    return nn.Sequential(*parts, FrameNorm(widths[0]), nn.SiLU(), CausalConv(widths[0], 3, 3, padding=(0, 1, 1)))


def run_in_slices(part: nn.Module, clip: Float[Tensor, "b c t h w"], frames: int) -> Float[Tensor, "b o f y x"]:
    """Run an encoder or decoder over `frames` frames at a time, one more at first, as the published code does."""
    for module in part.modules():
        if isinstance(module, CausalConv):
            module.past = None
    starts = (0, *range(frames + 1, clip.shape[2], frames))
    slices = (clip[:, :, start:end] for start, end in itertools.pairwise((*starts, clip.shape[2])))
    return torch.cat([part(piece) for piece in slices], dim=2)


class TokenLayer(nn.Module):
    """What a layer does to tokens of one kind, video or prompt, before and after they look at each other."""

    def __init__(self, dim: int, heads: int) -> None:
        super().__init__()
        self.heads = heads
        self.modulation = nn.Parameter(torch.zeros(6, dim))
        self.qkv, self.out = nn.Linear(dim, 3 * dim, bias=False), nn.Linear(dim, dim)
        self.query_norm, self.key_norm = nn.RMSNorm(dim // heads), nn.RMSNorm(dim // heads)
        hidden = 256 * math.ceil(int(8 * dim / 3) / 256)
        self.gate, self.up = nn.Linear(dim, hidden, bias=False), nn.Linear(dim, hidden, bias=False)
        self.down = nn.Linear(hidden, dim, bias=False)

    def queries_keys_values(
        self, tokens: Float[Tensor, "n c"], time: Float[Tensor, "6 c"]
    ) -> list[Float[Tensor, "1 heads n d"]]:
        """Return queries, keys and values."""
        shift, scale, *_ = time + self.modulation
        projected = self.qkv(F.rms_norm(tokens, tokens.shape[-1:]) * (1 + scale) + shift)
        q, k, v = rearrange(projected, "n (part heads d) -> part 1 heads n d", part=3, heads=self.heads)
        return [self.query_norm(q), self.key_norm(k), v]

    def add_attention_and_mlp(
        self, tokens: Float[Tensor, "n c"], attended: Float[Tensor, "1 heads n d"], time: Float[Tensor, "6 c"]
    ) -> Float[Tensor, "n c"]:
        """Return the tokens with what their heads have seen, after the layer's MLP."""
        _, _, attention_gate, shift, scale, mlp_gate = time + self.modulation
        tokens = tokens + attention_gate * self.out(rearrange(attended, "1 heads n d -> n (heads d)"))
        normalised = F.rms_norm(tokens, tokens.shape[-1:]) * (1 + scale) + shift
        return tokens + mlp_gate * self.down(F.silu(self.gate(normalised)) * self.up(normalised))


class Layer(nn.Module):
    """One layer of the transformer."""

    def __init__(self, sizes: Sizes, *, separate: bool) -> None:
        super().__init__()
        self.video = TokenLayer(sizes.dim, sizes.heads)
        self.prompt = TokenLayer(sizes.dim, sizes.heads) if separate else None

    def forward(
        self,
        video: Float[Tensor, "n c"],
        prompt: Float[Tensor, "l c"],
        time: Float[Tensor, "6 c"],
        grid: Grid,
        cells: list[Cell],
    ) -> tuple[Float[Tensor, "n c"], Float[Tensor, "l c"]]:
        """Let tokens look at those of their cell and at the prompt, whose own tokens take the mean over cells."""
        of_prompt = self.prompt or self.video
        q, k, v = self.video.queries_keys_values(video, time)
        table = rotary_table(grid, q.shape[-1], q)
        rotated = (rotate(q, table), rotate(k, table), v)
        parts = [rearrange(x, "1 heads (t h w) d -> t h w heads d", t=grid.t, h=grid.h) for x in rotated]
        prompt_qkv = of_prompt.queries_keys_values(prompt, time)
        video_attended, prompt_attended = torch.empty_like(parts[0]), torch.zeros_like(prompt_qkv[0])
        for cell in cells:
            inside = (rearrange(x[cell], "t h w heads d -> 1 heads (t h w) d") for x in parts)
            query, key, value = (torch.cat(both, dim=2) for both in zip(inside, prompt_qkv, strict=True))
            attended = F.scaled_dot_product_attention(query, key, value)
            video_part = attended[:, :, : -len(prompt)]
            video_attended[cell] = rearrange(video_part, "1 heads n d -> n heads d").view(video_attended[cell].shape)
            prompt_attended += attended[:, :, -len(prompt) :] / len(cells)
        video_attended = rearrange(video_attended, "t h w heads d -> 1 heads (t h w) d")
        video = self.video.add_attention_and_mlp(video, video_attended, time)
        return video, of_prompt.add_attention_and_mlp(prompt, prompt_attended, time)


def window_cells(grid: Grid, *, moved: bool) -> list[Cell]:
    """Return the cells of a layer, 4 x 3 x 3 of a clip of 720p; every second layer has them `moved` by half a cell."""
    to_720p = math.sqrt(45 * 80 / (grid.h * grid.w))
    sizes = (min(grid.t, 30) / 4, round(grid.h * to_720p) / 3, round(grid.w * to_720p) / 3)
    axes = []
    for length, size in zip((grid.t, grid.h, grid.w), map(math.ceil, sizes), strict=True):
        offset = 0.5 if moved and size < length else 0
        inner = {int((number + offset) * size) for number in range(length // size + 1)}
        edges = sorted({0, length, *(edge for edge in inner if edge < length)})
        axes.append([slice(*ends) for ends in itertools.pairwise(edges)])
    frames, rows, columns = axes
    return list(itertools.product(frames, rows, columns))


class Transformer(nn.Module):
    """From noise, latents and a mask to the velocity that turns noise into better latents."""

    def __init__(self, sizes: Sizes) -> None:
        super().__init__()
        self.sizes, dim, patch = sizes, sizes.dim, math.prod(PATCH)
        self.patches = nn.Linear((2 * LATENTS + 1) * patch, dim)
        self.prompt_embedding = nn.Linear(sizes.prompt[1], dim)
        steps = (nn.Linear(FREQUENCIES, dim), nn.SiLU(), nn.Linear(dim, dim), nn.SiLU(), nn.Linear(dim, 6 * dim))
        self.time = nn.Sequential(*steps)
        self.layers = nn.ModuleList(Layer(sizes, separate=number < sizes.separate) for number in range(sizes.layers))
        self.norm, self.out = nn.RMSNorm(dim), nn.Linear(dim, LATENTS * patch)
        self.modulation = nn.Parameter(torch.zeros(2, dim))

    def forward(self, latents: Float[Tensor, "1 i t h w"]) -> Float[Tensor, "1 c t h w"]:
        """Return the velocity at the only step, whose timestep is 1000."""
        _, t, h, w = latents.shape[1:]
        grid = Grid(t, h // 2, w // 2)
        video = self.patches(rearrange(latents, "1 c t (h y) (w x) -> (t h w) (y x c)", y=2, x=2))
        prompt = self.prompt_embedding(latents.new_ones(self.sizes.prompt))
        step = timestep_embedding(latents.new_full((1,), 1000.0), FREQUENCIES).to(latents.dtype)
        time = rearrange(self.time(step), "1 (part c) -> part c", part=6)
        cells = [window_cells(grid, moved=moved) for moved in (False, True)]
        for number, layer in enumerate(self.layers):
            video, prompt = layer(video, prompt, time, grid, cells[number % 2])
        shift, scale = time[:2] + self.modulation
        patches = self.out(self.norm(video) * (1 + scale) + shift)
        return rearrange(patches, "(t h w) (y x c) -> 1 c t (h y) (w x)", t=grid.t, h=grid.h, y=2, x=2)


class SeedVR2(nn.Module):
    """Upscales a clip fourfold in one step."""

    def __init__(self, sizes: Sizes = Sizes()) -> None:
        super().__init__()
        self.encoder, self.decoder = vae_encoder(sizes.widths), vae_decoder(sizes.widths)
        self.transformer = Transformer(sizes)

    @torch.no_grad()
    def forward(self, lq: Float[Tensor, "1 3 t h w"]) -> Float[Tensor, "1 3 t y x"]:
        """Return a clip in [-1, 1] of a clip in [-1, 1] of any length and size."""
        with section("encoder"):
            latents = run_in_slices(self.encoder, upscale_bicubically(pad_clip(lq, SCALE, PATCH), SCALE), 4)[
                :, :LATENTS
            ]
        with section("dit"):
            noise = torch.randn_like(latents)
            latents = noise - self.transformer(torch.cat([noise, latents, torch.ones_like(latents[:, :1])], dim=1))
        with section("decoder"):
            clip = run_in_slices(self.decoder, latents, 1)
        return crop_clip(clip, lq.shape[2:], SCALE).clamp(-1, 1)
