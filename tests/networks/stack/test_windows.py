"""A sliding-window network gives its own output for every window, however the video is divided."""

import warnings

import pytest
import torch
import torch.nn.functional as F
from torch import nn

import oasis
from oasis.data.video.reading import read_clip
from oasis.data.video.target import write_clip
from oasis.data.video.tensors import to_network
from oasis.model.tiling import Tiling
from oasis.networks.stack.build import build_stack
from oasis.networks.stack.interface import Frame
from oasis.networks.upscaling import upscale
from oasis.upscaling.job import FinishedSegments, segments
from oasis.upscaling.planning import UpscaleOptions, plan_job, upscale_file
from oasis.upscaling.processes import ProcessRank
from oasis.upscaling.worker import SegmentWorker

FRAMES = torch.randint(256, (23, 3, 8, 12), generator=torch.Generator().manual_seed(0), dtype=torch.uint8)
TILES = Tiling(frames=3, height=8, width=8, overlap_frames=1, overlap=2)
KNOWN = {"layout": "btchw", "window": 5, "value_range": "0..1", "scale": 2, "size_multiple": 1, "min_size": 1}


class Window(nn.Module):
    def forward(self, frames):
        return F.interpolate(sum(frames[:, index] * (index + 1) / 15 for index in range(5)), scale_factor=2)


@pytest.mark.slow
@pytest.mark.parametrize("padding", ["replicate", "reflection", "reflection_circle"])
@pytest.mark.parametrize("target", [0, 2, 4])
@pytest.mark.parametrize("tiling", [None, TILES, Tiling(frames=1, overlap_frames=0)])
def test_windows_cross_chunks_but_no_cuts(padding, target, tiling):
    model = oasis.load_model(Window(), window_padding=padding, window_target=target, stateful=False, **KNOWN).model
    cuts = [1, 3, 6, 11]
    frames = (Frame(pixels, number, number in cuts) for number, pixels in enumerate(FRAMES))
    outputs = torch.stack([output.pixels for output in build_stack(model, tiling, find_cuts=False)(frames)], 1)
    scenes = to_network(FRAMES).transpose(0, 1)[None].tensor_split(cuts, 2)
    torch.testing.assert_close(outputs, torch.cat([model(scene)[0] for scene in scenes], 1))


@pytest.mark.slow
def test_an_onnx_file_is_exact_in_memory_and_when_a_worker_has_made_every_other_segment(tmp_path):
    options = {"dynamo": False, "input_names": ["input"], "dynamic_axes": {"input": {3: "h", 4: "w"}}}
    with warnings.catch_warnings(action="ignore"):
        torch.onnx.export(Window(), (torch.rand(1, 5, 3, 8, 8),), tmp_path / "net.onnx", **options)
    loaded = oasis.load_model(tmp_path / "net.onnx", **KNOWN)
    expected = Window()(FRAMES[(torch.arange(23)[:, None] + torch.arange(-2, 3)).clamp(0, 22)].float())
    assert (torch.stack(list(upscale(loaded.model, FRAMES, TILES))) - expected).abs().max() < 0.51

    write_clip(tmp_path / "in.mkv", FRAMES, 25)
    request = (tmp_path / "in.mkv", tmp_path / "out.mkv", UpscaleOptions(tiling=TILES, find_cuts=False))
    job = plan_job(loaded.model, *request)
    store = FinishedSegments.beside(job.out)
    store.folder.mkdir()
    worker = SegmentWorker(loaded.model, job, store, ProcessRank(1, 2), lambda _: None)
    worker.run(segments(job, window=loaded.capabilities.sliding_window))
    assert list(store.notes()) == [1, 3, 5]
    upscale_file(loaded, *request)
    assert (read_clip(job.out).frames - expected).abs().max() < 0.51
