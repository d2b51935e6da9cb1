"""Run a command as a benchmark method, once per clip, with folders of PNG files as {input} and {output}."""

import os
import shlex
import shutil
import subprocess
import sys
import warnings
from functools import cached_property
from pathlib import Path

from oasis import runs, video
from oasis.benchmark.inference import Written
from oasis.benchmark.inputs import Clip
from oasis.benchmark.method_hashes import hashes_of_named_files
from oasis.benchmark.method_types import Method
from oasis.benchmark.stopwatch import Stopwatch
from oasis.data import clips
from oasis.errors import UserError

INPUT, OUTPUT = "{input}", "{output}"
SHELL_OPERATORS = ("&&", "||", "|", ";", ">", ">>", "<", "2>&1")
LAST_LINES = 3


class CommandMethod(Method):
    """A command that runs without a shell, in the folder where the benchmark was started.

    It runs on one clip at a time and sees all GPUs, because scripts choose devices and temporary files themselves.
    """

    runs_in_caller = True

    def __init__(self, name: str, title: str, command: str) -> None:
        super().__init__(name, title)
        self.arguments = _split_command(command)

    @cached_property
    def identity(self) -> str:
        """A hash of the command, and of the scripts, settings and weights that it names."""
        return runs.hash_of_values(words=self.arguments, files=hashes_of_named_files(self.arguments))

    def write_output(self, clip: Clip) -> Written:
        """Run the command on a copy of the input, and return the clip that it wrote (frames or a video)."""
        scratch = (clip.work / ".oasis-script").absolute()  # without the clip's name, which a shell might read
        shutil.rmtree(scratch, ignore_errors=True)
        input_dir, output_dir = scratch / "input", scratch / "output"
        output_dir.mkdir(parents=True)
        video.write_clip(input_dir, video.frame_tensors(clip.lq), video.FPS)
        log = clip.output_path(self.name, ".log")
        arguments = [arg.replace(INPUT, str(input_dir)).replace(OUTPUT, str(output_dir)) for arg in self.arguments]
        stopwatch = Stopwatch()
        with log.open("wb") as stream:
            process = subprocess.run(arguments, stdin=subprocess.DEVNULL, stdout=stream, stderr=stream, check=False)
        elapsed = stopwatch.elapsed()
        if status := process.returncode:
            raise UserError(f"{self.title} exited with status {status} on {clip.name}: {_log_tail(log)}")
        written = _clips_in(output_dir)
        if len(written) != 1:
            raise UserError(
                f"{self.title} wrote {len(written)} clips to {OUTPUT} for {clip.name}; it must write numbered frames "
                f"or one video to that folder. It printed: {_log_tail(log)}"
            )
        out = clip.output_path(self.name, suffix="")
        shutil.rmtree(out, ignore_errors=True)
        output_dir.rename(out)
        shutil.rmtree(scratch)
        return Written(out / written[0].relative_to(output_dir), elapsed)


def _split_command(command: str) -> list[str]:
    """Split a command into arguments. Raises UserError if it cannot be run."""
    try:
        arguments = shlex.split(command)
    except ValueError as error:
        raise UserError(f"the command {command!r} cannot be parsed ({error}); check its quotes") from error
    if INPUT not in command or OUTPUT not in command:
        raise UserError(f"the command {command!r} must contain both {INPUT} and {OUTPUT}")
    if operator := next((argument for argument in arguments if argument in SHELL_OPERATORS), None):
        raise UserError(
            f"the command {command!r} contains {operator}, but it is not run by a shell; put it into a script"
        )
    program = Path(arguments[0]).expanduser()
    if shutil.which(os.path.expanduser(arguments[0])):
        return [os.path.expanduser(arguments[0]), *arguments[1:]]
    interpreter = {".py": sys.executable, ".sh": "bash"}.get(program.suffix)
    if interpreter is None or not program.is_file():
        raise UserError(
            f"the command {command!r} begins with {arguments[0]!r}, which is not an executable or an existing .py or "
            ".sh file"
        )
    return [interpreter, str(program), *arguments[1:]]


def _clips_in(folder: Path) -> list[Path]:
    try:
        with warnings.catch_warnings():
            warnings.simplefilter("ignore")  # about logs and other files next to the frames
            return list(clips.find_clips(folder).values())
    except (FileNotFoundError, ValueError):
        return []


def _log_tail(log: Path) -> str:
    lines = [line.strip() for line in log.read_bytes()[-2000:].decode(errors="replace").splitlines() if line.strip()]
    return f"{' | '.join(lines[-LAST_LINES:])} (full log: {log})" if lines else "nothing"
