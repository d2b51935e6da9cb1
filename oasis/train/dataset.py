"""Infinite, deterministic stream of LQ and HR crop pairs: batch i depends only on the seed and i.

Crops are cut out of clips, which are checked before a run begins. Losses that need it get the motion of points: exact
for built-in clips, else estimated by RAFT.
"""

import functools
import itertools
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import KW_ONLY, dataclass
from pathlib import Path
from typing import NamedTuple, Protocol

import numpy as np
import torch
from einops import rearrange, reduce
from jaxtyping import Bool, Float, UInt8
from torch import Tensor
from torch.utils.data import DataLoader, IterableDataset, get_worker_info
from tqdm import tqdm

from oasis.data import builtin
from oasis.data.builtin import BuiltinClip
from oasis.data.degrade import recipes
from oasis.data.video.tensors import to_network
from oasis.errors import UserError
from oasis.score.metrics import flow
from oasis.score.metrics.warping import occlusion_mask
from oasis.train.stages import FAMILIES, CropSize, check_batch_sizes
from oasis.train.videos import Frames, LazyVideo, check_crop_sizes, holds_crops, read_videos, reduce_by_2

Estimate = Callable[..., Tensor]
"""Two frames "1 3 h w" in [0, 1] to their flows (dx, dy) in pixels, as `flow.Raft` gives them."""
BUILTIN_PATHS = 3  # camera paths over each built-in training clip, beside the one that users see
BUILTIN_SHAPE = (33, 256, 384)
"""Frames, rows and columns of the built-in training clips."""
OBJECT_SHARE = 0.3
"""Share of crops with an object."""
OBJECT_RADII = (0.15, 0.45)
"""Range of an object's half axes, as a share of the crop's sides."""
OBJECT_SPEED = 4.0
"""Largest speed in each direction, in pixels per frame."""


class Motion(NamedTuple):
    """Forward optical flow between consecutive frames, and a mask of the points visible in the next frame.

    `flow` is (dx, dy) in pixels. `visible` need not exclude points that leave the frame, which the flow determines.
    """

    flow: Float[Tensor, "*b pairs h w 2"]
    visible: Bool[Tensor, "*b pairs h w"]


def motion_of(clip: BuiltinClip | UInt8[np.ndarray, "t h w 3"], estimate: Estimate | None = None) -> Motion:
    """Return the motion of a clean clip on the CPU: exact for a built-in one, else by `estimate`."""
    if isinstance(clip, BuiltinClip):
        return Motion(torch.from_numpy(clip.flow), torch.from_numpy(~clip.occluded))
    assert estimate is not None
    frames = rearrange(torch.from_numpy(clip), "t h w c -> t 1 c h w").float() / 255
    pairs = [_estimate_motion(first, second, estimate) for first, second in itertools.pairwise(frames)]
    if not pairs:
        return Motion(torch.zeros(0, *clip.shape[1:3], 2), torch.zeros(0, *clip.shape[1:3], dtype=torch.bool))
    return Motion(*(torch.stack(tensors) for tensors in zip(*pairs, strict=True)))


def mirror_motion(motion: Motion) -> Motion:
    """Return the motion of the clip mirrored left to right."""
    return Motion(motion.flow.flip(-2) * motion.flow.new_tensor([-1.0, 1.0]), motion.visible.flip(-1))


def _estimate_motion(first: Tensor, second: Tensor, estimate: Estimate) -> tuple[Tensor, Tensor]:
    forward, backward = estimate(first, second, both_ways=True)
    return forward.cpu(), ~occlusion_mask(forward, backward).cpu()


class CropPair(NamedTuple):
    """One crop; `latents` ("c t4 h8 w8" float16) and `motion` are those of `hr`, where they are known.

    `hr` may be None if `latents` is given.
    """

    lq: Frames
    hr: Frames | None
    latents: np.ndarray | None = None
    motion: Motion | None = None


class Batch(NamedTuple):
    """Crops in [-1, 1], and latents and motion (`flow`, `visible`) of `hr`, where they are known.

    `hr` may be None if `latents` is given.
    """

    lq: Float[Tensor, "b 3 t h w"]
    hr: Float[Tensor, "b 3 t y x"] | None
    latents: Float[Tensor, "b c t4 h8 w8"] | None = None
    flow: Float[Tensor, "b pairs y x 2"] | None = None
    visible: Bool[Tensor, "b pairs y x"] | None = None

    @property
    def clean(self) -> Float[Tensor, "b 3 t y x"]:
        """The HR crops; raises UserError if the batch has only latents."""
        if self.hr is None:
            raise UserError(
                "these crops contain latents but no HR pixels; create new shards with `oasis shards --stages FILE`"
            )
        return self.hr


class CropSource(Protocol):
    """Where crops come from: clips in memory, or shards on disk."""

    def check(self, sizes: Sequence[CropSize]) -> None:
        """Raise ValueError if the source cannot provide crops of these sizes."""

    def draw_pair(self, size: CropSize, inconsistent: bool, generator: np.random.Generator) -> CropPair:
        """Draw a crop."""


@dataclass(eq=False)
class Corpus(IterableDataset[Batch]):
    """An endless, seeded stream of batches, so that a resumed run sees the same crops as an uninterrupted one.

    Batches cycle through `sizes`. Process `rank` takes every `world`-th crop of a batch, so that all processes together
    see the same crops as a single one. `probability` maps a batch number to the probability of inconsistent
    degradation. With `pixels=False`, batches that have latents omit the HR crops, which are most of their bytes.
    """

    source: CropSource
    sizes: Sequence[CropSize]
    seed: int
    _: KW_ONLY
    probability: Callable[[int], float] = lambda number: 0.0
    start: int = 0
    rank: int = 0
    world: int = 1
    pixels: bool = True

    def __post_init__(self) -> None:
        self.source.check(self.sizes)
        check_batch_sizes(self.sizes, self.world)

    def __iter__(self) -> Iterator[Batch]:
        worker = get_worker_info()  # each of n workers makes every n-th batch
        first, step = (0, 1) if worker is None else (worker.id, worker.num_workers)
        yield from map(self.batch, itertools.count(self.start + first, step))

    def batch(self, number: int) -> Batch:
        """Return this process's share of batch `number`."""
        size = self.sizes[number % len(self.sizes)]
        pairs = [self._draw_pair(number, index, size) for index in range(self.rank, size.batch, self.world)]
        lq = torch.stack([_to_network(pair.lq) for pair in pairs])
        needs_clean = self.pixels or pairs[0].latents is None
        clean = [_to_network(pair.hr) for pair in pairs if needs_clean and pair.hr is not None]
        latents = [torch.from_numpy(pair.latents).float() for pair in pairs if pair.latents is not None]
        motions = [pair.motion for pair in pairs if pair.motion is not None]
        flow, visible = map(torch.stack, zip(*motions, strict=True)) if motions else (None, None)
        return Batch(
            lq, torch.stack(clean) if clean else None, torch.stack(latents) if latents else None, flow, visible
        )

    def loader(self, workers: int = 1) -> DataLoader[Batch]:
        """Return a loader that prepares batches in `workers` background processes, which do not change their order.

        With 0 they are prepared by this process, and need no shared memory.
        """
        ahead = batches_ahead(workers) if workers else None
        return DataLoader(self, batch_size=None, num_workers=workers, prefetch_factor=ahead)

    def _draw_pair(self, number: int, index: int, size: CropSize) -> CropPair:
        generator = np.random.default_rng((self.seed, number, index))
        inconsistent = bool(generator.random() < self.probability(number))
        return self.source.draw_pair(size, inconsistent, generator)


def batches_ahead(workers: int) -> int:
    """Return the number of batches that each loader worker prefetches."""
    return max(1, 4 // workers)


class CropRegion(NamedTuple):
    """The slices of a clip that form a crop; with `factor` 2, the region is downscaled by 2."""

    where: tuple[slice, ...]
    factor: int


class ClipCrops:
    """Crops of clips by name, degraded as they are drawn; they have motion if `motions` is given, for all clips."""

    def __init__(
        self, clips: Mapping[str, Frames | LazyVideo], family: str, motions: Mapping[str, Motion] | None = None
    ) -> None:
        if family not in FAMILIES:
            raise UserError(f"unknown degradation {family!r}; choose from {', '.join(FAMILIES)}")
        self.names, self.clips = list(clips), list(clips.values())
        self.family = family
        self.motions = motions

    def check(self, sizes: Sequence[CropSize]) -> None:
        """Raise ValueError if a clip is too small for a crop."""
        if not self.clips:
            raise UserError("there are no clips to train on; pass videos with --videos")
        for name, clip in zip(self.names, self.clips, strict=True):
            check_crop_sizes(name, clip.shape, sizes)

    def draw_pair(self, size: CropSize, inconsistent: bool, generator: np.random.Generator) -> CropPair:
        """Draw a crop and a degradation."""
        hr, motion = self.draw_crop(size, generator)
        return CropPair(degrade_randomly(self.family, hr, inconsistent, generator), hr, motion=motion)

    def draw_crop(self, size: CropSize, generator: np.random.Generator) -> tuple[Frames, Motion | None]:
        """Draw a clean crop and its motion, mirrored left to right and reversed in time with probability one half each.

        Crops with motion are never reversed, because only forward flow is known. Crops of the family "damaged" may get
        a moving foreground object.
        """
        hr, motion = self._draw_plain_crop(size, generator)
        if self.family == "damaged" and motion is None and generator.random() < OBJECT_SHARE:
            texture, _ = self._draw_plain_crop(size, generator)
            hr = with_moving_object(hr, texture[0], generator)
        return hr, motion

    def _draw_plain_crop(self, size: CropSize, generator: np.random.Generator) -> tuple[Frames, Motion | None]:
        number = int(generator.integers(len(self.clips)))
        region = draw_crop_region(self.clips[number].shape, size, generator)
        hr = extract_crop(self.clips[number], region)
        motion = None if self.motions is None else crop_motion(self.motions[self.names[number]], region)
        if generator.random() < 0.5:
            hr, motion = hr[:, :, ::-1], None if motion is None else mirror_motion(motion)
        if generator.random() < 0.5 and motion is None:
            hr = hr[::-1]
        # Copies, because sending a view to another process would send its whole clip.
        return hr.copy(), None if motion is None else Motion(*(tensor.clone() for tensor in motion))


def with_moving_object(
    crop: UInt8[np.ndarray, "t h w 3"], texture: UInt8[np.ndarray, "h w 3"], generator: np.random.Generator
) -> UInt8[np.ndarray, "t h w 3"]:
    """Return the crop behind an ellipse with this texture that moves along a straight line.

    This augmentation adds moving foreground objects to crops, which otherwise have only camera motion.
    """
    frames, height, width, _ = crop.shape
    sides = np.array([height, width])
    radii, centre = generator.uniform(*OBJECT_RADII, 2) * sides, generator.uniform(0, 1, 2) * sides
    velocity = generator.uniform(-OBJECT_SPEED, OBJECT_SPEED, 2)
    rows, columns = np.ogrid[:height, :width]
    frames_with_object = crop.copy()
    for number in range(frames):
        shift = np.rint(velocity * (number - frames // 2)).astype(int)
        y, x = centre + shift
        inside = ((rows - y) / radii[0]) ** 2 + ((columns - x) / radii[1]) ** 2 < 1
        frames_with_object[number][inside] = np.roll(texture, shift, axis=(0, 1))[inside]
    return frames_with_object


def degrade_randomly(family: str, hr: Frames, inconsistent: bool, generator: np.random.Generator) -> Frames:
    """Return a crop with a random degradation of a family."""
    frames, height, width, _ = hr.shape
    names = FAMILIES[family][inconsistent]
    recipe = recipes.draw_recipe(names[generator.integers(len(names))], generator, frames, height, width)
    return np.stack(list(recipes.apply_recipe(recipe, hr, seed=int(generator.integers(2**31)))))


def draw_crop_region(shape: Sequence[int], size: CropSize, generator: np.random.Generator) -> CropRegion:
    """Draw the region of a crop; in large clips half of them are cut twice as large and reduced, for sharper detail."""
    factor = 2 if min(shape[1] // size.height, shape[2] // size.width) >= 2 and generator.random() < 0.5 else 1
    extent = (size.frames, size.height * factor, size.width * factor)
    starts = [int(generator.integers(length - needed + 1)) for length, needed in zip(shape, extent, strict=False)]
    return CropRegion(tuple(slice(start, start + needed) for start, needed in zip(starts, extent, strict=True)), factor)


def extract_crop(clip: Frames | LazyVideo, region: CropRegion) -> Frames:
    """Cut a crop out of its clip."""
    crop = clip[region.where]
    return crop if region.factor == 1 else reduce_by_2(crop)


def crop_motion(motion: Motion, region: CropRegion) -> Motion:
    """Crop a clip's motion. When downscaling, a point is visible only if all of its 2x2 source points are."""
    frames, rows, columns = region.where
    where = slice(frames.start, frames.stop - 1), rows, columns  # the last frame has no next one
    motion_flow, visible = motion.flow[where], motion.visible[where]
    if region.factor == 1:
        return Motion(motion_flow, visible)
    axes = "p (h fh) (w fw) ... -> p h w ..."
    return Motion(reduce(motion_flow, axes, "mean", fh=2, fw=2) / 2, reduce(visible, axes, "all", fh=2, fw=2))


def _to_network(frames: Frames) -> Float[Tensor, "3 t h w"]:
    return rearrange(to_network(torch.from_numpy(rearrange(frames, "t h w c -> t c h w"))), "t c h w -> c t h w")


def builtin_training_clips() -> Iterator[tuple[str, BuiltinClip]]:
    """Yield the built-in training clips along several camera paths, by name; held-out photographs never appear."""
    for name in tqdm(builtin.builtin_clip_names("train"), desc="rendering built-in clips", disable=None, leave=False):
        for path in range(BUILTIN_PATHS + 1):
            seed = None if path == 0 else 1000 * path + builtin.CLIPS[name].seed
            frames, height, width = BUILTIN_SHAPE
            clip = builtin.render_clip(name, frames=frames, height=height, width=width, seed=seed, degraded=False)
            yield f"{name}, path {path}", clip


class Motions(dict[str, Motion]):
    """The motion of clips by name; that of videos is estimated when it is asked for."""

    estimate: Estimate | None = None
    videos: Mapping[str, LazyVideo]

    def __missing__(self, name: str) -> Motion:
        return _motion_of_video(self.videos[name], self.estimate)


@functools.lru_cache(maxsize=1)
def _motion_of_video(clip: LazyVideo, estimate: Estimate) -> Motion:
    return motion_of(clip[:], estimate)


def training_clips(
    videos: Path | None,
    family: str,
    *,
    moving: bool = False,
    device: str = "cpu",
    sizes: Sequence[CropSize] = (),
    with_builtin: bool = True,
) -> ClipCrops:
    """Return the clips in `videos`, and `with_builtin` the built-in ones if they are large enough for all `sizes`.

    `family` selects the degradation. `moving` adds optical flow: exact for built-in clips, otherwise estimated by RAFT
    on `device` (`MissingWeights` if unavailable). Videos are checked first, because rendering the built-in clips takes
    minutes; UserError is raised if they are too small for the crops.
    """
    if not (videos or with_builtin):
        raise UserError("--no-builtin leaves no clips to train on; pass videos with --videos")
    # RAFT needs sides of at least 128 pixels, so flow is estimated on whole clips and then cropped.
    estimate = flow.Raft(network=flow.load_raft(flow.TORCHVISION, device), device=device) if moving and videos else None
    user_videos = read_videos(videos, sizes) if videos else {}
    if not user_videos and not holds_crops(BUILTIN_SHAPE, sizes):
        length, height, width = BUILTIN_SHAPE
        raise UserError(
            f"the built-in clips have {length} frames of {width}x{height} pixels, which is too small for some crops "
            "of these stages; pass larger videos with --videos"
        )
    builtin_clips = dict(builtin_training_clips()) if with_builtin and holds_crops(BUILTIN_SHAPE, sizes) else {}
    sources: dict[str, BuiltinClip | Frames | LazyVideo] = {**builtin_clips, **user_videos}
    frames = {name: clip.hr if isinstance(clip, BuiltinClip) else clip for name, clip in sources.items()}
    if not moving:
        return ClipCrops(frames, family)
    in_memory = {name: clip for name, clip in sources.items() if not isinstance(clip, LazyVideo)}
    motions = Motions({name: motion_of(clip, estimate) for name, clip in in_memory.items()})
    if len(motions) < len(sources):
        motions.estimate = estimate
        motions.videos = {name: clip for name, clip in user_videos.items() if isinstance(clip, LazyVideo)}
    return ClipCrops(frames, family, motions)
