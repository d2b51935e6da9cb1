"""`oasis repair`: restore the degraded frames of a video from their neighbours."""

import argparse
import functools
import itertools
import re
import shlex
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING

from tqdm import tqdm

from oasis.cli.failures import ClipBatch
from oasis.cli.options import DEVICE_OPTION
from oasis.cli.parser import Commands, add_command
from oasis.core import files
from oasis.core.files.backups import keeping_replaced
from oasis.core.progress import logger
from oasis.core.runs.formatting import runs_of
from oasis.errors import UserError
from oasis.score.devices import choose_device

if TYPE_CHECKING:
    from oasis.data.video.source import Source
    from oasis.extras.repair.run import RepairJob
    from oasis.model.checkpoint import LoadedWeights


FrameSelection = Mapping[str, set[int]]
"""The frames that --frames and --keep name, by each of these options that was given."""


def add(commands: Commands) -> None:
    """Add the subcommand."""
    add_command(commands, _repair).add_usage(f"""
        input IN           a video, a folder of frames, or a folder of several videos
        output [IN|OUT...]  more videos; the last path is the output if it does not exist yet or is a folder (default:
                           IN-repaired.mkv beside each video, or a folder if IN is one)
        --frames RANGES    repair these frames of a single video, such as 120-131 or 7,120-131, counted from 0 (default:
                           the frames that are detected as degraded)
        --keep RANGES      never change these frames of a single video
        --always           write the output even if no frame is degraded, so that a following command finds it
        --model MODEL=tiny  an OASIS model
        --overwrite        treat the last path as the output, and replace it even if OASIS did not write it
        {DEVICE_OPTION}
    """)


def _repair(args: argparse.Namespace) -> int:
    """Detect degraded frames in a video and restore them from their neighbours.

    A frame counts as degraded if, unlike the frames around it, it is blurred, noisy or corrupted, has lost its colour,
    or repeats the previous frame. Frames that are missing from a folder are restored too. All other frames, the size,
    timestamps, audio and subtitles are unchanged.

    The output is a lossless .mkv. A .mp4 or .mov output is smaller, but re-encodes every frame. If no frame is
    degraded, nothing is written unless --always is given.
    """
    ranges = {"--frames": args.frames, "--keep": args.keep}
    selection = {option: parse_frame_ranges(text, option) for option, text in ranges.items() if text is not None}

    from oasis.data import outputs
    from oasis.extras.repair.run import RECORD
    from oasis.model.loading import load_model

    naming = outputs.OutputNaming(record=RECORD, output="repaired_sha256", beside=_default_output)
    pairs = outputs.assign_output_paths([args.input, *args.output], naming, overwrite=args.overwrite)
    if selection and len(pairs) > 1:
        option = next(iter(selection))
        raise UserError(
            f"{option} selects frames of a single video, but {len(pairs)} videos were given; pass one at a time"
        )

    @functools.cache
    def load() -> "LoadedWeights":
        loaded = load_model(args.model)
        loaded.model.to(choose_device(args.device))
        return loaded

    batch = ClipBatch(pairs)
    for path, out in pairs.items():
        with batch.catch_failure(path):
            # Its page may replace that of an earlier output.
            may_replace = args.overwrite or naming.read_record(out) is not None
            _repair_video(args, path, out, selection, load, may_replace=may_replace)
    for folder in {out.parent for out in pairs.values()} if not args.output else ():
        if not any(folder.iterdir()):  # made for videos of which none had bad frames
            folder.rmdir()
    return batch.status()


def _repair_video(
    args: argparse.Namespace,
    path: Path,
    out: Path,
    selection: FrameSelection,
    load: "Callable[[], LoadedWeights]",
    *,
    may_replace: bool,
) -> None:
    """Repair one video, and say what was found and done."""
    from oasis.data.video import stills
    from oasis.data.video.target import choose_target
    from oasis.extras.repair.detection import LONGEST_DEFECT, survey_clip
    from oasis.extras.repair.run import RepairJob

    if path.is_file() and stills.is_still_image(path):
        raise UserError(f"{path} is a single image; pass a video or a folder of frames")
    source, survey, missing = survey_clip(path)
    target = choose_target(out, source, scale=1)
    _check_numbers(source, selection)
    for note in source.notes:
        logger.info(f"{path}: {note}")
    bad, skipped = _choose_frames(source, survey.bad, missing, selection)
    if skipped:
        advice = (
            f"runs of more than {LONGEST_DEFECT} degraded frames are left unchanged; select them with --frames to "
            "repair them"
        )
        print("\n".join(f"{path}: {line}" for line in [*describe_bad_frames(source, skipped), advice]))
    if not bad and not args.always:
        which = "other degraded frames" if skipped or "--keep" in selection else "degraded frames"
        print(
            f"{path}: no {which} were found, so nothing was written; use --frames to select frames, or --always to "
            "write the output anyway"
        )
        return
    for line in describe_bad_frames(source, bad):
        print(line)
    scene_starts = survey.scenes_without(bad, len(source.times))
    job = RepairJob(source=source, target=target, out=out, bad=bad, cuts=scene_starts, overwrite=args.overwrite)
    files.check_overwrite([job.page], may_replace=lambda page: may_replace)
    _run_job(load(), job)


def _check_numbers(source: "Source", selection: FrameSelection) -> None:
    """Raise UserError if an option selects a frame beyond the end of the video."""
    last = len(source.times) - 1
    names = f" ({source.names[0]} to {source.names[-1]})" if source.names else ""
    for option, frames in selection.items():
        if max(frames) > last:
            raise UserError(f"{option} includes frame {max(frames)}, but {source.path} has frames 0 to {last}{names}")


def _choose_frames(
    source: "Source", detected: Mapping[int, str], missing: Sequence[int], selection: FrameSelection
) -> tuple[dict[int, str], dict[int, str]]:
    """Return the frames to restore, in order, and the damaged frames that are left as they are, with their defects."""
    from oasis.extras.repair.detection import DAMAGED, LONGEST_DEFECT, MISSING

    defects = dict(detected) | dict.fromkeys(missing, MISSING) | dict.fromkeys(source.broken, DAMAGED)
    too_long = {number for run in runs_of(source.broken) if len(run) > LONGEST_DEFECT for number in run}
    kept = selection.get("--keep", set())
    chosen = (selection.get("--frames", defects.keys() - too_long) - kept).union(missing)
    bad = {number: defects.get(number, "named by --frames") for number in sorted(chosen)}
    return bad, dict.fromkeys(too_long - chosen - kept, DAMAGED)


def _run_job(loaded: "LoadedWeights", job: "RepairJob") -> None:
    """Write the repaired video and its HTML page unless they exist, and print a summary."""
    from oasis.extras.repair.page import RepairPage
    from oasis.extras.repair.run import finished_repair, repair_video

    page = RepairPage(job)
    is_finished = finished_repair(loaded, job) is not None
    if not is_finished:
        with tqdm(desc=job.source.path.name, unit="frame", total=len(job.bad), disable=None, dynamic_ncols=True) as bar:
            repair_video(loaded, job, progress=bar.update, show=page.add)
    if not is_finished or not job.page.exists():
        with keeping_replaced(job.page.parent, [] if job.overwrite else [job.page], hidden=True):
            page.write()
    others = "all others are unchanged"
    if not job.target.lossless:
        others = "all frames were re-encoded (a .mkv output would leave the others unchanged)"
    state = "; already done" if is_finished else ""
    link = f"; see {job.page}" if job.bad else ""
    print(f"{job.out}  {len(job.bad)} of {len(job.source.times)} frames restored, {others}{state}{link}")


def parse_frame_ranges(text: str, option: str) -> set[int]:
    """Parse numbers of frames, such as 7,120-131."""
    frames: set[int] = set()
    for part in text.split(","):
        numbers = re.fullmatch(r"\s*(\d+)(?:-(\d+))?\s*", part)
        if numbers is None or int(numbers[2] or numbers[1]) < int(numbers[1]):
            raise UserError(f"{option} is {text!r}; expected frame numbers or ranges, such as 7,120-131")
        frames |= set(range(int(numbers[1]), int(numbers[2] or numbers[1]) + 1))
    return frames


def describe_bad_frames(source: "Source", bad: Mapping[int, str]) -> list[str]:
    """Return one line for each run of degraded frames: frame numbers, time and defect."""
    from oasis.upscaling.job import format_time

    lines = []
    for defect, frames in itertools.groupby(sorted(bad), key=bad.get):
        for run in runs_of(frames):
            numbers = f"frame {run[0]}" if len(run) == 1 else f"frames {run[0]}-{run[-1]}"
            name = f" ({source.names[run[0]]})" if source.names else ""
            lines.append(f"{numbers}{name} at {format_time(source.seconds(run[0]))}: {defect}")
    return lines


def _default_output(path: Path) -> Path:
    path = path.absolute()
    return path.with_name(f"{path.name}-repaired") if path.is_dir() else path.with_name(f"{path.stem}-repaired.mkv")


def report_bad_frames(source: "Source", bad: Mapping[int, str], *, restored_by: str | None) -> list[str]:
    """Return lines that list a video's degraded frames and say whether they were restored."""
    if restored_by:
        outcome = f"{restored_by} restored them from their neighbours"
    else:
        command = shlex.join(["oasis", "repair", str(source.path)])
        outcome = f"this network upscaled them as they are; run {command} first to restore them"
    summary = f"{source.path}: {len(bad)} of {len(source.times)} frames are degraded; {outcome}"
    return [summary, *describe_bad_frames(source, bad)]
