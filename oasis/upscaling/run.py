"""Upscale a clip to a file in segments, which are stored so that an interrupted run can resume."""

import contextlib
import json
import shutil
import tempfile
import time
from collections.abc import Callable
from dataclasses import asdict, dataclass, fields
from pathlib import Path
from typing import Any

import torch

from oasis.attention.kernels import sdpa
from oasis.core.progress import logger
from oasis.core.runs import limits
from oasis.data.video import folders
from oasis.data.video.source import upright_frames
from oasis.data.video.target import viewing_elements, write_segment
from oasis.errors import UserError
from oasis.model import fp8
from oasis.networks.loaded import LoadedModel
from oasis.networks.stack import drift
from oasis.networks.stack.capabilities import capabilities_of
from oasis.upscaling.job import (
    CHUNKS_PER_SEGMENT,
    FinishedSegments,
    FrameObserver,
    Job,
    segments,
    settings_of_frames,
)
from oasis.upscaling.kernels import fastest_kernels
from oasis.upscaling.processes import SINGLE_PROCESS, ProcessRank
from oasis.upscaling.worker import SegmentWorker

FORMAT = 2


@dataclass(frozen=True, kw_only=True)
class UpscaledClip:
    """A finished clip: its record, and whether it was made now or existed before."""

    record: dict[str, Any]
    new: bool


def upscale_clip(
    loaded: LoadedModel,
    job: Job,
    *,
    process: ProcessRank = SINGLE_PROCESS,
    progress: Callable[[int], Any] = lambda count: None,
    observe: FrameObserver = iter,
) -> UpscaledClip | None:
    """Write the upscaled clip and its record atomically, unless both already exist.

    Finished segments are stored next to the output until they are joined, so an interrupted run with the same settings
    resumes and gives identical bytes. With several processes, each computes every n-th segment, or all compute every
    segment together (`loaded.model` is then sharded, see `model.sequence_parallel`). Rank 0 joins the segments, and
    the others return None. If memory runs out, the segment is retried with smaller tiles, which are recorded and used
    from then on. On CUDA, rank 0 times the attention kernels once; other ranks and resumed runs reuse its choice.

    `progress` receives counts of finished frames, and `observe` all input frames. Raises UserError if the clip is
    damaged, the output is degenerate, or the segments were made with other settings.
    """
    settings = _settings(loaded, job) | {"context": process.world if process.shares_segments else None}
    if (record := job.finished(settings)) is not None:
        return UpscaledClip(record=record, new=False) if process.is_first else None
    if _can_reuse_frames(job, settings) and process.world == 1:
        return _remux(job, settings)
    finished_segments = FinishedSegments.beside(job.out)
    with contextlib.ExitStack() as cleanup:
        with process.wait_for_all():
            if process.is_first:  # only one process may lock and remove the folder
                resuming = finished_segments.resuming(
                    settings, job.source.path, lambda: fastest_kernels(loaded.model, job)
                )
                if not cleanup.enter_context(resuming):
                    _check_disk_space(job, finished_segments)
        start = time.monotonic()
        with process.wait_for_all():  # so that all find the same finished segments
            worker = SegmentWorker(loaded.model, job, finished_segments, process, progress)
        with process.wait_for_all(), sdpa.use_backends(finished_segments.kernels()):
            count = worker.run(segments(job, observe, worker.capabilities.sliding_window))
        return _join_segments(worker, count, settings, start) if process.is_first else None


def _can_reuse_frames(job: Job, settings: dict[str, Any]) -> bool:
    """Return whether the existing output differs only in its copied streams, so that its frames can be reused."""
    if job.target.suffix != ".mkv" and viewing_elements(job.source, job.target.suffix):  # added to Matroska alone
        return False
    return bool(job.target.suffix) and job.finished(settings_of_frames(settings)) is not None


def _remux(job: Job, settings: dict[str, Any]) -> UpscaledClip:
    """Remux a finished output with the streams that the job requests."""
    previous_record = json.loads(job.record.read_text(encoding="utf-8"))
    with tempfile.TemporaryDirectory(dir=job.out.parent, prefix=".joining-") as folder:
        record = previous_record | job.write_output([job.out], Path(folder), settings)
    job.write_record(record)
    for note in ("the upscaled frames were reused, and remuxed with the requested streams", *record["notes"]):
        logger.info(f"{job.out}: {note}")
    return UpscaledClip(record=record, new=True)


def _join_segments(worker: SegmentWorker, count: int, settings: dict[str, Any], start: float) -> UpscaledClip:
    job, store = worker.job, worker.store
    if worker.previous_chunk is None or worker.previous_chunk.span.stop < len(job.times):
        raise UserError(
            f"{job.source.path}: the video had {len(job.times)} frames when the run started, but now has fewer; make "
            "sure that the file is not being changed, and run again"
        )
    record = job.write_output([store.path(number) for number in range(count)], store.folder, settings) | {
        "frames": len(job.times),
        "scenes": worker.previous_chunk.scene + 1,
        "kernels": {pattern.name: name for pattern, name in store.kernels().items()},
        "computed": round(store.computed_share(), 4),
        **({"key_frames": asdict(key_frames)} if (key_frames := worker.capabilities.key_frames) else {}),
        "tiles": list(dict.fromkeys(note["tile"] for note in store.notes().values())),
        "restarted": drift.merge_spans([span for note in store.notes().values() for span in note.get("restarted", ())]),
        "seconds": round(time.monotonic() - start, 3),
        "peak_mib": peak_memory_mib(worker.model.device),
    }
    job.write_record(record)
    for note in record["notes"]:
        logger.info(f"{job.out}: {note}")
    if record["restarted"]:
        logger.info(f"{job.out}: {drift.describe_restarts(record['restarted'])}")
    if job.source.path.stat().st_size > job.source.size:
        logger.info(
            f"{job.out}: the source grew during the run; the output contains only the frames that existed at the start"
        )
    shutil.rmtree(store.folder)
    return UpscaledClip(record=record, new=True)


def _check_disk_space(job: Job, store: FinishedSegments) -> None:
    """Raise UserError if the disk cannot hold even the key frames.

    Intra-only codecs store every frame as a key frame, and others at least one per segment. The size of a key frame is
    estimated from a nearest-neighbour upscale of the first frame.
    """
    count = len(job.times)
    free = shutil.disk_usage(store.folder).free
    if free > 2 * count * job.target.height * job.target.width * 6:  # twice as much as raw frames of 16 bits
        return
    frame = next(upright_frames(job.source.path))
    write_segment(store.path(0), [frame.repeat(job.scale, axis=0).repeat(job.scale, axis=1)], job.target)
    size = sum(path.stat().st_size for path in (store.path(0), *store.path(0).glob("*.png")))
    if job.target.codec not in ("ffv1", "png", "prores_ks"):
        count = -(-count // (CHUNKS_PER_SEGMENT * job.tiling.frames))
    copies = 2 if job.target.suffix or job.source.profile else 1  # the segments and the joined output
    needed = copies * size * count
    if needed > free:
        raise UserError(
            f"{job.out}: the output needs at least {needed / 1e9:.1f} GB of disk space, but only {free / 1e9:.1f} GB "
            "are free; free some space, or write to another disk"
        )


def _settings(loaded: LoadedModel, job: Job) -> dict[str, Any]:
    """Return the JSON-serialisable settings that determine the output, including all job fields except paths."""
    model = loaded.model
    source_sha256 = folders.hash_clip_files(job.source.path, job.source.size)
    settings: dict[str, Any] = {"format": FORMAT, "source_sha256": source_sha256}
    if not job.source.path.is_dir():  # the size of a folder says nothing
        settings["source_size"] = job.source.size
    settings |= {"model": model.name, "weights_sha256": loaded.weights_sha256}
    if loaded.code_sha256:
        settings["code_sha256"] = loaded.code_sha256
    if loaded.dependencies_sha256:
        settings["dependencies_sha256"] = loaded.dependencies_sha256
    if capabilities_of(model).is_oasis:
        settings |= _oasis_settings(model)
    settings |= {
        "dtype": str(model.dtype).removeprefix("torch."),
        "device": "cpu" if model.device.type == "cpu" else f"cuda: {torch.cuda.get_device_name(model.device)}",
        "tile": str(job.tiling),
        "overlap": [job.tiling.overlap_frames, job.tiling.overlap],
        "limit": job.frames,
    }
    handled_separately = ("source", "out", "tiling", "frames", "target", "overwrite")
    settings |= {field.name: getattr(job, field.name) for field in fields(job) if field.name not in handled_separately}
    settings["target"] = asdict(job.target)
    del settings["target"]["notes"]  # informational only
    return json.loads(json.dumps(settings, default=str))


def _oasis_settings(model: Any) -> dict[str, Any]:
    return {
        "heads": [", ".join(pattern.name for pattern in layer) for layer in model.dit.patterns],
        "backend": model.dit.backend,
        "decoder_tiles": model.decoder_tiles and model.decoder_tiles._asdict(),
        "fp8": fp8.uses_fp8(model),
        "graph": model.graphed is not None,
    }


def peak_memory_mib(device: torch.device) -> dict[str, float]:
    """Return the peak memory of this process, and on CUDA that of torch's allocator."""
    peaks = {"host": limits.peak_memory() / 2**20}
    if device.type == "cuda":
        peaks["device"] = torch.cuda.max_memory_allocated(device) / 2**20
    return peaks
