"""Run a program with a job for `oasis flops` and `oasis profile`, and turn what goes wrong into a UserError."""

import contextlib
import os
import re
import shlex
import shutil
import signal
import sys
import tempfile
import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import replace
from pathlib import Path

import numpy as np

from oasis.core.progress import logger
from oasis.errors import UserError
from oasis.profiling.scripts.jobs import Job, Reports
from oasis.profiling.scripts.linked_folders import linked_folder
from oasis.profiling.scripts.logs import describe_log, last_error, lines_in_log
from oasis.profiling.scripts.missing_kernels import MissingKernels
from oasis.profiling.scripts.processes import run_to_end
from oasis.profiling.trace.records import ZERO_NUMBER

UNCHANGED_CLONE = {"PYTHONDONTWRITEBYTECODE": "1"}
NOT_SHARED = "^the probe of OASIS runs on a machine"
"""Matches what the probe prints if it cannot report."""
_NEEDS_CUDA = r"(?i)Error.*(cuda|nvidia|nccl|No module named .(flash_attn|block_sparse_attn|sageatt|xformers))"
_CANNOT_WRITE = r"Permission denied|Read-only|Errno 13|cannot be opened|rmtree on a symbolic link|Invalid cross-device"
_CANNOT_DOWNLOAD = r"(?i)offline|LocalEntryNotFound|URLError|ConnectionError|couldn't connect|name resolution"
_IN_OUR_CODE = rf'File "{re.escape(str(Path(__file__).parents[2]))}.*, in (?!__torch_function__|call$)'
"""Matches the frames of a traceback in which our code does more than pass a call on."""
_LACKS_VALUES = r"(?i)\b(meta|cuda|nvidia|cudnn|gpu)\b"
_LACKS_EXTENSION = r"No module named .[\w.]*(_ext|_cuda|\._C)\b|undefined symbol|libcud\w+\.so|CUDA_HOME"
_INSISTS_ON_CUDA = (
    ". With --device cpu, its tensors say that they are on the CPU. Remove that check in a copy of the script; or use "
    "--gpu of `oasis flops` and `oasis memory`, under which they say that they are on a GPU"
)
_WITHOUT_EXTENSION = (
    "Compiled CUDA extensions are not supported without a GPU. Replace its calls by plain torch, or by a "
    "torch.library.custom_op with a fake implementation; or measure the script on a GPU, without --gpu and --device cpu"
)


class ScriptError(UserError):
    """A script has exited with an error. What it reported until then, and the file with what it printed, remain."""

    def __init__(self, message: str, reports: Reports, log: Path) -> None:
        super().__init__(message)
        self.reports = reports
        self.log = log


class Program(ABC):
    """A script on one input.

    Attributes:
        title: Its name in messages.
        clip: The name of its input in tables, if known.
        frames: The file or folder of that input, if known.
        length: The number of its frames, if known.
        takes_many_clips: Whether it can be given a warm-up clip.
        discards_output: Whether it writes only into a temporary folder, so that its calls may be repeated.
        is_input_unread: Whether a run has shown that it ignores the input that it gets.
        kernels: The stand-ins that it needs, which `start` adds to each job.
    """

    title: str
    clip: str = ""
    frames: Path | None = None
    length: int | None = None
    takes_many_clips = False
    discards_output = False
    is_input_unread = False
    kernels: MissingKernels

    @abstractmethod
    def start(self, job: Job, scratch: Path, log: Path) -> int:
        """Run with the reports in `scratch`/probe, and return the exit status."""

    def output_in(self, scratch: Path) -> Iterator[np.ndarray]:
        """Return the frames that a run wrote, in 8 bits. Raises UserError if they are not known."""
        raise UserError(f"the output of {self.title} is not known; pass it as --model, with placeholders")

    def run(self, job: Job, purpose: str = "", keep: Callable[[Iterator[np.ndarray]], None] | None = None) -> Reports:
        """Run a job.

        Args:
            job: What the probe does.
            purpose: Tells the user what the run is for.
            keep: Gets the output frames before they are discarded.

        Raises:
            UserError: If the script fails, or if its modules could not be observed.
        """
        if purpose:
            logger.info(f"running {self.title}{self.clip and ' on '}{self.clip} {purpose}")
        with tempfile.NamedTemporaryFile(prefix="oasis-script-", suffix=".log", delete=False) as file:
            log = Path(file.name)
        status = 0
        try:
            with tempfile.TemporaryDirectory(prefix="oasis-script-", dir=_shared_folder()) as scratch:
                started = time.time()
                status = self.start(job, Path(scratch), log)
                reports = Reports.read(Path(scratch, "probe"), started, time.time())
                if keep and not status:
                    keep(self.output_in(Path(scratch)))
            not_shared = next(lines_in_log(log, NOT_SHARED), "")
        finally:
            if not status:
                log.unlink()
        reports.raise_errors(self.title)
        if status and (package := self.kernels.add_after_failure(reports, log)):
            log.unlink()
            return self.run(job, f"again with a stand-in for {package}, which it needs and is not installed", keep)
        if status and not reports.is_unsupported:
            advice = _explain_failure(job, reports, log, status)
            message = f"{self.title} exited with status {status}. It printed: {describe_log(log)}{advice}"
            raise ScriptError(message, reports, log)
        self._check(job, reports, not_shared)
        return reports

    def _check(self, job: Job, reports: Reports, not_shared: str) -> None:
        if not_shared:
            raise UserError(f"{self.title}: {not_shared}; set XDG_CACHE_HOME to a folder that both machines share")
        if reports.obstacle and not (job.name in ("time", "kinds") and reports.of("torch")):
            raise UserError(f"{self.title} cannot be measured, because {reports.obstacle}; see docs/scripts.md")
        if job.routing:
            reports.check_routed(self.title, job.routing)


def _explain_failure(job: Job, reports: Reports, log: Path, status: int) -> str:
    """Say whether the lack of a GPU may have caused a script's error, and what to do then."""
    error = describe_log(log).rpartition(" (full log: ")[0]
    if reports.extensions:
        return f". It builds {reports.extensions}. {_WITHOUT_EXTENSION}"
    if (job.gpu or job.on_cpu) and re.search(_LACKS_EXTENSION, error):
        return f". It seems to import a compiled extension. {_WITHOUT_EXTENSION}"
    if job.is_confined and re.search(_CANNOT_WRITE, error):
        return (
            ". Its results in this run are not your own, so it cannot change existing files or folders. Pass it as "
            "--model with {output} for its results, or allow a folder whose content you do not need with --writable"
        )
    if job.is_confined and re.search(_CANNOT_DOWNLOAD, error):
        return ". In this run, it cannot download; fetch its weights first, or with --gpu give it hollow ones"
    if job.gpu:
        return _explain_failure_on_shapes(reports, log, status, error)
    if not job.on_cpu:
        return ". To run it without a GPU, pass --device cpu" if any(lines_in_log(log, _NEEDS_CUDA)) else ""
    return _INSISTS_ON_CUDA if re.search("(?i)cuda|gpu", last_error(log)) else ""


def _explain_failure_on_shapes(reports: Reports, log: Path, status: int, error: str) -> str:
    if any(re.search(_IN_OUR_CODE, frame) for frame in list(lines_in_log(log, r'^\s*File "'))[-1:]):
        return ". That happened in the simulated GPU, so it may be a bug in OASIS"
    if lines := ", ".join(map(str, reports.trace.assumed_at(ZERO_NUMBER)[-3:])):
        return (
            f". This is the script's own error, unless it depends on the values read at {lines}, which are 0 with --gpu"
        )
    if status == -signal.SIGSEGV or re.search(_LACKS_VALUES, error.rpartition(" | ")[2]):
        return f". With --gpu, its CUDA tensors have no values, which this code may need. {_WITHOUT_EXTENSION}"
    return ". This is the script's own error"


def _shared_folder() -> Path | None:
    """Return the folder for reports. A job of `srun` on another machine sees the user's cache, but not /tmp."""
    with contextlib.suppress(OSError, RuntimeError):  # there is no home folder, or it is read-only
        folder = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache", "oasis", "scripts").absolute()
        folder.mkdir(parents=True, exist_ok=True)
        if os.access(folder, os.W_OK):
            return folder
    return None


class CommandLine(Program):
    """A command that runs as the user typed it, in the current folder. Raises UserError if it cannot be started.

    Args:
        arguments: The program and its arguments.
        variables: The environment variables that were typed before the program.
    """

    def __init__(self, arguments: Sequence[str], variables: Mapping[str, str] | None = None) -> None:
        self.variables = dict(variables or {})
        if not arguments:
            raise UserError("no command follows --; add one, as in `-- python infer.py input output`")
        if not shutil.which(arguments[0], path=self.variables.get("PATH")):
            raise UserError(
                f"the command begins with {arguments[0]!r}, which is not an executable; begin it with the Python of "
                "the script's environment, and quote only single arguments"
            )
        self.arguments = list(arguments)
        self.title = title_of(arguments)
        self.kernels = MissingKernels()
        self._created: set[str] = set()

    def __str__(self) -> str:
        assignments = (f"{name}={shlex.quote(value)}" for name, value in self.variables.items())
        return " ".join([*assignments, shlex.join(self.arguments)])

    def start(self, job: Job, scratch: Path, log: Path) -> int:
        """Run the command. A terminal shows what it prints."""
        job = replace(job, stand_ins=self.kernels.stand_ins)
        environment = job.environment(os.environ | self.variables | UNCHANGED_CLONE, scratch / "probe")
        with self._folder_for(job, scratch) as folder:
            writable = [scratch, *job.writable] if job.is_confined else ()
            return run_to_end(self.arguments, folder, environment, log, echo=sys.stderr.isatty(), writable=writable)

    @contextlib.contextmanager
    def _folder_for(self, job: Job, scratch: Path) -> Iterator[Path]:
        """Yield the working folder. If files are protected, it has links, and the user gets its new entries."""
        if not job.protects_files:
            yield Path.cwd()
            return
        folder = linked_folder(Path.cwd(), scratch / "root", self.arguments)
        for name in self._created:
            (folder / name).unlink(missing_ok=True)
        yield folder
        for entry in folder.iterdir():
            if not os.path.lexists(entry.name):
                shutil.move(entry, entry.name)
                self._created.add(entry.name)


def title_of(arguments: Sequence[str]) -> str:
    """Return the name of a command in messages: that of its script, or else of its program."""
    scripts = (word for word in arguments if word.endswith((".py", ".sh")))
    return Path(next(scripts, arguments[0])).name
