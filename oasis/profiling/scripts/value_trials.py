"""Check that the values which a script got on the simulated GPU do not decide its work, by giving it others.

Python and NumPy code can do anything with a value, so only another run shows what depends on it.
"""

from collections.abc import Collection, Iterable
from dataclasses import replace

from oasis.core.runs.formatting import list_names
from oasis.errors import UserError
from oasis.profiling.scripts.jobs import Job, Reports
from oasis.profiling.scripts.programs import Program, ScriptError
from oasis.profiling.trace.totals import Totals

HIGH, LOW = 1000.0, 0.5
"""The values that are tried besides 0. Few thresholds lie above the first, and few intervals lack both."""
SPARE_STEPS = 1000
_REMEDY = (
    "Run it on real values: without --gpu, and with --device cpu if there is no GPU. Or fix that choice in a copy of "
    "the script"
)


def check_invented_values(program: Program, job: Job, reports: Reports) -> None:
    """Run a script with other values wherever it got zeros in the run of some `reports`.

    All sites change together first. If several read numbers, each then changes alone, because one may undo another.

    Raises:
        UserError: If the script does other work in one of these runs.
    """
    if not reports.of("invented"):
        return
    trials = _Trials(program, job, reports)
    changed, has_ended = trials.run(HIGH)
    numbers = _number_sites(reports)
    if numbers or not has_ended:
        trials.run(LOW)
    if len({*numbers, *_number_sites(changed)}) < 2:
        return
    seen = set(numbers)
    pending = [[site] for site in numbers]
    while pending:
        sites = pending.pop()
        hidden_before = [site for site in _number_sites(trials.run(HIGH, sites)[0]) if site not in seen]
        seen.update(hidden_before)
        pending += [[*sites, site] for site in hidden_before]


def _number_sites(reports: Reports) -> list[str]:
    return list(dict.fromkeys(entry["site"] for entry in reports.of("invented") if entry["is_number"]))


class _Trials:
    def __init__(self, program: Program, job: Job, reports: Reports) -> None:
        self._program = program
        self._job = job
        self._work = Totals.of(reports.trace)
        self._max_steps = 2 * max((len(run.steps) for run in reports.trace.runs), default=0) + SPARE_STEPS
        self._sites = _number_sites(reports) or [entry["site"] for entry in reports.of("invented")]

    def run(self, level: float, sites: Collection[str] | None = None) -> tuple[Reports, bool]:
        """Return the reports of one trial, and whether it ran to its end. A script may reject the values."""
        options = {**self._job.options, "trial": {"level": level, "sites": sites, "max_steps": self._max_steps}}
        lines = _lines_of(sites or self._sites)
        problem = f"{self._program.title} cannot be estimated from shapes, because values that it reads at {lines}"
        try:
            purpose = f"again with other values at {lines}, to see that they decide nothing"
            reports, has_ended = self._program.run(replace(self._job, options=options), purpose), True
        except ScriptError as error:
            error.log.unlink()
            reports, has_ended = error.reports, False
        except UserError as error:
            raise UserError(f"{problem} decide its work. With others than 0: {error}. {_REMEDY}") from error
        work = Totals.of(reports.trace)
        if work.differs_from(self._work) if has_ended else work.exceeds(self._work):
            raise UserError(f"{problem} decide its work: {self._work} with 0, but {work} with others. {_REMEDY}")
        return reports, has_ended


def _lines_of(sites: Iterable[str]) -> str:
    return list_names(list(dict.fromkeys(site.rpartition("+")[0] for site in sites)))
