"""An upscaling job, its division into segments, and the store of finished segments."""

import contextlib
import json
import shutil
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from importlib.metadata import version
from itertools import islice
from pathlib import Path
from typing import Any, ClassVar, TypeAlias

import oasis
from oasis.attention.patterns import parse_pattern
from oasis.core import files
from oasis.core.files.backups import keeping_replaced
from oasis.core.progress import logger
from oasis.core.runs.store import SETTINGS_FILE, Store
from oasis.core.runs.threads import read_ahead
from oasis.data.outputs import record_path, relative_source_path
from oasis.data.video import cuts, folders, pixels
from oasis.data.video.remux import join_segments
from oasis.data.video.source import Source, upright_frames
from oasis.data.video.target import Target, write_segment
from oasis.data.video.tensors import frames_to_tensor
from oasis.data.video.upright import Pixels
from oasis.model.tiling import Tiling
from oasis.networks.stack.build import plan_chunks
from oasis.networks.stack.capabilities import SlidingWindow
from oasis.networks.stack.chunking import Chunk
from oasis.networks.stack.drift import merge_spans
from oasis.networks.stack.interface import Frame
from oasis.routing import Pattern
from oasis.upscaling import legacy

CHUNKS_PER_SEGMENT = 2
"""Chunks in a segment. A stopped run repeats two segments at most, and each starts with a key frame."""
_MAX_FRAMES_AHEAD = 66
RECORD = "upscale.json"
"""Name of the record in a folder of PNG."""


@dataclass(frozen=True, kw_only=True)
class VideoJob:
    """A video to be written to the file or folder `out` in the format `target`; `frames` limits its length.

    Unless `overwrite`, an earlier output is kept in a hidden folder beside it.
    """

    source: Source
    target: Target
    out: Path
    frames: int | None = None
    overwrite: bool = False
    record_name: ClassVar[str]
    hash_name: ClassVar[str]

    @property
    def times(self) -> tuple[tuple[int, int], ...]:
        """The source's timestamps of the frames that are written."""
        return self.source.times[: self.frames]

    @property
    def record(self) -> Path:
        """The path of the record: inside a folder of PNG files, or next to a file."""
        return record_path(self.out, self.record_name)

    def finished(self, settings: Mapping[str, Any]) -> dict[str, Any] | None:
        """Return the record if the output is unmodified and was made with these settings by any version, or None."""
        with contextlib.suppress(OSError, ValueError, KeyError, TypeError, AttributeError):  # no valid record
            record: dict[str, Any] = json.loads(self.record.read_text(encoding="utf-8"))
            is_same = legacy.with_recorded_values(record, settings) == settings
            if is_same and record[self.hash_name] == folders.hash_clip_files(self.out):
                return record
        return None

    def write_record(self, record: Mapping[str, Any]) -> None:
        """Write the record of the output."""
        self.record.parent.mkdir(exist_ok=True)  # a folder of PNG
        files.write_text(self.record, json.dumps(record, indent=1, allow_nan=False) + "\n")

    def write_output(self, segments: Sequence[Path], folder: Path, settings: Mapping[str, Any]) -> dict[str, Any]:
        """Join the segments into the output atomically, and return the record with the output's hash.

        A preliminary record is written first, so that the next run may replace what an interrupted one left. The
        record's "notes" list what was converted or lost. `folder` holds temporary files.
        """
        versions = {name: version(name) for name in ("torch", "av", "imageio-ffmpeg")}
        record = dict(settings) | {
            "source": self.source.path.name,
            "source_path": relative_source_path(self.out, self.source.path),
            "versions": {"oasis": oasis.__version__} | versions,
            self.hash_name: None,
        }
        is_remuxed = list(segments) == [self.out]
        earlier = [] if self.overwrite or is_remuxed else [self.out, self.record]
        with keeping_replaced(self.out.parent, earlier, hidden=True):
            if self.out.suffix:
                joined = folder / f"joined{self.out.suffix}"
                notes = join_segments(joined, segments, self.target, self.source, self.times)
                self.write_record(record)
                joined.replace(self.out)
            else:  # a folder of PNG
                self.write_record(record)
                notes = join_segments(self.out, segments, self.target, self.source, self.times)
        return record | {self.hash_name: folders.hash_clip_files(self.out), "notes": notes}


@dataclass(frozen=True, kw_only=True)
class Job(VideoJob):
    """A clip to upscale, and how.

    The network's output is reduced to `scale` times the source, if it is larger. `find_cuts`: no chunk crosses a scene
    cut. `whole_clip`: a recurrent network sees all frames, and chunks only divide the output. `restarts`: its state is
    restarted where it drifts.
    """

    record_name = RECORD
    hash_name = "output_sha256"
    scale: int
    tiling: Tiling
    find_cuts: bool = True
    whole_clip: bool = False
    restarts: bool = True


Segment: TypeAlias = tuple[Chunk[Frame], ...]
"""Chunks whose frames are encoded together."""


FrameObserver: TypeAlias = Callable[[Iterator[tuple[Pixels, bool]]], Iterator[tuple[Pixels, bool]]]
"""Pass-through hook over all (frame, starts a scene) pairs of a clip."""


def segments(job: Job, observe: FrameObserver = iter, window: SlidingWindow | None = None) -> Iterator[Segment]:
    """Yield a clip's segments, which are always the same, while a thread reads the next. `window` is the network's."""
    clip_frames = islice(upright_frames(job.source), len(job.times))  # it may have grown since it was described
    marked_frames = cuts.mark_scene_cuts(clip_frames, pixels.to_8_bits if job.find_cuts else None)
    depth = min(CHUNKS_PER_SEGMENT * job.tiling.frames, _MAX_FRAMES_AHEAD)
    with contextlib.closing(read_ahead(marked_frames, depth)) as ahead:
        frames = (
            Frame(frames_to_tensor(image), number, starts_scene)
            for number, (image, starts_scene) in enumerate(observe(ahead))
        )
        clip_chunks = plan_chunks(frames, job.tiling, window)
        yield from iter(lambda: tuple(islice(clip_chunks, CHUNKS_PER_SEGMENT)), ())  # until there is none


def settings_of_frames(settings: Mapping[str, Any]) -> dict[str, Any]:
    """Return the settings without the copied streams, which do not affect the frames."""
    return {**settings, "target": {name: value for name, value in settings["target"].items() if name != "carried"}}


def frame_range(segment: Segment) -> range:
    """Return the numbers of the frames that a segment holds."""
    return range(segment[0].first, segment[-1].first + segment[-1].final_count)


def format_time(seconds: float) -> str:
    """Format seconds as M:SS or H:MM:SS."""
    minutes, rest = divmod(int(seconds), 60)
    hours, minutes = divmod(minutes, 60)
    return f"{hours}:{minutes:02}:{rest:02}" if hours else f"{minutes}:{rest:02}"


class FinishedSegments(Store):
    """The finished segments of a run, in the folder `.NAME.parts` beside its output.

    Every one has a file and a record, which marks it as finished; `run.json` also holds the attention kernels.
    """

    @classmethod
    def beside(cls, out: Path) -> "FinishedSegments":
        """Return the segment store of an output."""
        return cls(out.with_name(f".{out.name}.parts"))

    @contextlib.contextmanager
    def resuming(
        self,
        settings: Mapping[str, Any],
        source: Path,
        choose_kernels: Callable[[], Mapping[Pattern, str]] = dict,
    ) -> Iterator[dict[int, dict[str, Any]]]:
        """Lock the folder, check the settings, and yield the records of finished segments.

        A new run stores its settings and the kernels from `choose_kernels`, which all segments then use. If the
        block raises, the user is told how to resume, or the folder is removed if no segment is finished.
        """
        settings = settings_of_frames(settings)
        with files.locked_folder(self.folder):
            try:
                notes = self.notes()
                path = self.folder / SETTINGS_FILE
                if not notes:
                    path.unlink(missing_ok=True)
                legacy.upgrade_stopped_run(path, settings, source)
                kernels = {} if path.exists() else {pattern.name: name for pattern, name in choose_kernels().items()}
                self.check_settings(settings, kernels=kernels)
                legacy.warn_of_lossy_segments(self.folder, self.notes().values(), settings)
                yield notes
            except BaseException:
                if count := len(self.notes()):
                    logger.info(
                        f"{count} finished segment(s) are saved in {self.folder}; run the same command again to resume"
                    )
                else:
                    shutil.rmtree(self.folder)
                raise

    def kernels(self) -> dict[Pattern, str]:
        """Return the recorded attention kernel of each pattern."""
        names = json.loads((self.folder / SETTINGS_FILE).read_text(encoding="utf-8")).get("kernels", {})
        return {parse_pattern(pattern): name for pattern, name in names.items()}

    def path(self, number: int) -> Path:
        """Return the path of a segment: a file, or a folder of PNG files."""
        return self.folder / f"segment-{number:06d}"

    def add(
        self,
        number: int,
        images: Iterable[Pixels],
        target: Target,
        *,
        frames: range,
        tile: str,
        computed_share: Callable[[], float] = lambda: 1.0,
        restarted: Sequence[range] = (),
    ) -> None:
        """Encode a segment, then write the record that marks it as finished.

        `computed_share` is called after `images` is exhausted, and returns the fraction that was computed. By then
        `restarted` must hold the frames that were replaced because of drift.
        """
        path = self.path(number)
        write_segment(path, images, target)
        note = {"frames": [frames.start, frames.stop], "tile": tile, "sha256": folders.hash_clip_files(path)}
        spans = [(max(span.start, frames.start), min(span.stop, frames.stop)) for span in restarted]
        own_spans = merge_spans([(start, stop) for start, stop in spans if start < stop])
        self.put(path.name, note | {"computed": computed_share(), "restarted": own_spans})

    def notes(self) -> dict[int, dict[str, Any]]:
        """Return the records of finished segments, by segment number."""
        records = {path.stem: self.get(path.stem) for path in sorted(self.folder.glob("segment-*.json"))}
        return {int(name.removeprefix("segment-")): note for name, note in records.items() if note is not None}

    def computed_share(self) -> float:
        """Return the fraction of all pixels that was computed rather than reused from the previous frame."""
        shares = [(note["frames"][1] - note["frames"][0], note.get("computed", 1.0)) for note in self.notes().values()]
        return sum(frames * share for frames, share in shares) / sum(frames for frames, _ in shares)

    def intact_notes(self) -> dict[int, dict[str, Any]]:
        """Return the records of segments whose files match their hash; a power failure can corrupt others."""
        notes = {}
        for number, note in self.notes().items():
            with contextlib.suppress(ValueError, OSError):
                if folders.hash_clip_files(self.path(number)) == note.get("sha256"):
                    notes[number] = note
        return notes
