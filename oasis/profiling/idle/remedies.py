"""What would lower the part of a peak that is in use. Each rule claims some tensors, which later rules then skip."""

import itertools
from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Sequence
from typing import NamedTuple

from oasis.core.runs.formatting import list_names
from oasis.profiling.gpu.estimate import WORKSPACE
from oasis.profiling.idle.peak import ARRAYS, IMAGES, TENSORS, WEIGHTS, Peak, PeakRow, format_bytes, short_line
from oasis.profiling.idle.spans import Usages
from oasis.profiling.trace.records import ATTENTION, GPU, Line
from oasis.profiling.trace.steps import Run, Step, Storage

SCORES, PILE, WAITING, ACTIVATIONS = "attention scores", "piles up", "waits for a late read", "activations"
SMALLEST_SHARE = 0.1
"""A remedy must concern this share of the memory that is in use at the peak."""
DOMINANT_SHARE = 1 / 3
"""The activations of a stage dominate from this share on."""
SMALLEST_PILE = 4
"""So many tensors from one line of one module are a pile."""
LATE_STEPS = 100
"""A tensor waits if no operator touches it for this many steps."""
MAX_HOLDERS = 3
"""How many holders a remedy names, each with its bytes."""


class Remedy(NamedTuple):
    """A change that lowers memory that is in use. It promises no peak, so record the changed script.

    Attributes:
        kind: "attention scores", "piles up", "waits for a late read" or "activations".
        bytes: How much of the peak it concerns.
        line: The line that made the largest of those tensors.
        advice: What holds that memory, and what to change.
        is_exact: Whether the output stays bit-identical.
    """

    kind: str
    bytes: int
    line: Line | None
    advice: str
    is_exact: bool


def find_remedies(usages: Usages, peak: Peak, idle: Collection[Storage]) -> list[Remedy]:
    """Return the remedies for a peak at which some storages are `idle`."""
    if peak.step is None:
        return []
    rules = _Rules(usages, peak, peak.step, idle)
    return [*rules.scores(), *rules.piles(), *rules.waiting(), *rules.activations()]


def find_host_remedies(peak: Peak, *, is_on_gpu: bool) -> list[Remedy]:
    """Return what piles up in the host's RAM. The tensors of a model that runs on the CPU have their own remedies."""
    kinds = (TENSORS, ARRAYS, IMAGES) if is_on_gpu else (ARRAYS, IMAGES)
    remedies = []
    for row in (row for row in peak.rows if row.kind in kinds):
        piled = [storage for pile in _piles_among(row.storages) for storage in pile]
        if _size(piled) >= SMALLEST_SHARE * peak.bytes and piled:
            advice = (
                f"{len(piled)} {row.kind} pile up in the host's RAM ({row.holder}). Read and write the video in "
                "chunks, instead of holding it whole."
            )
            remedies.append(Remedy(PILE, _size(piled), row.line, advice, is_exact=True))
    return remedies[:1]


class _Rules:
    """The rules for one peak. `_left` has the row of each storage that no rule has claimed."""

    def __init__(self, usages: Usages, peak: Peak, step: Step, idle: Collection[Storage]) -> None:
        self._usages = usages
        self._run = usages.scope.run
        self._step = step
        self._in_use = peak.bytes - _size(idle)
        self._workspace = sum(row.bytes for row in peak.rows if row.holder == WORKSPACE)
        rows = (row for row in peak.rows if row.kind != WEIGHTS)
        self._left: dict[Storage, PeakRow] = {x: row for row in rows for x in row.storages if x.maker and x not in idle}

    def _is_large(self, size: int, share: float = SMALLEST_SHARE) -> bool:
        return size > 0 and size >= share * self._in_use

    def _claim(self, storages: Sequence[Storage]) -> tuple[int, Line, str]:
        """Take some storages from the later rules. Return their bytes, and the line and holder of the largest."""
        largest = max(storages, key=lambda storage: storage.bytes)
        assert largest.maker is not None
        holder = self._left[largest].holder
        for storage in storages:
            del self._left[storage]
        return _size(storages), largest.maker.line, holder

    def scores(self) -> Iterator[Remedy]:
        """Attention stores its scores, because it is written out, or because torch has no fused kernel for it."""
        scores = [storage for storage in _stored_scores(self._run) if storage in self._left]
        if self._is_large(_size(scores)):
            size, line, _ = self._claim(scores)
            advice = (
                f"The attention at {short_line(line)} stores its scores. A fused kernel, such as "
                "scaled_dot_product_attention, does not, and changes the output only by rounding."
            )
            yield Remedy(SCORES, size, line, advice, is_exact=False)
        if self._step.operator.name == ATTENTION and self._is_large(self._workspace):
            advice = (
                f"torch stores the scores at {short_line(self._step.line)}, because this GPU has no fused kernel for "
                "these arguments. Use float16, or attend in chunks of queries."
            )
            yield Remedy(SCORES, self._workspace, self._step.line, advice, is_exact=False)
            self._workspace = 0

    def piles(self) -> Iterator[Remedy]:
        """The same line has made many of the tensors, as in a loop over the frames."""
        by_holder = self._by_holder(itertools.chain(*_piles_among(self._left)))
        for piled in (storages for storages in by_holder if self._is_large(_size(storages))):
            size, line, holder = self._claim(piled)
            advice = f"{len(piled)} tensors from {short_line(line)} pile up ({holder}). {self._parking()}"
            yield Remedy(PILE, size, line, advice, is_exact=True)

    def waiting(self) -> Iterator[Remedy]:
        """No operator touches some tensors for a long time around the peak."""
        waiting = [storage for storage in self._left if self._wait_of(storage) >= LATE_STEPS]
        if not self._is_large(_size(waiting)):
            return
        claims = sorted(map(self._claim, self._by_holder(waiting)), key=lambda claim: -claim[0])
        shares = [f"{format_bytes(size)} in {_with_line(holder, line)}" for size, line, holder in claims]
        advice = f"Tensors wait for a late read: {list_names(shares, MAX_HOLDERS)}. {self._parking()}"
        yield Remedy(WAITING, _size(waiting), claims[0][1], advice, is_exact=True)

    def _by_holder(self, storages: Iterable[Storage]) -> list[list[Storage]]:
        groups = defaultdict[str, list[Storage]](list)
        for storage in storages:
            groups[self._left[storage].holder].append(storage)
        return list(groups.values())

    def _wait_of(self, storage: Storage) -> int:
        """Return the steps between the last touch before the peak and the next one, or 0 if there is none."""
        usage = self._usages.of.get(storage)
        indices = [step.index for step in usage.touches] if usage else []
        gaps = (later - earlier for earlier, later in itertools.pairwise(indices) if earlier < self._step.index < later)
        return next(gaps, 0)

    def _parking(self) -> str:
        if self._run.device == GPU:
            return "Move them to the host with .cpu(), and back only when they are read."
        return "Write them to a file, or process the clip in chunks."

    def activations(self) -> Iterator[Remedy]:
        """Most of the rest belongs to the running stage."""
        stages, step = self._usages.stages, self._step
        own = [x for x in self._left if x.maker and stages.running_unit(x.maker) == stages.running_unit(step)]
        size = _size(own) + self._workspace
        if self._usages.scope.part_of(step) is None or not self._is_large(size, DOMINANT_SHARE):
            return
        switch = _switch_at(self._run, step)
        how = f"Call {switch}" if switch else "Give it tiles, or fewer frames at once"
        advice = f"The activations of {stages.part_of(step) or 'the model'} dominate. {how}."
        yield Remedy(ACTIVATIONS, size, step.line, advice, is_exact=False)


def _with_line(holder: str, line: Line) -> str:
    return holder if holder.endswith(short_line(line)) else f"{holder} (from {short_line(line)})"


def _size(storages: Iterable[Storage]) -> int:
    return sum(storage.bytes for storage in storages)


def _piles_among(storages: Iterable[Storage]) -> list[list[Storage]]:
    groups = defaultdict[object, list[Storage]](list)
    for storage in storages:
        groups[storage.maker and (storage.maker.line, storage.maker.module, storage.bytes)].append(storage)
    return [group for group in groups.values() if len(group) >= SMALLEST_PILE]


def _stored_scores(run: Run) -> set[Storage]:
    """Return the tensors of scores of all attention that is written out."""
    products = (step for step in run.steps if step.attention_flops and step.operator.name in ("bmm", "baddbmm", "mm"))
    return {storage for step in products for storage in _scores_before(step)}


def _scores_before(product: Step) -> Iterator[Storage]:
    """Yield the tensors between the two products of attention, given the second one."""
    elements = max(layout.elements for layout in product.operator.operands)
    pending = [product]
    while pending:
        reader = pending.pop()
        for storage, layout, writer in zip(reader.operands, reader.operator.operands, reader.writers, strict=False):
            if layout.elements == elements and writer is not None:
                yield storage
                pending += [] if writer.operator.flops else [writer]


def _switch_at(run: Run, step: Step) -> str:
    """Return the library's switch for tiles that a snapshot found in the call of a step."""
    calls = ((snapshot.switch, run.moments[snapshot.moment]) for snapshot in run.snapshots if snapshot.switch)
    same = (
        switch for switch, index in calls if index < len(run.steps) and run.steps[index].call.caller is step.call.caller
    )
    return next(same, "")
