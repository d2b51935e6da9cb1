"""Write in-memory clips as folders of lossless frames, so that they are scored like files."""

import contextlib
import functools
import itertools
import os
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import numpy as np
from jaxtyping import Shaped, UInt, UInt8
from numpy import ndarray
from PIL import Image

from oasis.core import files
from oasis.core.luma import BT601_LIMITED
from oasis.core.runs.formatting import counted
from oasis.errors import UserError
from oasis.score.metric_conventions import RANGES, parse_range

OVERSHOOT = 0.5
"""How far floats may lie outside 0..1, as outputs of networks do; they are clamped."""
DEPTHS = {f"0..{2**bits - 1}": 2**bits - 1 for bits in (10, 12, 14, 16)}
"""The ranges that uint16 may have besides 0..255, with their white levels."""
_CHANNELS = (3, 1)
_LAYOUTS = ("tchw", "thwc", "cthw")


@dataclass(frozen=True, kw_only=True)
class ArrayFormat:
    """What the user declared about arrays; see `oasis.evaluate`. None means that it is inferred."""

    layout: str | None = None
    value_range: Any = None
    channels: str | None = None

    def __post_init__(self) -> None:
        """Validate the declarations."""
        if self.layout is not None and self.layout.removeprefix("b") not in _LAYOUTS:
            raise UserError(f"layout is {self.layout!r}; choose one of {', '.join(_LAYOUTS)}, with b first for a batch")
        if self.channels not in (None, "rgb", "bgr", "y", "gray"):
            raise UserError(f"channels is {self.channels!r}; choose one of rgb, bgr, y, gray")
        _ = self.ends

    @property
    def ends(self) -> tuple[float, float] | None:
        """The values of black and white, if they were declared."""
        ranges = RANGES | {name: (0.0, float(white)) for name, white in DEPTHS.items()}
        return None if self.value_range is None else ranges[parse_range(self.value_range, ranges)]

    @property
    def integer_white(self) -> float | None:
        """The declared white of uint16. The ranges 0..1 and -1..1 apply only to floats."""
        return self.ends[1] if self.ends and self.ends[1] > 1 else None


def as_path(clips: Any, folder: Path, declared: ArrayFormat | None = None, gt: Any = None) -> Path:
    """Return the path of clips, after writing those in memory into `folder`.

    A clip is an array or a tensor, (t, 3, h, w), (t, h, w, 3) or (3, t, h, w), one image, or a list of images. Several
    clips are a dictionary by name, a list, or a batch; the latter two are named 000, 001, ... Floats are rounded
    to 8 bits, or to 16 if the ground truth `gt`, in any of these forms, has more than 8.

    Raises:
        UserError: For anything else, and for values outside the expected range.
    """
    if isinstance(clips, str | os.PathLike):
        return files.existing_path(Path(clips).expanduser())
    by_name, declared = _clips_by_name(clips), declared or ArrayFormat()
    _check_depth(_arrays_in(by_name), declared)
    if clips is gt:
        _check_gt_range(_arrays_in(by_name), declared)
    has_deep_gt = _is_deep(gt, declared)
    folder.mkdir(parents=True)
    for name, clip in by_name.items():
        if not name or name.startswith(".") or "/" in name:
            raise UserError(f"the clip name {name!r} is invalid; it must not be empty, contain '/' or begin with '.'")
        if isinstance(clip, str | os.PathLike):
            path = files.existing_path(Path(clip).expanduser()).resolve()
            (folder / (name if path.is_dir() else name + path.suffix)).symlink_to(path)
        else:
            _write_clip(clip, folder / name, declared, has_deep_gt or _has_deep_integers(clip, declared))
    return folder


def _arrays_in(clips: Mapping[str, Any]) -> Iterator[ndarray]:
    for clip in clips.values():
        if not isinstance(clip, str | os.PathLike):
            yield from map(_to_numpy, clip if isinstance(clip, list | tuple) else [clip])


def _check_gt_range(arrays: Iterable[ndarray], declared: ArrayFormat) -> None:
    """Raise UserError for a ground truth with negative values. Unlike an output, it does not overshoot."""
    floats = (array for array in arrays if array.dtype.kind == "f" and declared.ends is None)
    if (darkest := min((float(array.min(initial=0)) for array in floats), default=0)) < -0.01:
        raise UserError(
            f"the ground truth has values down to {darkest:.3g}; declare value_range='-1..1' if that is its range, or "
            "value_range='0..1' to clamp them to 0"
        )


def _check_depth(arrays: Iterable[ndarray], declared: ArrayFormat) -> None:
    """Raise UserError for uint16 that may have fewer bits, or more than were declared. Single frames may be dark."""
    brightest = max((int(array.max(initial=0)) for array in arrays if array.dtype == np.uint16), default=0)
    if declared.integer_white and brightest > declared.integer_white:
        raise UserError(f"value_range is {declared.value_range!r}, but a uint16 clip has values up to {brightest}")
    if not declared.integer_white and 0 < brightest <= DEPTHS["0..16383"]:
        likely = "0..255" if brightest <= 255 else next(name for name, white in DEPTHS.items() if brightest <= white)
        raise UserError(
            f"the uint16 clips have no value above {brightest}, so they may have fewer than 16 bits; declare "
            f"value_range={likely!r}, or value_range='0..65535' if they are just dark"
        )


def _is_deep(clips: Any, declared: ArrayFormat | None) -> bool:
    """Return whether clips have more than 8 bits: files, uint16 or, if `declared`, floats on a finer grid of levels."""
    if isinstance(clips, Mapping | list | tuple):
        return any(_is_deep(part, declared) for part in (clips.values() if isinstance(clips, Mapping) else clips))
    if isinstance(clips, str | os.PathLike):
        return _has_deep_file(Path(clips).expanduser())
    array = np.empty(0, np.uint8) if clips is None else _to_numpy(clips)
    if array.dtype.kind != "f" or declared is None:
        return array.dtype == np.uint16 and not (declared and declared.integer_white == 255)
    levels = _in_unit_range(array.flat[:: array.size // 10007 + 1].astype(np.float64), declared)
    fits = [np.allclose(levels * top, np.rint(levels * top), rtol=0, atol=0.02) for top in (255, 1023, 4095, 65535)]
    return any(fits) and not fits[0]


def _has_deep_integers(clip: Any, declared: ArrayFormat) -> bool:
    return declared.integer_white != 255 and _is_deep(clip, None)


def _has_deep_file(path: Path) -> bool:
    """Try a file, or the last file in each of a folder's first few subfolders."""
    from oasis.data.video.source import has_high_bit_depth  # the light package lacks PyAV

    below = (Path(folder, max(names)) for folder, _, names in os.walk(path, followlinks=True) if names)
    for file in itertools.islice(below, 8) if path.is_dir() else [path]:
        with contextlib.suppress(OSError, ValueError):  # not a clip
            if has_high_bit_depth(file):
                return True
    return False


def _clips_by_name(clips: Any) -> dict[str, Any]:
    if isinstance(clips, Mapping | list | tuple) and not clips:
        raise UserError(f"the {type(clips).__name__} of clips is empty; pass at least one clip")
    if isinstance(clips, Mapping):
        return {str(name): clip for name, clip in clips.items()}
    if isinstance(clips, list | tuple) and isinstance(clips[0], str | os.PathLike):
        raise UserError("a list of paths is not supported; pass their folder, or a dictionary of clips by name")
    if _count_axes(clips) == 5:
        return {f"{number:03d}": clip for number, clip in enumerate(clips)}
    return {"clip": clips}


def _count_axes(clips: Any) -> int:
    if isinstance(clips, list | tuple):
        return 1 + _count_axes(clips[0]) if clips else 1
    return 3 if isinstance(clips, Image.Image) else getattr(clips, "ndim", 0)


def _write_clip(clip: Any, folder: Path, declared: ArrayFormat, is_deep: bool) -> None:
    folder.mkdir()
    if is_deep:  # Pillow cannot write 16-bit RGB; the light package lacks PyAV and torch
        from oasis.data.video.target import write_clip
        from oasis.data.video.tensors import frames_to_tensor
        from oasis.data.video.timestamps import FPS

        write_clip(folder, map(frames_to_tensor, _frames(clip, declared, np.uint16)), FPS)
        return
    sizes = set()
    for number, frame in enumerate(_frames(clip, declared, np.uint8)):
        Image.fromarray(frame).save(folder / f"{number:08d}.png", compress_level=0)
        sizes.add(f"{frame.shape[1]}x{frame.shape[0]}")
    if len(sizes) != 1:
        problem = f"frames of {' and '.join(sorted(sizes))}" if sizes else "no frames"
        rule = "a clip needs one or more frames of the same size"
        raise UserError(f"{folder.parent.name}: {folder.name} has {problem}; {rule}")


def _frames(clip: Any, declared: ArrayFormat, dtype: type[Any]) -> Iterator[UInt[ndarray, "h w 3"]]:
    parts = clip if isinstance(clip, list | tuple) else [clip]
    for part in parts:
        pixels = _in_unit_range(_channels_last(_to_numpy(part), declared.layout), declared)
        _check_range(pixels, declared)
        _check_channels(pixels.shape[-1], declared.channels)
        for frame in pixels:
            yield _to_rgb(_to_levels(frame, dtype), declared.channels)


def _in_unit_range(pixels: ndarray, declared: ArrayFormat) -> ndarray:
    has_fewer_bits = pixels.dtype == np.uint16 and declared.integer_white not in (None, 65535)
    if declared.ends is None or not (pixels.dtype.kind == "f" or has_fewer_bits):
        return pixels
    low, high = declared.ends
    return (pixels.astype(np.promote_types(pixels.dtype, np.float32)) - low) / (high - low)


def _to_rgb(frame: UInt[ndarray, "h w c"], channels: str | None) -> UInt[ndarray, "h w 3"]:
    if channels == "y" and frame.dtype == np.uint8:
        return _rgb_of_luma()[frame[..., 0]]
    if channels == "y":
        frame = _to_levels((frame / 257 - 16) / 219, np.uint16)
    return np.array(np.broadcast_to(frame[..., ::-1] if channels == "bgr" else frame, (*frame.shape[:2], 3)), order="C")


def _check_channels(count: int, channels: str | None) -> None:
    if channels is None and count == 1:
        raise UserError(
            "a clip has a single channel, whose PSNR depends by 1.32 dB on what it holds; declare channels='y' for "
            "BT.601 luma (16..235), or channels='gray'"
        )
    if channels is not None and count != (1 if channels in ("y", "gray") else 3):
        raise UserError(f"channels is {channels!r}, but a clip has {counted(count, 'channel')}")


@functools.cache
def _rgb_of_luma() -> UInt8[ndarray, "256 3"]:
    """Return the near-grey RGB colour that best matches each luma level. Pure greys are off by up to 0.43."""
    offsets = np.array(sorted(itertools.product((0, -1, 1), repeat=3), key=np.count_nonzero))
    levels = np.arange(256)
    colours = (np.rint((levels - 16) * 255 / 219)[:, None, None] + offsets).clip(0, 255)
    nearest = np.abs(16 + colours @ BT601_LIMITED - levels[:, None]).argmin(axis=1)
    return np.asarray(colours[levels, nearest], np.uint8)


def _to_numpy(clip: Any) -> ndarray:
    if isinstance(clip, Image.Image):
        return np.asarray(clip if clip.mode.startswith("I;16") else clip.convert("RGB"))
    if hasattr(clip, "detach"):  # a tensor, perhaps on a GPU, perhaps in bfloat16, which NumPy lacks
        clip = clip.detach().cpu()
        if clip.is_floating_point():
            clip = clip.float()
        return clip.numpy()
    if not hasattr(clip, "__array__"):
        raise UserError(f"a {type(clip).__name__} is not a clip; pass a path, an array, a tensor or a list of images")
    return np.asarray(clip)


def _channels_last(array: Shaped[ndarray, "..."], layout: str | None) -> Shaped[ndarray, "t h w c"]:
    """Move the channel axis to the end. Unless it is declared, it is the one of length 3, or else of length 1."""
    if layout is not None and array.ndim == 4:
        pixels = array.transpose([layout.removeprefix("b").index(axis) for axis in "thwc"])
        if pixels.shape[-1] not in _CHANNELS or not pixels.size:
            raise UserError(f"layout is {layout!r}, but a clip has the shape {array.shape}")
        return pixels
    _check_ambiguous_axes(array)
    if array.ndim == 2:
        return array[None, :, :, None]
    pixels = array[None] if array.ndim == 3 else array
    if pixels.ndim == 4 and pixels.size:
        for axis, lengths in ((-1, _CHANNELS), (1, _CHANNELS), (0, (3,))):
            if pixels.shape[axis] in lengths:
                return np.moveaxis(pixels, axis, -1)
    raise UserError(
        f"a clip has the shape {array.shape}; expected (t, 3, h, w), (t, h, w, 3), (3, t, h, w), or a batch of these"
    )


def _check_ambiguous_axes(array: Shaped[ndarray, "..."]) -> None:
    if array.ndim == 4 and array.shape[:2] == (3, 3) and array.size:
        means = array.mean(axis=(2, 3), dtype=np.float64)  # they differ between colours, and hardly between frames
        if means.std(axis=0).mean() > 5 * means.std(axis=1).mean() > 0:
            raise UserError(
                f"a clip of the shape {array.shape} would be read as (t, c, h, w), but looks like (c, t, h, w); "
                "declare layout='tchw' or layout='cthw'"
            )


def _check_range(pixels: Shaped[ndarray, "t h w c"], declared: ArrayFormat) -> None:
    if pixels.dtype in (np.uint8, np.uint16):
        return
    if pixels.dtype.kind != "f":
        raise UserError(f"a clip has the dtype {pixels.dtype}; expected uint8, uint16, or floats from 0 to 1")
    low, high = float(pixels.min()), float(pixels.max())
    if not (low >= -OVERSHOOT and high <= 1 + OVERSHOOT):  # NaN, too
        if declared.value_range is not None:
            raise UserError(f"value_range is {declared.value_range!r}, but a clip has NaN or values far outside it")
        raise UserError(
            f"a clip has values from {low:.3g} to {high:.3g}, but floats must be in 0..1; rescale it, or declare "
            "value_range='-1..1' or value_range='0..255'"
        )
    if declared.value_range is None and low < -0.1 and (share := float((pixels < -0.1).mean())) > 0.02:
        raise UserError(
            f"{share:.0%} of a clip's values are below -0.1; declare value_range='-1..1' if that is its range, or "
            "value_range='0..1' to clamp them to 0"
        )


def _to_levels(frame: Shaped[ndarray, "h w c"], dtype: type[Any]) -> UInt[ndarray, "h w c"]:
    top = np.iinfo(dtype).max
    if frame.dtype.kind == "u":
        return frame if frame.dtype == dtype else frame.astype(dtype) * (top // 255)
    return np.rint(frame.astype(np.promote_types(frame.dtype, np.float32)) * top).clip(0, top).astype(dtype)
