"""Initialise a model for training: closed form (tiny), pretrained backbone, random weights or a checkpoint."""

import warnings
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Literal, NamedTuple

import torch
import torch.nn.functional as F
from einops import rearrange, reduce
from jaxtyping import Float
from torch import Tensor, nn
from tqdm import tqdm

from oasis.errors import UserError
from oasis.model import tensors
from oasis.model.checkpoint import Naming, convert_dit_state, load_decoder, read_published
from oasis.model.dit import DiT
from oasis.model.loading import build, load_model
from oasis.model.oasis import Oasis
from oasis.model.skip import LinearSkip
from oasis.model.unshuffle import unshuffle
from oasis.model.vae import LATENT_SCALE, SmallVAE, principal_components
from oasis.model.wan_decoder import WanDecoder
from oasis.routing import RoutingTable
from oasis.train.dataset import Batch, Corpus, CropSource
from oasis.train.encoder import WanEncoder
from oasis.train.stages import CropSize, Preset

FIT_BATCHES = 60
_FITTING_SEED, _REOPENING_SEED = 1_000_000, 2_000_000  # added to the seed, for other crops than the first stage's
REOPENING_CROPS = 32
INITIAL_QUERY_GAIN = 2.0
"""First gain of the query norms. At 1, attention of untrained heads is near uniform, its gradients are weak, and heads
stay uniform for hundreds of steps."""
Sample = tuple[Float[Tensor, "n i"], Float[Tensor, "n o"]]
"""Rows of inputs, and the outputs of each."""
RIDGE = 1e-4
"""Ridge of the pixel-to-latent fits. With less, large weights cancel each other, which fails in bfloat16."""


def new_model(preset: Preset, source: CropSource, sizes: tuple[CropSize, ...], seed: int) -> Oasis:
    """Return a random network; one with a small VAE starts from closed forms, fitted to the largest crops."""
    torch.manual_seed(seed)
    if preset.config.vae.kind == "small":
        model = Oasis(preset.config)
        initialise_in_closed_form(model, [(batch.lq, batch.clean) for batch in _fitting_batches(source, sizes, seed)])
    else:
        model = build(preset.config)
        _clear_skip(model)
    return model


def load_trained_model(model: str, routing: Path | None, preset: Preset) -> Oasis:
    """Return "tiny" or the model of a folder, ready for more training, routed if a table is given."""
    loaded, _, trained = load_model(model, RoutingTable.load(routing) if routing else None)
    if loaded.config.name != preset.config.name:
        raise UserError(
            f"--start {model} is {loaded.config.name}, but the preset trains {preset.config.name}; choose a matching "
            "--preset"
        )
    if preset.config.velocity and not (loaded.config.velocity or trained):
        warnings.warn(
            f"--start {model} treats Wan's velocity as the clean latents; "
            "run `oasis convert` again for a much better initialisation",
            stacklevel=2,
        )
    loaded.unfold_constants()
    return loaded


@torch.no_grad()
def reopen_gates(model: Oasis, source: CropSource, size: CropSize, seed: int) -> None:
    """Reparametrise a small model without changing its output: reset gates to 1, and rescale to the new errors.

    Training leaves some gates nearly closed, and an output scaled to small errors; from there new degradations are
    learned several times more slowly.
    """
    vae, skip = model.vae, model.skip
    if skip is None or not isinstance(vae, SmallVAE):
        return
    modulation = model.condition().modulation
    for layer, block in enumerate(model.dit.blocks):
        for gate, last in ((2, block.self_attention.output), (5, block.mlp.down)):
            scale = modulation[layer, gate].flatten()
            last.weight.mul_(scale[:, None])
            last.bias.mul_(scale)
            block.modulation[0, gate] += 1 - scale
    sizes = (replace(size, batch=REOPENING_CROPS),)
    batch = Corpus(source, sizes, seed + _REOPENING_SEED, probability=lambda number: 1.0).batch(0)
    residual = vae.encode(batch.clean) - skip(unshuffle(batch.lq, model.scale))
    residual_std = residual.square().mean(dim=(0, 2, 3, 4)).sqrt()
    output = model.dit.head.projection
    output.weight.mul_((skip.residual_std / residual_std)[:, None])
    output.bias.mul_(skip.residual_std / residual_std)
    skip.residual_std.copy_(residual_std)


def load_vae(model: Oasis, path: Path, names: Naming | None = None) -> None:
    """Fill a decoder from its file, the Wan decoder from a VAE's; `names`: the tensors' naming, by default detected."""
    if isinstance(model.vae, SmallVAE):
        raise UserError(
            f"--vae only applies to models that use Wan's latents; remove it for {model.config.name}, which has its own"
        )
    if isinstance(model.vae, WanDecoder):
        read_published(path, names, partial(load_decoder, model.vae))
        return
    try:
        model.vae.load_state_dict(tensors.read(path))
    except RuntimeError as error:
        raise UserError(f"{path}: {error}") from error


def load_backbone(
    model: Oasis,
    path: Path,
    source: CropSource,
    sizes: tuple[CropSize, ...],
    seed: int,
    *,
    embedding: Literal["least-squares", "random"],
    names: Naming | None = None,
    encoder: WanEncoder | None = None,
) -> Tensor | None:
    """Load Wan2.1's weights into the transformer, except the patch embedding, which takes pixels here.

    With `embedding="least-squares"`, the patch embedding is the pretrained one composed with the best linear map from a
    patch's pixels to its latents. The skip is fitted to the same crops, and its R^2 per latent channel is returned;
    crops without latents need `encoder`. With `"random"`, a baseline, the embedding is initialised as in an untrained
    Wan2.1 and the skip outputs 0. `names` is the naming scheme of the tensors, detected by default.
    """
    config = model.config.dit
    with torch.device("meta"):
        pretrained_dit = DiT(replace(config, in_channels=config.out_channels))
    state = read_published(path, names, partial(convert_dit_state, pretrained_dit))
    pretrained = pretrained_dit.patch_embedding.to_empty(device="cpu")
    pretrained.load_state_dict({part: state.pop(f"patch_embedding.{part}") for part in ("weight", "bias")})
    model.dit.load_state_dict(state, strict=False)  # all but the patch embedding, which has another shape here
    if embedding == "random":
        initialise_randomly(model.dit.patch_embedding, seed)
        _clear_skip(model)
        return None
    batches = _fitting_batches(source, sizes, seed)
    pairs = [(unshuffle(batch.lq, model.scale), _latents_of(batch, encoder)) for batch in batches]
    return fit_to_latents(model, pretrained, pairs)


@torch.no_grad()
def fit_to_latents(model: Oasis, pretrained: nn.Conv3d, pairs: Sequence[tuple[Tensor, Tensor]]) -> Float[Tensor, "c"]:
    """Fit patch embedding and skip to pairs of unshuffled LQ clips and clean latents; return R^2 per latent channel.

    `pretrained`: the patch embedding that reads latents.
    """
    patch, share = model.config.dit.patch, model.config.clean_share
    samples = ((_rows_of_patches(folded, patch), share * _rows_of_patches(latents, patch)) for folded, latents in pairs)
    fit = least_squares(samples, RIDGE)
    compose_embedding(model.dit.patch_embedding, pretrained, fit)
    if model.skip is None:
        return reduce(fit.explained, "(c positions) -> c", "mean", c=pretrained.in_channels)
    return fit_skip(model.skip, [folded for folded, _ in pairs], [latents for _, latents in pairs])


@torch.no_grad()
def _clear_skip(model: Oasis) -> None:
    """Make an unfitted skip output 0, the mean of normalised latents."""
    if model.skip is not None:
        for parameter in model.skip.parameters():
            parameter.zero_()
        model.skip.residual_std.fill_(1)


def _latents_of(batch: Batch, encoder: WanEncoder | None) -> Float[Tensor, "b c t h w"]:
    if batch.latents is not None:
        return batch.latents
    if encoder is None:
        raise UserError(
            "--backbone fits the patch embedding to latents; pass --encoder, use shards with latents (oasis shards "
            "--encoder), or pass --embedding random"
        )
    return encoder.encode(batch.clean.to(encoder.device)).cpu()


def _rows_of_patches(x: Float[Tensor, "b c t h w"], patch: tuple[int, int, int]) -> Float[Tensor, "n p"]:
    pt, ph, pw = patch
    return rearrange(x, "b c (t pt) (h ph) (w pw) -> (b t h w) (c pt ph pw)", pt=pt, ph=ph, pw=pw)


def _rows_of_positions(x: Float[Tensor, "b c t h w"]) -> Float[Tensor, "n c"]:
    return rearrange(x, "b c t h w -> (b t h w) c")


def _fitting_batches(source: CropSource, sizes: tuple[CropSize, ...], seed: int) -> Iterator[Batch]:
    largest = max(sizes, key=lambda size: size.pixels)
    corpus = Corpus(source, (replace(largest, batch=min(largest.batch, 8)),), seed=seed + _FITTING_SEED)
    numbers = tqdm(range(FIT_BATCHES), desc="fitting", unit="batch", delay=1, dynamic_ncols=True)
    return (corpus.batch(number) for number in numbers)


@torch.no_grad()
def initialise_in_closed_form(model: Oasis, pairs: Sequence[tuple[Tensor, Tensor]]) -> None:
    """Fit VAE, skip and patch embedding of a model with a small VAE to clips (lq, hr) in [-1, 1]."""
    assert isinstance(model.vae, SmallVAE) and model.skip is not None  # the small VAE comes with a skip
    model.vae.fit(torch.cat([_rows_of_positions(unshuffle(hr, LATENT_SCALE)) for _, hr in pairs]))
    folded = [unshuffle(lq, model.config.scale) for lq, _ in pairs]
    latents = [model.vae.encode(hr) for _, hr in pairs]
    fit_skip(model.skip, folded, latents)
    initialise_whitening(model.dit.patch_embedding, torch.cat([_rows_of_positions(part) for part in folded]))
    nn.init.zeros_(model.dit.head.projection.weight)
    nn.init.zeros_(model.dit.head.projection.bias)
    nn.init.normal_(model.prompt)
    for block in model.dit.blocks:
        block.self_attention.query_norm.weight.fill_(INITIAL_QUERY_GAIN)


def fit_skip(
    skip: LinearSkip,
    folded: list[Float[Tensor, "b i t h w"]],
    latents: list[Float[Tensor, "b c t h w"]],
    ridge: float = RIDGE,
) -> Float[Tensor, "c"]:
    """Solve the normal equations of 3x3 neighbourhoods onto latents, and return R^2 per latent channel.

    The ridge is relative to the mean variance.
    """
    samples = ((_neighbourhoods_3x3(x), _rows_of_positions(z)) for x, z in zip(folded, latents, strict=True))
    fit = least_squares(samples, ridge)
    weight = rearrange(fit.weight, "(i kh kw) c -> c i kh kw", i=skip.filter.in_channels, kh=3, kw=3)
    skip.filter.load_state_dict({"weight": skip.share * weight, "bias": skip.share * fit.bias})
    residual = torch.cat([_rows_of_positions(z - skip.estimate(x)) for x, z in zip(folded, latents, strict=True)])
    skip.residual_std.copy_(residual.std(dim=0))
    return fit.explained


def initialise_whitening(embedding: nn.Conv3d, samples: Float[Tensor, "n i"]) -> None:
    """Fold the whitening of the input channels into a patch embedding with unit-variance outputs.

    The channel variances span six orders of magnitude; without whitening, the network's norms suppress the detail.
    Variances are clamped to a millionth of the largest.
    """
    mean, values, vectors = principal_components(samples)
    whitening = vectors / (values.clamp(min=1e-6 * float(values.max()))).sqrt()
    taps = embedding.weight[0, 0].numel()
    mixing = torch.randn(embedding.out_channels, len(mean) * taps, dtype=torch.float64) / (len(mean) * taps) ** 0.5
    weight = torch.einsum("oit,ji->ojt", mixing.view(embedding.out_channels, len(mean), taps), whitening)
    bias = -torch.einsum("oit,i->o", weight, mean)
    embedding.load_state_dict({"weight": weight.view_as(embedding.weight), "bias": bias})


def _neighbourhoods_3x3(x: Float[Tensor, "b i t h w"]) -> Float[Tensor, "n k"]:
    frames = F.pad(rearrange(x, "b i t h w -> (b t) i h w"), (1, 1, 1, 1), mode="replicate")
    return rearrange(F.unfold(frames.double(), 3), "bt k n -> (bt n) k")


class AffineFit(NamedTuple):
    """The affine map outputs = inputs @ weight + bias in float64, and how much of each output's variance it explains.

    `explained` is R^2 over the rows of the fit; 0 for an output that does not vary.
    """

    weight: Float[Tensor, "i o"]
    bias: Float[Tensor, "o"]
    explained: Float[Tensor, "o"]


@torch.no_grad()
def least_squares(samples: Iterable[Sample], ridge: float) -> AffineFit:
    """Fit outputs to inputs in float64 from sums over rows, so that one sample is held at a time.

    The ridge is relative to the mean square of the inputs; it holds down the weights, not the bias. ValueError if the
    equations have no unique solution.
    """
    gram = cross = squares = torch.zeros((), dtype=torch.float64)
    for inputs, outputs in samples:
        rows, targets = F.pad(inputs.double(), (0, 1), value=1.0), outputs.double()  # the constant 1 is for the bias
        gram, cross, squares = gram + rows.T @ rows, cross + rows.T @ targets, squares + targets.square().sum(dim=0)
    count, penalised = float(gram[-1, -1]), gram.clone()
    penalised[:-1, :-1] += ridge * gram[:-1, :-1].diagonal().mean() * torch.eye(len(gram) - 1, dtype=torch.float64)
    solution, info = torch.linalg.solve_ex(penalised, cross)
    if int(info) or not bool(torch.isfinite(solution).all()):
        raise UserError(
            f"the least-squares fit of {len(gram) - 1} inputs to {count:.0f} samples is singular with ridge "
            f"{ridge:g}; use more, or more varied, training clips"
        )
    unexplained = squares - 2 * (solution * cross).sum(dim=0) + (solution * (gram @ solution)).sum(dim=0)
    total_squares = squares - cross[-1].square() / count
    return AffineFit(solution[:-1], solution[-1], torch.where(total_squares > 0, 1 - unexplained / total_squares, 0.0))


def compose_embedding(embedding: nn.Conv3d, pretrained: nn.Conv3d, fit: AffineFit) -> None:
    """Set `embedding` to the fitted affine map followed by the pretrained embedding, composed in float64."""
    weight, bias = (tensor.double().cpu() for tensor in pretrained.state_dict().values())
    composed = (weight.flatten(1) @ fit.weight.T).reshape_as(embedding.weight)
    embedding.load_state_dict({"weight": composed, "bias": bias + weight.flatten(1) @ fit.bias})


def initialise_randomly(embedding: nn.Conv3d, seed: int) -> None:
    """Start a patch embedding without pretraining, for comparison: Wan2.1's Xavier-uniform weights, zero bias."""
    weight = torch.empty(embedding.weight.flatten(1).shape)
    nn.init.xavier_uniform_(weight, generator=torch.Generator().manual_seed(seed))
    embedding.load_state_dict({"weight": weight.view_as(embedding.weight), "bias": torch.zeros(len(weight))})
