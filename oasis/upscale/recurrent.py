"""What a recurrent network needs to run through a whole video file: memory for its features, and checkpoints."""

from pathlib import Path

import torch
from safetensors.torch import load_file, save_file
from torch import Tensor

from oasis import files
from oasis.errors import UserError
from oasis.upscale.memory import free_bytes
from oasis.upscale.network import Network
from oasis.video.source import Source

State = dict[str, Tensor]


def feature_bytes(model: Network, clip: Source) -> int:
    """Return the bytes of features that a recurrent network stores per frame until that frame is upscaled."""
    return int(model.get_submodule("network").stored_channels) * clip.height * clip.width * model.dtype.itemsize  # type: ignore[arg-type]


def check_memory(model: Network, clip: Source, count: int) -> None:
    """Raise UserError if the features of `count` frames do not fit in memory."""
    needed, free = count * feature_bytes(model, clip), free_bytes(model.device)
    if needed > free:
        raise UserError(
            f"{clip.path}: {model.name} needs {needed / 2**30:.0f} GiB for the features of {count} frames, but only "
            f"{free / 2**30:.0f} GiB are free; process fewer frames at a time, for example with --tile "
            f"60x{clip.height}x{clip.width}"
        )


def load_checkpoint(folder: Path, frame: int, device: torch.device) -> tuple[int, State | None]:
    """Return the last frame up to `frame` before which a state is stored, and that state; or the video's start."""
    paths = _checkpoints(folder)
    first = max((number for number in paths if number <= frame), default=0)
    return first, load_file(paths[first], device=str(device)) if first else None


def save_checkpoint(folder: Path, frame: int, state: State) -> None:
    """Store the state before a frame, and remove the earlier ones: at 1080p each takes about 0.5 GB."""
    with files.replacing_file(folder / f"before-{frame:06d}.safetensors") as temporary:
        save_file({name: tensor.contiguous() for name, tensor in state.items()}, temporary)
    for number, path in _checkpoints(folder).items():
        if number < frame:
            path.unlink()


def _checkpoints(folder: Path) -> dict[int, Path]:
    return {int(path.stem.removeprefix("before-")): path for path in folder.glob("before-*[0-9].safetensors")}
