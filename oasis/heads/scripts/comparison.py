"""Run a script dense and with its routings on one clip, and compare their times and output frames."""

import statistics
import tempfile
from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path
from typing import Any

import numpy as np

from oasis.heads.profile import answer
from oasis.heads.profile.comparison import Sample, comparison_record
from oasis.profiling.scripts.costs import ScriptCount
from oasis.profiling.scripts.jobs import Job, Reports
from oasis.profiling.scripts.programs import Program
from oasis.profiling.scripts.rounds import ABOUT_CONTROL, CONTROL, PLAIN, ROUTED, time_rounds
from oasis.routing import RoutingTable

_DENSE_AGAIN = "dense again"


def compare_routings(
    program: Program, sample: Sample, tables: Mapping[str, RoutingTable], job: Job, rounds: int
) -> dict[str, Any]:
    """Time a script as `oasis flops --routing` does, and compare the frames that it writes.

    Args:
        program: The script on the frames of `sample`. It must write into a folder of ours.
        sample: Its input.
        tables: The routings by name.
        job: Has the device.
        rounds: How often each is timed.

    Returns:
        The entry `comparison` of run.json.

    Raises:
        UserError: If the script fails, or writes no frames.
        NotTimed: If a timed run does not show the counted work.
    """
    job = replace(job, routing=tables[answer.ROUTED], warm_up=program.takes_many_clips)
    others = {name: table for name, table in tables.items() if name != answer.ROUTED}
    with tempfile.TemporaryDirectory(prefix="oasis-outputs-") as folder:
        outputs = _Outputs(program, tables, Path(folder))
        counted = program.run(replace(job, name="count", warm_up=False), "to trace it")
        plan = ScriptCount.of(counted, job.parts).plan
        timed = time_rounds(outputs.run, replace(job, positions=counted.positions), plan, rounds, others=others)
        if rounds == 1:
            outputs.run(replace(job, routing=None), "to see whether its output repeats")
        for name, table in tables.items() if timed.replay_differs else ():
            outputs.run(replace(job, routing=table), f"for its output, {name}")
        errors = {name: outputs.mse(name) for name in (*tables, _DENSE_AGAIN)}
    control = timed.seconds(CONTROL)
    ratios = {name: (np.array(timed.seconds(name)) / control).tolist() for name in tables}
    ratios[answer.ROUTED] = ratios[answer.RANDOM] = np.mean([ratios[ROUTED], ratios[answer.RANDOM]], axis=0).tolist()
    is_warm = all(map(timed.is_warm, (CONTROL, *tables)))
    return comparison_record(sample, tables, errors, control, ratios) | {
        "timed": "the script's model" + ("" if is_warm else ", WITH WARM-UP,"),
        "rounds": rounds,
        "control": ABOUT_CONTROL,
        "plain_seconds": statistics.median(timed.seconds(PLAIN)),
        "replay_differs": timed.replay_differs,
        "dense_mse": errors[_DENSE_AGAIN],
        "device": timed.hardware,
    }


class _Outputs:
    """Runs a script, and keeps the frames of the first dense run and the latest of every other variant."""

    def __init__(self, program: Program, tables: Mapping[str, RoutingTable], folder: Path) -> None:
        self._program = program
        self._tables = tables
        self._folder = folder

    def run(self, job: Job, purpose: str) -> Reports:
        if job.is_control:
            return self._program.run(job, purpose)
        dense = _DENSE_AGAIN if self._path(answer.DENSE).exists() else answer.DENSE
        name = next((name for name, table in self._tables.items() if table is job.routing), dense)
        return self._program.run(job, purpose, lambda frames: np.save(self._path(name), np.stack(list(frames))))

    def _path(self, name: str) -> Path:
        return self._folder / f"{name}.npy"

    def mse(self, name: str) -> float:
        """Return the mean squared difference from the first dense output, for pixels from 0 to 1."""
        clips = (np.load(self._path(other), mmap_mode="r") for other in (name, answer.DENSE))
        return statistics.fmean(
            np.square((one / 255) - (other / 255)).mean() for one, other in zip(*clips, strict=True)
        )
