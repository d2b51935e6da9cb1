"""Generate low-quality input from clean clips with seeded recipes, and store it losslessly with its provenance.

`prepare_dataset` does so for a test set, `degrade_clip` for a single clip.
"""

import json
from collections import deque
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from importlib import metadata
from pathlib import Path
from typing import Any

import av
import numpy as np
import torch
from jaxtyping import UInt8
from numpy import ndarray
from PIL import Image
from tqdm import tqdm

import oasis
from oasis.core import files
from oasis.core.files import records
from oasis.core.runs import limits
from oasis.core.runs.store import log_cached
from oasis.data import builtin, clips, legacy
from oasis.data.clips import PixelHash, hash_pixels
from oasis.data.degrade import recipes
from oasis.data.degrade.recipes import Pixels
from oasis.data.degrade.stages import Frames, Stage
from oasis.data.outputs import OutputNaming, record_path, relative_source_path
from oasis.data.video.reading import frame_tensors
from oasis.data.video.source import clip_info, frame_arrays
from oasis.data.video.target import write_clip
from oasis.data.video.tensors import frames_to_tensor
from oasis.data.video.timestamps import FPS
from oasis.errors import UserError

FORMAT = 1
RECORD_FILE = "prepared.json"
Source = Path | UInt8[ndarray, "t h w 3"]


def prepare_dataset(clips: Mapping[str, Source], out: Path, *, dataset: str, recipe: str, seed: int) -> dict[str, Any]:
    """Create the LQ of clips (videos, folders of PNG or arrays), and return the contents of `prepared.json`.

    Files in `out`: lq/CLIP/%08d.png; gt/CLIP if the ground truth is an array or was cropped to multiples of 4;
    recipes/CLIP.json with all drawn values, unless `recipe` is in `recipes.FIXED`; prepared.json, a list of finished
    clips with size, crop, versions, and hashes (`clips.hash_pixels`) of LQ and ground truth. Draws and noise depend
    only on `dataset`, the clip's name and `seed`.

    Each clip is written atomically. Finished clips whose files have the listed hashes are kept, so that an
    interrupted run continues. Fixed recipes need memory for a few frames; drawn ones for the compressed clip (25 kB per
    frame) and some tens of frames in the encoder.

    Raises ValueError for an unknown recipe, a clip that cannot be read, is smaller than 4 pixels or would be
    overwritten, or if `out` belongs to another dataset, recipe or seed.
    """
    if recipe not in recipes.NAMES:
        raise UserError(f"there is no recipe {recipe!r}; choose one of {', '.join(recipes.NAMES)}")
    prepared = _PreparedFolder.open(out, dataset=dataset, recipe=recipe, seed=seed)
    cached = 0
    for name, source in tqdm(clips.items(), desc="preparing", unit="clip", disable=None):
        if clean := prepared.clip_to_prepare(name, source):
            sampled, noise_seed, lq = clean.degrade(recipe, dataset, name, seed)
            recipe_record = None if recipe in recipes.FIXED else {"recipe": sampled, "noise_seed": noise_seed}
            prepared.add(name, clean, lq, recipe_record)
        else:
            cached += 1
    log_cached(out, cached, len(clips))
    return prepared.record


def recipe_of_prepared_folder(out: Path) -> str | None:
    """Return the recipe of a folder that `prepare_dataset` has begun, None for any other."""
    path = out / RECORD_FILE
    return records.parse_file(path, lambda record: record.mapping()["recipe"].text()) if path.is_file() else None


def prepare_builtin_clips(out: Path, *, dataset: str = "builtin", names: Sequence[str] | None = None) -> dict[str, Any]:
    """Write ground truth and LQ of built-in clips, by default of all; files and record as in `prepare_dataset`."""
    prepared = _PreparedFolder.open(out, dataset=dataset, recipe="builtin", seed=None)
    names = builtin.builtin_clip_names() if names is None else names
    for name in tqdm(names, desc="preparing", unit="clip", disable=None):
        clip = builtin.render_clip(name)
        if clean := prepared.clip_to_prepare(name, clip.hr):
            sampled = {"recipe": clip.recipe, "noise_seed": builtin.CLIPS[name].seed}
            prepared.add(name, clean, clip.lq, sampled)
    return prepared.record


@dataclass(frozen=True)
class _CleanClip:
    """A clean clip, cropped to multiples of 4; `cropped_from` is its original size if it was cropped."""

    source: Source
    content: PixelHash
    cropped_from: list[int] | None

    @classmethod
    def read(cls, source: Source, name: str) -> "_CleanClip":
        first = next(frame_arrays(source)) if isinstance(source, Path) else source[0]
        height, width, _ = first.shape
        if min(height, width) < recipes.SCALE:
            raise UserError(f"{name} is {width}x{height} pixels; it must be at least {recipes.SCALE}x{recipes.SCALE}")
        content = _hash_cropped_pixels(source)
        return cls(source, content, None if (height, width) == content[1:3] else [height, width])

    @property
    def is_new(self) -> bool:
        # No file has exactly these pixels.
        return not isinstance(self.source, Path) or self.cropped_from is not None

    def degrade(
        self, recipe: str | Mapping[str, Any], *names: str | int
    ) -> tuple[Mapping[str, Any], int, Iterator[Pixels]]:
        """Return the recipe, the seed of its noise, and the degraded frames.

        The recipe is drawn if only its name is given; `names`: see `recipes.generator_and_noise_seed`.
        """
        generator, noise_seed = recipes.generator_and_noise_seed(*names)
        frames, height, width, _ = self.content
        if isinstance(recipe, str):
            recipe = recipes.draw_recipe(recipe, generator, frames, height, width)
        if (recipe["frames"], recipe["height"], recipe["width"]) != (frames, height, width):
            needed = f"{recipe['frames']} frames of {recipe['width']}x{recipe['height']}"
            raise UserError(
                f"{self.source} has {frames} frames of {width}x{height} pixels, but the recipe is for {needed}"
            )
        return (
            recipe,
            noise_seed,
            recipes.apply_recipe(recipe, _cropped_frames(self.source), noise_seed, threads=_threads()),
        )


@dataclass(frozen=True)
class _PreparedFolder:
    out: Path
    record: dict[str, Any]

    @classmethod
    def open(cls, out: Path, *, dataset: str, recipe: str, seed: int | None) -> "_PreparedFolder":
        settings = {"format": FORMAT, "dataset": dataset, "recipe": recipe, "seed": seed}
        path = out / RECORD_FILE
        if not path.exists():
            return cls(out, settings | {"clips": {}})
        try:
            record = json.loads(path.read_text(encoding="utf-8"))
            stored = {name: record[name] for name in settings}
            clips = dict(record["clips"])
        except (ValueError, KeyError, TypeError) as error:
            raise UserError(
                f"{path} is not the record of a prepared dataset ({error!r}); remove it or use another folder"
            ) from error
        if stored != settings:
            existing, requested = _describe_record(stored), _describe_record(settings)
            raise UserError(f"{path}: the folder already contains {existing}; write {requested} to another folder")
        return cls(out, settings | {"clips": clips})

    def clip_to_prepare(self, name: str, source: Source) -> _CleanClip | None:
        """Return the clean clip if any of its files is missing or stale, and otherwise None."""
        if not name or name.startswith(".") or Path(name).name != name or Path(name).suffix:
            raise UserError(f"the clip name {name!r} is invalid; it must be a plain folder name without '/' or '.'")
        clean = _CleanClip.read(source, f"clip {name!r}")
        listed = self.record["clips"].get(name, {})
        hashes = {"lq": listed.get("lq_sha256")}
        if clean.is_new:
            hashes["gt"] = clean.content.sha256
        is_same = listed.get("gt_sha256") == clean.content.sha256 and self._has_recipe(name, listed)
        if is_same and all(_has_pixels(self.out / part / name, sha256) for part, sha256 in hashes.items()):
            return None
        return clean

    def _has_recipe(self, name: str, listed: Mapping[str, Any]) -> bool:
        sha256 = listed.get("recipe_sha256")  # absent for fixed recipes
        path = self.out / "recipes" / f"{name}.json"
        return sha256 is None or (path.is_file() and files.sha256(path) == sha256)

    def add(self, name: str, clean: _CleanClip, lq: Iterable[Pixels], sampled: Mapping[str, Any] | None) -> None:
        parts = {"gt": _cropped_frames(clean.source, keep_depth=True)} if clean.is_new else {}
        parts["lq"] = iter(lq)
        for part in parts:
            target = (self.out / part / name).resolve()
            if isinstance(clean.source, Path) and clean.source.resolve().is_relative_to(target):
                raise UserError(f"{clean.source}: this ground truth would be overwritten; write to another folder")
        self.out.mkdir(parents=True, exist_ok=True)
        self.record["clips"].pop(name, None)  # its files are about to be replaced
        self._save()  # before the first clip too, so that an interrupted run recognises its folder
        for part, frames in parts.items():
            with files.replacing_folder(self.out / part) as temporary:
                write_clip(temporary / name, map(frames_to_tensor, frames), FPS)
        recipe = {}
        if sampled is not None:
            (self.out / "recipes").mkdir(exist_ok=True)
            text = json.dumps(sampled, indent=1) + "\n"
            files.write_text(self.out / "recipes" / f"{name}.json", text)
            recipe = {"recipe_sha256": files.sha256_of_text(text)}
        content = clean.content
        self.record["clips"][name] = {
            "frames": content.frames,
            "height": content.height,
            "width": content.width,
            "cropped_from": clean.cropped_from,
            "gt_sha256": content.sha256,
            "lq_sha256": hash_pixels(frame_tensors(self.out / "lq" / name)).sha256,
            **recipe,
            "versions": library_versions(),
        }
        self._save()

    def _save(self) -> None:
        clips = dict(sorted(self.record["clips"].items()))
        files.write_text(self.out / RECORD_FILE, json.dumps(self.record | {"clips": clips}, indent=1) + "\n")


def _threads() -> int:
    """Return how many frames are decoded and downscaled at a time. A benchmark's jobs wait for them."""
    return min(8, limits.available_cpus())


def _cropped_frames(source: Source, keep_depth: bool = False) -> Iterator[Pixels]:
    frames: Iterable[Pixels] = (
        frame_arrays(source, keep_depth=keep_depth, threads=_threads()) if isinstance(source, Path) else source
    )
    for frame in frames:
        height, width, _ = frame.shape
        yield frame[: height - height % recipes.SCALE, : width - width % recipes.SCALE]


def _hash_cropped_pixels(source: Source) -> PixelHash:
    return hash_pixels(map(frames_to_tensor, _cropped_frames(source)))


# How `oasis degrade` names its outputs and recognises them.
DEGRADED_OUTPUTS = OutputNaming(
    record="recipe.json", output="lq_sha256", sha256=lambda path: _hash_cropped_pixels(path).sha256
)


def _has_pixels(path: Path, sha256: str) -> bool:
    try:
        return hash_pixels(frame_tensors(path)).sha256 == sha256
    except (FileNotFoundError, ValueError):
        return False


def _describe_record(record: Mapping[str, Any]) -> str:
    return f"{record['dataset']} with recipe {record['recipe']}, seed {record['seed']} (format {record['format']})"


def library_versions() -> dict[str, str]:
    """Return the versions of packages that may change pixels."""
    return {
        "oasis": oasis.__version__,
        "numpy": np.__version__,
        "av": av.__version__,
        "opencv": metadata.version("opencv-python-headless"),  # without importing OpenCV, which few recipes need
        **{library: ".".join(map(str, parts)) for library, parts in sorted(av.library_versions.items())},
    }


@dataclass(frozen=True, kw_only=True)
class PrepareJob:
    """A clip to degrade; `recipe` is a name in `recipes.NAMES`, or a recipe drawn for this length and size."""

    source: Path
    out: Path
    recipe: str | Mapping[str, Any]
    seed: int

    @property
    def record(self) -> Path:
        """The path of the record."""
        return record_path(self.out, DEGRADED_OUTPUTS.record)


@dataclass(frozen=True, kw_only=True)
class PreparedClip:
    """The result of a job: the record, and whether the clip is new or from an earlier run."""

    job: PrepareJob
    record: dict[str, Any]
    new: bool


def degrade_clip(job: PrepareJob) -> PreparedClip:
    """Write the degraded clip and then its record, each atomically, unless both exist already.

    The record holds the recipe with all values of all frames, the seeds, the frame rate of a file, versions, and
    hashes (`clips.hash_pixels`) of the cropped source and of the decoded output. Draws and noise depend only on the
    clip's name (`clips.clip_name`) and on `seed`.

    Raises FileNotFoundError or ValueError if the clip cannot be read, is smaller than 4 pixels, does not fit the recipe
    or would be overwritten.
    """
    torch.set_num_threads(1)  # each core has its own worker
    clean = _CleanClip.read(job.source, str(job.source))
    name = clips.clip_name(job.source)
    recipe, noise_seed, lq = clean.degrade(job.recipe, name, job.seed)
    record = {
        "format": FORMAT,
        "clip": name,
        "seed": job.seed,
        "noise_seed": noise_seed,
        "cropped_from": clean.cropped_from,
        "source_sha256": clean.content.sha256,
        "recipe": recipe,
    }
    fps = clip_info(job.source).fps
    is_image = job.out.suffix == ".png" and clean.content.frames == 1
    if job.out.suffix and not is_image:  # images have none
        record["fps"] = str(fps)
    if finished := _finished_record(job.out, record):
        return PreparedClip(job=job, record=dict(finished), new=False)
    record |= {
        "lq_sha256": None,
        "versions": library_versions(),
        "source_path": relative_source_path(job.out, job.source),
    }
    if is_image:
        with files.replacing_file(job.out) as temporary:
            Image.fromarray(np.ascontiguousarray(next(lq))).save(temporary)
    else:
        write_clip(job.out, map(frames_to_tensor, lq), fps)
    # Write the record before the slow hashing: a resumed run may only replace outputs that have a record.
    files.write_text(job.record, json.dumps(record, allow_nan=False) + "\n")
    record["lq_sha256"] = hash_pixels(frame_tensors(job.out)).sha256
    files.write_text(job.record, json.dumps(record, allow_nan=False) + "\n")
    return PreparedClip(job=job, record=record, new=True)


def _finished_record(out: Path, settings: Mapping[str, Any]) -> Mapping[str, Any] | None:
    """Return the record of a degraded clip if it is unmodified and was made with these settings, or None."""
    record = DEGRADED_OUTPUTS.read_record(out)
    if record is None:
        return None
    recorded = legacy.with_frame_rate(record, settings.get("fps"))
    return record if settings.items() <= recorded.items() and _has_pixels(out, record["lq_sha256"]) else None


def first_frame_after_each_stage(prepared: PreparedClip) -> list[tuple[Stage, Pixels]]:
    """Degrade a clip again, and return each step with its first frame; the first entry is the clean frame."""
    source, record = prepared.job.source, prepared.record
    firsts: list[tuple[Stage, Pixels]] = [({"op": "clean"}, next(_cropped_frames(source)))]

    def keep_first_frame(stage: Stage, frames: Frames) -> Frames:
        for number, frame in enumerate(frames):
            if number == 0:
                firsts.append((stage, np.rint(np.clip(frame, 0, 255)).astype(np.uint8)))
            yield frame

    deque(recipes.apply_recipe(record["recipe"], _cropped_frames(source), record["noise_seed"], keep_first_frame), 0)
    return firsts
