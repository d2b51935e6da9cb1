"""The cost job: one record for each method, which depends only on that method, the cost clip and the device."""

import math
import time
import warnings
from collections.abc import Callable, Iterator, Sequence
from dataclasses import asdict, dataclass, field

import torch

from oasis.benchmark.datasets.inputs import PreparedDataset
from oasis.benchmark.methods.base import Method
from oasis.benchmark.methods.cost_clip import CostClip
from oasis.benchmark.methods.network import release_models
from oasis.benchmark.progress import logger
from oasis.benchmark.request import BenchRequest
from oasis.benchmark.store.store import ResultStore
from oasis.core.provenance import code_version
from oasis.core.runs.formatting import format_duration, list_names
from oasis.core.runs.timing.load import is_idle
from oasis.core.runs.timing.machine import describe_processor
from oasis.profiling.record import QUANTITIES, CostRecord, describe_missing
from oasis.profiling.scripts.model_rule import UnknownPart
from oasis.score import workload

NO_TIME_LEFT = "its cost job did not fit into --budget"
LONG_SECONDS = 60


@dataclass
class CostJobs:
    """Finds the stored costs of methods, and measures the missing ones, one at a time in the calling process.

    Attributes:
        seconds_per_frame: Estimates a method's time for a frame of 1280x720.
    """

    request: BenchRequest
    store: ResultStore
    datasets: Sequence[PreparedDataset]
    seconds_per_frame: Callable[[Method], float]
    _logged: set[str] = field(default_factory=set, init=False)

    def _dataset_of(self, method: Method) -> PreparedDataset:
        """Return the first dataset of the largest scale. One whose input is already upscaled would measure no SR."""
        own = (prepared for prepared in self.datasets if method.applies_to(prepared.original))
        return max(own, key=lambda prepared: prepared.clips[0].size.scale)

    def _clip_of(self, method: Method) -> CostClip:
        return CostClip(self._dataset_of(method).clips[0], self.request.cost_size)

    def _topic(self, method: Method) -> list[object]:
        clip = self._clip_of(method)
        machine = [describe_processor(self.request.chosen_device), torch.get_num_threads(), code_version.current()]
        return ["costs", method.identity, method.cost_options, clip.source.input_key, clip.size, *machine]

    def stored(self, method: Method) -> CostRecord | None:
        """Return the record of a method, if it has all that this run asks for."""
        stored = self.store.recall(self._topic(method)) if self.request.cache else None
        record = CostRecord.of_json(stored) if stored else None
        return record if record and (record.time.value or not self.request.timing) else None

    def seconds(self, method: Method) -> float:
        """Estimate how long the job of a method will take."""
        if not method.gets_input or method.why_no_costs or self.stored(method):
            return 0.0
        return self._estimate(method)

    def _estimate(self, method: Method) -> float:
        return method.cost_seconds(self._clip_of(method), self.seconds_per_frame(method), is_timed=self.request.timing)

    def describe(self, methods: Sequence[Method]) -> Iterator[str]:
        """Yield a sentence of the plan, if any job is left."""
        if seconds := sum(map(self.seconds, methods)):
            ways = "--cost-size and --no-timing shorten" if self.request.timing else "--cost-size shortens"
            advice = f"; {ways} that" if seconds > LONG_SECONDS else ""
            clip = f"a clip of {self.request.cost_size}"
            yield f"measuring the costs on {clip} takes about {format_duration(seconds)}{advice}"

    def record_of(self, method: Method, deadline: float = math.inf) -> CostRecord:
        """Return the stored record, or else measure it if that ends before a `time.monotonic`.

        Raises:
            UnknownPart: If --exclude or --include does not fit a script.
        """
        record = self._stored_or_new(method, deadline)
        for missing in describe_missing({key: record[key].reason for key in QUANTITIES}):
            if (line := f"{method.title} has no {missing}") not in self._logged:
                self._logged.add(line)
                logger.info(line)
        return record

    def _stored_or_new(self, method: Method, deadline: float) -> CostRecord:
        if reason := method.why_no_costs:
            return CostRecord.withheld(reason)
        stored = self.stored(method)
        is_disturbed = stored and stored.is_busy and self.request.timing and is_idle(self.request.chosen_device)
        if stored and not is_disturbed:
            return stored
        if time.monotonic() + self.seconds(method) > deadline:
            return CostRecord.withheld(NO_TIME_LEFT)
        return self._measure(method, " again, because the machine was busy before" if stored else "")

    def _measure(self, method: Method, why: str) -> CostRecord:
        clip = self._clip_of(method)
        if not clip.source.recipe:  # otherwise its frames are made from the ground truth as they are read
            self._dataset_of(method).generate(clip.source)
        workload.release_networks()
        release_models()
        action = "counting and timing" if self.request.timing else "counting"
        seconds = self._estimate(method)
        duration = f" (about {format_duration(seconds)})" if seconds > LONG_SECONDS else ""
        logger.info(f"{action} {method.title} on a clip of {clip.size}{why}{duration}")
        try:
            record = method.measure_costs(clip, is_timed=self.request.timing)
        except UnknownPart:
            raise
        except ValueError as error:
            warnings.warn(f"{method.title} cannot be counted: {error}", stacklevel=2)
            return CostRecord.withheld(f"it could not be counted on a clip of {clip.size}; {clip.advice}")
        if edited := method.edited_files():
            return CostRecord.withheld(f"{list_names(edited)} changed during the run")
        self.store.note(self._topic(method), asdict(record))
        return record
