"""The one rule for stale results: a result holds while everything that it was seen to use has the same state.

A dependency has a name, by which messages call it, and a state, which is "" if the thing does not exist:

    /path/of/a/file                  the hash of its content; for a folder, the names in it
    the variable MODE                the hash of its value, which is never stored
    the set of variables             the names of all variables, for code whose reading cannot be observed
    the package /site-packages/timm  a hash of its code and version
    the program python               the file that PATH finds, and its hash

`observation` finds the names in this process, and the probe finds them in a script's.
"""

import functools
import os
import re
import shutil
from collections.abc import Callable, Iterable, Mapping
from pathlib import Path

from oasis.core import files, runs
from oasis.core.provenance import file_hashes

VARIABLE = "the variable "
PACKAGE = "the package "
PROGRAM = "the program "
ALL_VARIABLES = "the set of variables"
_NEVER_COUNTED = {
    "CUDA_VISIBLE_DEVICES",
    "HIP_VISIBLE_DEVICES",
    "OMP_NUM_THREADS",
    "MKL_NUM_THREADS",
    "PYTORCH_CUDA_ALLOC_CONF",
    "PATH",
    "LD_LIBRARY_PATH",
    "PWD",
    "TMPDIR",
    "HOSTNAME",
    "MASTER_ADDR",
    "MASTER_PORT",
    "SLURM_JOB_ID",
    "OASIS_PROBE",
    "OASIS_DEBUG",
}
"""The only variables that the user's own code can read by name without depending on them."""
_OF_SESSION = _NEVER_COUNTED | {
    "OLDPWD",
    "SHLVL",
    "SHELL",
    "PS1",
    "PROMPT_COMMAND",
    "HISTFILE",
    "LINES",
    "COLUMNS",
    "TERM",
    "TERMINFO",
    "TERMCAP",
    "COLORTERM",
    "COLORFGBG",
    "LS_COLORS",
    "NO_COLOR",
    "FORCE_COLOR",
    "TTY",
    "GPG_TTY",
    "STY",
    "WINDOW",
    "WINDOWID",
    "TMUX",
    "DISPLAY",
    "WAYLAND_DISPLAY",
    "XAUTHORITY",
    "SESSION_MANAGER",
    "KRB5CCNAME",
    "INVOCATION_ID",
    "JOURNAL_STREAM",
    "MOTD_SHOWN",
    "JOB_ID",
    "JOB_NAME",
    "HOST",
    "TMP",
    "TEMP",
    "MANPATH",
    "GPU_DEVICE_ORDINAL",
    "TORCHINDUCTOR_CACHE_DIR",
    "CUDA_MODULE_LOADING",
    "PYTEST_CURRENT_TEST",
}
_SESSION_PREFIXES = (
    "_",
    "TERM_",
    "SSH_",
    "TMUX_",
    "ZELLIJ",
    "XDG_SESSION_",
    "XDG_RUNTIME_",
    "DBUS_",
    "VSCODE_",
    "GIT_ASKPASS",
    "GNOME_",
    "KONSOLE_",
    "KITTY_",
    "ALACRITTY_",
    "WEZTERM_",
    "WT_",
    "WSL_",
    "DIRENV_",
    "JPY_",
    "JUPYTER_",
    "SLURM",
    "SRUN_",
    "SBATCH_",
    "PBS_",
    "LSB_",
    "LSF_",
    "SGE_",
    "PMI_",
    "PMIX_",
    "OMPI_",
    "TORCHELASTIC_",
    "KUBERNETES_",
    "GITHUB_",
    "RUNNER_",
    "CI_",
    "RAY_",
    "KMP_",
    "QT_QPA_",
)
_SESSION_SUFFIXES = ("_PID", "_SOCK", "_SESSION_ID", "_VISIBLE_DEVICES", "_NUM_THREADS", "_ALLOC_CONF", "_PROXY")
"""What terminals, schedulers and libraries set. It does not count where only a library or unobserved code reads it."""
_SELECTS_SETTINGS = ("SLURM_ARRAY_TASK_ID", "PBS_ARRAY_INDEX", "SGE_TASK_ID", "LSB_JOBINDEX")
"""Those of them that a library may read for the user, as Hydra does."""
_READ_NATIVELY = re.compile(r"PYTHON(PATH|HOME|HASHSEED|OPTIMIZE)|(PYTORCH|TORCH|CUBLAS|CUDNN|OPENCV|XLA)_.*")
NATIVE_VARIABLES = "the set of variables that native libraries read"
_CODE = (".py", ".so", ".json", ".yaml", ".yml")
_MAX_HASHED_LIBRARY = 2**24
"""Larger files of a package count by their size. They change only with a release, which changes its small files too."""


def variables(names: Iterable[str], *, by_library: bool = False) -> set[str]:
    """Return the dependencies on variables that the user's own code, or else a library, has read by name."""
    if by_library:
        names = (name for name in names if name in _SELECTS_SETTINGS or not _is_of_session(name))
    return {VARIABLE + name for name in names if name not in _NEVER_COUNTED}


def _is_of_session(name: str) -> bool:
    return name in _OF_SESSION or name.startswith(_SESSION_PREFIXES) or name.upper().endswith(_SESSION_SUFFIXES)


def unobserved_variables(environment: Mapping[str, str], *, only_native: bool = False) -> set[str]:
    """Return the dependencies of code that may have read any variable, or only those of native libraries."""
    names = _possibly_read(environment, only_native=only_native)
    return {NATIVE_VARIABLES if only_native else ALL_VARIABLES, *(VARIABLE + name for name in names)}


def _possibly_read(environment: Mapping[str, str], *, only_native: bool) -> list[str]:
    names = (name for name in sorted(environment) if not _is_of_session(name))
    return [name for name in names if not only_native or _READ_NATIVELY.fullmatch(name)]


def is_variable(name: str) -> bool:
    """Return whether a dependency is on the environment variables."""
    return name.startswith((VARIABLE, ALL_VARIABLES))


def is_path(name: str) -> bool:
    """Return whether a dependency is a file or a folder."""
    return not (is_variable(name) or name.startswith((PACKAGE, PROGRAM)))


def state_of(name: str, environment: Mapping[str, str] = os.environ) -> str:
    """Return the present state of a dependency."""
    if name in (ALL_VARIABLES, NATIVE_VARIABLES):
        return runs.hash_of_values(names=_possibly_read(environment, only_native=name == NATIVE_VARIABLES))
    if name.startswith(VARIABLE):
        value = environment.get(name.removeprefix(VARIABLE))
        return "" if value is None else runs.hash_of_values(variable=name, value=value)
    if name.startswith(PACKAGE):
        return _state_of_package(*os.path.split(name.removeprefix(PACKAGE)))
    if name.startswith(PROGRAM):
        path = shutil.which(name.removeprefix(PROGRAM), path=environment.get("PATH"))
        return runs.hash_of_values(path=path, content=file_hashes.identify_file(Path(path))) if path else ""
    return file_hashes.identify_file(Path(name))


def states_of(names: Iterable[str]) -> dict[str, str]:
    """Return the present states of some dependencies."""
    return {name: state_of(name) for name in sorted(names)}


def changed(states: Mapping[str, str], look_up: Callable[[str], str] = state_of) -> list[str]:
    """Return the dependencies that no longer have their stored states. `look_up` may be a cached `state_of`."""
    return [name for name, state in states.items() if look_up(name) != state]


def with_relative_paths(states: Mapping[str, str]) -> dict[str, str]:
    """Name files from the working directory, so that a copy of a project checks its own."""
    return {os.path.relpath(name) if is_path(name) else name: state for name, state in states.items()}


def portable_name(name: str, root: Path) -> str:
    """Return a name that stays the same when a project with the folder `root` or its environment is moved."""
    if name.startswith(PACKAGE):
        return PACKAGE + os.path.basename(name)
    return os.path.relpath(name, root) if is_path(name) else name


def _state_of_package(site: str, name: str) -> str:
    """Return a hash of a package's code, which people also patch in place, and of the version in its metadata."""
    try:
        entries = _entries_by_package(site, os.stat(site).st_mtime_ns).get(name.lower(), [])
    except OSError:
        return ""
    paths = [path for entry in entries if not entry.endswith("-info") for path in _code_below(Path(site, entry))]

    def hash_code() -> str:
        contents = {os.path.relpath(path, site): _size_or_hash(Path(path)) for path in paths}
        return runs.hash_of_values(contents=contents)

    code = file_hashes.hash_unless_remembered(os.path.join(site, f"{name}.*"), paths, hash_code) if paths else ""
    return runs.hash_of_values(entries=entries, code=code) if entries else ""


@functools.lru_cache(maxsize=16)
def _entries_by_package(site: str, modified: int) -> dict[str, list[str]]:
    """Return the folders, modules and metadata in site-packages, by the name of their package."""
    entries: dict[str, list[str]] = {}
    for entry in sorted(os.listdir(site)):
        entries.setdefault(re.split("[.-]", entry.lower())[0], []).append(entry)
    return entries


def _code_below(path: Path) -> list[str]:
    found = [str(path)] if path.is_file() else []
    for folder, subfolders, names in os.walk(path):
        subfolders[:] = sorted(name for name in subfolders if name not in ("__pycache__", "include", "tests"))
        found += [os.path.join(folder, name) for name in sorted(names) if name.endswith(_CODE)]
    return list(filter(os.path.exists, found))  # a link may dangle


def _size_or_hash(path: Path) -> int | str:
    size = path.stat().st_size
    return size if size > _MAX_HASHED_LIBRARY else files.sha256(path)
