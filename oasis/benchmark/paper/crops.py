"""Cut the pixels of the qualitative figures from a run's clips.

They are kept in OUT/crops, so that a figure can be drawn with other titles or methods when the clips are gone.
"""

import itertools
import warnings
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path

import numpy as np
from PIL import Image

from oasis.benchmark.experiment.record import ClipFile, RecordedClip
from oasis.benchmark.paper.qualitative import Scene
from oasis.benchmark.paper.regions import CropBox, Region, best_box
from oasis.benchmark.store.clip_hashes import hash_if_readable
from oasis.core import files, runs
from oasis.core.runs import limits
from oasis.core.runs.store import Store
from oasis.core.runs.threads import map_ahead
from oasis.data.degrade import recipes
from oasis.data.video.source import frame_arrays
from oasis.score.align.policy import MATRICES

FOLDER = "crops"
SEARCHED_CLIPS = 4
SEARCHED_FRAMES = (2, 7, 12)
"""Where an automatic box is looked for. Recurrent networks need some frames to gather detail."""
PROFILE_FRAMES = 48
"""The frames of a temporal profile, around the frame that is shown."""
_OVERVIEW_WIDTH = 960
INPUT, GROUND_TRUTH = "LQ input", "Ground truth"


@dataclass
class Cutter:
    """Cuts the clips of the run in `folder`, and keeps the pieces in `out`.

    Attributes:
        used: The files of the pieces that were asked for.
    """

    folder: Path
    out: Path
    clips: Mapping[str, Mapping[str, RecordedClip]]
    dataset_titles: Mapping[str, str]
    used: set[Path] = field(default_factory=set)

    def placed(self, region: Region) -> Region | None:
        """Return a region with its clip, frame and box, or None if that needs outputs which are gone."""
        clips = self.clips.get(region.dataset, {})
        candidates = {name: clip for name, clip in clips.items() if region.clip in ("", name)}
        if region.box or not candidates:
            return region if candidates else None
        hashes = [sorted({file.sha256 for file in clip.outputs.values()}) for clip in candidates.values()]
        key = runs.hash_of_values(region=region, outputs=hashes)[:16]
        store = Store(self.out / FOLDER)
        self.used.add(store.folder / f"{key}.json")
        if stored := store.get(key):
            return Region.of_json(*stored["region"])
        present = ((name, clip) for name, clip in candidates.items() if any(map(self._exists, clip.outputs.values())))
        searched = (self._boxes(region._replace(clip=name), clip) for name, clip in present)
        boxes = itertools.chain(*itertools.islice(searched, SEARCHED_CLIPS))
        if best := max(boxes, key=lambda pair: pair[0], default=None):
            store.put(key, {"region": best[1]})
        return best[1] if best else None

    def _boxes(self, region: Region, clip: RecordedClip) -> Iterator[tuple[float, Region]]:
        """Yield the best box of some frames. A single method is compared with the ground truth or the input."""
        versions = list({file.sha256: file for file in clip.outputs.values() if self._exists(file)}.values())
        if len(versions) < 2 and self._exists(other := clip.gt or clip.lq):
            versions.append(other)
        numbers = sorted({min(number, clip.size[0] - 1) for number in SEARCHED_FRAMES})
        numbers = numbers if region.frame is None else [region.frame]
        for number, *frames in zip(numbers, *(self._frames(clip, file, numbers) for file in versions), strict=False):
            score, box = best_box(frames)
            yield score, region._replace(frame=number, box=box)

    def scene(self, region: Region, titles: Mapping[str, str], *, over_time: bool) -> Scene | None:
        """Return the crops of a placed region or its temporal profiles, for the rows with these `titles`."""
        clip = self.clips[region.dataset][region.clip]
        assert region.frame is not None and region.box is not None
        first = max(0, min(region.frame - PROFILE_FRAMES // 2, clip.size[0] - PROFILE_FRAMES))
        span = range(first, min(first + PROFILE_FRAMES, clip.size[0])) if over_time else [region.frame]
        x, y, width, height = region.box
        rows = slice(y + height // 2, y + height // 2 + 1) if over_time else slice(y, y + height)
        outputs = [(title, clip.outputs[name]) for name, title in titles.items() if name in clip.outputs]
        versions = [(INPUT, clip.lq), *outputs, *([(GROUND_TRUTH, clip.gt)] if clip.gt else [])]

        def cut(frames: Iterator[np.ndarray]) -> np.ndarray:
            return np.concatenate([frame[rows, x : x + width].copy() for frame in frames])

        pieces = [
            (title, self._piece(clip, file, span, [rows.start, rows.stop, x, width], cut)) for title, file in versions
        ]
        panels = [(title, pixels) for title, pixels in pieces if pixels is not None]
        overviews = (
            (title, self._piece(clip, file, [region.frame], "whole", _overview)) for title, file in versions[:0:-1]
        )
        source, overview = next(((title, pixels) for title, pixels in overviews if pixels is not None), ("", None))
        if gone := [title for title, pixels in pieces if pixels is None]:
            warnings.warn(
                f"the figures lack {', '.join(gone)} at {region}, because these files are gone or have changed; "
                "`oasis bench --config` with the experiment makes them again",
                stacklevel=2,
            )
        if overview is None or len(panels) < 2:
            return None
        time = f"frames {span[0]} to {span[-1]}" if over_time else f"frame {region.frame}"
        title = f"{self.dataset_titles.get(region.dataset, region.dataset)}: {region.clip}, {time}"
        shrink = overview.shape[1] / (clip.size[2] * clip.size[3])
        box = CropBox(*(max(1, round(shrink * value)) for value in region.box))
        return Scene(title if source == GROUND_TRUTH else f"{title} ({source})", overview, box, panels)

    def _piece(
        self,
        clip: RecordedClip,
        file: ClipFile,
        numbers: Sequence[int],
        place: object,
        cut: Callable[[Iterator[np.ndarray]], np.ndarray],
    ) -> np.ndarray | None:
        source = file[1:] if file.recipe else (file.sha256, file.matrix)
        key = runs.hash_of_values(of=source, size=clip.size, frames=list(numbers), place=place)[:16]
        path = self.out / FOLDER / f"{key}.png"
        self.used.add(path)
        if kept := next(filter(Path.is_file, (path, self.folder / FOLDER / path.name)), None):
            with Image.open(kept) as image:
                return np.asarray(image)
        frames = self._frames(clip, file, numbers) if self._exists(file) else iter(())
        if (first := next(frames, None)) is None:
            return None
        pixels = cut(itertools.chain([first], frames))
        path.parent.mkdir(parents=True, exist_ok=True)
        with files.replacing_file(path) as temporary:
            Image.fromarray(pixels).save(temporary, compress_level=1)
        return pixels

    def _exists(self, file: ClipFile) -> bool:
        return bool(file.sha256) and hash_if_readable(file.located(self.folder)) == file.sha256

    def _frames(self, clip: RecordedClip, file: ClipFile, numbers: Sequence[int]) -> Iterator[np.ndarray]:
        """Yield frames in the size of the output: the input enlarged by repetition, others cropped or padded."""
        length, height, width, scale = clip.size
        height, width = height * scale, width * scale
        mask = [number in numbers for number in range(length)]
        untagged, threads = MATRICES.get(file.matrix or 0), min(8, limits.available_cpus())
        frames = frame_arrays(file.located(self.folder), untagged=untagged, mask=mask, threads=threads)
        for frame in map_ahead(recipes.FIXED[file.recipe], frames, threads) if file.recipe else frames:
            part = (frame.repeat(scale, 0).repeat(scale, 1) if file is clip.lq else frame)[:height, :width]
            padding = (0, height - part.shape[0]), (0, width - part.shape[1]), (0, 0)
            yield np.pad(part, padding, mode="edge") if part.shape[:2] != (height, width) else part

    def delete_unused(self) -> None:
        """Delete the pieces of other outputs and regions."""
        for path in set((self.out / FOLDER).glob("[0-9a-f]" * 16 + ".*")) - self.used:
            path.unlink()


def _overview(frames: Iterator[np.ndarray]) -> np.ndarray:
    image = Image.fromarray(np.ascontiguousarray(next(frames)))
    image.thumbnail((_OVERVIEW_WIDTH, 4 * _OVERVIEW_WIDTH))
    return np.asarray(image)
