"""Recognise the outputs of versions that recorded no protocol, so that only those of another protocol are redone."""

import contextlib
import json
from pathlib import Path

from oasis.benchmark.datasets.inputs import BenchClip, hash_if_readable
from oasis.benchmark.methods.protocol import InferenceProtocol
from oasis.data.outputs import record_path
from oasis.model.oasis import Oasis
from oasis.networks.loader import LoadedModel
from oasis.upscale.job import RECORD


def upscale_record(
    loaded: LoadedModel, protocol: InferenceProtocol, clip: BenchClip, out: Path
) -> dict[str, object] | None:
    """Return the fields of a cache record for an output that `oasis upscale` made by this protocol, or else None."""
    with contextlib.suppress(OSError, ValueError, KeyError, TypeError):
        record = json.loads(record_path(out, RECORD).read_text(encoding="utf-8"))
        expected: dict[str, object] = {
            "model": loaded.model.name,
            "weights_sha256": loaded.weights_sha256,
            "source_sha256": hash_if_readable(clip.lq),
            "dtype": protocol.dtype,
        }
        if isinstance(loaded.model, Oasis):
            expected["heads"] = [", ".join(head.name for head in layer) for layer in loaded.model.dit.patterns]
        is_same_run = expected.items() <= record.items() and record["device"].startswith(loaded.model.device.type)
        if is_same_run and not record.get("restarted") and _has_same_chunks(record, loaded, protocol, clip):
            computed = record.get("computed") if loaded.capabilities.key_frames else None
            return {"path": out.name, "made": record["output_sha256"], "computed": computed}
    return None


def _has_same_chunks(record: dict, loaded: LoadedModel, protocol: InferenceProtocol, clip: BenchClip) -> bool:
    (tile,) = record["tiles"]  # there are several if memory ran out
    size = clip.size[:3]
    used = tuple(map(min, map(int, tile.split("x")), size))
    if tiling := protocol.tiling:
        wanted = tuple(map(min, (tiling.frames, tiling.height, tiling.width), size))
        return used == wanted and protocol.cuts and loaded.capabilities.context != "window"
    if loaded.capabilities.is_frame_wise or record.get("whole_clip"):
        return used[1:] == size[1:] and not loaded.capabilities.key_frames
    return used == size and record["scenes"] == 1
