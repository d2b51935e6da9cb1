"""Import OpenCV lazily, because it may be unusable: its default package needs libGL.so.1, which most servers lack."""

import sys
from collections.abc import Iterator
from pathlib import Path
from types import ModuleType

import numpy as np
from jaxtyping import UInt8

from oasis.errors import UserError


class OpenCVMissing(UserError):
    """OpenCV cannot be loaded on this machine; the message says how to fix it."""


def explain_import_error(error: ImportError) -> OpenCVMissing:
    """Return the error for a failed import of OpenCV, with a remedy that needs no root."""
    return OpenCVMissing(
        f"OpenCV cannot be loaded ({error}); install its build for servers, which needs no libgl1: `{sys.executable} "
        "-m pip install --force-reinstall --no-deps opencv-python-headless`"
    )


def load_opencv() -> ModuleType:
    """Return OpenCV, limited to as many threads as torch."""
    search_path = sys.path.copy()
    try:
        import cv2
    except ImportError as error:
        # Its loader leaves a folder on the path that hides `typing` from workers, and a flag that hides the cause.
        sys.path[:] = search_path
        vars(sys).pop("OpenCV_LOADER", None)
        raise explain_import_error(error) from error
    import torch

    cv2.setNumThreads(torch.get_num_threads())
    return cv2


def read_frames(path: Path) -> Iterator[UInt8[np.ndarray, "h w 3"]]:
    """Yield the frames of a clip as OpenCV decodes them. Raises UserError if it cannot."""
    from oasis.data.video import folders  # imported lazily, so that argument checks stay fast

    cv2 = load_opencv()
    if images := folders.images_of_clip(path):
        for file in images:
            frame = cv2.imread(str(file), cv2.IMREAD_COLOR)
            if frame is None:
                raise UserError(f"{file}: OpenCV cannot read this image")
            yield np.ascontiguousarray(frame[..., ::-1])
        return
    capture = cv2.VideoCapture(str(path))
    try:
        has_frame, frame = capture.read()
        if not has_frame:
            raise UserError(f"{path}: OpenCV cannot read this video")
        while has_frame:
            yield np.ascontiguousarray(frame[..., ::-1])
            has_frame, frame = capture.read()
    finally:
        capture.release()
