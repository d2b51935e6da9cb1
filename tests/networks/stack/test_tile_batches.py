"""The tiles of OASIS run in batches on a GPU, with the outputs of single tiles."""

import pytest
import torch

import oasis
from oasis.model.tiling import Tiling
from oasis.networks.stack import tiles
from oasis.networks.stack.build import build_stack
from oasis.networks.stack.interface import numbered

CLIP = torch.randint(256, (5, 3, 26, 44), dtype=torch.uint8, generator=torch.Generator().manual_seed(0))


def upscale(model, fitting=100):
    """Return the output of six tiles, and the size of each batch. Larger ones than `fitting` run out of memory."""
    batches = []

    def record(module, arguments):
        batches.append(len(arguments[0]))
        if batches[-1] > fitting:
            raise torch.OutOfMemoryError("CUDA out of memory")

    with model.register_forward_pre_hook(record):
        outputs = build_stack(model, Tiling.of(5, 16, 20), find_cuts=False)(numbered(CLIP))
        return torch.stack([output.pixels.cpu() for output in outputs]), batches


@pytest.mark.slow
def test_batches_give_the_output_of_single_tiles_and_yield_to_a_lack_of_memory(monkeypatch):
    model = oasis.load_model("tiny-routed", device="cpu").model
    single, batches = upscale(model)
    assert batches == [1] * 6
    monkeypatch.setattr(tiles, "tiles_per_call", lambda *_: 4)
    for fitting, expected in ((4, [4, 2]), (3, [4, *[1] * 6])):
        output, batches = upscale(model, fitting)
        assert batches == expected and torch.allclose(output, single, atol=1e-4)


@pytest.mark.gpu
@pytest.mark.skipif(not torch.cuda.is_available(), reason="needs a CUDA device")
def test_a_gpu_takes_batches_of_equal_size(monkeypatch):
    model = oasis.load_model("tiny-routed", device="cuda").model
    monkeypatch.setattr(tiles, "MAX_BATCH", 1)
    single, _ = upscale(model)
    monkeypatch.setattr(tiles, "MAX_BATCH", 5)
    output, batches = upscale(model)
    assert batches == [3, 3] and (output - single).abs().mean() < 0.01
