"""Record the unedited scripts of published methods on the simulated GPU, from their clones and with hollow weights."""

import os
import subprocess
import tempfile
from dataclasses import asdict, dataclass
from pathlib import Path
from unittest import mock

import torch

from oasis.benchmark.methods.script_process import Script
from oasis.benchmark.methods.script_program import ScriptOnClip
from oasis.benchmark.methods.script_spec import ScriptSpec
from oasis.core import runs
from oasis.data.video.target import write_clip
from oasis.data.video.timestamps import FPS
from oasis.errors import UserError
from oasis.profiling.gpu.devices import load_gpu
from oasis.profiling.scripts.cost_table import trace_script
from oasis.profiling.scripts.jobs import Job
from oasis.profiling.trace.file import load_trace, save_trace
from oasis.profiling.trace.model import Trace

HOLLOW = Path(__file__).resolve().with_name("hollow")


@dataclass(frozen=True)
class Source:
    """How a method is run.

    Attributes:
        repository: The name of its clone.
        command: A recipe, or a command with placeholders.
        weights: The path of its weights within the folder that hollow/weights.py writes; None if it finds them itself.
        needs_apex: Whether it gets the stand-in for Apex.
    """

    repository: str
    command: str
    weights: str | None = "."
    needs_apex: bool = False


SOURCES = {
    "dove": Source("DOVE", "dove"),
    "seedvr2": Source("SeedVR", "seedvr2", needs_apex=True),
    "flashvsr": Source("FlashVSR", "flashvsr@v1"),  # hollow weights do not tell the version
    "upscale-a-video": Source("Upscale-A-Video", "upscale-a-video"),
    "star": Source("STAR", "star", "model.pt"),
    "seedvr2-comfyui": Source(
        "ComfyUI-SeedVR2_VideoUpscaler",
        "python inference_cli.py {input_video} --output {output}/out.mp4 --model_dir {weights}",
    ),
    "real-esrgan": Source("Real-ESRGAN", "python inference_realesrgan_video.py -i {input_video} -o {output}", None),
}
"""By the name of each method in hollow/weights.py."""


@dataclass(frozen=True)
class Clones:
    """The authors' code.

    Attributes:
        folder: Has each clone under the name of its repository, with its environment in `.venv`.
        cache: Gets the hollow weights and the traces.
    """

    folder: Path
    cache: Path

    def trace(self, recipe: str, size: tuple[int, ...], gpu: str, *, added: str = "", removed: str = "") -> Trace:
        """Return the trace of one of the `SOURCES`, with some arguments `added` or `removed`."""
        card = load_gpu(gpu)
        key = runs.hash_of_values(arguments=[added, removed], size=size, gpu=asdict(card))
        path = self.cache / f"{recipe}-{key}.trace"
        if not path.exists():
            weights = self.cache.absolute() / "weights" / recipe
            script = self._script(recipe, added, weights)
            script.arguments = [word for word in script.arguments if word != removed]
            variables = {"HF_HOME": str(weights), "PYTHONPATH": str(HOLLOW) if SOURCES[recipe].needs_apex else ""}
            frames, height, width = size
            with tempfile.TemporaryDirectory(prefix="oasis-clips-") as folder, mock.patch.dict(os.environ, variables):
                clip = Path(folder, "black")
                write_clip(clip, torch.zeros(frames, 3, height, width, dtype=torch.uint8), FPS)
                program = ScriptOnClip(script, clip.name, clip)
                save_trace(trace_script(program, Job(gpu=card))[0], path)
        return load_trace(path)

    def _script(self, name: str, added: str, weights: Path) -> Script:
        source = SOURCES[name]
        clone = self.folder.absolute() / source.repository
        python = clone / ".venv" / "bin" / "python"
        if not python.exists():
            raise UserError(f"{python} is missing; clone {source.repository} there, and install it into .venv")
        if not weights.exists():
            weights.parent.mkdir(parents=True, exist_ok=True)
            with tempfile.TemporaryDirectory(dir=weights.parent) as folder:
                subprocess.run([python, "-B", HOLLOW / "weights.py", name, Path(folder, name)], cwd=clone, check=True)
                Path(folder, name).rename(weights)
        given = None if source.weights is None else weights / source.weights
        return Script(ScriptSpec(f"{source.command} {added}", clone=clone, python=python, weights=given))
