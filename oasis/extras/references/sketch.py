"""Sketches, the compact summaries of runs that are compared: per-frame statistics, seams and thumbnails.

A sketch is several hundred times smaller than the frames. Only sketches are compared, so verdicts are the same whether
a run is stored as a video or as a sketch. The per-frame statistics (`looks`) are nearly invariant to objects drifting
between runs, which changes most pixels, so they detect far smaller changes than PSNR does.
"""

import hashlib
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, replace
from typing import Any, NamedTuple

import numpy as np
from jaxtyping import Float, Float32, Shaped
from numpy import ndarray

from oasis.core import files
from oasis.core.luma import BT601
from oasis.errors import UserError

SCALES = 4
"""Sharpness is measured at full size, a half, a quarter and an eighth."""
SHORT_SIDE = 32
"""Short side of the thumbnails, in pixels."""
MAX_THUMBNAILS = 64
"""Maximum number of thumbnails per run."""
FAINT = 0.1
"""Offset added before taking logarithms; smaller differences in grey levels are negligible."""
_LUMA = BT601.astype(np.float32)


@dataclass(frozen=True, kw_only=True)
class Sketch:
    """The summary of a run that is compared. Values are grey levels in 0..255, or scaled latent values.

    `shape` is (frames, height, width, channels). `looks` holds, per frame, the channel means, the contrast, the log
    horizontal sharpness, vertical sharpness and detail at each of `SCALES`, and the log difference from the previous
    frame (the first frame copies the second's). `columns` and `rows` are the mean differences between adjacent columns
    and rows, which reveal seams.

    `pictures` are thumbnails of the frames in `numbers`, and `sha256` hashes all colour values. `form` and `overshoot`
    are as in `Content`; an empty `form` is unknown. `opacity` is the sketch of the alpha channel, or None if
    the run is opaque.
    """

    shape: tuple[int, int, int, int]
    latent: bool
    looks: Float32[ndarray, "t looks"]
    columns: Float32[ndarray, "w-1"]
    rows: Float32[ndarray, "h-1"]
    pictures: Shaped[ndarray, "few h w c"]
    numbers: tuple[int, ...]
    sha256: str
    form: Mapping[str, str] = field(default_factory=dict)
    overshoot: float = 0.0
    opacity: "Sketch | None" = None

    @property
    def fingerprint(self) -> str:
        """A hash of all that is compared."""
        parts = (self.sha256, sorted(self.form.items()), self.overshoot, self.opacity and self.opacity.sha256)
        return files.sha256_of_text(repr(parts))


class Content(NamedTuple):
    """A decoded run. `frames` holds grey levels in 0..255, optionally with a fourth alpha channel, or latents.

    `form` holds metadata as strings, such as the frame rate. `overshoot` is how far the values exceeded their range
    before clipping, in grey levels.
    """

    frames: Iterable[Shaped[ndarray, "h w c"]]
    latent: bool
    form: Mapping[str, str]
    overshoot: float = 0.0


def sketch_content(content: Content) -> Sketch:
    """Sketch a run, including metadata and alpha, in one pass; see `sketch_frames` for errors."""
    if content.latent:
        return sketch_frames(content.frames, latent=True)
    colours, alpha = _Sketcher(), _Sketcher()
    for number, frame in enumerate(content.frames):
        colours.add(frame[..., :3])
        if alpha.looks or (frame.shape[2] == 4 and frame[..., 3].min() < 255):
            opaque = np.full_like(frame[..., :1], 255)
            while len(alpha.looks) < number:  # backfill the opaque frames before the first transparent one
                alpha.add(opaque)
            alpha.add(frame[..., 3:] if frame.shape[2] == 4 else opaque)
    return replace(
        colours.finish(),
        form={**content.form, "opacity": "transparent in places" if alpha.looks else "opaque"},
        overshoot=content.overshoot,
        opacity=alpha.finish() if alpha.looks else None,
    )


def sketch_frames(frames: Iterable[Shaped[ndarray, "h w c"]], latent: bool = False) -> Sketch:
    """Sketch frames in one pass. Raises `UserError` if there are none or their sizes differ."""
    sketcher = _Sketcher(latent)
    for frame in frames:
        sketcher.add(frame)
    return sketcher.finish()


class _Sketcher:
    """Builds a sketch incrementally, frame by frame."""

    def __init__(self, latent: bool = False) -> None:
        self.latent = latent
        self.digest = hashlib.sha256()
        self.looks: list[ndarray] = []
        self.pictures: list[ndarray] = []
        self.columns: Any = 0
        self.rows: Any = 0
        self.before: ndarray | None = None
        self.shape: tuple[int, int, int] = (0, 0, 0)

    def add(self, frame: Shaped[ndarray, "h w c"]) -> None:
        if self.looks and frame.shape != self.shape:
            raise UserError(
                f"frame {len(self.looks)} has shape {frame.shape}, but the earlier frames have {self.shape}"
            )
        self.shape = frame.shape
        self.digest.update(np.ascontiguousarray(frame).data)
        values = frame.astype(np.float32)
        has_luma = not self.latent and frame.shape[2] == 3
        planes = (values @ _LUMA)[None] if has_luma else np.ascontiguousarray(np.moveaxis(values, 2, 0))
        self.columns = self.columns + np.abs(np.diff(planes, axis=2)).mean(axis=(0, 1))
        self.rows = self.rows + np.abs(np.diff(planes, axis=1)).mean(axis=(0, 2))
        half = _halve(planes)
        step = 0.0 if self.before is None else np.log(np.abs(half - self.before).mean() + FAINT)
        self.before = half
        colours = values.mean(axis=0).mean(axis=0)  # in two steps, which is several times as fast
        self.looks.append(np.array([*colours, planes.std(), *_sharpness(planes), step], np.float32))
        small = _shrink(values)
        self.pictures.append(small.astype(np.float16) if self.latent else small.round().astype(np.uint8))

    def finish(self) -> Sketch:
        count = len(self.looks)
        if not count:
            raise UserError("the video has no frames")
        self.looks[0][-1] = self.looks[min(1, count - 1)][-1]
        self.digest.update(str((count, *self.shape)).encode())
        numbers = sorted({round(number) for number in np.linspace(0, count - 1, min(count, MAX_THUMBNAILS))})
        return Sketch(
            shape=(count, *self.shape),
            latent=self.latent,
            looks=np.stack(self.looks),
            columns=(self.columns / count).astype(np.float32),
            rows=(self.rows / count).astype(np.float32),
            pictures=np.stack([self.pictures[number] for number in numbers]),
            numbers=tuple(numbers),
            sha256=self.digest.hexdigest(),
        )


def _sharpness(planes: Float[ndarray, "c h w"]) -> list[float]:
    features = []
    for _ in range(SCALES):
        _, height, width = planes.shape
        across = np.abs(np.diff(planes, axis=2)).mean() if width > 1 else 0.0
        along = np.abs(np.diff(planes, axis=1)).mean() if height > 1 else 0.0
        detail = 0.0
        if min(height, width) > 2:
            cross = planes[:, :-2, 1:-1] + planes[:, 2:, 1:-1] + planes[:, 1:-1, :-2] + planes[:, 1:-1, 2:]
            detail = np.sqrt(np.square(4 * planes[:, 1:-1, 1:-1] - cross).mean())
        features += [float(np.log(value + FAINT)) for value in (across, along, detail)]
        planes = _halve(planes)
    return features


def _halve(planes: Float[ndarray, "c h w"]) -> Float[ndarray, "c h/2 w/2"]:
    _, height, width = planes.shape
    if min(height, width) < 2:
        return planes
    pairs = planes[:, : height // 2 * 2 : 2] + planes[:, 1 : height // 2 * 2 : 2]
    return (pairs[:, :, : width // 2 * 2 : 2] + pairs[:, :, 1 : width // 2 * 2 : 2]) / 4


def _shrink(frame: Float[ndarray, "h w c"]) -> Float[ndarray, "y x c"]:
    """Downscale a frame by area averaging to a short side of `SHORT_SIDE`; smaller frames are unchanged."""
    scale = min(1.0, SHORT_SIDE / min(frame.shape[:2]))
    for axis in (0, 1):
        length = frame.shape[axis]
        edges = np.linspace(0, length, max(1, round(length * scale)) + 1).round().astype(int)
        counts = np.diff(edges).astype(np.float32)
        sums = np.add.reduceat(frame, edges[:-1], axis=axis)
        frame = sums / counts.reshape((-1, 1, 1) if axis == 0 else (1, -1, 1))
    return frame
