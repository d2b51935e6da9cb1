"""Prepare the files of a benchmark: cut clips to their first frames and generate missing LQ inputs."""

import itertools
import shutil
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import cached_property, lru_cache
from pathlib import Path
from typing import TypeVar

from oasis import runs, video
from oasis.benchmark.datasets import BUILTIN, ClipSize, Dataset
from oasis.data import prepare
from oasis.data.degrade import recipes
from oasis.report.board.datasets import PROVISIONAL
from oasis.report.html import file_names
from oasis.score.align.check import UNSTATED
from oasis.score.align.policy import MATRICES, Matrix
from oasis.video import folders
from oasis.video.source import has_high_bit_depth

T = TypeVar("T")
SEED = 0
FIRST_FRAMES = 10
"""Frames per clip in a provisional table."""
MAX_LISTED_CLIPS = 8
"""Clips that a caveat lists by name."""
_REMEMBERED_BYTES = 5e6
"""Larger clips are hashed once per process, unless their files change."""


@dataclass(frozen=True, kw_only=True)
class Clip:
    """A clip of the benchmark.

    Attributes:
        stem: The clip's name in file names.
        is_truncated: Whether the source has more frames than `size`.
        work: The folder for derived files, which differs for each length.
        matrix: The colour matrix of untagged outputs.
        selection: Where its frames come from, if they are only some of the clip that methods get.
    """

    name: str
    stem: str
    dataset: str
    lq: Path
    gt: Path | None
    size: ClipSize
    is_truncated: bool
    work: Path
    matrix: int | None
    selection: "Selection | None" = None

    @property
    def whole(self) -> "Clip":
        """The clip that methods get."""
        return self.selection.clip if self.selection else self

    def output_path(self, method: str, suffix: str = ".mkv") -> Path:
        """Return the path of a method's output for this clip."""
        return self.work / "outputs" / self.dataset / method / f"{self.stem}{suffix}"


@dataclass(frozen=True)
class Selection:
    """Some `frames` of a `clip`, in ascending order. Their outputs are those of the whole clip."""

    clip: Clip
    frames: Sequence[int]


@dataclass(frozen=True)
class PreparedDataset:
    """A dataset with each clip cut to at most `limit` frames.

    Attributes:
        matrix: The colour matrices of untagged videos, from `--align`.
        provisional: Whether its table will be replaced by one over more frames.
        generates: If False, its clips only name their files, which may be missing or outdated.
        selected: For clips of which only some frames are scored, their numbers.
    """

    original: Dataset
    limit: int | None
    work: Path
    matrix: Matrix = UNSTATED
    provisional: bool = False
    generates: bool = True
    selected: Mapping[str, Sequence[int]] = field(default_factory=dict)

    @property
    def dataset(self) -> str:
        """The dataset's name in score files."""
        return self.original.name + PROVISIONAL if self.provisional else self.original.name

    @cached_property
    def sizes(self) -> dict[str, ClipSize]:
        """The sizes of its clips, each with its own length."""
        full = self.original.sizes
        return {clip: size._replace(frames=min(size.frames, self.limit or size.frames)) for clip, size in full.items()}

    @property
    def frames(self) -> int:
        """The number of frames of all clips."""
        return sum(size.frames for size in self.sizes.values())

    @property
    def content(self) -> str:
        """A hash of everything that determines its frames."""
        frames = [sorted(self.selected.get(clip, ())) or size.frames for clip, size in self.sizes.items()]
        return runs.hash_of_values(set=self.original.content, frames=frames, matrix=self.matrix.reference)

    def provisional_subset(self) -> "PreparedDataset | None":
        """Return the first frames for a provisional table, or None if that would save little time."""
        first = replace(self, limit=FIRST_FRAMES, provisional=True)
        is_short = self.original.name == BUILTIN or (self.limit is not None and self.limit <= 3 * FIRST_FRAMES)
        return first if not (is_short or self.selected) and 3 * first.frames <= 2 * self.frames else None

    @property
    def part(self) -> str:
        """A qualifier for the table's title, or "" if these are the published clips at full length."""
        length = "not at full length" if self._shortened() else ""
        if self.sizes != self.original.sizes:
            length = f"first {self.limit} frames, provisional" if self.provisional else f"first {self.limit} frames"
        altered = "not the published videos" if self.original.altered_clips() else ""
        return ", ".join(filter(None, (length, "selected frames" if self.selected else "", altered)))

    def caveats(self) -> Iterator[str]:
        """Yield sentences on how it differs from the published dataset."""
        if self.original.remark:
            yield self.original.remark
        if self.original.card.task == "own":
            if self.original.recipe:
                yield "The LQ input was generated by 4x bicubic downscaling (MATLAB's imresize)"
            return
        if shortened := self._shortened():
            yield f"Shorter than in the published dataset: {_listed(shortened)}"
        if altered := self.original.altered_clips():
            yield f"Different in content or frame size from the published dataset: {_listed(altered)}"
        if lossy := self.original.lossy_clips():
            what = "ground truth" if self.original.gt_paths else "input"
            yield f"The {what} of {_listed(lossy)} is lossily compressed, so published results are not comparable"

    def _shortened(self) -> list[str]:
        """Return the clips that have fewer frames than requested because this copy of the dataset is incomplete."""
        shortened = []
        for clip, size in self.original.sizes.items():
            published = self.original.card.clips.lengths(clip)
            if published and size.frames not in published and size.frames < (self.limit or max(published)):
                shortened.append(f"{clip} ({size.frames} frames)")
        return shortened

    @cached_property
    def clips(self) -> list[Clip]:
        """The clips. Their files are generated on first access unless they are cached."""
        # What follows a dot would count as a suffix, so dots become a character that `file_names` must replace.
        stems = file_names(clip.replace(".", "\0") for clip in self.sizes)
        clips = [self._clip(clip, stems[clip.replace(".", "\0")]) for clip in self.sizes]
        return [self._select(clip) if clip.name in self.selected else clip for clip in clips]

    def _select(self, clip: Clip) -> Clip:
        frames = sorted(set(self.selected[clip.name]))
        work = clip.work / "sets" / f"frames-{runs.hash_of_values(frames=frames)[:16]}"
        return replace(
            clip,
            lq=self._copy_frames(clip.lq, frames, work / clip.dataset / "lq" / clip.stem),
            gt=clip.gt and self._copy_frames(clip.gt, frames, work / clip.dataset / "gt" / clip.stem),
            size=clip.size._replace(frames=len(frames)),
            work=work,
            selection=Selection(clip, frames),
        )

    def _clip(self, name: str, stem: str) -> Clip:
        dataset, size = self.original, self.sizes[name]
        is_truncated = size != dataset.sizes[name]
        work = self.work / f"first-{size.frames}" if is_truncated else self.work
        folder, full_length_folder = (root / "sets" / dataset.name for root in (work, self.work))

        def truncated(path: Path, role: str) -> Path:
            if not is_truncated and self.matrix.reference is None:
                return path
            return self._copy_frames(path, range(size.frames), folder / f"{role}-frames" / stem)

        if dataset.inputs:
            lq = truncated(dataset.inputs[name], "lq")
            gt = truncated(dataset.gt_paths[name], "gt") if dataset.gt_paths else None
        elif dataset.recipe in recipes.FIXED:
            lq, gt = self._degraded(truncated(dataset.gt_paths[name], "gt"), stem, folder / "made")
        else:  # sampled strengths depend on the length, so degrade the whole clip
            if dataset.name == BUILTIN:
                lq, gt = _rendered(name, full_length_folder, generates=self.generates)
            else:
                gt = dataset.gt_paths[name]
                if self.matrix.reference:
                    gt = self._copy_frames(gt, range(dataset.sizes[name].frames), full_length_folder / "gt-rgb" / stem)
                lq, gt = self._degraded(gt, stem, full_length_folder / "made")
            lq, gt = truncated(lq, "lq"), truncated(gt, "gt")
        return Clip(
            name=name,
            stem=stem,
            dataset=dataset.name,
            lq=lq,
            gt=gt,
            size=size,
            is_truncated=is_truncated,
            work=work,
            matrix=self.matrix.output,
        )

    def _copy_frames(self, path: Path, numbers: Sequence[int], target: Path) -> Path:
        if self.generates:
            return copy_frames(path, numbers, target, self.matrix.reference)
        return target if _can_link(path, numbers) else target.with_name(f"{target.name}.mkv")

    def _degraded(self, gt: Path, stem: str, folder: Path) -> tuple[Path, Path]:
        """Return the generated LQ input of a clip, and its ground truth cropped to multiples of 4."""
        lq = folder / "lq" / stem
        cropped = folder / "gt" / stem

        def fingerprint(_: object) -> dict[str, object]:
            gt_hash = self.original.hashes.get(gt) or folders.hash_clip_files(gt)
            return {"of": gt_hash + _depth_mark(gt), "made": _hashes(lq, cropped)}

        def degrade() -> None:
            shutil.rmtree(cropped, ignore_errors=True)
            prepare.prepare_dataset(
                {stem: gt}, folder, dataset=self.original.name, recipe=self.original.recipe, seed=SEED
            )

        if self.generates:
            runs.Store(folder / "checked").refresh(stem, degrade, fingerprint)
        return lq, cropped if cropped.exists() else gt


def _rendered(name: str, folder: Path, *, generates: bool) -> tuple[Path, Path]:
    """Return the LQ input and ground truth of a built-in clip."""
    lq = folder / "lq" / name
    gt = folder / "gt" / name

    def render() -> None:
        prepare.prepare_builtin_clips(folder, dataset=BUILTIN, names=[name])

    if generates:
        runs.Store(folder / "checked").refresh(name, render, lambda _: {"made": _hashes(lq, gt)})
    return lq, gt


def first_frames(path: Path, count: int, target: Path, matrix: int | None = None) -> Path:
    """Return `copy_frames` of the first `count` frames."""
    return copy_frames(path, range(count), target, matrix)


def pick(frames: Iterable[T], numbers: Sequence[int]) -> Iterator[T]:
    """Yield the frames with these ascending numbers, and read none after the last."""
    return (frame for number, frame in enumerate(itertools.islice(frames, numbers[-1] + 1)) if number in numbers)


def copy_frames(path: Path, numbers: Sequence[int], target: Path, matrix: int | None = None) -> Path:
    """Return a clip of some frames: a folder of symlinks at `target`, or a lossless video next to it.

    `matrix` (601, 709 or 2020) is the colour matrix of an untagged video.
    """
    if _can_link(path, numbers):
        shutil.rmtree(target, ignore_errors=True)
        target.mkdir(parents=True)
        for frame in pick(_frame_files(path), numbers):
            (target / frame.name).symlink_to(frame.resolve())
        return target
    video_path = target.with_name(f"{target.name}.mkv")
    made_of = [folders.hash_clip_files(path) + _depth_mark(path), matrix]

    def write() -> None:
        video_path.parent.mkdir(parents=True, exist_ok=True)
        frames = pick(video.frame_arrays(path, untagged=matrix and MATRICES[matrix], keep_depth=True), numbers)
        video.write_clip(video_path, map(video.frames_to_tensor, frames), video.clip_info(path, frames=2).fps)

    runs.Store(target.parent / "checked").refresh(
        target.name, write, lambda _: {"of": made_of, "made": _hashes(video_path)}
    )
    return video_path


def _can_link(path: Path, numbers: Sequence[int]) -> bool:
    """Return whether symlinks can stand for frames. A gap in their names would be taken for a missing frame."""
    return path.is_dir() and numbers[-1] == len(numbers) - 1


def _depth_mark(path: Path) -> str:
    """Return a suffix for cache keys, because earlier versions made 8-bit copies of deeper clips."""
    return " high bit depth" if has_high_bit_depth(path) else ""


def hash_if_readable(path: Path) -> str:
    """Return the SHA-256 of a clip's files, or "" if the clip is missing or unreadable."""
    try:
        states = [entry.stat() for entry in (_frame_files(path) if path.is_dir() else [path])]
        if sum(state.st_size for state in states) < _REMEMBERED_BYTES:
            return folders.hash_clip_files(path)
        return _hash_of_version(path, hash(tuple((state.st_ino, state.st_size, state.st_ctime_ns) for state in states)))
    except (OSError, ValueError):
        return ""


def _frame_files(folder: Path) -> list[Path]:
    return list(folders.find_frame_sequence(folder).frames.values())


@lru_cache(maxsize=2**16)
def _hash_of_version(path: Path, version: int) -> str:
    return folders.hash_clip_files(path)


def _hashes(*paths: Path) -> list[str]:
    return [hash_if_readable(path) for path in paths]


def _listed(clips: list[str]) -> str:
    return ", ".join(clips) if len(clips) <= MAX_LISTED_CLIPS else f"{len(clips)} clips"
