"""Run a recipe, or a command with placeholders, on one clip whose output is not scored: to measure or profile it."""

import itertools
import sys
from collections.abc import Iterator, Mapping
from pathlib import Path

import numpy as np

from oasis.benchmark.datasets.discovery import InputSize
from oasis.benchmark.methods.script_files import ScriptFiles
from oasis.benchmark.methods.script_inputs import ReadWatch, write_input
from oasis.benchmark.methods.script_process import INPUTS, WARM_UP_CLIP, Script
from oasis.core.runs import allocator
from oasis.data.clips import SCALE
from oasis.data.video.source import clip_info, frame_arrays
from oasis.errors import UserError
from oasis.profiling.scripts.jobs import Job
from oasis.profiling.scripts.logs import lines_in_log
from oasis.profiling.scripts.programs import UNCHANGED_CLONE, Program, title_of
from oasis.score.output_matching import find_outputs, match_only_output, match_outputs

CLIP = "clip0000"
FIXED_KERNELS = {"OASIS_TRITON": "0"}
"""Rules out the trial of attention kernels, which could end differently in a scored and in a timed run."""


class ScriptOnClip(Program):
    """A script that gets a clip as in `oasis bench`, padding included. Its output is discarded."""

    variables: Mapping[str, str] = UNCHANGED_CLONE

    def __init__(self, script: Script, clip: str, frames: Path, scale: int = SCALE) -> None:
        self.script = script
        self.title = script.title if script.has_recipe else title_of(script.arguments)
        self.kernels = script.kernels
        self.has_input = not script.placeholders.isdisjoint(INPUTS)
        self.clip = clip if self.has_input else ""
        self._source = frames
        info = clip_info(frames)
        self.takes_many_clips = script.takes_many_clips
        self.discards_output = self.takes_many_clips or "{output}" in script.placeholders
        length = sum(1 for _ in frame_arrays(frames))
        self.length = length if self.has_input else None
        self.size = InputSize(length, info.height, info.width, script.recipe.scale or scale)
        self.padded = script.padded(self.size)
        self.frames = frames if self.padded == self.size else None

    def start(self, job: Job, scratch: Path, log: Path) -> int:
        """Run the script. Raises UserError if it went on after an error that its recipe knows."""
        (scratch / "output").mkdir()
        names = [CLIP, WARM_UP_CLIP, *(f"{WARM_UP_CLIP}{n}" for n in range(1, job.rounds))] if job.warm_up else [CLIP]
        for name in names:
            write_input(self._source, self.size, self.padded, scratch / INPUTS[self.script.input].format(name))
        values = self.script.values(self.padded)
        watch = ReadWatch(scratch / INPUTS[self.script.input].format(CLIP), scratch / "control")
        status = self.script.run(scratch, values, log, job, echo=sys.stderr.isatty(), variables=self.variables)
        if self.has_input and not status and watch.is_unread():
            self.is_input_unread, self.length, self.clip = True, None, ""
        if error := next(lines_in_log(log, self.script.recipe.swallowed_error), None):
            raise UserError(f"{self.title} went on after an error: {error}")
        return 0 if self.script.is_harmless(log) else status

    def output_in(self, scratch: Path) -> Iterator[np.ndarray]:
        """Return the frames that a run wrote for the clip, without the padding."""
        folder = scratch / "output"
        paths = list(find_outputs(folder))
        matched = match_outputs(folder, paths, [CLIP], (), [WARM_UP_CLIP]) if self.takes_many_clips else {}
        if not (matched := matched or match_only_output(folder, paths, CLIP, ())):
            raise UserError(f"{self.title} wrote neither numbered frames nor a video to {{output}}")
        for frame in itertools.islice(frame_arrays(matched[CLIP]), self.size.frames):
            height, width = frame.shape[:2]
            yield frame[
                : height * self.size.height // self.padded.height, : width * self.size.width // self.padded.width
            ]

    def keep_padded_frames(self, folder: Path) -> None:
        """Write the input as the script sees it into a new folder, for the explorer."""
        if self.frames is None:
            write_input(self._source, self.size, self.padded, folder)
            self.frames = folder


class ObservedScript(ScriptOnClip):
    """A method of the benchmark on the cost clip. Its `files` learn what each run reads and writes."""

    files: ScriptFiles

    def start(self, job: Job, scratch: Path, log: Path) -> int:
        """Run the script with the allocator that the benchmark's own models have."""
        self.variables = allocator.variables_for_programs() | FIXED_KERNELS
        with self.files.observing(scratch):
            return super().start(job, scratch, log)
