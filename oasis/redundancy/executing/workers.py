"""Execute batches of variants in other processes, each of which loads its own copy of the original."""

import pickle
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

import torch

from oasis.core.runs import dist
from oasis.core.runs.executor import LostJob
from oasis.core.runs.limits import release_memory
from oasis.core.runs.precision import exact_float32
from oasis.networks import loader
from oasis.networks.deploy.deployment import Deployment
from oasis.networks.deploy.dispatch import remove_graphs
from oasis.networks.key_frames import use_key_frames
from oasis.networks.reduced.folding import apply_folds
from oasis.networks.spec import ModelSpec
from oasis.redundancy.executing.execution import Batch, Result, run_batch
from oasis.redundancy.inputs.original_model import OriginalModel, use_default_dtype
from oasis.redundancy.inputs.samples import Sample
from oasis.redundancy.options import Options

_networks: dict[str, OriginalModel] = {}
"""A worker's copy, by the key of the analysis."""


@dataclass(frozen=True, kw_only=True)
class Workers:
    """How many processes may execute variants, and where they get the model.

    Attributes:
        key: Identifies the analysis; a worker of a cluster may have served another.
        spec: From what a worker loads the model; None if it exists only in memory.
        folds: The computed weights that were folded.
        count: The most processes to start.
    """

    key: str
    spec: ModelSpec | None
    folds: Mapping[str, Any]
    count: int
    engine: dist.Engine

    def are_useful(self, batch_count: int, device: str) -> bool:
        """Return whether to start any. On a local GPU, each would hold its own copies of the model."""
        if self.spec is None or not batch_count:
            return False
        return self.engine != "local" or (device == "cpu" and min(self.count, batch_count) > 1)

    def run(self, network: OriginalModel, batches: Sequence[Batch]) -> Iterator[tuple[int, list[Result] | LostJob]]:
        """Yield the index and the results of every batch as it finishes; `LostJob` if its worker kept dying."""
        release_memory()
        count = max(1, min(self.count, len(batches)))
        threads = max(1, torch.get_num_threads() // count) if self.engine == "local" else 1
        jobs: list[Any] = [
            _ByValue(_Job(self, network.calibration, network.options, network.scoring_deployment, threads, batch))
            for batch in batches
        ]
        return dist.run_jobs(_run_job, jobs, workers=count, engine=self.engine, device=network.options.device)


@dataclass(frozen=True)
class _Job:
    """A batch, and what a worker needs to build the same `OriginalModel`."""

    workers: Workers
    calibration: Sequence[Sample]
    options: Options
    scoring_deployment: Deployment
    threads: int
    batch: Batch


@dataclass(frozen=True)
class _ByValue:
    """Arrives in another process as its `value`. Tensors would go through /dev/shm, of which containers have little."""

    value: Any

    def __reduce__(self) -> tuple[Any, ...]:
        return pickle.loads, (pickle.dumps(self.value),)


@exact_float32()
def _run_job(job: _Job) -> list[Result]:
    key, spec, device = job.workers.key, job.workers.spec, job.options.device
    if key not in _networks:
        assert spec is not None
        torch.set_num_threads(job.threads)
        _networks.clear()
        model = loader.load(spec, device=device).model
        remove_graphs(use_key_frames(model, None))
        apply_folds(model, job.workers.folds)
        use_default_dtype(model, device)
        _networks[key] = OriginalModel(model, job.calibration, job.options)
        _networks[key].scoring_deployment = job.scoring_deployment
    return run_batch(_networks[key], job.batch)
