"""Upscale a file: plan a job from a network, an input, an output and options, and run it.

`upscale_file` calls `plan_job`, the only place that builds a `Job`, and then `run.upscale_clip`. `oasis upscale` calls
the two itself, because it plans all its clips before it starts the first.
"""

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from fractions import Fraction
from pathlib import Path
from typing import Any

from tqdm import tqdm

from oasis.core.progress import logger
from oasis.core.runs.precision import exact_float32
from oasis.data.video.source import Source, describe_source
from oasis.data.video.target import choose_target
from oasis.data.video.timestamps import FPS
from oasis.model.tiling import Tiling
from oasis.networks.loaded import LoadedModel
from oasis.networks.stack.capabilities import capabilities_of
from oasis.networks.upscaler import Network
from oasis.upscaling import defaults
from oasis.upscaling.job import Job
from oasis.upscaling.run import UpscaledClip, upscale_clip


@dataclass(frozen=True, kw_only=True)
class UpscaleOptions:
    """The options of `oasis upscale`. None selects the default of the network, the source or the container.

    `frames` limits the number of frames. `fps` applies to a folder of images. With `cheapest_tiles` and no `tiling`, an
    OASIS model on a CPU uses the fastest tile size instead of its own. For `codec` to `streams`, see `choose_target`.
    `restarts`: restart the state of a recurrent network where it drifts. `overwrite`: keep no earlier output.
    """

    frames: int | None = None
    scale: int | None = None
    fps: Fraction | None = None
    codec: str | None = None
    crf: int | None = None
    lossless: bool = False
    streams: str = "all"
    tiling: Tiling | None = None
    cheapest_tiles: bool = False
    find_cuts: bool = True
    restarts: bool = True
    overwrite: bool = False


@exact_float32()
def upscale_file(
    loaded: LoadedModel,
    path: Path,
    out: Path,
    options: UpscaleOptions | None = None,
    *,
    progress: Callable[[int], Any] | None = None,
) -> UpscaledClip:
    """Upscale a video, an image or a folder of frames to `out`. An interrupted run resumes.

    The suffix of `out` selects its format. Its folder is created, and any other file of that name is set aside.
    `progress` receives counts of finished frames; without it, a terminal shows a progress bar. Errors are those of
    `plan_job` and `upscale_clip`.
    """
    out.parent.mkdir(parents=True, exist_ok=True)
    job = plan_job(loaded.model, path, out, options or UpscaleOptions())
    with progress_bar(job, visible=progress is None, leave=False) as bar:
        finished = upscale_clip(loaded, job, progress=progress or bar.update)
    assert finished is not None  # only ranks other than 0 get None
    return finished


def plan_job(model: Network, path: Path, out: Path, options: UpscaleOptions) -> Job:
    """Probe a clip, log notes on it, and return the job that upscales it; UserError for an invalid input or option."""
    out = out.resolve() if out.is_symlink() else out
    source = describe_source(path, fps=options.fps or FPS, frames=options.frames)
    for note in _notes_on_source(source, out, options.fps):
        logger.info(f"{path}: {note}")
    scale = options.scale or model.scale
    target = choose_target(
        out,
        source,
        scale=scale,
        codec=options.codec,
        crf=options.crf,
        lossless=options.lossless,
        streams=options.streams,
    )
    whole_clip = sees_whole_clips(model, options)
    return Job(
        source=source,
        target=target,
        out=out,
        scale=scale,
        tiling=_choose_tiling(model, source, out, options),
        frames=options.frames,
        find_cuts=options.find_cuts and not whole_clip,
        whole_clip=whole_clip,
        restarts=options.restarts,
        overwrite=options.overwrite,
    )


def sees_whole_clips(model: Network, options: UpscaleOptions) -> bool:
    """Return whether the network processes the whole clip at once, ignoring scene cuts."""
    return capabilities_of(model).is_resumable and options.tiling is None


def progress_bar(job: Job, *, visible: bool = True, leave: bool = True) -> "tqdm[Any]":
    """Return a progress bar over a job's frames, shown on a terminal after a short delay."""
    return tqdm(
        desc=job.source.path.name,
        unit="frame",
        total=len(job.times),
        delay=0.5,
        dynamic_ncols=True,
        disable=None if visible else True,
        leave=leave,
    )


def _choose_tiling(model: Network, source: Source, out: Path, options: UpscaleOptions) -> Tiling:
    if options.tiling is not None:
        return options.tiling
    if options.cheapest_tiles and capabilities_of(model).is_oasis and model.device.type == "cpu":
        return defaults.choose_tiling(out, source.height, source.width)
    return model.tiling(source.height, source.width)


def _notes_on_source(source: Source, out: Path, fps: Fraction | None) -> Iterator[str]:
    yield from source.notes
    if fps is not None and fps != source.fps:
        yield (
            f"--fps {fps} is ignored, because it only applies to images; the video keeps its {float(source.fps):.6g} "
            "frames per second"
        )
    if source.interlaced:
        yield (
            "the video is interlaced, and both fields are upscaled together as one frame; deinterlace it first with "
            "ffmpeg -i IN -vf bwdif -c:v ffv1 OUT.mkv"
        )
    if not out.suffix and not source.constant_rate:
        yield "the video has a variable frame rate, which a folder of PNG files cannot store"
