"""A reader who types the examples of a page into a shell and a Python prompt, in a folder that was empty."""

import contextlib
import json
import os
import re
import shlex
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import psutil
from page_examples import Example, Page
from user_files import material_of
from warm_python import LIBRARIES, OASIS, started_server

HERE = Path(__file__).parent
SCRIPTS = Path(sys.executable).parent
UNFINISHED = re.compile(
    r"error: (.*expected .*argument|.*(is|are) required|--[\w-]+ is missing|say what|specify|no outputs)"
)
"""What is said to a command that a sentence shows in part."""
LAST_WORDS = 1500
WARM_IMPORTS = (*LIBRARIES, *OASIS, "diffusers.pipelines.wan.pipeline_wan", "transformers.models.umt5.modeling_umt5")
"""What the server imports for all commands."""


@dataclass(frozen=True)
class Machine:
    """The environment of a shell whose `python`, `oasis` and `pytest` are forks of `server`."""

    environment: dict[str, str]
    server: psutil.Process

    def cpu_seconds(self) -> float:
        """Return the processor time of all commands that have ended."""
        times = self.server.cpu_times()
        return times.children_user + times.children_system


@contextlib.contextmanager
def started_machine(small_models: Path) -> Iterator[Machine]:
    """Yield the machine that small_world/sitecustomize.py describes."""
    with tempfile.TemporaryDirectory() as folder:  # the path of a socket must be short
        for name in ("oasis", "pytest"):
            command = shlex.join([f"{folder}/python", str(SCRIPTS / name)])
            Path(folder, name).write_text(f'#!/bin/sh\nexec {command} "$@"\n')
            Path(folder, name).chmod(0o755)
        environment = _environment(folder) | {"SMALL_MODELS": str(small_models)}
        with started_server(folder, environment) as (_, pid):
            yield Machine(environment, psutil.Process(pid))


def _environment(programs: str) -> dict[str, str]:
    inherited = {name: value for name, value in os.environ.items() if not name.startswith(("OASIS", "PYTEST"))}
    modules = [os.path.abspath(item) for item in os.environ.get("PYTHONPATH", "").split(os.pathsep) if item]
    return inherited | {
        "PATH": os.pathsep.join([programs, str(SCRIPTS), os.environ["PATH"]]),
        "PYTHONPATH": os.pathsep.join([str(HERE / "small_world"), *modules]),
        "WARM_IMPORTS": " ".join(WARM_IMPORTS),
        "PIP_NO_INDEX": "1",
        "npm_config_offline": "true",
        "CUDA_VISIBLE_DEVICES": "",
        "GITHUB_STEP_SUMMARY": "step-summary.md",
    }


class Reader:
    """Works in `home`/folder, with the published weights in `home`/weights, and prints all that is said."""

    def __init__(self, machine: Machine, name: str, home: Path) -> None:
        self.machine = machine
        self.name = name
        self.material = material_of(name)
        self.folder = home / "folder"
        self.folder.mkdir()
        self.log = home / "said.txt"
        self.environment = machine.environment | {"OASIS_WEIGHTS": str(home / "weights")}
        self.prompt: subprocess.Popen[str] | None = None

    def follow(self, page: Page) -> list[str]:
        """Try the examples of a page in their order, and return those that failed with their last words."""
        try:
            failures = [self._try(example, page) for example in page.examples if page.runs(example)]
        finally:
            if self.prompt:
                self.prompt.stdin.close()
        return [failure for failure in failures if failure]

    def _try(self, example: Example, page: Page) -> str:
        marks = page.marks_of(example)
        text = " ".join([example.text, *(mark.options for mark in marks if mark.options)])
        text = self.material.fill_in(text)
        self.material.lay_into(self.folder, text)
        if example.saved_as:
            (self.folder / example.saved_as).write_text(text, encoding="utf-8")
            (self.folder / example.saved_as).chmod(0o755)
            return ""
        self.log.write_bytes(b"")
        before = self.machine.cpu_seconds()
        status = self._run_python(text) if example.language == "python" else self._run_command(text)
        output = self.log.read_text(encoding="utf-8", errors="replace")
        seconds = self.machine.cpu_seconds() - before
        sys.stdout.write(f"\n$ {text}\n{output}[line {example.line}: status {status}, {seconds:.0f} CPU seconds]\n")
        sys.stdout.flush()
        expected = max((mark.status for mark in marks), default=0)
        if status == expected and "Traceback (most recent call last)" not in output:
            return ""
        if example.in_sentence and status == 2 and UNFINISHED.search(output):
            return ""
        return (
            f"line {example.line}: {text.strip()}\nended with status {status}, not {expected}:\n{output[-LAST_WORDS:]}"
        )

    def _run_command(self, command: str) -> int:
        with self.log.open("ab") as log:
            shell = ["bash", "-e", "-o", "pipefail", "-c", command]
            done = subprocess.run(
                shell, cwd=self.folder, env=self.environment, stdin=subprocess.DEVNULL, stdout=log, stderr=log
            )
        return done.returncode

    def _run_python(self, code: str) -> int:
        if self.prompt is None or self.prompt.poll() is not None:
            with self.log.open("ab") as log:
                self.prompt = subprocess.Popen(
                    ["python", str(HERE / "python_prompt.py"), self.name],
                    cwd=self.folder,
                    env=self.environment,
                    stdin=subprocess.PIPE,
                    stdout=subprocess.PIPE,
                    stderr=log,
                    text=True,
                )
        print(json.dumps(code), file=self.prompt.stdin, flush=True)
        answer = self.prompt.stdout.readline()
        return int(answer) if answer else self.prompt.wait() or 1
