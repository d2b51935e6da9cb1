"""What a recurrent network needs to run through a whole video file: memory for its features, and checkpoints."""

import tempfile
from pathlib import Path

import torch
from safetensors.torch import load_file, save_file

from oasis.core import files
from oasis.core.runs import limits
from oasis.data.video.source import Source
from oasis.errors import UserError
from oasis.model.memory import free_bytes
from oasis.networks.spilling import memory_budget
from oasis.networks.stack.capabilities import capabilities_of
from oasis.networks.stack.interface import State
from oasis.networks.upscaler import Network
from oasis.upscaling.memory import requirements, stored_bytes

_WORKING_FRAMES = 100  # an upper bound on the memory of one step, in the features of so many frames


def check_memory(model: Network, clip: Source, count: int) -> None:
    """Raise UserError if a pass over `count` frames does not fit in memory, or its features in the temporary folder."""
    features = (count + _WORKING_FRAMES) * stored_bytes(model, clip.height, clip.width)
    if features < min(memory_budget(model.device), free_bytes(model.device)):
        return  # tracing the network would take longer than such a clip
    needed = requirements(model, None, count, clip.height, clip.width)
    folder = Path(tempfile.gettempdir())
    for size, free, resource in (
        (needed.disk, limits.free_disk(folder), f"disk space in {folder} (set by TMPDIR)"),
        (needed.memory if model.device.type == "cpu" else 0, free_bytes(model.device), "memory"),  # a GPU is tried
    ):
        if size > free:
            raise UserError(
                f"{clip.path}: {model.name} needs {size / 1e9:.1f} GB of {resource} for {count} frames, but only "
                f"{free / 1e9:.1f} GB are free; process less at a time, for example with --tile "
                f"15x{min(clip.height, 360)}x{min(clip.width, 640)}"
            )


def can_checkpoint(model: Network) -> bool:
    """Return whether a state is enough to resume from. It is not if the passes ahead read earlier frames too."""
    return not getattr(capabilities_of(model).recurrence, "ahead_reads_past", False)


def load_checkpoint(folder: Path, frame: int, device: torch.device) -> tuple[int, State | None]:
    """Return the last frame up to `frame` before which a state is stored, and that state; or the video's start."""
    paths = _checkpoints(folder)
    first = max((number for number in paths if number <= frame), default=0)
    if not first:
        return 0, None
    tensors = load_file(paths[first], device=str(device))
    tail = [tensors[name] for name in sorted(tensors) if name.startswith("tail")]
    return first, State(tensors["frame"], tensors["features"], tail)


def save_checkpoint(folder: Path, frame: int, state: State) -> None:
    """Store the state before a frame, and remove the earlier ones: at 1080p each takes about 0.5 GB."""
    tensors = {"frame": state.frame, "features": state.features}
    tensors |= {f"tail-{number}": pixels for number, pixels in enumerate(state.tail)}
    with files.replacing_file(folder / f"before-{frame:06d}.safetensors", durable=True) as temporary:
        save_file({name: tensor.contiguous() for name, tensor in tensors.items()}, temporary)
    for number, path in _checkpoints(folder).items():
        if number < frame:
            path.unlink()


def _checkpoints(folder: Path) -> dict[int, Path]:
    return {int(path.stem.removeprefix("before-")): path for path in folder.glob("before-*[0-9].safetensors")}
