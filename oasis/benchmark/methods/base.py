"""The interface of a benchmark method, and the storage of its outputs."""

import secrets
from abc import ABC, abstractmethod
from collections.abc import Collection, Iterator, Sequence
from dataclasses import replace
from pathlib import Path
from typing import NamedTuple

from oasis.benchmark.datasets.discovery import Dataset
from oasis.benchmark.datasets.inputs import BenchClip
from oasis.benchmark.methods import isolation
from oasis.benchmark.methods.cost_clip import CostClip
from oasis.benchmark.methods.inference import Written
from oasis.benchmark.methods.protocol import InferenceProtocol
from oasis.benchmark.store import output_files
from oasis.benchmark.store.clip_hashes import hash_if_readable
from oasis.benchmark.store.records import OutputRecord
from oasis.core import runs
from oasis.core.pages.html import file_name
from oasis.core.provenance import code_version
from oasis.core.provenance.identity import Identity
from oasis.core.runs.formatting import list_names
from oasis.data.cards.methods import MethodCard
from oasis.errors import UserError
from oasis.profiling.record import CostRecord
from oasis.routing import RoutingTable


class MethodOutput(NamedTuple):
    """A method's output for a clip.

    Attributes:
        path: The file, or None if there is no output.
        cached: Whether it was found in the store.
        error: Why there is no output.
        is_deleted: Whether the file is gone or damaged. Its scores still hold.
        record: What is stored about it.
    """

    path: Path | None
    cached: bool = False
    error: str = ""
    is_deleted: bool = False
    record: OutputRecord = OutputRecord()

    @property
    def frames(self) -> Sequence[int] | None:
        """The numbers of the frames in the file, or None if it has all."""
        return self.record.frames


class Method(ABC):
    """A benchmark method. Its results belong to its `identity`; `name` labels them in files, and `title` in tables."""

    gets_input = True
    """Whether the benchmark runs the method itself, and therefore knows its input."""
    uses_cache = True
    """Whether outputs of an earlier run may be reused."""
    runs_in_caller = False
    """Whether it must run in the calling process. Other methods are pickled for the workers."""
    takes_many_clips = False
    """Whether it starts once for all clips of `expect`, so that few large rounds are faster than many small ones."""
    may_lack_frames = False
    """Whether --align accepts an output that is shorter than its input."""
    routing: RoutingTable | None = None
    """The routing with which it runs."""
    skipped_sets: frozenset[str] = frozenset()

    def __init__(self, title: str) -> None:
        self.name = file_name(title)
        self.title = title
        self.run = secrets.token_hex(8)

    @property
    def protocol(self) -> InferenceProtocol | None:
        """How its model runs, or None if the benchmark does not call a model."""
        return None

    @property
    def weights(self) -> tuple[str, str]:
        """The hash of its weights, and for a reduced model that of the original's; "" if there are none."""
        return "", ""

    @property
    @abstractmethod
    def version(self) -> Identity:
        """Everything besides the input and the code of OASIS on which its outputs, FLOPs and times depend."""

    @property
    def identity(self) -> str:
        """The hash of its `version`."""
        return self.version.key

    @property
    def legacy_identity(self) -> str | None:
        """Its hash in `legacy` records, or None if that hash could miss a change."""
        return None

    def identity_on(self, dataset: Dataset) -> str:
        """Return a hash that changes whenever the method's outputs for a dataset may change."""
        return self.identity

    def edited_files(self) -> list[str]:
        """Return the files that have changed since its identity was taken."""
        return []

    @abstractmethod
    def write_output(self, clip: BenchClip, frames: Sequence[int], earlier: MethodOutput | None) -> Written:
        """Produce an output that has at least these frames. It may extend the `earlier` one, which lacks some."""

    def output(self, clip: BenchClip, frames: Sequence[int] = ()) -> MethodOutput:
        """Return an output with at least these frames, or all, and with the pixels of the whole clip's.

        It is computed unless it is cached. Raises UserError if the method fails.
        """
        frames = frames or range(clip.size.frames)
        earlier = self.cached_output(clip)
        if earlier and not earlier.is_deleted and (earlier.frames is None or set(frames) <= set(earlier.frames)):
            return earlier
        return self._refusal() or self.store_output(clip, self.write_output(clip, frames, earlier))

    @property
    def needs_whole_clips(self) -> bool:
        """Whether one frame takes as long as its whole clip."""
        return self.gets_input

    def frames_computed(self, frames: Collection[int], length: int) -> int:
        """Estimate how many frames of a clip `output` computes for these."""
        return length if frames else 0

    def output_key(self, clip: BenchClip, definition: str | None = None) -> str:
        """Return a hash of what determines the output for a clip, which need not exist yet."""
        source = [clip.dataset, clip.name, clip.input_key, clip.size]
        return runs.hash_of_values(
            method=definition or self.definition, source=source, settings=self._settings_for(clip)
        )

    @property
    def definition(self) -> str:
        """The part of its identity that is known before it runs; `_is_current` checks the rest for each output."""
        return self.identity

    def _is_current(self, record: OutputRecord) -> bool:
        return True

    def _settings_for(self, clip: BenchClip) -> object:
        return None

    def _refusal(self) -> MethodOutput | None:
        """Return a failure if its files have changed during the run, because its outputs would mix two versions."""
        if not (edited := self.edited_files()):
            return None
        advice = "run it again, on a copy of these files if they keep changing"
        error = f"{list_names(edited)} changed during the run, so its outputs would mix two versions; {advice}"
        return MethodOutput(None, error=error, record=OutputRecord(edited=edited))

    def store_output(self, clip: BenchClip, written: Written) -> MethodOutput:
        """Move a finished output into the work folder, and record it. One that may mix versions is deleted."""
        if refusal := self._refusal():
            output_files.delete_output(written.path)
            return refusal
        path, sha256 = output_files.keep_output(written.path, clip.output_path(self.name, suffix=""))
        record = replace(
            written.record,
            path=str(path.relative_to(clip.store.work)),
            sha256=sha256,
            run=self.run,
            code=self._code_of(written),
            has_environment=True,
        )
        clip.store.add(self.output_key(clip), record)
        return MethodOutput(path, record=record)

    def _code_of(self, written: Written) -> str:
        """Return the version of the code of OASIS on which a new output depends."""
        return code_version.current() if self.gets_input else ""

    def supplied_output(self, clip: BenchClip) -> Path | None:
        """Return the finished output that the user gave for a clip; None for a method that the benchmark runs."""
        return None

    def cached_output(self, clip: BenchClip) -> MethodOutput | None:
        """Return the latest output of this method for this input, which may be a sample. Nothing is written."""
        for record in reversed(clip.store.find(OutputRecord, self.output_key(clip))):
            if record.run == self.run or (self._is_reusable(record) and not self._is_outdated(clip, record)):
                return self._output_of(clip, record)
        return None

    def outdated_output(self, clip: BenchClip) -> MethodOutput | None:
        """Return the longest output that would be cached if the code of OASIS had not changed, or the latest one."""
        records = [record for record in self._records_of_any_code(clip) if self._is_reusable(record)]
        outdated = [record for record in reversed(records) if self._is_outdated(clip, record)]
        record = max(outdated, key=lambda record: len(record.frames or range(clip.size.frames)), default=None)
        return self._output_of(clip, record) if record else None

    def _records_of_any_code(self, clip: BenchClip) -> list[OutputRecord]:
        return clip.store.find(OutputRecord, self.output_key(clip))

    def _is_reusable(self, record: OutputRecord) -> bool:
        is_finished = not record.edited and (self.may_lack_frames or not record.is_short)
        return self.uses_cache and is_finished and self._is_current(record)

    def _is_outdated(self, clip: BenchClip, record: OutputRecord) -> bool:
        return self.gets_input and code_version.is_outdated(record.code)

    def _output_of(self, clip: BenchClip, record: OutputRecord) -> MethodOutput:
        stored = clip.store.work / record.path
        copies = (stored, clip.output_path(self.name, stored.suffix))  # the user may have deleted the versions
        path = next((path for path in copies if hash_if_readable(path) == record.sha256), None)
        return MethodOutput(path or stored, True, "", path is None, record)

    def delete_output(self, clip: BenchClip) -> None:
        """Delete the output of a clip from the work folder. Its record stays, so its scores remain cached."""
        if self.gets_input and (output := self.cached_output(clip)) and output.path:
            self.link_output(clip, output._replace(is_deleted=True))
            output_files.delete_output(output.path)

    def link_output(self, clip: BenchClip, output: MethodOutput) -> None:
        """Show a whole output under the names of the method and the clip, in place of any other version."""
        stored = clip.store.work / output.record.path if output.record.path else None
        is_shown = self.gets_input and output.frames is None and not output.is_deleted
        shown = output.path if is_shown and output.path and output.path.exists() else None
        clip.versions(self.name).make_current(stored, shown)

    def input_files(self) -> list[Path]:
        """Return the files that a worker reads for this method, other than published weights."""
        return []

    def prepare(self, sets: Sequence[Dataset]) -> Iterator[str]:
        """Yield notes for the user before the run. Raises UserError if the method suits none of the datasets."""
        return iter(())

    @property
    def why_no_costs(self) -> str:
        """Why no cost job need be tried, or ""."""
        return ""

    @property
    def cost_options(self) -> object:
        """What its costs depend on, though its outputs do not."""
        return None

    def measure_costs(self, clip: CostClip, *, is_timed: bool) -> CostRecord:
        """Count it on a clip exactly as `write_output` runs it, and time it. Raises UserError if it fails."""
        return CostRecord()

    def cost_seconds(self, clip: CostClip, seconds_per_frame: float, *, is_timed: bool) -> float:
        """Estimate how long `measure_costs` takes, from the time for a frame of 1280x720."""
        return 0.0

    def expect(self, clips: Sequence[BenchClip]) -> None:  # noqa: B027
        """Learn which clips the next jobs will ask for. This is called in the calling process."""

    def release(self) -> None:
        """Free any resources held between clips."""
        isolation.release()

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

    def warnings(self, dataset: Dataset) -> list[str]:
        """Return what casts doubt on its scores on a dataset."""
        return []

    def card(self) -> MethodCard:
        """Return the method card."""
        ran_by = "oasis bench" if self.gets_input else "its user"
        return MethodCard(name=self.name, title=self.title, parameters=None, kind="own", ran_by=ran_by, note="")
