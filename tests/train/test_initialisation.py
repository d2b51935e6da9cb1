"""Where a training starts: closed forms against what they solve, a pretrained backbone, a trained model."""

from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest
import torch
import torch.nn.functional as F
from einops import rearrange
from safetensors.torch import save_file
from torch import nn

from oasis.data import builtin
from oasis.model.checkpoint import translate_dit_name
from oasis.model.configs import TINY, WAN_1_3B
from oasis.model.dit import DiT
from oasis.model.loading import load_model
from oasis.model.oasis import Oasis
from oasis.model.unshuffle import unshuffle
from oasis.train import initialisation, shards
from oasis.train.dataset import ClipCrops, Corpus, CropSize
from oasis.train.initialisation import AffineFit, compose_embedding, initialise_randomly, least_squares
from oasis.train.shards import Shards

SMALL = replace(
    TINY,
    dit=replace(TINY.dit, dim=48, heads=2, layers=1, ffn_dim=64),
    vae=replace(TINY.vae, width=8, blocks=1),
)
CONFIG = replace(
    WAN_1_3B,
    dit=replace(WAN_1_3B.dit, dim=24, heads=2, layers=1, ffn_dim=32, text_dim=12, freq_dim=8),
    vae=replace(WAN_1_3B.vae, width=8, blocks=1),
    prompt_tokens=2,
)
SIZE = CropSize(batch=4, frames=5, height=32, width=32)


def clips(family: str = "moderate") -> ClipCrops:
    return ClipCrops({"noise": np.random.default_rng(0).integers(0, 256, (9, 64, 64, 3), dtype=np.uint8)}, family)


def backbone(path: Path, names: str) -> DiT:
    torch.manual_seed(1)
    dit = DiT(replace(CONFIG.dit, in_channels=16))
    state = dit.state_dict()
    save_file({translate_dit_name(name, names): tensor.contiguous() for name, tensor in state.items()}, path)
    return dit


@pytest.mark.parametrize("names", ["official", "diffusers"])
def test_a_backbone_is_taken_whole_and_its_embedding_reads_pixels(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, names: str
) -> None:
    monkeypatch.setattr(initialisation, "FIT_BATCHES", 8)
    # Latents that are means of pixels, so that a linear map of the clean clip's pixels knows them, and of degraded ones
    # almost.
    encoder = lambda hr: np.repeat(hr[::4, 4::8, 4::8].transpose(3, 0, 1, 2) / 127.5 - 1, 6, axis=0)[:16]  # noqa: E731
    shards.write_shards(tmp_path / "shards", clips(), [SIZE], 16, seed=0, encoder=encoder)
    pretrained = backbone(tmp_path / "wan.safetensors", names)
    torch.manual_seed(0)
    model = Oasis(CONFIG)
    source = Shards(tmp_path / "shards")
    explained = initialisation.load_backbone(
        model, tmp_path / "wan.safetensors", source, (SIZE,), 0, embedding="least-squares"
    )
    for name, tensor in pretrained.state_dict().items():
        if not name.startswith("patch_embedding."):
            assert torch.equal(model.dit.state_dict()[name], tensor), name
    assert explained is not None and explained.shape == (16,) and bool((explained > 0).all())
    batch = next(initialisation._fitting_batches(source, (SIZE,), 0))
    recorded, expected = (
        model.dit.patch_embedding(unshuffle(batch.lq, 4)),
        pretrained.patch_embedding(CONFIG.clean_share * batch.latents),
    )
    assert (recorded - expected).var() < expected.var()


def test_without_latents_only_a_random_embedding_can_start(tmp_path: Path) -> None:
    backbone(tmp_path / "wan.safetensors", "diffusers")
    model = Oasis(CONFIG)
    path = tmp_path / "wan.safetensors"
    with pytest.raises(ValueError, match=r"--backbone .* --embedding random"):
        initialisation.load_backbone(model, path, clips(), (SIZE,), 0, embedding="least-squares")
    assert initialisation.load_backbone(model, path, clips(), (SIZE,), 0, embedding="random") is None
    assert model.dit.patch_embedding.weight.std() > 0 and not model.dit.patch_embedding.bias.any()


def test_reopening_the_gates_keeps_the_output() -> None:
    model = load_model("random-tiny").model
    model.unfold_constants()
    lq = torch.rand(1, 3, 5, 8, 8) * 2 - 1
    before, spread = model.latents(lq), model.skip.residual_std.clone()
    initialisation.reopen_gates(model, clips("uneven"), replace(SIZE, batch=1), seed=0)
    modulation = model.condition().modulation
    torch.testing.assert_close(modulation[:, [2, 5]], torch.ones_like(modulation[:, [2, 5]]), atol=1e-5, rtol=0)
    assert (model.skip.residual_std / spread).log().abs().max() > 0.1
    torch.testing.assert_close(model.latents(lq), before, atol=1e-4, rtol=1e-4)


@pytest.mark.slow
def test_closed_forms_start_above_nothing() -> None:
    torch.manual_seed(0)
    model = Oasis(SMALL)
    corpus = Corpus(
        ClipCrops({"coffee": builtin.render_clip("coffee-turn", frames=9).hr}, "moderate"),
        (CropSize(batch=4, frames=5, height=64, width=64),),
        seed=0,
    )
    initialisation.initialise_in_closed_form(model, [corpus.batch(number)[:2] for number in range(24)])
    lq, hr = corpus.batch(100)[:2]
    with torch.no_grad():
        latents = model.vae.encode(hr)
        # The decoder starts as the inverse of the projection: what is lost is what 48 components leave.
        assert (model.vae.decode(latents, lq) - hr).square().mean() < 0.05 * hr.var()
        # The skip explains most of the latents, and the transformer adds nothing yet.
        folded = unshuffle(lq, 4)
        assert torch.equal(model.latents(lq), model.skip(folded))
        leading = (model.skip(folded) - latents)[:, :3]
        assert leading.square().mean() < 0.2 * latents[:, :3].square().mean()


def test_skip_is_the_least_squares_solution() -> None:
    """Data made by a known 3x3 filter gives that filter back."""
    torch.manual_seed(0)
    model = Oasis(SMALL)
    gt = nn.Conv2d(48, SMALL.dit.out_channels, 3)
    folded = [torch.randn(2, 48, 3, 8, 8) for _ in range(12)]
    with torch.no_grad():
        targets = [
            torch.stack([gt(F.pad(x, (1, 1, 1, 1), mode="replicate")) for x in part.unbind(2)], dim=2)
            for part in folded
        ]
        initialisation.fit_skip(model.skip, folded, targets, ridge=1e-12)
        torch.testing.assert_close(model.skip.filter.weight, gt.weight, atol=1e-4, rtol=0)
        torch.testing.assert_close(model.skip.filter.bias, gt.bias, atol=1e-4, rtol=0)
        assert model.skip.residual_std.max() < 1e-4


def test_whitened_embedding_has_unit_variance_whatever_the_inputs() -> None:
    torch.manual_seed(0)
    scales = torch.logspace(0, -2.5, 48)
    samples = torch.randn(4_000, 48) @ torch.linalg.qr(torch.randn(48, 48)).Q * scales + 3
    embedding = nn.Conv3d(48, 64, 1)
    with torch.no_grad():
        initialisation.initialise_whitening(embedding, samples)
        out = rearrange(embedding(rearrange(samples, "n i -> 1 i 1 1 n")), "1 o 1 1 n -> n o")
    np.testing.assert_allclose(out.mean(0), 0, atol=1e-3)
    np.testing.assert_allclose(out.var(0).mean(), 1, rtol=0.3)
    values = torch.linalg.eigvalsh(torch.cov(out.T)).flip(0)[:48]
    assert values[0] / values[30] < 20  # the inputs' spread over 48 channels was 1e5


def normal(*shape: int, seed: int = 0, dtype: torch.dtype = torch.float64) -> torch.Tensor:
    return torch.randn(*shape, generator=torch.Generator().manual_seed(seed), dtype=dtype)


def conv(inputs: int, outputs: int, dtype: torch.dtype = torch.float64) -> nn.Conv3d:
    torch.manual_seed(0)
    return nn.Conv3d(inputs, outputs, (1, 2, 2), stride=(1, 2, 2), dtype=dtype).requires_grad_(False)


def apply(fit: AffineFit, folded: torch.Tensor) -> torch.Tensor:
    return torch.einsum("bithw,ic->bcthw", folded, fit.weight) + fit.bias[:, None, None, None]


def fitted(samples: list[tuple[torch.Tensor, torch.Tensor]], ridge: float = 0) -> AffineFit:
    """Fit latents to unshuffled pixels at the same place."""
    rows = [[x.movedim(1, -1).flatten(0, -2) for x in sample] for sample in samples]
    return least_squares(rows, ridge)  # type: ignore[arg-type]


@pytest.mark.parametrize("dtype", [torch.float64, torch.float32])
def test_the_embedding_of_pixels_is_the_pretrained_one_of_fitted_latents(dtype: torch.dtype) -> None:
    dit, pretrained = DiT(CONFIG.dit).to(dtype), conv(16, 24, dtype)
    fit = AffineFit(normal(4 * 48, 4 * 16), normal(4 * 16, seed=1), torch.ones(4 * 16))
    compose_embedding(dit.patch_embedding, pretrained, fit)
    folded = unshuffle(normal(2, 3, 5, 8, 12, seed=2), 4)
    patches = apply(fit, rearrange(folded, "b c t (h ph) (w pw) -> b (c ph pw) t h w", ph=2, pw=2))
    expected = pretrained.double()(rearrange(patches, "b (c ph pw) t h w -> b c t (h ph) (w pw)", ph=2, pw=2))
    tolerance = 1e-11 if dtype == torch.float64 else 1e-4
    torch.testing.assert_close(dit.patch_embedding(folded.to(dtype)).double(), expected, atol=tolerance, rtol=0)
    tokens = dit.embed_patches(folded.to(dtype)).double()
    torch.testing.assert_close(tokens, expected.flatten(2).transpose(1, 2), atol=tolerance, rtol=0)


def test_latents_made_by_a_linear_map_are_fitted_exactly() -> None:
    """Seen as one pile of rows by numpy's least squares too; R^2 tells signal from noise."""
    weight, bias = normal(48, 4), normal(4, seed=1)
    scales = torch.logspace(0, -3, 48, dtype=torch.float64)
    samples = []
    for number in range(3):
        folded = normal(2, 48, 2, 4, 6, seed=10 + number) * scales[:, None, None, None] + 0.5
        latents = apply(AffineFit(weight, bias, bias), folded)
        noise = normal(2, 2, 4, 6, seed=20 + number)
        latents[:, 2] = latents[:, 2] + latents[:, 2].std() * noise  # half of the variance
        latents[:, 3] = noise
        samples.append((folded, latents))
    fit = fitted(samples)
    torch.testing.assert_close(fit.weight[:, :2], weight[:, :2], atol=1e-6, rtol=0)
    torch.testing.assert_close(fit.bias[:2], bias[:2], atol=1e-6, rtol=0)
    assert (1 - fit.explained[:2]).abs().max() < 1e-9
    assert 0.4 < fit.explained[2] < 0.7 and 0 <= fit.explained[3] < 0.3

    rows = torch.cat([x.movedim(1, -1).reshape(-1, 48) for x, _ in samples])
    rows = torch.cat([rows, torch.ones(len(rows), 1, dtype=torch.float64)], dim=1)
    outputs = torch.cat([z.movedim(1, -1).reshape(-1, 4) for _, z in samples])
    solution = torch.linalg.lstsq(rows, outputs).solution
    torch.testing.assert_close(fit.weight, solution[:-1], atol=1e-5, rtol=1e-6)
    residual = (outputs - rows @ solution).square().sum(0)
    explained = 1 - residual / (outputs - outputs.mean(0)).square().sum(0)
    torch.testing.assert_close(fit.explained, explained, atol=1e-9, rtol=0)


def test_a_ridge_shrinks_weights_but_not_the_bias() -> None:
    folded = normal(1, 3, 1, 20, 20)
    latents = folded[:, :1] + 7
    free, held = (fitted([(folded, latents)], ridge) for ridge in (0.0, 1e9))
    assert free.weight[0, 0] == pytest.approx(1, abs=1e-9)
    assert held.weight.abs().max() < 1e-6
    assert held.bias[0] == pytest.approx(float(latents.mean()), rel=1e-6)
    assert held.explained[0] == pytest.approx(0, abs=1e-6)


def test_samples_that_determine_no_map_are_refused() -> None:
    with pytest.raises(ValueError, match=r"48 inputs .* 16 samples .* ridge 0"):
        fitted([(torch.ones(1, 48, 1, 4, 4), normal(1, 16, 1, 4, 4))])


def test_a_random_start_depends_on_the_seed_alone() -> None:
    first, again, other = conv(48, 1536, torch.float32), conv(48, 1536, torch.float32), conv(48, 1536, torch.float32)
    for embedding, seed in ((first, 0), (again, 0), (other, 1)):
        initialise_randomly(embedding, seed)
    assert torch.equal(first.weight, again.weight) and not torch.equal(first.weight, other.weight)
    bound = (6 / (48 * 4 + 1536)) ** 0.5
    assert 0.99 * bound < first.weight.abs().max() <= bound and not first.bias.any()
