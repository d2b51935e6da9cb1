"""VMAF, by libvmaf in the ffmpeg of the package imageio-ffmpeg."""

import json
import math
import statistics
import tempfile
from collections.abc import Sequence
from pathlib import Path

import numpy as np
from jaxtyping import UInt8
from numpy import ndarray

from oasis.core import luma
from oasis.data.video import ffmpeg
from oasis.errors import UserError
from oasis.score.metrics.meter import Frame, Result, Setting, known

MODEL = "vmaf_v0.6.1"
NAME = "vmaf@v0.6.1"


def luma_bt709(frame: Frame) -> UInt8[ndarray, "h w"]:
    """Return luma of BT.709 in limited range, 16..235, rounded: the plane that VMAF's model was trained on."""
    return (16.5 + frame.rgb @ (luma.BT709 * 219 / 255)).astype(np.uint8)


class Vmaf:
    """Pipes every pair of frames to ffmpeg as one image, output above reference, which ffmpeg splits again.

    Two pipes could deadlock; with one, memory stays bounded, too, because writing waits for ffmpeg.
    """

    def __init__(self, names: Sequence[str], setting: Setting) -> None:
        self._clip = setting.clip
        self._frames = 0
        self._folder = tempfile.TemporaryDirectory(prefix="oasis-vmaf-")
        # The log's path is relative, because a full one may contain separators of filter options.
        self._log = Path(self._folder.name) / "vmaf.json"
        arguments = _ffmpeg_arguments(setting, self._log.name)
        self._ffmpeg = ffmpeg.ffmpeg_with_pipe(Path(self._clip), arguments, self._log.parent)
        self._pipe = self._ffmpeg.__enter__()

    def add(self, output: Frame, reference: Frame | None) -> None:
        """Send the next pair of frames."""
        stacked = np.concatenate([luma_bt709(output), luma_bt709(known(reference))])
        grey = np.full_like(stacked, 128)  # chroma in 4:4:4, so that odd sizes can be split
        try:
            self._pipe.write(np.stack([stacked, grey, grey]).tobytes())
        except BrokenPipeError:
            self._ffmpeg.__exit__(None, None, None)  # raises ffmpeg's error
            raise
        self._frames += 1

    def result(self) -> dict[str, Result]:
        """Wait for ffmpeg and return the arithmetic mean over frames."""
        self._ffmpeg.__exit__(None, None, None)
        log = json.loads(self._log.read_text(encoding="utf-8"))
        frames = sorted(log["frames"], key=lambda frame: frame["frameNum"])
        series = tuple(float(frame["metrics"]["vmaf"]) for frame in frames)
        self._folder.cleanup()
        if len(series) != self._frames or not all(map(math.isfinite, series)):
            counts = f"{len(series)} for {self._frames} frames"
            raise UserError(f"{self._clip}: {NAME} returned a NaN or the wrong number of scores ({counts})")
        return {NAME: Result(value=statistics.fmean(series), series=series, numbers=tuple(range(len(series))))}


make = Vmaf


def _ffmpeg_arguments(setting: Setting, log: str) -> list[str]:
    size = f"{setting.width}:{setting.height}"
    graph = (
        f"split[a][b];[a]crop={size}:0:0[output];[b]crop={size}:0:{setting.height}[reference];"
        f"[output][reference]libvmaf=model=version={MODEL}:log_fmt=json:log_path={log}"
    )
    source = ["-f", "rawvideo", "-pix_fmt", "yuv444p", "-video_size", f"{setting.width}x{2 * setting.height}"]
    return [*source, "-i", "pipe:0", "-lavfi", graph, "-f", "null", "-"]
