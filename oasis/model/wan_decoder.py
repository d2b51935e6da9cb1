"""Wan2.1's causal video decoder, run one latent frame at a time so that memory does not grow with the clip."""

from collections.abc import Iterable, Iterator, Sequence
from typing import cast

import torch
import torch.nn.functional as F
from einops import rearrange
from jaxtyping import Float
from torch import Tensor, nn

from oasis.errors import UserError
from oasis.model.configs import SPATIAL_STRIDE, WAN_WIDTHS, VAEConfig
from oasis.model.feather import run_in_tiles

PAST = 2  # frames before the present one that a kernel of three frames sees
_EPS = 1e-24  # of the mean square; the official code bounds the norm by 1e-12 instead, which differs only below that
State = tuple[Float[Tensor, "_ 2 _ _ _"], ...]
"""The last two frames that every causal convolution saw, in the order in which they run; of one size in every step."""


class FeatureCache:
    """The state during a step: convolutions take their past from `before` and leave the next step's in `after`.

    Args:
        before: The state before the step. It is None at the start of a clip, whose past is zeros. Its tensors
            are overwritten, so that only one state is in memory.
    """

    def __init__(self, before: State | None) -> None:
        self.before = before
        self.after: list[Tensor] = []

    def prepend_past(self, x: Float[Tensor, "b t h w c"]) -> Float[Tensor, "b s h w c"]:
        """Return the past of the next convolution, then its new frames.

        The state is a copy, so that other frames can be freed; its strides are the same in every step.
        """
        past = x.new_zeros(x.shape[0], PAST, *x.shape[2:]) if self.before is None else self.before[len(self.after)]
        frames = torch.cat([past, x], dim=1)
        latest = frames[:, -PAST:]
        is_first = self.before is None
        self.after.append(latest.clone(memory_format=torch.contiguous_format) if is_first else past.copy_(latest))
        return frames


class Norm(nn.Module):
    """RMS norm over channels; `axes` is how many axes of length one follow the channels in the stored weight."""

    def __init__(self, width: int, axes: int) -> None:
        super().__init__()
        self.gamma = nn.Parameter(torch.ones(width, *(1,) * axes))

    def forward(self, x: Float[Tensor, "... c"]) -> Float[Tensor, "... c"]:
        """Normalise the vector of channels at every position."""
        return F.rms_norm(x, x.shape[-1:], self.gamma.flatten(), _EPS)


def causal_convolution(inputs: int, outputs: int, kernel: tuple[int, int, int] = (3, 3, 3)) -> nn.Conv3d:
    """Return a convolution that keeps rows and columns; its past has to be put before the new frames."""
    return nn.Conv3d(inputs, outputs, kernel, padding=(0, kernel[1] // 2, kernel[2] // 2))


def convolve(layer: nn.Conv3d, x: Float[Tensor, "b s h w c"]) -> Float[Tensor, "b t h w d"]:
    """Convolve frames with channels last.

    Alternatives on a CPU, with 96 to 384 channels and 1 to 4 frames: three frames folded into channels for one 2-D
    convolution took 1.0 to 1.4 times as long, a sum of three 2-D convolutions 0.9 to 1.1 times.
    """
    return rearrange(layer(rearrange(x, "b s h w c -> b c s h w")), "b d t h w -> b t h w d")


class Residual(nn.Module):
    """Residual block: norm, SiLU and causal convolution, twice."""

    def __init__(self, inputs: int, outputs: int) -> None:
        super().__init__()
        self.norm1 = Norm(inputs, 3)
        self.conv1 = causal_convolution(inputs, outputs)
        self.norm2 = Norm(outputs, 3)
        self.conv2 = causal_convolution(outputs, outputs)
        self.conv_shortcut = nn.Identity() if inputs == outputs else causal_convolution(inputs, outputs, (1, 1, 1))

    def forward(self, x: Float[Tensor, "b t h w c"], cache: FeatureCache) -> Float[Tensor, "b t h w d"]:
        """Apply the block to the next frames."""
        hidden = x
        for norm, convolution in ((self.norm1, self.conv1), (self.norm2, self.conv2)):
            # Each assignment frees the previous feature map. These lines set the peak memory of the whole model.
            hidden = norm(hidden)
            hidden = F.silu(hidden)
            hidden = cache.prepend_past(hidden)
            hidden = convolve(convolution, hidden)
        return (convolve(self.conv_shortcut, x) if isinstance(self.conv_shortcut, nn.Conv3d) else x) + hidden


class FrameAttention(nn.Module):
    """Self-attention of one head over all positions of a frame."""

    def __init__(self, width: int) -> None:
        super().__init__()
        self.norm = Norm(width, 2)
        self.to_qkv = nn.Conv2d(width, 3 * width, 1)
        self.proj = nn.Conv2d(width, width, 1)

    def forward(self, x: Float[Tensor, "b t h w c"]) -> Float[Tensor, "b t h w c"]:
        """Attend within every frame.

        Its convolutions of one pixel are matrix products here, which leave channels neighbours in memory: without that
        no fused kernel takes them, and all scores of a frame would be held at once.
        """
        tokens = rearrange(self.norm(x), "b t h w c -> (b t) 1 (h w) c")
        query, key, value = _convolve_pointwise(self.to_qkv, tokens).chunk(3, dim=-1)
        output = _convolve_pointwise(self.proj, F.scaled_dot_product_attention(query, key, value))
        return x + rearrange(output, "(b t) 1 (h w) c -> b t h w c", b=x.shape[0], h=x.shape[2])


def _convolve_pointwise(layer: nn.Conv2d, x: Float[Tensor, "*rows c"]) -> Float[Tensor, "*rows d"]:
    return F.linear(x, layer.weight.flatten(1), layer.bias)


class Middle(nn.Module):
    """Two residual blocks with attention between them."""

    def __init__(self, width: int) -> None:
        super().__init__()
        self.resnets = cast("Sequence[Residual]", nn.ModuleList(Residual(width, width) for _ in range(2)))
        self.attentions = nn.ModuleList([FrameAttention(width)])

    def forward(self, x: Float[Tensor, "b t h w c"], cache: FeatureCache) -> Float[Tensor, "b t h w c"]:
        """Apply the blocks to the next frames."""
        return self.resnets[1](self.attentions[0](self.resnets[0](x, cache)), cache)


class Upsampler(nn.Module):
    """Twice as many rows and columns, half the channels and, where there is a `time_conv`, twice as many frames."""

    def __init__(self, width: int, *, doubles: bool) -> None:
        super().__init__()
        self.resample = nn.Sequential(
            nn.Upsample(scale_factor=2, mode="nearest-exact"), nn.Conv2d(width, width // 2, 3, padding=1)
        )
        self.time_conv = causal_convolution(width, 2 * width, (3, 1, 1)) if doubles else None

    def forward(self, x: Float[Tensor, "b t h w c"], cache: FeatureCache) -> Float[Tensor, "b f y x d"]:
        """Enlarge the next frames; the clip's first one is not doubled, and the frames after it do not see it."""
        if self.time_conv is not None and cache.before is None:
            cache.prepend_past(torch.zeros_like(x))
        elif self.time_conv is not None:
            x = rearrange(convolve(self.time_conv, cache.prepend_past(x)), "b t h w (f c) -> b (t f) h w c", f=2)
        upsampled = self.resample(rearrange(x, "b t h w c -> (b t) c h w"))
        return rearrange(upsampled, "(b t) c h w -> b t h w c", b=x.shape[0])


class Level(nn.Module):
    """Residual blocks of one resolution and, but for the last level, the step to the next.

    It has no `forward`, because a call of a module holds its input until it returns. `Stack` calls the blocks.
    """

    def __init__(self, inputs: int, outputs: int, blocks: int, *, doubles: bool, last: bool) -> None:
        super().__init__()
        residuals = [Residual(outputs if block else inputs, outputs) for block in range(blocks + 1)]
        self.resnets = cast("Sequence[Residual]", nn.ModuleList(residuals))
        upsamplers = [] if last else [Upsampler(outputs, doubles=doubles)]
        self.upsamplers = cast("Sequence[Upsampler]", nn.ModuleList(upsamplers))


# Mean and spread of Wan2.1's latents, per channel: Wan-Video/Wan2.1, wan/modules/vae.py, class WanVAE.
WAN_MEAN = (
    -0.7571, -0.7089, -0.9113, 0.1075, -0.1745, 0.9653, -0.1517, 1.5508,
    0.4134, -0.0715, 0.5517, -0.3632, -0.1922, -0.9497, 0.2503, -0.2921,
)  # fmt: skip
WAN_STD = (
    2.8184, 1.4541, 2.3275, 2.6558, 1.2196, 1.7708, 2.6052, 2.0743,
    3.2687, 2.1526, 2.8652, 1.5579, 1.6382, 1.1253, 2.8251, 1.9160,
)  # fmt: skip
DOUBLING_LEVELS = 2  # levels, from the first, that double the frames


class WanDecoder(nn.Module):
    """The decoder half of Wan2.1's VAE (arXiv 2503.20314); tensors are named as in diffusers' AutoencoderKLWan."""

    def __init__(self, config: VAEConfig) -> None:
        super().__init__()
        if config.channels != len(WAN_MEAN):
            raise UserError(f"the Wan decoder needs {len(WAN_MEAN)} latent channels, got channels={config.channels}")
        self.config = config
        self.post_quant_conv = nn.Conv3d(config.channels, config.channels, 1)
        self.decoder = Stack(config)

    def decode(
        self, latents: Float[Tensor, "b c t h w"], *, tile: tuple[int, int] | None = None, overlap: int = 4
    ) -> Float[Tensor, "b 3 f y x"]:
        """Return the clip of normalised latents, 4t - 3 frames, eight times as high and wide; not clamped.

        With `tile` (rows, columns of latents), tiles that share at least `overlap` are decoded after each other over
        the whole clip and blended, so that memory beyond the clip itself is that of a tile. Tiles are not exact: the
        attention in the middle sees a whole frame. UserError if tiles share half of their size or more.
        """
        if tile is None:
            return torch.cat(list(self.decode_stream(latents.unbind(2))), dim=2)
        frames = 4 * latents.shape[2] - 3
        clip = run_in_tiles(
            lambda part: self.decode_stream(part.unbind(2)), latents, tile, overlap, SPATIAL_STRIDE, frames
        )
        return clip.to(latents)

    def decode_stream(self, latents: Iterable[Float[Tensor, "b c h w"]]) -> Iterator[Float[Tensor, "b 3 f y x"]]:
        """Yield the frames of each normalised latent frame as it comes: one of the first, four of each later one.

        Between two frames only the state is kept, so memory does not grow with the clip. Equal to decoding it whole.
        """
        state: State | None = None
        for latent in latents:
            mean, std = (latent.new_tensor(values)[:, None, None] for values in (WAN_MEAN, WAN_STD))
            scaled = latent * std + mean
            pixels, state = self.decode_first(scaled) if state is None else self.step_in_place(scaled, state)
            yield pixels

    def decode_first(self, latent: Float[Tensor, "b c h w"]) -> tuple[Float[Tensor, "b 3 1 y x"], State]:
        """Return the frame of a clip's first latent frame, in the latents' own scale, and the state after it."""
        return self._decode_frame(latent, FeatureCache(None))

    def step_in_place(self, latent: Float[Tensor, "b c h w"], state: State) -> tuple[Float[Tensor, "b 3 4 y x"], State]:
        """Return the four frames of a later latent frame, in the latents' own scale, and the state after it.

        Shapes are those of every other step and nothing depends on values, so that all steps are one graph: for
        torch.compile and for CUDA graphs. The given state is overwritten; gradients pass through it.
        """
        return self._decode_frame(latent, FeatureCache(state))

    def _decode_frame(
        self, latent: Float[Tensor, "b c h w"], cache: FeatureCache
    ) -> tuple[Float[Tensor, "b 3 f y x"], State]:
        x = convolve(self.post_quant_conv, rearrange(latent, "b c h w -> b 1 h w c"))
        return rearrange(self.decoder(x, cache), "b f y x c -> b c f y x"), tuple(cache.after)


class Stack(nn.Module):
    """The decoder after `post_quant_conv`."""

    def __init__(self, config: VAEConfig) -> None:
        super().__init__()
        outputs = [factor * config.width for factor in WAN_WIDTHS]
        inputs = [outputs[0], *(width // 2 for width in outputs[:-1])]  # an upsampler halves the channels
        self.conv_in = causal_convolution(config.channels, outputs[0])
        self.mid_block = Middle(outputs[0])
        levels = [
            Level(before, after, config.blocks, doubles=level < DOUBLING_LEVELS, last=level == len(outputs) - 1)
            for level, (before, after) in enumerate(zip(inputs, outputs, strict=True))
        ]
        self.up_blocks = cast("Sequence[Level]", nn.ModuleList(levels))
        self.norm_out = Norm(outputs[-1], 3)
        self.conv_out = causal_convolution(outputs[-1], 3)

    def forward(self, x: Float[Tensor, "b 1 h w c"], cache: FeatureCache) -> Float[Tensor, "b f y x 3"]:
        """Decode the next latent frame."""
        x = self.mid_block(convolve(self.conv_in, cache.prepend_past(x)), cache)
        for level in self.up_blocks:
            for block in (*level.resnets, *level.upsamplers):
                x = block(x, cache)
        x = self.norm_out(x)
        x = F.silu(x)
        return convolve(self.conv_out, cache.prepend_past(x))
