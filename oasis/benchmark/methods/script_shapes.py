"""Count a script at the frame size of the tables. A count at one size does not show how the work grows."""

import contextlib
import itertools
import math
import sys
import tempfile
from collections.abc import Callable, Iterator
from dataclasses import replace
from pathlib import Path

import numpy as np
from tqdm import tqdm

from oasis import video
from oasis.benchmark.datasets.inputs import BenchClip
from oasis.benchmark.methods.script_costs import SizeCount
from oasis.benchmark.methods.script_process import Script
from oasis.benchmark.methods.script_program import ScriptOnClip
from oasis.errors import UserError
from oasis.profiling.gpu.devices import load_gpu
from oasis.scripts.jobs import Job
from oasis.scripts.value_trials import check_invented_values

TABLE_FRAME = (180, 320)
TOLERANCE = 1e-3
"""Shapes must give the real count at the real size to within this share."""
CHEAP_FLOPS = 1e10
"""A real run with so little work ends sooner than the runs on shapes."""


def flops_at_table_size(
    script: Script, job: Job, clip: BenchClip, counted: SizeCount, count: Callable[[BenchClip], SizeCount]
) -> int | None:
    """Return the FLOPs of a clip whose frames are cropped or mirrored to 320x180, or None if the script fails there.

    Args:
        script: The script.
        job: Has its routing and the user's choice of parts.
        clip: The clip, whose length and scale are kept.
        counted: The count on that clip as it is.
        count: Counts a real run on another clip.
    """
    wanted = clip.size._replace(height=TABLE_FRAME[0], width=TABLE_FRAME[1])
    if counted.flops is None or script.padded(clip.size, script.padding) == script.padded(wanted, script.padding):
        return counted.flops
    growth = math.prod(TABLE_FRAME) / (clip.size.height * clip.size.width)
    may_be_slow = growth > 1 and counted.flops * growth**2 > CHEAP_FLOPS
    with tempfile.TemporaryDirectory(prefix="oasis-clips-") as folder:
        at_table_size = replace(clip, lq=Path(folder, "frames"), size=wanted)
        frames = map(_at_table_size, _frames_of(clip))
        video.write_clip(at_table_size.lq, map(video.frames_to_tensor, frames), video.FPS)
        if may_be_slow:
            tqdm.write(f"running {script.title} on shapes, for its FLOPs at 320x180", file=sys.stderr)
            with contextlib.suppress(UserError):
                control = _flops_on_shapes(script, job, clip, is_control=True)
                if math.isclose(control, counted.flops, rel_tol=TOLERANCE):
                    return _flops_on_shapes(script, job, at_table_size)
        tqdm.write(f"running {script.title} on frames of 320x180, for its FLOPs at that size", file=sys.stderr)
        return count(at_table_size).flops


def _frames_of(clip: BenchClip) -> Iterator[np.ndarray]:
    return itertools.islice(video.frame_arrays(clip.lq), clip.size.frames)


def _at_table_size(frame: np.ndarray) -> np.ndarray:
    margins = [(0, max(wanted - side, 0)) for wanted, side in zip(TABLE_FRAME, frame.shape, strict=False)]
    return np.pad(frame[: TABLE_FRAME[0], : TABLE_FRAME[1]], [*margins, (0, 0)], mode="symmetric")


def _flops_on_shapes(script: Script, job: Job, clip: BenchClip, *, is_control: bool = False) -> int:
    """Raises UserError if the script cannot be counted without values. A control is compared with a real run."""
    program = ScriptOnClip(script, clip.name, clip.lq, clip.size.scale, clip.size.frames)
    job = replace(job, name="count", gpu=load_gpu("a100"))
    reports = program.run(job)
    if not is_control:
        check_invented_values(program, job, reports)
    flops = SizeCount.of(reports, job.parts).flops
    if flops is None:
        raise UserError(f"{script.title} cannot be counted on shapes")
    return flops
