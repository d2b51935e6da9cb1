"""What one process did: its steps, which know their storages, their modules and their sources."""

from __future__ import annotations

import bisect
import enum
import itertools
from collections import Counter, defaultdict
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from oasis.profiling.kinds import AUTOENCODER
from oasis.profiling.names import joined
from oasis.profiling.trace import records
from oasis.profiling.trace.records import CPU, GPU, NONE, Caller, Holder, Line, Operator

Weights = frozenset[int]
"""The numbers of the parameters from which a tensor was computed. It is empty for an activation."""
NO_WEIGHTS: Weights = frozenset()


class Dependence(enum.IntEnum):
    """Whether values depend on the frames. A result has the highest dependence among its operands."""

    CONSTANT = 0
    UNKNOWN = 1
    INPUT = 2


@dataclass(eq=False, slots=True)
class Storage:
    """The memory behind a tensor and its views.

    Attributes:
        born: The index of the first step at which it is alive.
        freed: The index of the first step at which it is not, or None if it outlives the run.
        origin: Where it came from, such as `records.CHECKPOINT`, or "" if it is only the result of an operator.
        weights: The parameters that it holds, or that it was computed from without any activation.
        buffer: The number of the `records.Weight` of the buffer that it holds.
        dependence: That of its last values.
        is_shared: Whether code outside torch can read and write it.
        maker: The step that allocated it, unless it came from outside the operators.
        writer: The last step that wrote to it.
        first_moment: The first of the `Run.moments` at which it is alive.
        end_moment: The first at which it is not, or None if it outlives the run.
        holders: Its holders from some moments on, in their order.
    """

    bytes: int
    device: str
    born: int
    freed: int | None = None
    origin: str = ""
    weights: Weights = NO_WEIGHTS
    buffer: int = NONE
    dependence: Dependence = Dependence.CONSTANT
    is_shared: bool = False
    maker: Step | None = None
    writer: Step | None = None
    first_moment: int = 0
    end_moment: int | None = None
    holders: tuple[tuple[int, tuple[Holder, ...]], ...] = ()

    def holders_at(self, moment: int) -> tuple[Holder, ...] | None:
        """Return what the last snapshot up to a moment found, or else the next one; None if no snapshot saw it."""
        earlier = [holders for start, holders in self.holders if start <= moment]
        return earlier[-1] if earlier else next((holders for _, holders in self.holders), None)

    def is_alive_at(self, index: int) -> bool:
        """Return whether it is allocated while a step runs."""
        return self.born <= index and (self.freed is None or index < self.freed)


@dataclass(eq=False, slots=True)
class Call:
    """One call that the program made to torch.

    Attributes:
        steps: The steps that it ran, except in nested calls.
        repeats: How often it counts. A call that a CUDA graph captured counts once for each replay.
        within: The key of the compiled function or the CUDA graph that hides it in a timed run, or "".
        module_calls: The calls of modules within it.
        used: The weights that it used where no operator shows them.
        owners: The names of the modules that hold each weight, relative to the called module.
        saved_flops: The FLOPs that a routing saved in it.
    """

    caller: Caller
    signature: str = ""
    steps: list[Step] = field(default_factory=list)
    repeats: int = 1
    within: str = ""
    module_calls: list[ModuleCall] = field(default_factory=list)
    used: list[int] = field(default_factory=list)
    owners: dict[int, list[str]] = field(default_factory=dict)
    saved_flops: int = 0

    def owners_of(self, weight: int) -> list[str]:
        """Return the names, within the part, of the modules that hold a weight."""
        return [joined(self.caller.path, name) for name in self.owners.get(weight, ())]


@dataclass(eq=False, slots=True)
class Step:
    """One execution of an operator.

    Attributes:
        modules: The names of the running modules within the part, the outermost first.
        module: The module that it is charged to. That is the innermost, or a layer whose weight it uses without a call.
        offsets: Where each operand starts in its storage, in elements.
        weights: The weights behind each operand, as far as its values matter.
        writers: The step that last wrote to each such operand, and then to each result that keeps some old values.
        dependence: That of its results.
        is_in_norm: Whether the innermost module is a norm.
        is_on_weights: Whether it works on weights alone, as a cast or a layer on learned queries does.
        computes_weights: Whether its results also serve only as weights, as when training branches are folded.
        overwrites_weight: Whether it writes to a weight outside the call of a module, as loading does.
        is_repeatable: Whether running it again, with no other step in between, is sure to give the same values.
        attention_flops: The FLOPs of the attention that it completes, without the projections.
        is_multiply_add: Whether it is an elementwise product that is only summed.
    """

    index: int
    operator: Operator
    line: Line
    user_line: Line
    call: Call
    modules: tuple[str, ...]
    module: str
    operands: tuple[Storage, ...]
    offsets: tuple[int, ...]
    weights: tuple[Weights, ...]
    writers: tuple[Step | None, ...]
    results: tuple[Storage, ...]
    dependence: Dependence = Dependence.CONSTANT
    is_in_norm: bool = False
    is_on_weights: bool = False
    computes_weights: bool = False
    overwrites_weight: bool = False
    is_repeatable: bool = False
    attention_flops: int = 0
    is_multiply_add: bool = False

    @property
    def reads(self) -> tuple[Storage, ...]:
        """The operands whose values it reads."""
        return self.operands if self.operator.reads_first_operand else self.operands[1:]

    @property
    def depends_on_input(self) -> bool:
        """Whether its results may depend on the frames."""
        return self.dependence > Dependence.CONSTANT

    @property
    def flops(self) -> int:
        """The FLOPs that count. Those that compute weights do not, because deployment does that once."""
        if self.computes_weights:
            return 0
        return 2 * self.operator.results[0].elements if self.is_multiply_add else self.operator.flops or 0

    @property
    def attention_kind(self) -> str:
        """The `oasis.profiling.kinds.AttentionKind` of a step that is part of attention."""
        names = f"{self.call.caller.part} {self.call.caller.type} {self.module}"
        if self.operator.attention == "routable" and AUTOENCODER.search(names):
            return "autoencoder"
        return self.operator.attention or "explicit"


class Snapshot(NamedTuple):
    """A search for the holders of all storages, at one of the `Run.moments`. See `records.Snapshot`."""

    moment: int
    line: Line
    switch: str


class Value(NamedTuple):
    """A tensor: the index of the last step that wrote to it, and its shape."""

    writer: int | None
    shape: tuple[int, ...]


@dataclass(eq=False, slots=True)
class ModuleCall:
    """One call of a module.

    Attributes:
        steps: The indices of the steps between its start and its end.
        input: Its argument, if that is a single tensor.
        output: Its result, if that is a single tensor.
        returned: The storages of all tensors that it returned, each with its last writer.
    """

    name: str
    steps: range
    input: Value | None = None
    output: Value | None = None
    returned: Sequence[tuple[Storage, Step | None]] = ()


@dataclass(eq=False)
class Run:
    """What one process did.

    Attributes:
        modules: The modules of each tree.
        weights: The last record of each weight, by its number.
        kept_pairs: The query-key pairs that the masks of attention kept, by kernel and rule.
        masked_pairs: All pairs of those calls.
        assumptions: The lines of each kind of assumption.
        opaque_steps: The steps around which code ran that may read and write any tensor, in their order.
        backward: The first step of a backward pass.
        torch: The release of torch, or () if it is not known.
        moments: For each step and each snapshot, in their order, the number of steps before it.
        snapshots: The searches for holders.
    """

    steps: list[Step] = field(default_factory=list)
    storages: list[Storage] = field(default_factory=list)
    calls: list[Call] = field(default_factory=list)
    modules: dict[int, list[records.Module]] = field(default_factory=lambda: defaultdict(list))
    weights: dict[int, records.Weight] = field(default_factory=dict)
    kept_pairs: Counter[tuple[str, str]] = field(default_factory=Counter)
    masked_pairs: Counter[tuple[str, str]] = field(default_factory=Counter)
    assumptions: dict[str, list[Line]] = field(default_factory=lambda: defaultdict(list))
    opaque_steps: list[Step] = field(default_factory=list)
    backward: Step | None = None
    torch: tuple[int, ...] = ()
    moments: list[int] = field(default_factory=list)
    snapshots: list[Snapshot] = field(default_factory=list)

    def moment_of(self, index: int) -> int:
        """Return the position of a step among the `moments`."""
        return bisect.bisect_right(self.moments, index) - 1

    @property
    def unknown_masks(self) -> list[str]:
        """The attention kernels whose sparse masks had no values, so that their FLOPs are not known."""
        return [kernel for kernel, rule in self.kept_pairs if rule == "unknown"]

    @property
    def has_input(self) -> bool:
        """Whether the frames were seen to reach a layer. Otherwise a constant may be a stand-in for them."""
        return any(step.dependence == Dependence.INPUT and step.flops for step in self.steps)

    def last_opaque_step(self, storage: Storage) -> Step | None:
        """Return the last step at which unknown code may have touched a storage. That code may also have freed it."""
        end = len(self.steps) if storage.freed is None else storage.freed
        position = bisect.bisect_right(self.opaque_steps, end, key=lambda step: step.index)
        step = self.opaque_steps[position - 1] if position else None
        return step if step and step.index >= storage.born else None

    @property
    def device(self) -> str:
        """The device whose memory counts: the GPU if any tensor is there, and otherwise the CPU."""
        return GPU if any(storage.device == GPU for storage in self.storages) else CPU

    def live_bytes(self, storages: Iterable[Storage] | None = None) -> list[int]:
        """Return the bytes that are alive at each step: those of some storages, or of all on the `device`."""
        if storages is None:
            device = self.device
            storages = (storage for storage in self.storages if storage.device == device)
        changes = [0] * (len(self.steps) + 1)
        for storage in storages:
            changes[storage.born] += storage.bytes
            changes[-1 if storage.freed is None else storage.freed] -= storage.bytes
        return list(itertools.accumulate(changes[:-1]))
