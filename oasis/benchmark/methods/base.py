"""The interface and output cache of a benchmark method, and the methods that need no user code."""

import secrets
import shutil
from abc import ABC, abstractmethod
from collections.abc import Callable, Collection, Iterator, Sequence
from dataclasses import asdict, dataclass, replace
from functools import cached_property
from pathlib import Path
from typing import Any, NamedTuple, Self, TypeVar

import torch

from oasis import files, runs
from oasis.benchmark import legacy_outputs
from oasis.benchmark.datasets.discovery import Dataset, InputSize
from oasis.benchmark.datasets.inputs import BenchClip, hash_if_readable
from oasis.benchmark.methods import inference, isolation
from oasis.benchmark.methods.drift_check import recorded_drift
from oasis.benchmark.methods.inference import StoredFrames, Written
from oasis.benchmark.methods.network_choices import NetworkChoice
from oasis.benchmark.methods.protocol import DEFAULTS, InferenceProtocol, Overrides, protocol_of
from oasis.benchmark.methods.stopwatch import Elapsed
from oasis.benchmark.request import Log
from oasis.data.cards.methods import MethodCard
from oasis.deploy.dispatch import GraphCall
from oasis.errors import UserError
from oasis.networks.loader import LoadedModel, ModelSpec
from oasis.networks.loading.custom import FunctionModule
from oasis.networks.loading.sources import DIFFUSERS_PREFIX
from oasis.profiling.flops import is_external
from oasis.runs import limits
from oasis.runs.timing.machine import processor_name
from oasis.stack.chunking import chunks
from oasis.stack.selection import frames_up_to_last_group
from oasis.upscale.memory import requirements

T = TypeVar("T")


class MethodOutput(NamedTuple):
    """A method's output for a clip.

    Attributes:
        path: The file, or None if there is no output.
        elapsed: The run time, if known.
        cached: Whether an earlier run made it.
        error: Why there is no output.
        computed: With key frames, the share of its pixels that went through the network.
        drift: The frame from which it drifts from its input, if it does.
        sha256: The hash of the file, if the benchmark made it.
        is_deleted: Whether the file was deleted after it was scored.
        stored: The frames in the file, if it does not have all.
        hardware: The CPU or GPU on which it was timed, if known.
    """

    path: Path | None
    elapsed: Elapsed | None = None
    cached: bool = False
    error: str = ""
    computed: float | None = None
    drift: int | None = None
    sha256: str = ""
    is_deleted: bool = False
    stored: StoredFrames | None = None
    hardware: str = ""

    @property
    def frames(self) -> Sequence[int] | None:
        """The numbers of the frames in the file, or None if it has all."""
        return list(self.stored.shares) if self.stored else None


class Method(ABC):
    """A benchmark method. `name` is used in score files and file names, `title` in tables."""

    gets_input = True
    """Whether the benchmark runs the method itself, and therefore knows its input."""
    uses_cache = True
    """Whether outputs of an earlier run may be reused."""
    runs_in_caller = False
    """Whether it must run in the calling process. Other methods are pickled for the workers."""
    takes_many_clips = False
    """Whether it starts once for all clips of `expect`, so that few large rounds are faster than many small ones."""
    skipped_sets: frozenset[str] = frozenset()

    def __init__(self, name: str, title: str) -> None:
        self.name = name
        self.title = title

    @property
    def protocol(self) -> InferenceProtocol | None:
        """How its model runs, or None if the benchmark does not call a model."""
        return None

    @property
    def hardware(self) -> str:
        """The CPU or GPU on which this process would run it, or "" if it does not run."""
        return ""

    @property
    def identity(self) -> str:
        """A hash that changes with the method. Only a method without code may override `identity_on` instead."""
        raise NotImplementedError

    def identity_on(self, dataset: Dataset) -> str:
        """Return a hash that changes whenever the method's outputs for a dataset may change."""
        return self.identity

    @abstractmethod
    def write_output(self, clip: BenchClip) -> Written:
        """Produce the output for a clip."""

    def output(self, clip: BenchClip, log: Log) -> MethodOutput:
        """Return the output for a clip, computing it unless it is cached. Raises UserError if the method fails."""
        cached = self.cached_output(clip)
        if cached is not None and not cached.is_deleted:
            return cached
        return self._make_output(clip, self.write_output)

    def sampled_output(self, clip: BenchClip, frames: Sequence[int], log: Log) -> MethodOutput:
        """Return an output that has at least these frames, with the pixels of the whole clip's."""
        return self.output(clip, log)

    @property
    def needs_whole_clips(self) -> bool:
        """Whether one frame takes as long as its whole clip."""
        return self.gets_input

    def frames_computed(self, frames: Collection[int], length: int) -> int:
        """Estimate how many frames of a clip `sampled_output` computes for these."""
        return length if frames else 0

    def output_key(self, clip: BenchClip) -> str:
        """Return a hash of what determines the output for a clip, which need not exist yet."""
        return runs.hash_of_values(**self._cache_key(clip)) if self.gets_input else self._hash_of_supplied(clip)

    def _hash_of_supplied(self, clip: BenchClip) -> str:
        output = self.cached_output(replace(clip, is_truncated=False))
        return hash_if_readable(output.path) if output and output.path else ""

    def _make_output(self, clip: BenchClip, write: Callable[[BenchClip], Written]) -> MethodOutput:
        folder = clip.output_path(self.name).parent
        folder.mkdir(parents=True, exist_ok=True)
        path, elapsed, computed, stored = write(clip)
        record = self._cache_key(clip) | {
            "path": str(path.relative_to(folder)),
            "made": hash_if_readable(path),
            "lap": elapsed,
            "hardware": self.hardware,
            "computed": computed,
        }
        if stored:
            record |= {"shares": list(stored.shares.items()), "seconds": stored.seconds}
        self._records(clip).put(clip.stem, record)
        return self._output_of(record, clip)

    def cached_output(self, clip: BenchClip) -> MethodOutput | None:
        """Return the output of an earlier run of this method on this input, if there is one. Nothing is written."""
        record = self._record(clip) if self.uses_cache else {}
        if not record or record != record | self._cache_key(clip):
            return None
        output = self._output_of(record, clip)._replace(cached=True)
        return output if output.is_deleted or (output.path and hash_if_readable(output.path) == output.sha256) else None

    def delete_output(self, clip: BenchClip) -> None:
        """Delete the output of a clip from the work folder. Its record stays, so its scores remain cached."""
        record = self._record(clip)
        self._records(clip).put(clip.stem, record | {"drift": self._output_of(record, clip).drift, "deleted": True})
        clip.output_path(self.name).unlink(missing_ok=True)
        shutil.rmtree(clip.output_path(self.name, suffix=""), ignore_errors=True)

    def _cache_key(self, clip: BenchClip) -> dict[str, Any]:
        return {"of": [self.identity, hash_if_readable(clip.lq)]}

    def _records(self, clip: BenchClip) -> runs.Store:
        return runs.Store(clip.output_path(self.name).parent / "checked")

    def _record(self, clip: BenchClip) -> dict[str, Any]:
        return self._records(clip).get(clip.stem) or {}

    def _output_of(self, record: dict[str, Any], clip: BenchClip) -> MethodOutput:
        path = clip.output_path(self.name).parent / record["path"]
        return MethodOutput(
            path,
            elapsed=Elapsed(*record["lap"]) if record.get("lap") else None,
            computed=record.get("computed"),
            drift=record["drift"] if record.get("deleted") else recorded_drift(clip, path),
            sha256=record["made"],
            is_deleted=bool(record.get("deleted")),
            stored=StoredFrames(path, dict(record["shares"]), record["seconds"]) if "shares" in record else None,
            hardware=record.get("hardware", ""),
        )

    def input_files(self) -> list[Path]:
        """Return the files that a worker reads for this method, other than published weights."""
        return []

    def prepare(self, sets: Sequence[Dataset]) -> Iterator[str]:
        """Yield notes for the user before the run. Raises UserError if the method suits none of the datasets."""
        return iter(())

    def expect(self, clips: Sequence[BenchClip]) -> None:  # noqa: B027
        """Learn which clips the next jobs will ask for. This is called in the calling process."""

    def release(self) -> None:
        """Free any resources held between clips."""
        release_models()

    def applies_to(self, dataset: Dataset) -> bool:
        """Return whether the method gets a row in the dataset's table."""
        return dataset.name not in self.skipped_sets

    def skip_other_scales(self, scale: int, sets: Sequence[Dataset], *, may_downscale: bool) -> Iterator[str]:
        """Leave out the datasets whose scale is not the model's (or a divisor of it, with `may_downscale`).

        Yields a message for each, and raises UserError if no dataset is left.
        """
        scales = [(dataset, size.scale) for dataset in sets for size in dataset.sizes.values()]
        others = [
            (dataset, needed) for dataset, needed in scales if (scale % needed if may_downscale else scale != needed)
        ]
        reasons = {
            dataset.name: f"{self.title} upscales x{scale}, but {dataset.card.title} is x{n}" for dataset, n in others
        }
        if reasons and len(reasons) == len(sets):
            remedy = "pass --data with pairs of that scale in gt/ and lq/"
            if scale == 1:
                remedy = f"if it expects upsampled input, pass --pre-upsample {others[0][1]}; otherwise {remedy}"
            raise UserError(f"{reasons[others[0][0].name]}; {remedy}")
        self.skipped_sets = frozenset(reasons)
        yield from (f"{reason}; it is skipped on that dataset" for reason in reasons.values())

    def caveats(self, dataset: Dataset) -> list[str]:
        """Return caveats for the caption of the dataset's table."""
        return []

    def card(self) -> MethodCard:
        """Return the method card."""
        ran_by = "oasis bench" if self.gets_input else "its user"
        return MethodCard(name=self.name, title=self.title, parameters=None, kind="own", ran_by=ran_by, note="")


UserCodeMethod = Method
"""The former base class of methods with cached outputs."""


@dataclass(frozen=True, kw_only=True)
class ModelSummary:
    """What the benchmark needs to know about a model that may live in another process."""

    spec: ModelSpec | None
    name: str
    weights_sha256: str
    protocol: InferenceProtocol
    scale: int
    parameters: int | None
    assumed: tuple[str, ...]
    has_key_frames: bool
    gives_single_frames: bool
    is_user_code: bool
    has_graphs: bool = False
    has_int8_layers: bool = False
    card: MethodCard | None = None

    @classmethod
    def of(cls, loaded: LoadedModel, overrides: Overrides) -> Self:
        """Summarise a model."""
        is_function = isinstance(getattr(loaded.model, "network", None), FunctionModule)
        counts_parameters = not is_function and not any(map(is_external, loaded.model.modules()))
        attributes = (value for module in loaded.model.modules() for value in vars(module).values())
        sessions = [value.session for value in attributes if isinstance(value, GraphCall)]
        return cls(
            spec=loaded.spec,
            name=loaded.model.name,
            weights_sha256=loaded.weights_sha256,
            protocol=protocol_of(loaded, overrides.tile),
            scale=loaded.model.scale,
            parameters=sum(weight.numel() for weight in loaded.model.parameters()) if counts_parameters else None,
            assumed=loaded.assumed,
            has_key_frames=bool(loaded.capabilities.key_frames),
            gives_single_frames=loaded.capabilities.gives_single_frames,
            is_user_code=loaded.capabilities.is_user_code,
            has_graphs=bool(sessions),
            has_int8_layers=any(session.has_int8_layers for session in sessions),
        )


class ModelMethod(Method):
    """A model that the benchmark runs by its protocol. Subclasses differ in where and how they load it."""

    summary: ModelSummary

    def __init__(self, name: str, title: str, device: str, overrides: Overrides) -> None:
        super().__init__(name, title)
        self.device = device
        self.overrides = overrides

    @property
    def protocol(self) -> InferenceProtocol:
        """How the model runs."""
        return self.summary.protocol

    @abstractmethod
    def call(self, context: str, function: Callable[..., T], *arguments: Any) -> T:
        """Return `function(model, *arguments)`. `context` starts the error message if the model's process dies."""

    def write_output(self, clip: BenchClip) -> Written:
        """Upscale a clip, apart from the frames that a sample has computed. The time excludes loading."""
        written = self._write(clip, None, self.cached_output(clip.sampled))
        clip.sampled.output_path(self.name).unlink(missing_ok=True)
        return written

    def sampled_output(self, clip: BenchClip, frames: Sequence[int], log: Log) -> MethodOutput:
        """Add the frames to those that are cached, or upscale the whole clip if they need all of it."""
        if self.frames_computed(frames, clip.size.frames) == clip.size.frames:
            return self.output(clip, log)
        return self._make_output(clip.sampled, lambda part: self._write(part, frames, self.cached_output(part)))

    def _write(self, clip: BenchClip, frames: Sequence[int] | None, earlier: MethodOutput | None) -> Written:
        stored = earlier.stored if earlier and not earlier.is_deleted else None
        arguments = (self.protocol, clip, clip.output_path(self.name), self.title, frames, stored)
        return self.call(f"{self.title} failed on {clip.name}", inference.write_output, *arguments)

    @cached_property
    def needs_whole_clips(self) -> bool:
        """Whether it has a state, sees whole clips, or draws noise."""
        if not (self.summary.gives_single_frames or self.protocol.tiling):
            return True
        return not self.call(f"{self.title} cannot be loaded", inference.can_skip_frames, self.protocol)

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

    def caveats(self, dataset: Dataset) -> list[str]:
        """Return the loader's warnings, what the protocol omits of a reduced model, and any downscaling."""
        doubts = [line.removeprefix("warning: ") for line in self.summary.assumed if line.startswith("warning: ")]
        if any(size.scale < self.summary.scale for size in dataset.sizes.values()):
            doubts.append(f"The x{self.summary.scale} output of {self.title} was downscaled to the ground truth")
        if self.summary.has_graphs:
            precision = f", in a mix of int8 and {self.protocol.dtype}" if self.summary.has_int8_layers else ""
            doubts.append(f"{self.title} runs in OpenVINO{precision}")
        return [doubt.partition("; ")[0] for doubt in doubts]

    @property
    def hardware(self) -> str:
        """The CPU or GPU behind its device."""
        return processor_name(self.device)

    def _cache_key(self, clip: BenchClip) -> dict[str, Any]:
        return super()._cache_key(clip) | {"protocol": asdict(self.protocol), "device": self.device.partition(":")[0]}


def _requirements(
    loaded: LoadedModel, protocol: InferenceProtocol, sizes: set[InputSize]
) -> dict[InputSize, tuple[int, int]]:
    return {size: requirements(loaded.model, protocol.tiling, *size[:3]) for size in sizes}


_resident: dict[tuple[str, NetworkChoice], LoadedModel] = {}
"""The network that this process used last. Only one is kept, so that memory does not grow with the methods."""


def release_models() -> None:
    """Free the models that this process holds between clips."""
    isolation.release()
    if _resident:
        _resident.clear()
        limits.release_memory()
    if torch.cuda.is_initialized():
        torch.cuda.empty_cache()


class NetworkMethod(ModelMethod):
    """A network that OASIS loads without user code."""

    def __init__(self, choice: NetworkChoice, device: str, overrides: Overrides = DEFAULTS) -> None:
        super().__init__(choice.name, choice.title, device, overrides)
        self.choice = choice
        self._token = secrets.token_hex(8)

    @property
    def loaded(self) -> LoadedModel:
        """The network. Until the head profile has written its routing, that is the dense one."""
        has_routing = self.choice.routing is not None and self.choice.routing.exists()
        choice = self.choice if has_routing else replace(self.choice, routing=None)
        if (self._token, choice) not in _resident:
            release_models()
            _resident[self._token, choice] = choice.load(self.device, self.overrides.dtype)
        return _resident[self._token, choice]

    @cached_property
    def summary(self) -> ModelSummary:  # type: ignore[override]
        """What is known about the network. Its weights may have to be downloaded before this is read."""
        return replace(ModelSummary.of(self.loaded, self.overrides), card=self.choice.card(self.loaded))

    @property
    def identity(self) -> str:
        """A hash of its weights and its routing."""
        extra = self.choice.routing or (Path(self.choice.model, "reduced.json") if self.choice.is_path else None)
        routing = files.sha256(extra) if extra and extra.is_file() else ""
        return runs.hash_of_values(name=self.summary.name, weights=self.summary.weights_sha256, routing=routing)

    def call(self, context: str, function: Callable[..., T], *arguments: Any) -> T:
        """Call a function with the network, in this process."""
        return function(self.loaded, *arguments)

    def prepare(self, sets: Sequence[Dataset]) -> Iterator[str]:
        """Load a file or folder now, so that one that does not fit is rejected before any work."""
        if self.choice.is_path and self.choice.routing is None:
            yield from self.skip_other_scales(self.summary.scale, sets, may_downscale=True)
            yield from self.summary.assumed

    def card(self) -> MethodCard:
        """Return the method card."""
        assert self.summary.card is not None
        return self.summary.card

    def input_files(self) -> list[Path]:
        """Return its file or folder."""
        return [Path(self.choice.model.removeprefix(DIFFUSERS_PREFIX))] if self.choice.is_path else []

    def _record(self, clip: BenchClip) -> dict[str, Any]:
        record = super()._record(clip)
        out = clip.output_path(self.name)
        if "of" in record or not out.exists():
            return record
        legacy = legacy_outputs.upscale_record(self.loaded, self.protocol, clip, out)
        return record | legacy | self._cache_key(clip) if legacy else {}
