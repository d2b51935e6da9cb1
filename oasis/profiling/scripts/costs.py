"""Add up the trace of a script: the parameters, FLOPs, bytes and memory of its model by part, and its estimates."""

from collections import Counter, defaultdict
from collections.abc import Hashable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace

from oasis.errors import UserError
from oasis.profiling.data_sheet import Gpu
from oasis.profiling.gpu.estimate import beside_each_other, estimate_run
from oasis.profiling.gpu.other_gpus import check_has_seen
from oasis.profiling.gpu.verdict import Forecast
from oasis.profiling.scripts.jobs import Reports
from oasis.profiling.scripts.model_rule import EXCLUDED, LOADING, ScriptModel, UnknownPart
from oasis.profiling.scripts.part_names import LOOSE, PartChoice
from oasis.profiling.scripts.times import TimingPlan
from oasis.profiling.scripts.weights import identify_weights
from oasis.profiling.trace import counts
from oasis.profiling.trace.counts import FlopCount
from oasis.profiling.trace.model import Trace
from oasis.profiling.trace.records import GPU
from oasis.profiling.trace.steps import Call


@dataclass(frozen=True)
class PartCount:
    """The work of a part, summed over all calls and processes.

    Attributes:
        type: Its class.
        count: Its costs. Modules are named within the part, which is "".
    """

    type: str
    count: FlopCount = field(default_factory=lambda: FlopCount(0, {}))

    @property
    def flops(self) -> int:
        """All its FLOPs."""
        return self.count.total

    @property
    def parameters(self) -> int:
        """All the parameters that it used."""
        return self.count.parameters

    @property
    def attention(self) -> int:
        """The FLOPs of its attention, without the projections."""
        return sum(self.count.attention_by_kind.values())

    @property
    def calls(self) -> int | None:
        """How often it was called, or else the least called of its layers."""
        calls = self.count.calls_by_module
        return calls.get("") or min(filter(None, calls.values()), default=None)


@dataclass(frozen=True, kw_only=True)
class ScriptCount:
    """The work of a script's model in one run.

    Attributes:
        parts: In the order of their first calls.
        uncounted: The calls of each operator without a FLOP formula.
        notes: What a reader of the numbers should know.
        attention: The FLOPs of attention, by `oasis.profiling.kinds.AttentionKind`.
        left_out: The parts that are not the model, each with its reason.
        plan: Tells a timed run what the model is.
        why_no_flops: Why only calls and parameters are known, or "".
        why_incomplete: Why `flops` lacks some of the work that counts, or "".
        saved_flops: The FLOPs that a routing saved.
        left_out_flops: The FLOPs that ran but are not the model's, by the reason.
    """

    parts: Mapping[str, PartCount]
    uncounted: Mapping[str, int]
    notes: tuple[str, ...]
    attention: Mapping[str, int] = field(default_factory=dict)
    left_out: tuple[str, ...] = ()
    plan: TimingPlan = field(default_factory=TimingPlan)
    why_no_flops: str = ""
    why_incomplete: str = ""
    saved_flops: int = 0
    left_out_flops: Mapping[str, int] = field(default_factory=dict)

    @classmethod
    def of(cls, reports: Reports, choice: PartChoice | None = None) -> "ScriptCount":
        """Add up the reports of a "count". Raises UserError if the `choice` names no part, or nothing is left."""
        return cls.of_model(ScriptModel(reports.trace, choice or PartChoice()))

    @classmethod
    def of_model(cls, model: ScriptModel) -> "ScriptCount":
        """Add up the model of a trace. Raises UserError if the user has excluded all of it."""
        parts = _count_parts(model)
        left_out = tuple(_describe_left_out(model))
        if not parts and model.choice.exclude:
            raise UnknownPart(f"no part of the script is left besides {', '.join(left_out)}; exclude fewer parts")
        uncounted = Counter(f"a kernel after {line}" for line in model.leaving_torch())
        attention = Counter[str]()
        for part in parts.values():
            uncounted.update(part.count.uncounted)
            attention.update(part.count.attention_by_kind)
        missing = dict.fromkeys(name for part in parts.values() for name in part.count.missing)
        text = _attention_without_frames(model)
        attention = attention - text + Counter(text=text.total())
        return cls(
            parts=parts,
            uncounted=dict(uncounted.most_common()),
            notes=tuple(_notes(model)),
            attention=dict(+attention),
            left_out=left_out,
            left_out_flops=_flops_left_out(model),
            plan=TimingPlan.of(model),
            why_no_flops=model.trace.metadata.why_no_flops,
            why_incomplete=counts.why_incomplete(missing, model.trace.runs),
            saved_flops=sum(x.repeats * x.saved_flops for run in model.trace.runs for x in model.calls_in(run)),
        )

    @property
    def flops(self) -> int:
        """The FLOPs of all parts."""
        return sum(part.flops for part in self.parts.values())

    @property
    def parameters(self) -> int:
        """The parameters that all parts used."""
        return sum(part.parameters for part in self.parts.values())

    @property
    def working_parts(self) -> list[str]:
        """The parts with FLOPs, except for the work outside modules."""
        return [name for name, part in self.parts.items() if part.flops and name != LOOSE]

    def describe_parts(self) -> str:
        """Name the parts that the figures cover, and those that they leave out."""
        names = ", ".join(f"the work {name}" if name == LOOSE else name for name in self.parts) or "nothing"
        return f"{names}, but not {', '.join(self.left_out)}" if self.left_out else names


def _count_parts(model: ScriptModel) -> dict[str, PartCount]:
    """Count each part. A weight counts once, in the first part that used it."""
    types: dict[str, str] = {}
    of_runs = defaultdict[str, list[tuple[float, FlopCount]]](list)
    parameters = defaultdict[str, list[tuple[str, int]]](list)
    seen: set[frozenset[Hashable]] = set()
    for run, identities in zip(model.trace.runs, identify_weights(model.trace.runs), strict=True):
        by_part = defaultdict[str, list[Call]](list)
        for call in model.calls_in(run):
            by_part[model.parts[call.caller.key]].append(call)
        live_bytes = run.live_bytes()
        for part, calls in by_part.items():
            types.setdefault(part, calls[0].caller.type)
            of_runs[part].append((1, counts.count_calls(calls, live_bytes)))
            for weights, module, size in counts.used_weights(run, calls):
                if (identity := frozenset(identities[weight] for weight in weights)) not in seen:
                    seen.add(identity)
                    parameters[part].append((module, size))
    return {
        part: PartCount(kind, counts.with_parameters(counts.repeated(of_runs[part]), parameters[part]))
        for part, kind in types.items()
    }


def _attention_without_frames(model: ScriptModel) -> Counter[str]:
    """Return the FLOPs of the attention that does not depend on the frames, such as a text encoder's, by kind."""
    attention = Counter[str]()
    for call in (call for run in model.trace.runs if run.has_input for call in model.calls_in(run)):
        for step in (step for step in call.steps if not step.depends_on_input):
            attention[step.attention_kind] += call.repeats * step.attention_flops
    return attention


def _flops_left_out(model: ScriptModel) -> dict[str, int]:
    calls = [call for run in model.trace.runs for call in run.calls]
    by_reason = Counter(counts.flops_for_weights(calls))
    for call in calls:
        if reason := model.left_out.get(call.caller.key):
            flops = call.repeats * sum(step.flops for step in call.steps)
            by_reason["excluded parts" if reason == EXCLUDED else reason] += flops
    return dict(+by_reason)


def _describe_left_out(model: ScriptModel) -> Iterator[str]:
    kept = set(model.parts.values())
    names = defaultdict[str, dict[str, None]](dict)
    for key, reason in model.left_out.items():
        caller = model.callers[key]
        if caller.has_cost or (caller.has_weights and reason != LOADING):
            is_layer = caller.part in kept and (caller.record.is_nested or reason == EXCLUDED)
            names[reason][caller.name if is_layer else caller.part] = None
    yield from (f"{' and '.join(parts)} ({reason})" for reason, parts in names.items())


def _notes(model: ScriptModel) -> Iterator[str]:
    yield from model.trace.metadata.notes
    yield from counts.notes_on(model.trace.runs)
    if model.trace.metadata.why_no_flops:
        yield "The parameters are all those of the called modules. Work outside modules is not timed."
    if (processes := sum(bool(model.calls_in(run)) for run in model.trace.runs)) > 1:
        yield f"The FLOPs are the sum over {processes} processes."
    if names := model.possible_warm_ups():
        yield (
            f"Warning: all calls of {', '.join(names)} count. Warm-up calls could not be recognised, because no "
            "output frames were seen to leave torch."
        )


def forecast_script(model: ScriptModel, count: ScriptCount, gpus: Sequence[Gpu]) -> list[Forecast]:
    """Return the estimates of a script for some GPUs. Raises UserError if its model never used the GPU."""
    trace: Trace = model.trace
    steps = (step for run in trace.runs for call in model.calls_in(run) for step in call.steps)
    if gpus and not any(storage.device == GPU for step in steps for storage in step.results):
        if not trace.metadata.gpus:
            raise UserError(
                f"the trace of {trace.metadata.title} was recorded without a GPU; record it again with --gpu"
            )
        raise UserError("the script runs its model on the CPU; add its own option for CUDA to the command")
    check_has_seen(trace, gpus)
    whole = FlopCount(count.flops, {"": count.flops}, parameters=count.parameters)
    scopes = [model.scope_of(run) for run in trace.runs]
    forecasts = []
    for gpu in gpus:
        estimates = [estimate_run(scope, FlopCount(0, {}), gpu) for scope in scopes]
        lives = [range(recording.start, recording.end) for recording in trace.recordings]
        summed = counts.repeated([(1, estimate) for estimate in estimates])
        combined = beside_each_other(list(zip(lives, estimates, strict=True)), summed)
        forecasts.append(Forecast(gpu=gpu, count=replace(combined, **vars(whole)), trace=trace, scopes=scopes))
    return forecasts
