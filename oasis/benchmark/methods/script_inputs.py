"""Write the input of a command in the form that its placeholder stands for, and see whether it is read."""

import itertools
import os
from collections.abc import Iterator
from pathlib import Path

import numpy as np

from oasis.benchmark.datasets.discovery import InputSize
from oasis.data.video import ffmpeg
from oasis.data.video.source import frame_arrays
from oasis.data.video.target import write_clip
from oasis.data.video.tensors import frames_to_tensor
from oasis.data.video.timestamps import FPS


def write_input(source: Path, original: InputSize, size: InputSize, path: Path) -> None:
    """Write a clip, padded from its `original` size, as PNG files or as lossless RGB H.264.

    Some scripts accept only MP4, in which older readers lack FFV1.
    """

    def frames() -> Iterator[np.ndarray]:
        for frame in itertools.islice(frame_arrays(source), original.frames):
            margins = ((0, size.height - original.height), (0, size.width - original.width), (0, 0))
            padded = np.pad(frame, margins, mode="reflect")
            yield padded
        yield from itertools.repeat(padded, size.frames - original.frames)

    path.parent.mkdir(exist_ok=True)
    if not path.suffix:
        write_clip(path, map(frames_to_tensor, frames()), FPS)
        return
    options = f"-f rawvideo -pix_fmt rgb24 -s {size.width}x{size.height} -r {FPS} -i -"
    with ffmpeg.ffmpeg_with_pipe(path, [*options.split(), "-c:v", "libx264rgb", "-qp", "0", str(path)]) as pipe:
        pipe.writelines(frame.tobytes() for frame in frames())


class ReadWatch:
    """Tells whether any program reads some files, by their times of access."""

    def __init__(self, inputs: Path, control: Path) -> None:
        """`inputs` is a file or a folder. The new file `control` shows whether such times are kept there."""
        self._paths = [path for path in (inputs, *inputs.rglob("*")) if path.is_file()]
        self._control = control
        control.write_text("control")
        for path in (*self._paths, control):
            os.utime(path, ns=(0, path.stat().st_mtime_ns))

    def is_unread(self) -> bool:
        """Return whether it is certain that none of the files was read."""
        self._control.read_bytes()
        is_untouched = all(path.exists() and not path.stat().st_atime_ns for path in self._paths)
        return is_untouched and bool(self._control.stat().st_atime_ns)
