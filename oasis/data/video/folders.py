"""Treat a folder of images as a clip: list its frames in order and detect gaps."""

import itertools
import re
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from typing import Any

from av.format import ContainerFormat
from av.video.frame import VideoFrame

from oasis.core import files
from oasis.core.runs.threads import map_ahead
from oasis.data.video import containers, stills
from oasis.data.video.entries import visible_entries
from oasis.data.video.numbering import FrameSequence, order_images
from oasis.errors import UserError

_IMAGE_SUFFIXES = ContainerFormat("image2").extensions | {"heic", "heif", "hif", "jfif", "jpe", "webp"}
_HASHING_THREADS = 8


def frames_without_gaps(folder: Path, longest: int) -> tuple[list[Path], list[str], list[int]]:
    """Fill the gaps between a folder's frames; return the image paths, the frame names and the filled positions.

    Gaps of at most `longest` frames are filled by repeating the previous image. Frames named by timestamps have no
    gaps. Names have no suffix.
    """
    frames, _, is_counted = find_frame_sequence(folder)
    first = next(iter(frames.values()))
    images, names, missing = [first], [first.stem], list[int]()
    for (last, before), (number, path) in itertools.pairwise(frames.items()):
        gap = range(last + 1, number)
        if is_counted and number - last - 1 <= longest:
            missing += range(len(images), len(images) + len(gap))
            images += [before] * len(gap)
            names += [_name_between(before.stem, path.stem, skipped) for skipped in gap]
        images.append(path)
        names.append(path.stem)
    return images, names, missing


def _name_between(before: str, after: str, number: int) -> str:
    """Return the name of the missing frame `number`, following the pattern of its neighbours' names."""
    if number < 0:  # then the previous name ends in a negative number too
        return re.sub(r"\d+(?=\D*$)", lambda match: str(-number).zfill(len(match[0])), before)
    parts, others = re.split(r"(\d+)", before), re.split(r"(\d+)", after)
    index = next(index for index, pair in enumerate(zip(parts, others, strict=True)) if pair[0] != pair[1])
    return "".join([*parts[:index], str(number).zfill(len(parts[index])), *parts[index + 1 :]])


def is_image(path: Path) -> bool:
    """Return whether a file is an image, judging by its suffix, because a folder may hold a million files.

    Only kinds that may be animations are opened: WebP, AVIF and HEIF.
    """
    return path.suffix[1:].lower() in _IMAGE_SUFFIXES and not containers.is_animated_image(path)


def find_frame_sequence(folder: Path) -> FrameSequence:
    """Return the frames of a folder, see `order_images`.

    ValueError if there are no images, no number orders them, or there are two such sequences.
    """
    try:
        images = [path for path in visible_entries(folder) if is_image(path)]
    except OSError as error:
        raise UserError(f"{folder}: the folder cannot be read ({error.strerror})") from error
    if not images:
        raise UserError(f"{folder}: the folder contains no images")
    return order_images(folder, images)


def images_of_clip(clip: Path) -> list[Path]:
    """Return the images that a clip consists of, in order, none for a video; errors as in `find_frame_sequence`."""
    if clip.is_dir():
        return list(find_frame_sequence(clip).frames.values())
    return [clip] if stills.is_still_image(clip) else []


def decode_images(
    images: Iterable[Path], log: Callable[[str], Any] = lambda text: None, threads: int = 1
) -> Iterator[VideoFrame]:
    """Yield the frame of every image, of which `threads` are decoded at a time.

    Raises:
        UserError: If an image is damaged, or of another size.
    """
    codecs: dict[bytes, str] = {}
    size = None
    for image, frame in map_ahead(lambda path: (path, stills.decode_image(path, codecs, log)), images, threads):
        size = size or (frame.width, frame.height)
        if (frame.width, frame.height) != size:
            raise UserError(
                f"{image}: has {frame.width}x{frame.height} pixels, but the earlier frames have "
                f"{size[0]}x{size[1]}; all frames must have the same size"
            )
        yield frame


def hash_clip_files(path: Path, size: int | None = None) -> str:
    """Return the SHA-256 of a file, or of its first `size` bytes; for a folder that of its frames' names and hashes."""
    if not path.is_dir():
        return files.sha256(path, size)
    frames = find_frame_sequence(path).frames.values()
    lines = map_ahead(lambda frame: f"{frame.name} {files.sha256(frame)}\n", frames, _HASHING_THREADS)
    return files.sha256_of_text("".join(lines))
