"""Benchmark file-to-file upscaling (decode, network, encode), in frames per second with and without I/O.

Example: profile_pipeline.py --clip in.mp4 --routing runs/profile-tiny/routing.json --suffix .mkv

Arguments:
    --clip PLACE          a video or a folder of PNG (default: a built-in clip)
    --suffix .mp4|.mkv=.mp4  format of the output
    --model NAME=tiny     tiny, a folder, or random-tiny | random-wan-1.3b[-fast]
    --layers N            number of layers, for random-* models only
    --tile TxHxW=17x48x80  frames and LQ pixels at a time
    --routing R...        routing.json or pattern=share,... (default: {thirds})
    --backend {backends}...  backends for routed attention (default: folded)
"""

import tempfile
from collections.abc import Callable, Iterable, Iterator, Mapping
from pathlib import Path
from typing import Any, TypeVar

import trends
from phases import PhaseClock, wall_section_clock
from profile_model import (
    TimedNetwork,
    build_network,
    case_name,
    fastest_dense_backend,
    networks_to_time,
    row_fields,
)
from profiler import Profile, run_profiler

from oasis.attention.kernels import sdpa
from oasis.cli.options import NETWORK_BACKENDS
from oasis.cli.values import parse_sizes
from oasis.core.runs.sections import section
from oasis.core.runs.timing.results import TOTAL
from oasis.data import builtin
from oasis.data.video.reading import frame_tensors
from oasis.data.video.source import clip_info, count_frames
from oasis.data.video.target import write_clip
from oasis.data.video.tensors import frames_to_tensor
from oasis.model.oasis import Oasis
from oasis.model.tiling import Tiling
from oasis.networks.upscaling import upscale
from oasis.routing.shares import THIRDS

SECTIONS = ("decode", "network", "encode")
_Item = TypeVar("_Item")


def file_upscaling_call(
    network: TimedNetwork,
    clip: Path,
    out: Path,
    tiling: Tiling,
    dense: str = sdpa.PLAIN,
    used: Oasis | None = None,
) -> Callable[[], Any]:
    """Return a function without arguments that upscales a file into another."""
    loaded = used or build_network(network)
    fps = clip_info(clip).fps

    def upscale_file() -> None:
        with sdpa.prefer_backend(dense), section("encode"):
            frames = upscale(loaded, items_made_in_section("decode", frame_tensors(clip)), tiling)
            write_clip(out, items_made_in_section("network", frames), fps)

    return upscale_file


def time_pipeline(
    timings: Profile,
    networks: Mapping[str, TimedNetwork],
    clip: Path | None,
    *,
    suffix: str = ".mp4",
    tiling: Tiling,
) -> Profile:
    """Time networks that turn a clip (None: a built-in one) into a file with this suffix; the first is the baseline.

    Rows are the whole, `decode`, `network` and `encode`.
    """
    with tempfile.TemporaryDirectory() as folder:
        clip = clip or write_builtin_clip(Path(folder))
        info, frames = clip_info(clip), count_frames(clip)
        models = {name: build_network(network) for name, network in networks.items()}
        tile = (tiling.frames, tiling.height, tiling.width)
        dense = fastest_dense_backend(next(iter(models.values())), tile, timings.setting)
        files = clip, Path(folder, f"out{suffix}"), tiling, dense
        timings.time(
            {name: file_upscaling_call(network, *files, models[name]) for name, network in networks.items()},
            row_fields(networks, dense),
            {name: (file_upscaling_call, network, *files) for name, network in networks.items()},
            clock_with_separate_phases(wall_section_clock(timings.setting.device, names=SECTIONS)),
            what="pipeline",
            case=case_name((frames, info.height, info.width)),
            frames=frames,
        )
    return timings


def clock_with_separate_phases(clock: PhaseClock) -> PhaseClock:
    """Return a clock that shows `decode`, `network` and `encode` side by side.

    Frames are pulled through, so that the encoder's section holds the network's, and the network's the decoder's.
    """

    def clock_phases(function: Callable[[], Any]) -> dict[str, float]:
        seconds = clock(function)
        encode, network, decode = (
            seconds.get(path, 0.0) for path in ("encode", "encode/network", "encode/network/decode")
        )
        return {TOTAL: seconds[TOTAL], "decode": decode, "network": network - decode, "encode": encode - network}

    return clock_phases


def write_builtin_clip(folder: Path) -> Path:
    """Write the LQ frames of the first built-in test clip into a file and return it."""
    name = builtin.builtin_clip_names("test")[0]
    path = folder / f"{name}.mp4"
    write_clip(path, frames_to_tensor(builtin.render_clip(name).lq), fps=builtin.FPS)
    return path


def items_made_in_section(name: str, items: Iterable[_Item]) -> Iterator[_Item]:
    """Yield the items, each of them made inside a section."""
    iterator = iter(items)
    while True:
        with section(name):
            try:
                item = next(iterator)
            except StopIteration:
                return
        yield item


def profile_pipeline(
    timings: Profile,
    clip: Path | None,
    suffix: str,
    model: str,
    layers: int | None,
    tile: str,
    routing: list[str] | None,
    backend: list[str] | None,
) -> list[str]:
    networks = networks_to_time(model, timings.setting, layers=layers, routings=routing, backends=backend)
    tiling = Tiling.of(*parse_sizes("--tile", tile, 3))
    time_pipeline(timings, networks, clip, suffix=suffix, tiling=tiling)
    return [
        f"{name}: {rate:.2f} frames/s {text} I/O"
        for io, text in ((True, "with"), (False, "without"))
        for name, rate in trends.frame_rates(timings, io=io).items()
    ]


if __name__ == "__main__":
    raise SystemExit(run_profiler(__doc__, profile_pipeline, backends="|".join(NETWORK_BACKENDS), thirds=THIRDS))
