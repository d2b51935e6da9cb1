"""Find drift in a network's output after it was timed. The benchmark never restarts a state, as papers do not."""

from pathlib import Path

import torch

from oasis import runs, video
from oasis.benchmark.inputs import Clip, hash_if_readable
from oasis.model.tiling import Tiling
from oasis.upscale import drift
from oasis.upscale.chunks import checking_drift, chunks, run_afresh
from oasis.upscale.network import Network
from oasis.upscale.worker import downscale

TOLERANCE = 4 * drift.TOLERANCE
"""The excess that is worth a warning: from there on, BasicVSR lost more than 1 dB on training clips."""


def record_drift(model: Network, clip: Clip, out: Path) -> None:
    """Check an output for drift, unless that was done before, and store the result beside it."""
    if drift.can_drift(model, clip.size.frames):
        runs.Store(out.parent / "checked").refresh(
            f"{clip.stem}.drift",
            lambda: {"frame": _first_drifting_frame(model, clip, out)},
            lambda _: {"made": hash_if_readable(out)},
        )


def recorded_drift(clip: Clip, out: Path) -> int | None:
    """Return the frame from which `record_drift` found this output to drift, or None."""
    record = runs.Store(out.parent / "checked").get(f"{clip.stem}.drift") or {}
    frame: int | None = record.get("frame")
    return frame if frame is not None and record["made"] == hash_if_readable(out) else None


def _first_drifting_frame(model: Network, clip: Clip, out: Path) -> int | None:
    def run(lq: torch.Tensor) -> drift.Frames:
        frames = run_afresh(model, model.tiling(*lq.shape[3:]), lq)
        smaller = (downscale(frame, max(model.scale // clip.size.scale, 1)).nan_to_num() for frame in frames)
        return [video.to_network(video.from_network(frame)).cpu() for frame in smaller]  # as they would be stored

    pairs = zip(video.frame_tensors(clip.lq), video.frame_tensors(out), strict=False)
    with checking_drift(clip.name):
        for window in chunks(
            ((pair, False) for pair in pairs), Tiling(frames=drift.WINDOW, overlap_frames=drift.OVERLAP)
        ):
            inputs, outputs = zip(*window.frames, strict=True)
            lq = video.to_network(torch.stack(inputs, dim=1)[None])
            output = [video.to_network(frame[None]) for frame in outputs[: window.final_count]]
            if drift.restart_if_drifting(run, lq, output, TOLERANCE) is not None:
                return window.first
    return None
