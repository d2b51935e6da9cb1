"""Find the clips that a user specifies: built-in clips, a file, or the contents of a folder.

This module also crops clips for analysis, and hashes their pixels independently of the container format.
"""

import contextlib
import dataclasses
import hashlib
import itertools
import os
import re
import warnings
from collections import Counter, defaultdict, deque
from collections.abc import Callable, Collection, Iterable, Iterator
from dataclasses import dataclass
from fractions import Fraction
from pathlib import Path
from typing import NamedTuple

import numpy as np
import torch.nn.functional as F
from einops import rearrange
from jaxtyping import UInt, UInt8
from numpy import ndarray
from PIL import ExifTags, Image
from torch import Tensor

from oasis import data
from oasis.core.runs.formatting import list_names
from oasis.data import builtin, thumbnails, unusable_files
from oasis.data.video import containers, folders, reading
from oasis.data.video.entries import visible_entries
from oasis.data.video.tensors import frames_to_tensor
from oasis.errors import UserError

# Names of the built-in clips, and the split that each stands for.
BUILTIN: dict[str, builtin.Split | None] = dict(zip(data.BUILTIN, (None, "train", "test"), strict=True))
_PREVIEW_SUFFIXES = {".lrv", ".lrf", ".thm"}  # of GoPro, DJI and Canon
# Patterns that map the path of a proxy file to that of its video: A001_Proxy, Proxy/A001, and Sony's SUB/C0001S03.
_PREVIEW_PATHS = {r"[ ._-]?proxy$": "", r"/proxy/(?=[^/]+$)": "/", r"/sub/([^/]+)s\d\d$": r"/clip/\1"}
# The ratio of sizes between ground truth and LQ clip.
SCALE = 4


@dataclass(frozen=True, kw_only=True)
class LoadedClip:
    """A low-quality clip, RGB 0..255, and its ground truth, if known."""

    name: str
    lq: UInt8[Tensor, "t 3 h w"]
    hr: UInt8[Tensor, "t 3 4*h 4*w"] | None
    fps: Fraction

    @property
    def thumbnail(self) -> str:
        """What recognises its content; see `thumbnails`."""
        return thumbnails.of_clip(rearrange(self.lq if self.hr is None else self.hr, "t c h w -> t h w c").numpy())


def load_clips(
    source: Path | str,
    *,
    frames: int | None = None,
    numbers: slice = slice(None),
    mapper: Callable[..., Iterator[LoadedClip]] = map,
) -> Iterator[LoadedClip]:
    """Yield the clips of `source`: a name in `BUILTIN`, or a path for `find_clips`.

    `frames` limits the frames read per clip, and `numbers` selects the clips. Errors of `find_clips` are raised
    immediately, not on the first iteration; reading a clip raises the errors of `read_clip`. `mapper` is the
    `map` function that renders the built-in clips, such as that of a pool.
    """
    if source in BUILTIN:
        if Path(source).exists():
            warnings.warn(
                f"{source}: using the built-in clips; to use the local path of that name, pass ./{source}", stacklevel=2
            )
        return mapper(_load_builtin_clip, builtin.builtin_clip_names(BUILTIN[str(source)])[numbers])
    return (read_clip(name, path, frames) for name, path in list(find_clips(Path(source)).items())[numbers])


def find_clips(
    source: Path, *, photos: bool = False, is_oasis_output: Callable[[Path], bool] = lambda path: False
) -> dict[str, Path]:
    """Return the clips at a path by name, sorted: the file or folder of frames itself, or all that lie in a folder.

    Names are relative paths without the components that all share. Skipped files and missing frames cause warnings.
    With `photos`, images that are not the frames of one clip (see `photographs_in_folder`), and camera photos next to
    videos, count as separate clips. Earlier outputs, for which `is_oasis_output` is true, are skipped unless there is
    nothing else.

    Raises FileNotFoundError if there is nothing at the path, ValueError if there is no clip.
    """
    if not source.exists():
        raise FileNotFoundError(f"{source}: no such file or folder, and not one of {', '.join(BUILTIN)}")
    if not source.is_dir() or is_single_clip(source, photos):
        clips_by_name = {clip_name(source): source}
    else:
        candidates = list(_clips_below(source, photos))
        inputs = [path for path in candidates if not is_oasis_output(path)] or candidates
        clips_by_name = _name_clips(source, without_camera_previews(inputs))
        if not clips_by_name:
            detail = unusable_files.describe(source) or f"found {summarise_names(visible_entries(source))}"
            raise UserError(f"{source}: no clips (videos or folders of images); {detail}")
        _warn_of_left_out_files(source, candidates, {*clips_by_name.values()}, is_oasis_output)
    unusable_files.check_usable(clips_by_name.values())
    for path in filter(Path.is_dir, clips_by_name.values()):
        with contextlib.suppress(ValueError, OSError):  # reported when the clip is read
            frames = folders.find_frame_sequence(path)
            if frames.missing:
                warnings.warn(f"{path}: frames are missing: {frames.missing}", stacklevel=2)
            subfolders = filter(Path.is_dir, visible_entries(path))
            _warn_left_out(path, "files that are not frames of the clip", [*frames.others, *subfolders])
    return clips_by_name


def find_clips_at(folder: Path, pattern: str = "{clip}") -> dict[str, Path]:
    """Return the clips in a folder that match a path pattern such as "GT/{clip}/original", sorted by name.

    A name is that of the folder of frames or of the file, which keeps its suffix only if another clip has the same
    name.
    """
    above, _, below = (part.strip("/") for part in pattern.partition("{clip}"))
    entries = visible_entries(folder / above) if (folder / above).is_dir() else []
    paths = without_camera_previews([entry for entry in entries if is_clip(entry / below)])
    unusable_files.check_usable(path / below for path in paths)
    return {name: path / below for name, path in _name_clips(folder / above, paths).items()}


def without_camera_previews(paths: Collection[Path]) -> list[Path]:
    """Remove the preview and proxy files that cameras store next to videos, unless nothing else remains."""
    name_of = {path: str(path.absolute().with_suffix("")).lower() for path in paths}
    names = {*name_of.values()}
    original_of = name_of
    for pattern, replacement in _PREVIEW_PATHS.items():
        original_of = {path: re.sub(pattern, replacement, name) for path, name in original_of.items()}
    copies = {path for path, name in original_of.items() if name != name_of[path] and name in names}
    return [path for path in paths if path not in copies and path.suffix.lower() not in _PREVIEW_SUFFIXES] or [*paths]


def photographs_in_folder(folder: Path) -> list[Path]:
    """Return the images of a folder if they are photographs, and nothing if they are the frames of one clip.

    Images count as frames if there are several, none has camera metadata, their names differ in one number, and 90 %
    have the same size. At most 1000 evenly spaced images are opened.
    """
    images: list[Path] = []
    try:
        images += filter(folders.is_image, visible_entries(folder))
        frames = list(folders.find_frame_sequence(folder).frames.values())
    except (ValueError, OSError):
        return images
    step = -(-len(frames) // 1000)
    sizes, camera_made = zip(*map(_size_and_is_photograph, frames[::step]), strict=True)
    numbered = len(frames) > 1 and all(re.search(r"\d", path.stem) for path in frames)
    (_, of_common_size), *_ = Counter(sizes).most_common(1)
    return [] if numbered and 10 * step * of_common_size >= 9 * len(images) and not any(camera_made) else images


def holds_unrelated_images(folder: Path) -> bool:
    """Return whether the images of a folder cannot be one clip: they differ in size, or no number orders them."""
    if not folder.is_dir() or not is_clip(folder):
        return False
    try:
        frames = folders.find_frame_sequence(folder).frames.values()
    except ValueError:
        return True
    return len({_size_and_is_photograph(frame)[0] for frame in frames} - {None}) > 1


def _size_and_is_photograph(path: Path) -> tuple[tuple[int, int] | None, bool]:
    """Return an image's size, None if Pillow cannot read it, and whether it has a camera's metadata or a record."""
    size = None
    is_photograph = path.suffix.lower() in (".heic", ".heif") or Path(f"{path}.json").exists()
    with contextlib.suppress(OSError, ValueError, SyntaxError), Image.open(path) as image:
        is_photograph = is_photograph or ("exif" in image.info and ExifTags.Base.Model in image.getexif())
        size = image.size
    return size, is_photograph


def clip_name(path: Path) -> str:
    """Return the name of a clip: that of its folder, or that of its file without the suffix."""
    absolute = Path(os.path.abspath(path))  # resolves "." and "..", but no links, whose targets may have other names
    return absolute.name if path.is_dir() else absolute.stem


def is_clip(path: Path) -> bool:
    """Return whether a path is a video or a folder of frames: no videos, and more images than folders of clips.

    A broken symlink counts as a clip, so that it is reported instead of being skipped.
    """
    if not path.is_dir():
        return not folders.is_image(path) and (containers.is_video(path) or (path.is_symlink() and not path.exists()))
    try:
        present = visible_entries(path)
        images = set(filter(folders.is_image, present))
        others = [entry for entry in present if entry not in images] if images else []
        inner = [entry for entry in others if entry.is_dir() and _contains_clips(entry)]
    except PermissionError:
        return True  # so that reading it reports the error, instead of it being skipped
    return len(images) > len(inner) and not any(map(containers.is_video, others))


def is_single_clip(path: Path, photos: bool) -> bool:
    """Return whether a path is one clip; with `photos`, a folder of photographs is not."""
    return is_clip(path) and not (photos and photographs_in_folder(path))


def rename_clips(clips: dict[str, Path], rules: Iterable[str]) -> dict[str, Path]:
    """Return clips under new names, by rules of the form OLD=NEW, in which {clip} stands for any text, or OLD alone.

    "{clip}_x4" renames "a_x4" to "a", and "b=calendar" renames "b" to "calendar". The first matching rule wins. Names
    may contain "=": the whole rule is tried as OLD first, then each "=" as the separator.
    """
    names: dict[str, Path] = {}
    pairs = []
    for rule in rules:
        pairs.append((rule, ""))
        pairs += [(rule[: sign.start()], rule[sign.end() :]) for sign in re.finditer("=", rule)]
    for name, path in clips.items():
        for old, new in pairs:
            pattern = re.escape(old).replace(r"\{clip\}", "(?P<clip>.+)", 1).replace(r"\{clip\}", "(?P=clip)")
            if match := re.fullmatch(pattern, name):
                name = (new or "{clip}").replace("{clip}", match.groupdict().get("clip", name))
                break
        if name in names:
            raise UserError(f"{names[name]} and {path} would both get the clip name {name!r}; change the naming rules")
        names[name] = path
    return names


def summarise_names(paths: Collection[Path]) -> str:
    """Return the names of up to six paths, and the number of the others, as text."""
    return list_names(sorted(path.name for path in paths), 6) or "nothing"


def read_clip(name: str, path: Path, frames: int | None = None) -> LoadedClip:
    """Return a clip that was found, at most its first `frames`; errors as in `read_clip`."""
    clip = reading.read_clip(path, frames)
    return LoadedClip(name=name, lq=clip.frames, hr=None, fps=clip.fps)


def _load_builtin_clip(name: str) -> LoadedClip:
    clip = builtin.render_clip(name)
    lq, hr = frames_to_tensor(clip.lq), frames_to_tensor(clip.hr)
    return LoadedClip(name=name, lq=lq, hr=hr, fps=builtin.FPS)


def _contains_clips(folder: Path) -> bool:
    paths = (Path(root, name) for root, _, names in os.walk(folder) for name in names)
    return any(folders.is_image(path) or is_clip(path) for path in paths)


def _clips_below(folder: Path, photos: bool, folders_above: tuple[Path, ...] = ()) -> Iterator[Path]:
    """Yield the clips in a folder and in all below it; links back to one of `folders_above` are not followed."""
    folders_above = (*folders_above, folder.resolve())
    album = photos and is_clip(folder)
    for path in visible_entries(folder):
        if folders.is_image(path) and not path.is_dir():
            if album or (photos and _size_and_is_photograph(path)[1]):
                yield path
        elif is_single_clip(path, photos):
            yield path
        elif path.is_dir() and path.resolve() not in folders_above:
            yield from _clips_below(path, photos, folders_above)


def _name_clips(folder: Path, paths: Collection[Path]) -> dict[str, Path]:
    """Return clips by their paths in a folder, sorted, without leading and trailing parts that all share.

    A file keeps its suffix only if its name would otherwise be ambiguous. A video that shares its name only with images
    drops the suffix.
    """
    namesakes = defaultdict[Path, list[Path]](list)
    for path in paths:
        namesakes[path if path.is_dir() else path.with_suffix("")].append(path)
    names: dict[tuple[str, ...], Path] = {}
    for short, group in namesakes.items():
        videos = [path for path in group if not folders.is_image(path)]
        for path in group:
            name = short if [path] in (group, videos) else path
            names[name.relative_to(folder).parts] = path
    return dict(sorted(zip(map("/".join, _without_shared_ends(list(names))), names.values(), strict=True)))


def _without_shared_ends(names: list[tuple[str, ...]]) -> list[tuple[str, ...]]:
    """Strip the leading and then the trailing components that all paths share, keeping at least one."""
    for end, rest in ((0, slice(1, None)), (-1, slice(None, -1))):
        while names and min(map(len, names)) > 1 and len({parts[end] for parts in names}) == 1:
            names = [parts[rest] for parts in names]
    return names


def _warn_of_left_out_files(
    folder: Path, candidates: Collection[Path], chosen: set[Path], is_oasis_output: Callable[[Path], bool]
) -> None:
    above = {parent for path in candidates for parent in path.parents}.difference(candidates)
    listings = {parent: visible_entries(parent) for parent in sorted(above) if parent.is_relative_to(folder)}
    present = set(itertools.chain(*listings.values()))
    oasis_outputs = set(filter(is_oasis_output, present)) - chosen
    known = chosen | above | oasis_outputs
    others = {path for path in present if known.isdisjoint((path, path.with_suffix("")))}
    copies = others.difference(without_camera_previews([*chosen, *others]))
    images = set(filter(folders.is_image, others - copies))
    reasons = {
        "outputs of an earlier run": oasis_outputs,
        "camera preview or proxy files": copies,
        "images next to clips": images,
        "files that are neither videos nor folders of frames": others - copies - images,
    }
    for parent, entries in listings.items():
        for reason, left_out in reasons.items():
            _warn_left_out(parent, reason, left_out.intersection(entries))


def _warn_left_out(folder: Path, reason: str, left_out: Collection[Path]) -> None:
    if left_out:
        warnings.warn(f"{folder}: skipped {reason}: {summarise_names(left_out)}", stacklevel=3)


@dataclass(frozen=True, kw_only=True)
class ClipSelection:
    """The part of clips to take: the first `frames`, the central `crop` (height, width), the first `clips`.

    `crop` is in LQ pixels. `truth`: a folder with ground truth, four times as large, under the same names; built-in
    clips have their own.
    """

    frames: int = 9
    crop: tuple[int, int] = (32, 48)
    clips: int | None = None
    truth: str | None = None


def load_selected_clips(
    data: str, selection: ClipSelection, *, clean: bool = False, enlarge: bool = False, numbers: slice | None = None
) -> list[LoadedClip]:
    """Load the clips of `data` as `load_clips` does, and crop them to `selection`.

    With `clean`, the ground truth replaces the LQ clip if there is one. With `enlarge`, the LQ clip is enlarged
    instead; see `crop_enlarged`. `numbers` selects clips other than the first ones.
    """
    loaded = load_clips(data, frames=selection.frames, numbers=numbers or slice(selection.clips))
    return [crop_clip(_add_ground_truth(clip, selection), selection, clean, enlarge) for clip in loaded]


def load_selected_clip(
    data: str, selection: ClipSelection, number: int, *, clean: bool = False, enlarge: bool = False
) -> LoadedClip:
    """Return `load_selected_clips(...)[number]`, without loading the other clips."""
    return load_selected_clips(data, selection, clean=clean, enlarge=enlarge, numbers=slice(number, number + 1))[0]


def _add_ground_truth(clip: LoadedClip, selection: ClipSelection) -> LoadedClip:
    if selection.truth is None or clip.hr is not None:
        return clip
    gt_clips = find_clips(Path(selection.truth))
    if clip.name not in gt_clips:
        raise UserError(f"{selection.truth} has no clip {clip.name!r}; its clips are {', '.join(gt_clips)}")
    hr = read_clip(clip.name, gt_clips[clip.name], len(clip.lq)).lq
    frames, _, height, width = clip.lq.shape
    if hr.shape != (frames, 3, SCALE * height, SCALE * width):
        raise UserError(
            f"{gt_clips[clip.name]} has {len(hr)} frames of {hr.shape[3]}x{hr.shape[2]}; expected {frames} frames "
            f"of {SCALE * width}x{SCALE * height} ({SCALE} times the size of the low-quality clip)"
        )
    return dataclasses.replace(clip, hr=hr)


def crop_clip(clip: LoadedClip, selection: ClipSelection, clean: bool, enlarge: bool = False) -> LoadedClip:
    """Return the part of a clip; `clean` and `enlarge` as in `load_selected_clips`."""
    if enlarge:
        return dataclasses.replace(clip, lq=crop_enlarged(clip.lq, selection), hr=None)
    if clean and clip.hr is not None:
        clip = dataclasses.replace(clip, lq=clip.hr, hr=None)
    hr = None if clip.hr is None else crop_centre(clip.hr, selection, SCALE)
    return dataclasses.replace(clip, lq=crop_centre(clip.lq, selection, 1), hr=hr)


def crop_centre(frames: Tensor, selection: ClipSelection, scale: int) -> Tensor:
    """Crop the middle, aligned to LQ pixels, so that a clip and its ground truth show the same part."""
    available = [length // scale for length in frames.shape[-2:]]
    height, width = (min(length, limit) for length, limit in zip(available, selection.crop, strict=True))
    top, left = (scale * ((length - size) // 2) for length, size in zip(available, (height, width), strict=True))
    return frames[: selection.frames, :, top : top + scale * height, left : left + scale * width]


def crop_enlarged(frames: UInt8[Tensor, "t 3 h w"], selection: ClipSelection) -> UInt8[Tensor, "t 3 y x"]:
    """Enlarge LQ frames bilinearly by `SCALE`, as DOVE does, and crop the middle. The crop counts enlarged pixels."""
    # Only the crop is enlarged, with the one pixel on each side that the interpolation reads.
    height, width = (-(-length // SCALE) + 2 for length in selection.crop)
    region = crop_centre(frames, dataclasses.replace(selection, crop=(height, width)), 1)
    enlarged = F.interpolate(region.float(), scale_factor=SCALE, mode="bilinear")
    return crop_centre(enlarged, selection, 1).round().byte()


class PixelHash(NamedTuple):
    """Sizes of a clip in pixels, and the SHA-256 of its pixels as 64 hexadecimal digits."""

    frames: int
    height: int
    width: int
    sha256: str


class HashingFrames:
    r"""Iterates over frames "h w 3" and hashes them on the way.

    The hash covers all pixels, in the order "t h w c", one byte each, followed by the line "t h w\n" in ASCII. So a
    lossless copy has the hash of its original. A frame that 8 bits cannot hold takes two bytes per value, and sets
    `high_bit_depth`.
    """

    def __init__(self, frames: Iterable[UInt[ndarray, "h w 3"]]) -> None:
        self._frames = frames
        self._digest = hashlib.sha256()
        self._count = 0
        self._size = (0, 0)
        self.high_bit_depth = False

    def __iter__(self) -> Iterator[UInt[ndarray, "h w 3"]]:
        """Yield the frames, which have one size."""
        for frame in self._frames:
            is_deep = frame.dtype == np.uint16 and bool((frame % 257).any())
            self.high_bit_depth |= is_deep
            self._digest.update(np.ascontiguousarray(frame, "<u2" if is_deep else "u1").data)  # 257 n is n modulo 256
            self._count += 1
            self._size = (frame.shape[0], frame.shape[1])
            yield frame

    def content(self) -> PixelHash:
        """Return size and hash of the frames so far. Raises ValueError if there was none."""
        if not self._count:
            raise UserError("a clip without frames has no content to hash")
        digest = self._digest.copy()
        digest.update(f"{self._count} {self._size[0]} {self._size[1]}\n".encode("ascii"))
        return PixelHash(self._count, *self._size, digest.hexdigest())


def hash_pixels(frames: Iterable[UInt8[Tensor, "3 h w"]]) -> PixelHash:
    """Return size and hash of a clip, as `HashingFrames` computes them, frame by frame."""
    hashed = HashingFrames(rearrange(frame, "c h w -> h w c").numpy() for frame in frames)
    deque(hashed, maxlen=0)
    return hashed.content()
