"""`oasis.forecast` and `oasis flops --gpu`: the rules, torch's own autocast and allocator, and stored measurements."""

from pathlib import Path

import pandas as pd
import pytest
import torch
import torch.nn.functional as F
from messages import assert_mentions
from test_flop_counter import Call
from torch import nn

import oasis
from oasis.cli import main
from oasis.errors import UserError
from oasis.profiling.flops import count_flops
from oasis.profiling.gpu.accuracy import VIDEO_MODELS, accuracy_of
from oasis.profiling.gpu.devices import CARDS, load_gpu
from oasis.profiling.latency import peak_allocation

pytestmark = pytest.mark.usefixtures("default_tf32")
FORECASTS = Path(__file__).parents[2] / "reports" / "results" / "gpu" / "forecasts.csv"


def meta(*shape, dtype=torch.float32):
    return torch.empty(shape, dtype=dtype, device="meta")


@pytest.mark.parametrize("name", CARDS)
def test_large_operators_run_near_the_rates_of_the_data_sheet(name):
    gpu, x = load_gpu(name), meta(2**15, 2**15, dtype=torch.float16)
    product, activation = (oasis.forecast(Call(f), x, gpu=name) for f in (lambda _, x: x @ x, lambda _, x: x.relu()))
    assert 0.6 < 2 * 2**45 / product.seconds / (1e12 * gpu.half_tflops) < 1
    assert 0.7 < 2 * x.nbytes / activation.seconds / (1e9 * gpu.bandwidth_gb) < 1.05
    assert product.peak_bytes == 2 * x.nbytes
    assert product.seconds_range[0] <= product.seconds <= product.seconds_range[1]


def test_memory_follows_layout_and_autocast_and_the_module_is_unchanged():
    layer, x = nn.Conv2d(64, 64, 3, padding=1, bias=False), meta(1, 64, 512, 512)
    tensors = 2 * x.nbytes + layer.weight.nbytes
    plain = oasis.forecast(layer, x)
    last = oasis.forecast(layer, x.contiguous(memory_format=torch.channels_last))
    half = oasis.forecast(layer, x, autocast=torch.float16)
    assert (plain.peak_bytes, last.peak_bytes) == (2 * tensors, tensors + layer.weight.nbytes)
    assert half.peak_bytes == 2 * tensors - x.nbytes
    assert max(last.seconds, half.seconds) < plain.seconds
    assert layer.weight.is_cpu and not torch.is_autocast_enabled()
    assert oasis.forecast(layer.to("meta"), x).seconds == plain.seconds


def dtypes_in(seen):
    def forward(self, x):
        y = self.conv(x)
        results = [y, y + x, y**2, y.sum(1), y.mean(), y.softmax(-1), x @ x, F.layer_norm(y, [8]), F.group_norm(y, 2)]
        results += [F.interpolate(y, scale_factor=2), F.normalize(y), F.scaled_dot_product_attention(x, x, x), 1 / y]
        with torch.autocast("cuda", enabled=False):
            results.append(self.conv(x))
        seen.append([result.element_size() for result in results])

    return Call(forward, conv=nn.Conv2d(4, 4, 1))


def test_autocast_follows_the_lists_of_cuda_and_the_models_own_blocks():
    seen = []
    oasis.forecast(dtypes_in(seen), meta(1, 4, 8, 8), autocast=torch.float16)
    assert seen == [[2, 4, 4, 4, 2, 4, 2, 4, 4, 4, 4, 2, 4, 4]]


@pytest.mark.gpu
@pytest.mark.skipif(not torch.cuda.is_available(), reason="needs a CUDA device")
def test_autocast_equals_that_of_cuda():
    seen = []
    oasis.forecast(dtypes_in(seen), meta(1, 4, 8, 8), autocast=torch.bfloat16)
    with torch.no_grad(), torch.autocast("cuda", torch.bfloat16):
        dtypes_in(seen).cuda()(torch.rand(1, 4, 8, 8).cuda())
    assert seen[0] == seen[1]


def test_offloaded_tensors_take_the_hosts_time_and_no_gpu_memory():
    def forward(_, x):
        stored = [(x + step).cpu() for step in range(10)]
        return (stored[0] * 2).cuda()

    x = meta(2**25)
    estimate = oasis.forecast(Call(forward), x)
    assert estimate.peak_bytes == 2 * x.nbytes
    assert estimate.seconds_by_module[""]["host"] > 11 * x.nbytes / 13e9 > 0.7 * estimate.seconds


def test_the_record_equals_a_real_run_in_flops_and_torchs_allocator_in_memory():
    blocks = (nn.Sequential(nn.LayerNorm(64), nn.Linear(64, 256), nn.GELU(), nn.Linear(256, 64)) for _ in range(3))
    model, x = nn.Sequential(*blocks).requires_grad_(False), torch.rand(4096, 64)
    held = sum(tensor.nbytes for tensor in (x, *model.parameters()))
    real, estimate = count_flops(model, x), oasis.forecast(model, x)
    assert real.peak_by_module[""] == pytest.approx(held + peak_allocation(lambda: model(x), x.device), rel=0.02)
    assert (estimate.count.by_module, estimate.peak_bytes) == (real.by_module, real.peak_by_module[""])


@pytest.mark.parametrize(
    "forward",
    [lambda _, x: x if x.sum() > 0 else -x, lambda _, x: x[x > 0], lambda _, x: x.cpu().numpy()],
    ids=["branch", "shape", "numpy"],
)
def test_work_that_depends_on_values_is_refused_with_its_line(forward):
    with pytest.raises(UserError, match=rf"line {forward.__code__.co_firstlineno} of .*test_forecast"):
        oasis.forecast(Call(forward), meta(1, 3, 8, 8))


def test_what_is_unknown_is_named():
    assert_mentions(
        str(oasis.forecast(Call(lambda _, x: x.sort()), meta(2**24), gpu="RTX 3090")), "ESTIMATE sort validated"
    )
    with pytest.raises(UserError, match=r"p100.*a100.*rtx5090"):
        oasis.forecast(nn.ReLU(), meta(1), gpu="p100")


def test_the_bound_of_routing_is_the_time_of_the_fused_attention():
    def forward(attends):
        def call(_, x):
            written_out = (x[0] @ x[0].mT).softmax(-1) @ x[0]
            return F.scaled_dot_product_attention(x, x, x) if attends else written_out

        return oasis.forecast(Call(call), meta(1, 2, 16384, 64, dtype=torch.float16))

    assert forward(True).routable_seconds == pytest.approx(forward(True).seconds - forward(False).seconds, rel=0.01)


def test_the_longest_clip_that_fits_a_gpu_of_the_user(tmp_path):
    card = tmp_path / "mine.yaml"
    card.write_text(CARDS["a100"].read_text().replace("memory_gib: 80", "memory_gib: 2"))
    model = oasis.load_model(nn.Conv3d(3, 3, 3, padding=1), layout="bcthw", value_range="0..1", device="cpu")

    def estimate(frames):
        return oasis.profile_model(model, (frames, 720, 1280), gpu=card, device="cpu").forecast

    longest = estimate(60).longest_clip
    assert estimate(longest).fits and not estimate(longest + 1).fits
    card.write_text(card.read_text().replace("memory_gib: 2", "memory_gib: 0"))
    with pytest.raises(UserError, match="memory_gib"):
        estimate(1)


@pytest.mark.usefixtures("undrawn")
def test_an_estimate_never_enters_a_column_of_measured_times(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    assert main(["flops", "--model", "bicubic", "--size", "2x64x64", "--gpu", "h100", "--csv", "cost.csv"]) == 0
    total = pd.read_csv("cost.csv").iloc[0]
    assert total["estimated_seconds"] > 0 and total[["seconds", "seconds_per_frame", "peak_bytes"]].isna().all()


def test_the_held_out_errors_do_not_grow():
    from pages.forecast_errors import median_errors

    rows = pd.read_csv(FORECASTS)
    assert rows.groupby("family")["split"].nunique().max() == 1
    errors = median_errors(rows).loc["held-out", ["time", "memory"]]
    assert (errors.loc["networks"] <= [12, 2]).all()
    assert (errors.loc["video models"] <= [25, 10]).all()
    blind = rows[rows["split"] == "blind"].dropna(subset="seconds")
    assert (
        len(blind) and (blind["seconds"] / blind["forecast_seconds"]).between(*accuracy_of(VIDEO_MODELS).seconds).all()
    )


@pytest.mark.slow
@pytest.mark.sampled(3)
@pytest.mark.parametrize("model", ["plksr_tiny", "swin2sr_s", "RealBasicVSR"])
def test_stored_forecasts_are_those_of_the_code(model):
    import gpu_forecast

    row, stored = (
        pd.read_csv(path).query(f"model == '{model}'").iloc[0] for path in (gpu_forecast.MEASUREMENTS, FORECASTS)
    )
    traced = gpu_forecast.trace(row)
    figures = [gpu_forecast.seconds(traced, load_gpu(row["gpu"])), traced["peak"] / 2**30]
    assert figures == pytest.approx(list(stored[["forecast_seconds", "forecast_gib"]]), rel=0.01)


@pytest.mark.parametrize("layout", [torch.contiguous_format, torch.channels_last_3d])
def test_a_direct_call_of_cudnn_is_estimated_as_a_convolution(layout):
    class Direct(nn.Conv3d):
        def forward(self, x):
            return torch.cudnn_convolution(
                x, self.weight, self.padding, self.stride, self.dilation, 1, False, False, True
            )

    clip = torch.empty(1, 16, 5, 90, 160, device="meta", memory_format=layout)
    plain, direct = (oasis.forecast(kind(16, 32, 3, 2, 1, bias=False), clip) for kind in (nn.Conv3d, Direct))
    assert (direct.seconds, direct.peak_bytes) == (plain.seconds, plain.peak_bytes)
    assert not direct.count.without_rule
