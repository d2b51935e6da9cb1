"""What the budget lets the analysis time and verify, and what it repeats after a failure."""

import math
from types import SimpleNamespace

import pytest
import torch
from torch import nn

from oasis.core.runs.store import Store
from oasis.networks import loader
from oasis.networks.deploy.deployment import Deployment
from oasis.redundancy.cache import Cache
from oasis.redundancy.executing import timing
from oasis.redundancy.executing.timing import Runnable, Timer
from oasis.redundancy.inputs.original_model import OriginalModel
from oasis.redundancy.inputs.samples import Cropping, Sample
from oasis.redundancy.options import Options, Workload
from oasis.redundancy.reducing import verification

pytestmark = pytest.mark.usefixtures("clips_made_once", "undrawn")


def whole_clips(sizes, budget):
    """Return the shapes of the clips that verify a model which takes a second for every thousand pixels."""
    lq = {f"clip-{number}": torch.zeros(30, 3, *size, dtype=torch.uint8) for number, size in enumerate(sizes)}
    cropping = Cropping(frames=3, crop=(16, 16), scale=2, max_clips=6, degradation="bicubic")
    timer = SimpleNamespace(workload=Workload(budget=budget), seconds_per_pixel=lambda mode: 1e-3)
    count = SimpleNamespace(total=1)
    network = SimpleNamespace(scoring_deployment=Deployment(), count=count, given_count=count)
    held_out = verification.HeldOut(lq, None, list(lq), cropping)
    verifier = verification.Verifier(network, held_out, timer, None, False, None)
    return [(len(clip.lq), *clip.lq.shape[2:]) for clip in verifier.groups[verification.HELD_OUT]]


def test_a_smaller_budget_verifies_fewer_whole_clips_and_then_crops_each_within_it(monkeypatch):
    monkeypatch.setattr(verification.generated_clips, "smooth_samples", lambda *_: [])
    monkeypatch.setattr(verification.generated_clips, "drawn_samples", lambda *_: [])
    sizes = [(60, 160), (160, 60), (60, 160), (60, 160)]
    assert whole_clips(sizes, 1600) == [(20, *size) for size in sizes]
    assert whole_clips(sizes, 1500) == whole_clips(sizes, 650) == [(20, *size) for size in sizes[:3]]
    cropped = whole_clips(sizes, 400)
    assert cropped == [(20, 44, 124), (20, 124, 44), (20, 44, 124)]
    assert 1e-3 * sum(map(math.prod, cropped)) <= 400 * (1 - verification.GENERATED_SHARE)


class GlobalAttention(nn.Module):
    def forward(self, image):
        tokens = nn.functional.avg_pool2d(image, 8).flatten(2).transpose(1, 2)
        mixed = torch.bmm(torch.bmm(tokens, tokens.transpose(1, 2)), tokens).mean()
        return nn.functional.interpolate(image + 1e-6 * mixed, scale_factor=2)


def timer_of(module, folder, frame_size, budget):
    model = loader.load(module, layout="bchw", value_range="0..1", stateful=False).model
    sample = Sample("clip", torch.zeros(1, 3, 16, 16, dtype=torch.uint8), None)
    network = OriginalModel(model, [sample], Options(device="cpu", runtime="torch"))
    return Timer(network, Cache(Store(folder)), Workload(budget=budget), frame_size)


def test_global_attention_is_timed_on_a_crop_that_fits_the_budget(tmp_path, monkeypatch):
    def quadratic(function, device):
        return (function.args[-1][0, 0].numel() / 1e4) ** 2

    monkeypatch.setattr(timing, "seconds_of", quadratic)
    _, height, width = timer_of(GlobalAttention(), tmp_path, (400, 400), budget=300).baseline["size"]
    assert 3 < (height * width / 1e4) ** 2 <= 300 / 60  # the small example alone predicts 0.4 s for the whole frame


@pytest.mark.parametrize(("slowdown", "rounds"), [(2, 8), (timing.HOPELESS + 1, 0)])
def test_a_far_slower_variant_is_left_untimed(slowdown, rounds, tmp_path, monkeypatch):
    timer = timer_of(nn.Upsample(scale_factor=2), tmp_path, (40, 40), budget=1)
    variant = timer.network.copy()
    monkeypatch.setattr(timing, "seconds_of", lambda function, device: slowdown if function.args[0] is variant else 1)
    timed = timer.compare_with_both(Runnable(variant, Deployment()), final=False)
    assert timed.get("time_ratio_lossless", []) == [slowdown] * rounds
