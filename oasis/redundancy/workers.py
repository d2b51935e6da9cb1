"""Run functions of the original network in this process, or in workers that load their own copy of it."""

import pickle
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Any, TypeVar

import torch

from oasis.deploy.deployment import Deployment
from oasis.networks import loader
from oasis.redundancy.network import Network
from oasis.redundancy.options import Options
from oasis.redundancy.preparation import prepare, use_default_dtype
from oasis.redundancy.samples import Sample
from oasis.runs import dist
from oasis.runs.limits import release_memory
from oasis.runs.precision import exact_float32

_Task = TypeVar("_Task")
_Result = TypeVar("_Result")
_networks: dict[str, Network] = {}
"""A worker's copy, by the key of the analysis."""


@dataclass(frozen=True, kw_only=True)
class Workers:
    """The processes that execute variants.

    Attributes:
        key: Identifies the analysis; a worker of a cluster may have served another.
        spec: From what a worker loads the model; None if it exists only in memory.
        folds: The computed weights that were folded.
        count: The most processes to start.
    """

    network: Network
    key: str
    spec: loader.ModelSpec | None
    folds: Mapping[str, Any]
    count: int = 1
    engine: dist.Engine = "local"

    def limited_to(self, count: int) -> "Workers":
        """Return the workers that are worth starting for so many tasks."""
        on_local_gpu = self.network.options.device != "cpu" and self.engine == "local"  # each would hold its own copies
        if self.spec is None or count < 1 or on_local_gpu:
            return replace(self, count=1, engine="local")
        return replace(self, count=max(1, min(self.count, count)))

    def run(
        self, function: Callable[[Network, _Task], _Result], tasks: Sequence[_Task]
    ) -> Iterator[tuple[int, _Result | dist.LostJob]]:
        """Yield the index and the result of every task as it finishes; `LostJob` if its worker kept dying."""
        if (self.count, self.engine) == (1, "local"):
            yield from enumerate(function(self.network, task) for task in tasks)
            return
        release_memory()
        threads = max(1, torch.get_num_threads() // self.count) if self.engine == "local" else 1
        settings = self.network.calibration, self.network.options, self.network.untimed
        source = _Source(self.key, self.spec, self.folds, *settings, threads)
        jobs = [_ByValue((source, function, task)) for task in tasks]
        options: dict[str, Any] = {"workers": self.count, "engine": self.engine, "device": self.network.options.device}
        yield from dist.run_jobs(_run_in_worker, jobs, **options)


@dataclass(frozen=True)
class _Source:
    """What a worker needs to build the same `Network`."""

    key: str
    spec: loader.ModelSpec | None
    folds: Mapping[str, Any]
    calibration: Sequence[Sample]
    options: Options
    untimed: Deployment
    threads: int

    def load(self) -> Network:
        if self.key not in _networks:
            assert self.spec is not None
            torch.set_num_threads(self.threads)
            _networks.clear()
            model = loader.load(self.spec, device=self.options.device).model
            prepare(model, self.folds)
            use_default_dtype(model, self.options.device)
            _networks[self.key] = Network(model, self.calibration, self.options)
            _networks[self.key].untimed = self.untimed
        return _networks[self.key]


@dataclass(frozen=True)
class _ByValue:
    """Arrives in another process as its `value`. Tensors would go through /dev/shm, of which containers have little."""

    value: Any

    def __reduce__(self) -> tuple[Any, ...]:
        return pickle.loads, (pickle.dumps(self.value),)


@exact_float32()
def _run_in_worker(job: Any) -> Any:
    source, function, task = job
    return function(source.load(), task)
