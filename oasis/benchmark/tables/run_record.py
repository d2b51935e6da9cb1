"""Describe a run in the record from which its tables and figures are drawn."""

from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path
from statistics import fmean

import numpy as np

from oasis.benchmark.datasets.inputs import PreparedDataset
from oasis.benchmark.experiment import paths
from oasis.benchmark.experiment.record import (
    ClipFile,
    RecordedClip,
    RecordedRow,
    RunRecord,
    key_of_entry,
    key_of_settings,
)
from oasis.benchmark.method_selection import PAIR, Variant
from oasis.benchmark.methods.base import Method, MethodOutput
from oasis.benchmark.methods.routing_notes import routing_key
from oasis.benchmark.planning.rows import BenchRow
from oasis.benchmark.planning.scores import metrics_for
from oasis.benchmark.request import BenchRequest
from oasis.benchmark.store.clip_hashes import hash_if_readable
from oasis.core import runs
from oasis.core.provenance import dependencies
from oasis.data.video.source import frame_arrays

_WEIGHTS = ("the weights", ".pth", ".pt", ".ckpt", ".safetensors", ".bin", ".onnx", ".npz", ".pkl", ".tar")


def outline(stored: BenchRequest, variants: Mapping[Method, Variant], data: Sequence[PreparedDataset]) -> RunRecord:
    """Return the rows and clips of a run, before anything is hashed. `stored` is its request as its file has it."""
    return RunRecord(
        rows=[_recorded_row(method, variants, stored) for method in variants],
        entries=[[key_of_entry(entry), entry.title] for entry in stored.methods],
        settings=key_of_settings(stored),
        planned={one.dataset: ["", []] for one in data},
        titles={one.dataset: one.original.title for one in data if one.original.title},
        sizes={one.dataset: {clip: list(size) for clip, size in one.sizes.items()} for one in data},
        is_sampled=stored.sample is not None,
    )


def with_plan(
    record: RunRecord, request: BenchRequest, methods: Iterable[Method], data: Sequence[PreparedDataset]
) -> RunRecord:
    """Add the hashes of the clips and of the `methods` that can run to an `outline`, and the metrics."""
    origins = {method.name: _origins(method) for method in methods}
    return replace(
        record,
        is_timed=request.timing,
        rows=[replace(row, origins=origins.get(row.name, {})) for row in record.rows],
        planned={one.dataset: [one.content, list(metrics_for(one.original, request))] for one in data},
    )


def _recorded_row(method: Method, variants: Mapping[Method, Variant], stored: BenchRequest) -> RecordedRow:
    variant = variants[method]
    table = None if variant.base.source == PAIR else method.routing  # that routing may have yet to be profiled
    entry = stored.methods[variant.entry]
    base = [key_of_entry(replace(entry, routing=())), stored.dtype, stored.tile, variant.setting]
    title = method.title if entry.kind == "object" or entry.source == PAIR else ""  # nothing else tells these apart
    alike = (other for other in variants if variants[other].base == variant.base)
    patterns = table.pattern_by_head.values() if table else ()
    return RecordedRow(
        name=method.name,
        title=method.title,
        key=runs.hash_of_values(base=base, title=title, routing=routing_key(table))[:16],
        entry=variant.entry,
        cite=entry.cite,
        is_shown=variant.is_asked,
        setting=variant.setting,
        base_title=variant.base_title,
        group=(method if variant.base.source == PAIR else next(alike)).name,
        is_dense=table is None,
        control_of=variant.control_of.name if variant.control_of else "",
        global_heads=fmean(pattern.kind == "global" for pattern in patterns) if table else None,
        attention_flops=table.rule.get("attention_flops_ratio") if table else None,
    )


def _origins(method: Method) -> dict[str, str]:
    """Return hashes of the parts of a method's identity, by their kinds. Its output on a trial clip is no cause."""
    parts = defaultdict[str, dict[str, str]](dict)
    for name, state in method.version.parts.items() if method.gets_input else ():
        if name.endswith(_WEIGHTS):
            parts["weights"][name] = state
        elif name.startswith((dependencies.PACKAGE, dependencies.PROGRAM)):
            parts["packages"][name] = state
        elif not name.startswith("its "):
            parts["settings" if name.startswith(("the ", "how ")) else "code"][name] = state
    return {kind: runs.hash_of_values(states=sorted(states.values()))[:16] for kind, states in sorted(parts.items())}


def recorded_clips(rows: Sequence[BenchRow], out: Path) -> dict[str, dict[str, RecordedClip]]:
    """Return the files of the clips that some rows have scored in full."""
    move = paths.into(out)

    def file(path: Path, sha256: str = "", matrix: int | None = None) -> ClipFile:
        return ClipFile(move(str(path)), sha256 or hash_if_readable(path), matrix)

    clips = defaultdict[str, dict[str, RecordedClip]](dict)
    for row in rows:
        for name, path in row.scored_outputs().items():
            known = clips[row.prepared.dataset]
            if name not in known:
                known[name] = _without_outputs(row, name, file)
            output = file(path, row.outputs[name].record.sha256, row.output_matrix(name))
            known[name] = known[name]._replace(outputs={**known[name].outputs, row.method.name: output})
    return dict(clips)


def _without_outputs(row: BenchRow, name: str, file: Callable[[Path], ClipFile]) -> RecordedClip:
    """Return the files of a clip. An input that was never generated is recorded as its ground truth and recipe."""
    clip = row.clips[name]
    gt = file(clip.gt) if clip.gt else None
    is_derived = clip.recipe and name not in row.prepared.generated
    lq = gt._replace(recipe=clip.recipe) if gt and is_derived else file(clip.lq)
    return RecordedClip(list(clip.size), lq, gt, {})


def dense_partners(record: RunRecord) -> dict[str, str]:
    """Return the name of the dense row for each routed one that has one."""
    dense = {row.group: row.name for row in reversed(record.rows) if row.is_dense}
    return {row.name: dense[row.group] for row in record.rows if not row.is_dense and row.group in dense}


def errors_to_dense(record: RunRecord, rows: Sequence[BenchRow]) -> dict[str, dict[str, float]]:
    """Return `RunRecord.errors`, as means over the clips. A row needs both outputs of every clip."""
    partners = dense_partners(record)
    by_name = {(row.prepared.dataset, row.method.name): row for row in rows}
    errors = defaultdict[str, dict[str, float]](dict)
    for (dataset, name), row in by_name.items():
        if dense := by_name.get((dataset, partners.get(name, ""))):
            values = [_error_of_clip(row, dense, clip) for clip in row.clips]
            if None not in values:
                errors[dataset][name] = fmean(values)  # type: ignore[arg-type]
    return dict(errors)


def _error_of_clip(routed: BenchRow, dense: BenchRow, clip: str) -> float | None:
    outputs = [row.outputs.get(clip, MethodOutput(None)) for row in (routed, dense)]
    if not all(output.path for output in outputs):
        return None
    topic = ["squared error", *(output.record.sha256 for output in outputs)]
    if any(output.is_deleted for output in outputs):
        return routed.store.recall(topic)
    return routed.store.cached(topic, partial(_squared_error, outputs, routed.clips[clip].size.frames))


def _squared_error(outputs: Sequence[MethodOutput], length: int) -> float | None:
    """Return the mean squared error of two outputs in RGB, on the frames that both have."""
    numbers = [output.frames or range(length) for output in outputs]
    common = set(numbers[0]).intersection(numbers[1])
    masks = ([number in common for number in frames] for frames in numbers)
    clips = (frame_arrays(output.path or "", mask=mask) for output, mask in zip(outputs, masks, strict=True))
    errors = [np.square(one.astype(np.int32) - other).mean() for one, other in zip(*clips, strict=False)]
    return fmean(errors) / 255**2 if errors else None
