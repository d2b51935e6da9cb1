"""DOVER's network: a technical branch on fragments, and an aesthetic branch on whole frames.

The technical branch is a Video Swin (Liu et al. 2022, sections 3.1 and 3.2) whose position bias depends on the fragment
that a token comes from (FAST-VQA, Wu et al. 2022, section 3.3). The aesthetic one is a ConvNeXt (Liu et al. 2022) with
kernels inflated in time. Names, order and sizes follow VQAssessment/DOVER@f1ddc96; outputs were compared. There is no
batch axis.
"""

import itertools
from collections import OrderedDict
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from typing import Any

import torch
import torch.nn.functional as F
from einops import rearrange
from jaxtyping import Float, Int, UInt8
from timm.layers.mlp import Mlp
from torch import Tensor, nn
from torchvision.models.swin_transformer import PatchMerging, SwinTransformerBlock
from torchvision.models.video.swin_transformer import PatchEmbed3d, ShiftedWindowAttention3d

from oasis.score.metrics.loading import fill_network, load_tensors, naming_wrong_file

MEAN, STD = (123.675, 116.28, 103.53), (58.395, 57.12, 57.375)
EPS = 1e-6
Size = tuple[int, int, int]
MASKED = -100.0
WINDOWS_AT_ONCE = 4  # windows per call on a CPU: the bias of all 128 windows of the first stage would take 240 MB
TOKENS_AT_ONCE = 1024  # tokens per call of an MLP on a CPU, so that its hidden layer stays in the cache


def _in_parts(mlp: Callable[[Tensor], Tensor], x: Float[Tensor, "t h w c"]) -> Float[Tensor, "t h w c"]:
    if not x.is_cpu:
        return mlp(x)
    return torch.cat([mlp(part) for part in x.flatten(0, -2).split(TOKENS_AT_ONCE)]).view(x.shape)


class ChannelNorm(nn.LayerNorm):
    """Layer norm over the channels of "c t h w"."""

    def __init__(self, dim: int) -> None:
        super().__init__(dim, eps=EPS)

    def forward(self, input: Float[Tensor, "c t h w"]) -> Float[Tensor, "c t h w"]:
        """Normalise every position."""
        return rearrange(super().forward(rearrange(input, "c t h w -> t h w c")), "t h w c -> c t h w")


class ConvBlock(nn.Module):
    """A depthwise convolution, two linear layers and a scale per channel, added to the input."""

    def __init__(self, dim: int, frames: int) -> None:
        super().__init__()
        self.dwconv = nn.Conv3d(dim, dim, (frames, 7, 7), padding=(frames // 2, 3, 3), groups=dim)
        self.norm = nn.LayerNorm(dim, eps=EPS)
        self.pwconv1 = nn.Linear(dim, 4 * dim)
        self.pwconv2 = nn.Linear(4 * dim, dim)
        self.gamma = nn.Parameter(torch.ones(dim))

    def forward(self, x: Float[Tensor, "c t h w"]) -> Float[Tensor, "c t h w"]:
        """Apply the block."""
        y = self.dwconv(x[None].contiguous(memory_format=torch.channels_last_3d))[0]
        y = _in_parts(self._mlp, rearrange(y, "c t h w -> t h w c"))
        return x + rearrange(y, "t h w c -> c t h w")

    def _mlp(self, x: Float[Tensor, "*n c"]) -> Float[Tensor, "*n c"]:
        return self.gamma * self.pwconv2(F.gelu(self.pwconv1(self.norm(x))))


class ConvNeXt3D(nn.Module):
    """Four stages of blocks; every third block, from the second on, has kernels of 3 frames, the others of one."""

    def __init__(self, depths: tuple[int, ...], dims: tuple[int, ...]) -> None:
        super().__init__()
        stem = nn.Sequential(nn.Conv3d(3, dims[0], (2, 4, 4), stride=(2, 4, 4)), ChannelNorm(dims[0]))
        halvings = (
            nn.Sequential(ChannelNorm(before), nn.Conv3d(before, after, (1, 2, 2), stride=(1, 2, 2)))
            for before, after in itertools.pairwise(dims)
        )
        self.downsample_layers = nn.ModuleList([stem, *halvings])
        self.stages = nn.ModuleList(
            nn.Sequential(*(ConvBlock(dim, frames=3 if number % 3 == 1 else 1) for number in range(depth)))
            for depth, dim in zip(depths, dims, strict=True)
        )
        self.norm = ChannelNorm(dims[-1])

    def forward(self, x: Float[Tensor, "3 t h w"]) -> Float[Tensor, "c t2 h32 w32"]:
        """Return features of normalised RGB."""
        for downsample, stage in zip(self.downsample_layers, self.stages, strict=True):
            x = stage(downsample(x))
        return self.norm(x)


class FragmentAttention(ShiftedWindowAttention3d):
    """Attention inside windows, with biases for tokens of the same fragment and others for those of different ones."""

    def __init__(self, *sizes: Any, fragments: bool, **options: Any) -> None:
        super().__init__(*sizes, **options)
        table = self.relative_position_bias_table
        self.fragment_position_bias_table = nn.Parameter(torch.zeros_like(table)) if fragments else None

    def forward(self, x: Float[Tensor, "t h w c"]) -> Float[Tensor, "t h w c"]:
        """Attend within windows; tokens that the cyclic shift brought together do not see each other."""
        length, height, width, _ = x.shape
        a, b, c = window = [min(sides) for sides in zip(x.shape, self.window_size, strict=False)]
        axes = zip(self.shift_size, x.shape, window, strict=False)
        shift = [step if side > inner else 0 for step, side, inner in axes]
        x = F.pad(x, (0, 0, 0, -width % c, 0, -height % b, 0, -length % a))
        t, h, w, _ = x.shape

        def windows(tensor: Tensor) -> Tensor:
            moved = torch.roll(tensor, [-step for step in shift], (0, 1, 2))
            return rearrange(moved, "(t a) (h b) (w c) d -> (t h w) (a b c) d", a=a, b=b, c=c)

        with x.device:
            positions = fragment_positions((t, h, w), window, shift)
        x = self._attend(windows(x), windows(positions.to(x)))
        x = rearrange(x, "(t h w) (a b c) d -> (t a) (h b) (w c) d", a=a, b=b, c=c, t=t // a, h=h // b)
        return torch.roll(x, shift, (0, 1, 2))[:length, :height, :width]

    def _attend(self, x: Float[Tensor, "w n c"], position: Float[Tensor, "w n 3"]) -> Float[Tensor, "w n c"]:
        # The official code uses the first rows of the full index even if the window was shrunk to a small feature map.
        index = self.relative_position_index[: x.shape[1], : x.shape[1]]
        across = rearrange(self.relative_position_bias_table[index], "n m heads -> heads n m").contiguous()
        same = self.fragment_position_bias_table
        within = across if same is None else rearrange(same[index], "n m heads -> heads n m").contiguous()
        out = []
        count = WINDOWS_AT_ONCE if x.is_cpu else len(x)
        for tokens, some in zip(x.split(count), position.split(count), strict=True):
            q, k, v = rearrange(self.qkv(tokens), "w n (qkv heads d) -> qkv w heads n d", qkv=3, heads=self.num_heads)
            row, column, border = (
                each[:, None, :, None] - each[:, None, None] for each in some.movedim(-1, 0).contiguous()
            )
            # The distance may exceed 1 fragment, so that this extrapolates, as the authors' code does.
            bias = torch.lerp(within, across, row.abs_().add_(column.abs_()))
            bias.add_(border.ne_(0), alpha=MASKED)
            attended = F.scaled_dot_product_attention(q, k, v, attn_mask=bias)
            out.append(self.proj(rearrange(attended, "w heads n d -> w n (heads d)")))
        return torch.cat(out)


def fragment_positions(size: Sequence[int], window: Sequence[int], shift: Sequence[int]) -> Int[Tensor, "t h w 3"]:
    """Return each token's fragment row and column, and a code for the borders that the cyclic shift wraps it over.

    There are as many fragments, evenly spaced, as a window has rows and columns.
    """
    t, h, w = torch.meshgrid(*map(torch.arange, size), indexing="ij")
    carried = 4 * (t < shift[0]) + 2 * (h < shift[1]) + (w < shift[2])
    return torch.stack([h * window[1] // size[1], w * window[2] // size[2], carried], dim=-1)


class SwinBlock(SwinTransformerBlock):
    """torchvision's block with `FragmentAttention`, and with an MLP that is named as the authors name it."""

    def __init__(self, dim: int, heads: int, window: list[int], shift: list[int], *, fragments: bool) -> None:
        super().__init__(dim, heads, window, shift, attn_layer=partial(FragmentAttention, fragments=fragments))
        self.mlp = Mlp(dim, 4 * dim)

    def forward(self, x: Float[Tensor, "t h w c"]) -> Float[Tensor, "t h w c"]:
        """Apply the block."""
        x = x + self.attn(self.norm1(x))
        return x + _in_parts(self.mlp, self.norm2(x))


class SwinTransformer3D(nn.Module):
    """Stages of window attention over a clip of fragments, every second block with shifted windows.

    The last stage ignores fragments. Between stages each 2x2 tokens become one of twice the channels.
    """

    def __init__(self, dim: int, depths: tuple[int, ...], heads: tuple[int, ...], window: Size) -> None:
        super().__init__()
        last = len(depths) - 1
        self.patch_embed = PatchEmbed3d([2, 4, 4], embed_dim=dim, norm_layer=nn.LayerNorm)
        self.layers = nn.Sequential()
        for number, depth in enumerate(depths):
            wide = dim * 2**number
            fragments = number < last
            shifts = ([side // 2 if block % 2 else 0 for side in window] for block in range(depth))
            blocks = [SwinBlock(wide, heads[number], list(window), shift, fragments=fragments) for shift in shifts]
            stage = nn.Sequential(OrderedDict(blocks=nn.Sequential(*blocks)))
            if fragments:
                stage.add_module("downsample", PatchMerging(wide))
            self.layers.append(stage)
        self.norm = nn.LayerNorm(dim * 2**last)

    def forward(self, x: Float[Tensor, "3 t h w"]) -> Float[Tensor, "c t2 h32 w32"]:
        """Return features of normalised RGB."""
        return rearrange(self.norm(self.layers(self.patch_embed(x[None])[0])), "t h w c -> c t h w")


def quality_head(dim: int, hidden: int) -> nn.Sequential:
    """Return two linear layers at every position of the feature map, with GELU between them."""
    return nn.Sequential(OrderedDict(fc_hid=nn.Conv3d(dim, hidden, 1), gelu=nn.GELU(), fc_last=nn.Conv3d(hidden, 1, 1)))


class Dover(nn.Module):
    """The technical branch scores fragments, the aesthetic one whole frames. A score is the mean of a branch's map."""

    def __init__(self, technical: SwinTransformer3D, aesthetic: ConvNeXt3D, *, hidden: int) -> None:
        super().__init__()
        self.technical_backbone = technical
        self.aesthetic_backbone = aesthetic
        self.technical_head = quality_head(technical.norm.normalized_shape[0], hidden)
        self.aesthetic_head = quality_head(aesthetic.norm.normalized_shape[0], hidden)

    def technical(self, clip: UInt8[Tensor, "3 t h w"]) -> Float[Tensor, "1 t2 h32 w32"]:
        """Return the technical branch's score map of an RGB clip."""
        return self.technical_head(self.technical_backbone(normalise(clip)))

    def aesthetic(self, clip: UInt8[Tensor, "3 t h w"]) -> Float[Tensor, "1 t2 h32 w32"]:
        """Return the aesthetic branch's score map of an RGB clip."""
        return self.aesthetic_head(self.aesthetic_backbone(normalise(clip)))


def empty_network() -> Dover:
    """Return the network of dover.yml (Swin-T, ConvNeXt-T) without weights, on the meta device."""
    with torch.device("meta"):
        technical = SwinTransformer3D(96, depths=(2, 2, 6, 2), heads=(3, 6, 12, 24), window=(8, 7, 7))
        aesthetic = ConvNeXt3D(depths=(3, 3, 9, 3), dims=(96, 192, 384, 768))
        return Dover(technical, aesthetic, hidden=64).eval()


def load_dover(path: Path) -> Dover:
    """Return the network with the authors' weights (DOVER.pth: a plain dict of tensors).

    Raises ValueError if it is anything else.
    """
    network = empty_network()
    with naming_wrong_file(path, "DOVER with the official parameter names"):
        fill_network(network, load_tensors(path))
    return network


class FasterVqa(nn.Module):
    """FasterVQA: window attention over fragments and a score per position, with the official parameter names."""

    def __init__(self) -> None:
        super().__init__()
        self.fragments_backbone = SwinTransformer3D(96, depths=(2, 2, 6, 2), heads=(3, 6, 12, 24), window=(8, 7, 7))
        self.vqa_head = quality_head(768, 64)

    def forward(self, clip: UInt8[Tensor, "3 t h w"]) -> Float[Tensor, "1 t2 h32 w32"]:
        """Return the score map of an RGB clip."""
        scores: Tensor = self.vqa_head(self.fragments_backbone(normalise(clip)))
        return scores


def load_fastervqa(path: Path) -> nn.Module:
    """Return the network with the authors' weights (FAST_VQA_3D_1_1.pth). Raises ValueError if it is anything else."""
    with torch.device("meta"):
        network = FasterVqa()
    with naming_wrong_file(path, "FasterVQA with the official parameter names"):
        return fill_network(network, load_tensors(path)["state_dict"])


def normalise(clip: UInt8[Tensor, "3 t h w"]) -> Float[Tensor, "3 t h w"]:
    """Normalise RGB in 0..255 with ImageNet's mean and standard deviation."""
    mean, std = (torch.tensor(values, device=clip.device).view(3, 1, 1, 1) for values in (MEAN, STD))
    return (clip - mean) / std
