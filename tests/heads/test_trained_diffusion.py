"""A trained diffusion UNet from the hub: its head table, a restricted layer and its FLOPs are those of plain torch."""

import pytest
import torch
from torch.nn.attention import SDPBackend, sdpa_kernel
from torch.utils.flop_counter import FlopCounterMode

from oasis import heads
from oasis.profiling.flops import count_flops

pytestmark = pytest.mark.slow
NOISY, TIMESTEP = torch.randn(1, 3, 32, 32, generator=torch.Generator().manual_seed(0)), 500


@pytest.fixture(scope="module")
def unet():
    from diffusers import UNet2DModel

    try:
        return UNet2DModel.from_pretrained("google/ddpm-cifar10-32").eval().requires_grad_(False)
    except OSError as error:
        pytest.skip(f"the hub cannot be reached: {error}")


def attentions_of(unet):
    """Return the attention modules in the order of their calls."""
    blocks = (*unet.down_blocks, unet.mid_block, *unet.up_blocks)
    return [attention for block in blocks for attention in getattr(block, "attentions", ())]


def by_hand(attention, image, window):
    """Return the module's output within square windows, and each query's unrestricted attention mass inside them."""
    tokens = attention.group_norm(image).flatten(2).mT
    scores = attention.to_q(tokens) @ attention.to_k(tokens).mT / tokens.shape[-1] ** 0.5
    cells = torch.cartesian_prod(*map(torch.arange, image.shape[2:])) // window
    inside = (cells[:, None] == cells).all(-1)
    output = attention.to_out[0](scores.masked_fill(~inside, -torch.inf).softmax(-1) @ attention.to_v(tokens))
    return image + output.mT.view(image.shape), (scores.double().softmax(-1) * inside).sum(-1)


def test_the_head_table(unet):
    inputs, dense = [], unet(NOISY, TIMESTEP).sample
    hooks = [module.register_forward_pre_hook(lambda _, args: inputs.append(args[0])) for module in attentions_of(unet)]
    with heads.watch(unet, table := heads.HeadTable(unet, "window-4x4,window-1x1")):
        assert torch.equal(unet(NOISY, TIMESTEP).sample, dense)
    for hook in hooks:
        hook.remove()
    masses = [by_hand(*pair, window)[1] for pair in zip(attentions_of(unet), inputs, strict=True) for window in (4, 1)]
    rows = table.dataframe()
    assert rows["H"].tolist()[::2] == [16, 16, 4, 16, 16, 16]
    assert rows["kl_mean"].tolist() == pytest.approx([-mass.log().mean().item() for mass in masses], abs=1e-4)


@pytest.mark.parametrize("layer", [0, 4])
def test_a_restricted_layer(unet, layer):
    with attentions_of(unet)[layer].register_forward_hook(lambda module, args, _: by_hand(module, args[0], 4)[0]):
        expected = unet(NOISY, TIMESTEP).sample
    with heads.watch(unet, heads.change({(layer, 0): "window-4x4"})):
        torch.testing.assert_close(unet(NOISY, TIMESTEP).sample, expected, atol=5e-5, rtol=0)
    assert (unet(NOISY, TIMESTEP).sample - expected).abs().max() > 1e-3


def test_the_flop_count(unet):
    with sdpa_kernel(SDPBackend.MATH), FlopCounterMode(display=False) as counter:
        unet(NOISY, TIMESTEP)
    count = count_flops(unet, NOISY, TIMESTEP)
    assert (count.total, count.parameters) == (counter.get_total_flops(), 35_746_307)
