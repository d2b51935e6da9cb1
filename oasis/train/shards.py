"""Pre-degraded training crops, stored as a folder of memory-mapped arrays.

`hr-SIZE.npy` holds clean crops, `lq-consistent-SIZE.npy` and `lq-inconsistent-SIZE.npy` two degraded forms of each.
There may be `latents-SIZE.npy`, the clean crops' latents, and `flow-SIZE.npy` and `seen-SIZE.npy`, their motion. Sizes
of which only latents are compared have no `hr`. `shards.json` is written last: a folder without it is unfinished.
"""

import json
import os
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from pathlib import Path
from types import MappingProxyType
from typing import Any

import numpy as np
import torch
from jaxtyping import UInt8
from torch import Tensor
from tqdm import tqdm

from oasis.core import files
from oasis.core.files.backups import keeping_replaced
from oasis.core.files.records import Field, parse_file
from oasis.core.runs import dist
from oasis.core.runs.executor import LostJob
from oasis.data.video.tensors import frames_to_tensor
from oasis.errors import UserError
from oasis.train.dataset import ClipCrops, CropPair, Motion, degrade_randomly, mirror_motion
from oasis.train.stages import CropSize
from oasis.train.videos import Frames

FORMAT = 2
INDEX = "shards.json"

Encoder = Callable[[Frames], np.ndarray]
"""Clean frames "t y x 3" to latents "c t4 h8 w8"."""


class _Jobs(Sequence[tuple[Any, ...]]):
    """Lazy sequence of jobs. Each crop is cut when a worker requests it, as whole clips are too large to send.

    `order`: the numbers of the crops, those of one clip together, so that every video is decoded once.
    """

    def __init__(self, clips: ClipCrops, size: CropSize, count: int, seed: int) -> None:
        self.clips, self.size, self.seed = clips, size, seed
        # The first number that is drawn for a crop is that of its clip.
        self.order = sorted(range(count), key=lambda number: int(self._generator(number).integers(len(clips.clips))))

    def __len__(self) -> int:
        return len(self.order)

    def __getitem__(self, index: Any) -> Any:
        number = self.order[index]
        return self.clips.family, *self.clips.draw_crop(self.size, self._generator(number)), self.seed, number

    def _generator(self, number: int) -> np.random.Generator:
        return np.random.default_rng((self.seed, number, 0))


def write_shards(
    folder: Path,
    clips: ClipCrops,
    sizes: Sequence[CropSize],
    count: int | Mapping[str, int],
    seed: int,
    *,
    workers: int = 1,
    encoder: Encoder | None = None,
    videos: Mapping[str, str] = MappingProxyType({}),
    without_pixels: Collection[str] = (),
    with_builtin: bool = True,
    first_frames: Sequence[str] = (),
) -> None:
    """Write crops of all sizes, as many as `count_crops` says.

    Crop i of a size depends only on the seed and i, not on the workers. The contents of `folder` are replaced after all
    crops are written. Latents are computed in this process. `videos` maps file names to the SHA-256 to record.
    `without_pixels` names the sizes that store latents but no HR crops. `with_builtin` and the videos'
    fingerprints, `first_frames`, are only recorded.
    """
    clips.check(sizes)
    crops_of_size = count_crops(sizes, count)
    without_pixels = sorted(without_pixels) if encoder is not None else []
    previous = [folder / INDEX, *folder.glob("*.npy")]
    with keeping_replaced(folder, previous), files.replacing_folder(folder) as temporary:
        for number, size in enumerate({size.name: size for size in sizes}.values()):
            jobs = _Jobs(clips, size, crops_of_size[size.name], seed + number)
            _write_arrays(temporary, jobs, workers, encoder, pixels=size.name not in without_pixels)
        index: dict[str, Any] = {"format": FORMAT, "seed": seed, "counts": crops_of_size, "family": clips.family}
        index |= {"latents": encoder is not None, "motion": clips.motions is not None, "videos": dict(videos)}
        if without_pixels:
            index["without_pixels"] = without_pixels
        if first_frames:
            index["first_frames"] = list(first_frames)
        if not with_builtin:
            index["built-in"] = False
        files.write_text(temporary / INDEX, json.dumps(index, indent=2) + "\n")
        (folder / INDEX).unlink(missing_ok=True)  # while arrays are replaced, the folder counts as unfinished


def count_crops(sizes: Sequence[CropSize], count: int | Mapping[str, int]) -> dict[str, int]:
    """Return the number of crops by the name of their size; ValueError if `count` names other sizes.

    A single integer applies to the smallest size; larger sizes get fewer crops, for the same total of pixels.
    """
    pixels = {size.name: size.pixels for size in sizes}
    if isinstance(count, int):
        return {name: max(1, round(count * min(pixels.values()) / pixels[name])) for name in pixels}
    if count.keys() != pixels.keys():
        raise UserError(f"--crops lists {', '.join(count)}, but needs a count for each of {', '.join(pixels)}")
    return {name: count[name] for name in pixels}


def _write_arrays(folder: Path, jobs: _Jobs, workers: int, encoder: Encoder | None, *, pixels: bool) -> None:
    """Write all arrays of one size."""
    name = jobs.size.name
    crops = dist.run_jobs(_degrade_crop, jobs, workers=workers)
    for position, crop in tqdm(crops, desc=name, total=len(jobs), unit="crop", dynamic_ncols=True):
        if isinstance(crop, LostJob):
            raise UserError(f"shards of {name}: {crop}")
        if encoder is not None:
            crop["latents"] = encoder(crop["hr"]).astype(np.float16)
        if not pixels:
            del crop["hr"]
        for kind, values in crop.items():
            _write_row(folder / f"{kind}-{name}.npy", len(jobs), jobs.order[position], values)


def _write_row(path: Path, count: int, row: int, values: np.ndarray) -> None:
    """Write one of the `count` rows of a .npy file. The pages of a memory map would stay in this process."""
    all_rows = {"shape": (count, *values.shape), "fortran_order": False}
    header = np.lib.format.header_data_from_array_1_0(values) | all_rows
    is_new = not path.exists()
    with path.open("wb" if is_new else "rb+") as file:
        np.lib.format.write_array_header_1_0(file, header)
        if is_new and hasattr(os, "posix_fallocate"):  # a full disk fails now, not hours later
            os.posix_fallocate(file.fileno(), file.tell(), count * values.nbytes)
        file.seek(row * values.nbytes, os.SEEK_CUR)
        file.write(values.tobytes())


def _degrade_crop(job: tuple[str, Frames, Motion | None, int, int]) -> dict[str, np.ndarray]:
    family, hr, motion, seed, number = job
    generator = np.random.default_rng((seed, number, 1))
    consistent, inconsistent = (degrade_randomly(family, hr, kind, generator) for kind in (False, True))
    crop = {"hr": hr, "lq-consistent": consistent, "lq-inconsistent": inconsistent}
    return crop if motion is None else crop | {"flow": motion.flow.numpy(), "seen": motion.visible.numpy()}


class Shards:
    """Crops of a folder that `write_shards` made."""

    def __init__(self, folder: Path) -> None:
        path = folder / INDEX
        if not path.is_file():
            raise UserError(
                f"{folder}: {INDEX} is missing, so this is not a finished folder of shards; create one with `oasis "
                "shards`"
            )
        self.folder, self.index = folder, parse_file(path, _parse_index)
        self._maps: dict[str, np.ndarray] = {}

    def __reduce__(self) -> tuple[Any, ...]:
        return Shards, (self.folder,)  # reopen the memory maps; pickling would copy the arrays

    def check(self, sizes: Sequence[CropSize]) -> None:
        """Raise ValueError if a size is missing, or if an array has another length than the index says."""
        for size in sizes:
            if size.name not in self.index["counts"]:
                raise UserError(
                    f"{self.folder}: contains no crops of size {size.name}, only of "
                    f"{', '.join(self.index['counts'])}; recreate the shards with `oasis shards --stages FILE` and "
                    "the same stages"
                )
            for kind in self._array_kinds(size, False, True):
                self._open_array(kind, size)

    def draw_pair(self, size: CropSize, inconsistent: bool, generator: np.random.Generator) -> CropPair:
        """Draw a crop, mirrored with probability one half where there are no latents, which cannot be mirrored."""
        number = int(generator.integers(self.index["counts"][size.name]))
        kinds = self._array_kinds(size, inconsistent)
        arrays = {kind: np.array(self._open_array(kind, size)[number]) for kind in kinds}
        lq = arrays["lq-inconsistent" if inconsistent else "lq-consistent"]
        motion = None
        if self.index["motion"]:
            motion = Motion(torch.from_numpy(arrays["flow"]), torch.from_numpy(arrays["seen"]))
        if not self.index["latents"] and generator.random() < 0.5:
            mirrored = None if motion is None else mirror_motion(motion)
            return CropPair(lq[:, :, ::-1].copy(), arrays["hr"][:, :, ::-1].copy(), motion=mirrored)
        return CropPair(lq, arrays.get("hr"), arrays.get("latents"), motion)

    def lq_crops(self, size: CropSize, count: int = 10) -> list[tuple[str, UInt8[Tensor, "t 3 h w"]]]:
        """Return the first LQ crops of a size by name, to measure heads on."""
        crops = self._open_array("lq-consistent", size)[:count]
        return [(f"crop-{number}", frames_to_tensor(np.array(crop))) for number, crop in enumerate(crops)]

    def has_pixels(self, size: CropSize) -> bool:
        """Return whether HR crops of this size are stored, rather than only their latents."""
        return size.name not in self.index.get("without_pixels", ())

    def _array_kinds(self, size: CropSize, *degradations: bool) -> Iterator[str]:
        """Yield the kinds of arrays; `degradations`: whether the LQ ones are inconsistent."""
        yield from ("hr",) if self.has_pixels(size) else ()
        yield from ("lq-inconsistent" if inconsistent else "lq-consistent" for inconsistent in degradations)
        yield from ("latents",) if self.index["latents"] else ()
        yield from ("flow", "seen") if self.index["motion"] else ()

    def _open_array(self, kind: str, size: CropSize) -> np.ndarray:
        name = f"{kind}-{size.name}.npy"
        if name not in self._maps:
            try:
                array = np.load(self.folder / name, mmap_mode="r", allow_pickle=False)
            except ValueError as error:
                raise UserError(
                    f"{self.folder / name}: not a valid array of crops, or truncated ({error}); run `oasis shards` "
                    "again"
                ) from error
            if len(array) != self.index["counts"][size.name]:
                raise UserError(
                    f"{self.folder / name}: contains {len(array)} crops, but {INDEX} lists "
                    f"{self.index['counts'][size.name]}; run `oasis shards` again"
                )
            self._maps[name] = array
        return self._maps[name]


def _parse_index(file: Field) -> dict[str, Any]:
    fields = file.record(
        ("format", "seed", "counts", "family", "latents", "motion", "videos"),
        ("without_pixels", "built-in", "first_frames"),
    )
    fields["format"].require(FORMAT)
    fields["seed"].integer(0)
    fields["family"].text()
    fields["videos"].mapping()
    for flag in fields.keys() & {"latents", "motion", "built-in"}:
        fields[flag].boolean()
    for count in fields["counts"].mapping().values():
        count.integer()
    if "first_frames" in fields:
        for fingerprint in fields["first_frames"].items():
            fingerprint.text(r"(\d+x\d+ [0-9a-f]{64})?", "the fingerprint of a frame")
    if "without_pixels" in fields:
        fields["latents"].require(True)
        fields["without_pixels"].as_type(tuple[str, ...])
    return dict(file.value)
