"""Run a reduced folder in a new Python process, which shows that the folder holds all that the model needs."""

import contextlib
import os
import subprocess
import sys
import tempfile
import warnings
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any, NamedTuple

import torch
from safetensors.torch import load_file, save_file
from torch.utils._python_dispatch import _disable_current_modes

import oasis
from oasis.core.runs.failures import noting_out_of_memory
from oasis.core.runs.precision import exact_float32
from oasis.core.runs.seeding import seeded
from oasis.core.runs.user_code import describe_error
from oasis.data.video.tensors import from_network, to_network
from oasis.networks.deploy.dispatch import GraphFallbackWarning
from oasis.networks.stack.build import upscale_frames
from oasis.networks.stack.capabilities import capabilities_of
from oasis.networks.upscaler import load_network
from oasis.redundancy.inputs.samples import Frames


class Upscaled(NamedTuple):
    """The frames of a clip as they would be saved, and the share of each that key frames left to the network."""

    frames: Frames
    computed: torch.Tensor


def upscale_in_new_process(folder: Path, clips: Sequence[Frames], device: str) -> Iterator[Upscaled]:
    """Load a model as `oasis upscale` does, and yield its output for each clip.

    Raises:
        RuntimeError: If the model cannot be loaded or run.
    """
    with tempfile.TemporaryDirectory(prefix="oasis-") as exchange:
        save_file({str(number): lq.contiguous().clone() for number, lq in enumerate(clips)}, Path(exchange, "lq"))
        arguments = [str(folder.resolve()), exchange, device, str(torch.get_num_threads())]
        # The same OASIS as here, and not a module of the working directory that has the name of a dependency.
        path = os.pathsep.join(filter(None, (os.environ.get("PYTHONPATH"), str(Path(oasis.__file__).parents[1]))))
        done = subprocess.run(
            [sys.executable, "-m", __name__, *arguments],
            env=os.environ | {"PYTHONPATH": path, "PYTHONSAFEPATH": "1"},
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            errors="replace",
        )
        if done.returncode:
            lines = done.stderr.strip().splitlines() if done.returncode > 0 else []
            raise RuntimeError(lines[-1][:300] if lines else "its process was killed, probably for lack of memory")
        for number in range(len(clips)):
            yield Upscaled(**load_file(Path(exchange, str(number))))


@contextlib.contextmanager
def without_fallback(device: str) -> Iterator[None]:
    """Raise RuntimeError where a model would leave its graph for PyTorch, so that PyTorch is not verified instead."""
    without_modes = _disable_current_modes() if device == "cpu" else contextlib.nullcontext()  # graphs yield to them
    try:
        with warnings.catch_warnings(action="error", category=GraphFallbackWarning), without_modes:
            yield
    except GraphFallbackWarning as warning:
        raise RuntimeError(str(warning).partition(";")[0]) from warning


@exact_float32()
def upscale(model: Any, lq: Frames, device: str, **options: Any) -> Upscaled:
    """Return the frames that `oasis upscale` writes for a clip. The options are those of `build_stack`.

    Raises:
        RuntimeError: If the output is not finite.
    """
    frames, computed, has_key_frames = [], [], bool(options.get("key_frames") or capabilities_of(model).key_frames)
    with without_fallback(device), seeded(), noting_out_of_memory():
        levels = lq if hasattr(model, "dtype") else to_network(lq).to(device)  # a module with hooks
        for output in upscale_frames(model, levels, check=False, **options):
            if not output.pixels.sum().isfinite():
                raise RuntimeError("its output contains NaN or infinity")
            frames.append(from_network(output.pixels).cpu())
            computed.append(output.computed if has_key_frames else 1.0)
    return Upscaled(torch.stack(frames).contiguous(), torch.tensor(computed, dtype=torch.float64))


def _main(folder: str, exchange: str, device: str, threads: str) -> None:
    torch.set_num_threads(int(threads))
    try:
        model = load_network(folder, device).model
        for name, lq in load_file(Path(exchange, "lq")).items():
            save_file(upscale(model, lq, device)._asdict(), Path(exchange, name))
    except Exception as error:  # the user's code may raise anything; the parent reports it
        sys.exit(describe_error(error))


if __name__ == "__main__":
    _main(*sys.argv[1:])
