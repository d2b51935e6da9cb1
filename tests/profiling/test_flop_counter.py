"""The FLOP counter against counts by hand."""

import pytest
import torch
import torch.nn.functional as F
from torch import nn

from oasis.profiling.flops import count_flops


class Call(nn.Module):
    def __init__(self, function, **children):
        super().__init__()
        self.function = function
        for name, child in children.items():
            setattr(self, name, child)

    def forward(self, *inputs):
        return self.function(self, *inputs)


def deformable():
    from torchvision.ops import DeformConv2d

    return Call(lambda self, x: self.conv(x, x.new_zeros(1, 18, 6, 8)), conv=DeformConv2d(4, 5, 3, padding=1))


IMAGE, TOKENS = (1, 4, 6, 8), (2, 10, 8)
MACS_BY_HAND = {
    "convolution": (lambda: nn.Conv2d(4, 5, 3, padding=1), IMAGE, 48 * 4 * 5 * 9),
    "strided groups": (lambda: nn.Conv2d(4, 8, 3, 2, 1, groups=4), IMAGE, 12 * 8 * 9),
    "transposed": (lambda: nn.ConvTranspose2d(4, 5, 4, 2, 1), IMAGE, 48 * 4 * 5 * 16),
    "3d": (lambda: nn.Conv3d(4, 2, 3, padding=1), (1, 4, 3, 6, 8), 144 * 4 * 2 * 27),
    "deformable": (deformable, IMAGE, 48 * 4 * 5 * 9),
    "linear": (lambda: nn.Linear(8, 3), TOKENS, 20 * 8 * 3),
    "fused attention": (lambda: Call(lambda _, x: F.scaled_dot_product_attention(x, x, x)), IMAGE, 4 * 2 * 36 * 8),
    "einsum": (lambda: Call(lambda _, x: torch.einsum("bnd,bmd->bnm", x, x)), TOKENS, 2 * 100 * 8),
    "encoder layer": (
        lambda: nn.TransformerEncoderLayer(8, 2, 16, batch_first=True),
        TOKENS,
        20 * (4 * 64 + 2 * 8 * 16) + 2 * 2 * 100 * 8,
    ),
    "lstm": (lambda: nn.LSTM(8, 5), TOKENS, 20 * 4 * 5 * (8 + 5)),
    "bilinear": (lambda: Call(lambda self, x: self.f(x, x), f=nn.Bilinear(8, 8, 3)), TOKENS, 20 * 3 * (64 + 8)),
    "distances": (lambda: Call(lambda _, x: torch.cdist(x, x)), TOKENS, 2 * 100 * 8),
}


@pytest.mark.parametrize("mode", [torch.no_grad, torch.inference_mode])
@pytest.mark.parametrize("name", MACS_BY_HAND)
def test_operators_match_a_count_by_hand(name, mode):
    build, shape, macs = MACS_BY_HAND[name]
    model = build().eval()
    with mode():
        count = count_flops(model, torch.rand(shape))
    assert (count.total, count.macs) == (2 * macs, macs)
    assert count.parameters == sum(item.numel() for item in model.parameters())


def patches(x):
    return F.unfold(x, 3, padding=1).view(1, 4, 9, 6, 8)


def accumulated(step):
    def filtered(x, k):
        total = torch.zeros_like(x)
        for n in range(9):
            total = step(total, x.roll(n, 3), k[:, :, n])
        return total

    return filtered


def pasted(x, k):
    for n in range(4):
        x[:, n] += x[:, n].sin() * k[:, 0, n]


WRITTEN_OUT = {
    "sum": (lambda x, k: (patches(x) * k).sum(2), 9),
    "mean after a copy": (lambda x, k: (k * patches(x)).movedim(2, -1).contiguous().double().mean(-1), 9),
    "in place": (lambda x, k: patches(x).mul_(k).sum(2), 9),
    "stacked": (lambda x, k: torch.stack([x.roll(n, 3) * k[:, :, n] for n in range(9)]).sum(0), 9),
    "added": (accumulated(lambda total, x, k: total + x * k), 9),
    "added in place": (accumulated(lambda total, x, k: total.add_(x * k)), 9),
    "addcmul": (accumulated(torch.Tensor.addcmul_), 9),
    "correlation": (lambda x, k: torch.linalg.vecdot(x, x.roll(1, 3), dim=1), 1),
    "gate that is also pooled": (lambda x, k: (y := x * k[:, :, 0]) - y.mean(1, keepdim=True), 0),
    "square": (lambda x, k: (x * x).mean(1), 0),
    "scaled": (lambda x, k: (x * 2).sum(1), 0),
    "rotary": (lambda x, k: torch.stack([x * k[:, :, 0] + x * k[:, :, 1], x * k[:, :, 2] + x * k[:, :, 3]]) + x, 0),
    "tiles": (pasted, 0),
}


@pytest.mark.parametrize("name", WRITTEN_OUT)
def test_an_elementwise_product_counts_if_it_is_only_summed(name):
    function, taps = WRITTEN_OUT[name]
    count = count_flops(Call(lambda _, x, k: function(x, k)), torch.rand(IMAGE), torch.rand(1, 1, 9, 6, 8))
    assert count.macs == taps * 4 * 6 * 8


def test_modules_are_charged_however_they_are_called():
    def forward(self, x):
        x = self.body.inner(self.body.inner(x))  # `body` itself is never called
        return F.linear(self.direct.forward(x), self.borrowed.weight).relu()

    layers = {name: nn.Linear(4, 4, bias=False) for name in ("direct", "borrowed", "unused")}
    count = count_flops(Call(forward, body=Call(None, inner=nn.Linear(4, 4)), **layers), torch.rand(1, 4))
    assert count.by_module == {"": 128, "body": 64, "body.inner": 64, "direct": 32, "borrowed": 32, "unused": 0}
    assert (count.parameters, count.stored_parameters, count.parameters_by_module["body"]) == (52, 68, 20)
    assert count.uncounted == {"relu": 1}


def test_a_shared_layer_is_charged_to_its_caller_and_its_parameters_count_once():
    shared = nn.Linear(4, 4, bias=False)
    count = count_flops(nn.Sequential(nn.Sequential(shared), nn.Sequential(shared, shared)), torch.rand(1, 4))
    assert (count.by_module["0"], count.by_module["1"], count.parameters) == (32, 64, 16)


def test_training_branches_of_span_are_counted_as_folded():
    from spandrel.architectures.SPAN import SPAN

    count = count_flops(SPAN(num_in_ch=3, num_out_ch=3, feature_channels=12).eval(), torch.rand(1, 3, 8, 8))
    weights = 3 * 12 * 9 + 19 * 12 * 12 * 9 + 48 * 12 + 12 * 48 * 9
    assert (count.macs, count.parameters) == (64 * weights, weights + 21 * 12 + 48)
    assert count.stored_parameters > 4 * count.parameters


def test_branches_folded_on_the_fly_count_as_one_kernel():
    def forward(self, x):
        return F.conv2d(x, self.a.weight + self.b.weight + F.pad(self.c.weight, [1] * 4), padding=1)

    branches = {name: nn.Conv2d(4, 4, size, bias=False) for name, size in zip("abc", (3, 3, 1), strict=True)}
    assert count_flops(Call(forward, **branches), torch.rand(IMAGE)).parameters == 4 * 4 * 9
