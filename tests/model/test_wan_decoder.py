"""The streamed Wan decoder against diffusers' decoder: values, gradients, states, steps, precision; and in tiles."""

import copy
import itertools
from typing import Any

import pytest
import torch
from hypothesis import given
from hypothesis import strategies as st
from small_models import randomised
from torch import Tensor
from torch.nn.attention import SDPBackend

from oasis.model.configs import VAEConfig
from oasis.model.feather import blending_weights, tile_spans
from oasis.model.wan_decoder import WAN_MEAN, WAN_STD, Norm, State, WanDecoder

ROUNDING = 1e-5  # float32, outputs near one; the official code's own noise is about 1e-6


def ours(blocks: int = 1, width: int = 4) -> WanDecoder:
    decoder = randomised(WanDecoder(VAEConfig(kind="wan", channels=16, width=width, blocks=blocks)))
    decoder.decoder.conv_out.weight.data *= 0.2  # within [-1, 1], where the other one clamps
    decoder.decoder.conv_out.bias.data *= 0.1
    return decoder.requires_grad_(False)


def theirs(decoder: WanDecoder) -> Any:
    from diffusers import AutoencoderKLWan

    sizes = decoder.config
    vae: Any = AutoencoderKLWan(base_dim=sizes.width, z_dim=sizes.channels, num_res_blocks=sizes.blocks)
    result = vae.load_state_dict(decoder.state_dict(), strict=False)
    assert not result.unexpected_keys and all(
        key.startswith(("encoder.", "quant_conv.")) for key in result.missing_keys
    )
    return vae.eval().requires_grad_(False)


PAIRS = {blocks: (decoder, theirs(decoder)) for blocks in (1, 2) for decoder in [ours(blocks)]}


def latents(t: int, h: int, w: int, b: int = 1, seed: int = 0) -> Tensor:
    return torch.randn(b, 16, t, h, w, generator=torch.Generator().manual_seed(seed))


def expected(vae: Any, z: Tensor) -> Tensor:
    mean, std = (z.new_tensor(values)[:, None, None, None] for values in (WAN_MEAN, WAN_STD))
    clip: Tensor = vae.decode(z * std + mean, return_dict=False)[0]
    return clip


@pytest.mark.slow
@given(st.sampled_from([1, 2]), st.integers(1, 5), st.integers(1, 4), st.integers(1, 4), st.integers(1, 2))
def test_any_clip_is_what_diffusers_decodes(blocks: int, t: int, h: int, w: int, b: int) -> None:
    decoder, vae = PAIRS[blocks]
    z = latents(t, h, w, b, seed=t)
    result = decoder.decode(z)
    assert result.shape == (b, 3, 4 * t - 3, 8 * h, 8 * w)
    clip = expected(vae, z)
    assert clip.std() > 0.05 and clip.abs().max() < 1
    assert (result - clip).abs().max() < ROUNDING


def test_frames_come_as_latents_go_in_and_only_the_state_stays() -> None:
    decoder = PAIRS[1][0]
    z, taken = latents(4, 2, 3), 0

    def frames() -> Any:
        nonlocal taken
        for latent in z.unbind(2):
            taken += 1
            yield latent

    clip = []
    for number, pixels in enumerate(decoder.decode_stream(frames())):
        assert taken == number + 1
        assert pixels.shape[2] == (4 if number else 1)
        clip.append(pixels)
    assert torch.equal(torch.cat(clip, dim=2), decoder.decode(z))


def step(decoder: WanDecoder, latent: Tensor, state: State) -> tuple[Tensor, State]:
    return decoder.step_in_place(latent, tuple(item.clone() for item in state))


def steps(decoder: WanDecoder, z: Tensor) -> list[State]:
    states = []
    for latent in z.unbind(2):
        _, state = step(decoder, latent, states[-1]) if states else decoder.decode_first(latent)
        states.append(state)
    return states


def test_states_are_copies_of_one_size() -> None:
    decoder = PAIRS[2][0]
    states = steps(decoder, latents(4, 2, 3))
    sizes = [[tuple(item.shape) for item in state] for state in states]
    assert sizes[0] == sizes[1] == sizes[2] and len(sizes[0]) == 2 + 2 * (2 + 4 * 3) + 2
    for state in states:
        assert all(item.untyped_storage().nbytes() == item.numel() * item.element_size() for item in state)


@pytest.mark.parametrize("dtype", [torch.float32, torch.bfloat16])
def test_decoding_in_place_is_bit_identical_to_steps_that_keep_their_states(dtype: torch.dtype) -> None:
    decoder, z = ours().to(dtype), latents(4, 1, 2, b=2).to(dtype)
    mean, std = (z.new_tensor(values)[:, None, None, None] for values in (WAN_MEAN, WAN_STD))
    first, *later = (z * std + mean).unbind(2)
    pixels, state = decoder.decode_first(first)
    frames = [pixels]
    for latent in later:
        pixels, state = step(decoder, latent, state)
        frames.append(pixels)
    assert torch.equal(decoder.decode(z), torch.cat(frames, dim=2))
    assert all(new is old for new, old in zip(decoder.step_in_place(first, state)[1], state, strict=True))


def test_gradients_are_those_of_diffusers() -> None:
    decoder, vae = ours(), theirs(ours())
    decoder.requires_grad_(True)
    vae.decoder.requires_grad_(True)
    z = latents(3, 2, 2)
    one, other = (z.clone().requires_grad_(True) for _ in range(2))
    weight = torch.randn(1, 3, 9, 16, 16, generator=torch.Generator().manual_seed(5))
    (decoder.decode(one) * weight).sum().backward()
    (expected(vae, other) * weight).sum().backward()
    reference_tensors = dict(vae.named_parameters()) | {"": other}
    for name, tensor in [*decoder.named_parameters(), ("", one)]:
        if not name.startswith("post_quant_conv"):
            gradient = reference_tensors[name].grad
            assert tensor.grad is not None and gradient is not None and gradient.abs().max() > 0
            assert (tensor.grad - gradient).abs().max() < 1e-4 * gradient.abs().max(), name


@pytest.mark.slow
def test_half_precision_is_as_good_as_diffusers() -> None:
    decoder, vae = ours(width=16), theirs(ours(width=16))
    z = latents(3, 3, 4).bfloat16()
    exact = decoder.decode(z.float())
    theirs_off = (expected(vae.bfloat16(), z).float() - exact).square().mean()
    ours_off = (decoder.bfloat16().decode(z).float() - exact).square().mean()
    assert 0 < ours_off < 1.5 * theirs_off


def test_the_attention_in_the_middle_is_fused(monkeypatch: pytest.MonkeyPatch) -> None:
    recorded: list[int] = []
    plain = torch.nn.functional.scaled_dot_product_attention

    def recording(q: Tensor, k: Tensor, v: Tensor) -> Tensor:
        recorded.append(torch._fused_sdp_choice(q, k, v))
        return plain(q, k, v)

    monkeypatch.setattr(torch.nn.functional, "scaled_dot_product_attention", recording)
    PAIRS[1][0].decode(latents(2, 3, 4))
    assert len(recorded) == 2 and SDPBackend.MATH.value not in recorded  # that one holds all scores of a frame at once


def test_the_norm_of_nothing_is_nothing() -> None:
    norm = Norm(4, 3).requires_grad_(False)
    assert torch.equal(norm(torch.zeros(2, 4)), torch.zeros(2, 4))
    result = norm(torch.tensor([[1e-15, 0, 0, 0], [3.0, 4, 0, 0]]))
    assert result[0].abs().max() < 0.01  # not lifted to one, as the official bound of 1e-12 has it
    assert torch.allclose(result[1], torch.tensor([1.2, 1.6, 0, 0]))


def test_wan_decoder_needs_the_channels_it_has_statistics_for() -> None:
    with pytest.raises(ValueError, match=r"16 .* channels=8"):
        WanDecoder(VAEConfig(kind="wan", channels=8, width=6, blocks=1))


DECODER = randomised(WanDecoder(VAEConfig(kind="wan", channels=16, width=2, blocks=1))).requires_grad_(False)
Z = torch.randn(1, 16, 2, 12, 14, generator=torch.Generator().manual_seed(0))


@given(st.integers(1, 60), st.integers(0, 6), st.integers(1, 20), st.integers(1, 3))
def test_weights_cover_everything_and_never_vanish(length: int, overlap: int, more: int, factor: int) -> None:
    size = 2 * overlap + more
    total = torch.zeros(length * factor)
    for span in tile_spans(length, size, overlap):
        weights = blending_weights(span, length, overlap, factor)
        assert len(weights) == (span.stop - span.start) * factor and span.stop - span.start == min(size, length)
        assert weights.min() > 0 and weights.max() == 1
        total[span.start * factor : span.stop * factor] += weights
    assert total.min() > 0 and total[0] == total[-1] == 1
    assert all(a.stop - b.start >= overlap for a, b in itertools.pairwise(tile_spans(length, size, overlap)))


def test_a_tile_as_large_as_the_clip_is_the_clip() -> None:
    assert torch.equal(DECODER.decode(Z, tile=(12, 14), overlap=2), DECODER.decode(Z))


def test_tiles_are_decoded_alone_and_mixed_where_they_overlap() -> None:
    result = DECODER.decode(Z, tile=(12, 8), overlap=2)
    left, right = DECODER.decode(Z[..., :8]), DECODER.decode(Z[..., 6:])
    assert torch.allclose(result[..., :48], left[..., :48], atol=1e-6)
    assert torch.allclose(result[..., 64:], right[..., 16:], atol=1e-6)
    rise = (torch.arange(16) + 1) / 17
    assert torch.allclose(result[..., 48:64], left[..., 48:] * (1 - rise) + right[..., :16] * rise, atol=1e-6)


def test_errors_of_tiles_are_largest_at_seams_and_shrink_with_the_overlap() -> None:
    whole = DECODER.decode(Z)
    hard, soft = (
        (DECODER.decode(Z, tile=(12, 8), overlap=overlap) - whole).abs().mean((0, 1, 2, 3)) for overlap in (0, 3)
    )
    assert hard[56:72].mean() > 1.2 * hard[:16].mean() > 0  # nowhere zero: the middle attends to the whole frame
    assert soft.max() < hard.max()


def test_without_attention_tiles_are_exact_beyond_the_reach_of_the_convolutions() -> None:
    decoder = copy.deepcopy(DECODER)
    for tensor in decoder.decoder.mid_block.attentions[0].proj.parameters():
        tensor.zero_()
    z = torch.randn(1, 16, 2, 1, 44, generator=torch.Generator().manual_seed(1))
    error = (decoder.decode(z, tile=(1, 24), overlap=0) - decoder.decode(z)).abs().amax((0, 1, 2, 3))
    reach = 8 * 14  # pixels: 9 convolutions of latents, 5 at twice their size, 5 at four times, 5 at eight
    assert error[: 8 * 20 - reach].max() < 1e-5 and error[8 * 24 + reach :].max() < 1e-5
    assert error[8 * 20 : 8 * 24].max() > 1e-3


@pytest.mark.slow
def test_tiles_of_half_precision_are_mixed_in_float32() -> None:
    latents = Z.to(torch.bfloat16)
    single, half = copy.deepcopy(DECODER).float(), copy.deepcopy(DECODER).to(torch.bfloat16)
    # What overlaps twice and three times is mixed from tiles that differ: rounded weights would show.
    result = half.decode(latents, tile=(7, 7), overlap=3)
    assert result.dtype == torch.bfloat16
    tiled, whole = (single.decode(Z, **tiles) for tiles in ({"tile": (7, 7), "overlap": 3}, {}))
    rounding = (half.decode(latents).float() - whole).abs().mean()
    assert (result.float() - tiled).abs().mean() < 1.2 * rounding


def test_gradients_pass_through_tiles() -> None:
    z = Z.clone().requires_grad_(True)
    DECODER.decode(z, tile=(8, 8), overlap=2).sum().backward()
    assert z.grad is not None and z.grad.abs().amax((0, 1, 2)).min() > 0


@pytest.mark.parametrize(("tile", "overlap"), [((4, 14), 2), ((12, 14), -1), ((0, 14), 0)])
def test_tiles_that_share_half_or_more_are_refused(tile: tuple[int, int], overlap: int) -> None:
    with pytest.raises(ValueError, match=f"overlap by {overlap}"):
        DECODER.decode(Z, tile=tile, overlap=overlap)
