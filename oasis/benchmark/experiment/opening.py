"""Make the request of a run from the options that were given, and from the experiment that they override."""

import contextlib
import os
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

from oasis.benchmark.entries import MethodEntry
from oasis.benchmark.experiment import folders, paths, variables
from oasis.benchmark.experiment.file import NAME, read_experiment
from oasis.benchmark.experiment.record import RunRecord
from oasis.benchmark.options import kinds_of
from oasis.benchmark.request import BenchRequest
from oasis.core import options
from oasis.errors import UserError


@contextlib.contextmanager
def opened_request(
    config: Path | str | None, given: Mapping[str, Any], added: Sequence[MethodEntry]
) -> Iterator[BenchRequest]:
    """Yield a request, with its `workdir` as the working directory.

    Args:
        config: An experiment's file.
        given: The options that override the file; None stands for one that was not given. `figure` has the regions of
            the comparison, and `methods` replaces the file's.
        added: Further methods. Each replaces the method of its title, if there is one.

    Raises:
        UserError: If the file or an option is invalid.
    """
    values = {name: value for name, value in given.items() if value is not None}
    regions = options.TEXTS.checked("figure", values.pop("figure", ()))
    replaces_methods = bool(values.get("methods"))
    request = _as_typed(BenchRequest(**values | {"methods": (*values.get("methods", ()), *added)}))
    workdir = Path()
    if config is not None:
        path = options.PATH.checked("config", config).expanduser()
        request, workdir = _overridden(path, request, values.keys() - {"methods"}, replaces_methods=replaces_methods)
    if regions:
        request = replace(request, figures=replace(request.figures, comparison=regions))
    request.check_together()
    with contextlib.chdir(workdir):
        yield request


def _as_typed(request: BenchRequest) -> BenchRequest:
    """Return options with their meaning on a command line, where the shell has already expanded variables."""
    methods = [
        replace(entry, source=variables.escaped(entry.source)) if isinstance(entry.source, str) else entry
        for entry in request.methods
    ]
    lists = {name: list(map(variables.escaped, values)) for name, values in request.vary.items()}
    folders = {"out": request.out.expanduser(), "work": request.work and request.work.expanduser()}
    return paths.moved(replace(request, methods=tuple(methods), vary=lists, **folders), os.path.expanduser)  # type: ignore[arg-type]


def _overridden(
    path: Path, given: BenchRequest, names: set[str], *, replaces_methods: bool
) -> tuple[BenchRequest, Path]:
    """Return the request of a file with the options of these `names` from `given`, and its working directory."""
    stored, folder = read_experiment(path), path.parent
    record = RunRecord.load(folder) if path.name == NAME else None
    if record and record.is_joined and not stored.methods:
        raise UserError(f"{path} has no methods; join the folders of `oasis bench` again to get a file that runs")
    if record and "out" not in names:
        given = replace(given, out=folder)
    workdir = Path.cwd()
    if paths.needs_workdir(stored):
        workdir = Path(os.path.abspath(folder / folders.restored(paths.expanded(str(stored.workdir)))))
    if not workdir.is_dir():
        raise UserError(f"{path}: workdir is {stored.workdir}, which is no folder; enter the one that has the code")
    is_elsewhere = not given.out.exists() or not given.out.samefile(folder)
    if is_elsewhere and (given.methods or not names.isdisjoint(kinds_of(BenchRequest))):
        stored = replace(stored, name="")  # it has become another experiment
    overridden = {name: getattr(BenchRequest(), name) for name in names & {"metrics", "inputs"}}
    stored = replace(stored, data=tuple(replace(entry, **overridden) for entry in stored.data))
    to_workdir = paths.between(folder, workdir)
    stored = paths.moved(stored, lambda text: paths.expanded(to_workdir(text)))
    if not workdir.samefile(os.curdir):
        given = _seen_from(workdir, given)
    methods = given.methods if replaces_methods else _merged(stored.methods, given.methods)
    overrides = {name: getattr(given, name) for name in {*names, "out"}}
    lists = {name: list(map(folders.restored, values)) for name, values in {**stored.vary, **given.vary}.items()}
    added = 0 if replaces_methods else len(methods) - len(stored.methods)
    merged = replace(stored, **overrides | {"vary": lists}, methods=tuple(methods), added_methods=added, workdir=Path())
    return paths.moved(merged, folders.restored), workdir


def _seen_from(workdir: Path, given: BenchRequest) -> BenchRequest:
    """Return options that were typed in the working directory, for a run in another one."""
    methods = [
        replace(entry, kind="command", setup={"clone": os.curdir, **entry.setup}) if entry.is_command else entry
        for entry in given.methods
    ]
    folders = {"out": given.out.absolute(), "work": given.work and given.work.absolute()}
    return paths.moved(replace(given, methods=tuple(methods), **folders), paths.between(Path(), workdir))  # type: ignore[arg-type]


def _merged(stored: Sequence[MethodEntry], added: Sequence[MethodEntry]) -> list[MethodEntry]:
    methods = list(stored)
    for entry in added:
        same = (i for i, other in enumerate(stored) if (entry.title and other.title == entry.title) or other == entry)
        if (index := next(same, None)) is None:
            methods.append(entry)
        else:
            methods[index] = replace(entry, cite=entry.cite or stored[index].cite)
    return methods
