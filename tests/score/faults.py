"""Videos from photographs, and what can be wrong with an output of them: a function for each fault.

Every function gets the video and a synthetic output (the video with noise), and returns what is scored, why it has to
be refused, and which part of both is comparable under which `--align`. One more function, named in `FAULTS`, is one
more row of the oracle.
"""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path

import cv2
import numpy as np
import skimage
from numpy.typing import NDArray
from PIL import Image

Video = NDArray[np.uint8]
"""Frames "t h w 3"."""
Part = tuple[slice, slice, slice]
WHOLE: Part = (slice(None), slice(None), slice(None))


@dataclass(frozen=True, kw_only=True)
class Faulty:
    """An output, and what is known of it.

    `cause`: a pattern that the refusal must match, "" if frames and pixels belong together as they are. `fits`: the
    part of the output, and of the video, that belongs together under a policy.
    """

    output: Video
    cause: str = ""
    fits: Mapping[str, tuple[Part, Part]] = field(default_factory=dict)


Fault = Callable[[Video, Video, np.random.Generator], Faulty]


def make_video(seed: int) -> Video:
    """Return a photograph that passes by, 12 to 18 frames."""
    random = np.random.default_rng([1, seed])
    folder = Path(skimage.__file__).parent / "data"
    photograph = np.array(Image.open(folder / ("astronaut.png", "coffee.png", "chelsea.png")[seed % 3]).convert("RGB"))
    frames, (height, width) = int(random.integers(12, 19)), ((96, 128), (120, 160), (200, 256))[int(random.integers(3))]
    x, y = (int(item) for item in random.integers(1, 4, 2))
    while True:
        top, left = (
            int(random.integers(0, whole - size - frames * step))
            for whole, size, step in zip(photograph.shape, (height, width), (y, x), strict=False)
        )
        starts = [(top + y * t, left + x * t) for t in range(frames)]
        result = np.stack([photograph[row : row + height, column : column + width] for row, column in starts])
        if all(np.abs(np.diff(result[0].mean(-1), axis=axis)).mean() > 4 for axis in (0, 1)):  # neither sky nor wall
            return result


def noisy(frames: Video, random: np.random.Generator) -> Video:
    """Return a synthetic output: the video with noise."""
    return np.clip(np.rint(frames + random.normal(0, random.uniform(1.5, 5), frames.shape)), 0, 255).astype(np.uint8)


LATE = r"output frames \d+ to \d+ show reference frames"
SIZE = r"output is \d+x\d+"


def _middle(restored: Video, random: np.random.Generator) -> int:
    return int(random.integers(len(restored) // 2, len(restored) - 3))


def _first(count: int) -> dict[str, tuple[Part, Part]]:
    part = (slice(count), *WHOLE[1:])
    return {f"frames:start=0,count={count}": (part, part)}


def _changed(change: Callable[[Video], Video], cause: str = "") -> Fault:
    """Return the fault of a video that is changed as a whole."""
    return lambda gt, restored, random: Faulty(output=change(restored), cause=cause)


def _late(change: Callable[[Video, int], Video]) -> Fault:
    """Return the fault of a video whose frames lie late or early from a frame in its middle on."""

    def fault(gt: Video, restored: Video, random: np.random.Generator) -> Faulty:
        k = _middle(restored, random)
        return Faulty(output=change(restored, k), cause=LATE, fits=_first(k))

    return fault


def _levels(restored: Video, gain: float, offset: float) -> Video:
    return np.clip(np.rint(gain * restored + offset), 0, 255).astype(np.uint8)


def _one_late(gt: Video, restored: Video, random: np.random.Generator) -> Faulty:
    part = (slice(1, None), *WHOLE[1:]), (slice(-1), *WHOLE[1:])
    return Faulty(output=np.concatenate([restored[:1], restored[:-1]]), cause=r"frame i-1", fits={"common": part})


def _beginning_lost(gt: Video, restored: Video, random: np.random.Generator) -> Faulty:
    k = int(random.integers(1, 5))
    return Faulty(output=restored[k:], cause="frames", fits={"common": (WHOLE, (slice(k, None), *WHOLE[1:]))})


def _end_lost(gt: Video, restored: Video, random: np.random.Generator) -> Faulty:
    k = int(random.integers(1, 5))
    return Faulty(output=restored[:-k], cause="frames", fits={"common": (WHOLE, (slice(-k), *WHOLE[1:]))})


def _stands_still(gt: Video, restored: Video, random: np.random.Generator) -> Faulty:
    k = _middle(restored, random)
    output = restored.copy()
    output[k] = output[k - 1]
    return Faulty(output=output)


def _swapped(gt: Video, restored: Video, random: np.random.Generator) -> Faulty:
    k = _middle(restored, random)
    output = restored.copy()
    output[[k, k + 1]] = output[[k + 1, k]]
    return Faulty(output=output)


def _slid(frames: Video, x: int, y: int) -> Video:
    """Return frames of which pixel (i, j) shows what was at (i + x, j + y); borders are repeated."""
    rows, columns = (
        np.clip(np.arange(side) + by, 0, side - 1) for side, by in zip(frames.shape[1:3], (y, x), strict=True)
    )
    return frames[:, rows][:, :, columns]


def _moved_halfway(gt: Video, restored: Video, random: np.random.Generator) -> Faulty:
    k, x, y = _middle(restored, random), *(int(item) for item in random.integers(1, 5, 2))
    output = restored.copy()
    output[k:] = _slid(output[k:], -x, y)
    return Faulty(output=output, cause=f"from about frame|{LATE}", fits=_first(k))  # a pan looks like either


def _cropped(gt: Video, restored: Video, random: np.random.Generator) -> Faulty:
    rows, columns = (slice(side - int(random.integers(1, 12))) for side in restored.shape[1:3])
    part = (slice(None), rows, columns)
    return Faulty(output=restored[part], cause=SIZE, fits={"common": (WHOLE, part)})


def _cropped_in_the_middle(gt: Video, restored: Video, random: np.random.Generator) -> Faulty:
    rows, columns = (slice(border, -border) for border in (int(item) for item in random.integers(1, 9, 2)))
    part = (slice(None), rows, columns)
    policy = f"crop:left={columns.start},top={rows.start}"
    return Faulty(output=restored[part], cause=SIZE, fits={"common": (WHOLE, part), policy: (WHOLE, part)})


def _moved(gt: Video, restored: Video, random: np.random.Generator) -> Faulty:
    x, y = (int(item) for item in random.integers(1, 7, 2))  # not along the motion, or it would look like a delay
    parts = (slice(None), slice(y, None), slice(-x)), (slice(None), slice(-y), slice(x, None))
    fits = {"common": parts, f"shift:x={x},y={-y}": parts}
    return Faulty(output=_slid(restored, x, -y), cause="registration places", fits=fits)


def _resized(gt: Video, restored: Video, random: np.random.Generator) -> Faulty:
    size = restored.shape[2] + 16, restored.shape[1] + 12
    output = np.stack([cv2.resize(item, size, interpolation=cv2.INTER_CUBIC) for item in restored])
    return Faulty(output=output, cause=f"{SIZE}.*resized as a whole")


def _in_bars(gt: Video, restored: Video, random: np.random.Generator) -> Faulty:
    output = np.zeros_like(restored)
    height, width = restored.shape[1:3]
    for frame, item in zip(output, restored, strict=True):
        frame[8:-8] = cv2.resize(item, (width, height - 16), interpolation=cv2.INTER_AREA)
    return Faulty(output=output, cause="registration|registered|colours")


def _other_video(gt: Video, restored: Video, random: np.random.Generator) -> Faulty:
    other = noisy(make_video(int(random.integers(100, 200)) * 3 + 1), random)
    output = np.stack([cv2.resize(item, gt.shape[2:0:-1]) for item in other])
    output = output[np.arange(len(gt)) % len(output)]
    return Faulty(output=np.ascontiguousarray(output[:, ::-1]), cause="registered|frames|registration")


FAULTS: dict[str, Fault] = {
    "none": _changed(lambda restored: restored),
    "a frame repeated, the last lost": _late(lambda restored, k: np.concatenate([restored[:k], restored[k - 1 : -1]])),
    "a frame repeated, one more in all": _late(lambda restored, k: np.concatenate([restored[:k], restored[k - 1 :]])),
    "a frame lost": _late(lambda restored, k: np.concatenate([restored[:k], restored[k + 1 :]])),
    "a frame lost, the last repeated": _late(
        lambda restored, k: np.concatenate([restored[:k], restored[k + 1 :], restored[-1:]])
    ),
    "every fifth frame repeated": _changed(lambda restored: restored[np.arange(len(restored)) * 4 // 5], LATE),
    "all one frame late": _one_late,
    "the beginning lost": _beginning_lost,
    "the end lost": _end_lost,
    "stands still for a frame": _stands_still,
    "two frames swapped": _swapped,
    "frames in the order of text": _changed(
        lambda restored: restored[sorted(range(len(restored)), key=str)], f"{LATE}|output frame i shows"
    ),
    "backwards": _changed(lambda restored: restored[::-1], "frame|registered|shifted"),
    "moved halfway": _moved_halfway,
    "cropped": _cropped,
    "cropped in the middle": _cropped_in_the_middle,
    "moved": _moved,
    "resized": _resized,
    "mirrored": _changed(lambda restored: restored[:, :, ::-1], "registered"),
    "in black bars": _in_bars,
    "limited range read as full": _changed(lambda restored: _levels(restored, 219 / 255, 16), "range"),
    "full range read as limited": _changed(lambda restored: _levels(restored, 255 / 219, -16 * 255 / 219), "range"),
    "pale": _changed(lambda restored: _levels(restored, 0.85, 30), "colours have gain"),
    "red and blue swapped": _changed(lambda restored: restored[..., ::-1], "red and blue swapped"),
    "another film": _other_video,
}


def cut(frames: Video, part: Part) -> Video:
    """Return a part of a video."""
    return frames[part]


def save(frames: Sequence[NDArray[np.uint8]] | Video, folder: Path) -> Path:
    """Write frames as PNG."""
    folder.mkdir(parents=True)
    for number, frame in enumerate(frames):
        Image.fromarray(np.ascontiguousarray(frame)).save(folder / f"{number:08d}.png", compress_level=1)
    return folder
