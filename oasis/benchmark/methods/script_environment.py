"""The variables, packages and programs on which a call of a command depends."""

import os
import re
import shutil
from collections.abc import Collection, Mapping, Sequence
from pathlib import Path
from typing import Any

from oasis.benchmark.methods import source_search
from oasis.benchmark.methods.script_process import Script
from oasis.core.observer import file_access
from oasis.core.provenance import dependencies


def used_environment(
    script: Script,
    entries: Sequence[Mapping[str, Any]],
    shell_scripts: Collection[Path],
    environment: Mapping[str, str],
    *,
    is_observed: bool,
) -> set[str]:
    """Return the names of a call's dependencies that are no files.

    Args:
        script: The command.
        entries: What the probe has reported.
        shell_scripts: The shell scripts that the command names.
        environment: The variables that it has inherited.
        is_observed: Whether the probe ran in all its Python scripts.
    """
    kinds = ("own variable", "variable", "package", "command")
    own, read, packages, programs = ({entry["name"] for entry in entries if entry["kind"] == kind} for kind in kinds)
    texts = [*script.arguments, *(path.read_text(errors="replace") for path in shell_scripts)]
    own.update(re.findall(r"\$\{?([A-Za-z_]\w*)", " ".join(texts)))
    if os.sep not in script.arguments[0]:
        programs.add(script.arguments[0])
    may_read_any = "" in read or not is_observed or bool(shell_scripts) or _runs_native_code(script, entries)
    names = dependencies.variables(own) | dependencies.variables(read - {""}, by_library=True)
    names |= dependencies.unobserved_variables(environment, only_native=not may_read_any)
    names -= dependencies.variables(script.variables)  # their values are part of the command
    names.update(dependencies.PACKAGE + path for path in packages)
    names.update(dependencies.PROGRAM + name for name in programs)
    return names


def _runs_native_code(script: Script, entries: Sequence[Mapping[str, Any]]) -> bool:
    """Return whether the command begins with a program that is not observed, or loads an extension of its own."""
    program = script.arguments[0]
    is_wrapper = source_search.is_shell_script(Path(shutil.which(program) or program))  # as pyenv's `python` is
    has_extension = any(entry.get("path", "").endswith(".so") for entry in entries if entry["kind"] == "read")
    return has_extension or is_wrapper or not file_access.is_transparent(program)
