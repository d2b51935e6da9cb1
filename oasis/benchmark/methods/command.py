"""Run a command or a published script as a benchmark method: write its inputs, and collect its outputs."""

import contextlib
import itertools
import math
import os
import shutil
import tempfile
import time
import warnings
from collections.abc import Iterator, Sequence
from dataclasses import replace
from fractions import Fraction
from functools import cached_property
from pathlib import Path

import torch

from oasis.benchmark.datasets.discovery import Dataset
from oasis.benchmark.datasets.inputs import BenchClip
from oasis.benchmark.methods import routing_notes
from oasis.benchmark.methods.base import Method, MethodOutput
from oasis.benchmark.methods.cost_clip import CostClip
from oasis.benchmark.methods.inference import Written
from oasis.benchmark.methods.network import release_models
from oasis.benchmark.methods.script_files import ScriptFiles
from oasis.benchmark.methods.script_inputs import write_input
from oasis.benchmark.methods.script_process import INPUTS, Script
from oasis.benchmark.methods.script_program import FIXED_KERNELS, ObservedScript
from oasis.benchmark.methods.script_spec import ScriptSpec
from oasis.benchmark.store.records import OutputRecord
from oasis.benchmark.store.store import ResultStore
from oasis.core import files, runs
from oasis.core.progress import logger
from oasis.core.provenance import code_version
from oasis.core.provenance.identity import Identity
from oasis.data.video.lossless import copy_without_conversion
from oasis.data.video.source import clip_info, frame_arrays
from oasis.data.video.target import write_clip
from oasis.data.video.tensors import frames_to_tensor
from oasis.data.video.timestamps import FPS
from oasis.errors import UserError
from oasis.model.loading import select_routing
from oasis.networks.loader import Routing
from oasis.profiling.record import SCRIPT_SECONDS, CostRecord, rounds_within
from oasis.profiling.scripts.jobs import Job, Reports
from oasis.profiling.scripts.logs import describe_log, lines_in_log
from oasis.profiling.scripts.script_record import profile_script
from oasis.score import workload
from oasis.score.align.matrix import is_untagged_video
from oasis.score.align.policy import MATRICES
from oasis.score.output_matching import find_outputs, has_lost_detail, match_only_output, match_outputs

INPUT, OUTPUT = "{input}", "{output}"
TRIAL_FRAMES = 2
STARTING_SECONDS = 5.0
"""What a script typically takes besides its model."""
TF32_OVERRIDE = "NVIDIA_TF32_OVERRIDE"
"""At 0, this variable turns TF32 off in cuDNN and cuBLAS, whatever a program asks of them."""


class CommandMethod(Method):
    """A command that gets copies of the clips under neutral names, because it might give a name to a shell.

    One process runs at a time and sees all GPUs, because scripts choose devices and temporary files themselves.
    """

    runs_in_caller = True
    rules: Sequence[str] = ()
    """The values of --names."""
    on_cpu = False
    """Whether the user passed --device cpu."""
    given_routing: Routing | None = None
    """The value of --routing."""

    def __init__(self, title: str, spec: ScriptSpec, results: ResultStore) -> None:
        self.script = Script(spec)
        super().__init__(title or self.script.title)
        if self.script.input == INPUT and any("inference_seedvr" in argument for argument in self.script.arguments):
            raise UserError(f"SeedVR restores the frames in {INPUT} as single images; use {{input_videos}} or seedvr2")
        self.takes_many_clips = self.script.takes_many_clips
        self._expected: list[BenchClip] = []
        self._results = results
        self._files = ScriptFiles(self.script, self._results, self.command_key())
        self._has_matched = False
        self._is_tried = False

    def command_key(self) -> str:
        """Return a hash of the command line and its options."""
        recipe = self.script.recipe
        options = [self.script.padding.declared(), recipe.output_multiple, recipe.untagged_bt601]
        if recipe.workdir or recipe.links or recipe.emptied:  # other commands keep their hash
            options += [recipe.workdir, recipe.links, recipe.emptied]
        if recipe.weights and self.script.weights != self.script.folder / recipe.weights:  # they are linked there
            options.append(recipe.weights)
        if self.script.assignments:
            options.append(self.script.variables)
        command = [self.script.arguments, self.script.python, recipe.copies, recipe.replacements]
        weights = self.script.weights and os.path.relpath(self.script.weights, self.script.folder)
        clone = os.path.relpath(self.script.folder)
        return runs.hash_of_values(command=command, options=options, weights=weights, clone=clone)

    @property
    def definition(self) -> str:
        """A hash of the command line, its options and its routing."""
        parts: dict[str, object] = {"command": self.command_key(), "rules": list(self.rules)}
        if self.routing:
            parts["routing"] = [self._routing_key, self.routing.probe.get("layers")]
        if self.on_cpu:  # also without a GPU, because it turns on the autocast that a script asks of CUDA
            parts["device"] = "cpu"
        return runs.hash_of_values(**parts)

    def route(self, routing: Routing) -> None:
        """Apply a value of --routing. Raises UserError if it is not a routing."""
        self.given_routing = routing
        self.routing = select_routing("", routing)
        self._routing_key = routing_notes.routing_key(self.routing)

    @cached_property
    def version(self) -> Identity:
        """The command and its options, and all that it has used. Its first call adds to them."""
        mixture = {"the files that were edited during a run": self.run} if self._files.edited else {}
        return Identity({"the command": self.definition, **self._files.states, **mixture})

    def _is_current(self, record: OutputRecord) -> bool:
        return self._files.are_unchanged(record.files, is_observed=record.is_observed)

    def edited_files(self) -> list[str]:
        """Return the files that something else has changed since the start of the run."""
        return self._files.edited

    def _settings_for(self, clip: BenchClip) -> object:
        padded = self.script.padded(clip.size)
        matrix = clip.matrix if padded != clip.size else None  # a padded output is decoded
        return [matrix, padded, self._values(clip)] if self.script.has_recipe else matrix

    def prepare(self, sets: Sequence[Dataset]) -> Iterator[str]:
        """Say how far a recipe was tried, and skip the datasets whose scale it does not support."""
        recipe = self.script.recipe
        if recipe.commit:
            tried = f"the recipe was tried with commit {recipe.commit}"
            yield f"{self.title}: {tried}, but only with the network replaced or untrained"
        if recipe.scale:
            yield from self.skip_other_scales(recipe.scale, sets, may_downscale=False)
        sizes = [self.script.padded(size) for dataset in sets for size in dataset.sizes.values()]
        yield from (f"warning: {self.title}: {warning}" for warning in self.script.warnings(sizes))

    def caveats(self, dataset: Dataset) -> list[str]:
        """Return the routing, the recipe's caveats, and one if clips are padded."""
        padded = [self.script.padded(size) for size in dataset.sizes.values()]
        remarks = self.script.caveats(padded)
        if padded != list(dataset.sizes.values()):
            remarks.append("its input was padded, and its output cropped")
        routed = routing_notes.describe_routing(self.title, self.routing, self.given_routing)
        return [*routed, *(f"{self.title}: {remark}" for remark in remarks)]

    def warnings(self, dataset: Dataset) -> list[str]:
        """Return a warning if its routing may have seen the clips."""
        return routing_notes.warn_of_profiled_clips(self.title, self.routing, dataset, self._results)

    def expect(self, clips: Sequence[BenchClip]) -> None:
        """Remember the clips that will be asked for, if one call can take them all."""
        if self.takes_many_clips:
            self._expected = list(filter(self._lacks, clips))

    def _lacks(self, clip: BenchClip) -> bool:
        output = self.cached_output(clip)
        return output is None or output.is_deleted

    def output(self, clip: BenchClip, frames: Sequence[int] = ()) -> MethodOutput:
        """Run the command on a clip and on the expected ones like it. Those that such a call leaves out run alone."""
        if clip in self._expected and not self.edited_files():
            kind = (clip.dataset, self._values(clip))
            batch = [other for other in self._expected if (other.dataset, self._values(other)) == kind]
            self._expected = [other for other in self._expected if other not in batch]
            for other, written in self._run(batch):
                self.store_output(other, written)
        return super().output(clip)

    def write_output(self, clip: BenchClip, frames: Sequence[int], earlier: MethodOutput | None) -> Written:
        """Run the command on one clip."""
        ((_, written),) = self._run([clip])
        return written

    def _values(self, clip: BenchClip) -> dict[str, object]:
        return self.script.values(self.script.padded(clip.size))

    @property
    def _job(self) -> Job:
        """The script as it is scored, and as its costs are measured."""
        return Job(on_cpu=self.on_cpu, routing=self.routing, parts=self.script.parts, formulas=self.script.formulas)

    def _call(self, named: dict[str, BenchClip], scratch: Path, log: Path) -> tuple[int, float]:
        """Run the command on clips that have the same `_values`, and return its exit status and its seconds."""
        shutil.rmtree(scratch, ignore_errors=True)
        (scratch / "output").mkdir(parents=True)
        for name, clip in named.items():
            path = scratch / INPUTS[self.script.input].format(name)
            write_input(clip.lq, clip.size, self.script.padded(clip.size), path)
            clip.output_path(self.name).parent.mkdir(parents=True, exist_ok=True)
        if torch.cuda.is_initialized():  # the script needs the GPU's memory
            workload.release_networks()
            release_models()
        try:
            with self._files.observing(scratch):
                variables = {TF32_OVERRIDE: "0", **FIXED_KERNELS}
                started = time.perf_counter()
                status = self.script.run(scratch, self._values(clip), log, self._job, variables=variables)
                seconds = time.perf_counter() - started
        finally:
            vars(self).pop("version", None)
        if status and self.script.kernels.add_after_failure(self.script.reports(scratch), log):
            return self._call(named, scratch, log)
        return status, seconds

    def _run(self, batch: Sequence[BenchClip]) -> Iterator[tuple[BenchClip, Written]]:
        """Call the command once, and yield its outputs. The clips share its time in proportion to their pixels."""
        scratch = (batch[0].work / f".oasis-script-{files.node_name()}").absolute()
        named = {f"clip{number:04d}" if self.takes_many_clips else "input": clip for number, clip in enumerate(batch)}
        log = batch[0].output_path(self.name, ".log" if len(batch) == 1 else ".batch.log")
        if not self._is_tried and (self.script.recipe.downloads or (self.routing and len(batch) > 1)):
            self._is_tried = True  # downloads are not timed, and a routing for other weights fails before a long run
            size = batch[0].size._replace(frames=min(TRIAL_FRAMES, batch[0].size.frames))
            self._checked_reports(scratch, self._call({"input": replace(batch[0], size=size)}, scratch, log)[0])
        status, seconds = self._call(named, scratch, log)
        reports = self._checked_reports(scratch, status)
        outputs = self._outputs(scratch / "output", named, status, log)
        pixels = sum(math.prod(named[name].size) for name in outputs)
        if outputs:
            in_torch = float((reports.calls["end"] - reports.calls["start"]).sum())
            starting = max(seconds - in_torch, 0.0)
            self._results.note(self._topic, {"start": starting, "pixel": in_torch / pixels})
            self._results.note(["why it shows no modules", self.identity], reports.obstacle)
        used = OutputRecord(files=self._files.of_last_call, is_observed=self._files.is_observed)
        for name, path in outputs.items():
            clip = named[name]
            if not self._has_matched:
                self._has_matched = True
                logger.info(f"{self.title}: matched {clip.name} to {path.relative_to(scratch)}")
            is_short = self.may_lack_frames and _readable_frames(path) < clip.size.frames
            record = replace(used, is_short=is_short, seconds=seconds * math.prod(clip.size) / pixels)
            record = replace(record, is_lossy=has_lost_detail(path))  # before `_keep` converts it
            yield clip, Written(self._keep(clip, path), record)
        shutil.rmtree(scratch)

    def _code_of(self, written: Written) -> str:
        """Return the version of all code if the probe does more than observe the script."""
        intervenes = (self.routing or self.on_cpu) and not self.why_no_costs
        return super()._code_of(written) if intervenes else code_version.hash_around_commands()

    def _checked_reports(self, scratch: Path, status: int) -> Reports:
        """Return the reports of a call. Raises UserError if its routing was not applied."""
        reports = self.script.reports(scratch)
        reports.raise_errors(self.title)
        if self.routing and (not status or reports.is_unsupported):
            reports.check_routed(self.title, self.routing)
        return reports

    @property
    def _topic(self) -> list[str]:
        """Names the note on its seconds outside torch, and on those in torch for each input pixel."""
        return ["the speed of a command", self.definition]

    @property
    def why_no_costs(self) -> str:
        """Why it showed no torch module when it made its outputs."""
        return self._results.recall(["why it shows no modules", self.identity]) or ""

    @property
    def cost_options(self) -> object:
        """The parts that count, and the formulas."""
        return [self.script.parts, self.script.formulas and files.sha256(self.script.formulas)]

    def measure_costs(self, clip: CostClip, *, is_timed: bool) -> CostRecord:
        """Run it under the profiler of `oasis flops`, with its own setting of TF32."""
        with tempfile.TemporaryDirectory(prefix="oasis-clips-") as folder:
            write_clip(path := Path(folder, "frames"), clip.frames(), FPS)
            program = ObservedScript(self.script, "", path, clip.source.size.scale)
            program.title, program.files = self.title, self._files
            try:
                return profile_script(program, self._job, clip.size, is_timed=is_timed, advice=clip.advice)
            finally:
                vars(self).pop("version", None)

    def cost_seconds(self, clip: CostClip, seconds_per_frame: float, *, is_timed: bool) -> float:
        """Estimate the runs that count it, check its repeats and time it."""
        last = self._results.recall(self._topic) or {"start": STARTING_SECONDS, "pixel": None}
        one_pass = last["pixel"] * math.prod(clip.shape) if last["pixel"] else seconds_per_frame * clip.area
        counting = last["start"] + one_pass
        check = 0 if self.takes_many_clips else counting + one_pass
        return counting + is_timed * (check + counting + one_pass * rounds_within(counting, SCRIPT_SECONDS))

    def _outputs(self, folder: Path, named: dict[str, BenchClip], status: int, log: Path) -> dict[str, Path]:
        """Return the complete outputs of a call, whatever its exit status. A call on one clip must have one."""
        is_alone = len(named) == 1
        if error := next(lines_in_log(log, self.script.recipe.swallowed_error), None):
            problem = "went on after an error, so its output is wrong"
            raise UserError(f"{self.title} {problem}. It printed: {error} (full log: {log})")
        outputs = {}
        if not status or not is_alone or self.script.is_harmless(log):
            outputs = self._match(folder, named, is_alone)
        counts = {name: _readable_frames(path) for name, path in outputs.items()}
        accepts_short = self.may_lack_frames and not status
        short = [name for name, count in counts.items() if count < (1 if accepts_short else named[name].size.frames)]
        outputs = {name: path for name, path in outputs.items() if name not in short}
        if missing := ", ".join(clip.name for name, clip in named.items() if name not in outputs):
            problem = "" if status else f", but wrote neither numbered frames nor a video to {OUTPUT}"
            if short and not status:
                written = f"{counts[short[0]]} of {named[short[0]].size.frames} frames"
                problem = f", but wrote only {written} (if it always drops some, pass --align common)"
            message = f"{self.title} exited with status {status} on {missing}{problem}. It printed: {describe_log(log)}"
            if is_alone:
                raise UserError(message)
            warnings.warn(f"{message}. These clips now run one at a time", stacklevel=2)
        return outputs

    def _match(self, folder: Path, named: dict[str, BenchClip], is_alone: bool) -> dict[str, Path]:
        paths = list(find_outputs(folder))
        matched = match_outputs(folder, paths, named, self.rules) if self.takes_many_clips else {}
        if not matched and is_alone:
            return match_only_output(folder, paths, next(iter(named)), self.rules)
        return matched

    def _keep(self, clip: BenchClip, path: Path) -> Path:
        """Take an output from the script, without its padding, and as RGB if the recipe knows its colour matrix."""
        padded = self.script.padded(clip.size)
        if padded == clip.size and not self.script.recipe.untagged_bt601:
            return path.rename(clip.scratch_path(self.name, "" if path.is_dir() else path.suffix))
        scale = clip.size.scale
        info = clip_info(path)
        if (info.height, info.width) != (scale * padded.height, scale * padded.width):
            raise UserError(
                f"{self.title} made {info.width}x{info.height} pixels of {clip.name}, which is not x{scale} of its "
                f"input, {padded.width}x{padded.height}; check the script's scale and --size-multiple"
            )
        return self._convert(clip, path, info.fps)

    def _convert(self, clip: BenchClip, path: Path, fps: Fraction) -> Path:
        count, height, width, scale = clip.size
        matrix = 601 if self.script.recipe.untagged_bt601 else clip.matrix
        target = clip.scratch_path(self.name, ".mkv")
        if matrix is None and is_untagged_video(path):  # the alignment check chooses its matrix
            copy_without_conversion(path, target, count, (scale * height, scale * width))
            return target
        frames = itertools.islice(frame_arrays(path, untagged=matrix and MATRICES[matrix], keep_depth=True), count)
        cropped = (frames_to_tensor(frame[: scale * height, : scale * width]) for frame in frames)
        write_clip(target, cropped, fps, fast=True)
        return target


def _readable_frames(path: Path) -> int:
    with contextlib.suppress(OSError, ValueError):
        return sum(1 for _ in frame_arrays(path))
    return 0
