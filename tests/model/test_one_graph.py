"""The step from an LQ clip to latents, and those of the Wan decoder, are one graph each, so that CUDA graphs hold them.

The run-time checker of shapes would break them.
"""

from collections.abc import Iterator

import pytest
import torch
import torch._dynamo
import torch._dynamo.testing
from mini_models import WAN, network, routed_network
from small_models import randomised

from oasis.attention.patterns.grid import Grid
from oasis.model.layers import rotary_table
from oasis.model.wan_decoder import WanDecoder


@pytest.fixture
def compiled() -> Iterator[torch._dynamo.testing.CompileCounter]:
    torch._dynamo.reset()
    yield torch._dynamo.testing.CompileCounter()
    torch._dynamo.reset()


@pytest.mark.slow
@pytest.mark.exhaustive
def test_the_routed_step_is_one_graph_for_all_layers_and_clips_of_a_size(compiled) -> None:
    model = routed_network()
    clips = [torch.rand(1, 3, 5, 14, 18, generator=torch.Generator().manual_seed(seed)) * 2 - 1 for seed in range(2)]
    expected = [model.latents(clip) for clip in clips]
    step = torch.compile(
        model.latents, backend=compiled, fullgraph=True, dynamic=False
    )  # fullgraph: a break is an error
    for clip, latents in zip(clips, expected, strict=True):
        assert torch.equal(step(clip), latents)
    assert compiled.frame_count == 1


@pytest.mark.slow
@pytest.mark.exhaustive
def test_blocks_that_are_compiled_one_by_one_share_a_graph(compiled) -> None:
    model = network(layers=4, heads=4).requires_grad_(False)
    clip = torch.rand(1, 3, 5, 14, 18, generator=torch.Generator().manual_seed(0)) * 2 - 1
    expected = model.latents(clip)
    for block in model.dit.blocks:
        block.compile(backend=compiled)
    assert torch.equal(model.latents(clip), expected)
    assert compiled.frame_count <= 2  # the second layer's number is not the first's; from then on it may be any


def test_a_rotary_table_is_made_once_and_serves_inference_and_training() -> None:
    grid, like = Grid(2, 3, 4), torch.zeros(1, requires_grad=True)
    with torch.inference_mode():
        first = rotary_table(grid, 12, like)
    again = rotary_table(grid, 12, like)
    assert again is first and not first.is_inference()
    (like * again).sum().backward()
    assert rotary_table(grid, 12, like.to(torch.bfloat16)) is first  # angles need float32 at least
    assert rotary_table(grid, 12, like.double()).dtype == torch.float64


@pytest.mark.slow
@pytest.mark.exhaustive
def test_later_steps_of_the_wan_decoder_are_one_graph(compiled) -> None:
    decoder = randomised(WanDecoder(WAN)).requires_grad_(False)
    step = torch.compile(decoder.step_in_place, fullgraph=True, dynamic=False, backend=compiled)
    z = torch.randn(4, 1, 16, 1, 2, generator=torch.Generator().manual_seed(0))
    _, state = decoder.decode_first(z[0])
    again = tuple(item.clone() for item in state)
    for latent in z[1:]:
        expected, state = decoder.step_in_place(latent, state)
        result, again = step(latent, again)
        assert torch.equal(result, expected)
    assert compiled.frame_count == 1
