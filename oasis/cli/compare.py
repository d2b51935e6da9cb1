"""`oasis compare`: compare upscalers on an excerpt of a video, in one HTML page."""

import argparse
import os
import shlex
from collections.abc import Callable, Collection, Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, TypeVar

from tqdm import tqdm

from oasis.cli.options import DEVICE_OPTION
from oasis.cli.parser import Commands, add_command
from oasis.cli.values import PUBLISHED_NETWORKS, parse_time
from oasis.core import files
from oasis.core.files import existing_path
from oasis.core.files.manifest import keeping_edits
from oasis.core.progress import logger
from oasis.core.runs.default_folders import default_folder
from oasis.core.runs.formatting import format_duration
from oasis.data import weights
from oasis.errors import UserError
from oasis.score.devices import choose_device

if TYPE_CHECKING:
    from oasis.data.video.source import Source
    from oasis.data.video.upright import Pixels
    from oasis.extras.compare.excerpt import Excerpt
    from oasis.extras.compare.upscalers import UpscaledExcerpt
    from oasis.networks.loaded import LoadedModel

T = TypeVar("T")
BUILT_IN_MODELS = ("bicubic", "tiny-routed")
"""Models that need no download."""
MAX_SECONDS = 120.0
"""Time budget for the excerpt, in seconds. Unless --models is given, the slowest models are skipped to meet it."""


def add(commands: Commands) -> None:
    """Add the subcommand."""
    add_command(commands, _compare).add_usage(f"""
        film IN            a video, a folder of frames, or an image
        --models NETWORKS  comma-separated models, as for `oasis upscale --model` (default: all that are downloaded and
                           fast enough)
        --with OUTPUT...   NAME=FILE, such as seedvr2=theirs.mp4: an existing output of another upscaler, which is
                           aligned, shown and scored with the others; repeatable
        --took DURATION...  NAME=TIME, such as seedvr2=12:30: the run time of that upscaler (default: "seconds" in
                           FILE.json, if it exists)
        --at TIME          position in the video, such as 1:23 (default: the position with the most detail)
        --gt FILE          ground truth: the same video at 4 times the resolution
        --out OUT          folder for the HTML page (default: runs/compare-VIDEO)
        {DEVICE_OPTION}
    """)


def _compare(args: argparse.Namespace) -> None:
    """Compare upscalers on an excerpt of a video, and estimate their run time for all of it."""
    names = args.models or _available_models()
    paths = _parse_pairs("--with", getattr(args, "with"), existing_path)
    durations = _parse_pairs("--took", args.took, parse_time)

    from oasis.data.video.random_access import describe_video, frame_at
    from oasis.extras.compare import excerpt, external_outputs, page, upscalers
    from oasis.networks.upscaler import load_network

    _check_names(paths, durations, taken=(*names, page.GT_LABEL))
    source = describe_video(args.film)
    others = [external_outputs.describe_output(name, path, source, durations.get(name)) for name, path in paths.items()]
    out = args.out or _default_folder(args.film)
    inputs = [path for path in (args.film, args.gt, *paths.values()) if path]
    files.check_overwrite([out], inputs, may_replace=excerpt.is_comparison_folder)
    for note in source.notes:
        logger.info(f"{args.film}: {note}")
    first_frame = None if args.at is None else frame_at(source, args.at)
    gt = None if args.gt is None else excerpt.describe_ground_truth(source, args.gt)
    loaded = {name: load_network(name, choose_device(args.device)) for name in names}
    previews = excerpt.read_previews(source)
    first_frame, aligned = external_outputs.align_outputs(source, others, previews, first_frame)
    region = external_outputs.common_region(source, [placement for _, placement in aligned])
    with files.locked_folder(out):
        clip = excerpt.write_excerpt(source, out, previews, first_frame, gt, region)
        external = [external_outputs.crop_output(output, placement, clip) for output, placement in aligned]
        for output in external:
            logger.info(f"{output.name}: {output.origin}")
        times = _plan_times(loaded, clip, may_skip=not args.models)
        upscaled = _upscale_excerpts({name: loaded[name] for name in times}, clip, times, previews)
        outputs = [*upscaled, *(upscalers.with_scores(output, clip) for output in external)]
        answer, best = upscalers.recommend(outputs)
        answer += _bad_frames_note(source, previews)
        with keeping_edits(out, ["index.html", "site", excerpt.FRAMES_FOLDER]):
            path = page.write_page(clip, outputs, answer, best)
    print(f"{path}  (open it in a browser) {answer}")
    print(_next_command(args.film, upscaled))


def _parse_pairs(option: str, texts: Sequence[str], parse: Callable[[str], T]) -> dict[str, T]:
    """Return the values of an option that is given as NAME=VALUE, by name."""
    values = {}
    for text in texts:
        name, _, value = text.partition("=")
        if not name or not value or name in values:
            example = {"--with": "seedvr2=theirs.mp4", "--took": "seedvr2=12:30"}[option]
            raise UserError(f"{option} is {text!r}; expected NAME=VALUE with a unique name, such as {example}")
        values[name] = parse(os.path.expanduser(value))  # shells leave a ~ behind "="
    return values


def _check_names(external: Collection[str], timed: Collection[str], taken: Collection[str]) -> None:
    """Raise UserError if a name of --with is already on the page, or a name of --took belongs to no output."""
    for name in external:
        if name in taken:
            raise UserError(f"--with uses the name {name!r}, which is already on the page; choose another name")
    for name in timed:
        if name not in external:
            raise UserError(
                f"--took uses the name {name!r}; it must be a name given to --with ({', '.join(external) or 'none'})"
            )


def _plan_times(loaded: "Mapping[str, LoadedModel]", clip: "Excerpt", *, may_skip: bool) -> dict[str, float]:
    """Choose the models to run, print the plan, and return the estimated seconds of each."""
    from oasis.extras.compare import upscalers

    times = {
        name: 0.0 if upscalers.output_path(name, clip).exists() else upscalers.estimate_seconds(network.model, clip)
        for name, network in loaded.items()
    }
    if may_skip and (slow_models := _slowest_models(times)):
        listed = ", ".join(f"{name} ({format_duration(seconds)})" for name, seconds in slow_models.items())
        logger.info(f"skipped because they are slow on this machine: {listed}; name them in --models to include them")
        times = {name: seconds for name, seconds in times.items() if name not in slow_models}
    if any(times.values()):
        duration = format_duration(sum(times.values()))
        logger.info(f"{', '.join(times)}: about {duration}, plus a few seconds each for scoring")
    return times


def _next_command(path: Path, upscaled: "Sequence[UpscaledExcerpt]") -> str:
    """Return the command that upscales the whole video with the best compared model, or the recommended one."""
    from oasis.extras.compare import page, upscalers
    from oasis.upscaling.defaults import RECOMMENDED

    _, best = upscalers.recommend(upscaled)
    command = page.upscale_command(path, best or RECOMMENDED)
    is_available = best or weights.weights_state(RECOMMENDED) == "here"
    return command if is_available else f"oasis fetch {RECOMMENDED} && {command}"


def _default_folder(path: Path) -> Path:
    """Return runs/compare-VIDEO, numbered if that folder holds the comparison of another video."""
    from oasis.extras.compare.excerpt import compared_video

    if not os.access("runs" if Path("runs").is_dir() else ".", os.W_OK):
        raise UserError(f"{Path('runs').absolute()}: this folder is not writable; choose another with --out")
    name = f"compare-{path.absolute().stem}"
    previous_video = compared_video(default_folder(name, [path], claim=False))
    if previous_video not in (None, path.resolve()):  # written via --out, so it has no marker
        default_folder(name, [str(previous_video)])
    return default_folder(name, [path])


def _slowest_models(times: Mapping[str, float]) -> dict[str, float]:
    """Return the slowest models that must be skipped to stay within `MAX_SECONDS`, with their times.

    Bicubic is never skipped, nor is the recommended network (or, if that is not downloaded, the built-in one).
    """
    from oasis.upscaling.defaults import BUILT_IN, RECOMMENDED

    required = ("bicubic", RECOMMENDED if RECOMMENDED in times else BUILT_IN)
    optional = sorted((seconds, name) for name, seconds in times.items() if name not in required)
    slowest = {}
    total = sum(times.values())
    while total > MAX_SECONDS and optional and optional[-1][0] > 0:  # cached outputs cost nothing
        seconds, name = optional.pop()
        slowest[name] = seconds
        total -= seconds
    return slowest


def _available_models() -> tuple[str, ...]:
    """Return the models that are available without a download, and print which others could be fetched."""
    available = [
        name for name in PUBLISHED_NETWORKS if name in weights.WEIGHTS and weights.weights_state(name) == "here"
    ]
    logger.info(f"available models: {', '.join((*BUILT_IN_MODELS, *available))}")
    if missing := [name for name in PUBLISHED_NETWORKS if name not in (*BUILT_IN_MODELS, *available)]:
        logger.info(f"more models can be downloaded with `oasis fetch NAME`: {', '.join(missing)}")
    return (*BUILT_IN_MODELS, *available)


def _bad_frames_note(source: "Source", previews: "Mapping[int, list[Pixels]]") -> str:
    """Return a sentence about degraded frames in the sampled parts of a video, or "" if there are none."""
    from oasis.extras.repair.detection import survey_frames
    from oasis.upscaling.job import format_time

    for first, frames in previews.items():
        if bad := survey_frames(frames).bad:
            number, defect = min(bad.items())
            where = f"frame {first + number} at {format_time(float((first + number) / source.fps))} ({defect})"
            command = shlex.join(["oasis", "repair", str(source.path)])
            return f" The video has degraded frames, such as {where}; run `{command}` first to restore them."
    return ""


def _upscale_excerpts(
    loaded: "dict[str, LoadedModel]",
    excerpt: "Excerpt",
    times: dict[str, float],
    previews: "Mapping[int, list[Pixels]]",
) -> "list[UpscaledExcerpt]":
    """Upscale the excerpt with every model and score the results. Progress is measured in estimated seconds."""
    from oasis.data.video.random_access import FRAMES
    from oasis.extras.compare import upscalers

    outputs = []
    bar_format = "{desc}{percentage:3.0f}%|{bar}| {elapsed}, {remaining} left"
    with tqdm(total=sum(times.values()), bar_format=bar_format, disable=None, dynamic_ncols=True) as progress:
        for name, network in loaded.items():
            progress.set_description(name)
            expected_position = progress.n + times[name]

            def tick(frames: int, seconds: float = times[name] / FRAMES) -> None:
                progress.update(frames * seconds)

            outputs.append(upscalers.upscale_excerpt(network, name, excerpt, tick, previews.values()))
            progress.update(expected_position - progress.n)
    return [upscalers.with_scores(output, excerpt) for output in outputs]
