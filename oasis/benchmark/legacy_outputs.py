"""Take over the outputs and scores of earlier versions, as far as their records prove what they belong to."""

import contextlib
import json
from dataclasses import asdict
from pathlib import Path

from oasis.benchmark.datasets.inputs import BenchClip
from oasis.benchmark.methods.base import Method, MethodOutput
from oasis.benchmark.methods.model import ModelMethod
from oasis.benchmark.methods.network import NetworkMethod
from oasis.benchmark.methods.protocol import DEFAULTS, InferenceProtocol
from oasis.benchmark.planning.rows import BenchRow
from oasis.benchmark.planning.scores import CheckedScores, uncorrected
from oasis.benchmark.store import legacy
from oasis.benchmark.store.clip_hashes import hash_if_readable
from oasis.benchmark.store.output_files import VERSIONS, keep_output
from oasis.benchmark.store.records import OutputRecord
from oasis.core.provenance import code_version
from oasis.data.outputs import record_path
from oasis.data.video.source import has_high_bit_depth
from oasis.model.oasis import Oasis
from oasis.networks.loader import LoadedModel
from oasis.upscaling.job import RECORD


def adopt_legacy_results(row: BenchRow) -> None:
    """Add a row's legacy results to the store, once. The legacy records stay where they are."""
    for name, clip in row.clips.items():
        topic = ["adopted", clip.dataset, row.method.name, name, clip.size]
        is_legacy = row.scoring.out.exists() or (clip.output_path(row.method.name).parent / "checked").exists()
        if is_legacy and not row.store.recall(topic):
            row.prepared.generate(clip)
            if output := adopt_legacy_output(row.method, clip):
                row.set_output(name, output)
            row.store.note(topic, True)
        if is_legacy and name in row.outputs and not row.peers:
            _adopt_scores(row, name)


def adopt_legacy_output(method: Method, clip: BenchClip) -> MethodOutput | None:
    """Move a legacy output to the other versions. It gets a record only if this method made it from this input."""
    label = clip.output_path(method.name, suffix="")
    stored = legacy.output_record(label.parent, clip.stem)
    path = label.parent / stored.get("path", f"{clip.stem}.mkv")
    if not method.gets_input or path.is_symlink():
        return None
    is_proved = stored.get("of") == [method.legacy_identity, hash_if_readable(clip.lq)] and _has_protocol(
        stored, method, clip
    )
    if isinstance(method, NetworkMethod) and method.legacy_identity and "of" not in stored and path.exists():
        stored |= upscale_record(method.loaded, method.protocol, clip, path) or {}
        is_proved = "path" in stored
    if path.exists():
        path = keep_output(path, label, label.parent / VERSIONS)[0]
    with contextlib.suppress(OSError):
        label.rmdir()  # a command's output was inside it
    if not is_proved:
        return None
    record = OutputRecord(
        path=str(path.relative_to(clip.store.work)),
        sha256=stored["made"],
        seconds=(stored.get("lap") or [None])[0],
        computed=stored.get("computed"),
        drift=stored["drift"],
        code=code_version.current(),
    )
    clip.store.add(method.output_key(clip), record)
    return method.cached_output(clip)


def _has_protocol(stored: dict, method: Method, clip: BenchClip) -> bool:
    assert isinstance(method, ModelMethod)
    if "protocol" in stored:
        return stored["protocol"] == asdict(method.protocol) and method.device.startswith(stored["device"])
    # Versions that recorded no protocol gave user code whole clips, in 8 bits.
    is_default = method.summary.is_user_code and method.overrides == DEFAULTS and method.protocol.tiling is None
    return is_default and not has_high_bit_depth(clip.lq)


def _adopt_scores(row: BenchRow, name: str) -> None:
    """Copy the scores of whole clips, whose keys have the hashes of the files that they read."""
    output = row.outputs[name]
    findings = ["", "an earlier version found a shift or a colour change"] if row.method.gets_input else [""]
    for finding in findings:
        if wanted := row.missing(name, dict.fromkeys(row.jobs[name].measures)):
            row.prepared.generate(row.clips[name])
            job = uncorrected(row.clip_job(name, wanted)) if finding else row.clip_job(name, wanted)
            row.scoring.load_clip(
                job, lambda path: output.record.sha256 if path == output.path else hash_if_readable(path)
            )
            if scores := row.scoring.results.get(name):
                row.add_scores(name, wanted, CheckedScores(scores, finding))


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
