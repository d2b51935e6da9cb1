"""Run the published scripts' own chunking, padding and cropping on every clip length and frame size of the cards.

Each script gets its recipe's arguments and padding. Tensors have shapes but no values, and networks and file access
are replaced. So this finds exceptions and outputs of a wrong size, but neither wrong pixels nor a lack of memory.

Arguments:
    clones FOLDER          holds a clone of each recipe's repository, under its name; their code is executed
    --recipes TEXT={recipes}  which to try
    --plain                leave out the recipes' special cases, to see what they prevent
"""

import ast
import contextlib
import io
import itertools
import sys
import traceback
import warnings
from collections.abc import Callable, Mapping
from dataclasses import replace
from pathlib import Path
from typing import Any
from unittest import mock
from unittest.mock import MagicMock

import numpy as np
import torch
from einops import rearrange
from torch import Tensor
from torch.overrides import TorchFunctionMode

from oasis.benchmark.datasets.discovery import InputSize
from oasis.benchmark.methods.script_process import Script
from oasis.benchmark.methods.script_spec import ScriptSpec, load_recipe
from oasis.cli.programs import run_script
from oasis.data import cards
from oasis.networks.spec import Convention

REAL_MODULES = ("argparse", "contextlib", "copy", "einops", "math", "numpy", "pathlib", "time", "torch", "typing")
VIDEOLQ_FRAMES = ((360, 640), (362, 640), (480, 640), (480, 720), (576, 704), (576, 720))
"""Its card has no size. These are the sizes of its fingerprints, and of the clips that it shares with Vid4."""
Save = Callable[[Any], object]
"""Takes the height and width of each frame that a script writes."""


class WithoutValues(TorchFunctionMode):
    """Keeps tensors on the meta device, and lets the scripts' checks of values pass."""

    def __torch_function__(self, function: Any, types: Any, args: Any = (), kwargs: Any = None) -> Any:
        name = function.__name__
        if name in ("to", "cpu", "type", "clamp", "__deepcopy__"):
            return args[0]
        if name in ("any", "all"):
            return name == "all"
        if name == "numpy":
            return Array(args[0].shape)
        return function(*args, **(kwargs or {}))


class Array:
    """A NumPy array without values."""

    def __init__(self, shape: Any) -> None:
        self.shape = tuple(shape)

    def __getitem__(self, index: Any) -> "Array":
        return Array(np.broadcast_to(0, self.shape)[index].shape)

    def __mul__(self, _: object) -> "Array":
        return self

    astype = __mul__

    def transpose(self, *axes: int) -> "Array":
        """Permute the axes."""
        return Array(self.shape[axis] for axis in axes)


def execute(path: str, **replacements: Any) -> dict[str, Any]:
    """Run a file and return its names. `replacements` override its own, and other packages' names are mocks."""
    names: dict[str, Any] = {"__name__": "__main__" if path == sys.argv[0] else "module", "__file__": path}
    for statement in ast.parse(Path(path).read_bytes()).body:
        names |= replacements
        code = compile(ast.Module([statement], []), path, "exec")
        if not isinstance(statement, ast.Import | ast.ImportFrom):
            exec(code, names)
            continue
        module = getattr(statement, "module", None) or statement.names[0].name
        if module.partition(".")[0] in REAL_MODULES or module.startswith("torchvision.transforms"):
            exec(code, names)
        else:
            names |= {alias.asname or alias.name.partition(".")[0]: MagicMock() for alias in statement.names}
    return names


def first(value: Any, *_: Any, **__: Any) -> Any:
    """Stand in for a function that keeps the shape of its first argument."""
    return value


def enlarged(frames: Tensor) -> Tensor:
    """Stand in for a network that upscales by 4."""
    return frames.new_empty(*frames.shape[:-2], 4 * frames.shape[-2], 4 * frames.shape[-1])


def returning(value: Any) -> MagicMock:
    """Return a mock whose calls give a value."""
    return MagicMock(return_value=value)


def dove(clip: Tensor, save: Save) -> None:
    """Run DOVE's script."""
    reader = MagicMock(get_batch=returning(clip.permute(0, 2, 3, 1)))
    reader.__len__.return_value = len(clip)
    execute(
        sys.argv[0],
        glob=MagicMock(glob=MagicMock(side_effect=itertools.chain([["clip.mp4"]], itertools.repeat([])))),
        tqdm=first,
        decord=MagicMock(VideoReader=returning(reader)),
        transforms=MagicMock(Compose=returning(first)),
        process_video=lambda video, **_: video,
        save_frames_as_png=lambda video, *_, **__: [save(frame.shape[-2:]) for frame in video.unbind(2)],
    )


def star(clip: Tensor, save: Save) -> None:
    """Run STAR's script, with one step of its sampler."""
    sampler = execute(
        "video_to_video/diffusion/diffusion_sdedit.py",
        sample_dpmpp_2m_sde=lambda noise, model, sigmas, **_: model(noise, sigmas[0]),
    )["GaussianDiffusion"]
    diffusion = MagicMock(
        num_timesteps=1000, _t_to_sigma=first, diffuse=first, denoise=lambda latents, *_, **__: (latents, None)
    )
    diffusion.sample_sr = lambda **options: sampler.sample_sr(diffusion, **options)
    pipeline = execute("video_to_video/video_to_video_model.py", rearrange=rearrange)["VideoToVideo_sr"]
    model = MagicMock(
        diffusion=diffusion, device="cpu", positive_prompt="", vae_encode=lambda frames: frames.transpose(1, 2)
    )
    model.vae_decode_chunk = lambda latents, **_: latents[0].transpose(0, 1)
    model.test = lambda *arguments, **options: pipeline.test(model, *arguments, **options)
    execute(
        sys.argv[0],
        VideoToVideo_sr=returning(model),
        load_video=returning((clip, 25)),
        save_video=lambda video, *_, **__: [save(frame.shape[-2:]) for frame in video.unbind(2)],
        **dict.fromkeys(("preprocess", "collate_fn", "tensor2vid", "adain_color_fix"), first),
    )


def seedvr2(clip: Tensor, save: Save) -> None:
    """Run SeedVR2's script as its first rank."""
    area = execute("data/image/transforms/area_resize.py")["AreaResize"]
    execute(
        sys.argv[0],
        tqdm=first,
        configure_runner=returning(MagicMock(vae_encode=first)),
        partition_by_size=returning([["clip.mp4"]]),
        get_sequence_parallel_rank=returning(0),
        is_image_file=returning(False),
        read_video=returning((clip, None, {"video_fps": 25})),
        get_device=returning("cpu"),
        os=MagicMock(path=MagicMock(exists=returning(False))),
        NaResize=execute("data/image/transforms/na_resize.py", AreaResize=area)["NaResize"],
        DivisibleCrop=execute("data/image/transforms/divisible_crop.py")["DivisibleCrop"],
        Rearrange=execute("data/video/transforms/rearrange.py")["Rearrange"],
        generation_step=lambda *_, cond_latents: [video.transpose(0, 1) for video in cond_latents],
        mediapy=MagicMock(write_video=lambda _, video, fps: [save(frame.shape[:2]) for frame in video]),
    )


def upscale_a_video(clip: Tensor, save: Save) -> None:
    """Run Upscale-A-Video's script, without captions."""
    sys.argv.append("--no_llava")
    pipeline = MagicMock(to=returning(lambda _, image, **__: MagicMock(images=enlarged(image))))
    with contextlib.suppress(IndexError):  # the recipe's harmless error
        execute(
            sys.argv[0],
            VIDEO_EXTENSIONS="",
            VideoUpscalePipeline=MagicMock(from_pretrained=returning(pipeline)),
            RAFT_bi=returning(MagicMock(forward_slicing=lambda frames: (frames, frames))),
            read_frame_from_videos=returning((clip, 25, None, "clip")),
            save_image=lambda frame, *_, **__: save(frame.shape[-2:]),
        )


def mgld_vsr(clip: Tensor, save: Save) -> None:
    """Run MGLD-VSR's script."""
    model = MagicMock(scale_factor=1, encode_first_stage=first, get_first_stage_encoding=first, decode=first)
    model.to = returning(model)
    model.encode = returning((None, None))
    model.compute_flow = lambda frames: 2 * [frames[:, 1:]]
    model.sample_canvas = lambda struct_cond, **_: (struct_cond, None)
    system = MagicMock(listdir=MagicMock(side_effect=[["clip"], list(range(len(clip)))]))
    system.path = MagicMock(join=lambda *parts: parts[-1], basename=first, splitext=lambda name: [name])
    written: dict[str, Any] = {}
    execute(
        sys.argv[0],
        os=system,
        autocast=MagicMock(),
        copy=MagicMock(deepcopy=lambda value: value),
        trange=lambda count, **_: range(count),
        load_model_from_config=returning(model),
        read_image=returning(clip[:1]),
        resize_flow=lambda flow, sizes, **_: flow.new_empty(len(flow), 2, *sizes),
        forward_backward_consistency_check=lambda forward, backward, **_: (forward[:, 0], backward[:, 0]),
        ImageSpliterTh=execute("scripts/util_image.py")["ImageSpliterTh"],
        adaptive_instance_normalization=first,
        Image=MagicMock(fromarray=lambda frame: MagicMock(save=lambda name: written.update({name: frame}))),
    )
    for frame in written.values():
        save(frame.shape[:2])


def realviformer(clip: Tensor, save: Save) -> None:
    """Run RealViformer's script."""
    execute(
        sys.argv[0],
        glob=MagicMock(glob=returning(range(len(clip)))),
        RealViformer=returning(MagicMock(to=returning(enlarged))),
        read_img_seq=lambda names, **_: (clip[: len(names)], names),
        tensor2img=lambda frame: save(frame.shape[-2:]),
    )


DRIVERS = {
    driver.__name__.replace("_", "-"): driver
    for driver in (dove, star, seedvr2, upscale_a_video, mgld_vsr, realviformer)
}


def sizes_of_cards() -> dict[InputSize, str]:
    """Return every combination of a card's clip lengths and frame sizes, with the card's name."""
    sizes = {}
    for card in map(cards.load, cards.card_names()):
        lengths = card.clips.frames.values() if isinstance(card.clips.frames, Mapping) else card.clips.frames
        stated = card.lr_size.values() if isinstance(card.lr_size, Mapping) else [card.lr_size]
        frames = [(size.height, size.width) for size in stated if size] or VIDEOLQ_FRAMES
        for length, (height, width) in itertools.product(lengths, frames):
            sizes[InputSize(length, height, width, card.scale or 1)] = card.name
    return sizes


def problem_of(name: str, script: Script, size: InputSize) -> str:
    """Return what goes wrong on an input of this size, or "" if the output has the right size."""
    frames, height, width, scale = padded = script.padded(size, Convention())
    saved: list[Any] = []
    with (
        mock.patch.multiple(torch.cuda, device_count=returning(4), synchronize=MagicMock()),
        mock.patch.multiple(torch, load=MagicMock(), Generator=MagicMock()),
        mock.patch.object(sys, "argv", script.command_line(script.values(padded))),
        contextlib.chdir(script.folder),
        contextlib.redirect_stdout(io.StringIO()),
        warnings.catch_warnings(action="ignore"),
        WithoutValues(),
    ):
        sys.argv = list(itertools.dropwhile(lambda word: not word.endswith(".py"), sys.argv))
        try:
            DRIVERS[name](torch.empty(frames, 3, height, width, device="meta"), saved.append)
        except Exception as error:
            return f"{error!r} in {traceback.extract_tb(error.__traceback__)[-1]}"
    if saved == frames * [(scale * height, scale * width)]:
        return ""
    return f"wrote {len(saved)} frames of {set(map(tuple, saved))}"


def main(clones: Path, recipes: str, plain: bool) -> int:
    """Print the sizes on which a script fails, and return 1 if there are any."""
    status = 0
    for name in recipes.split(","):
        recipe = load_recipe(name)
        assert recipe is not None
        with mock.patch.object(Script, "_find_weights"):
            script = Script(ScriptSpec(name, clone=clones / Path(recipe.repository).name))
        if plain:
            script.recipe = replace(recipe, special_cases=(), min_output_side=1)
        sizes = {size: card for size, card in sizes_of_cards().items() if recipe.scale in (None, size.scale)}
        problems = {size: problem for size in sizes if (problem := problem_of(name, script, size))}
        print(f"{name}: {len(sizes) - len(problems)} of {len(sizes)} sizes are right")
        for size, problem in problems.items():
            print(f"  {sizes[size]}, {size.frames} frames of {size.width}x{size.height}: {problem}")
            status = 1
    return status


if __name__ == "__main__":
    sys.exit(run_script(__doc__, main, recipes=",".join(DRIVERS)))
