"""`oasis bench`: run methods on datasets, and measure their quality, time and FLOPs.

Outputs, scores and times are stored in the work folder, by identity. An interrupted run resumes, and a run
with more methods, datasets or weights computes only what is missing.
"""

import contextlib
import errno
import itertools
import time
from collections.abc import Iterator

from oasis.benchmark.execution.code_check import CodeCheck
from oasis.benchmark.execution.metric_speeds import time_metrics
from oasis.benchmark.folder_checks import using_folders
from oasis.benchmark.legacy_outputs import upgrade_folders
from oasis.benchmark.methods.network import release_models
from oasis.benchmark.progress import logger, step
from oasis.benchmark.request import BenchRequest
from oasis.benchmark.result import BenchResult
from oasis.benchmark.steps.heads import write_routing
from oasis.benchmark.steps.publishing import Publisher
from oasis.benchmark.steps.run_plan import RunPlan
from oasis.benchmark.steps.scoring import Scorer
from oasis.benchmark.steps.setup import Setup
from oasis.core.runs import dist
from oasis.core.runs.executor import Executor, local_resources
from oasis.core.runs.precision import default_dtypes
from oasis.errors import UserError


class Bench:
    """A benchmark run in the working directory. Invalid methods and datasets are rejected before it writes anything."""

    def __init__(self, request: BenchRequest, started: float | None = None) -> None:
        self.setup = Setup(request, started or time.monotonic())

    def run(self) -> BenchResult:
        """Plan, execute and tabulate.

        Raises:
            UserError: If the folder is locked, a job cannot fit, or a method fails on its first clip.
            OSError: If the disk is full. The run resumes when space has been freed.
        """
        with self._opened() as executor:
            self._prepare(executor)
            plan, publisher = self._plan(executor)
            with step("running the jobs", is_planning=False):
                scorer = Scorer(plan, executor, publisher)
                finished = scorer.score()
                scorer.measure_costs(publisher.deadline)
                return publisher.finish(finished)

    def dry_run(self) -> None:
        """Print the plan for this machine and its estimated cost, without scoring or writing anything."""
        setup, device = self.setup, self.setup.request.chosen_device
        with step("planning the jobs"):
            setup.drop_unavailable()
            setup.read_datasets()
            plan = RunPlan.of(setup)
            for line in itertools.chain(*(CodeCheck(method, plan.rows).describe() for method in setup.methods)):
                logger.info(f"{line}; this plan assumes that they are not")
            time_metrics(plan.planner, plan.rows, Executor(local_resources(1, device)))
            if obstacle := plan.announce(local_resources(setup.workers, device), in_detail=True):
                logger.info(f"warning: the run would be rejected here: {obstacle}")
        release_models()

    @contextlib.contextmanager
    def _opened(self) -> Iterator[Executor]:
        """Lock the folders, open the store, and yield the executor."""
        setup = self.setup
        resources = local_resources(setup.workers, setup.request.chosen_device)
        try:
            with (
                default_dtypes(),  # the caller's are in no key of a stored result, and would not reach the workers
                using_folders(setup.out, setup.work),
                setup.store.opened(),
                step("planning the jobs"),
                dist.open_executor(setup.request.engine, resources) as executor,
            ):
                yield executor
        except OSError as error:
            if error.errno not in (errno.ENOSPC, errno.EDQUOT):
                raise
            advice = "free some space or add --delete-outputs, and repeat the command to resume"
            raise OSError(error.errno, f"{error.strerror}; {advice}", error.filename) from error
        finally:
            release_models()

    def _prepare(self, executor: Executor) -> None:
        upgrade_folders(self.setup.out, self.setup.work)
        self.setup.download_weights()
        self.setup.drop_unavailable()
        self.setup.read_datasets()
        self.setup.prepare_workers(executor)
        write_routing(self.setup)

    def _plan(self, executor: Executor) -> tuple[RunPlan, Publisher]:
        plan = RunPlan.of(self.setup)
        publisher = Publisher(plan)
        confirmed = plan.check_stored_results(executor, publisher.deadline)
        time_metrics(plan.planner, plan.rows, executor)
        if obstacle := plan.announce(executor.resources, in_detail=not plan.sample_size):
            raise UserError(obstacle)
        publisher.claim(confirmed)
        return plan, publisher
