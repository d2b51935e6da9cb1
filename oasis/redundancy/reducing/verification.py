"""Judge a finished model on whole frames of longer clips, on smooth footage, and on drawn frames."""

import itertools
import math
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import cached_property
from pathlib import Path
from typing import Any

from safetensors.torch import load_file, save_file
from tqdm import tqdm

from oasis.core import runs
from oasis.core.runs.failures import is_out_of_memory
from oasis.core.runs.user_code import describe_error
from oasis.errors import UserError, one_line
from oasis.networks.deploy.deployment import Deployment
from oasis.networks.inference import is_frame_wise
from oasis.redundancy import quality
from oasis.redundancy.cache import Cache
from oasis.redundancy.executing.aggregation import mean_scores
from oasis.redundancy.executing.timing import Timer, shrunk
from oasis.redundancy.inputs import generated_clips, samples
from oasis.redundancy.inputs.original_model import OriginalModel
from oasis.redundancy.inputs.samples import Clips, Cropping, Frames, Sample
from oasis.redundancy.inputs.scenes import REGION, Scenes
from oasis.redundancy.options import MAX_SIDE, Tolerance
from oasis.redundancy.reducing import fresh_process, tiles
from oasis.redundancy.reducing.fresh_process import Upscaled

FRAMES = 20
"""Consecutive frames of each clip."""
MIN_CLIPS = 3
"""If the budget does not allow so many clips with whole frames, the frames are cropped."""
FURTHER_CLIPS_SHARE = 0.5
"""Further clips are added while all held-out clips together take at most this share of the budget."""
SCENES_SHARE = 0.2
"""Scenes of the user's footage are all verified, cropped so that they take this share of the budget."""
MAX_PIXELS = 2**21
"""Of one output frame; the outputs of a whole clip are in memory at once."""
BUILTIN_SIZE, GENERATED_SIZE = (96, 128), (56, 76)
"""LQ sizes of the built-in clips and of the generated ones, which no crop of the analysis has by default."""
GENERATED_SHARE, DRAWN_FRAMES = 0.1, 4
HELD_OUT, SMOOTH, DRAWN = "held-out", "smooth", "drawn"
REQUIRED = (HELD_OUT, SMOOTH)
"""The groups of clips that must be within the tolerance. Drawn frames are only reported."""
_LIMITS = {"psnr": "PSNR", "lpips": "LPIPS", "flicker": "flicker", "sharpness": "sharpness", "tile": "the worst tile"}
_LIMITS |= {"distance": "the distance to the original", "pixels": "the pixel error", "colour": "colour", "blur": "blur"}
_LIMITS["clip"] = "LPIPS of the worst clip"
Verification = Mapping[str, Any]
"""`clips`: a row for each clip, with its `group`, `size` and scores, and `skipped`: why other clips have no row,
by name. Or an `error`."""


@dataclass(frozen=True)
class HeldOut:
    """Where the held-out clips come from, so that they can be read again at another size and length."""

    lq: Clips | None
    gt: Clips | None
    names: Sequence[str]
    cropping: Cropping
    scenes: Scenes | None = None
    """What `lq` was taken from, if it is scenes of the user's footage."""

    def read(self, name: str, frames: int, crop: tuple[int, int]) -> Sample:
        """Return the first frames of a clip."""
        return samples.read_sample(self.lq, self.gt, name, replace(self.cropping, frames=frames, crop=crop))

    @cached_property
    def sizes(self) -> list[tuple[int, int]]:
        """Height and width of each clip, in LQ pixels."""
        if samples.are_builtin(self.lq, self.gt):
            return [BUILTIN_SIZE] * len(self.names)
        first_frames = replace(self, cropping=replace(self.cropping, degradation="bicubic"))
        clips = (first_frames.read(name, 1, (MAX_SIDE, MAX_SIDE)) for name in self.names)
        return [(clip.lq.shape[2], clip.lq.shape[3]) for clip in clips]


@dataclass
class Verifier:
    """Chooses clips within the budget, and compares a model's outputs for them with the original's."""

    network: OriginalModel
    held_out: HeldOut
    timer: Timer
    cache: Cache
    has_gt: bool
    lpips_device: str | None

    @cached_property
    def groups(self) -> dict[str, list[Sample]]:
        """The clips by group."""
        pixels = self.timer.workload.budget / self.timer.seconds_per_pixel(self.network.scoring_deployment.mode)
        pixels *= max(self.network.count.total, 1) / max(self.network.given_count.total, 1)  # the given network runs
        affordable = (
            GENERATED_SHARE * pixels / math.prod(GENERATED_SIZE) / (len(generated_clips.SMOOTH_CLIPS["test"]) + 1)
        )
        frames = min(FRAMES, max(2, int(affordable)))
        generated = replace(self.held_out.cropping, frames=frames, crop=GENERATED_SIZE, max_clips=MIN_CLIPS)
        # A model for the user's footage answers to its flat and dark regions, not to clean generated ones.
        scenes = self.held_out.scenes
        smooth = scenes.smooth_samples(replace(generated, crop=REGION)) if scenes else []
        groups = {
            HELD_OUT: self._held_out_clips(pixels / FRAMES),
            SMOOTH: smooth or generated_clips.smooth_samples("test", generated),
            DRAWN: generated_clips.drawn_samples("test", replace(generated, frames=min(frames, DRAWN_FRAMES))),
        }
        # Without the user's ground truth, the distance to the original is the criterion everywhere.
        return {
            name: [clip if self.has_gt else replace(clip, gt=None) for clip in clips] for name, clips in groups.items()
        }

    @cached_property
    def key(self) -> str:
        """Identifies the clips."""
        return runs.hash_of_values(clips=[clip.digest for clips in self.groups.values() for clip in clips])[:8]

    def _held_out_clips(self, pixels: float) -> list[Sample]:
        """Return the held-out clips that fit the budget: `pixels` LQ pixels, summed over one frame of each clip."""
        sizes, largest = self.held_out.sizes, MAX_PIXELS / self.held_out.cropping.scale**2
        totals = list(itertools.accumulate(map(math.prod, sizes)))
        count = max(min(MIN_CLIPS, len(sizes)), sum(total <= FURTHER_CLIPS_SHARE * pixels for total in totals))
        if self.held_out.scenes:
            count, largest = len(sizes), min(largest, SCENES_SHARE * pixels / len(sizes))
        elif totals[count - 1] > (affordable := (1 - GENERATED_SHARE) * pixels):
            largest = min(largest, affordable / count)
        clips = zip(self.held_out.names[:count], sizes, strict=False)
        return [self.held_out.read(name, FRAMES, shrunk(size, largest)) for name, size in clips]

    def usable(self, group: str) -> list[Sample]:
        """Return the clips of a group that the original can upscale."""
        progress = tqdm(self.groups[group], "original", unit="clip", leave=False)
        return [clip for clip in progress if "error" not in self._original(clip)]

    def verify(
        self, upscale: Callable[[Sequence[Frames]], Iterable[Upscaled]], groups: Sequence[str] = ()
    ) -> Verification:
        """Score the outputs of a model on some groups, or on all; `upscale` yields one for each LQ clip."""
        clips = [(group, clip) for group in groups or self.groups for clip in self.usable(group)]
        all_clips = itertools.chain(*self.groups.values())
        skipped = {clip.name: error for clip in all_clips if (error := self._original(clip).get("error"))}
        failed = [clip.name for clip in self.groups[HELD_OUT] if clip.name in skipped]
        if 2 * len(failed) >= len(self.groups[HELD_OUT]):
            return {"error": f"the original fails on whole frames of {', '.join(failed)} ({skipped[failed[0]]})"}
        try:
            outputs = tqdm(upscale([clip.lq for _, clip in clips]), "verifying", len(clips), unit="clip", leave=False)
            pairs = zip(clips, outputs, strict=True)
            rows = [{"group": group, **self.compare(clip, output)} for (group, clip), output in pairs]
        except (RuntimeError, UserError, MemoryError) as error:
            return {"error": one_line(error, 300) or type(error).__name__}
        return {"clips": rows, "skipped": skipped}

    def _original(self, clip: Sample) -> dict[str, Any]:
        """Return the original's scores for a clip, or its `error`."""

        def score() -> dict[str, Any]:
            try:
                levels, device = self.original_frames(clip), self.lpips_device
                is_single = is_frame_wise(self.network.model)
                scores = quality.self_distances(levels, clip, self._upscale, device, is_frame_wise=is_single)
                frames = levels / 255
                return scores | quality.scores(frames, clip.gt, device) | {"flicker": quality.flicker(frames, clip)}
            except (RuntimeError, MemoryError) as error:
                no_memory = "it does not fit into memory; lower --budget"
                return {"error": no_memory if is_out_of_memory(error) else describe_error(error)[:200]}

        return self.cache.record("original", score, clip=clip.digest)

    def original_frames(self, clip: Sample) -> Frames:
        """Return the original's output for a clip."""

        def write(path: Path) -> None:
            save_file({"frames": self._upscale(clip.lq)}, path)

        return load_file(self.cache.file("original-frames", write, clip=clip.digest))["frames"]

    def _upscale(self, lq: Frames) -> Frames:
        network = self.network
        with (Deployment() if network.is_simplified else network.scoring_deployment).installed(network.given):
            return fresh_process.upscale(network.given, lq, network.options.device).frames

    def compare(self, clip: Sample, upscaled: Upscaled, *, with_lpips: bool = True) -> dict[str, Any]:
        """Return the row of a clip: what an output loses against the original's."""
        output = upscaled.frames
        frames, original, baseline = output / 255, self.original_frames(clip), self._original(clip)
        if output.shape != original.shape:
            raise RuntimeError(f"its output for {clip.name} has the shape {tuple(output.shape)}")
        transferred, device = upscaled.computed < 1, self.lpips_device if with_lpips else None
        lpips_frames = None if transferred.any() else quality.MAX_LPIPS_FRAMES
        row = quality.compare(frames, original / 255, clip, baseline, device, lpips_frames)
        # A change of less than a level in a nearly still error is not visible, however large its share.
        flicker = (quality.flicker(frames, clip) - baseline["flicker"]) / max(baseline["flicker"], 1.0)
        row["frames"]["computed"] = upscaled.computed.tolist()
        row |= tiles.compare_tiles(output, original, clip)
        if transferred.any():
            row["sharpness"] = quality.sharpness_ratio(output[transferred], original[transferred])
        height, width = clip.lq.shape[2:]
        is_whole = (height, width) in self.held_out.sizes
        return row | {"flicker_change": flicker, "size": [len(clip.lq), height, width], "whole": is_whole}


def rows_of(verification: Verification, group: str) -> list[Mapping[str, Any]]:
    """Return the rows of one group of clips."""
    return [row for row in verification.get("clips", ()) if row["group"] == group]


def tightest_limit(verification: Verification, tolerance: Tolerance) -> tuple[float, str]:
    """Return the largest share of any limit that a model uses on a required group, and a phrase that says so."""
    groups = {group: mean_scores(rows) for group in REQUIRED if (rows := rows_of(verification, group))}
    shares = [
        (share, f"used {100 * share:.0f} % of the tolerance for {_LIMITS[limit]} on the {group} clips")
        for group, means in groups.items()
        for limit, share in quality.tolerance_used(means, tolerance).items()
        # The original is nearly exact on generated smooth clips; what enters at their border would exceed this limit.
        if (group, limit) != (SMOOTH, "tile") or means.get("is_region")
    ]
    return max(shares, default=(math.inf, f"failed: {verification.get('error')}"))


def largest_share_used(verification: Verification, tolerance: Tolerance) -> float:
    """Return the largest share of any limit that a model uses on a required group; infinite if it did not run."""
    return tightest_limit(verification, tolerance)[0]
