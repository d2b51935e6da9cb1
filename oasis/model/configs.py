"""Model configurations as frozen dataclasses, and the named presets."""

from collections.abc import Collection, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Literal

from oasis.attention.patterns.pairs import KERNELS
from oasis.errors import UserError
from oasis.model import legacy

TEMPORAL_STRIDE = 4
SPATIAL_STRIDE = 8
SCALES = (1, 2, 4, 8)
TIMESTEPS = 1000
"""The timestep of pure noise; a timestep divided by it is sigma, the share of noise in the latents."""
WAN_PATCH = (1, 2, 2)
"""Latent frames, rows and columns that one token of Wan2.1 stands for."""
PAPER_WINDOW = "sliding-r1x2x2"
"""The paper's window of 3x5x5 tokens, centred on the query. reports/paper.md says how certain that reading is."""
CELL_WINDOW = "window-3x5x5"
"""Fixed cells of the same size."""
WAN_WIDTHS = (4, 4, 2, 1)
"""Widths of the Wan decoder's levels, in multiples of the base width."""
BACKENDS = tuple(KERNELS)
"""Attention kernels by name."""


@dataclass(frozen=True, kw_only=True)
class DiTConfig:
    """Sizes of the transformer; the names follow Wan2.1's."""

    in_channels: int
    out_channels: int
    dim: int
    heads: int
    layers: int
    ffn_dim: int
    patch: tuple[int, int, int]
    text_dim: int
    text_len: int
    freq_dim: int
    eps: float = 1e-6

    def __post_init__(self) -> None:
        if self.dim % self.heads or (self.dim // self.heads) % 2:
            raise UserError(
                f"dim={self.dim} cannot be split into heads={self.heads} of even width; dim must be a multiple of 2 * "
                "heads"
            )

    @property
    def head_dim(self) -> int:
        """Width of one head."""
        return self.dim // self.heads

    @property
    def local_patterns(self) -> tuple[str, str]:
        """Default candidate patterns for routing: the paper's sliding 3x5x5 window if tokens are as coarse as Wan's."""
        return ("frame", PAPER_WINDOW if self.patch == WAN_PATCH else "window-8x8")


@dataclass(frozen=True, kw_only=True)
class VAEConfig:
    """Sizes of the decoder: `wan` is that of Wan2.1's VAE, `small` and `fast` ours at LQ resolution.

    `fast` reads the latents of `wan`, `small` has its own. `width` is the base width (`wan`) or the trunk's width;
    `blocks` the residual blocks of a level (`wan`) or in all.
    """

    kind: Literal["wan", "small", "fast"]
    channels: int
    width: int
    blocks: int


@dataclass(frozen=True, kw_only=True)
class OasisConfig:
    """The configuration of an OASIS network, which maps an LQ clip to latents and then to an HR clip.

    Attributes:
        name: The model's name, which routing tables refer to.
        scale: The upscaling factor.
        dit: The sizes of the transformer.
        vae: The sizes of the decoder.
        timestep: The fixed timestep, 0..1000. The OASIS paper does not state it, so DOVE's 399 is assumed.
        prompt_tokens: The length of the fixed prompt, which the paper does not state either.
        skip: Whether a linear map from the unshuffled LQ clip to the latents bypasses the transformer.
        velocity: Whether the transformer predicts noise minus clean latents, as in Wan2.1. It requires `skip`.
        colours: Whether the output keeps its `own` low frequencies or takes those of the `input`.
        tile: The frames, rows and columns of the largest LQ clips in training.
    """

    name: str
    scale: int
    dit: DiTConfig
    vae: VAEConfig
    timestep: float
    prompt_tokens: int
    skip: bool
    velocity: bool = False
    colours: Literal["own", "input"] = "own"
    tile: tuple[int, int, int] | None = None

    @property
    def sigma(self) -> float:
        """The share of noise in the latents at its timestep."""
        return self.timestep / TIMESTEPS

    @property
    def clean_share(self) -> float:
        """The weight of the clean latents in the noisy start `z`: 1 - sigma with `velocity` and `skip`, or else 1."""
        return 1 - self.sigma if self.velocity and self.skip else 1.0

    def __post_init__(self) -> None:
        if self.scale not in SCALES:
            raise UserError(f"scale is {self.scale}; choose from {', '.join(map(str, SCALES))}")
        if self.dit.in_channels != unshuffled_channels(self.scale):
            raise UserError(
                f"in_channels is {self.dit.in_channels}, but scale {self.scale} needs "
                f"{unshuffled_channels(self.scale)}, the number of channels after pixel-unshuffle"
            )
        if self.dit.out_channels != self.vae.channels:
            raise UserError(
                f"out_channels is {self.dit.out_channels}, but must equal the decoder's {self.vae.channels} latent "
                "channels"
            )


def with_stored_window(defaults: Sequence[str], stored: Collection[str]) -> tuple[str, ...]:
    """Return default pattern names, with fixed cells for the sliding window if a stored run or routing has cells."""
    keeps_cells = CELL_WINDOW in stored and PAPER_WINDOW not in stored
    return tuple(CELL_WINDOW if keeps_cells and name == PAPER_WINDOW else name for name in defaults)


def unshuffled_channels(scale: int) -> int:
    """Channels that pixel-unshuffle makes of an LQ clip: 3 colours x (8/scale)^2 pixels x 4 frames."""
    return 3 * (SPATIAL_STRIDE // scale) ** 2 * TEMPORAL_STRIDE


PIXELS = unshuffled_channels(1)
"""The number of full-resolution pixel values per position of the latent grid."""


TINY = OasisConfig(
    name="oasis-tiny",
    scale=4,
    dit=DiTConfig(
        in_channels=48,
        out_channels=192,
        dim=192,
        heads=8,
        layers=8,
        ffn_dim=512,
        patch=(1, 1, 1),
        text_dim=32,
        text_len=8,
        freq_dim=32,
    ),
    vae=VAEConfig(kind="small", channels=192, width=64, blocks=6),
    timestep=399.0,
    prompt_tokens=3,
    skip=True,
)

WAN_1_3B = OasisConfig(
    name="oasis-wan-1.3b",
    scale=4,
    dit=DiTConfig(
        in_channels=48,
        out_channels=16,
        dim=1536,
        heads=12,
        layers=30,
        ffn_dim=8960,
        patch=WAN_PATCH,
        text_dim=4096,
        text_len=512,
        freq_dim=256,
    ),
    vae=VAEConfig(kind="wan", channels=16, width=96, blocks=2),
    timestep=399.0,
    prompt_tokens=64,
    skip=True,
    velocity=True,
)

WAN_1_3B_FAST = replace(
    WAN_1_3B, name="oasis-wan-1.3b-fast", vae=VAEConfig(kind="fast", channels=16, width=192, blocks=8)
)

WAN_SMALL = replace(
    WAN_1_3B,
    name="oasis-wan-small",
    dit=replace(WAN_1_3B.dit, dim=96, heads=4, layers=4, ffn_dim=128, text_dim=16, freq_dim=32),
    vae=replace(WAN_1_3B.vae, width=7, blocks=1),
    prompt_tokens=1,
)
"""A miniature Wan2.1 with a million parameters in total, which `oasis pretrain` can train on a CPU."""

PRESETS = {"tiny": TINY, "wan-1.3b": WAN_1_3B, "wan-1.3b-fast": WAN_1_3B_FAST}
TRAINED = ("tiny", "tiny-routed")
"""The bundled checkpoints. The second is the first, fine-tuned with its routing."""
SMALL_WAN = Path(__file__).parents[1] / "assets" / "wan-small"
"""The weights of `WAN_SMALL` in this package, as a folder of diffusers."""
MODELS = (*TRAINED, *(f"random-{preset}" for preset in PRESETS), *legacy.MODELS)
"""The names that `oasis.model.loading.load_model` knows."""
