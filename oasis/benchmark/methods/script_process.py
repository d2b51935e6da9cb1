"""Check and start the process of a command or recipe, without a shell and without changing the user's clone."""

import contextlib
import math
import os
import re
import shlex
import shutil
import sys
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

import torch

from oasis.benchmark.datasets.discovery import InputSize
from oasis.benchmark.methods.script_spec import RECIPES, ScriptRecipe, ScriptSpec, recipe_for, split_assignments
from oasis.core import files
from oasis.core.observer import file_access, launch
from oasis.data.video import ffmpeg
from oasis.errors import UserError
from oasis.networks.spec import Convention
from oasis.profiling.scripts.jobs import Job, Reports
from oasis.profiling.scripts.linked_folders import expand_link, linked_folder, vacate
from oasis.profiling.scripts.logs import describe_log
from oasis.profiling.scripts.missing_kernels import MissingKernels
from oasis.profiling.scripts.part_names import PartChoice
from oasis.profiling.scripts.processes import run_to_end

INPUTS = {
    "{input}": "input",
    "{input_video}": "input.mp4",
    "{input_videos}": "input/{}.mp4",
    "{input_clips}": "input/{}",
}
"""The placeholders for the input, and where each puts a clip."""
WARM_UP_CLIP = "warmup"
"""The name of the copy of a clip in a timed run. It is sorted last, so that the clip keeps its random numbers."""
SHELL_OPERATORS = ("&&", "||", "|", ";", ">", ">>", "<", "2>&1")
_PLACEHOLDER = re.compile(r"(?<!\$)\{\w+\}")
_ADDED = "added arguments"


class Script:
    """A command that is ready to run. Raises UserError or FileNotFoundError if something that it needs is missing.

    Without `needs_output`, the command need not name its input or its output: its costs can be counted all the same.
    """

    time_limit: float | None = None
    """The seconds that one call may take."""

    def __init__(self, spec: ScriptSpec, needs_output: bool = True) -> None:
        words = [str(spec.source)] if os.path.isfile(spec.source) else _split(str(spec.source))
        self.assignments, (first, *rest) = split_assignments(words)
        recipe = recipe_for(first, spec) if "{output}" not in str(spec.source) else None
        self.has_recipe = recipe is not None
        self.recipe = recipe or ScriptRecipe(command=str(spec.source))
        self.title = self.recipe.title or Path(first).stem
        if recipe and not spec.clone:
            raise UserError(f"{self.title} runs from its authors' code; pass a clone of {recipe.repository} as --clone")
        self.clone = _existing(spec.clone).resolve() if spec.clone else None
        if self.clone and not self.clone.is_dir():
            raise UserError(f"--clone {spec.clone} is a file; pass the folder of the method's code")
        self.folder = self.clone or Path.cwd()
        self.workdir = self.folder / self.recipe.workdir
        default_python = sys.executable if recipe else None
        self.python = _interpreter(spec.python) if spec.python else default_python
        program, *arguments = [*_split(recipe.command), *rest] if recipe else [first, *rest]
        texts = [*self.assignments, *arguments, *self.recipe.links.values()]
        self.placeholders = set(_PLACEHOLDER.findall(" ".join(texts)))
        self.input = self._input_placeholder(needs_output)
        self.takes_many_clips = "{}" in INPUTS[self.input]
        self.parts = PartChoice(_as_tuple(spec.exclude), _as_tuple(spec.include))
        self.formulas = _optional_file(spec.formulas)
        self.arguments = [*self._program(program), *arguments]
        self._user_arguments = len(rest)
        if recipe:
            self._check_clone()
        self.weights = self._find_weights(spec.weights)
        self.padding = self._padding(spec)
        self.kernels = MissingKernels()

    def _padding(self, spec: ScriptSpec) -> Convention:
        rule = spec.frame_multiple or self.recipe.frame_multiple or None
        return Convention(frame_multiple=rule, min_frames=self.recipe.min_frames, size_multiple=spec.size_multiple)

    def _input_placeholder(self, needs_output: bool) -> str:
        inputs = self.placeholders.intersection(INPUTS)
        if len(inputs) > 1 or (needs_output and not (inputs and "{output}" in self.placeholders)):
            raise UserError(
                f"the command {self.recipe.command!r} must contain both {{output}} and one of {', '.join(INPUTS)}; "
                f"or name a recipe: {', '.join(RECIPES)}. If it always writes to a folder of its own, wrap it in a "
                "shell script that moves the results to {output}, or run it yourself and pass that folder as --method"
            )
        return next(iter(inputs), "{input}")

    def _program(self, name: str) -> list[str]:
        """Return the arguments that start a program."""
        name = os.path.expanduser(name)
        if self.python and name in ("python", "python3"):
            return [self.python]
        with contextlib.chdir(self.workdir if self.workdir.is_dir() else self.folder):
            is_executable = shutil.which(name, path=self._search_path())
        if is_executable and not (self.python and name.endswith(".py")):
            return [name]
        interpreter = {".py": self.python or sys.executable, ".sh": "bash"}.get(Path(name).suffix)
        if interpreter is None or not (self.workdir / name).is_file():
            raise UserError(
                f"the command {self.recipe.command!r} begins with {name!r}, which is not an executable or an existing "
                f".py or .sh file in {self.folder}"
            )
        return [interpreter, str(Path(name))]

    def _search_path(self) -> str:
        folders = os.get_exec_path(os.environ | self.variables)
        return os.pathsep.join(filter(None, (self.python and os.path.dirname(self.python), *folders)))

    @property
    def variables(self) -> dict[str, str]:
        """The environment variables that the command sets before its program, with ~ and $NAME expanded."""
        pairs = (assignment.split("=", 1) for assignment in self.assignments)
        return {name: os.path.expanduser(os.path.expandvars(value)) for name, value in pairs}

    def _usable_gpus(self, wanted: int) -> int:
        visible = self.variables.get("CUDA_VISIBLE_DEVICES")
        available = torch.cuda.device_count() if visible is None else len(visible.split(","))
        while wanted > max(1, available):
            wanted //= 2
        return wanted

    def _check_clone(self) -> None:
        scripts = [os.path.join(self.recipe.workdir, name) for name in self.arguments if name.endswith(".py")]
        for name in (*scripts[:1], *self.recipe.copies.values()):
            if not (self.folder / name).is_file():
                raise UserError(f"{self.folder} lacks {name}; pass a clone of {self.recipe.repository} as --clone")

    def _find_weights(self, given: str | Path | None) -> Path | None:
        if not self.recipe.weights:
            if bool(given) != ("{weights}" in self.placeholders):
                raise UserError(f"the command {self.recipe.command!r} needs both --weights and {{weights}}, or neither")
            return _optional_file(given)
        weights = _existing(given) if given else self.folder / self.recipe.weights
        names = self.recipe.weight_files
        for path in [weights / name for name in names] or [weights]:
            if not path.is_file():
                expected = f"the folder with {', '.join(names)}" if names else "its checkpoint file"
                raise UserError(f"{self.title} needs the file {path}; pass {expected} as --weights")
        return weights

    def padded(self, size: InputSize) -> InputSize:
        """Return the size to which an input is padded, for the recipe and for the user's `padding`."""
        output_multiple = self.recipe.case_for(*size).output_multiple or self.recipe.output_multiple
        multiple = math.lcm(output_multiple, size.scale * self.padding.padded_side(1)) // size.scale
        sides = (max(side, math.ceil(self.recipe.min_output_side / size.scale)) for side in (size.height, size.width))
        height, width = (side + -side % multiple for side in sides)
        return InputSize(self.padding.padded_length(size.frames), height, width, size.scale)

    def values(self, size: InputSize) -> dict[str, object]:
        """Return what depends on a padded input: the values of placeholders, and the arguments of its special case."""
        case = self.recipe.case_for(*size)
        values = {
            "{scale}": size.scale,
            "{output_height}": size.scale * size.height,
            "{output_width}": size.scale * size.width,
            "{gpus}": self._usable_gpus(case.gpus),
        }
        used = {key: value for key, value in values.items() if key in self.placeholders}
        return {**used, _ADDED: case.arguments} if case.arguments else {**used}

    def command_line(self, values: Mapping[str, object]) -> list[str]:
        """Return the arguments with their `values`. The user's come last, and so override the recipe's."""
        end = len(self.arguments) - self._user_arguments
        arguments = [*self.arguments[:end], *shlex.split(str(values.get(_ADDED, ""))), *self.arguments[end:]]
        return [_filled(text, values) for text in arguments]

    def caveats(self, sizes: Collection[InputSize]) -> list[str]:
        """Return how a run on padded inputs of these sizes differs from the authors'."""
        recipe = self.recipe
        remarks = [recipe.caveat, *(recipe.case_for(*size).caveat for size in sizes)]
        remarks += [remark for name, remark in recipe.optional_files.items() if not (self.folder / name).is_file()]
        if (gpus := self._usable_gpus(self._wanted_gpus(sizes))) > 1:
            remarks.append(f"its time is that of up to {gpus} GPUs")
        if self.has_recipe and self._user_arguments:
            flags = [word.partition("=")[0] for word in self.arguments[-self._user_arguments :] if word[:2] == "--"]
            remarks.append(f"its recipe was changed by {', '.join(flags) or 'further arguments'}")
        return list(dict.fromkeys(filter(None, remarks)))

    def warnings(self, sizes: Collection[InputSize]) -> Iterator[str]:
        """Yield what the user may want to change before a run on padded inputs of these sizes."""
        wanted = self._wanted_gpus(sizes)
        if (usable := self._usable_gpus(wanted)) < wanted:
            yield f"its authors use {wanted} GPUs for frames of this size; on {usable}, memory may run out"
        for name, remark in self.recipe.optional_files.items():
            if not (self.folder / name).is_file():
                yield f"{remark}; add {self.folder / name} as {self.recipe.repository} describes"

    def _wanted_gpus(self, sizes: Collection[InputSize]) -> int:
        return max((self.recipe.case_for(*size).gpus for size in sizes), default=1)

    def run(
        self,
        scratch: Path,
        values: Mapping[str, object],
        log: Path,
        job: Job | None = None,
        *,
        echo: bool = False,
        variables: Mapping[str, str] | None = None,
    ) -> int:
        """Run on the input in the folder `scratch`, with `values` for more placeholders. Return the exit status.

        The default `job` times it. With `echo`, stderr also gets what it prints. `variables` join its environment.
        """
        job = replace(job or Job(), stand_ins=self.kernels.stand_ins)
        folder = self.folder
        if self.has_recipe:
            folder = self._linked_clone(scratch / "clone")
        elif job.is_confined:
            folder = linked_folder(self.folder, scratch / "root", self.arguments)
        workdir = folder / self.recipe.workdir
        # Relative, because published scripts give paths to a shell without quotes.
        root = Path(os.path.relpath(scratch, workdir)) if self.has_recipe else scratch
        weights = self.recipe.weights and os.path.relpath(folder / self.recipe.weights, workdir)
        values = {
            self.input: root / Path(INPUTS[self.input]).parts[0],
            "{output}": root / "output",
            "{weights}": weights or self.weights,
            **values,
        }
        arguments = self.command_line(values)
        (scratch / "ffmpeg").symlink_to(ffmpeg.program())  # for machines that have none
        assigned = {name: _filled(value, values) for name, value in self.variables.items()}
        environment = {**os.environ, **assigned, **(variables or {})}
        environment["PATH"] = f"{self._search_path()}{os.pathsep}{scratch}"
        if self.clone:
            environment["PYTHONPATH"] = os.pathsep.join(filter(None, (str(folder), environment.get("PYTHONPATH"))))
        frames = [os.path.realpath(scratch / name) for name in ("input", "output")]
        environment = job.environment(environment, scratch / "probe", "file_access", ignored=frames)
        writable = [scratch, *job.writable] if job.is_confined else []
        return run_to_end(
            arguments, workdir, environment, log, echo=echo, writable=writable, time_limit=self.time_limit
        )

    def is_harmless(self, log: Path) -> bool:
        """Return whether a log ends with the error that the recipe knows to be harmless."""
        return bool(self.recipe.harmless_error and re.search(self.recipe.harmless_error, describe_log(log)))

    def reports(self, scratch: Path) -> Reports:
        """Return what the job of the last `run` in a folder reported."""
        return Reports.read(scratch / "probe")

    def file_accesses(self, scratch: Path) -> list[dict[str, Any]]:
        """Return what `oasis.core.observer.file_access` reported from the last `run` in a folder."""
        return launch.read_reports(scratch / "probe", file_access.TOPIC)

    def original_path(self, path: str, scratch: Path) -> str | None:
        """Return the user's path for one that a `run` in `scratch` used, or None if it belongs to that run alone."""
        roots = (scratch, scratch.resolve())
        inside = next((Path(path).relative_to(root) for root in roots if Path(path).is_relative_to(root)), None)
        if inside is None:
            return path
        if not inside.is_relative_to("clone"):
            return None
        name = inside.relative_to("clone")
        if any(map(name.is_relative_to, (*self.recipe.links, *self.recipe.emptied))):
            return None
        if self.weights and self.recipe.weights and name.is_relative_to(self.recipe.weights):
            return os.path.normpath(self.weights / name.relative_to(self.recipe.weights))
        return os.path.normpath(self.folder / self.recipe.copies.get(str(name), name))

    def _linked_clone(self, root: Path) -> Path:
        """Make a folder of links to the clone's entries, with the weights and what the recipe adds."""
        root.symlink_to(self.folder)
        for folder in reversed((Path(self.recipe.workdir), *Path(self.recipe.workdir).parents)):
            expand_link(root / folder)
        for name in self.recipe.emptied:
            vacate(root, name).mkdir()
        for name, placeholder in self.recipe.links.items():
            vacate(root, name).symlink_to(root.parent / Path(INPUTS.get(placeholder, "output")).parts[0])
        if self.weights and self.recipe.weights:
            vacate(root, self.recipe.weights).symlink_to(self.weights)
        for name, source in self.recipe.copies.items():
            text = (self.folder / source).read_text(encoding="utf-8")
            for pattern, replacement in self.recipe.replacements.items():
                text = re.sub(pattern, replacement, text)
            files.write_text(vacate(root, name), text)
        return root


def _as_tuple(names: Sequence[str]) -> tuple[str, ...]:
    return (names,) if isinstance(names, str) else tuple(names)


def _filled(text: str, values: Mapping[str, object]) -> str:
    """Replace the placeholders in a text by their values."""
    return _PLACEHOLDER.sub(lambda key: str(values.get(key[0], key[0])), text)


def _existing(path: str | Path) -> Path:
    return files.existing_path(Path(path).expanduser()).absolute()


def _optional_file(path: str | Path | None) -> Path | None:
    return _existing(path) if path else None


def _interpreter(python: str | Path) -> str:
    name = os.path.expanduser(python)
    program = shutil.which(os.path.join(name, "bin", "python") if os.path.isdir(name) else name)
    if program is None:
        raise UserError(f"--python {python} is not an executable; pass the bin/python of the method's environment")
    return os.path.abspath(program)  # resolving its link would leave a virtual environment


def _split(command: str) -> list[str]:
    try:
        arguments = shlex.split(command)
    except ValueError as error:
        raise UserError(f"the command {command!r} cannot be parsed ({error}); check its quotes") from error
    if operator := next((argument for argument in arguments if argument in SHELL_OPERATORS), None):
        raise UserError(
            f"the command {command!r} contains {operator}, but it is not run by a shell; put it into a script"
        )
    return arguments or [""]
