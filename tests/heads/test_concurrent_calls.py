"""Threads and nested calls get the routed result or a UserError, never an unrestricted one."""

import copy
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
import torch
import torch.nn.functional as F
from torch import nn

from oasis import heads
from oasis.attention.patterns import window
from oasis.errors import UserError
from oasis.heads.routed.routed import route, unroute
from oasis.heads.weight_hash import weights_sha256
from oasis.profiling.flops import count_flops
from oasis.routing import FRAME, RoutingTable

WIDE, TALL = (torch.randn(1, 4, 2, *size, generator=torch.Generator().manual_seed(0)) for size in ((4, 8), (8, 4)))


class Block(nn.Module):
    def __init__(self):
        super().__init__()
        self.qkv = nn.Linear(16, 48)

    def forward(self, x):
        q, k, v = (3 * self.qkv(x)).unflatten(-1, (3, 2, 8)).permute(2, 0, 3, 1, 4)
        return x + F.scaled_dot_product_attention(q, k, v).transpose(1, 2).flatten(-2)


class Network(nn.Module):
    def __init__(self):
        super().__init__()
        self.embed, self.blocks = nn.Conv3d(4, 16, 1), nn.Sequential(Block(), Block())

    def forward(self, clip):
        return self.blocks(self.embed(clip).flatten(2).mT)


def restricted(model):
    return heads.watch(model, heads.change({(0, 1): "window-2x2", (1, 0): FRAME}))


@pytest.fixture(params=["hook", "processor"])
def routed(request):
    """Yield a routed model, a function that calls it, and its routed outputs for two grids of one length."""
    torch.manual_seed(0)
    model = call = Network()
    if request.param == "processor":
        from diffusers import WanTransformer3DModel

        model = WanTransformer3DModel((1, 1, 1), 2, 12, 4, 4, 8, 8, 16, num_layers=2).eval()

        def call(clip):
            return model(clip, torch.tensor([500]), torch.ones(1, 3, 8)).sample

    table = RoutingTable(
        model="", weights_sha256=weights_sha256(model), patterns={"W": window(2, 2)}, layers=("WW",) * 2
    )
    dense = call(WIDE)
    route(model, table, method=request.param)
    expected = [call(WIDE), call(TALL)]
    assert (expected[0] - dense).abs().max() > 1e-2
    yield model, call, expected
    unroute(model)


def once_before(module, action):
    """Run `action` before the next call of a module, and return a list that receives its result."""
    results = []

    def hook(*_):
        handle.remove()
        results.append(action())

    handle = module.register_forward_pre_hook(hook)
    return results


def test_a_thread_that_starts_during_a_forward_pass_is_routed(routed):
    model, call, expected = routed
    with ThreadPoolExecutor(1) as pool:
        begun = threading.Event()

        def start():
            future = pool.submit(lambda: (begun.set(), call(TALL))[1])
            begun.wait()
            threading.Event().wait(0.1)
            return future

        futures = once_before(model.blocks[1], start)
        torch.testing.assert_close([call(WIDE), futures[0].result()], expected)


def test_many_threads_are_routed(routed):
    _, call, expected = routed
    with ThreadPoolExecutor(4) as pool:
        torch.testing.assert_close(list(pool.map(call, [WIDE, TALL] * 6)), expected * 6)


@pytest.mark.parametrize("block", [0, 1])
def test_a_call_within_a_call_is_routed(routed, block):
    model, call, expected = routed
    inner = once_before(model.blocks[block], lambda: call(TALL))
    torch.testing.assert_close([call(WIDE), *inner], expected)


def test_the_first_forward_pass_may_be_nested_through_forward():
    model = Network()
    with restricted(model):
        expected = [model(WIDE), model(TALL)]
    inner = once_before(model.blocks[1], lambda: model.forward(TALL))
    with restricted(model) as seen:
        torch.testing.assert_close([model.forward(WIDE), *inner], expected)
    assert (len(seen.numbers), seen.forwards) == (2, 2)


def test_a_table_of_threads_has_every_forward_pass():
    model = Network()
    serial, threaded = heads.HeadTable(model, "frame"), heads.HeadTable(model, "frame")
    with heads.watch(model, serial):
        list(map(model, [WIDE] * 4))
    with heads.watch(model, threaded), ThreadPoolExecutor(4) as pool:
        list(pool.map(model, [WIDE] * 4))
    assert threaded.dataframe().equals(serial.dataframe())


@pytest.mark.slow
def test_threads_for_which_the_forward_pass_waits_may_do_anything_but_attend():
    model, tokens = Network(), torch.ones(1, 64, 16)
    with restricted(model), ThreadPoolExecutor(1) as pool:
        expected = model(WIDE)
        projected = once_before(model.blocks[1], lambda: pool.submit(model.blocks[0].qkv, tokens).result())
        assert torch.equal(model(WIDE), expected) and torch.equal(projected[0], model.blocks[0].qkv(tokens))
        for module, argument in ((model.blocks[0], tokens), (model, TALL)):
            once_before(model.blocks[1], lambda call=(module, argument): pool.submit(*call).result())
            with pytest.raises(UserError, match="thread"):
                model(WIDE)
        assert torch.equal(model(WIDE), expected)


def test_an_observer_cannot_attend_with_its_model():
    model = Network()
    with pytest.raises(UserError, match="observer"), heads.watch(model, lambda _: model(TALL)):
        model(WIDE)


def test_a_forward_pass_that_outlives_the_block_is_refused():
    model = Network()
    with pytest.raises(UserError, match="still running"), restricted(model) as seen:
        once_before(model.blocks[1], seen.stop)
        model(WIDE)


def test_a_part_of_a_routed_model_cannot_be_changed_again(routed):
    model, call, _ = routed
    with pytest.raises(UserError, match="routed"), heads.watch(model.blocks[1], heads.change({(0, 0): FRAME})):
        call(WIDE)


def test_a_count_leaves_out_the_other_work_of_a_program():
    model = Network()
    alone, other = count_flops(model, WIDE), copy.deepcopy(model)
    start, done = threading.Event(), threading.Event()

    def let_the_other_run():
        start.set()
        done.wait(60)

    with ThreadPoolExecutor(1) as pool:
        pool.submit(lambda: (start.wait(60), other(TALL), done.set()))
        once_before(model.blocks[1], let_the_other_run)
        assert count_flops(model, WIDE).by_module == alone.by_module
    assert done.is_set()
