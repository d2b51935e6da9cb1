"""Replayed traces of streaming models, against frame numbers that the tokens carry as their values."""

import contextlib
import random
from types import SimpleNamespace

import numpy as np
import pytest
import torch
import torch.nn.functional as F
from torch import nn

from oasis.attention.capture.watching import watch

FRAME = 6  # tokens, in two rows


def chunk(start, frames=1):
    """Return frames whose three channels are the frame, row and column of each pixel."""
    axes = torch.arange(start, start + frames), torch.arange(2), torch.arange(3)
    return torch.stack(torch.meshgrid(*axes, indexing="ij"))[None].float()


def joined(state, x):
    return x if state.cache is None else torch.cat([state.cache, x], dim=1)


def sliding(state, x):
    keys = joined(state, x)
    state.cache = keys[:, -2 * FRAME :]
    return keys


def first_and_latest(state, x):
    keys = joined(state, x)
    state.cache = torch.cat([keys[:, :FRAME], keys[:, FRAME:][:, -FRAME:]], dim=1)
    return keys


def ring(state, x):
    if state.cache is None:
        state.cache, state.slot, state.filled = torch.zeros(1, 3, FRAME, 3), torch.tensor(0), 0
    for frame in x.split(FRAME, dim=1):
        state.cache[:, int(state.slot)] = frame
        state.slot, state.filled = (state.slot + 1) % 3, min(state.filled + 1, 3)
    return state.cache[:, : state.filled].flatten(1, 2)


def every_fourth(state, x):
    keys = joined(state, x)
    state.phase = 0 if state.cache is None else (state.phase + 1) % 4
    state.cache = state.cache if state.phase else x
    return keys


def by_content(state, x, read):
    keys = joined(state, x)
    if state.cache is None or read(x[0, 0, 0]) % 5 == 0:
        state.cache = x
    return keys


class Block(nn.Module):
    def __init__(self, policy):
        super().__init__()
        self.policy, self._state = policy, SimpleNamespace(cache=None)

    def forward(self, x, state=None):
        keys = self.policy(state or self._state, x.flip(1))[:, None]
        return x + 0 * F.scaled_dot_product_attention(x[:, None], keys, keys)[:, 0]


class Stream(nn.Module):
    def __init__(self, *policies):
        super().__init__()
        self.embed, self.blocks = nn.Conv3d(3, 3, 1, bias=False), nn.ModuleList(map(Block, policies))
        nn.init.dirac_(self.embed.weight)

    def forward(self, clip, states=(None, None), timestep=None):
        x = self.embed(clip).flatten(2).mT
        for block, state in zip(self.blocks, states, strict=False):
            x = block(x, state)
        return x

    def reset(self):
        for block in self.blocks:
            block._state = SimpleNamespace(cache=None)


class Check:
    """Compares the position of every query and key with its value, and counts the calls with a cache."""

    def __init__(self):
        self.cached = 0

    def __call__(self, call):
        assert call.layer is not None, call.left_out
        if call.key.shape[2] == call.query.shape[2]:
            return
        self.cached += 1
        sides = (call.query, call.tokens, call.located.queries), (call.key, call.key_tokens, call.located.keys)
        for values, tokens, axes in sides:
            found = torch.stack([axis[0, tokens.positions[:, n]] for n, axis in enumerate(axes)], dim=1)
            assert found.tolist() == values[0, 0].tolist()


@pytest.mark.slow
@pytest.mark.sampled(3)
@pytest.mark.parametrize("mode", [contextlib.nullcontext, torch.inference_mode])
@pytest.mark.parametrize("by_blocks", [False, True])
@pytest.mark.parametrize("as_argument", [False, True])
@pytest.mark.parametrize("policy", [sliding, first_and_latest, ring])
def test_a_stream_has_the_positions_of_its_cache(policy, as_argument, by_blocks, mode):
    model, check = Stream(policy, sliding), Check()
    run = model.forward if by_blocks else model  # the method is taken before it is hooked
    with watch(model, check), mode():
        for length in (3, 6):
            model.reset()
            states = [SimpleNamespace(cache=None) if as_argument else None for _ in range(2)]
            for frame in chunk(0, length).split(1, dim=2):
                run(frame, states)
    assert check.cached == 2 * (2 + 5)
    assert not torch._C._len_torch_dispatch_stack()


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(8))
def test_chunks_of_several_lengths(seed):
    rng, check, start = random.Random(seed), Check(), 0
    model = Stream(sliding, [first_and_latest, ring, every_fourth, sliding][seed % 4])
    run = model.forward if seed < 4 else model
    with watch(model, check), torch.no_grad():
        for frames in rng.choices([1, 2], [4, 1], k=12):
            run(chunk(start, frames))
            start += frames
    assert check.cached == 22


def traced_passes(model, run=None):
    check = Check()
    with watch(model, check) as watcher, torch.no_grad():
        for frame in range(12):
            (run or model)(chunk(frame))
    assert check.cached >= 11
    return watcher.locator.traced_passes


@pytest.mark.slow
def test_a_block_without_a_cache_passes_its_positions_on():
    model = Stream(lambda _, x: x, sliding)
    assert traced_passes(model, model.forward) == 24


def test_buffers_whose_values_cannot_be_listed():
    model = Stream(sliding)
    model.register_buffer("sparse", torch.eye(3).long().to_sparse())
    model.register_buffer("offloaded", torch.zeros(3, dtype=torch.long, device="meta"))
    assert traced_passes(model) == 12


@pytest.mark.slow
@pytest.mark.parametrize("read", [lambda x: x, float, torch.Tensor.tolist, torch.Tensor.numpy, np.asarray])
def test_a_cache_that_depends_on_the_content_is_traced_in_every_pass(read):
    assert traced_passes(Stream(sliding, lambda state, x: by_content(state, x, read))) == 12


def test_a_cache_that_is_written_at_random_is_traced_in_every_pass():
    assert traced_passes(Stream(sliding, lambda state, x: by_content(state, x, lambda _: random.randrange(2)))) == 12


def test_a_cache_outside_the_model_is_traced_in_every_pass():
    hidden = SimpleNamespace(cache=None)
    assert traced_passes(Stream(sliding, lambda _, x: every_fourth(hidden, x))) == 12


def test_a_cache_that_is_written_at_the_last_timestep():
    time, check = torch.zeros(1), Check()
    model = Stream(lambda state, x: joined(state, x) if time else sliding(state, x))
    with watch(model, check) as watcher, torch.no_grad():
        for frame in range(8):
            for step in (500, 0) if frame else (0,):
                model(chunk(frame), timestep=time.fill_(step))
    assert (check.cached, watcher.locator.traced_passes) == (14, 15)


def test_a_cache_whose_length_changes_unannounced():
    lengths, calls = iter([3, 3, 3, 3, 2, 3, 3, 3]), []
    model = Stream(lambda state, x: sliding(state, x)[:, -FRAME * next(lengths) :])
    with watch(model, calls.append), torch.no_grad():
        for frame in range(8):
            model(chunk(frame))
    assert [call.layer for call in calls] == [0] * 8
