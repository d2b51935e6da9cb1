"""Key frames under the caller's torch settings, and what they ask of a device: reads, uploads and memory."""

import collections
import contextlib
import weakref

import pytest
import torch
import torch.nn.functional as F
from torch.utils._python_dispatch import TorchDispatchMode
from torch.utils._pytree import tree_leaves

from oasis.core.runs.precision import exact_float32
from oasis.networks.keyframes import flow, resampling
from oasis.networks.keyframes.settings import SELF_FITTING
from oasis.networks.keyframes.stream import KeyFrameStream, peak_bytes

CUDA = [pytest.mark.gpu, pytest.mark.skipif(not torch.cuda.is_available(), reason="needs CUDA")]


def ground_truth(events="", length=9, scale=2, size=(48, 64)):
    """Return a pan over a texture. A flash splits its group, a spot needs a region, and noise defeats every flow."""
    generator, (height, width) = torch.Generator().manual_seed(0), (scale * side for side in size)
    layers = (torch.rand(1, 3, height // grain, width // grain, generator=generator) for grain in (24, 10, 4))
    scene = sum(F.interpolate(layer, (height, width + length), mode="bicubic") for layer in layers)[0] / 2 - 0.75
    gt = torch.stack([scene[..., t : t + width] for t in range(length)])
    if "flash" in events:
        gt[5] *= -1
    if "spot" in events:
        gt[2, :, 40:50, 40:44] = 1
    if "noise" in events:
        gt[9:17] = torch.rand(gt[9:17].shape, generator=generator)
    return gt


def stream_of(gt, scale=2, device="cpu", hook=lambda output: output):
    lq = F.interpolate(gt, scale_factor=1 / scale, mode="bicubic", antialias=True)
    lq = (lq + 0.01 * torch.randn(lq.shape, generator=torch.Generator().manual_seed(1))).to(device)
    gt = gt.to(device)

    def network(number, crop):
        return hook(gt[number] if crop is None else gt[(number, ..., *crop.slices(scale))])

    return KeyFrameStream(lq, network, scale, SELF_FITTING)


@contextlib.contextmanager
def changed(setter, value, default):
    setter(value)
    try:
        yield
    finally:
        setter(default)


SETTINGS = {
    "autocast": lambda: torch.autocast("cpu", torch.bfloat16),
    "float64": lambda: changed(torch.set_default_dtype, torch.float64, torch.float32),
    "bfloat16": lambda: changed(torch.set_default_dtype, torch.bfloat16, torch.float32),
    "meta": lambda: torch.device("meta"),
    "inference": torch.inference_mode,
    "no_grad": torch.no_grad,
    "deterministic": lambda: changed(torch.use_deterministic_algorithms, True, False),
    "matmul": lambda: changed(torch.set_float32_matmul_precision, "medium", "highest"),
}


def torch_state():
    modes = torch.is_autocast_enabled("cpu"), torch.is_inference_mode_enabled(), torch.is_grad_enabled()
    return *modes, torch.get_default_dtype(), torch.get_default_device(), torch.get_float32_matmul_precision()


@pytest.mark.slow
@pytest.mark.parametrize("name", SETTINGS)
@pytest.mark.sampled(3)
def test_the_callers_settings_reach_the_network_and_not_the_transfer(name):
    gt, weight, seen = ground_truth("flash spot", size=(128, 160)), torch.ones(1, requires_grad=True), []
    expected = list(stream_of(gt).outputs())
    assert any(0 < output.computed < 1 for output in expected)
    for cache in (flow._grid, resampling._filters, resampling._upscaling_taps):
        cache.cache_clear()

    def hook(output):
        seen.append(torch_state())
        return weight * output

    outputs = stream_of(gt, hook=hook).outputs()
    for number, wanted in enumerate(expected):
        with SETTINGS[name]() if number < 5 else contextlib.nullcontext():  # then caches and buffers are used without
            state, output = torch_state(), next(outputs)
            assert {torch_state(), *seen} == {state}
        seen.clear()
        assert torch.equal(output.frame, wanted.frame) and output.frame.dtype == torch.float32
        assert not output.frame.requires_grad and not output.frame.is_inference()


class Counter(TorchDispatchMode):
    """Counts reads from a GPU and uploads to it, and the most bytes that new tensors hold on a device."""

    def __init__(self, device):
        super().__init__()
        self.device, self.counts, self.live, self.peak = device, collections.Counter(), {}, 0

    def __torch_dispatch__(self, function, types, args=(), kwargs=None):
        result = function(*args, **(kwargs or {}))
        given, made = ([x for x in tree_leaves(tree) if torch.is_tensor(x)] for tree in ((args, kwargs), result))
        waits = {torch.Tag.data_dependent_output, torch.Tag.dynamic_output_shape} & set(function.tags)
        if function is torch.ops.aten.index.Tensor:
            waits = any(x.dtype == torch.bool for x in given[1:])
        self.counts["reads"] += any(x.is_cuda for x in given) and bool(waits or any(x.is_cpu for x in made))
        self.counts["uploads"] += any(x.is_cuda for x in made) and (
            function is torch.ops.aten.lift_fresh.default or any(x.is_cpu and x.ndim for x in given)
        )
        old = {x.untyped_storage()._cdata for x in given}
        for storage in (x.untyped_storage() for x in made if x.device.type == self.device):
            if storage._cdata not in old:
                self.live[storage._cdata] = storage.nbytes()
                weakref.finalize(storage, self.live.pop, storage._cdata)
        self.peak = max(self.peak, sum(self.live.values()))
        return result


@pytest.mark.slow
@pytest.mark.parametrize(
    ("device", "scale", "length"),
    [
        *(("cpu", *sizes) for sizes in [(1, 9), (2, 3), (4, 17)]),
        *(pytest.param("cuda", *sizes, marks=CUDA) for sizes in [(1, 9), (2, 3)]),
        pytest.param("cuda", 4, 17, marks=[*CUDA, pytest.mark.exhaustive]),
    ],
)
@pytest.mark.sampled(6)
def test_peak_bytes_bounds_what_is_allocated(device, scale, length):
    peaks, size = [], (64, 96)
    list(stream_of(ground_truth("", 3, scale, size), scale, device).outputs())  # fills the caches
    for events in {"", "flash" * (length > 5)}:
        stream = stream_of(ground_truth(events, length, scale, size), scale, device)
        with Counter(device) as counter:
            collections.deque(stream.outputs(), maxlen=1)
        peaks.append(counter.peak)
    assert 0.55 < max(peaks) / peak_bytes(*size, scale, length) <= 1


@pytest.mark.parametrize("device", [pytest.param("cuda", marks=CUDA)])
@pytest.mark.parametrize(
    ("events", "per_group"), [pytest.param("", 1, marks=pytest.mark.exhaustive), ("flash spot noise", 2)]
)
def test_a_gpu_decides_as_a_cpu_does_with_one_or_two_reads_per_group(device, events, per_group):
    gt = ground_truth(events, 33, size=(96, 96))
    expected = list(stream_of(gt).outputs())
    list(stream_of(gt[:3], device=device).outputs())  # fills the caches
    stream = stream_of(gt, device=device)
    with Counter(device) as counter, exact_float32():
        outputs = list(stream.outputs())
    assert [output.computed for output in outputs] == [output.computed for output in expected]
    assert (
        max((one.frame.cpu() - other.frame).square().mean() for one, other in zip(outputs, expected, strict=True))
        < 1e-6
    )
    assert counter.counts["reads"] <= 2 + 4 * per_group  # two per clip: repeated frames and black bars
    assert counter.counts["uploads"] == 0
