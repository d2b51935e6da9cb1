"""Prepare the files of a benchmark: cut clips to their first frames and generate missing LQ inputs."""

import shutil
from collections.abc import Callable, Collection, Iterator, Mapping
from dataclasses import dataclass, field, replace
from functools import cached_property
from pathlib import Path

import numpy as np

from oasis.benchmark.datasets.discovery import BUILTIN, DEFAULT_RECIPE, Dataset, InputSize
from oasis.benchmark.leaderboard.conditions import FIRST_FRAMES
from oasis.benchmark.store.clip_hashes import hash_if_readable
from oasis.benchmark.store.output_files import OutputVersions
from oasis.benchmark.store.store import ResultStore
from oasis.core import files, runs
from oasis.core.pages.html import file_names
from oasis.core.provenance import code_version
from oasis.core.runs.store import Store
from oasis.data import prepare
from oasis.data.degrade import recipes
from oasis.data.video import folders
from oasis.data.video.lossless import copy_without_conversion
from oasis.data.video.source import clip_info, frame_arrays, has_high_bit_depth
from oasis.data.video.target import write_clip
from oasis.data.video.tensors import frames_to_tensor
from oasis.score.align.check import UNSTATED
from oasis.score.align.matrix import is_untagged_video
from oasis.score.align.policy import MATRICES, Matrix

SEED = 0
MAX_LISTED_CLIPS = 8
"""Clips that a caveat lists by name."""
SCRATCH = ".oasis-unfinished"
"""The subfolder of the work folder in which outputs are written."""


@dataclass(frozen=True, kw_only=True)
class BenchClip:
    """A clip of the benchmark.

    Attributes:
        stem: The clip's name in file names.
        is_truncated: Whether the source has more frames than `size`.
        work: The folder for derived files, which differs for each length.
        matrix: The colour matrix of untagged outputs.
        lq_key: See `input_key`.
        gt_key: The same for the ground truth.
        recipe: The degradation that gives any LQ frame from that frame of `gt`, if there is one.
    """

    name: str
    stem: str
    dataset: str
    lq: Path
    gt: Path | None
    size: InputSize
    is_truncated: bool
    work: Path
    matrix: int | None
    lq_key: str = ""
    gt_key: str = ""
    recipe: str = ""

    @property
    def store(self) -> ResultStore:
        """The results of all lengths."""
        return ResultStore(self.work.parent if self.is_truncated else self.work)

    @property
    def input_key(self) -> str:
        """A hash of the LQ input, or of what it is generated from."""
        return self.lq_key or hash_if_readable(self.lq)

    def input_frames(self, numbers: Collection[int]) -> Iterator[np.ndarray]:
        """Yield some LQ frames. With a `recipe` they are generated now, so that `lq` need not exist."""
        mask = np.isin(range(self.size.frames), list(numbers)).tolist()
        if self.recipe and self.gt:
            return map(recipes.FIXED[self.recipe], frame_arrays(self.gt, mask=mask))
        return frame_arrays(self.lq, keep_depth=True, mask=mask)

    def scratch_path(self, method: str, suffix: str) -> Path:
        """Return where a method's output is written, before it is stored."""
        folder = self.store.work / SCRATCH / files.node_name() / self.dataset / method
        folder.mkdir(parents=True, exist_ok=True)
        return folder / f"{self.stem}{suffix}"

    def output_path(self, method: str, suffix: str = ".mkv") -> Path:
        """Return the path of a method's output for this clip."""
        return self.work / "outputs" / self.dataset / method / f"{self.stem}{suffix}"

    def versions(self, method: str) -> OutputVersions:
        """Return the stored versions of a method's output for this clip."""
        return OutputVersions(self.store.work, self.output_path(method, suffix=""))


@dataclass(frozen=True)
class PreparedDataset:
    """A dataset with each clip cut to at most `limit` frames.

    Attributes:
        matrix: The colour matrices of untagged videos, from `--align` or as they fit the input.
        generates: If False, its clips only name their files, which may be missing or outdated until `generate`.
    """

    original: Dataset
    limit: int | None
    work: Path
    matrix: Matrix = UNSTATED
    generates: bool = True
    generated: set[str] = field(default_factory=set, init=False, compare=False)

    @property
    def dataset(self) -> str:
        """The dataset's name in score files."""
        return self.original.name

    @cached_property
    def sizes(self) -> dict[str, InputSize]:
        """The sizes of its clips, each with its own length."""
        full = self.original.sizes
        return {clip: size._replace(frames=min(size.frames, self.limit or size.frames)) for clip, size in full.items()}

    @property
    def frames(self) -> int:
        """The number of frames of all clips."""
        return sum(size.frames for size in self.sizes.values())

    @cached_property
    def content(self) -> str:
        """A hash of everything that determines its frames."""
        frames = [size.frames for size in self.sizes.values()]
        return runs.hash_of_values(set=self.original.content, frames=frames, matrix=self.matrix.reference)

    @property
    def is_long(self) -> bool:
        """Whether its clips are long enough for a sample to be worth a table before the exact one."""
        is_short = self.original.name == BUILTIN or (self.limit is not None and self.limit <= 30)
        return not is_short and self.frames >= 15 * len(self.sizes)

    @property
    def part(self) -> str:
        """A qualifier for the table's title, or "" if these are the published clips at full length."""
        length = "not at full length" if self._shortened() else ""
        if self.sizes != self.original.sizes:
            length = FIRST_FRAMES.format(self.limit)
        altered = "not the published videos" if self.original.altered_clips() else ""
        return ", ".join(filter(None, (length, altered)))

    def caveats(self) -> Iterator[str]:
        """Yield sentences on its LQ input."""
        if self.original.remark:
            yield self.original.remark
        if self.matrix.reference:
            yield f"Untagged videos of the dataset were decoded as BT.{self.matrix.reference}"
        if self.original.card.task == "own" and (recipe := self.original.recipe):
            how = "4x bicubic downscaling (MATLAB's imresize)" if recipe == DEFAULT_RECIPE else f"the recipe {recipe}"
            yield f"The LQ input was generated by {how}"

    def warnings(self) -> Iterator[str]:
        """Yield sentences on how it differs from the published dataset."""
        if self.original.card.task == "own":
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
    def clips(self) -> list[BenchClip]:
        """The clips. Their files are generated on first access unless they are cached."""
        # What follows a dot would count as a suffix, so dots become a character that `file_names` must replace.
        stems = file_names(clip.replace(".", "\0") for clip in self.sizes)
        return [self._clip(clip, stems[clip.replace(".", "\0")]) for clip in self.sizes]

    def generate(self, clip: BenchClip) -> None:
        """Make the files of a clip, unless they are cached."""
        if clip.name not in self.generated:
            replace(self, generates=True)._clip(clip.name, clip.stem)
            self.generated.add(clip.name)

    def _key(self, name: str, paths: Mapping[str, Path]) -> str:
        """Hash what a clip's file is derived from."""
        source = self.original.hashes[paths[name]] if paths else name
        recipe = self.original.recipe
        return runs.hash_of_values(
            of=source, recipe=recipe, frames=self.sizes[name].frames, matrix=self.matrix.reference
        )

    def _clip(self, name: str, stem: str) -> BenchClip:
        dataset, size = self.original, self.sizes[name]
        is_truncated = size != dataset.sizes[name]
        work = self.work / f"first-{size.frames}" if is_truncated else self.work
        lq, gt = self._files(name, stem, work)
        return BenchClip(
            name=name,
            stem=stem,
            dataset=dataset.name,
            lq=lq,
            gt=gt,
            size=size,
            is_truncated=is_truncated,
            work=work,
            matrix=self.matrix.output,
            lq_key=self._key(name, dataset.inputs or dataset.gt_paths),
            gt_key=self._key(name, dataset.gt_paths) if gt else "",
            recipe=dataset.recipe if dataset.recipe in recipes.FIXED and gt == dataset.gt_paths[name] else "",
        )

    def _files(self, name: str, stem: str, work: Path) -> tuple[Path, Path | None]:
        """Return the LQ input and the ground truth of a clip."""
        dataset, size = self.original, self.sizes[name]
        folder, full_length_folder = (root / "sets" / dataset.name for root in (work, self.work))

        def truncated(path: Path, role: str) -> Path:
            if size == dataset.sizes[name] and self.matrix.reference is None:
                return path
            return self._first_frames(path, size.frames, folder / f"{role}-frames" / stem)

        if dataset.inputs:
            lq = truncated(dataset.inputs[name], "lq")
            gt = truncated(dataset.gt_paths[name], "gt") if dataset.gt_paths else None
        elif dataset.recipe in recipes.FIXED:
            lq, gt = self._degraded(name, truncated(dataset.gt_paths[name], "gt"), stem, folder / "made")
        else:  # sampled strengths depend on the length, so degrade the whole clip
            if dataset.name == BUILTIN:
                lq, gt = self._rendered(name, full_length_folder)
            else:
                gt = dataset.gt_paths[name]
                if self.matrix.reference:
                    gt = self._first_frames(gt, dataset.sizes[name].frames, full_length_folder / "gt-rgb" / stem)
                lq, gt = self._degraded(name, gt, stem, full_length_folder / "made")
            lq, gt = truncated(lq, "lq"), truncated(gt, "gt")
        return lq, gt

    def _first_frames(self, path: Path, count: int, target: Path) -> Path:
        if self.generates:
            return first_frames(path, count, target, self.matrix.reference)
        is_folder = path.is_dir() or not (path.suffix or path.exists())
        return target if is_folder else target.with_name(f"{target.name}.mkv")

    def _degraded(self, name: str, gt: Path, stem: str, folder: Path) -> tuple[Path, Path]:
        """Return the generated LQ input of a clip, and its ground truth cropped to multiples of 4."""
        lq = folder / "lq" / stem
        cropped = folder / "gt" / stem

        def fingerprint() -> dict[str, object]:
            return {"of": hash_if_readable(gt) + _depth_mark(gt), "made": _hashes(lq, cropped)}

        def degrade() -> None:
            for path in (lq, cropped):
                shutil.rmtree(path, ignore_errors=True)
            prepare.prepare_dataset(
                {stem: gt}, folder, dataset=self.original.name, recipe=self.original.recipe, seed=SEED
            )

        self._refresh(folder, stem, degrade, fingerprint)
        info = self.original.infos[self.original.gt_paths[name]]
        return lq, cropped if info.height % recipes.SCALE or info.width % recipes.SCALE else gt

    def _rendered(self, name: str, folder: Path) -> tuple[Path, Path]:
        """Return the LQ input and ground truth of a built-in clip."""
        lq = folder / "lq" / name
        gt = folder / "gt" / name

        def render() -> None:
            shutil.rmtree(lq, ignore_errors=True)
            prepare.prepare_builtin_clips(folder, dataset=BUILTIN, names=[name])

        self._refresh(folder, name, render, lambda: {"made": _hashes(lq, gt)})
        return lq, gt

    def _refresh(
        self, folder: Path, stem: str, make: Callable[[], None], fingerprint: Callable[[], dict[str, object]]
    ) -> None:
        """Generate the files of a clip, unless their `fingerprint` and the code that made them are unchanged."""
        if not self.generates:
            return

        def make_and_note_code() -> dict[str, object]:
            make()
            return {"code": code_version.current()}

        records = Store(folder / "checked")
        is_outdated = code_version.is_outdated((records.get(stem) or {}).get("code", code_version.UNKNOWN))
        records.refresh(stem, make_and_note_code, lambda _: fingerprint(), force=is_outdated)


def first_frames(path: Path, count: int, target: Path, matrix: int | None = None) -> Path:
    """Return a clip of the first `count` frames: a folder of symlinks at `target`, or a lossless video next to it.

    `matrix` (601, 709 or 2020) is the colour matrix of an untagged video. Without one, the copy is untagged too.
    """
    if path.is_dir():
        shutil.rmtree(target, ignore_errors=True)
        target.mkdir(parents=True)
        for frame in folders.images_of_clip(path)[:count]:
            (target / frame.name).symlink_to(frame.resolve())
        return target
    video_path = target.with_name(f"{target.name}.mkv")
    stays_untagged = matrix is None and is_untagged_video(path)
    made_of = [hash_if_readable(path) + _depth_mark(path), "untagged" if stays_untagged else matrix]

    def write() -> None:
        video_path.parent.mkdir(parents=True, exist_ok=True)
        if stays_untagged:
            copy_without_conversion(path, video_path, count)
            return
        frames = frame_arrays(path, untagged=matrix and MATRICES[matrix], keep_depth=True, mask=[True] * count)
        write_clip(video_path, map(frames_to_tensor, frames), clip_info(path, frames=2).fps)

    Store(target.parent / "checked").refresh(target.name, write, lambda _: {"of": made_of, "made": _hashes(video_path)})
    return video_path


def _depth_mark(path: Path) -> str:
    """Return a suffix for the cache keys of copies that keep more than 8 bits."""
    return " high bit depth" if has_high_bit_depth(path) else ""


def _hashes(*paths: Path) -> list[str]:
    return [hash_if_readable(path) for path in paths]


def _listed(clips: list[str]) -> str:
    return ", ".join(clips) if len(clips) <= MAX_LISTED_CLIPS else f"{len(clips)} clips"
