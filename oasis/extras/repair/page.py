"""Write a self-contained HTML page with the repaired frames before and after."""

import base64
import io
import itertools

import numpy as np
from PIL import Image

from oasis.core import files
from oasis.core.pages.html import render_template
from oasis.data.video import pixels
from oasis.data.video.source import upright_frames
from oasis.data.video.upright import Pixels
from oasis.extras.repair.run import RepairJob
from oasis.upscaling.job import format_time

MAX_EXAMPLES = 8
"""Maximum number of frames shown, sampled evenly from the bad ones."""


class RepairPage:
    """The page for a repaired video. Images are collected during the repair, or else read from both videos."""

    def __init__(self, job: RepairJob) -> None:
        self.job = job
        bad = sorted(job.bad)
        indices = np.linspace(0, len(bad) - 1, min(MAX_EXAMPLES, len(bad))).round().astype(int)
        self._examples: dict[int, tuple[str, str] | None] = {bad[index]: None for index in indices}

    def add(self, number: int, before: Pixels, after: Pixels) -> None:
        """Store the before and after images of a frame, if the page shows it."""
        if number in self._examples:
            self._examples[number] = _data_url(before), _data_url(after)

    def write(self) -> None:
        """Write the page."""
        if None in self._examples.values():
            pairs = zip(upright_frames(self.job.source), upright_frames(self.job.out), strict=False)
            for number, pair in enumerate(itertools.islice(pairs, max(self._examples) + 1)):
                self.add(number, *pair)
        source = self.job.source
        examples = [
            (number, format_time(source.seconds(number)), self.job.bad[number], *(pair or ()))
            for number, pair in self._examples.items()
        ]
        page = render_template(
            "extras/repair/repair.html.j2",
            film=source.path.name,
            pictures=examples,
            bad=len(self.job.bad),
            count=len(source.times),
        )
        files.write_text(self.job.page, page)


def _data_url(frame: Pixels) -> str:
    """Encode a frame as a JPEG data URL."""
    buffer = io.BytesIO()
    Image.fromarray(pixels.to_8_bits(frame)).save(buffer, "JPEG", quality=92)
    return f"data:image/jpeg;base64,{base64.b64encode(buffer.getvalue()).decode()}"
