"""What the last run of an experiment has made. With it, the tables and figures need nothing but the folder."""

import os
from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass, field, replace
from pathlib import Path
from typing import Any, NamedTuple, Self

from oasis.benchmark.entries import MethodEntry
from oasis.benchmark.experiment import paths
from oasis.benchmark.experiment.file import as_yaml
from oasis.benchmark.request import BenchRequest
from oasis.benchmark.store import legacy
from oasis.core import runs
from oasis.core.runs.store import Store
from oasis.errors import UserError

FORMAT = 3
_NAME = "last-run"
_PRESENTATION = ("name", "workdir", "methods", "reported", "tables", "figures")


def key_of_entry(entry: MethodEntry) -> str:
    """Return a hash of a method as the experiment's file has it, which an edit of its title or citation keeps."""
    return runs.hash_of_values(entry=list(as_yaml(replace(entry, title="", cite="", kind="model")).items()))[:16]


def key_of_settings(request: BenchRequest) -> str:
    """Return a hash of the other options in the file that only a run can apply."""
    settings = {name: value for name, value in as_yaml(request).items() if name not in _PRESENTATION}
    return runs.hash_of_values(settings=settings)[:16]


@dataclass(frozen=True, kw_only=True)
class RecordedRow:
    """A row of the tables.

    Attributes:
        name: Its name in the score files.
        title: The title that it had in the run.
        key: A hash of its method, setting and routing.
        entry: The index of its method in `RunRecord.entries`.
        cite: The BibTeX key of that method.
        is_shown: Whether the main table has it by default.
        setting: Its values of --vary.
        base_title: Its title without setting and routing.
        group: The name of the first of the rows that differ only in their routing.
        is_dense: Whether it has no routing.
        control_of: For a random routing, the name of the row whose cost it has.
        global_heads: The share of the heads that its routing leaves global.
        attention_flops: The share of the attention FLOPs that it keeps, on the profiled token grid.
        origins: Hashes of its "weights", "code", "packages" and "settings", as far as they are known.
    """

    name: str
    title: str
    key: str = ""
    entry: int | None = None
    cite: str = ""
    is_shown: bool = True
    setting: Mapping[str, str] = field(default_factory=dict)
    base_title: str = ""
    group: str = ""
    is_dense: bool = True
    control_of: str = ""
    global_heads: float | None = None
    attention_flops: float | None = None
    origins: Mapping[str, str] = field(default_factory=dict)


class ClipFile(NamedTuple):
    """A video or a folder of frames: its path from the run's folder, and the colour matrix if it states none.

    With a `recipe`, it stands for the input that this degradation makes of its frames.
    """

    path: str
    sha256: str
    matrix: int | None = None
    recipe: str = ""

    def located(self, folder: Path) -> Path:
        """Return its path, given the run's folder. It does not exist if it is in a folder of another machine."""
        return Path(os.path.normpath(folder / paths.expanded(self.path)))  # without following links


class RecordedClip(NamedTuple):
    """The files of a clip, from which figures are cut. `size` has the frames, height, width and scale of its input."""

    size: Sequence[int]
    lq: ClipFile
    gt: ClipFile | None
    outputs: Mapping[str, ClipFile]

    @classmethod
    def of_json(cls, size: list[int], lq: list[Any], gt: list[Any] | None, outputs: dict[str, Any]) -> Self:
        """Return a clip from its stored fields."""
        named = {name: ClipFile(*output) for name, output in outputs.items()}
        return cls(size, ClipFile(*lq), ClipFile(*gt) if gt else None, named)


@dataclass(frozen=True, kw_only=True)
class RunRecord:
    """The record of a run, or of several that were joined.

    Attributes:
        rows: The rows in the order of the experiment.
        entries: The `key_of_entry` and the title of each of its methods.
        settings: Its `key_of_settings`.
        planned: For each dataset, a hash of its clips, and its metrics.
        titles: The title of each dataset that has no card, or to which the experiment gives one.
        sizes: The frames, height, width and scale of each input, by dataset and clip.
        is_sampled: Whether only a sample was asked for.
        is_joined: Whether `oasis report` made it from other runs.
        metrics: The metrics that the run shows, by score file.
        is_timed: Whether its tables show runtimes.
        errors: The mean squared error of routed outputs to the dense ones, for 0..1, by dataset and row.
        clips: The clips by dataset and name.
    """

    rows: Sequence[RecordedRow]
    entries: Sequence[Sequence[str]] = ()
    settings: str = ""
    planned: Mapping[str, Sequence[Any]] = field(default_factory=dict)
    titles: Mapping[str, str] = field(default_factory=dict)
    sizes: Mapping[str, Mapping[str, Sequence[int]]] = field(default_factory=dict)
    is_sampled: bool = False
    is_joined: bool = False
    metrics: Mapping[str, Sequence[str]] = field(default_factory=dict)
    is_timed: bool = True
    errors: Mapping[str, Mapping[str, float]] = field(default_factory=dict)
    clips: Mapping[str, Mapping[str, RecordedClip]] = field(default_factory=dict)

    @classmethod
    def load(cls, folder: Path) -> Self | None:
        """Return the record in the folder of a run, or None if there is none."""
        if (stored := Store(folder / "results").get(_NAME)) is None:
            return None
        stored = legacy.current_run(stored)
        if stored.pop("format", None) != FORMAT:
            raise UserError(f"{folder} was written by a later version of OASIS; update OASIS")
        stored["rows"] = [RecordedRow(**row) for row in stored["rows"]]
        for clips in stored["clips"].values():
            clips |= {name: RecordedClip.of_json(*clip) for name, clip in clips.items()}
        return cls(**stored)

    def save(self, folder: Path) -> None:
        """Write the record into the folder of a run."""
        Store(folder / "results").put(_NAME, {"format": FORMAT, **asdict(self)})

    def dataset_titled(self, text: str) -> str:
        """Return the name of the dataset that has a text as its title, or else the text."""
        return next((name for name, title in self.titles.items() if title.casefold() == text.casefold()), text)

    def is_part_of(self, other: "RunRecord") -> bool:
        """Return whether the tables of another run have all that these have."""
        known = {text for row in other.rows for text in (row.name, row.key)}
        has_rows = all((row.key or row.name) in known for row in self.rows)
        has_scores = all(
            dataset in other.planned
            and content in ("", other.planned[dataset][0])
            and (self.is_sampled or set(metrics) <= set(other.planned[dataset][1]))
            for dataset, (content, metrics) in self.planned.items()
        )
        return has_rows and has_scores and (self.is_sampled or not other.is_sampled)
