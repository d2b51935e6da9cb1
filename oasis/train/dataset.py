"""Infinite, deterministic stream of LQ and HR crop pairs: batch i depends only on the seed and i.

Crops are cut out of clips, which are checked before a run begins. Losses that need it get the motion of points: exact
for built-in clips, else estimated by RAFT.
"""

import functools
import itertools
import warnings
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any, NamedTuple, Protocol

import numpy as np
import torch
from einops import rearrange, reduce
from jaxtyping import Bool, Float, UInt8
from torch import Tensor
from torch.utils.data import DataLoader, IterableDataset, get_worker_info

from oasis import video
from oasis.data import builtin, cards, clips
from oasis.data.builtin import BuiltinClip
from oasis.data.degrade import recipes
from oasis.errors import UserError
from oasis.files import records
from oasis.score.metrics import flow
from oasis.score.metrics.warping import occlusion_mask
from oasis.train import objects
from oasis.train.stages import FAMILIES, CropSize
from oasis.video import folders

Estimate = Callable[[Tensor, Tensor], np.ndarray]
"""Two frames "1 3 h w" in [0, 1] to the flow "h w 2" (dx, dy) in pixels of the first."""
Frames = UInt8[np.ndarray, "_t _h _w 3"]
BUILTIN_PATHS = 3  # camera paths over each built-in training clip, beside the one that users see
BUILTIN_SHAPE = (33, 256, 384)
"""Frames, rows and columns of the built-in training clips."""
REAL_FRAMES = 100
MEMORY_BYTES = 4 * 2**30
"""Bytes of videos that memory holds; further videos are decoded again whenever crops are cut out of them."""
FPS = (8, 240)
"""Accepted frame rates of training videos; others suggest a slide show, slow motion or wrong timestamps."""
_LARGE_SIDE = 1000  # pixels on the short side, above which a clip is reduced by 2: such clips are rarely sharp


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
    forward, backward = estimate(first, second), estimate(second, first)
    return torch.from_numpy(forward), torch.from_numpy(~occlusion_mask(forward, backward))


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


class Corpus(IterableDataset[Batch]):
    """An endless, seeded stream of batches, so that a resumed run sees the same crops as an uninterrupted one.

    Batches cycle through `sizes`. Process `rank` takes every `world`-th crop of a batch, so that all processes together
    see the same crops as a single one. `probability` maps a batch number to the probability of inconsistent
    degradation. With `pixels=False`, batches that have latents omit the HR crops, which are most of their bytes.
    """

    def __init__(
        self,
        source: CropSource,
        sizes: Sequence[CropSize],
        seed: int,
        *,
        probability: Callable[[int], float] = lambda number: 0.0,
        start: int = 0,
        rank: int = 0,
        world: int = 1,
        pixels: bool = True,
    ) -> None:
        super().__init__()
        source.check(sizes)
        for size in sizes:
            if size.batch % world:
                raise UserError(
                    f"the batch size {size.batch} is not divisible by the number of processes ({world}); change "
                    "either of them"
                )
        self.source = source
        self.sizes = tuple(sizes)
        self.seed = seed
        self.start = start
        self.probability = probability
        self.rank, self.world = rank, world
        self.pixels = pixels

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


class LazyVideo:
    """The first frames of a video, decoded whenever crops are cut out of them."""

    def __init__(self, path: Path, shape: tuple[int, ...]) -> None:
        self.path, self.shape = path, shape

    def __getitem__(self, where: Any) -> Frames:
        return first_frames(self.path)[where]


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
        for size in sizes:
            for name, clip in zip(self.names, self.clips, strict=True):
                if not holds_crops(clip.shape, [size]):
                    t, h, w, _ = clip.shape
                    raise UserError(
                        f"training clip {name} has {t} frames of {w}x{h} pixels, but a crop needs {size.frames} "
                        f"frames of {size.width}x{size.height}; use longer or larger clips, or set smaller crops with "
                        "--stages FILE"
                    )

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
        if self.family == "damaged" and motion is None and generator.random() < objects.SHARE:
            texture, _ = self._draw_plain_crop(size, generator)
            hr = objects.with_moving_object(hr, texture[0], generator)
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


def holds_crops(shape: Sequence[int], sizes: Sequence[CropSize]) -> bool:
    """Return whether a clip of this shape (frames, rows, columns) is large enough for crops of all sizes."""
    return all(shape[0] >= size.frames and shape[1] >= size.height and shape[2] >= size.width for size in sizes)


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


def reduce_by_2(frames: Frames) -> Frames:
    """Average 2x2 pixels, rounded; an odd last row or column is dropped."""
    even = frames[:, : frames.shape[1] // 2 * 2, : frames.shape[2] // 2 * 2]
    sums = rearrange(even.astype(np.uint16), "t (h fh) (w fw) c -> t h w c (fh fw)", fh=2, fw=2).sum(-1)
    return ((sums + 2) // 4).astype(np.uint8)


def _to_network(frames: Frames) -> Float[Tensor, "3 t h w"]:
    return rearrange(video.to_network(torch.from_numpy(rearrange(frames, "t h w c -> t c h w"))), "t c h w -> c t h w")


def builtin_training_clips() -> Iterator[tuple[str, BuiltinClip]]:
    """Yield the built-in training clips along several camera paths, by name; held-out photographs never appear."""
    for name in builtin.builtin_clip_names("train"):
        for path in range(BUILTIN_PATHS + 1):
            seed = None if path == 0 else 1000 * path + builtin.CLIPS[name].seed
            frames, height, width = BUILTIN_SHAPE
            clip = builtin.render_clip(name, frames=frames, height=height, width=width, seed=seed, degraded=False)
            yield f"{name}, path {path}", clip


def hashes_of_videos(folder: Path, *, with_test_clips: bool = False) -> dict[str, str]:
    """Return the SHA-256 of each training clip in `folder` by relative path; `with_test_clips` adds test clips."""
    paths = clips.find_clips(folder).values() if with_test_clips else training_videos(folder)
    return {str(path.relative_to(folder)): folders.hash_clip_files(path) for path in paths}


def training_videos(folder: Path) -> list[Path]:
    """Return the clips in `folder`, excluding (with a warning) those in a dataset's test split."""
    paths = list(clips.find_clips(folder).values())
    held_out = _test_clips(paths)
    if held_out:
        warnings.warn(
            f"{folder}: these clips are excluded from training because they belong to their dataset's test set: "
            f"{clips.summarise_names([Path(path.parent.name, path.name) for path in held_out])}",
            stacklevel=3,
        )
    remaining = [path for path in paths if path not in held_out]
    if not remaining:
        raise UserError(f"{folder}: all of its clips belong to their dataset's test set; train on other clips")
    return remaining


def _test_clips(paths: Sequence[Path]) -> set[Path]:
    """Return the clips named by a nearby test list (Vimeo-90K's sep_testlist.txt) or a dataset card (REDS4)."""
    listed = [*_clips_in_test_lists(paths), *_clips_on_cards()]
    ends = {Path(clip).with_suffix("").parts for clip in listed if "/" in clip}
    lengths = {len(end) for end in ends}

    def is_named(path: Path) -> bool:
        parts = path.absolute().with_suffix("").parts
        return any(parts[-length:] in ends for length in lengths)

    return set(filter(is_named, paths))


def _clips_in_test_lists(paths: Sequence[Path]) -> Iterator[str]:
    """Yield the first word of each line of the test lists next to the clips, or up to three folders above."""
    parents = {path.absolute().parent for path in paths}
    for folder in {folder for parent in parents for folder in (parent, *parent.parents[:3])}:
        for file in (*folder.glob("*testlist*.txt"), *folder.glob("meta_info*test*.txt")):
            yield from (line.split()[0] for line in records.read_text(file).splitlines() if line.strip())


def _clips_on_cards() -> Iterator[str]:
    """Yield the relative paths of test clips that are stored among their dataset's training clips."""
    for card in map(cards.load, cards.card_names()):
        for layout in card.layouts:
            if layout.with_others:
                names = layout.names or card.clips.names or ()
                yield from (pattern.format(clip=name) for pattern in layout.gt for name in names)


class Motions(dict[str, Motion]):
    """The motion of clips by name; that of videos is estimated when it is asked for."""

    estimate: Estimate | None = None

    def __missing__(self, name: str) -> Motion:
        return _motion_of_video(Path(name), self.estimate)


@functools.lru_cache(maxsize=1)
def _motion_of_video(path: Path, estimate: Estimate) -> Motion:
    return motion_of(first_frames(path), estimate)


def training_clips(
    videos: Path | None, family: str, *, moving: bool = False, device: str = "cpu", sizes: Sequence[CropSize] = ()
) -> ClipCrops:
    """Return the clips in `videos`, plus the built-in training clips if they are large enough for all `sizes`.

    `family` selects the degradation. `moving` adds optical flow: exact for built-in clips, otherwise estimated by RAFT
    on `device` (`MissingWeights` if unavailable). Videos are checked first, because rendering the built-in clips takes
    minutes; UserError is raised if they are too small for the crops.
    """
    # RAFT needs sides of at least 128 pixels, so flow is estimated on whole clips and then cropped.
    estimate = flow.Raft(network=flow.load_raft(flow.TORCHVISION, device), device=device) if moving and videos else None
    user_videos = read_videos(videos) if videos else {}
    if user_videos:
        ClipCrops(user_videos, family).check(sizes)
    elif not holds_crops(BUILTIN_SHAPE, sizes):
        length, height, width = BUILTIN_SHAPE
        raise UserError(
            f"the built-in clips have {length} frames of {width}x{height} pixels, which is too small for some crops "
            "of these stages; pass larger videos with --videos"
        )
    builtin_clips = dict(builtin_training_clips()) if holds_crops(BUILTIN_SHAPE, sizes) else {}
    sources: dict[str, BuiltinClip | Frames | LazyVideo] = {**builtin_clips, **user_videos}
    frames = {name: clip.hr if isinstance(clip, BuiltinClip) else clip for name, clip in sources.items()}
    if not moving:
        return ClipCrops(frames, family)
    in_memory = {name: clip for name, clip in sources.items() if not isinstance(clip, LazyVideo)}
    motions = Motions({name: motion_of(clip, estimate) for name, clip in in_memory.items()})
    if len(motions) < len(sources):
        motions.estimate = estimate
    return ClipCrops(frames, family, motions)


def read_videos(folder: Path) -> dict[str, Frames | LazyVideo]:
    """Return the first frames of every clip in `folder`, by path; memory holds `MEMORY_BYTES` of them.

    ValueError names all videos that are damaged, or whose frame rate is not between 8 and 240.
    """
    videos: dict[str, Frames | LazyVideo] = {}
    bytes_held, problems = 0, []
    for path in training_videos(folder):
        try:
            fps = video.clip_info(path, frames=REAL_FRAMES).fps
            if not FPS[0] <= fps <= FPS[1]:
                raise UserError(
                    f"{path}: has {float(fps):.3g} frames per second, but training needs {FPS[0]} to {FPS[1]}; "
                    "convert or remove this video"
                )
            frames = first_frames(path)
        except ValueError as error:
            problems.append(str(error))
            continue
        bytes_held += frames.nbytes
        videos[str(path)] = frames if bytes_held <= MEMORY_BYTES else LazyVideo(path, frames.shape)
    if problems:
        raise UserError("; ".join(problems))
    return videos


@functools.lru_cache(maxsize=1)
def first_frames(path: Path) -> Frames:
    """Return the first frames of a video, halved if the short side exceeds 1000 pixels. The last call is cached."""
    frames = itertools.islice(video.frame_arrays(path), REAL_FRAMES)
    return np.concatenate(
        [reduce_by_2(frame[None]) if min(frame.shape[:2]) > _LARGE_SIDE else frame[None] for frame in frames]
    )
