"""Take over the outputs and scores of earlier versions, as far as their records prove what they belong to."""

import contextlib
import json
import os
import shutil
from collections.abc import Sequence
from dataclasses import asdict, replace
from pathlib import Path

from oasis.benchmark.datasets.inputs import BenchClip
from oasis.benchmark.leaderboard.conditions import Conditions
from oasis.benchmark.methods.base import Method, MethodOutput
from oasis.benchmark.methods.model import ModelMethod
from oasis.benchmark.methods.network import NetworkMethod
from oasis.benchmark.methods.protocol import InferenceProtocol, Overrides
from oasis.benchmark.planning.rows import BenchRow
from oasis.benchmark.planning.scores import CheckedScores, uncorrected
from oasis.benchmark.store import legacy
from oasis.benchmark.store.clip_hashes import hash_if_readable
from oasis.benchmark.store.output_files import VERSIONS, OutputVersions, keep_output
from oasis.benchmark.store.records import OutputRecord
from oasis.core import files, runs
from oasis.core.files.tables import Score
from oasis.core.provenance import code_version
from oasis.data.outputs import record_path
from oasis.data.video.source import has_high_bit_depth
from oasis.model.oasis import Oasis
from oasis.networks.loader import LoadedModel
from oasis.upscaling.job import RECORD


def upgrade_folders(out: Path, work: Path) -> None:
    """Bring the output folder and the work folder of any release into their present form."""
    shutil.rmtree(work / ".oasis-features", ignore_errors=True)  # a killed run of 0.6.1 may have left gigabytes
    if provisional := [*out.glob("results/measured/*+provisional.csv"), *out.glob("frames/*+provisional")]:
        files.set_aside(out, provisional)  # the scores of the first frames, from an interrupted run
    for link in [*work.glob("outputs/[!.]*/*/*"), *work.glob("first-*/outputs/[!.]*/*/*")]:
        if link.is_symlink() and link.readlink().parent.name == VERSIONS:
            _replace_link(link, work)


def _replace_link(link: Path, work: Path) -> None:
    """Turn a link to an output into an ordinary file. The version stays where it is."""
    parts = link.readlink().parts  # a renamed method has links to the versions of its first name
    version = (link.parents[1] if parts[0] == os.pardir else link.parent).joinpath(*parts[-3:])
    link.unlink()
    if version.exists():
        OutputVersions(work, link.with_suffix("")).make_current(version, version)


def current_conditions(stated: Conditions) -> Conditions:
    """Return the conditions of a score file, without the seed that once followed the hash of its clips."""
    return replace(stated, material=stated.material.partition(" ")[0])


def is_proved(method: Method, align: str, scores: Sequence[Score], stated: Conditions) -> bool:
    """Return whether the scores of an unlabelled name are those of a method. Finished outputs have no costs to mix."""
    if not method.gets_input:
        return stated.seconds is None
    metrics = list(dict.fromkeys(score.measure for score in scores))
    hashes = {runs.hash_of_values(method=method.legacy_identity, measures=metrics, align=one) for one in ("", align)}
    return stated.made_by in hashes and stated.protocol == str(method.protocol)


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
    is_known = stored.get("of") == [method.legacy_identity, hash_if_readable(clip.lq)] and _has_protocol(
        stored, method, clip
    )
    if isinstance(method, NetworkMethod) and method.legacy_identity and "of" not in stored and path.exists():
        stored |= upscale_record(method.loaded, method.protocol, clip, path) or {}
        is_known = "path" in stored
    if path.exists():
        path = keep_output(path, label, label.parent / VERSIONS)[0]
    with contextlib.suppress(OSError):
        label.rmdir()  # a command's output was inside it
    if not is_known:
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
    is_default = method.summary.is_user_code and method.overrides == Overrides() and method.protocol.tiling is None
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
