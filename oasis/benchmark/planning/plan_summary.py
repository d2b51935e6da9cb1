"""The sentences with which a run announces its data, devices, methods and duration."""

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence

from oasis.benchmark.datasets.inputs import PreparedDataset
from oasis.benchmark.leaderboard.datasets import input_name, title
from oasis.benchmark.methods.base import Method
from oasis.benchmark.methods.model import ModelMethod
from oasis.benchmark.methods.network import NetworkMethod
from oasis.benchmark.planning.forecast import PlanForecast
from oasis.benchmark.planning.planner import Planner
from oasis.benchmark.planning.rows import BenchRow
from oasis.benchmark.request import format_budget
from oasis.core.runs.formatting import format_duration
from oasis.core.runs.placement import Resources
from oasis.score.devices import describe_device

HOUR = 3600
BUDGET_MARGIN = 1.25
"""Allows for planning, starting workers and writing tables."""


def describe_dataset(prepared: PreparedDataset) -> str:
    """Return the name, origin and size of a dataset."""
    dataset = prepared.original
    name = ", ".join(filter(None, (dataset.card.title, input_name(dataset.name))))
    count = f"{len(dataset.clips)} of {dataset.card.clips.count} clips"
    return f"{name}: {' '.join(filter(None, (count, dataset.description)))}; {prepared.frames} frames"


def describe_resources(device: str, resources: Resources) -> str:
    """Return the device, and how many jobs run at a time."""
    jobs = "one job" if resources.workers == 1 else f"up to {resources.workers} jobs"
    nodes = f" on each of {resources.machines:.3g} nodes" if resources.machines > 1 else ""
    return f"device: {describe_device(device)}; {jobs} at a time within {resources.memory / 1e9:.0f} GB of RAM{nodes}"


def describe_protocols(methods: Sequence[Method], *, is_sampled: bool, in_detail: bool) -> Iterator[str]:
    """Yield how each method runs. Its chunks, tiles, precision and seed are details, which the page has too."""
    for method in methods:
        if method.protocol and in_detail:
            yield f"{method.title}: {method.protocol}"
        if isinstance(method, ModelMethod):
            yield from method.describe_routing()
        if is_sampled and method.needs_whole_clips:
            is_custom = method.protocol and not isinstance(method, NetworkMethod)
            hint = " (pass --layout bchw if it upscales each frame alone)" if is_custom else ""
            yield f"{method.title} needs whole clips, and gets them in a random order{hint}"


def describe_sample(sample: PlanForecast, whole: PlanForecast) -> str:
    """Return the estimated time of a sample, and that of scoring all frames."""
    sample_time, whole_time = (format_duration(planned.estimate().seconds) for planned in (sample, whole))
    return f"the sample takes about {sample_time}; scoring all frames would take about {whole_time}"


def describe_duration(planned: PlanForecast, planner: Planner, methods: Sequence[Method]) -> Iterator[str]:
    """Yield what limits the run's time or could limit it, and what makes the forecast uncertain."""
    if budget := planner.request.budget:
        yield f"the run ends after {format_duration(budget)}, with estimates if it is not complete"
    elif planned.estimate().seconds > HOUR and planner.request.can_sample:
        yield "that is over an hour; --budget 30m would end with estimates and their error bounds"
    to_run = {job.item.method for job in planned.jobs if job.kind == "upscale"}
    unknown = [method for method in methods if planner.seconds_per_frame(method) is None]
    if titles := ", ".join(method.title for method in unknown if method.name in to_run):
        yield f"the estimate is a guess until these methods have run: {titles}"


def describe_misfits(seconds: Mapping[BenchRow, float], budget: float, spent: float) -> Iterator[str]:
    """Yield the methods that a budget leaves without an error bound, from the `seconds` until each row has one."""
    needs = defaultdict[str, list[str]](list)
    for row, estimate in seconds.items():
        if (needed := spent + BUDGET_MARGIN * estimate) > budget:
            needs[row.method.title].append(
                f"{row.prepared.original.title or title(row.prepared.dataset)} (--budget {format_budget(needed)})"
            )
    for method, datasets in needs.items():
        yield f"{method} will not fit: its first error bar needs more time on {'; '.join(datasets)}"
