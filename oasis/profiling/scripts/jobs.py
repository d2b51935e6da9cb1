"""What the probe is asked to do with the modules of a script, and what it reported."""

import functools
import json
import os
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Literal

import einops
import numpy as np

from oasis.core import files
from oasis.core.observer import launch, models
from oasis.core.versions import OPERATORS
from oasis.errors import UserError
from oasis.profiling.data_sheet import Gpu
from oasis.profiling.scripts import call_log
from oasis.profiling.scripts.part_names import PartChoice
from oasis.profiling.trace import records
from oasis.profiling.trace.file import decode
from oasis.profiling.trace.model import Metadata, Recording, Trace
from oasis.routing import Part, Pattern, RoutingTable, legacy

Entry = dict[str, Any]
NOT_STARTED = (
    "the probe did not start in it, as in another language, under `python -I` or `-E`, if a shell script replaces "
    "PYTHONPATH, or on a machine that does not share this installation and the folder for reports"
)
REPLAY_TOLERANCE = 0.01
"""The relative error of an output that is still taken for the rounding of another kernel in 16 bits."""
_CALL = np.dtype(list(call_log.FIELDS.items()))


@dataclass(frozen=True, kw_only=True)
class Job:
    """One run's task. Only "time" leaves the script's speed as it is.

    Attributes:
        name: The task, which a module of `oasis.profiling.scripts.inside` does. A "count" records a trace.
        on_cpu: Whether CUDA is hidden and redirected.
        stand_ins: The packages of attention kernels that get a stand-in, if they are missing and there is no real GPU.
        routing: The routing to apply.
        positions: The token positions that a "count" with this routing has traced.
        options: Further settings of the task.
        inputs: Settings that are too large for an environment variable.
        parts: The parts that the user excludes or includes.
        formulas: The file with the user's FLOP formulas.
        is_control: Whether the routing is applied in every way, except that no head is restricted.
        warm_up: Whether the script gets its clip again, so that the first pass need not be timed.
        repeats: The groups of calls that the probe makes again, for the same purpose; see `times.group_of`.
        rounds: How many such further clips or calls there are.
        gpu: With it, a "count" runs on shapes alone, and the script sees this GPU.
        protects_files: Whether the script must not write over the user's files, although it runs on real values.
        writable: The folders into which a script that `is_confined` may write, besides its temporary one.
    """

    name: Literal["time", "count", "kinds", "statistics", "summaries"] = "time"
    on_cpu: bool = False
    stand_ins: Sequence[str] = ()
    routing: RoutingTable | None = None
    positions: Mapping[str, Any] = field(default_factory=dict)
    options: Mapping[str, Any] = field(default_factory=dict)
    inputs: Mapping[str, Any] = field(default_factory=dict)
    parts: PartChoice = field(default_factory=PartChoice)
    formulas: Path | None = None
    is_control: bool = False
    warm_up: bool = False
    repeats: Sequence[str] = ()
    rounds: int = 1
    gpu: Gpu | None = None
    protects_files: bool = False
    writable: Sequence[Path] = ()

    @property
    def is_confined(self) -> bool:
        """Whether the script may write only into a temporary folder, because its results are not the user's own."""
        return self.protects_files or self.gpu is not None

    @property
    def is_warmed_up(self) -> bool:
        """Whether its run makes more calls than those of one clip."""
        return self.warm_up or bool(self.repeats)

    def environment(self, base: Mapping[str, str], out: Path, *observers: str, **more: Any) -> dict[str, str]:
        """Return the environment of the script, whose reports go to `out`; see `launch.environment`."""
        out = out.absolute()
        variables = dict(base)
        settings = {
            "job": self.name,
            "on_cpu": self.on_cpu and not self.gpu,
            "gpu": self.gpu and vars(self.gpu),
            "stand_ins": list(self.stand_ins),
            "routing": bool(self.routing),
            "is_control": self.is_control,
            "replays": bool(self.positions),
            "rounds": self.rounds if self.repeats else 0,
            "compiles": not self.routing and self.name in ("time", "kinds"),
            "parts": self.parts._asdict(),
            "formulas": self.formulas and str(out / "formulas.py"),
            "einops": einops.__file__,
            "is_required": self.name != "time" or bool(self.routing),
            **self.options,
        }
        out.mkdir(parents=True, exist_ok=True)
        if self.routing:
            files.write_text(out / "routing.json", json.dumps(_routing_input(self.routing)))
        if self.formulas:  # a copy, so that the outputs do not seem to depend on that file
            files.write_bytes(out / "formulas.py", self.formulas.read_bytes())
        for name, value in {"positions": self.positions, "repeats": list(self.repeats), **self.inputs}.items():
            files.write_text(out / f"{name}.json", json.dumps(value))
        if not settings["compiles"]:
            variables["TORCHDYNAMO_DISABLE"] = "1"  # compiled code hides its modules and its attention
        if self.on_cpu or self.gpu:
            variables["CUDA_VISIBLE_DEVICES"] = ""
        if self.is_confined:
            settings["writable"] = [os.path.realpath(folder) for folder in (out.parent, *self.writable)]
            observers += ("file_attributes",)
        return launch.environment(variables, out, [*observers, "models"], **settings, **more)


def _routing_input(table: RoutingTable) -> list[Entry]:
    """Describe each part of a routing for `inside.routing`."""
    numbers = legacy.numbers_of_layers(table)

    def entry_of(part: Part, layers: Mapping[Any, Sequence[Pattern]]) -> Entry:
        names = [(layer, [pattern.name for pattern in patterns]) for layer, patterns in layers.items()]
        flags = {"has_names": bool(table.parts), "is_partial": bool(table.parts) or numbers is not None}
        return {**part._asdict(), "layers": names, **flags}

    if table.parts:
        return [entry_of(part, table.patterns_of(part)) for part in table.parts]
    by_number = {
        number: table.layer_patterns(index) for index, number in enumerate(numbers or range(len(table.layers)))
    }
    return [entry_of(Part("", table.model, table.weights_sha256, ()), by_number)]


def _read_recordings(out: Path) -> list[Recording]:
    """Read the journal of each process, in the order of their starts. A killed one may end within a line."""
    lives = {
        path: (int(path.name.split("-")[1]), path.stat().st_mtime_ns)
        for path in out.glob(records.FILE.format("*", "*"))
    }
    moments = sorted({moment for life in lives.values() for moment in life})
    recordings = []
    for path, (start, end) in sorted(lives.items(), key=lambda item: item[1]):
        with path.open("rb") as lines:
            content = list(decode(line for line in lines if line.endswith(b"\n")))
        recordings.append(Recording(content, start=moments.index(start), end=moments.index(max(start, end)) + 1))
    return recordings


@dataclass(frozen=True)
class Reports:
    """The entries of all processes of a run, and the `time.time()` of its start and end.

    `calls` has a row of `call_log.FIELDS` for each timed call, sorted by start. Its "entry" indexes `of("call")`.
    `recordings` has what each process of a "count" did.
    """

    entries: Sequence[Entry]
    started: float = 0.0
    ended: float = 0.0
    calls: np.ndarray = field(default_factory=lambda: np.empty(0, _CALL))
    recordings: Sequence[Recording] = ()

    @classmethod
    def read(cls, out: Path, started: float = 0.0, ended: float = 0.0) -> "Reports":
        """Read the reports of a job."""
        entries = launch.read_reports(out, models.TOPIC)
        indices = defaultdict[str, list[int]](list)
        for index, entry in enumerate(entry for entry in entries if entry["kind"] == "call"):
            indices[entry["process"]].append(index)
        logs = [np.empty(0, _CALL)]
        for process in (process for process in indices if (out / call_log.FILE.format(process)).exists()):
            logs.append(np.fromfile(out / call_log.FILE.format(process), _CALL))
            logs[-1]["entry"] = np.take(indices[process], logs[-1]["entry"])
        calls = np.concatenate(logs)
        return cls(entries, started, ended, calls[np.argsort(calls["start"], kind="stable")], _read_recordings(out))

    @functools.cached_property
    def trace(self) -> Trace:
        """The trace of a "count"."""
        return Trace(Metadata(is_script=True, why_no_flops=self.why_no_operators), self.recordings)

    def calls_by_entry(self) -> Iterator[tuple[Entry, np.ndarray]]:
        """Yield each entry with its rows of `calls`, in the order of their first calls."""
        entries = self.of("call")
        order = np.argsort(self.calls["entry"], kind="stable")
        groups = np.split(order, np.flatnonzero(np.diff(self.calls["entry"][order])) + 1)
        for rows in sorted(filter(len, groups), key=lambda rows: rows[0]):
            yield entries[self.calls["entry"][rows[0]]], self.calls[rows]

    @property
    def gpus(self) -> str:
        """The names of the GPUs that a timed run used."""
        return " and ".join(sorted({entry["name"] for entry in self.of("gpu")}))

    @property
    def tf32(self) -> str | None:
        """The operators that could round float32 to TF32 in the last timed call on a GPU; None without one."""
        return next((entry["tf32"] for entry in reversed(self.of("call")) if entry["uses_gpu"]), None)

    def of(self, kind: str) -> list[Entry]:
        """Return the entries of one kind."""
        return [entry for entry in self.entries if entry["kind"] == kind]

    @property
    def is_unsupported(self) -> bool:
        """Whether the probe could not run in the script's environment."""
        return bool(self.of("unsupported") or (self.of("old python") and not self.of("torch")))

    @property
    def why_no_operators(self) -> str:
        """Why only the calls of modules were observed, or ""."""
        old = [entry["found"] for entry in self.of("torch") if not entry.get("sees_operators", True)]
        return f"it runs with {old[0]}, and FLOPs need {OPERATORS}" if old else ""

    @property
    def obstacle(self) -> str:
        """Why no module could be observed, or "" if one was."""
        if unsupported := self.of("unsupported"):
            return str(unsupported[0]["reason"])
        if (old := self.of("old python")) and not self.of("torch"):
            return f"it runs with {old[0]['found']} ({models.FLOORS})"
        if not self.of("python"):
            return NOT_STARTED
        if not self.of("torch"):
            return "no Python process with the probe imported torch"
        calls = (call for run in self.trace.runs for call in run.calls)
        has_work = any(call.caller.kind != "function" or any(step.flops for step in call.steps) for call in calls)
        has_work = has_work or any(entry["span"] != "function" for entry in self.of("call"))
        return "" if has_work or self.of("part") else "it called no torch module"

    def raise_errors(self, title: str) -> None:
        """Raise the first UserError that our code raised within the script."""
        for entry in self.of("error"):
            raise UserError(f"{title}: {entry['message']}")

    def check_routed(self, title: str, routing: RoutingTable) -> None:
        """Raise UserError unless the routing was applied, to all of its parts that the script ran."""
        routed = {entry.get("weights") for entry in self.of("routed")}
        others = dict.fromkeys(entry["type"] for entry in self.of("other weights"))
        missed = [part for part in routing.parts if part.weights_sha256 not in routed and part.model in others]
        if routed and not missed:
            return
        routing = routing.of_part(missed[0]) if missed else routing
        if self.obstacle:
            raise UserError(f"{title} cannot be routed, because {self.obstacle}; leave out --routing")
        tried = ", ".join(others)
        found = f"those of its {tried} differ" if tried else "it ran no such model"
        raise UserError(
            f"the routing is for {routing.model} with the weights {routing.weights_sha256[:12]}, but {found}; "
            f"profile {title} itself, with the same weights and precision"
        )

    @property
    def positions(self) -> dict[str, Any]:
        """The traced token positions, for `Job.positions`."""
        sequences = defaultdict[tuple[int, str], list[str]](list)
        for entry in self.of("located"):
            sequences[entry["process"], entry["call"]].append(entry["location"])
        locations = {entry["key"]: entry["location"] for entry in self.of("location")}
        calls = {call: keys for (_, call), keys in sequences.items()}
        outputs = {entry["call"]: entry["values"] for entry in self.of("output")}
        return {"locations": locations, "calls": calls, "outputs": outputs} if calls else {}

    def differs_from_trace(self, positions: Mapping[str, Any]) -> bool:
        """Return whether the routed modules gave other outputs than in the run that traced these `positions`."""
        traced = positions.get("outputs", {})
        outputs = {entry["call"]: np.array(entry["values"]) for entry in self.of("output")}
        pairs = ((outputs[call], traced[call]) for call in outputs.keys() & traced.keys())
        return any(np.linalg.norm(new - old) > REPLAY_TOLERANCE * np.linalg.norm(old) for new, old in pairs)

    @property
    def extensions(self) -> str:
        """The CUDA extensions that the script tried to build without a GPU, or ""."""
        names = (f"the compiled extension {entry['name']} ({entry['line']})" for entry in self.of("extension"))
        return " and ".join(dict.fromkeys(names))

    def missing_kernels(self, *, only_imported: bool = False) -> list[str]:
        """Return the packages of attention kernels that the script looked for in vain, or that it tried to import."""
        entries = (entry for entry in self.of("missing kernels") if entry["is_import"] or not only_imported)
        return list(dict.fromkeys(entry["package"] for entry in entries))

    @property
    def saves_nothing(self) -> str:
        """Why the routing that was applied saves no work in any layer, or ""."""
        reasons = [entry["saves_nothing"] for entry in self.of("routed")]
        return str(reasons[0]) if reasons and all(reasons) else ""
