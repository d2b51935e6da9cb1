"""Count the peak memory of a model from its trace: the most bytes of tensors that are alive during one of its calls."""

import contextlib
import math
from collections.abc import Mapping

from oasis.benchmark.datasets.inputs import PreparedDataset
from oasis.benchmark.methods.model import ModelMethod
from oasis.benchmark.methods.protocol import InferenceProtocol
from oasis.benchmark.store.records import CostRecord
from oasis.benchmark.store.store import ResultStore
from oasis.core import runs
from oasis.core.provenance import code_version
from oasis.core.runs.user_code import reporting_errors
from oasis.errors import UserError
from oasis.networks.loader import LoadedModel
from oasis.profiling.clips import Size, trace_clip
from oasis.profiling.gpu.module_costs import count_trace
from oasis.profiling.recording.recorder import is_external
from oasis.profiling.trace.model import Trace


def largest_clip(prepared: PreparedDataset) -> Size:
    """Return the input size of the clip with the most pixels."""
    return max((size[:3] for size in prepared.sizes.values()), key=lambda size: (math.prod(size), size))


def cached_peak(method: ModelMethod, size: Size, store: ResultStore) -> int | None:
    """Return the result of `count_peak` from the store, and count it first if it is missing."""
    key = runs.hash_of_values(method=method.identity, peak_of=size, code=code_version.current())
    if not (method.uses_cache and store.find(CostRecord, key)):
        store.add(key, CostRecord(peak_bytes=method.call(method.title, count_peak, method.protocol, size)))
    return store.find(CostRecord, key)[-1].peak_bytes


def count_peak(
    loaded: LoadedModel, protocol: InferenceProtocol, size: Size, traces: Mapping[Size, Trace | None] | None = None
) -> int | None:
    """Count the peak memory of a model's largest call on a clip.

    Args:
        loaded: The model.
        protocol: Its chunks and tiles.
        size: Frames, height and width of the clip.
        traces: The traces of its calls by their sizes, if they were already recorded.

    Returns:
        The bytes, or None if the model has no weights or its trace would not show all its memory.
    """
    if loaded.capabilities.key_frames or any(map(is_external, loaded.model.modules())):
        return None
    call = max(protocol.calls(size), key=math.prod)
    with contextlib.suppress(UserError), reporting_errors(loaded.name):
        count = count_trace((traces or {}).get(call) or trace_clip(loaded.model, call))
        return count.peak_by_module[""] if count.parameters else None
    return None
