"""A layer whose queries or heads are split up has the statistics and the routed output of the plain one."""

import itertools

import pandas as pd
import pytest
import torch
import torch.nn.functional as F
from torch import nn

from oasis import heads
from oasis.errors import UserError

HEADS, WIDTH, GRID = 3, 4, (4, 4, 6)
FRAME_OF = torch.arange(96) // 24


def written_out(q, k, v):
    return (q @ k.mT / WIDTH**0.5).softmax(-1) @ v


def in_slices(*sizes):
    return lambda attend, q, k, v: torch.cat([attend(part, k, v) for part in q.tensor_split(sizes, -2)], -2)


def in_place(attend, q, k, v):
    q = q.clone()
    for start in range(0, q.shape[-2], 40):
        q[..., start : start + 40, :] = attend(q[..., start : start + 40, :], k, v)
    return q


def on_two_lines(attend, q, k, v):
    first = attend(q[..., :48, :], k, v)
    return torch.cat([first, attend(q[..., 48:, :], k, v)], -2)


def in_batch(attend, *qkv):
    return attend(*(x.flatten(0, 1) for x in qkv)).unflatten(0, (-1, HEADS))


def first_in_batch(attend, *qkv):
    return attend(*(x.transpose(0, 1).flatten(0, 1) for x in qkv)).unflatten(0, (HEADS, -1)).transpose(0, 1)


def with_empty_axis(attend, *qkv):
    return attend(*(x.flatten(0, 1)[:, None] for x in qkv)).reshape(qkv[0].shape)


def head_by_head(attend, *qkv):
    return torch.stack([attend(*(x[:, head] for x in qkv)) for head in range(HEADS)], 1)


def weights_of(attend, q, k):
    return attend(q, k, torch.eye(k.shape[-2]).expand(*q.shape[:-2], -1, -1))


def maps_before(attend, q, k, v):
    weights_of(attend, q, k)
    return attend(q, k, v)


def maps_after(attend, q, k, v):
    mixed = attend(q, k, v)
    weights_of(written_out, q.detach().clone(), k.double().float())
    return mixed


def twice(attend, q, k, v):
    F.scaled_dot_product_attention(q, k, v)
    return F.scaled_dot_product_attention(q, k, v)


FORMS = {
    "its own maps first": maps_before,
    "its own maps afterwards": maps_after,
    "its own maps, which it uses": lambda attend, q, k, v: weights_of(attend, q, k) @ v,
    "its own maps of each slice": lambda attend, *qkv: in_slices(50)(lambda *x: maps_before(attend, *x), *qkv),
    "an unused copy": twice,
    "uneven slices": in_slices(36, 72),
    "frames": in_slices(24, 48, 72),
    "rows": in_slices(*range(6, 96, 6)),
    "a frame, and then the rest": in_slices(24, 50),
    "in place": in_place,
    "on two lines": on_two_lines,
    "heads in the batch": in_batch,
    "heads first": first_in_batch,
    "an empty axis of heads": with_empty_axis,
    "slices of heads in the batch": lambda attend, *qkv: in_batch(lambda *x: in_slices(50)(attend, *x), *qkv),
}


class Layer(nn.Module):
    def __init__(self, form, attend, text):
        super().__init__()
        self.form, self.attend, self.qkv = form, attend, nn.Linear(HEADS * WIDTH, 3 * HEADS * WIDTH)
        self.text = nn.Parameter(torch.randn(1, text, HEADS * WIDTH))
        self.kl = None

    def forward(self, x):
        text = self.text.shape[1]
        tokens = torch.cat([self.text.expand(len(x), -1, -1), x], 1)
        q, k, v = (3 * self.qkv(tokens)).unflatten(-1, (3, HEADS, WIDTH)).permute(2, 0, 3, 1, 4)
        if self.form is None:  # the oracle
            allowed = F.pad(FRAME_OF[:, None] == FRAME_OF, (text, 0, text, 0), value=True)
            scores = q @ k.mT / WIDTH**0.5
            self.kl = -(scores.softmax(-1) * allowed).sum(-1).log()[..., text:].mean((0, 2))
            is_masked = ~allowed & (torch.arange(HEADS) == self.attend)[:, None, None]
            mixed = scores.masked_fill(is_masked, -torch.inf).softmax(-1) @ v
        else:
            mixed = self.form(self.attend, q, k, v)
        return x + mixed.transpose(1, 2).flatten(2)[:, text:]


class Net(nn.Module):
    def __init__(self, form, attend, text=0):
        super().__init__()
        torch.manual_seed(0)
        self.embed = nn.Conv3d(3, HEADS * WIDTH, 1)
        self.blocks = nn.Sequential(Layer(form, attend, text), Layer(form, attend, text))

    def forward(self, video):
        return self.blocks(self.embed(video).flatten(2).mT if video.ndim == 5 else video)


VIDEO = torch.randn(2, 3, *GRID, generator=torch.Generator().manual_seed(1))


@torch.no_grad()
def measured(net, clip=VIDEO, **options):
    table = heads.HeadTable(net, "frame")
    with heads.watch(net, table, **options):
        net(clip)
    return torch.tensor(pd.DataFrame(table.rows).groupby(["layer", "head"])["kl_mean"].mean().to_numpy()).float()


@torch.no_grad()
def expected(text=0, clip=VIDEO):
    oracle = Net(None, -1, text)
    oracle(clip)
    return torch.cat([layer.kl for layer in oracle.blocks])


@pytest.mark.parametrize(("attend", "text"), itertools.product([written_out, F.scaled_dot_product_attention], [0, 5]))
@pytest.mark.parametrize("form", FORMS)
def test_all_parts_of_a_layer_are_measured_and_routed(form, attend, text):
    net = Net(FORMS[form], attend, text)
    torch.testing.assert_close(measured(net), expected(text), atol=1e-4, rtol=0)
    with torch.no_grad(), heads.watch(net, heads.change({(0, 1): "frame", (1, 1): "frame"})):
        routed = net(VIDEO)
    torch.testing.assert_close(routed, Net(None, 1, text)(VIDEO), atol=1e-4, rtol=0)


@pytest.mark.parametrize("form", [maps_before, maps_after, twice])
@torch.no_grad()
def test_a_call_that_only_looks_changes_no_column(form):
    tables = []
    for net in (Net(one, F.scaled_dot_product_attention) for one in (form, lambda attend, *qkv: attend(*qkv))):
        tables.append(heads.HeadTable(net, "frame"))
        with heads.watch(net, tables[-1]):
            net(VIDEO)
    pd.testing.assert_frame_equal(*(table.dataframe() for table in tables))


def test_heads_that_attend_one_by_one_are_measured_but_not_routed():
    net = Net(head_by_head, written_out)
    torch.testing.assert_close(measured(net), expected(), atol=1e-4, rtol=0)
    with pytest.raises(UserError, match="heads in slices"), heads.watch(net, heads.change({(0, 0): "frame"})):
        net(VIDEO)


@pytest.mark.parametrize("form", ["uneven slices", "frames", "heads in the batch"])
def test_a_declared_layout_holds_for_the_whole_layer(form):
    flat = torch.randn(2, 96, HEADS * WIDTH, generator=torch.Generator().manual_seed(2))
    found = measured(Net(FORMS[form], written_out), flat, tokens={"video": GRID})
    torch.testing.assert_close(found, expected(clip=flat), atol=1e-4, rtol=0)


def test_slices_that_leave_queries_out_do_not_stand_for_the_layer():
    def some(attend, q, k, v):
        return torch.cat([in_slices(24)(attend, q[..., :60, :], k, v), v[..., 60:, :]], -2)

    with pytest.raises(UserError, match="only some tokens"):
        measured(Net(some, written_out))


def test_heads_that_tracing_cannot_see_must_be_declared():
    def untraced(attend, *qkv):
        return in_batch(attend, *(torch.from_numpy(x.numpy().copy()) for x in qkv))

    net = Net(untraced, written_out)
    with pytest.raises(UserError, match="num_heads"):
        measured(net, tokens={"video": GRID})
    for layer in net.blocks:
        layer.num_heads = HEADS
    torch.testing.assert_close(measured(net, tokens={"video": GRID}), expected(), atol=1e-4, rtol=0)
