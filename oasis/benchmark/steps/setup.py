"""Resolve what a request names, and make its weights, clips and workers ready."""

import os
from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path

from oasis.benchmark.datasets import pair_checks
from oasis.benchmark.datasets.discovery import Dataset
from oasis.benchmark.datasets.inputs import PreparedDataset
from oasis.benchmark.execution import jobs
from oasis.benchmark.execution.cluster import check_cluster
from oasis.benchmark.experiment.datasets import listed_datasets
from oasis.benchmark.experiment.storing import StoredExperiment
from oasis.benchmark.folder_checks import check_folders
from oasis.benchmark.method_selection import choose_methods, with_added_methods_shown, with_all_methods
from oasis.benchmark.methods import exclusive_gpus
from oasis.benchmark.methods.base import Method
from oasis.benchmark.methods.network import NetworkMethod
from oasis.benchmark.paper.writing import checked_selection
from oasis.benchmark.planning import plan_summary, required_weights
from oasis.benchmark.planning.planner import needs_workers
from oasis.benchmark.planning.scores import metrics_for
from oasis.benchmark.progress import logger, step
from oasis.benchmark.request import BenchRequest
from oasis.benchmark.store.store import ResultStore
from oasis.benchmark.tables import run_record
from oasis.benchmark.tables.output_folder import ResultsFolder
from oasis.core import files
from oasis.core.provenance import code_version
from oasis.core.runs import dist
from oasis.core.runs.executor import Executor
from oasis.errors import UserError
from oasis.score.align.policy import Matrix


@dataclass
class Setup:
    """The methods, datasets and folders of a run in the working directory. `started` is a `time.monotonic`."""

    request: BenchRequest
    started: float
    failed_downloads: set[str] = field(default_factory=set, init=False)

    def __post_init__(self) -> None:
        """Resolve datasets and methods, so that invalid ones are rejected before anything is written."""
        asked = with_all_methods(self.request)
        request = self.request = replace(asked, timing=asked.timing and not asked.budget)  # it could take all of that
        self.out, self.work, self.workers = request.out, request.work or request.out / "work", request.workers
        self.results = ResultsFolder(self.out)
        check_folders(self.out, self.work)
        code_version.current()  # reads the code of OASIS, before anyone can edit it during the run
        self.store = ResultStore(self.work)
        self.store.load_hashes()
        self.heads = _heads_folder(request.model, self.work)
        has_objects = bool(request.functions) or any(entry.kind == "object" for entry in request.methods)
        if exclusive_gpus.keep_for_caller(request.chosen_device, has_objects=has_objects):
            self.workers = 1
        with step("loading the methods"):
            self.variants = choose_methods(request, self.heads, self.store)
            with step("looking for datasets"):
                listed, found = listed_datasets(request, [self.out, self.work, *self._method_folders()])
            self.datasets, self.remarks = _with_metrics(found, request)
            self.remarks += [remark for method in self.methods for remark in method.prepare(self.datasets)]
            self.prepared_datasets = [  # their files are generated when a job needs them
                PreparedDataset(dataset, request.limit, self.work, _matrices(dataset, request), generates=False)
                for dataset in self.datasets
            ]
            shown = with_added_methods_shown(asked, self.variants.values())
            self.experiment = StoredExperiment.of(replace(shown, data=listed))
            outline = run_record.outline(self.experiment.request, self.variants, self.prepared_datasets)
            self.selection = checked_selection(self.experiment.request, outline, self.out, request.reported)

    @property
    def methods(self) -> list[Method]:
        """The rows of the tables."""
        return list(self.variants)

    def _method_folders(self) -> list[Path]:
        sources = (variant.base.source for variant in self.variants.values())
        return [Path(source) for source in sources if isinstance(source, str) and os.path.isdir(source)]

    @property
    def networks(self) -> list[NetworkMethod]:
        """The methods that OASIS loads without user code."""
        return [method for method in self.methods if isinstance(method, NetworkMethod)]

    @property
    def metrics(self) -> list[str]:
        """The metrics of all datasets."""
        return list(dict.fromkeys(name for dataset in self.datasets for name in metrics_for(dataset, self.request)))

    @property
    def has_only_read_files(self) -> bool:
        """Whether its results follow from files alone: no method runs, and no metric waits for its weights."""
        runs_a_method = any(method.gets_input for method in self.methods)
        return not (runs_a_method or any(map(required_weights.missing_weights, self.metrics)))

    def download_weights(self) -> None:
        """Download the missing weights, if the request allows it."""
        if self.request.fetch:
            names = [*self.metrics, *(network.choice.model for network in self.networks)]
            with step("downloading weights", is_planning=False):
                self.failed_downloads = required_weights.download_weights(names)

    def drop_unavailable(self) -> None:
        """Drop the networks whose weights are missing."""
        for method in self.networks:
            if required_weights.missing_weights(model := method.choice.model):
                reason = required_weights.why_missing(model, model in self.failed_downloads)
                if len(self.methods) == 1:
                    raise UserError(f"{model} cannot run: {reason}")
                logger.info(f"{model} is skipped: {reason}")
                del self.variants[method]

    def read_datasets(self) -> None:
        """Read the sizes and hashes of all clips, which takes long on the first run, and describe the datasets."""
        for prepared in self.prepared_datasets:
            logger.info(plan_summary.describe_dataset(prepared))
        for prepared in self.prepared_datasets:
            with step(f"reading the files of {prepared.original.card.title} to identify them"):
                _ = prepared.content

    def prepare_workers(self, executor: Executor) -> None:
        """Check that a cluster sees the files. With a budget, start local workers early, as that takes seconds."""
        if isinstance(executor, dist.RayExecutor):
            inputs = [path for dataset in self.datasets for path in dataset.paths]
            inputs += [path for method in self.methods for path in method.input_files()]
            check_cluster(executor, self.work, inputs)
        elif self.request.budget and needs_workers(self.prepared_datasets):
            executor.start_workers(jobs.warm_up)


def _heads_folder(model: str, work: Path) -> Path:
    """Return the folder of the OASIS model's head profile, which depends on its weights."""
    config = Path(model, "config.json")  # it has the hash of the weights
    return work / "heads" / (files.sha256(config)[:16] if config.is_file() else Path(model).name)


def _with_metrics(found: Sequence[Dataset], request: BenchRequest) -> tuple[list[Dataset], list[str]]:
    """Return the datasets that can be scored, and a sentence on the others."""
    datasets = [dataset for dataset in found if metrics_for(dataset, request)]
    if not (skipped := [dataset for dataset in found if not metrics_for(dataset, request)]):
        return datasets, []
    titles, metrics = ", ".join(one.card.title for one in skipped), ",".join(skipped[0].metrics or request.metrics)
    reason = f"--metrics {metrics} needs ground truth. Add a no-reference metric such as niqe."
    if not datasets:
        raise UserError(f"{titles} cannot be scored: {reason}")
    return datasets, [f"Skipping {titles}: {reason}"]


def _matrices(dataset: Dataset, request: BenchRequest) -> Matrix:
    return pair_checks.with_matrix_of_gt(dataset.gt_paths, dataset.inputs, request.allowed.matrix)
