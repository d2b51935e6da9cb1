"""Count the FLOPs of a model on frames of a dataset, for models whose work may depend on the content."""

import contextlib
import functools
import itertools
from collections.abc import Iterator, Sequence
from dataclasses import replace

import torch
from torch import Tensor

from oasis import runs, video
from oasis.benchmark.costs.timing import CLIP_PIECE
from oasis.benchmark.datasets.inputs import BenchClip, PreparedDataset
from oasis.benchmark.methods.model import ModelMethod
from oasis.benchmark.methods.protocol import InferenceProtocol
from oasis.data.clips import ClipSelection, crop_centre
from oasis.networks.loader import LoadedModel
from oasis.profiling.clips import count_pass, random_clip
from oasis.results import code_version
from oasis.results.records import NoteRecord
from oasis.results.store import ResultStore
from oasis.runs.user_code import reporting_errors

MAX_FRAMES = 32
"""The frames of a dataset that are counted. They are spread evenly over it."""
TABLE_PIXELS = 180 * 320


def count_on_datasets(method: ModelMethod, datasets: Sequence[PreparedDataset]) -> dict[str, float]:
    """Return the FLOPs per 320x180 frame for each dataset on which they differ from those of random input."""
    counts = {}
    for prepared in (prepared for prepared in datasets if method.applies_to(prepared.original)):
        key = runs.hash_of_values(method=method.identity, clips=prepared.content, code=code_version.current())
        store = ResultStore(prepared.work)
        with contextlib.suppress(ValueError):  # the caption then says that the count may depend on the content
            if not (method.uses_cache and store.find(NoteRecord, key)):
                clips = replace(prepared, generates=True).clips
                store.add(key, NoteRecord(value=method.call(method.title, _count, method.protocol, clips)))
            record = store.find(NoteRecord, key)[-1].value
            if record["differs"]:
                counts[prepared.original.name] = record["flops"]
    return counts


def _count(loaded: LoadedModel, protocol: InferenceProtocol, clips: Sequence[BenchClip]) -> dict[str, float]:
    model = loaded.model
    on_noise = functools.cache(lambda size: count_pass(model, random_clip(model, size)).total)
    is_single = loaded.capabilities.is_frame_wise or loaded.capabilities.key_frames
    rates = []
    differs = False
    with reporting_errors(loaded.name):
        for clip, piece in _pieces(clips, 1 if is_single else CLIP_PIECE):
            size = (clip.size.frames, clip.size.height, clip.size.width)
            calls = protocol.calls(size)
            _, height, width = next(iter(calls))
            centre = crop_centre(piece, ClipSelection(frames=len(piece), crop=(height, width)), 1)
            tile = video.to_network(centre).transpose(0, 1)[None]
            flops = count_pass(model, tile).total
            differs |= flops != on_noise(tuple(tile.shape[2:]))
            tiles_per_frame = sum(call[0] * count for call, count in calls.items()) / size[0]
            rates.append(flops / tile.shape[2] * tiles_per_frame / (size[1] * size[2]))
    return {"differs": differs, "flops": TABLE_PIXELS * sum(rates) / len(rates)}


def _pieces(clips: Sequence[BenchClip], length: int) -> Iterator[tuple[BenchClip, Tensor]]:
    """Yield runs of `length` frames."""
    starts = [(clip, start) for clip in clips for start in range(0, clip.size.frames, length)]
    count = min(len(starts), MAX_FRAMES // length)
    for number in range(count):
        clip, start = starts[int((number + 0.5) * len(starts) / count)]
        yield clip, torch.stack(list(itertools.islice(video.frame_tensors(clip.lq), start, start + length)))
