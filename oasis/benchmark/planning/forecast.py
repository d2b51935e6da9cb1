"""Forecast the time, memory and disk space of a plan, by placing its jobs as the executor will."""

import heapq
from collections import Counter, defaultdict
from collections.abc import Hashable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from graphlib import TopologicalSorter

from oasis.benchmark.planning.plan import STORED_BYTES, PlannedJob, Settings
from oasis.core.runs.formatting import format_duration
from oasis.core.runs.placement import WORKER_BYTES, Placement, Resources
from oasis.score.metrics import costs

NETWORK_SECONDS = {
    "bicubic": 0.02,
    "tiny-routed": 3.0,
    "tiny": 4.5,
    "basicvsrpp": 10.0,
    "realbasicvsr": 5.0,
    "basicvsr": 5.0,
    "dat": 30.0,
    "realesrgan": 40.0,
    "realesr": 1.0,
    "animesr": 2.0,
    "imdn": 1.2,
    "rlfn": 0.5,
    "span": 0.7,
}
"""Seconds per 1280x720 frame on two cores, by prefix of the network's name. Used until the network has been timed."""
UNKNOWN_SECONDS = 1.0
"""What is assumed for other methods until their first job ends."""
HEADS_SECONDS = 150.0


def typical_seconds(network: str, threads: int) -> float | None:
    """Return a published network's seconds per 1280x720 frame on a CPU, or None if they are unknown."""
    on_two_cores = next((seconds for start, seconds in NETWORK_SECONDS.items() if network.startswith(start)), None)
    return on_two_cores and on_two_cores * (2 / threads) ** 0.7  # the speed-up is sublinear


@dataclass
class ResourceEstimate:
    """The seconds until the end, and the peak bytes of RAM and of new files."""

    seconds: float = 0.0
    memory: int = 0
    disk: float = 0.0


@dataclass
class PlanForecast:
    """Estimates the jobs that are left. Each finished job corrects the estimates of similar ones."""

    jobs: Sequence[PlannedJob]
    settings: Settings
    resources: Resources
    finished: set[PlannedJob] = field(default_factory=set)
    _planned: dict[Hashable, float] = field(default_factory=lambda: defaultdict(float))
    _measured: dict[Hashable, float] = field(default_factory=lambda: defaultdict(float))

    def finish(self, job: PlannedJob, seconds: float | None = None) -> None:
        """Record the end of a job, with its duration if it did all the planned work."""
        self.finished.add(job)
        if seconds is not None:
            self._planned[_similarity_key(job)] += job.seconds
            self._measured[_similarity_key(job)] += seconds

    def seconds_of(self, job: PlannedJob) -> float:
        """Return the corrected estimate of one job."""
        key = _similarity_key(job)
        return job.seconds * (self._measured[key] / self._planned[key] if self._planned[key] else 1)

    def remaining_seconds(self) -> float:
        """Return the rest of the run if all workers are busy. It takes much less time to find than an `estimate`."""
        return sum(self.seconds_of(job) for job in self.jobs if job not in self.finished) / self.resources.parallel_jobs

    def scoring_pace(self) -> float | None:
        """Return how many times as long as planned the scoring jobs took, or None if none has ended."""
        keys = {_similarity_key(job) for job in self.finished if job.kind == "score"}
        planned = sum(self._planned[key] for key in keys)
        return sum(self._measured[key] for key in keys) / planned if planned else None

    def inference_seconds(self, method: str) -> float:
        """Return the time of a method's finished inference jobs."""
        return self._measured["upscale", method]

    def estimate(self, running: Mapping[PlannedJob, float] | None = None) -> ResourceEstimate:
        """Estimate the rest of the run. `running` has the seconds that each started job has run."""
        estimate = ResourceEstimate()
        memory = 0
        disk = 0.0
        for now, job, change in self.simulate(running or {}):
            memory += change * job.needs.memory
            disk += self._disk_change(job, change)
            estimate.memory = max(estimate.memory, memory)
            estimate.disk = max(estimate.disk, disk)
            estimate.seconds = now / self.resources.machines
        return estimate

    def simulate(self, running: Mapping[PlannedJob, float]) -> Iterator[tuple[float, PlannedJob, int]]:
        """Yield the time at which each remaining job starts (+1) and ends (-1) on one machine."""
        numbers = {job: number for number, job in enumerate(self.jobs) if job not in self.finished}
        order = TopologicalSorter({job: [other for other in job.after if other in numbers] for job in numbers})
        order.prepare()
        placement = Placement[PlannedJob](self.resources)
        ends: list[tuple[float, int, PlannedJob]] = []
        now = 0.0
        while order.is_active():
            for job in ready_jobs(order):
                if job.kind == "finish":
                    order.done(job)
                    yield now, job, -1
                else:
                    placement.add(job, job.needs, numbers[job])
            for job in placement.start():
                heapq.heappush(ends, (now + max(0.0, self.seconds_of(job) - running.get(job, 0.0)), numbers[job], job))
                yield now, job, 1
            if ends:
                now, _, job = heapq.heappop(ends)
                placement.finish(job)
                order.done(job)
                yield now, job, -1

    def _disk_change(self, job: PlannedJob, change: int) -> float:
        item = job.item
        if item.inference is None:
            return 0.0
        stored = STORED_BYTES * item.computed_frames * item.frame_area
        if job.kind == "upscale":
            return change * item.inference.disk + (stored if change > 0 else 0.0)
        return -stored if job.kind == "finish" and self.settings.deletes_outputs else 0.0

    def describe(self, *, extra_seconds: float, free_bytes: int) -> Iterator[str]:
        """Yield the plan's jobs for each table, and its estimated cost."""
        counts = defaultdict[str, Counter[str]](Counter)
        for job in self.jobs:
            counts[job.item.dataset][job.kind] += 1
        for dataset, count in counts.items():
            cached = f"{count['finish'] - count['upscale']} of {count['finish']} outputs need no inference"
            yield f"plan for {dataset}: {count['upscale']} inference and {count['score']} scoring jobs ({cached})"
        estimate = self.estimate()
        yield (
            f"estimated: about {format_duration(estimate.seconds + extra_seconds)}, "
            f"{_gigabytes(estimate.memory + WORKER_BYTES)} of memory at the peak, and "
            f"{_gigabytes(estimate.disk)} of disk space ({free_bytes / 1e9:.0f} GB are free)"
        )

    def obstacles(self, free_bytes: int) -> Iterator[str]:
        """Yield what cannot fit into memory or onto the disk, each with a remedy. A job on a GPU is simply tried."""
        for job in self.jobs:
            if not job.needs.gpu and job.needs.memory - WORKER_BYTES > self.resources.memory:
                yield self._describe_lack(job)
        if (disk := self.estimate().disk) > free_bytes:
            option = "fewer --workers" if self.settings.deletes_outputs else "--delete-outputs"
            yield (
                f"the outputs need about {_gigabytes(disk)} of disk space, but {_gigabytes(free_bytes)} are free; pass "
                f"{option}, put --work on another disk, or use less data with --sample, --limit or --clips"
            )

    def _describe_lack(self, job: PlannedJob) -> str:
        item = job.item
        culprit = item.method
        remedy = "split it with --tile FRAMESxHEIGHTxWIDTH, shorten the clips with --limit, or leave the method out"
        if metrics := set(job.metrics) - self.settings.skipped:
            culprit = max(sorted(metrics), key=lambda name: costs.memory(name, *item.scored_size))
            remedy = "pass --metrics without it, or with another of its protocols (`oasis metrics` lists them)"
        return (
            f"{culprit} needs about {_gigabytes(job.needs.memory)} of memory for the clip {item.clip}, but "
            f"{_gigabytes(self.resources.memory)} are available; {remedy}"
        )


def ready_jobs(order: "TopologicalSorter[PlannedJob]") -> Iterator[PlannedJob]:
    """Yield the jobs that can start, including those that become ready while the caller handles the others."""
    while ready := order.get_ready():
        yield from ready


def _similarity_key(job: PlannedJob) -> Hashable:
    return job.kind, job.item.method if job.kind == "upscale" else job.metrics


def _gigabytes(size: float) -> str:
    return f"{max(size / 1e9, 0.1):.1f} GB"
