"""The files that the examples expect from their reader: videos, folders of clips, a pipeline; all of it tiny.

A page that needs something else has a file beside this one, named as its test is (`metrics_page.py`), with any of:

    FILES = {"video.mp4": make}     make(path) is called before the first example that names a missing path
    OBJECTS = {"pipe": make}       make() gives a name that blocks of Python use and do not define
    WORDS = {"NAME": "udm10"}      what the reader types in place of a word
    WEIGHTS = ("alexnet",)         published weights that the reader has fetched
"""

import functools
import importlib
import re
import shutil
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import numpy as np
import torch
from mini_models import moving
from PIL import Image

from oasis.data import cards
from oasis.data.video.target import write_clip

HERE = Path(__file__).parent
ROOT = HERE.parents[1]
CLIPS = ("a", "b", "c")


def frames(count: int = 5, height: int = 64, width: int = 64, *, seed: int = 0, noise: int = 0) -> torch.Tensor:
    """Return a moving image, uint8 "t 3 h w"; `noise` is the seed of a little noise on it, 0 for none."""
    clean = moving(count, height, width, seed=seed)
    if not noise:
        return clean
    grain = np.random.default_rng([seed, noise]).normal(0, 2, clean.shape)
    return (clean + torch.from_numpy(grain)).round().clamp(0, 255).to(torch.uint8)


def write_video(path: Path, count: int = 9, height: int = 24, width: int = 32, **look: int) -> None:
    """Write a video, or without a suffix a folder of PNG."""
    path.parent.mkdir(parents=True, exist_ok=True)
    write_clip(path, frames(count, height, width, **look), 25)


def clips(folder: Path, names: Sequence[str] = CLIPS, *, count: int = 5, size: int = 64, noise: int = 0) -> None:
    """Write a folder of lossless clips; all such folders show the same, with their own `noise`."""
    for seed, name in enumerate(names):
        write_video(folder / f"{name}.mkv", count, size, size, seed=seed, noise=noise)


def reduced_clips(folder: Path, names: Sequence[str] = CLIPS, *, count: int = 5, size: int = 64) -> None:
    """Write the `clips` of this size, four times smaller."""
    folder.mkdir(parents=True)
    for seed, name in enumerate(names):
        small = torch.nn.functional.avg_pool2d(frames(count, size, size, seed=seed).float(), 4)
        write_clip(folder / f"{name}.mkv", small.round().to(torch.uint8), 25)


def scored_clips(folder: Path, noise: int = 0) -> None:
    """Write clips with the names of Vid4's, large enough for MS-SSIM."""
    clips(folder, cards.load("vid4").clips.names, size=168, noise=noise)


def copy_of_set(name: str, *, noise: int = 0) -> Callable[[Path], None]:
    """Return what writes the clips of a test set, as small as its card has them here."""
    return functools.partial(clips, names=cards.load(name).clips.names, noise=noise)


def good_runs(folder: Path) -> None:
    """Write three runs of a prompt."""
    for run in (1, 2, 3):
        write_video(folder / "hiker" / f"{run}.mkv", noise=run)


def new_run(folder: Path) -> None:
    """Write another run of the prompt of `good_runs`."""
    write_video(folder / "hiker.mkv", noise=4)


def from_the_clone(path: Path) -> None:
    """Copy a folder of the repository, so that examples change nothing there."""
    shutil.copytree(ROOT / path.name, path, ignore=shutil.ignore_patterns("__pycache__"))


def wan_pipeline() -> Any:
    """Return diffusers' pipeline of Wan with few random weights, which makes 9 frames of 160x160 pixels in 2 steps."""
    from diffusers import AutoencoderKLWan, FlowMatchEulerDiscreteScheduler, WanPipeline
    from mini_pipelines import transformer

    class SmallPipeline(WanPipeline):
        def __call__(self, prompt: str, **options: Any) -> Any:
            embeddings = torch.randn(1, 7, 8, generator=torch.Generator().manual_seed(sum(prompt.encode())))
            small = {"height": 160, "width": 160, "num_frames": 9, "num_inference_steps": 2, "guidance_scale": 1.0}
            return super().__call__(prompt_embeds=embeddings, **(small | options))

    network = transformer("wan")
    vae = AutoencoderKLWan(
        base_dim=4, z_dim=4, dim_mult=[1, 1, 1, 1], num_res_blocks=1, latents_mean=[0.0] * 4, latents_std=[1.0] * 4
    )
    scheduler = FlowMatchEulerDiscreteScheduler(shift=3.0)
    return SmallPipeline(tokenizer=None, text_encoder=None, transformer=network, vae=vae, scheduler=scheduler)


FILES: dict[str, Callable[[Path], object]] = {
    **dict.fromkeys(("analysis", "benchmarks", "reports"), from_the_clone),
    **dict.fromkeys(("video.mp4", "video.mkv", "clip.mp4", "in.mp4"), write_video),
    **dict.fromkeys(("truth", "clean", "clips", "FOLDER"), clips),
    "TRUTH": scored_clips,
    **dict.fromkeys(("OUTPUTS", "SLOW", "FAST"), functools.partial(scored_clips, noise=1)),
    **dict.fromkeys(("GOOD", "refs"), good_runs),
    **dict.fromkeys(("NEW", "new"), new_run),
    "lq": reduced_clips,
}
OBJECTS: dict[str, Callable[[], object]] = {
    "pipe": wan_pipeline,
    "images": lambda: [Image.fromarray(frame.permute(1, 2, 0).numpy()) for frame in frames(5, 32, 48)],
    "prompt": lambda: "a boat",
    "generator": lambda: torch.Generator().manual_seed(0),
}


@dataclass(frozen=True, kw_only=True)
class Material:
    """What the reader of one page brings."""

    files: dict[str, Callable[[Path], object] | None]
    objects: dict[str, Callable[[], object]]
    words: dict[str, str]
    weights: Sequence[str]

    def fill_in(self, example: str) -> str:
        """Return an example as the reader types it."""
        for word, typed in self.words.items():
            example = re.sub(rf"(?<![\w-]){re.escape(word)}(?![\w-])", typed, example)
        return example

    def lay_into(self, folder: Path, example: str) -> None:
        """Make the files and folders that an example names and that are missing; None in `files` makes nothing."""
        example = re.sub(r"(^|\s)#\s.*", "", example)
        if re.search(r"oasis report|python benchmarks/", example):  # these are typed in a clone
            example += " reports"
        for name, make in self.files.items():
            is_named = re.search(rf"(?<![\w./-])(\./)?{re.escape(name)}(?![\w.-])", example)
            if make and is_named and not (folder / name).exists():
                (folder / name).parent.mkdir(parents=True, exist_ok=True)
                make(folder / name)


def material_of(page: str) -> Material:
    """Return what all readers bring, and in its place what the page's own file says."""
    page_names = vars(importlib.import_module(page)) if (HERE / f"{page}.py").exists() else {}
    return Material(
        files=FILES | page_names.get("FILES", {}),
        objects=OBJECTS | page_names.get("OBJECTS", {}),
        words=page_names.get("WORDS", {}),
        weights=page_names.get("WEIGHTS", ()),
    )
