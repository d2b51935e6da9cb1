"""`oasis.profile_model` and `oasis flops` on published networks and on users' code."""

import csv
import functools
import threading
import time
from collections import OrderedDict
from concurrent.futures import ThreadPoolExecutor
from multiprocessing.pool import ThreadPool
from pathlib import Path

import numpy as np
import pytest
import torch
import torch.nn.functional as F
from torch import nn
from torch.utils.flop_counter import FlopCounterMode

from oasis import forecast, networks
from oasis.cli import main
from oasis.data.video.target import write_clip
from oasis.data.video.timestamps import FPS
from oasis.errors import UserError
from oasis.model import cost
from oasis.model.configs import TINY
from oasis.model.cost.operations import SumLevel, sums_by_level
from oasis.networks import loader
from oasis.networks.base import SingleImage
from oasis.profiling import breakdown, clips
from oasis.profiling.api import profile_model
from oasis.profiling.flops import count_flops
from oasis.profiling.formulas import register_formula
from oasis.profiling.gpu.module_costs import count_trace

HUGE = (40, 4320, 7680)
"""Its output alone would take 255 GB."""
UPSAMPLER = 3 * 48 * 9
"""Multiply-adds per input pixel of `upsampler`."""


def upsampler():
    return nn.Sequential(nn.Conv2d(3, 48, 3, padding=1), nn.PixelShuffle(4))


def conv(inputs, outputs, size=3):
    return inputs * outputs * size * size


def basicvsr_macs(frames):
    trunk = conv(67, 64) + 60 * conv(64, 64)
    head = conv(128, 64, 1) + (1 + 4) * conv(64, 256) + 16 * (conv(64, 64) + conv(64, 3))
    level = 49 * (8 * 32 + 32 * 64 + 64 * 32 + 32 * 16 + 16 * 2)
    flow = level * sum(192 * 320 // 4**depth for depth in range(6))
    return frames * 180 * 320 * (2 * trunk + head) + 2 * (frames - 1) * flow


RRDB = 3 * (sum(conv(64 + 32 * n, 32) for n in range(4)) + conv(192, 64))
IMDB = conv(64, 64) + 2 * conv(48, 64) + conv(48, 16) + conv(64, 64, 1)
MACS_BY_HAND = {
    "basicvsr-reds4": ((100, 180, 320), basicvsr_macs(100)),
    "imdn": ((1, 256, 256), 256**2 * (conv(3, 64) + 8 * IMDB + conv(64, 64) + conv(64, 48))),
    "span-48": ((3, 180, 320), 3 * 57600 * (conv(3, 48) + 20 * conv(48, 48) + conv(192, 48, 1))),
    "realesr-general-x4v3": ((2, 90, 70), 2 * 6300 * (conv(3, 64) + 32 * conv(64, 64) + conv(64, 48))),
    "realesrgan-x4plus": (
        (1, 128, 128),
        128**2 * (conv(3, 64) + 23 * RRDB + (1 + 4 + 16 + 16) * conv(64, 64) + 16 * conv(64, 3)),
    ),
}


@pytest.mark.slow
@pytest.mark.parametrize(
    "name", [pytest.param(name, marks=[pytest.mark.exhaustive] * (name == "basicvsr-reds4")) for name in MACS_BY_HAND]
)
def test_published_networks_match_a_count_by_hand(name):
    size, macs = MACS_BY_HAND[name]
    counted = count_trace(clips.trace_clip(networks.build(name).eval(), size))
    assert counted.macs == macs


def test_rlfn_matches_the_ntire_2024_baseline():
    count = count_trace(clips.trace_clip(networks.build("rlfn").eval(), (1, 256, 256)))
    assert (count.macs, count.parameters) == pytest.approx((19.70e9, 0.317e6), rel=0.005)


def test_shapes_give_the_count_of_a_real_pass_with_window_attention():
    from spandrel.architectures.SwinIR import SwinIR

    swin = SwinIR(embed_dim=12, depths=[2], num_heads=[2], window_size=4, upscale=2, upsampler="pixelshuffledirect")
    model = SingleImage("swin", 2, swin).eval()
    traced = count_trace(clips.trace_clip(model, (2, 14, 20)))
    real = count_flops(model, torch.zeros(1, 3, 2, 14, 20))
    assert traced.by_module == real.by_module
    assert real.by_operator["bmm"] == 2 * 2 * (16 * 20) * 4 * 16 * 12  # frames, blocks, tokens, FLOPs per token


@pytest.mark.slow
def test_the_general_counter_agrees_with_the_one_for_oasis():
    profile = profile_model("tiny", (9, 48, 80), device="cpu")
    total = sums_by_level(cost.operations(TINY, (9, 48, 80)))[SumLevel("total")]
    assert (profile.flops, profile.parameters) == (total.executed, total.parameters)


GRIDS = {}


@functools.lru_cache
def ones(height):
    return torch.ones(height, 2**15)


class Video(nn.Module):
    """A (b, t, c, h, w) module with the habits of research code."""

    def __init__(self):
        super().__init__()
        self.up, self.auxiliary = upsampler(), nn.Linear(5, 5)
        self.mean = torch.zeros(1)

    def forward(self, x):
        _, t, c, h, w = x.shape
        assert c == 3 and x.max() <= 1.001
        self.is_mirrored = t % 2 == 0 and bool(torch.norm(x[:, : t // 2] - x[:, t // 2 :].flip(1)) == 0)
        self.mean = self.mean.type_as(x)
        x = x - self.mean + GRIDS.setdefault((h, w), x.new_zeros(h, w)) * ones(16)[0, 0]
        return torch.stack([self.up(x[:, n]) for n in range(t)], 1)


def test_a_size_beyond_memory_is_counted_exactly_and_leaves_nothing_behind():
    loaded = loader.load(Video(), layout="btchw")
    ones.cache_clear()
    profile = profile_model(loaded, HUGE, device="cpu")
    assert profile.macs == np.prod(HUGE) * UPSAMPLER
    assert (profile.parameters, profile.stored_parameters) == (1344, 1374)
    assert [(row.module, row.type) for row in profile.modules] == [("up", "Sequential"), ("up.0", "Conv2d")]
    assert not any(item.is_meta for item in (*GRIDS.values(), ones(16), loaded.model.network.mean))
    with pytest.raises(UserError, match="40x4320x7680 cannot be timed"):
        profile_model(loaded, HUGE, time=True, device="cpu")


class Chunked(Video):
    """From 21 frames on it works in overlapping chunks, and from 200 columns on in overlapping tiles."""

    def __init__(self, prepare):
        super().__init__()
        self.prepare = prepare

    def forward(self, x):
        x = self.prepare(x)
        for start in range(10, x.shape[1] - 10, 10):
            self.up(x[0, start : start + 10])
        if x.shape[-1] >= 200:
            self.up(x[0, ..., :32])
        return torch.stack([self.up(frame) for frame in x.unbind(1)], 1)


@pytest.mark.parametrize(
    "prepare", [torch.clone, lambda x: torch.from_numpy(x.numpy()), lambda x: x + 0 * x[x > 0].sum()]
)
@pytest.mark.parametrize("size", [(50, 8, 8), (3, 8, 200)])
def test_chunks_and_tiles_that_short_clips_do_not_show_are_counted(size, prepare):
    model = Chunked(prepare)
    with torch.no_grad(), FlopCounterMode(display=False) as counter:
        model(torch.rand(1, size[0], 3, *size[1:]))
    assert profile_model(model, size, layout="btchw", value_range="0..1").flops == counter.get_total_flops()


def test_a_function_that_leaves_torch_needs_a_size_that_fits_into_memory():
    network, convention = upsampler(), {"layout": "tchw", "value_range": "0..1", "device": "cpu"}
    assert profile_model(lambda frames: network(frames), HUGE, **convention).macs == np.prod(HUGE) * UPSAMPLER
    with pytest.raises(UserError, match="smaller --size"):
        profile_model(lambda frames: network(torch.from_numpy(frames.numpy())), (4, 10**5, 10**5), **convention)


ADAPTIVE = """
from torch import nn

class Net(nn.Conv2d):
    def __init__(self):
        super().__init__(3, 3, 1)

    def forward(self, x):
        for _ in range(STEPS):
            x = x + 0.01 * super().forward(x)
        return nn.functional.interpolate(x, scale_factor=4)
"""


@pytest.mark.slow
@pytest.mark.parametrize(
    "steps", ["5 if x.diff().abs().mean() < 0.1 else 1", "1 + 4 * int(x.diff().numpy().std() < 0.1)"]
)
def test_work_that_depends_on_the_content_is_counted_only_on_the_users_frames(steps, tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    Path("net.py").write_text(ADAPTIVE.replace("STEPS", steps))
    model = ["--model", "net.py:Net", "--layout", "bchw", "--value-range", "0..1"]
    assert main(["flops", *model]) == 2 and "--data" in capsys.readouterr().err
    assert main(["memory", *model, "--gpu", "a100"]) == 2 and "fits" not in capsys.readouterr().out
    write_clip(Path("clip"), torch.full((3, 3, 20, 24), 99, dtype=torch.uint8), FPS)
    assert main(["flops", *model, "--data", "clip", "--csv", "cost.csv", "--time", "--rounds", "1"]) == 0
    assert int(next(csv.DictReader(Path("cost.csv").read_text().splitlines()))["macs"]) == 5 * 9 * 3 * 20 * 24


def test_a_value_that_grows_with_the_size_is_not_taken_from_a_small_clip():
    network = upsampler()

    def upscale(frames):
        return network(frames) + (network(frames) if (frames >= 0).float().sum() > 3 * 80 * 80 else 0)

    profile = profile_model(upscale, (1, 128, 128), layout="bchw", value_range="0..1", device="cpu")
    assert profile.macs == 2 * 128 * 128 * UPSAMPLER


class Threaded(nn.Module):
    def __init__(self, run):
        super().__init__()
        self.up, self.side, self.run = upsampler(), nn.Conv2d(3, 5, 1), run

    def forward(self, x):
        output = self.up(x)
        self.run(lambda: (self.side(x), x @ x.mT))
        return output


def in_new_thread(task):
    thread = threading.Thread(target=task, daemon=True)
    thread.start()
    thread.join()


def in_thread_pool(task):
    with ThreadPool(2) as pool:
        pool.apply(task)


POOL = ThreadPoolExecutor(1)


@pytest.mark.parametrize("run", [in_new_thread, in_thread_pool, lambda task: POOL.submit(task).result()])
@pytest.mark.parametrize("gpu", [None, "a100"])
def test_work_in_threads_is_counted(run, gpu):
    profile = profile_model(Threaded(run), (2, 16, 16), layout="bchw", value_range="0..1", gpu=gpu, device="cpu")
    assert (profile.macs, profile.parameters) == (2 * 256 * (UPSAMPLER + 15 + 3 * 16), 1344 + 20)
    assert {row.module: row.macs for row in profile.modules}["side"] == 2 * 256 * 15
    assert count_flops(Threaded(run), torch.rand(2, 3, 16, 16)).macs == profile.macs
    assert not POOL.submit(torch._C._len_torch_dispatch_stack).result()


def test_modules_in_a_thread_that_cannot_be_followed_are_refused():
    with ThreadPool(1) as pool, pytest.raises(UserError, match="ThreadPoolExecutor"):
        count_flops(Threaded(pool.apply), torch.rand(1, 3, 8, 8))


def test_flops_are_withheld_until_a_custom_layer_has_a_formula():
    @torch.library.custom_op("withheld::layer", mutates_args=())
    def layer(x: torch.Tensor, weight: torch.Tensor) -> torch.Tensor:
        return F.conv2d(x, weight)

    class Net(nn.Conv2d):
        def forward(self, x):
            return F.interpolate(x + 0.01 * layer(super().forward(x), self.weight), scale_factor=2)

    profile = profile_model(Net(3, 3, 1), (1, 8, 8), layout="bchw", device="cpu")
    assert (profile.flops, profile.macs, profile.parameters) == (None, None, 12) and "withheld::layer" in str(profile)
    register_formula("withheld::layer", lambda inputs, outputs: 6 * outputs[0].numel())
    assert profile_model(Net(3, 3, 1), (1, 8, 8), layout="bchw", device="cpu").macs == 2 * 9 * 64


def test_an_expensive_operator_without_a_formula_is_named():
    def upscale(frames):
        return F.interpolate(torch.fft.ifft2(torch.fft.fft2(frames)).real, scale_factor=2)

    profile = profile_model(upscale, (2, 16, 16), device="cpu")
    assert profile.uncounted["_fft_c2c"] == 2 and profile.missing_operators == ["_fft_c2c"]


def test_norms_and_activations_are_no_large_part_of_the_work():
    def upscale(frames):
        frames = F.prelu(frames, frames.new_ones(3))
        return F.interpolate(frames + 0 * F.normalize(frames, dim=1) * frames.norm(), scale_factor=2)

    profile = profile_model(upscale, (1, 8, 8), device="cpu")
    assert "linalg_vector_norm" in profile.uncounted and profile.missing_operators == []


@pytest.mark.slow
def test_timing_leaves_out_the_warm_up_and_finds_the_peak():
    warm = set()

    def upscale(frame):
        if frame.shape[-1] == 50 and not frame.is_meta:
            time.sleep(0.02 if warm else 1.0)
            warm.add(True)
            torch.empty(2**24, dtype=torch.uint8)
        return F.interpolate(frame, scale_factor=2)

    latency = profile_model(upscale, (5, 20, 50), time=True, rounds=3, layout="bchw", device="cpu").latency
    assert 0.1 <= latency.seconds_p20 <= latency.seconds <= latency.seconds_p80 < 0.6
    assert 0.02 <= latency.first_frame_seconds < latency.seconds
    assert latency.frames_per_second == pytest.approx(5 / latency.seconds) and latency.rounds == 3
    assert 2**24 < latency.peak_bytes < 2**24 + 2**20


def test_the_overhead_of_the_profiler_does_not_shrink_the_layers_on_a_gpu(monkeypatch):
    events = [
        breakdown.Event("module: ", 0, 10**10),
        breakdown.Event("module: network.0", 1, 2, number=1),
        breakdown.Event("implicit_gemm", 2, 1002, number=1, is_kernel=True),
    ]
    monkeypatch.setattr("oasis.profiling.api.profile_call", lambda *_: events)
    costs = profile_model(upsampler(), (1, 8, 8), time=True, rounds=1, device="cpu").costs
    assert costs.rows[0].seconds == pytest.approx(1e-6)
    assert sum(costs.total.kinds.values()) == pytest.approx(costs.total.seconds)


@pytest.mark.gpu
@pytest.mark.skipif(not torch.cuda.is_available(), reason="needs a CUDA device")
def test_a_model_is_counted_and_timed_on_cuda():
    profile = profile_model(upsampler(), (4, 64, 64), time=True, rounds=3, device="cuda")
    assert profile.macs == 4 * 4096 * UPSAMPLER and profile.latency.peak_bytes > 4 * 3 * 256 * 256 * 4


NET = """
from torch import nn

class Net(nn.Module):
    def __init__(self):
        super().__init__()
        self.body = nn.Sequential(nn.Conv2d(3, 48, 3, padding=1), nn.PixelShuffle(4))

    def forward(self, x):
        b, t, c, h, w = x.shape
        return self.body(x.reshape(b * t, c, h, w)).view(b, t, c, 4 * h, 4 * w)
"""


@pytest.mark.slow
def test_the_command_counts_and_times_a_file_with_a_checkpoint(tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    Path("net.py").write_text(NET)
    weight = torch.zeros(48, 3, 3, 3)
    weight[range(48), torch.arange(48) // 16, 1, 1] = 1
    torch.save({"params": {"body.0.weight": weight, "body.0.bias": torch.zeros(48)}}, "net.pth")
    command = "flops --model net.py:Net --weights net.pth --size 7x20x30 --per-layer --time --rounds 2 --csv"
    assert main([*command.split(), "cost.csv"]) == main([*command.split(), "cost.csv"]) == 0
    assert "body.0" in capsys.readouterr().out
    rows = list(csv.DictReader(Path("cost.csv").read_text().splitlines()))
    assert [(row["module"], int(row["macs"])) for row in rows] == [
        *((name, 4200 * UPSAMPLER) for name in ("total", "body", "body.0")),
        ("body.1", 0),
    ]
    assert float(rows[0]["seconds"]) == float(rows[0]["first_frame_seconds"]) > 0
    assert float(rows[0]["seconds"]) > float(rows[2]["seconds"]) > 0 < float(rows[2]["convolution_seconds"])
    Path("mine.csv").write_text("module,notes\n")
    assert main([*command.split(), "mine.csv"]) == 2 and Path("mine.csv").read_text() == "module,notes\n"


@pytest.mark.slow
def test_the_command_times_an_oasis_model_with_its_own_routing(capsys, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    assert main(["flops", "--model", "tiny-routed", "--size", "5x16x16", "--time", "--rounds", "1", "--details"]) == 0
    lines = capsys.readouterr().out.splitlines()
    dense, useful = next(line for line in reversed(lines) if line.startswith("total")).split()[1:3]
    assert float(useful) < float(dense) and any("frames/s" in line for line in lines)


@pytest.mark.parametrize(
    ("arguments", "expected"),
    [
        ("--model bicubic --rule uniform:pattern=frame", "--rule"),
        ("--model tiny --layout btchw", "--layout"),
        ("--rounds 3", "--time"),
        ("--time --tile 17x48x80", "--tile"),
    ],
)
def test_options_that_do_not_apply_are_refused(arguments, expected, capsys):
    assert main(["flops", *arguments.split()]) == 2
    assert expected in capsys.readouterr().err


def test_a_loop_that_reads_a_value_ends_where_it_does_on_real_values():
    class EarlyExit(nn.Module):
        def __init__(self):
            super().__init__()
            self.blocks = nn.ModuleList(nn.Conv2d(3, 3, 1) for _ in range(6))

        def forward(self, x):
            left = x.mean() / x.mean()
            for block in self.blocks:
                x, left = x + 0.01 * block(x), left / 2
                if left.item() < 0.1:
                    return x

    profile = profile_model(EarlyExit(), (3, 32, 32), layout="bchw", value_range="0..1", scale=1, device="cpu")
    assert (profile.macs, profile.parameters) == (4 * 9 * 3 * 1024, 4 * 12)


def test_the_conversions_around_a_users_network_are_not_charged_to_it():
    network = nn.Conv3d(3, 3, 1, bias=False)
    profile = profile_model(network, (8, 512, 512), layout="bcthw", value_range="0..1", gpu="a100", device="cpu")
    direct = forecast(network, torch.empty(1, 3, 8, 512, 512, device="meta"))
    assert profile.forecast.peak_bytes == pytest.approx(direct.peak_bytes, rel=1e-3)
    assert profile.forecast.seconds == pytest.approx(direct.seconds)


def test_the_bound_for_fusing_is_the_share_of_elementwise_work_and_names_its_modules():
    blocks = nn.Sequential(*(nn.Sequential(nn.Conv2d(3, 3, 1, bias=False), nn.Tanh()) for _ in range(2)))
    network = nn.Sequential(OrderedDict(blocks=blocks, up=nn.Conv2d(3, 48, 1, bias=False), shuffle=nn.PixelShuffle(4)))
    convolutions, tanhs, shuffle = 2 * (3 + 3) + (3 + 48), 2 * (3 + 3), 48 + 48  # values read and written per pixel
    moved = convolutions + tanhs + shuffle
    assert (
        f"could save at most {(tanhs + shuffle) / moved:.1%} of the bytes moved. "
        f"Largest: shuffle {shuffle / moved:.1%}, blocks.*.* {tanhs / moved:.1%}.\n"
    ) in profile_model(network, (1, 256, 256)).table()
    assert "Fusing can gain nothing" in profile_model(nn.Conv2d(3, 3, 1), (1, 8, 8)).table()


def test_a_published_network_is_channels_last_only_on_a_cpu():
    model = SingleImage("mine", 4, upsampler()).with_channels_last_on_cpu()
    assert model.network[0].weight.stride() == (27, 1, 9, 3)
    model.use_layout_for("cuda")
    assert model.network[0].weight.stride() == (27, 9, 3, 1)
