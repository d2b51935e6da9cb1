"""Attention as VSR models have it, without declarations, against plain torch."""

import contextlib

import pytest
import torch
import torch.nn.functional as F
from small_vsr import MutualWindows, RaggedWindows, Recurrent, Streaming
from torch import nn

from oasis.attention.capture.watching import watch
from oasis.attention.patterns import FRAME, window
from oasis.attention.patterns.grid import Grid
from oasis.attention.positions import locate, locator
from oasis.attention.routed import change
from oasis.attention.statistics import head_statistics
from oasis.errors import UserError

NETWORKS = [MutualWindows, Recurrent, RaggedWindows, Streaming]
COLUMNS = ["kl_mean", "mass_mean", "dist_t", "dist_xy", "self_mass", "entropy_mean"]
CLIP = torch.randn(2, 3, 3, 4, 6, generator=torch.Generator().manual_seed(0))


class Statistics:
    layers, whole_layers = 1, True

    def __init__(self, pattern=FRAME):
        self.pattern, self.results = pattern, []

    def __call__(self, call):
        if call.layer is not None:
            self.results.append(head_statistics(call, [self.pattern], queries=None))

    def values(self, columns=COLUMNS):
        return torch.tensor([[[row[name] for name in columns] for row in layer.heads] for layer in self.results])


def by_plain_torch(probabilities, queries, keys):
    """Return `COLUMNS` for the pattern `frame`, "heads queries columns"."""
    is_text, steps = keys[0, :, 0] < 0, (queries[:, None, :, None] - keys[:, None, None]).float()
    mass = (probabilities * ((steps[..., 0] == 0) | is_text)).sum(-1)
    video = F.normalize(probabilities * ~is_text, p=1, dim=-1)
    means = [(video * x).sum(-1) for x in (steps[..., 0].abs(), steps[..., 1:].norm(dim=-1), (steps == 0).all(-1))]
    values = torch.stack([-mass.log().clamp(min=-1e4), mass, *means, -torch.xlogy(video, video).sum(-1)], dim=-1)
    return values[:, :, queries[0, :, 0] >= 0].transpose(0, 1).flatten(1, 2)


@pytest.mark.parametrize("mode", [torch.no_grad, torch.inference_mode])
@pytest.mark.parametrize("network", NETWORKS)
def test_statistics_are_those_of_plain_torch(network, mode):
    model, statistics = network(), Statistics()
    with watch(model, statistics) as watcher, mode():
        model.run()
    layers = [by_plain_torch(*seen) for seen in model.seen]
    layers = [torch.cat(layers, dim=1)] if network is RaggedWindows else layers
    assert not watcher.omissions
    torch.testing.assert_close(statistics.values(), torch.stack([x.mean(dim=1) for x in layers]), rtol=1e-6, atol=1e-4)


def test_attention_between_two_frames_is_reported_at_their_offset():
    model, statistics = MutualWindows(), Statistics()
    with watch(model, statistics), torch.no_grad():
        model.run()
    offsets = {row["dt"]: row["mass"] for row in statistics.results[1].profiles}
    assert offsets == pytest.approx({-1: 1, 3: 1})  # the last window wraps around the clip


def test_a_pattern_without_keys_leaves_a_head_unchanged():
    model = MutualWindows()
    with torch.no_grad():
        dense = model.run()
        with watch(model, change({(1, 0): FRAME})):
            torch.testing.assert_close(model.run(), dense)
        with watch(model, change({(1, 0): window(1, 1)})):
            assert (model.run() - dense).abs().min() > 0.1


@pytest.mark.parametrize("network", [MutualWindows, Streaming])
def test_a_pattern_that_is_a_mask_is_applied_to_a_few_queries_at_a_time(network, monkeypatch):
    model, calls = network(), []
    with watch(model, calls.append), torch.no_grad():
        model.run()
    monkeypatch.setattr("oasis.attention.calls.CPU_SCORES", 1)
    monkeypatch.setattr("oasis.attention.calls.MIN_ROWS", 7)
    probabilities, queries, keys = model.seen[-1]
    weights = F.normalize(probabilities * (queries[:, None, :, None, 0] == keys[:, None, None, :, 0]), p=1, dim=-1)
    torch.testing.assert_close(calls[-1].attend(FRAME, [1]), (weights @ calls[-1].value)[:, 1:])


@pytest.mark.slow
@pytest.mark.sampled(3)
@pytest.mark.parametrize("autocast", [False, True])
@pytest.mark.parametrize("mode", [contextlib.nullcontext, torch.no_grad, torch.inference_mode])
@pytest.mark.parametrize("network", NETWORKS)
def test_watching_leaves_the_output_bit_identical(network, mode, autocast):
    model = network()
    with mode(), torch.autocast("cpu", enabled=autocast):
        expected = model.run()
        with watch(model, Statistics()):
            assert torch.equal(model.run(), expected) and torch.equal(model.run(), expected)
    assert not torch._C._len_torch_dispatch_stack()


def test_windows_are_traced_in_every_pass_and_equal_lengths_are_told_apart():
    model, calls = RaggedWindows(), []
    with watch(model, calls.append) as watcher, torch.no_grad():
        for shape in [(3, 10, 14), (3, 14, 10)] * 3:
            model.run(shape)
    assert watcher.locator.traced_passes == 6
    last = {call.forward: call.located.queries.rows.max().item() for call in calls}
    assert list(last.values()) == [4, 6] * 3


class Net(nn.Module):
    """Two heads over a clip. `prepare` gets the tokens, and `attend` queries, keys and values."""

    def __init__(self, prepare=lambda x: x, attend=F.scaled_dot_product_attention):
        super().__init__()
        torch.manual_seed(0)
        self.embed, self.qkv = nn.Conv3d(3, 16, 1), nn.Linear(16, 48, bias=False)
        self.prepare, self.attend, self.shift = prepare, attend, 0

    def forward(self, clip):
        x = self.prepare(self.embed(clip).flatten(2).mT.roll(self.shift, 1))
        return self.attend(*(4 * self.qkv(x)).unflatten(2, (3, 2, 8)).permute(2, 0, 3, 1, 4))


def measured(model, clips=(CLIP,), pattern=FRAME, **options):
    statistics = Statistics(pattern)
    with watch(model, statistics, **options), torch.no_grad():
        for clip in clips:
            model(clip)
    return statistics


def test_blocks_that_a_pipeline_calls_are_traced_once():
    model, calls = nn.ModuleList([nn.Conv3d(3, 16, 1), nn.TransformerEncoderLayer(16, 2, 8, batch_first=True)]), []
    with watch(model, calls.append) as watcher, torch.no_grad():
        for clip in [CLIP, CLIP.mT] * 3:
            model[1](model[0](clip).flatten(2).mT.contiguous())
    assert [call.grid for call in calls] == [Grid(3, 4, 6), Grid(3, 6, 4)] * 3
    assert watcher.locator.traced_passes == 2


@pytest.mark.parametrize("order", [lambda x: x[0, :, 0].argsort(), lambda x: torch.randperm(x.shape[1])])
def test_an_order_that_changes_with_every_pass_is_traced_every_time(order):
    clips = [CLIP, CLIP.flip(2), -CLIP]
    torch.testing.assert_close(measured(Net(lambda x: x[:, order(x)]), clips).values(), measured(Net(), clips).values())


def test_a_changed_setting_is_traced_again():
    model, statistics = Net(), Statistics()
    with watch(model, statistics), torch.no_grad():
        for model.shift in (0, 5):
            model(CLIP)
    torch.testing.assert_close(*statistics.values())


def test_keys_in_another_order_than_the_queries():
    flipped = Net(attend=lambda q, k, v: F.scaled_dot_product_attention(q, k.flip(2), v.flip(2)))
    for pattern in (FRAME, window(2, 4)):
        actual, expected = (
            measured(model, pattern=pattern).values([*COLUMNS, "out_err"]) for model in (flipped, Net())
        )
        torch.testing.assert_close(actual, expected, rtol=1e-5, atol=1e-5)


def test_distances_of_dilated_windows_are_those_in_the_clip():
    dilated = measured(Net(lambda x: x.view(2, 3, 4, 6, 16)[:, ::2, ::2, ::2].flatten(1, 3)))
    small = measured(Net(), [CLIP[:, :, ::2, ::2, ::2]])
    torch.testing.assert_close(dilated.values(), small.values() * torch.tensor([1, 1, 2, 2, 1, 1]))


class FusedNorm(nn.Module):
    """It computes where torch cannot see, as a CUDA extension does."""

    def forward(self, x):
        return torch.tensor(x.tolist())


def test_positions_pass_through_a_normalisation_with_a_kernel_of_its_own():
    torch.testing.assert_close(measured(Net(FusedNorm())).values(), measured(Net()).values())


@pytest.mark.parametrize(
    ("prepare", "reason"),
    [
        (lambda x: torch.fft.fft(x, dim=1).real, locate.UNTRACED),
        (lambda x: torch.tensor(x.tolist()), locate.NO_GRID),
        (lambda x: x[:, 1:], locate.IRREGULAR),
        (lambda x: x[:, torch.arange(72) // 2], locate.IRREGULAR),
        (lambda x: torch.stack([x[0], x[1].roll(1, 0)]), locate.IRREGULAR),
        (lambda x: x[:, ::24], locate.LINE),
    ],
)
def test_a_call_without_positions_is_named_and_not_guessed(prepare, reason):
    model, calls = Net(prepare), []
    with watch(model, calls.append), torch.no_grad():
        model(CLIP)
    assert [(call.layer, call.left_out) for call in calls] == [(None, reason)]
    with pytest.raises(UserError, match="0 layers"):
        measured(model)


def test_a_declaration_overrides_what_cannot_be_traced():
    declared = measured(Net(lambda x: torch.tensor(x.tolist())), tokens={"video": (3, 4, 6)})
    torch.testing.assert_close(declared.values(), measured(Net()).values())


def test_a_call_that_the_trace_did_not_have_is_named_and_then_traced():
    frames, calls = iter([3, 2, 2]), []
    model = Net(lambda x: x[:, : 24 * next(frames)])
    with watch(model, calls.append), torch.no_grad():
        for _ in range(3):
            model(CLIP)
    assert [call.left_out or call.grid.t for call in calls] == [3, locator.CHANGED, 2]


def written_out(q, k, v, attn_mask):
    return (q @ k.mT / 8**0.5).masked_fill(~attn_mask, -torch.inf).softmax(-1).nan_to_num() @ v


@pytest.mark.parametrize("attend", [F.scaled_dot_product_attention, written_out])
@pytest.mark.parametrize("kind", ["zero", "constant values", "fully masked"])
def test_a_degenerate_head_loses_nothing_and_does_not_affect_the_other(kind, attend):
    first = torch.tensor([1.0, 0.0]).view(1, 2, 1, 1)

    def degenerate(q, k, v, kind=kind):
        mask = (first * (kind == "fully masked") == 0).expand(1, 2, 72, 72)
        q, k, v = (x * (1 - first) for x in (q, k, v)) if kind == "zero" else (q, k, v)
        return attend(q, k, v * (1 - first) + first if kind == "constant values" else v, attn_mask=mask)

    columns = ["out_err", "kl_rel", "density", *COLUMNS]
    (values,) = measured(Net(attend=degenerate)).values(columns)
    assert values.isfinite().all() and values[0, 0] < 1e-6 and values[0, 2] > 0
    assert kind != "fully masked" or values[0, 3] == 0
    torch.testing.assert_close(values[1], measured(Net()).values(columns)[0, 1], rtol=1e-4, atol=1e-4)


def test_one_tensor_as_queries_keys_and_values_of_the_watched_module():
    model, x, calls = nn.MultiheadAttention(16, 2, batch_first=True), torch.rand(1, 12, 16), []
    with watch(model, calls.append, tokens={"video": (3, 2, 2)}):
        model(x, x, x)
    assert [(call.layer, call.grid) for call in calls] == [(0, Grid(3, 2, 2))]


def test_a_fully_masked_head_stays_zero_when_it_is_routed():
    mask = torch.tensor([False, True]).view(1, 2, 1, 1).expand(1, 2, 72, 72)
    model = Net(attend=lambda q, k, v: F.scaled_dot_product_attention(q, k, v, mask))
    with watch(model, change({(0, 0): FRAME, (0, 1): FRAME})):
        output = model(CLIP)
    assert not output[:, 0].any() and output[:, 1].any()


@pytest.mark.parametrize("mode", [torch.no_grad, torch.inference_mode])
def test_a_clip_without_a_batch_axis(mode):
    model, calls = nn.Sequential(nn.Conv3d(3, 16, (1, 2, 2), (1, 2, 2)), nn.Flatten(1), Flat()), []
    with watch(model, calls.append), mode():
        model(CLIP[0])
    assert calls[0].grid == Grid(3, 2, 3)


class Flat(nn.Module):
    def forward(self, x):
        return F.scaled_dot_product_attention(*[x.T[None, None]] * 3)


def test_a_declaration_applies_to_queries_keys_and_values_that_are_passed_in():
    class Plain(nn.Module):
        def forward(self, tensors):
            return F.scaled_dot_product_attention(*tensors)

    model, calls = Plain(), []
    with watch(model, calls.append, tokens={"video": (1, 4, 4)}):
        model([torch.rand(5, 1, 16, 8) for _ in range(3)])
    assert [(call.layer, call.grid, call.has_other_keys) for call in calls] == [(0, Grid(1, 4, 4), False)]


def test_an_activation_that_another_model_shares_starts_no_trace():
    model = Net(nn.SiLU())
    with watch(model, lambda _: None):
        model(CLIP)
        model.prepare(CLIP.clone())
        assert not torch._C._len_torch_dispatch_stack()
