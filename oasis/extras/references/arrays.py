"""Read arrays and latents as frames, from memory or from .npy, .safetensors and .pt files, without PyTorch."""

import pickle
import zipfile
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import numpy as np
from jaxtyping import Shaped
from numpy import ndarray

from oasis.core.files import pickles
from oasis.errors import UserError
from oasis.extras.references.sketch import Content, Sketch

SUFFIXES = (".npy", ".safetensors", ".pt", ".pth")
RANGE = "range of values"
"""The key in `form` that holds an array's value range."""
LATENT_SCALE = 50.0
"""Scales latents (standard deviation about 1) to match grey levels (about 50)."""
_LATENTS = "latents"
_FLOAT_RANGES = {"0 to 1": (0, 1), "-1 to 1": (-1, 1), "0 to 255": (0, 255)}
_TYPES = {"Double": "f8", "Float": "f4", "Half": "f2", "BFloat16": "u2", "Long": "i8", "Int": "i4", "Short": "i2"}
_TYPES |= {"Char": "i1", "Byte": "u1", "UInt16": "u2"}
_TYPES |= {"F64": "f8", "F32": "f4", "F16": "f2", "BF16": "u2", "U8": "u1", "U16": "u2"}
"""NumPy dtypes for PyTorch storage names and safetensors dtype names."""


def content_of_file(path: Path, like: Sketch | None = None) -> Content:
    """Read a run from a file. Raises `UserError` unless the file holds exactly one array."""
    try:
        if path.suffix.lower() == ".npy":
            array = np.load(path, allow_pickle=False)
        else:
            read = _read_safetensors if path.suffix.lower() == ".safetensors" else _read_pt
            arrays = read(path)
            if len(arrays) != 1:
                raise UserError(f"contains {len(arrays)} tensors ({', '.join(arrays)}); save exactly one")
            (array,) = arrays.values()
        return content_of_array(array, like)
    except (ValueError, EOFError) as error:
        raise UserError(f"{path}: {error}") from error


def content_of_object(video: Any, like: Sketch | None = None) -> Content:
    """Return the run in an array, a tensor, or a list of images (Pillow), arrays or tensors."""
    if isinstance(video, list | tuple):
        if not video:
            raise UserError("the video has no frames")
        frames = [_to_numpy(frame) for frame in video]
        if len({frame.shape for frame in frames}) > 1:
            shapes = " and ".join(sorted({str(frame.shape) for frame in frames})[:2])
            raise UserError(f"the frames have different shapes, {shapes}; all must have the same")
        return content_of_array(np.stack(frames), like)
    return content_of_array(_to_numpy(video), like)


def _to_numpy(video: Any) -> ndarray:
    if hasattr(video, "detach"):  # a PyTorch tensor, possibly on a GPU or in bfloat16, which NumPy lacks
        video = video.detach().cpu()
        video = (video.float() if video.is_floating_point() else video).numpy()
    array = np.asarray(video)
    if array.dtype == object:
        raise UserError(f"a {type(video).__name__} is not a video; pass a path, an array, a tensor or a list of images")
    return array


def content_of_array(array: Shaped[ndarray, "..."], like: Sketch | None = None) -> Content:
    """Read a run from an array, inferring the axes from their lengths.

    An axis of three channels (first, second or last) means images: 8-bit or 16-bit integers, optionally with alpha, or
    floats in [0, 1], [-1, 1] or [0, 255]. Floats with any other channel count are latents of shape (channels, frames,
    height, width). The float range is guessed from the extremes, unless the range of `like`, another run of the same
    prompt, fits better.
    """
    shape = array.shape
    while array.ndim > 4 and array.shape[0] == 1:  # a batch of one
        array = array[0]
    if array.dtype.kind not in "uif" or not 2 <= array.ndim <= 4 or not array.size:
        raise UserError(
            f"an array of {array.dtype} with shape {shape} is not a video; pass numbers with 2 to 4 axes, optionally "
            "in a batch of 1"
        )
    if not np.isfinite(array).all():
        raise UserError("contains NaN or infinity; check the run that produced it")
    frames = _channels_last(array)
    if array.dtype.kind == "f":
        return _content_of_floats(frames, like)
    if array.dtype == np.uint8:
        return Content(frames, False, {RANGE: "0 to 255"})
    if array.dtype == np.uint16:
        return Content(frames.astype(np.float32) / 257, False, {RANGE: "0 to 65535"})
    raise UserError(f"the integer type {array.dtype} is not supported; use uint8, uint16 or floats")


def _channels_last(array: Shaped[ndarray, "..."]) -> Shaped[ndarray, "t h w c"]:
    is_integer = array.dtype.kind != "f"
    if array.ndim == 2:
        return array[None, ..., None]
    if array.shape[-1] in ((1, 3, 4) if is_integer else (3,)):
        return array[None] if array.ndim == 3 else array
    if array.ndim == 4:
        return np.moveaxis(array, 1 if array.shape[1] == 3 else 0, -1)
    if array.shape[0] == 3 or not is_integer:  # one image, with its channels first
        return np.moveaxis(array, 0, -1)[None]
    return array[..., None]


def range_of(run: Sketch) -> str | None:
    """Return the value range that a run was read with, such as "-1 to 1"; None for video and image files."""
    return _LATENTS if run.latent else run.form.get(RANGE)


def _content_of_floats(frames: Shaped[ndarray, "t h w c"], like: Sketch | None) -> Content:
    """Interpret floats as images in the range that their values suggest, or as latents."""
    guessed = _guess_range(frames)
    content = _in_range(frames, guessed)
    other = range_of(like) if like else None
    if like is None or other == guessed or other not in (_LATENTS, *_FLOAT_RANGES) or frames.shape[-1] not in (1, 3):
        return content
    # One pixel can flip the guess. If the range really changed, the guess matches the usual brightness and wins.
    usual = float(like.looks[:, : like.shape[3]].mean())
    return min(
        content, _in_range(frames, other), key=lambda option: abs(float(np.asarray(option.frames).mean()) - usual)
    )


def _guess_range(frames: Shaped[ndarray, "t h w c"]) -> str:
    low, high = float(frames.min()), float(frames.max())
    if frames.shape[-1] not in (1, 3) or low <= -2 or high > 255 or (high >= 2 and low < 0):
        return _LATENTS
    if high >= 2:
        return "0 to 255"
    return "-1 to 1" if low < -0.25 else "0 to 1"  # networks overshoot, so slightly negative values are ignored


def _in_range(frames: Shaped[ndarray, "t h w c"], name: str) -> Content:
    if name == _LATENTS:
        return Content(frames.astype(np.float32) * LATENT_SCALE, True, {})
    black, white = _FLOAT_RANGES[name]
    scale = 255 / (white - black)
    levels = np.clip((frames.astype(np.float32) - black) * scale, 0, 255)
    overshoot = max(black - float(frames.min()), float(frames.max()) - white, 0)
    return Content(levels, False, {RANGE: name}, scale * overshoot)


def _read_values(data: bytes | bytearray, kind: str) -> Shaped[ndarray, "n"]:
    """Decode raw values. NumPy has no bfloat16, so it is widened to the upper half of a float32."""
    values = np.frombuffer(data, _TYPES[kind])
    return (values.astype(np.uint32) << 16).view(np.float32) if kind in ("BFloat16", "BF16") else values


def _read_safetensors(path: Path) -> dict[str, ndarray]:
    from safetensors import SafetensorError, deserialize

    try:
        return {
            name: _read_values(entry["data"], entry["dtype"]).reshape(entry["shape"])
            for name, entry in deserialize(path.read_bytes())
        }
    except (SafetensorError, KeyError, ValueError) as error:
        raise UserError(f"not a valid safetensors file, or its dtype is not supported ({error})") from error


def _read_pt(path: Path) -> dict[str, ndarray]:
    """Return the tensors that `torch.save` wrote, without running code that a pickle may hold."""
    objects = pickles.tensor_objects({name: name for name in _TYPES}, _strided)
    try:
        saved = pickles.read_archive(path, pickles.AllowList(objects, description="tensors"), _read_values)
    except (zipfile.BadZipFile, pickle.UnpicklingError, AttributeError, KeyError, IndexError, TypeError) as error:
        raise UserError(f"not a tensor written by torch.save ({error}); save only the tensor, or use .npy") from error
    entries = saved if isinstance(saved, dict) else {"tensor": saved}
    return {str(name): value for name, value in entries.items() if isinstance(value, ndarray)}


def _strided(storage: ndarray, offset: int, size: Sequence[int], stride: Sequence[int]) -> ndarray:
    """Rebuild a tensor as an array. Raises `UserError` if it is empty or extends beyond its storage."""
    last = offset + sum((length - 1) * step for length, step in zip(size, stride, strict=True))
    if offset < 0 or min(stride, default=0) < 0 or min(size, default=1) < 1 or last >= len(storage):
        raise UserError("the tensor is empty, or larger than its stored data")
    steps = [step * storage.itemsize for step in stride]
    return np.lib.stride_tricks.as_strided(storage[offset:], size, steps).copy()
