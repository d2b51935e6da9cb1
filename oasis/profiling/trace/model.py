"""A trace: the recordings of a module or a script, and their metadata."""

from __future__ import annotations

import functools
from collections.abc import Sequence
from dataclasses import dataclass
from typing import NamedTuple

from oasis.profiling.data_sheet import Gpu
from oasis.profiling.trace.reading import read_run
from oasis.profiling.trace.records import Line, Record
from oasis.profiling.trace.steps import Run

SUMMED, EXTRAPOLATED, SCALED = "summed", "extrapolated", "scaled"
"""How the recordings of a trace combine.

They are summed for the processes of a script, and for the tiles or frames of a module. `legacy_counts` has the rules
of the other two.
"""


class Metadata(NamedTuple):
    """What was recorded, and under which options.

    Attributes:
        title: The name of the model or the script.
        is_script: Whether the recordings are the processes of a script, and not calls of a module.
        size: Frames, height and width of the input, as far as they are known.
        scale: The upscaling factor of a module.
        combination: `SUMMED`, `EXTRAPOLATED` or `SCALED`.
        gpus: The GPUs that the user asked about. The program saw the first.
        notes: What a reader of the figures should know.
        reads_values: Whether a module looked at the values of its tensors.
        is_routed: Whether a routing was applied.
        prefix: What our wrappers add to the names of a module's children.
        has_adapter: Whether a module is the user's, behind our conversion of its input and its output.
        parameters: The parameters of each module, if they are not those that the operators show.
        exclude: The parts of a script that the user left out.
        include: The parts that the user added.
        is_video: Whether a module got several frames at once, which decides the range of its estimate.
        longest_clips: The most frames that fit, by the title of each GPU that is too small for a module's clip.
        why_no_flops: Why only the calls of modules were recorded, or "".
        saved_flops: The FLOPs that a module's routing saves. A script has a `Saving` for each routed layer instead.
        is_checked: Whether the work is known to be the same on all `gpus`, and with other values than invented zeros.
    """

    title: str = ""
    is_script: bool = False
    size: tuple[int, ...] = ()
    scale: int = 1
    combination: str = SUMMED
    gpus: tuple[Gpu, ...] = ()
    notes: tuple[str, ...] = ()
    reads_values: bool = False
    is_routed: bool = False
    prefix: str = ""
    has_adapter: bool = False
    parameters: tuple[tuple[str, int], ...] = ()
    exclude: tuple[str, ...] = ()
    include: tuple[str, ...] = ()
    is_video: bool = False
    longest_clips: tuple[tuple[str, int], ...] = ()
    why_no_flops: str = ""
    saved_flops: int = 0
    is_checked: bool = False


@dataclass(frozen=True, eq=False)
class Recording:
    """The records of one process, or of one call of a module.

    Attributes:
        weight: How often it counts.
        start: The rank of its start among the starts and ends of all processes.
        end: The rank of its end. Calls of a module have 0 for both, and never overlap.
    """

    records: Sequence[Record]
    weight: float = 1.0
    start: int = 0
    end: int = 0

    @functools.cached_property
    def run(self) -> Run:
        """The steps and storages of these records."""
        return read_run(self.records)

    def times(self, weight: float) -> Recording:
        """Return the recording with another weight."""
        other = Recording(self.records, weight, self.start, self.end)
        vars(other)["run"] = self.run
        return other


@dataclass(frozen=True, eq=False)
class Trace:
    """All that a module or a script did, without the values of its tensors."""

    metadata: Metadata
    recordings: Sequence[Recording]

    @property
    def runs(self) -> list[Run]:
        """The steps and storages of each recording."""
        return [recording.run for recording in self.recordings]

    def with_metadata(self, **fields: object) -> Trace:
        """Return the trace with other fields of its `Metadata`."""
        return Trace(self.metadata._replace(**fields), self.recordings)  # type: ignore[arg-type]

    def assumed_at(self, kind: str) -> list[Line]:
        """Return the lines at which the simulated GPU made an assumption of some kind."""
        return list(dict.fromkeys(line for run in self.runs for line in run.assumptions.get(kind, ())))
