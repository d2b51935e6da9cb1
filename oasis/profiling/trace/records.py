"""The records of a trace, and the journal to which a process writes them.

A `Line`, `Operator`, `Module`, `Caller` or `Holder` is written once. Other records refer to it by its position among
the records of its type. A storage gets the lowest free number, so that a loop repeats its records.

Records state only what the recorder saw. A new field goes last and has a default, so that stored traces load.
"""

from __future__ import annotations

import functools
import json
import math
import os
import threading
import time
from collections import defaultdict
from typing import Any, NamedTuple, Union

NONE = -1
"""Stands for no number."""
GPU, CPU, PLACEHOLDER = "gpu", "cpu", "meta"
"""The devices. A placeholder is a meta tensor that the program itself made, and takes no memory."""
HOST = "host"
"""The device of a storage that belongs to no tensor, but to an `ARRAY` or an `IMAGE`."""
EXPORT = "export"
"""The name of the operator by which the values of a tensor leave PyTorch, as in `numpy()`."""

# The origins of a storage. One that an operator made, and that no module holds, has none.
PARAMETER, BUFFER = "parameter", "buffer"
CHECKPOINT = "checkpoint"
"""`torch.load` or safetensors returned it."""
LITERAL = "literal"
"""It was made from Python's numbers, as by `torch.tensor([1, 2])`."""
ARGUMENT = "argument"
"""It is an input of the module that is recorded."""
OUTSIDE = "outside"
"""It came from anywhere else, such as NumPy or another process, whose code may go on reading and writing it."""
ARRAY, IMAGE = "array", "image"
"""It is that of a NumPy array or of a PIL image."""

# The traits of an `Operator`.
NONDETERMINISTIC = "nondeterministic"
"""Its results do not follow from its operands, because it draws random numbers or receives from another process."""
UNINITIALISED = "uninitialised"
"""It allocates its result without writing to it."""
OPAQUE = "opaque"
"""It may read and write tensors that are not among its operands, as a custom operator may."""
AUTOGRAD, BACKWARD = "autograd", "backward"
"""Autograd records it for a backward pass; it is part of a backward pass."""
AUTOCAST = "autocast"
"""Autocast runs it, to convert an argument of another operator."""
TF32, CUDNN, FLASH, EFFICIENT, MATH = "tf32", "cudnn", "flash", "efficient", "math"
"""The CUDA backends that its arguments and torch's switches allow. Which of them runs depends on the GPU."""
TRANSPARENT_NAMESPACES = frozenset(
    ("aten", "prims", "quantized", "c10d", "_c10d_functional", "torchvision", "torchao", "bitsandbytes", "oasis")
)
"""The operators of these libraries touch only what their schemas list. All others are `OPAQUE`."""
ATTENTION = "scaled_dot_product_attention"
"""The name of torch's attention where it is one operator, whose kernels are chosen for each GPU."""

# The kinds of an `Assumption`.
OTHER_THREAD = "other thread"
"""Children of a module ran where nothing is recorded."""
ZERO_FRAMES, ZERO_NUMBER = "zero frames", "zero number"
"""A script got zeros in place of a tensor's values, or of a number, which may decide a branch."""
ASKED_ABOUT_GPU = "asked about the GPU"
COMPILED = "compiled"
"""A function or a module that torch would compile ran eagerly."""
NOT_MOVED = "not moved"
"""An assignment to `.data` could not move a tensor to another device."""
INCOMPLETE_SEARCH = "incomplete search"
"""The variables of a function or a file held more objects than the search for holders opens."""
FILE = "trace-{}-{}.jsonl"
"""The journal of a script's process, by the time of its start in nanoseconds and a random name."""
_GATHERS = ("index", "index_select", "gather", "embedding")
_ENCODER = json.JSONEncoder(separators=(",", ":"))
_BUFFERED_RECORDS = 2000


class Line(NamedTuple):
    """A line of source code. The file is relative to the working folder, or else to the folder of its package."""

    file: str
    number: int
    function: str = ""

    def __str__(self) -> str:
        return f"{self.file}:{self.number}"


class Layout(NamedTuple):
    """A tensor without its storage. The strides are in elements."""

    shape: tuple[int, ...]
    strides: tuple[int, ...]
    dtype: str
    itemsize: int
    device: str

    @property
    def ndim(self) -> int:
        """The number of axes."""
        return len(self.shape)

    @property
    def elements(self) -> int:
        """The number of elements."""
        return math.prod(self.shape)

    @property
    def bytes(self) -> int:
        """The bytes of the elements. An expanded axis counts once."""
        return self.itemsize * math.prod(side for side, stride in zip(self.shape, self.strides) if stride or not side)

    @property
    def holds_features(self) -> bool:
        """Whether the tensor may hold frames or features, and not just a shape, indices or a schedule."""
        is_large = self.elements > (64 if self.ndim > 1 else 4096)
        return is_large and self.dtype not in ("int32", "int64", "bool")


class Operator(NamedTuple):
    """An operator with the layouts of its tensors. A fused kernel of another package is one operator.

    Attributes:
        name: Its name, with the namespace unless it is one of torch's own.
        flops: 2 per multiply-add, or None if it has no formula.
        operands: The tensors among its arguments.
        results: The tensors that it returns or changes in place.
        options: Its integer and boolean arguments by name.
        scalars: A checksum of its other arguments.
        traits: What else is known about it, such as `OPAQUE` or `AUTOGRAD`.
        attention: The `oasis.profiling.kinds.AttentionKind` of the kernel that it is, or is a step of.
        reads_first_operand: Whether the values of that operand matter. They do not in `zeros_like` or `copy_`.
    """

    name: str
    flops: int | None = None
    operands: tuple[Layout, ...] = ()
    results: tuple[Layout, ...] = ()
    options: tuple[tuple[str, tuple[int, ...]], ...] = ()
    scalars: int = 0
    traits: tuple[str, ...] = ()
    attention: str = ""
    reads_first_operand: bool = True

    def option(self, name: str) -> tuple[int, ...]:
        """Return the values of an integer or boolean argument, or () if it was not passed."""
        return dict(self.options).get(name, ())

    @property
    def moved_bytes(self) -> int:
        """The bytes that it reads and writes, if each tensor moves once."""
        if UNINITIALISED in self.traits or self.name in (EXPORT, "lift_fresh"):
            return 0
        written = sum(result.bytes for result in self.results)
        first = sum(operand.bytes for operand in self.operands[:1]) if self.reads_first_operand else 0
        if self.name in _GATHERS:
            first = min(first, written)
        return first + sum(operand.bytes for operand in self.operands[1:]) + written


class Versions(NamedTuple):
    """The release of torch in the process, on which its CUDA kernels depend."""

    torch: tuple[int, ...]


class Module(NamedTuple):
    """A module, with its name below a module that the program calls. Those below the same one share a `tree`."""

    tree: int
    name: str
    type: str
    weights: tuple[int, ...] = ()
    is_norm: bool = False


class Caller(NamedTuple):
    """A call stack from which a script calls torch. A module's trace has only the default one.

    Attributes:
        key: A hash of the callee and the call stack, which is the same in every run.
        kind: "module", "function", "compiled" or "graph".
        callee: The name of what is called.
        part: The part of the model that it belongs to, or the function that makes the call.
        type: The class of that part.
        path: The name of the module within the part.
        classes: The classes of the module and of its ancestors.
        method: The key of the call of the outermost module method on the stack, or "".
        is_loading: Whether it lies in the constructor of a module.
        is_metric: Whether it belongs to a known metric.
        is_nested: Whether it lies within another call.
    """

    key: str = ""
    kind: str = "module"
    callee: str = ""
    part: str = ""
    type: str = ""
    path: str = ""
    classes: tuple[str, ...] = ()
    method: str = ""
    is_loading: bool = False
    is_metric: bool = False
    is_nested: bool = False


class Weight(NamedTuple):
    """What is known about a parameter or a buffer. A later record with the same number replaces it.

    Attributes:
        size: Its number of parameters, which is 0 for a buffer.
        model: The number of the module without a parent that holds it.
        type: The class of that module.
        variable: The script's name for that module.
        name: The name of the weight within that module.
        sample: A hash of some of its values, or "" if they tell nothing.
        is_used: Whether this was recorded at its first use, and not while it was loaded.
    """

    number: int
    size: int
    model: int = NONE
    type: str = ""
    variable: str = ""
    name: str = ""
    sample: str = ""
    is_used: bool = False


class Allocate(NamedTuple):
    """A storage comes to life, changes its size, or is found to be the parameter or the buffer `weight`."""

    storage: int
    bytes: int
    device: str
    weight: int = NONE
    origin: str = ""


class Free(NamedTuple):
    """A storage is freed."""

    storage: int


class Execute(NamedTuple):
    """An operator runs.

    Attributes:
        line: The innermost line outside torch.
        user_line: The innermost line outside all installed packages.
        operands: The storage of each operand.
        offsets: Where each operand starts in its storage, in elements.
        weights: The weight that each operand is, or `NONE`.
        results: The storage of each result.
    """

    operator: int
    line: int
    user_line: int
    operands: tuple[int, ...] = ()
    offsets: tuple[int, ...] = ()
    weights: tuple[int, ...] = ()
    results: tuple[int, ...] = ()


class Use(NamedTuple):
    """The running module uses weights where no operator shows them."""

    weights: tuple[int, ...]


class Call(NamedTuple):
    """The program calls torch.

    Attributes:
        signature: The shapes, dtypes and devices of the arguments.
        tree: The tree of the called module.
        graph: The CUDA graph that captures the call or, at a caller of the kind "graph", that is replayed.
    """

    caller: int
    signature: str = ""
    tree: int = NONE
    graph: int = NONE


class Return(NamedTuple):
    """The last call returns."""


class Enter(NamedTuple):
    """A module starts. The storage and the shape are those of its argument, if that is a single tensor."""

    module: int
    storage: int = NONE
    shape: tuple[int, ...] = ()


class Leave(NamedTuple):
    """The last module ends. It returns tensors with these storages. The shape is given for a single one."""

    storages: tuple[int, ...] = ()
    shape: tuple[int, ...] | None = None


class Thread(NamedTuple):
    """The next records are of this thread."""

    number: int


class Mask(NamedTuple):
    """An attention kernel has a mask, which keeps `kept` of its query-key `pairs`. The rule says how it was counted."""

    kernel: str
    rule: str
    kept: int = 0
    pairs: int = 0


class Saving(NamedTuple):
    """A routed attention layer has run. It took this many FLOPs less than it would have taken without the routing."""

    flops: int


class Assumption(NamedTuple):
    """The recording could not follow torch at a line, or holds only for its GPU."""

    kind: str
    line: int


class Holder(NamedTuple):
    """A variable that keeps a storage alive, or a call that does so because it got it as an argument.

    Attributes:
        name: The variable, with the attributes that lead to the storage.
        scope: The function or the file that has the variable, or else what is called.
    """

    name: str
    scope: str
    is_call: bool = False

    def __str__(self) -> str:
        return f"the running call of {self.scope}" if self.is_call else f"`{self.name}` in {self.scope}"


class Held(NamedTuple):
    """The next snapshot finds other holders of a storage than the last one did."""

    storage: int
    holders: tuple[int, ...]


class Snapshot(NamedTuple):
    """The variables were searched at a line of the user's. `switch` would make a running module work in tiles."""

    line: int
    switch: str = ""


Record = Union[
    Versions,
    Line,
    Operator,
    Module,
    Caller,
    Weight,
    Allocate,
    Free,
    Execute,
    Use,
    Call,
    Return,
    Enter,
    Leave,
    Thread,
    Mask,
    Saving,
    Assumption,
    Holder,
    Held,
    Snapshot,
]


@functools.lru_cache(maxsize=2**13, typed=True)
def encode(record: Any) -> str:
    """Return a record as a line of JSON: a list of the name of its type and its fields."""
    return _ENCODER.encode([type(record).__name__, *record]) + "\n"


class Journal:
    """Collects the records of one process.

    With a folder, they go to a file, so that memory does not grow and a worker that is killed loses only its last call.

    Attributes:
        records: The records that are not in a file.
        lock: To be held while several records must stay together.
    """

    def __init__(self, folder: str | None = None) -> None:
        self.records: list[Record] = []
        self.lock = threading.RLock()
        self._path = None if folder is None else os.path.join(folder, FILE.format(time.time_ns(), os.urandom(6).hex()))
        self._file: int | None = None
        self._numbers: dict[type, dict[Record, int]] = defaultdict(dict)
        self._threads: dict[int, int] = {}
        self._thread = 0

    def add(self, record: Record) -> None:
        """Append a record."""
        with self.lock:
            thread = self._threads.setdefault(threading.get_ident(), len(self._threads))
            if thread != self._thread:
                self._thread = thread
                self.records.append(Thread(thread))
            self.records.append(record)
            if self._path and len(self.records) > _BUFFERED_RECORDS:
                self.flush()

    def number_of(self, record: Record) -> int:
        """Return the number of a record that is written only once."""
        numbers = self._numbers[type(record)]
        number = numbers.get(record)
        if number is None:
            with self.lock:
                if record not in numbers:
                    self.add(record)
                    numbers[record] = len(numbers)
                number = numbers[record]
        return number

    def flush(self) -> None:
        """Write the records to the file, if there is one."""
        if self._path is None or not self.records:
            return
        with self.lock:
            if self._file is None:
                self._file = os.open(self._path, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o666)
            text = "".join(map(encode, self.records))
            self.records.clear()
            os.write(self._file, text.encode("ascii"))
