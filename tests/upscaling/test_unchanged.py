"""Computing only what changed gives what whole frames give, for every network, and after a stop."""

from pathlib import Path

import pytest
import torch
from mini_models import moving
from torch import nn

from oasis import networks
from oasis.data.video.source import describe_source
from oasis.data.video.target import choose_target, write_clip
from oasis.data.video.tensors import from_network, to_network
from oasis.model.tiling import Tiling
from oasis.networks.base import SingleImage
from oasis.networks.deploy.dispatch import GraphCall
from oasis.networks.loaded import LoadedModel
from oasis.networks.stack.build import build_stack
from oasis.networks.stack.interface import numbered
from oasis.networks.traits import MAX_RADIUS, measure_receptive_field
from oasis.networks.upscaling import upscale
from oasis.upscaling.job import Job
from oasis.upscaling.run import upscale_clip


class Global(nn.Module):
    def forward(self, image):
        return nn.functional.interpolate(image - 0.1 * image.mean((2, 3), keepdim=True), scale_factor=4)


class Windows(nn.Module):
    """Every pixel gets the mean of its window of 8 x 8."""

    def forward(self, image):
        padded = nn.functional.pad(image, (0, -image.shape[3] % 8, 0, -image.shape[2] % 8), mode="replicate")
        means = nn.functional.interpolate(nn.functional.avg_pool2d(padded, 8), scale_factor=8)
        return nn.functional.interpolate(means[..., : image.shape[2], : image.shape[3]], scale_factor=4)


def convolutions(count: int) -> SingleImage:
    torch.manual_seed(0)
    layers = [nn.Conv2d(3, 3, 3, padding=1) for _ in range(count)]
    return SingleImage("convolutions", 4, nn.Sequential(*layers, nn.Upsample(scale_factor=4))).eval()


@pytest.mark.parametrize(
    ("network", "radius"),
    [
        (convolutions(0), 0),
        (convolutions(5), 5),
        (convolutions(MAX_RADIUS), MAX_RADIUS),
        (convolutions(MAX_RADIUS + 1), None),
        (networks.build("bicubic"), 2),
        (SingleImage("global", 4, Global()), None),
        (SingleImage("windows", 4, Windows()), None),
    ],
)
def test_the_receptive_field_is_measured(network: SingleImage, radius: int | None) -> None:
    assert measure_receptive_field(network) == radius


def test_a_graph_that_swallows_nan_has_the_receptive_field_of_its_module() -> None:
    model = convolutions(5)
    call = GraphCall(model.network, "forward", None, lambda _, args, __: convolutions(5).network(args[0].nan_to_num()))
    vars(model.network)["forward"] = call
    assert measure_receptive_field(model) == 5 and model.network.forward is call


def still_with_changes(*regions: tuple[int, int, int, int]) -> torch.Tensor:
    """Return a still clip of 90 x 130 in which one more region changes with every frame, uint8 "t 3 h w"."""
    clip = moving(1, 90, 130).repeat(len(regions) + 1, 1, 1, 1)
    for number, (top, left, height, width) in enumerate(regions, 1):
        clip[number:, :, top : top + height, left : left + width] ^= 85
    return clip


CLIPS = {
    "a cursor": still_with_changes((40, 60, 3, 2), (41, 64, 3, 2), (43, 70, 3, 2)),
    "corners and borders": still_with_changes((0, 0, 1, 1), (89, 129, 1, 1), (0, 129, 9, 1), (89, 0, 1, 30)),
    "two regions at once": still_with_changes((0, 0, 90, 4)) ^ still_with_changes((5, 100, 4, 30)),
    "nothing": still_with_changes((0, 0, 0, 0), (0, 0, 0, 0)),
    "all": moving(3, 90, 130),
    "a cut": torch.cat([moving(2, 90, 130), moving(2, 90, 130, seed=1)]),
}


@pytest.mark.parametrize("case", CLIPS)
@pytest.mark.parametrize("count", [1, 4])
def test_output_equals_that_of_whole_frames(case: str, count: int) -> None:
    network, clip = convolutions(count), CLIPS[case]
    whole = torch.cat([from_network(network(to_network(frame[None])[:, :, None])[:, :, 0]) for frame in clip])
    upscaled = torch.stack(list(upscale(network, clip, network.tiling(90, 130))))
    assert (upscaled.int() - whole.int()).abs().max() <= 1


def test_little_is_computed_where_little_changes() -> None:
    def share(network: SingleImage, case: str, tiling: Tiling | None = None) -> float:
        outputs = build_stack(network, tiling or network.tiling(90, 130))(numbered(CLIPS[case]))
        return sum(output.computed for output in outputs) / len(CLIPS[case])

    assert share(convolutions(4), "a cursor") < 1 / 4 + 0.07
    assert share(convolutions(4), "corners and borders") < 1 / 5 + 0.07
    assert share(convolutions(4), "all") == 1
    assert share(convolutions(4).to(torch.bfloat16).float(), "nothing") == pytest.approx(1 / 3)
    assert share(SingleImage("global", 4, Global()), "a cursor") == 1  # each change reaches all pixels
    assert share(SingleImage("global", 4, Global()), "nothing") == pytest.approx(1 / 3)
    assert share(convolutions(4), "nothing", Tiling.of(1, 40, 40)) == pytest.approx(1 / 3)


@pytest.mark.slow
def test_an_interrupted_run_resumes_with_the_same_bytes(tmp_path: Path) -> None:
    clip = torch.cat([CLIPS["a cursor"]] * 10)[:, :, :48, 40:88].contiguous()
    write_clip(tmp_path / "in.mkv", clip, 24)
    source, loaded = describe_source(tmp_path / "in.mkv"), LoadedModel(convolutions(3), "convolutions", "")

    def run(name: str, stop_after: int | None = None) -> dict:
        out, counts = tmp_path / name, []

        def stop(count: int) -> None:
            counts.append(count)
            if stop_after is not None and sum(counts) >= stop_after:
                raise KeyboardInterrupt

        target = choose_target(out, source, scale=4)
        tiling = loaded.model.tiling(source.height, source.width)
        finished = upscale_clip(
            loaded, Job(source=source, target=target, out=out, scale=4, tiling=tiling), progress=stop
        )
        return finished.record

    whole = run("whole.mkv")
    with pytest.raises(KeyboardInterrupt):
        run("stopped.mkv", stop_after=35)
    continued = run("stopped.mkv")
    assert (tmp_path / "whole.mkv").read_bytes() == (tmp_path / "stopped.mkv").read_bytes()
    assert whole["computed"] == continued["computed"] < 0.8


def test_frames_that_repeat_do_not_share_their_pixels() -> None:
    first, second, *_ = upscale(convolutions(1), CLIPS["nothing"], convolutions(1).tiling(90, 130))
    first.zero_()
    assert second.any()
