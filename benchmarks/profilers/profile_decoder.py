"""Benchmark the Wan decoder against that of diffusers, streamed, whole and tiled: time, peak memory and seam error.

Example: profile_decoder.py --latents 3x8x12 --latents 6x8x12 --tile 8x8 --overlap 2 --threads 1 --csv decoder.csv

Arguments:
    --latents TxHxW...  frames, rows, columns of latents (default: 3x8x12)
    --width N={width}          base width, by default that of Wan2.1
    --vae FILE          weights of a Wan VAE (.safetensors), random by default
    --tile HxW=8x8      tile size, in rows and columns of latents
    --overlap INT=2     overlap between tiles, in latents
    --compile           add streaming with a compiled step
    --graph             add streaming with a step replayed as a CUDA graph (CUDA only)
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from itertools import pairwise
from pathlib import Path
from typing import Any, Literal, NamedTuple, get_args

import torch
from profiler import Profile, run_profiler
from torch import Tensor

from oasis.cli.values import parse_sizes
from oasis.core.runs.timing.results import TimingSetting
from oasis.model import cuda_graphs, tensors
from oasis.model.checkpoint import load_decoder
from oasis.model.configs import SPATIAL_STRIDE, WAN_1_3B, VAEConfig
from oasis.model.feather import tile_spans
from oasis.model.wan_decoder import WanDecoder

Size = tuple[int, int, int]
"""Frames, rows and columns of latents."""
Mode = Literal["diffusers", "streamed", "whole", "tiles", "compiled", "graphed"]


@dataclass(frozen=True, kw_only=True)
class DecoderCandidate:
    """A decoding mode: `whole` joins the frames; `streamed`, `compiled` and `graphed` drop them as they come.

    `vae` is the file of a VAE's weights; None is random ones, the same for every candidate.
    """

    mode: Mode
    width: int
    tile: tuple[int, int]
    overlap: int
    vae: Path | None
    setting: TimingSetting

    @property
    def name(self) -> str:
        """The name of a row's subject."""
        return f"tiles {self.tile[0]}x{self.tile[1]} sharing {self.overlap}" if self.mode == "tiles" else self.mode


class Band(NamedTuple):
    """Errors of pixels whose distance to the nearest seam is from `start` up to but without `stop`.

    They are shares of the standard deviation of the clip decoded whole: their mean and the largest.
    """

    start: int
    stop: int
    mean: float
    max: float


def build_decoder(candidate: DecoderCandidate) -> WanDecoder:
    """Return the decoder of a candidate, with the weights of its file or random ones."""
    config = VAEConfig(kind="wan", channels=WAN_1_3B.vae.channels, width=candidate.width, blocks=WAN_1_3B.vae.blocks)
    with torch.random.fork_rng(devices=[]):
        torch.default_generator.manual_seed(0)  # torch.manual_seed would seed other devices too
        network = WanDecoder(config)
    if candidate.vae is not None:
        weights = tensors.read(candidate.vae)
        load_decoder(network, weights, "official" if "conv2.weight" in weights else "diffusers")
    return network.eval().requires_grad_(False).to(candidate.setting.device, getattr(torch, candidate.setting.dtype))


def random_latents(candidate: DecoderCandidate, size: Size) -> Tensor:
    """Return random latents, the same for every candidate."""
    noise = torch.randn((1, WAN_1_3B.vae.channels, *size), generator=torch.Generator().manual_seed(0))
    return noise.to(candidate.setting.device, getattr(torch, candidate.setting.dtype))


def decoding_call(candidate: DecoderCandidate, size: Size) -> Callable[[], Any]:
    """Return a function without arguments that decodes a clip of `size` once."""
    network, z = build_decoder(candidate), random_latents(candidate, size)
    if candidate.mode == "diffusers":
        return _diffusers_decoding_call(network, z)
    if candidate.mode == "compiled":
        compiled = torch.compile(network.step_in_place, dynamic=False)
        setattr(network, "step_in_place", compiled)  # noqa: B010 (a method, to mypy)
    if candidate.mode == "graphed":
        cuda_graphs.capture_decoder_steps(network)

    @torch.no_grad()
    def decode_once() -> None:
        if candidate.mode in ("tiles", "whole"):
            tile = candidate.tile if candidate.mode == "tiles" else None
            network.decode(z, tile=tile, overlap=candidate.overlap)
        else:
            for _ in network.decode_stream(z.unbind(2)):
                pass

    return decode_once


def time_decoders(timings: Profile, candidates: Sequence[DecoderCandidate], sizes: Sequence[Size]) -> Profile:
    """Time every candidate on every size; the first one is the baseline, and calls of a round follow each other."""
    by_name = {candidate.name: candidate for candidate in candidates}
    # A replay allocates nothing: its memory was taken before.
    measured = {name: variant for name, variant in by_name.items() if variant.mode != "graphed"}
    for size in sizes:
        timings.time(
            {name: decoding_call(candidate, size) for name, candidate in by_name.items()},
            {name: {"subject": name, "backend": candidate.mode} for name, candidate in by_name.items()},
            {name: (decoding_call, candidate, size) for name, candidate in measured.items()},
            what="decoder",
            case="x".join(map(str, size)),
            baseline=candidates[0].name,
            frames=4 * size[0] - 3,
        )
    return timings


@torch.no_grad()
def seam_errors(candidate: DecoderCandidate, size: Size) -> list[Band]:
    """Return the errors of decoding in tiles, against decoding whole, by distance from the nearest seam in pixels.

    A seam is the middle of what two tiles share. Bands are one latent wide; there are none where one tile is enough.
    """
    network, z = build_decoder(candidate), random_latents(candidate, size)
    whole = network.decode(z).float()
    error = (network.decode(z, tile=candidate.tile, overlap=candidate.overlap).float() - whole).abs() / whole.std()
    rows, columns = (
        _distances_to_seams(tile_spans(length, side, candidate.overlap), length)
        for length, side in zip(size[1:], candidate.tile, strict=True)
    )
    distance = torch.minimum(rows[:, None], columns).to(error.device)
    if not distance.isfinite().all():
        return []
    bands = []
    for start in range(0, int(distance.max()) + 1, SPATIAL_STRIDE):
        inside = error[..., (distance >= start) & (distance < start + SPATIAL_STRIDE)]
        if inside.numel():
            bands.append(Band(start, start + SPATIAL_STRIDE, float(inside.mean()), float(inside.max())))
    return bands


def _distances_to_seams(tiles: list[slice], length: int) -> Tensor:
    """Return how far each pixel of an axis lies from the nearest seam; infinite where there is none."""
    seams = [SPATIAL_STRIDE * (left.stop + right.start) / 2 for left, right in pairwise(tiles)]
    positions = torch.arange(length * SPATIAL_STRIDE) + 0.5
    return (positions[:, None] - torch.tensor([*seams, float("inf")])).abs().amin(1)


def _diffusers_decoding_call(network: WanDecoder, z: Tensor) -> Callable[[], Any]:
    from diffusers import AutoencoderKLWan  # slow to import

    sizes = network.config
    with torch.device("meta"):
        vae: Any = AutoencoderKLWan(base_dim=sizes.width, z_dim=sizes.channels, num_res_blocks=sizes.blocks)
    del vae.encoder, vae.quant_conv  # no part of decoding
    vae.load_state_dict(network.state_dict(), assign=True)
    vae.eval().requires_grad_(False)

    @torch.no_grad()
    def decode_once() -> None:
        vae.decode(z, return_dict=False)

    return decode_once


def profile_decoder(
    timings: Profile,
    latents: list[str] | None,
    width: int,
    vae: Path | None,
    tile: str,
    overlap: int,
    compile: bool,
    graph: bool,
) -> list[str]:
    cases = [parse_sizes("--latents", text, 3) for text in latents or ["3x8x12"]]
    tiles = DecoderCandidate(
        mode="tiles",
        width=width,
        tile=parse_sizes("--tile", tile, 2),
        overlap=overlap,
        vae=vae,
        setting=timings.setting,
    )
    enabled = {"compiled": compile, "graphed": graph}
    candidates = [replace(tiles, mode=mode) for mode in get_args(Mode) if enabled.get(mode, True)]
    title = "RANDOM WEIGHTS" if vae is None else f"weights of {vae.name}"
    print(f"{title}, random latents; base width {width}")
    seams = [line for case in cases for line in seam_lines(tiles, case)]  # first, because it refuses wrong tiles
    time_decoders(timings, candidates, cases)
    timings.about["weights"] = title
    by_frame = [
        f"{row.subject} on {row.case}: {row.p50 / int(row.case.split('x')[0]):.4f} s per latent frame, "
        f"{row.ratio:.3f} of diffusers'"
        for row in timings.rows
    ]
    return [*by_frame, *seams]


def seam_lines(tiles: DecoderCandidate, case: Size) -> list[str]:
    name = f"{tiles.name} on {'x'.join(map(str, case))}"
    lines = [
        f"{name}: {band.start} to {band.stop} pixels from a seam, mean error {band.mean:.2g}, maximum {band.max:.2g}"
        for band in seam_errors(tiles, case)
    ]
    return (
        [*lines, f"{name}: errors are in standard deviations of the untiled output"] if lines else [f"{name}: no seam"]
    )


if __name__ == "__main__":
    raise SystemExit(run_profiler(__doc__, profile_decoder, width=WAN_1_3B.vae.width))
