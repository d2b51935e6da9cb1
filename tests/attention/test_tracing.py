"""Tokens that carry their own position as values go through random operators, and the tracer must find it."""

import contextlib
import math
import random

import pytest
import torch
import torch.nn.functional as F
from torch import nn

from oasis.attention.capture.watching import watch
from oasis.attention.positions.sources import COLUMN, FRAME, LOST, ROW
from oasis.attention.positions.tracer import Tracer

MODES = {"no_grad": torch.no_grad, "inference": torch.inference_mode, "gradients": contextlib.nullcontext}


def coordinates(*sides):
    """Return a clip "1 4 t h w" whose channels are frame, row, column and a one."""
    points = F.pad(torch.cartesian_prod(*map(torch.arange, sides)), (0, 1), value=1)
    return points.T.reshape(1, 4, *sides).float()


def axis(x, rng):
    return rng.randrange(x.ndim - 1)


def reshape(x, rng):
    count, shape = x[..., 0].numel(), []
    for _ in range(rng.randrange(4)):
        shape.append(rng.choice([n for n in range(1, count + 1) if count % n == 0]))
        count //= shape[-1]
    return x.reshape(*shape, count, 4)


def permute(x, rng):
    return x.permute(*rng.sample(range(x.ndim - 1), x.ndim - 1), -1)


def roll(x, rng):
    return x.roll(rng.randrange(-3, 4), axis(x, rng))


def flip(x, rng):
    return x.flip(axis(x, rng))


def shuffle(x, rng):
    dim = axis(x, rng)
    order = torch.tensor(rng.sample(range(x.shape[dim]), x.shape[dim]))
    gather = order.view(-1, *[1] * (x.ndim - 1 - dim)).expand(x.shape)
    ways = [
        lambda: x.index_select(dim, order),
        lambda: x[(slice(None),) * dim + (order,)],
        lambda: x.gather(dim, gather),
    ]
    return rng.choice(ways)()


def swap_parts(x, rng):
    dim = axis(x, rng)
    return torch.cat(x.tensor_split([rng.randrange(x.shape[dim] + 1)], dim)[::-1], dim)


def channels_first(x, rng):
    return x.movedim(-1, 0).contiguous().movedim(0, -1)


def through_heads(x, rng):
    heads = x.unflatten(-1, (2, 2)).movedim(-2, 0).contiguous()
    return torch.stack(heads.unbind(0), dim=-2).flatten(-2)


def as_complex(x, rng):
    pairs = torch.view_as_complex(x.double().reshape(*x.shape[:-1], 2, 2).contiguous())
    return torch.view_as_real(pairs * torch.ones(2, dtype=pairs.dtype)).flatten(-2).float()


def interleave(x, rng):
    output = torch.empty_like(x)
    output[..., 0::2], output[..., 1::2] = x[..., 0::2], x[..., 1::2]
    return output


def scatter(x, rng):
    output = torch.zeros(x.shape)
    output[torch.tensor(rng.sample(range(len(x)), len(x)))] = x
    return output


def project(x, rng):
    return x + 0 * F.linear(x, torch.eye(4)) if rng.random() < 0.5 else F.linear(x, torch.eye(4))


def crop(x, rng):
    dim = axis(x, rng)
    return x[(slice(None),) * dim + (slice(rng.randrange(x.shape[dim]), None, rng.choice([1, 1, 2])),)]


def pad(x, rng):
    return F.pad(x, [0, 0] * (x.ndim - 1 - axis(x, rng)) + [rng.randrange(3), rng.randrange(3)])


def append(x, rng):
    dim = axis(x, rng)
    return torch.cat([x, rng.choice([x, torch.zeros(x.shape)]).narrow(dim, 0, 1)], dim)


def overwrite(x, rng):
    x, dim = x.clone(), axis(x, rng)
    target = x.select(dim, rng.randrange(x.shape[dim]))
    target.zero_() if rng.random() < 0.3 else target.copy_(x.select(dim, rng.randrange(x.shape[dim])).clone())
    return x


ONE_TO_ONE = [reshape, permute, roll, flip, shuffle, swap_parts, channels_first, through_heads, as_complex]
ONE_TO_ONE += [interleave, scatter, project]


def embed(clip, rng):
    if rng.random() < 0.5:
        return F.linear(clip[0].movedim(0, -1), torch.eye(4))
    return F.conv3d(clip, torch.eye(4)[..., None, None, None])[0].movedim(0, -1)


@pytest.mark.slow
@pytest.mark.parametrize("mode", MODES)
def test_tokens_are_found_after_random_chains(mode):
    found = 0
    for seed in range(120):
        rng, tracer = random.Random(seed), Tracer()
        sides = rng.randrange(1, 4), rng.randrange(2, 5), rng.randrange(2, 6)
        steps = rng.choices([*ONE_TO_ONE, crop, pad, pad, append, overwrite], k=8)
        with MODES[mode]():
            clip = coordinates(*sides).requires_grad_(mode == "gradients")
            tracer.start(clip, "clip")
            with tracer.switched(True):
                x = embed(clip, rng)
                for step in steps:
                    x = step(x, rng)
            numbers = tracer.tokens(x).expand(x.shape[:-1]).flatten()
        values, positions = x.detach().reshape(-1, 4).long(), torch.full((len(numbers), 3), -99)
        for source, mask in tracer.sources.among(numbers):
            positions[mask] = torch.stack([source.coordinate(numbers[mask], n) for n in (FRAME, ROW, COLUMN)], 1).long()
        is_token, case = values[:, 3] == 1, (seed, [step.__name__ for step in steps])
        assert torch.equal(positions[is_token], values[is_token, :3]) and LOST not in numbers, case
        padding = positions[~is_token]
        assert ((padding < 0) | (padding >= torch.tensor(sides))).any(dim=1).all(), case
        found += int(is_token.sum())
    assert found > 1000


class Shuffled(nn.Module):
    def forward(self, clip, seed):
        rng = random.Random(seed)
        x = embed(clip, rng)
        for step in rng.choices(ONE_TO_ONE, k=6):
            x = step(x, rng)
        x = torch.cat([torch.full((seed % 3, 4), -1.0), x.reshape(-1, 4)])[None, None]
        return F.scaled_dot_product_attention(x, x, x)


@pytest.mark.slow
@pytest.mark.parametrize("mode", MODES)
def test_attention_over_shuffled_tokens_has_their_positions(mode):
    model, calls = Shuffled(), []
    with watch(model, calls.append), MODES[mode]():
        for seed in range(30):
            model(coordinates(2, 3, 4), seed)
    for call in calls:
        assert torch.equal(call.tokens.positions, call.query[0, 0, :, :3].long())
    assert len(calls) == 30 and sum(call.tokens.order is not None for call in calls) > 20


def test_a_shadow_holds_one_number_per_token():
    tracer, clip = Tracer(), torch.rand(1, 4, 3, 8, 8)
    tracer.start(clip, "clip")
    with tracer.switched(True), torch.no_grad():
        channels_first = nn.Conv3d(4, 64, 1)(clip)
        tokens = F.gelu(nn.Linear(64, 256)(channels_first.flatten(2).mT))
        cache = torch.zeros(1, 1000, 256)
        cache[:, 100:292] = tokens
    sizes = [tracer.shadows.of(x).numbers.numel() for x in (channels_first, tokens, cache)]
    assert sizes == [math.prod(clip.shape[2:])] * 2 + [1000]
    assert tracer.shadows.of(cache).numbers.dtype == torch.int32
