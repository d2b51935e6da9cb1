"""Count the FLOPs of a model on frames of a dataset, for models whose work may depend on the content."""

import functools
import itertools
from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import Any

import torch
from torch import Tensor

from oasis.benchmark.costs.timing import CLIP_PIECE
from oasis.benchmark.datasets.inputs import BenchClip, PreparedDataset
from oasis.benchmark.methods.model import ModelMethod
from oasis.benchmark.methods.protocol import InferenceProtocol
from oasis.benchmark.methods.table_frames import at_table_size
from oasis.benchmark.store.records import NoteRecord
from oasis.benchmark.store.store import ResultStore
from oasis.core import runs
from oasis.core.provenance import code_version
from oasis.core.runs.user_code import reporting_errors
from oasis.data.clips import ClipSelection, crop_centre
from oasis.data.video.reading import frame_tensors
from oasis.data.video.tensors import to_network
from oasis.networks.loader import LoadedModel
from oasis.profiling.clips import Size, count_pass, random_clip

MAX_FRAMES = 32
"""The frames of a dataset that are counted. They are spread evenly over it."""


def count_on_dataset(method: ModelMethod, prepared: PreparedDataset, *, always: bool) -> float | None:
    """Return the FLOPs per 320x180 frame of a dataset. Unless `always`, return None if they are those of noise."""
    key = runs.hash_of_values(method=method.identity, clips=prepared.content, code=code_version.current())
    store = ResultStore(prepared.work)
    if not (method.uses_cache and store.find(NoteRecord, key)):
        clips = replace(prepared, generates=True).clips
        store.add(key, NoteRecord(value={"flops": method.call(method.title, _count, method.protocol, clips, always)}))
    return store.find(NoteRecord, key)[-1].value["flops"]


def _count(loaded: LoadedModel, protocol: InferenceProtocol, clips: Sequence[BenchClip], always: bool) -> float | None:
    is_single = loaded.capabilities.is_frame_wise or loaded.capabilities.key_frames
    with reporting_errors(loaded.name):
        if not (always or _differs_from_noise(loaded.model, protocol, clips, 1 if is_single else CLIP_PIECE)):
            return None
        pieces = [at_table_size(piece) for piece in _pieces(clips, 1 if is_single else MAX_FRAMES)]
        calls = [(piece, *call) for piece in pieces for call in protocol.calls(_size_of(piece)).items()]
        flops = sum(number * count_pass(loaded.model, _tile_of(piece, size)).total for piece, size, number in calls)
    return flops / sum(map(len, pieces))


def _differs_from_noise(model: Any, protocol: InferenceProtocol, clips: Sequence[BenchClip], length: int) -> bool:
    on_noise = functools.cache(lambda size: count_pass(model, random_clip(model, size)).total)
    tiles = (_tile_of(piece, next(iter(protocol.calls(_size_of(piece))))) for piece in _pieces(clips, length))
    return any(count_pass(model, tile).total != on_noise(tuple(tile.shape[2:])) for tile in tiles)


def _size_of(frames: Tensor) -> Size:
    return len(frames), frames.shape[2], frames.shape[3]


def _tile_of(frames: Tensor, size: Size) -> Tensor:
    """Return the centre of some frames as the input of a model."""
    centre = crop_centre(frames[: size[0]], ClipSelection(frames=size[0], crop=size[1:]), 1)
    return to_network(centre).transpose(0, 1)[None]


def _pieces(clips: Sequence[BenchClip], length: int) -> Iterator[Tensor]:
    """Yield runs of `length` frames, or shorter clips whole."""
    starts = [(clip, start) for clip in clips for start in range(0, max(clip.size.frames - length, 0) + 1, length)]
    count = min(len(starts), MAX_FRAMES // min(length, max(clip.size.frames for clip in clips)))
    for number in range(count):
        clip, start = starts[int((number + 0.5) * len(starts) / count)]
        yield torch.stack(list(itertools.islice(frame_tensors(clip.lq), start, min(start + length, clip.size.frames))))
