"""Count a script at the frame size of the tables. A count at one size does not show how the work grows."""

import contextlib
import itertools
import math
import tempfile
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

from oasis.benchmark.datasets.inputs import BenchClip
from oasis.benchmark.methods.script_costs import SizeCount
from oasis.benchmark.methods.script_process import Script
from oasis.benchmark.methods.script_program import ScriptOnClip
from oasis.benchmark.methods.table_frames import TABLE_FRAME, at_table_size
from oasis.core.progress import logger
from oasis.data.video.reading import frame_tensors
from oasis.data.video.target import write_clip
from oasis.data.video.timestamps import FPS
from oasis.errors import UserError
from oasis.profiling.gpu.devices import load_gpu
from oasis.profiling.scripts.jobs import Job
from oasis.profiling.scripts.value_trials import check_invented_values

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
        table_clip = replace(clip, lq=Path(folder, "frames"), size=wanted)
        frames = itertools.islice(frame_tensors(clip.lq), clip.size.frames)
        write_clip(table_clip.lq, (at_table_size(frame[None])[0] for frame in frames), FPS)
        if may_be_slow:
            logger.info(f"running {script.title} on shapes, for its FLOPs at 320x180")
            with contextlib.suppress(UserError):
                control = _flops_on_shapes(script, job, clip, is_control=True)
                if math.isclose(control, counted.flops, rel_tol=TOLERANCE):
                    return _flops_on_shapes(script, job, table_clip)
        logger.info(f"running {script.title} on frames of 320x180, for its FLOPs at that size")
        return count(table_clip).flops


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
