"""Count the peak memory of a model from its trace: the most bytes of tensors that are alive during one of its calls."""

import contextlib
import math
from collections.abc import Mapping

from oasis import runs
from oasis.benchmark.datasets.inputs import PreparedDataset
from oasis.benchmark.methods.model import ModelMethod
from oasis.benchmark.methods.protocol import InferenceProtocol
from oasis.errors import UserError
from oasis.networks.loader import LoadedModel
from oasis.profiling.clips import ClipCount, ShapeRecorder, Size, trace_clip, trace_on_shapes
from oasis.profiling.flops import is_external
from oasis.profiling.module_costs import count_trace
from oasis.profiling.trace.model import Trace
from oasis.results import code_version
from oasis.results.records import CostRecord
from oasis.results.store import ResultStore
from oasis.runs.user_code import reporting_errors

MAX_STEPS = 60_000
"""The most operators that are traced for the memory alone, which takes about a minute."""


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
        return _peak_in((traces or {}).get(call) or trace_clip(loaded.model, call), loaded, call)
    return None


def _peak_in(trace: Trace, loaded: LoadedModel, call: Size) -> int | None:
    counted = ClipCount.of(trace)
    if counted.estimated or not counted.count.parameters:
        return None
    if len(trace.recordings) == 1:
        return counted.count.peak_by_module[""]
    # The trace extrapolates short clips. That does not hold for the peak, which may move to another layer.
    if sum(recording.weight * len(recording.run.steps) for recording in trace.recordings) > MAX_STEPS:
        return None
    whole = trace_on_shapes(loaded.model, call, ShapeRecorder(), may_extrapolate=False)
    return count_trace(whole).peak_by_module[""]
