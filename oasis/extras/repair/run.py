"""Write a video with its degraded frames restored and all other frames unchanged."""

import json
import shutil
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Any

from av.video.frame import VideoFrame

from oasis.core.progress import logger
from oasis.data.video import folders, lossless
from oasis.data.video.source import decoded_frames, upright_frames
from oasis.data.video.target import choose_target, encoder_frame_rate, write_segment
from oasis.data.video.upright import Pixels, upright_pixels
from oasis.extras.repair.restore import restore_frames
from oasis.model.checkpoint import LoadedWeights
from oasis.upscaling.job import FinishedSegments, VideoJob

FORMAT = 1
RECORD = "repair.json"
"""Name of the record in a folder of PNG."""
_LONGEST_STRETCH = 16
"""Maximum number of bad frames restored together; users may mark longer runs, which are split."""
_LATENT_FRAMES = 4
"""Frames per latent frame; restoration is best when bad frames fill such groups after the first frame."""
_MAX_CONTEXT = _LATENT_FRAMES + 1  # maximum number of context frames before the first bad one


@dataclass(frozen=True, kw_only=True)
class RepairJob(VideoJob):
    """A video to repair, with its bad frames (number to defect) and its scene cuts."""

    record_name = RECORD
    hash_name = "repaired_sha256"
    bad: Mapping[int, str]
    cuts: Sequence[int] = ()

    @property
    def page(self) -> Path:
        """The path of the before-and-after page."""
        return self.record.with_suffix(".html")


def plan_stretches(bad: Iterable[int], cuts: Sequence[int], count: int) -> list[tuple[range, list[int]]]:
    """Plan the restoration as stretches: the range of frames that the network sees, and the bad frames to restore.

    A stretch lies within a scene, and has good frames on both sides of the bad ones if there are any.
    """
    runs: list[list[int]] = []
    for number in sorted(bad):
        if runs and number == runs[-1][-1] + 1 and len(runs[-1]) < _LONGEST_STRETCH and number not in cuts:
            runs[-1].append(number)
        else:
            runs.append([number])
    plan: list[tuple[range, list[int]]] = []
    for run in runs:
        previous = (span.start for span, _ in plan[-1:])  # spans are read in order
        start = max([0, *previous, *(cut for cut in cuts if cut <= run[0])])
        stop = min((cut for cut in cuts if cut > run[0]), default=count)
        has_good_after = run[-1] + 1 < stop
        anchor = max(run[0] - 1 - (0 if has_good_after else _LATENT_FRAMES), start)
        last = anchor + 1 + _LATENT_FRAMES * (-(-(run[-1] - anchor) // _LATENT_FRAMES) + 1)
        first = max(anchor - has_good_after, start)  # an extra frame to calibrate the interpolation error
        plan.append((range(first, min(last, stop)), run))
    return plan


def finished_repair(loaded: LoadedWeights, job: RepairJob) -> dict[str, Any] | None:
    """Return the record of an existing, unmodified output made with these settings, or None."""
    return job.finished(_settings(loaded, job))


def repair_video(
    loaded: LoadedWeights,
    job: RepairJob,
    *,
    progress: Callable[[int], Any] = lambda count: None,
    show: Callable[[int, Pixels, Pixels], Any] = lambda number, before, after: None,
) -> dict[str, Any]:
    """Write the repaired video and its record atomically; return the record.

    The video is decoded once. Restored frames are stored in a folder next to the output until it is complete, so an
    interrupted run can resume. `progress` receives counts of restored frames, and `show` each bad frame before and
    after.
    """
    parts = FinishedSegments.beside(job.out)
    settings = _settings(loaded, job)
    with parts.resuming(settings, job.source.path):
        planned = plan_stretches(job.bad, job.cuts, len(job.source.times))
        notes = parts.intact_notes()
        png_target = choose_target(parts.folder / "pictures", job.source, scale=1)

        def restore(number: int, frames: Iterator[Pixels]) -> Iterator[Pixels]:
            """Restore the bad frames of a stretch, reusing saved frames if they exist."""
            span, numbers = planned[number]
            extent = [numbers[0], numbers[-1] + 1]
            if notes.get(number, {}).get("frames") != extent:  # missing, or of other frames
                defects = {bad - span.start: defect for bad, defect in job.bad.items() if bad in span}
                indices = [bad - span.start for bad in numbers]
                new_frames = restore_frames(loaded.model, list(frames), defects, indices)
                parts.add(number, new_frames, png_target, frames=range(*extent), tile="")
            progress(len(numbers))
            return upright_frames(parts.path(number))

        path = parts.folder / f"film{job.target.suffix}"
        _write_video(path, job, _restored_frames(job, planned, restore, show))
        record = job.write_output([path], parts.folder, settings) | {"frames": len(job.times)}
        job.write_record(record)
    for note in record["notes"]:
        logger.info(f"{job.out}: {note}")
    shutil.rmtree(parts.folder)
    return record


def _settings(loaded: LoadedWeights, job: RepairJob) -> dict[str, Any]:
    settings = {
        "format": FORMAT,
        "source_sha256": folders.hash_clip_files(job.source.path),
        "model": loaded.model.name,
        "weights_sha256": loaded.weights_sha256,
        "bad": [[number, what] for number, what in job.bad.items()],
        "target": {name: value for name, value in asdict(job.target).items() if name != "notes"},
    }
    return json.loads(json.dumps(settings, default=str))


def _restored_frames(
    job: RepairJob,
    planned: Sequence[tuple[range, list[int]]],
    restore: Callable[[int, Iterator[Pixels]], Iterator[Pixels]],
    show: Callable[[int, Pixels, Pixels], Any],
) -> Iterator[tuple[VideoFrame, Pixels | None]]:
    """Decode a video once, and yield every frame with the pixels that replace it; one stretch is in memory.

    `restore` is called for each stretch in order, with its index and its input frames.
    """
    decoded = enumerate(decoded_frames(job.source))
    held = dict[int, VideoFrame]()

    def frame_at(number: int) -> VideoFrame:
        while number not in held:
            held.update([next(decoded)])
        return held[number]

    def release(number: int) -> VideoFrame:
        held.pop(number - _MAX_CONTEXT, None)
        return frame_at(number)

    done = 0
    for stretch, (span, bad) in enumerate(planned):
        yield from ((release(number), None) for number in range(done, bad[0]))
        context = (upright_pixels(job.source.path, number, frame_at(number)) for number in span)
        for number, pixels in zip(bad, restore(stretch, context), strict=True):
            frame = release(number)
            show(number, upright_pixels(job.source.path, number, frame), pixels)
            yield frame, pixels
        done = bad[-1] + 1
    yield from ((release(number), None) for number in range(done, len(job.times)))


def _write_video(path: Path, job: RepairJob, decoded: Iterable[tuple[VideoFrame, Pixels | None]]) -> None:
    """Write all frames: in their stored format for FFV1, otherwise encoded as in `oasis upscale`."""
    clip = job.source.path
    if job.target.codec == "ffv1":
        lossless.write_with_changed_frames(path, clip, decoded, encoder_frame_rate(job.target))
        return
    frames = (
        upright_pixels(clip, number, frame) if pixels is None else pixels
        for number, (frame, pixels) in enumerate(decoded)
    )
    write_segment(path, frames, job.target)
