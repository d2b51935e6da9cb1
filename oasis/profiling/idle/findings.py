"""Group the idle spans of a trace into findings, and give the peak memory that remains after each."""

import functools
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

import numpy as np

from oasis.errors import UserError
from oasis.profiling.data_sheet import Gpu
from oasis.profiling.gpu.estimate import Launches, Scope
from oasis.profiling.gpu.rates import TRANSFER_BYTES
from oasis.profiling.idle import advice
from oasis.profiling.idle import spans as kinds
from oasis.profiling.idle.peak import NO_PEAK, Peak, PeakReader, PeakRow
from oasis.profiling.idle.remedies import ACTIVATIONS, Remedy, find_host_remedies, find_remedies
from oasis.profiling.idle.spans import Span, Usages
from oasis.profiling.idle.stages import Stages
from oasis.profiling.trace import legacy, records
from oasis.profiling.trace.model import SUMMED, Trace
from oasis.profiling.trace.records import GPU, Line

SMALLEST_SHARE = 0.01
"""Findings, and savings, below this share of the peak are not listed."""
REMEDY_SHARE = 0.05
"""The same for remedies, which are more work."""


@dataclass(frozen=True, kw_only=True)
class Finding:
    """Memory that one line of code, or one part's weights, holds without need.

    Attributes:
        kind: "never read", "held after the last read", "partly read", "idle weights" or "converted after the upload".
        part: The part of the model that made the tensors, or whose weights they are.
        bytes: The most idle bytes at once, while the run is above its needed peak.
        peak_after: The peak that remains once this and all earlier findings are removed.
        made_at: The line that made the largest of the tensors, if an operator did.
        user_line: The user's own line at that moment. It differs from `made_at` if that is a library's.
        last_read_at: The line that last read that tensor.
        last_read_user_line: The user's own line at that read.
        holder: The variables that hold the tensors, or the layers of the weights; "" if that is not known.
        needed_again: When the memory is needed after this run, or "" if it is free to remove.
        transfer_seconds: The estimated time that moving idle weights adds to each clip.
        advice: What to change.
        spans: When its bytes are idle.
    """

    kind: str
    part: str
    bytes: int
    peak_after: int
    made_at: Line | None
    user_line: Line | None
    last_read_at: Line | None
    needed_again: str
    transfer_seconds: float
    advice: str
    last_read_user_line: Line | None = None
    holder: str = ""
    spans: Sequence[Span] = field(default=(), repr=False, compare=False)


@dataclass(frozen=True, kw_only=True, eq=False)
class IdleMemory:
    """How much of the memory of a run is needed, and where the rest is.

    Attributes:
        peak_bytes: The peak as the code is written.
        needed_bytes: The peak if all idle memory is freed.
        resident_bytes: The peak if weights and caches that the next clip needs stay where they are.
        findings: In the order in which to follow them. Each lowers the peak, at the latest with the next ones.
        is_on_gpu: Whether the memory is that of a GPU, and not of the CPU.
        in_use: The bytes in use at each step.
        idle: The idle bytes at each step, by kind.
        stages: Each stage with its steps.
        warnings: What may make the findings incomplete or wrong.
        peak: What the peak consists of.
        host: What the peak of a script's RAM consists of.
        host_data: The same for its peak without weights.
        remedies: What would lower the memory that is in use.
    """

    peak_bytes: int
    needed_bytes: int
    resident_bytes: int
    findings: Sequence[Finding]
    is_on_gpu: bool
    in_use: np.ndarray = field(repr=False)
    idle: Mapping[str, np.ndarray] = field(repr=False)
    stages: Sequence[tuple[str, range]] = field(repr=False)
    warnings: Sequence[str] = ()
    peak: Peak = NO_PEAK
    host: Peak = NO_PEAK
    host_data: Peak = NO_PEAK
    remedies: Sequence[Remedy] = ()

    @property
    def peak_rows(self) -> list[PeakRow]:
        """The rows of the GPU's peak, and then those of the host's."""
        return [*(self.peak.rows if self.is_on_gpu or not self.host.rows else ()), *self.host.rows]

    def peak_without(self, findings: Iterable[Finding]) -> int:
        """Return the peak that remains if only some findings are followed."""
        return _peak(self.in_use - sum(self._idle_by_finding[self.findings.index(finding)] for finding in findings))

    @functools.cached_property
    def _idle_by_finding(self) -> list[np.ndarray]:
        return [_bytes_by_step(finding.spans, len(self.in_use)) for finding in self.findings]


class _Group(NamedTuple):
    """What the spans of one finding share."""

    kind: str
    part: str
    line: Line | None
    needed_again: str
    is_weight: bool
    cause: str

    @property
    def name(self) -> str:
        """What a finding shows as its part."""
        return self.part or ("unnamed weights" if self.is_weight else "outside the parts")


def find_idle_memory(trace: Trace, scopes: Sequence[Scope], other_bytes: int = 0, gpu: Gpu | None = None) -> IdleMemory:
    """Analyse the process, or the call of a module, that has the highest peak.

    Args:
        trace: The trace.
        scopes: What belongs to the model in each of its runs.
        other_bytes: What other processes hold on the GPU meanwhile.
        gpu: The GPU, whose kernels take memory too.

    Returns:
        The needed peak and the findings.

    Raises:
        UserError: If the trace does not show the whole run.
    """
    metadata = trace.metadata
    if metadata.why_no_flops:
        raise UserError(f"the memory of {metadata.title} cannot be analysed, because {metadata.why_no_flops}")
    if metadata.combination != SUMMED:
        raise UserError(
            f"the costs of {metadata.title} were {metadata.combination} from smaller clips, which does not show its "
            "memory; pass the model itself to `oasis memory`"
        )
    on_gpu = [scope for scope in scopes if scope.run.device == GPU]
    scope, in_use = max(((scope, _in_use(scope, gpu)) for scope in on_gpu or scopes), key=lambda pair: _peak(pair[1]))
    in_use += other_bytes
    stages = Stages(scope, metadata.prefix)
    has_unseen_threads = legacy.has_unseen_threads(trace.runs)
    usages = Usages(scope, stages)
    spans = [] if has_unseen_threads else _useful(usages.spans(), in_use)
    idle = {kind: _bytes_by_step((span for span in spans if span.kind == kind), len(in_use)) for kind in kinds.KINDS}
    needed = in_use - sum(idle.values())
    free = _bytes_by_step((span for span in spans if span.needed_again != kinds.NEXT_CLIP), len(in_use))
    groups = _grouped(spans, stages)
    by_group = _findings(groups, in_use, needed, usages)
    if len(by_edit := _joined_by_edit(groups, by_group)) < len(groups):
        by_group = _findings(by_edit, in_use, needed, usages)
    findings = tuple(by_group.values())
    reader = PeakReader(scope, stages)
    peak = reader.device_peak(in_use, int(in_use.argmax()), other_bytes) if len(in_use) else NO_PEAK
    remedies = _remedies(usages, reader, spans, in_use, other_bytes) if len(in_use) else []
    host = host_data = NO_PEAK
    if scope.is_script and scope.run.snapshots:
        host, host_data = reader.host_peak(), reader.host_peak(with_weights=False)
    is_beside_the_peak = on_gpu or host.bytes > (1 + SMALLEST_SHARE) * peak.bytes
    if is_beside_the_peak and host_data.bytes >= REMEDY_SHARE * max(host.bytes, peak.bytes):
        remedies = [*find_host_remedies(host_data, is_on_gpu=bool(on_gpu)), *remedies]
    return IdleMemory(
        peak_bytes=_peak(in_use),
        needed_bytes=min([_peak(needed), *(finding.peak_after for finding in findings)]),
        resident_bytes=min(_peak(in_use), _peak(in_use - free)),
        findings=findings,
        is_on_gpu=bool(on_gpu),
        in_use=in_use,
        idle=idle,
        stages=stages.intervals,
        warnings=tuple(_warnings(trace, usages, in_use, has_unseen_threads=has_unseen_threads)),
        peak=peak,
        host=host,
        host_data=host_data,
        remedies=remedies,
    )


def _remedies(
    usages: Usages, reader: PeakReader, spans: Sequence[Span], in_use: np.ndarray, other_bytes: int
) -> list[Remedy]:
    """Return the remedies for the peak that remains without idle memory, and for the stage of today's peak."""

    def remedies_at(at: int) -> list[Remedy]:
        idle = {span.storage for span in spans if at in span.steps}
        found = find_remedies(usages, reader.device_peak(in_use, at, other_bytes), idle)
        return [remedy for remedy in found if remedy.bytes >= REMEDY_SHARE * _peak(in_use)]

    today, remaining = int(in_use.argmax()), int((in_use - _bytes_by_step(spans, len(in_use))).argmax())
    remedies = remedies_at(remaining)
    steps, stages = usages.scope.run.steps, usages.stages
    if stages.part_of(steps[today]) != stages.part_of(steps[remaining]):
        remedies += [remedy for remedy in remedies_at(today) if remedy.kind == ACTIVATIONS]
    return sorted(remedies, key=lambda remedy: (not remedy.is_exact, -remedy.bytes))


def _in_use(scope: Scope, gpu: Gpu | None) -> np.ndarray:
    """Return the bytes in use at each step, as the GPU estimate counts them."""
    run = scope.run
    device = run.device
    storages = [storage for storage in scope.storages if storage.device == device]
    sizes = Launches(gpu, run).bytes_in_use(run, storages) if device == GPU else run.live_bytes(storages)
    in_use = np.array(sizes, dtype=np.int64)
    if not scope.is_script:
        in_use[[step.index for step in run.steps if scope.part_of(step) is None]] = 0
    return in_use


def _peak(by_step: np.ndarray) -> int:
    return int(by_step.max(initial=0))


def _bytes_by_step(spans: Iterable[Span], steps: int) -> np.ndarray:
    changes = np.zeros(steps + 1, dtype=np.int64)
    for span in spans:
        changes[span.steps.start] += span.bytes
        changes[span.steps.stop] -= span.bytes
    return changes[:-1].cumsum()


def _useful(spans: list[Span], in_use: np.ndarray) -> list[Span]:
    """Leave out the partly read tensors if the copies of their parts would raise the peak."""
    others = [span for span in spans if span.kind != kinds.PARTLY_READ]
    return min(spans, others, key=lambda chosen: _peak(in_use - _bytes_by_step(chosen, len(in_use))))


def _grouped(spans: Iterable[Span], stages: Stages) -> dict[_Group, list[Span]]:
    groups = defaultdict[_Group, list[Span]](list)
    for span in spans:
        maker = span.storage.maker
        if span.kind == kinds.IDLE_WEIGHTS:
            part, line = span.unit or stages.owner_of(span.storage), None
        elif span.is_weight:
            part, line = stages.owner_of(span.storage), maker.user_line if maker else None
        elif maker is None:
            part, line = "", None
        else:
            part, line = stages.part_of(maker), None if span.cause else maker.line
        groups[_Group(span.kind, part, line, span.needed_again, span.is_weight, span.cause)].append(span)
    return groups


def _joined_by_edit(
    groups: Mapping[_Group, list[Span]], findings: Mapping[_Group, Finding]
) -> dict[_Group, list[Span]]:
    """Join the groups that one edit frees, because they have the same holder, last read and advice."""
    joined = dict(groups)
    first_groups: dict[object, _Group] = {}
    for group, finding in findings.items():
        if finding.kind == kinds.HELD and finding.holder and not group.is_weight:
            edit = (finding.part, finding.holder, finding.last_read_at, finding.advice)
            first = first_groups.setdefault(edit, group)
            if first != group:
                joined[first] = joined[first] + joined.pop(group)
    return joined


def _findings(
    groups: Mapping[_Group, Sequence[Span]], in_use: np.ndarray, needed: np.ndarray, usages: Usages
) -> dict[_Group, Finding]:
    findings = {}
    is_above = in_use > _peak(needed)
    is_on_gpu = usages.scope.run.device == GPU
    for group, at, peak_after in _in_useful_order(groups, in_use):
        spans = groups[group]
        idle = _bytes_by_step(spans, len(in_use))
        at_peak = sorted((span for span in spans if at in span.steps), key=lambda span: -span.bytes)
        holders = () if group.is_weight else advice.holders_of(spans, at, usages.scope.run)
        findings[group] = Finding(
            kind=group.kind,
            part=group.name,
            bytes=max(_peak(idle[is_above]), int(idle[at])),
            peak_after=peak_after,
            **_lines_of(at_peak[0]),
            holder=advice.layers_of(at_peak, usages) if group.is_weight else advice.describe_holders(holders),
            needed_again=group.needed_again,
            transfer_seconds=_transfer_seconds(idle) if is_on_gpu and group.kind == kinds.IDLE_WEIGHTS else 0.0,
            advice=advice.advice_on(at_peak[0], group.part, holders, is_on_gpu=is_on_gpu),
            spans=spans,
        )
    return findings


def _lines_of(span: Span) -> dict[str, Line | None]:
    maker, last_read = span.storage.maker, span.last_read
    return {
        "made_at": maker.line if maker else None,
        "user_line": maker.user_line if maker else None,
        "last_read_at": last_read.line if last_read else None,
        "last_read_user_line": last_read.user_line if last_read else None,
    }


def _in_useful_order(groups: Mapping[_Group, Sequence[Span]], in_use: np.ndarray) -> list[tuple[_Group, int, int]]:
    """Remove the largest group that is idle at the peak, again and again, and a free one before any other.

    Returns:
        Each group with the step of the peak before it, and the peak after it. The last ones are left out if they do
        not lower the peak.
    """
    smallest = SMALLEST_SHARE * _peak(in_use)
    left = {
        group: np.array([(x.steps.start, x.steps.stop, x.bytes) for x in spans]).T for group, spans in groups.items()
    }
    chosen: list[tuple[_Group, int, int]] = []
    remaining = in_use
    while left:
        at = int(remaining.argmax())
        sizes = {group: size[(start <= at) & (at < stop)].sum() for group, (start, stop, size) in left.items()}
        large = [group for group in left if sizes[group] >= smallest]
        if not large:
            break
        group = max(large, key=lambda group: (group.needed_again != kinds.NEXT_CLIP, sizes[group]))
        del left[group]
        lowered = remaining - _bytes_by_step(groups[group], len(in_use))
        if _peak(lowered) <= _peak(remaining):  # the copy of a part that is read may set a new peak
            remaining = lowered
            chosen.append((group, at, _peak(remaining)))
    peaks = [_peak(in_use), *(peak for _, _, peak in chosen)]
    return chosen[: next(count for count, peak in enumerate(peaks) if peak < peaks[-1] + max(smallest, 1))]


def _transfer_seconds(idle: np.ndarray) -> float:
    """Return the time in which weights move to the GPU and back, once for each interval in which they are used."""
    is_idle = idle > idle.max() / 2
    uses = np.count_nonzero(is_idle[:-1] & ~is_idle[1:])
    return 2 * max(1, int(uses)) * int(idle.max()) / TRANSFER_BYTES


def _warnings(trace: Trace, usages: Usages, in_use: np.ndarray, *, has_unseen_threads: bool) -> Iterator[str]:
    """Yield what is not known, and what rules some advice out."""
    run = usages.scope.run
    yield from (note for note in trace.metadata.notes if trace.metadata.is_script or note.startswith("Warning"))
    if not run.snapshots and _peak(in_use) >= 2**20:
        yield "This trace has neither holders nor the host's RAM. To see them, record it again with `oasis memory`."
    for line in trace.assumed_at(records.INCOMPLETE_SEARCH)[:1]:
        yield f"At {line}, the variables hold too many objects to search them all, so some holders may be missing."
    if has_unseen_threads:
        yield legacy.UNSEEN_THREADS
    if run.opaque_steps:
        last = run.opaque_steps[-1]
        kernel = (
            "The kernel that fills a tensor" if records.UNINITIALISED in last.operator.traits else last.operator.name
        )
        yield f"{kernel} at {last.line} may read any tensor, so no weight, and no tensor before it, is called idle."
    if run.backward:
        yield f"A backward pass runs at {run.backward.user_line}, so what autograd keeps is not called idle."
    for unit, step in usages.shared_weights.items():
        held = (x for x, usage in usages.of.items() if usage.is_loaded and unit in usages.stages.holders_of(x))
        if sum(storage.bytes for storage in held) >= SMALLEST_SHARE * _peak(in_use):
            yield f"The weights of {unit} are not called idle, because other code uses one of them at {step.line}."
    if trace.metadata.reads_values and not trace.metadata.is_checked:
        yield "The model's branches depend on values. Another branch may read more."
