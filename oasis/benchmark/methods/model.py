"""Methods that are models, which the benchmark runs by their protocol."""

import math
import os
from abc import abstractmethod
from collections.abc import Callable, Collection, Sequence
from dataclasses import asdict, replace
from functools import cached_property, partial
from pathlib import Path
from typing import Any, TypeVar

from torch import Tensor

from oasis.benchmark.datasets.discovery import Dataset, InputSize
from oasis.benchmark.datasets.inputs import BenchClip
from oasis.benchmark.methods import inference, isolation, legacy, routing_notes
from oasis.benchmark.methods.base import Method, MethodOutput
from oasis.benchmark.methods.cost_clip import CostClip
from oasis.benchmark.methods.inference import StoredFrames, Written
from oasis.benchmark.methods.model_summary import ModelSummary, cached_summary
from oasis.benchmark.methods.protocol import InferenceProtocol, Overrides
from oasis.benchmark.store.records import OutputRecord
from oasis.benchmark.store.store import ResultStore
from oasis.core.provenance import code_version, dependencies
from oasis.core.provenance.identity import Identity
from oasis.errors import one_line
from oasis.model.loading import select_routing
from oasis.networks import BICUBIC
from oasis.networks.loader import LoadedModel
from oasis.networks.reduced.recipe import RECIPE, original_weights
from oasis.networks.stack.chunking import chunks
from oasis.networks.stack.selection import frames_up_to_last_group
from oasis.profiling.module_record import count_module, time_module
from oasis.profiling.record import CostRecord, rounds_within
from oasis.routing import RoutingTable
from oasis.upscaling.memory import requirements

T = TypeVar("T")
COUNTING_SECONDS = 2.0
"""What it typically takes to count a model on shapes."""


class ModelMethod(Method):
    """A model that the benchmark runs by its protocol. Subclasses differ in where and how they load it."""

    summary: ModelSummary

    def __init__(self, title: str, device: str, overrides: Overrides, results: ResultStore) -> None:
        super().__init__(title)
        self.device = device
        self.overrides = overrides
        self.results = results

    @cached_property
    def routing(self) -> RoutingTable | None:  # type: ignore[override]
        """The routing with which it runs."""
        return select_routing("", self.overrides.routing) if self.overrides.routing else None

    @cached_property
    def version(self) -> Identity:
        """Its weights, configuration, own code, routing and protocol."""
        parts = {
            "the weights": self.summary.weights_sha256,
            **self.summary.parts,
            "the routing": self._routing_key,
            "the protocol": str(asdict(self.protocol)),
            "the device": self.device.partition(":")[0],
        }
        return Identity(parts)

    @property
    def _routing_key(self) -> str:
        return routing_notes.routing_key(self.routing)

    def _summarise(self, source: str, inspect: Callable[[], ModelSummary]) -> ModelSummary:
        settings = [self.title, self.device, self.overrides.dtype, self.overrides.tile, self._routing_key]
        return cached_summary(self.results, ["model", source, *settings], inspect)

    @property
    def legacy_identity(self) -> str | None:
        """Its hash in `legacy` records, which know no routing."""
        return None if self.overrides.routing else self.summary.legacy_identity

    def edited_files(self) -> list[str]:
        """Return the files and packages that have changed since it was first loaded."""
        names = (name for name in self.summary.changed_dependencies() if not dependencies.is_variable(name))
        return [os.path.basename(name) for name in names if not os.path.isdir(name)]

    def _is_current(self, record: OutputRecord) -> bool:
        return not dependencies.changed(record.files)

    @property
    def protocol(self) -> InferenceProtocol:
        """How the model runs."""
        return self.summary.protocol

    @property
    def weights(self) -> tuple[str, str]:
        """The hash of its weights, and for a reduced model that of the original's; "" if there are none."""
        source = self.summary.spec.source if self.summary.spec else ""
        original = original_weights(Path(source)) if Path(source, RECIPE).is_file() and source else ""
        return self.summary.weights_sha256 if original or self.summary.parameters else "", original

    @abstractmethod
    def call(self, context: str, function: Callable[..., T], *arguments: Any) -> T:
        """Return `function(model, *arguments)`. `context` starts the error message if the model's process dies."""

    def write_output(self, clip: BenchClip, frames: Sequence[int], earlier: MethodOutput | None) -> Written:
        """Add the frames to the earlier ones, or upscale the whole clip if they need it. The time excludes loading."""
        sample = None if self.frames_computed(frames, clip.size.frames) == clip.size.frames else frames
        stored = None
        if earlier and earlier.path and earlier.frames and not earlier.is_deleted:
            shares = dict(zip(earlier.frames, earlier.record.shares, strict=True))
            stored = StoredFrames(earlier.path, shares, len(shares) * (earlier.record.frame_seconds or 0.0))
        arguments = (self.protocol, clip, clip.scratch_path(self.name, ".mkv"), self.title, sample, stored)
        written = self.call(f"{self.title} failed on {clip.name}", inference.write_output, *arguments)
        extends = [*earlier.record.extends, earlier.record.sha256] if earlier and (stored or sample) else []
        new = {name: state for name, state in written.record.files.items() if name not in self.summary.files}
        used = {**(earlier.record.files if earlier and stored else {}), **dependencies.with_relative_paths(new)}
        return written._replace(record=replace(written.record, extends=extends, files=used))

    def _records_of_any_code(self, clip: BenchClip) -> list[OutputRecord]:
        """Also return those under its `legacy` key."""
        stored = clip.store.find(OutputRecord, self.output_key(clip, key)) if (key := self._legacy_key) else []
        return [
            *(replace(record, code=code_version.UNKNOWN) for record in stored if not record.has_environment),
            *super()._records_of_any_code(clip),
        ]

    @cached_property
    def _legacy_key(self) -> str | None:
        parts = self.results.recall(["method", self.name]) or {}
        key = legacy.key_with_other_parts(self.version, parts, self.summary.files, is_routed=bool(self.routing))
        return self.results.cached(["earlier identity", self.identity], lambda: key)

    @cached_property
    def needs_whole_clips(self) -> bool:
        """Whether it has a state, sees whole clips, or draws noise."""
        if not (self.summary.gives_single_frames or self.protocol.tiling):
            return True
        probe = partial(self.call, f"{self.title} cannot be loaded", inference.can_skip_frames, self.protocol)
        topic = ["can skip frames", self.identity, code_version.current()]
        return not (self.results.cached(topic, probe) if self.uses_cache else probe())

    def frames_computed(self, frames: Collection[int], length: int) -> int:
        """Count the frames themselves, or what they need of their chunks in a clip without cuts."""
        if len(frames) == length or self.needs_whole_clips:
            return super().frames_computed(frames, length)
        tiling = self.protocol.tiling
        if tiling is None or (self.summary.gives_single_frames and not self.summary.has_key_frames):
            return len(frames)
        planned = chunks(((number in frames, False) for number in range(length)), tiling)
        if self.summary.gives_single_frames:
            return sum(frames_up_to_last_group(chunk.final_frames) for chunk in planned)
        return sum(chunk.final_count for chunk in planned if any(chunk.frames))

    def requirements(self, sizes: set[InputSize]) -> dict[InputSize, tuple[int, int]]:
        """Return the estimated bytes of memory and of temporary files for clips of each size."""
        estimates = self.call(f"{self.title} cannot be loaded", _requirements, self.protocol, sizes)
        isolation.release()  # the trace may have left meta tensors in the model's global caches
        return estimates

    def warnings(self, dataset: Dataset) -> list[str]:
        """Return the loader's warnings without their advice, and one if its routing may have seen the clips."""
        lines = (line for line in self.summary.assumed if line.startswith("warning: "))
        warnings = [line.removeprefix("warning: ").partition("; ")[0] for line in lines]
        given = self.routing if self.overrides.routing else None
        return warnings + routing_notes.warn_of_profiled_clips(self.title, given, dataset, self.results)

    def describe_routing(self) -> list[str]:
        """Return a sentence on its routing, if it has one."""
        return routing_notes.describe_routing(self.title, self.routing, self.overrides.routing)

    def caveats(self, dataset: Dataset) -> list[str]:
        """Return its routing, what the protocol omits of a reduced model, and any downscaling."""
        notes = self.describe_routing()
        if self.summary.name != BICUBIC and any(size.scale < self.summary.scale for size in dataset.sizes.values()):
            notes.append(f"The x{self.summary.scale} output of {self.title} was downscaled to the ground truth")
        sizes = [size[:3] for size in dataset.sizes.values()]
        computed = sum(math.prod(call) * count for size in sizes for call, count in self.protocol.calls(size).items())
        if (factor := computed / max(1, sum(map(math.prod, sizes)))) >= 1.1:
            notes.append(f"{self.title} computes {factor:.1f} times the pixels, because its tiles or chunks overlap")
        if self.summary.has_graphs:
            precision = f", in a mix of int8 and {self.protocol.dtype}" if self.summary.has_int8_layers else ""
            notes.append(f"{self.title} runs in OpenVINO{precision}")
        return notes

    def measure_costs(self, clip: CostClip, *, is_timed: bool) -> CostRecord:
        """Count and time it in two calls, because a count on shapes may leave meta tensors in global caches."""
        arguments = self.protocol, clip.source.size.scale, clip.frames()
        count = self.call("it cannot be counted", _as_scored, count_module, *arguments)
        record = count.record
        if is_timed:
            isolation.release()
            try:
                record = self.call("it cannot be timed", _as_scored, partial(time_module, count=count), *arguments)
            except ValueError as error:
                record = record.without_time(f"{one_line(error, 300)}; {clip.advice}")
        return replace(record, precision=f"int8 and {record.precision}") if self.summary.has_int8_layers else record

    def cost_seconds(self, clip: CostClip, seconds_per_frame: float, *, is_timed: bool) -> float:
        """Estimate how long `measure_costs` takes. A CPU times each distinct call once."""
        one_round = seconds_per_frame * clip.area
        counting = COUNTING_SECONDS + one_round * self.summary.has_key_frames
        if self.device == "cpu" and not self.summary.has_key_frames:
            calls = self.protocol.calls(clip.shape)
            one_round *= sum(map(math.prod, calls)) / sum(count * math.prod(size) for size, count in calls.items())
            one_round /= max(calls)[0] if self.summary.gives_single_frames else 1
        return counting + is_timed * one_round * (1 + rounds_within(one_round))


def _as_scored(
    loaded: LoadedModel, measure: Callable[..., T], protocol: InferenceProtocol, scale: int, frames: Tensor
) -> T:
    loaded = inference.for_scale(loaded, scale)
    with inference.running(loaded, protocol):
        return measure(loaded, frames, protocol.tiling)


def _requirements(
    loaded: LoadedModel, protocol: InferenceProtocol, sizes: set[InputSize]
) -> dict[InputSize, tuple[int, int]]:
    return {size: requirements(loaded.model, protocol.tiling, *size[:3]) for size in sizes}
