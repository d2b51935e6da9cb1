"""Write the folder of a reduced model. Every ONNX file in it has been run, and compared with its module."""

import shutil
from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import torch
from torch import Tensor, nn

from oasis.core import files
from oasis.core.runs.failures import is_out_of_memory
from oasis.errors import UserError
from oasis.networks.deploy.export import FLOAT_ERROR, ExportError, check_graph
from oasis.networks.deploy.runtime import Session
from oasis.networks.inference import forward_clip
from oasis.networks.loader import LoadedModel
from oasis.networks.reduced import recipe
from oasis.networks.reduced.architecture import copy_folder, save_architecture
from oasis.networks.reduced.graphs import FLOAT_FILE, MODEL_FILE
from oasis.redundancy.cache import Cache
from oasis.redundancy.executing import exporting
from oasis.redundancy.executing.exporting import ExportPlan
from oasis.redundancy.executing.timing import Runnable, clip_of_size
from oasis.redundancy.inputs.original_model import OriginalModel
from oasis.redundancy.ranking import static_int8
from oasis.redundancy.ranking.axis import Variant
from oasis.redundancy.reducing.fresh_process import without_fallback

INT8_ERROR = 2.0
"""An int8 graph may be this many times as far from the float module as the module's own int8 simulation is.

The two cannot be compared directly: one value that rounds the other way changes the rounding in all later layers.
"""


@dataclass(frozen=True)
class SavedFolder:
    """A folder in the cache.

    Attributes:
        path: Where it is.
        hashes: The SHA-256 of each file, by its relative path.
        no_graph: Why it lacks the ONNX files that the original exports to.
    """

    path: Path
    hashes: Mapping[str, str]
    no_graph: str = ""

    def checked_path(self) -> Path:
        """Return the path; raise UserError unless it still holds the files that were verified."""
        if hash_files(self.path) != self.hashes:
            raise UserError(f"{self.path} has changed since it was verified; run the analysis again")
        return self.path


def hash_files(folder: Path) -> dict[str, str]:
    """Return the SHA-256 of every file below a folder, except Python's bytecode."""
    paths = (path for path in sorted(folder.rglob("*")) if path.is_file() and "__pycache__" not in path.parts)
    return {path.relative_to(folder).as_posix(): files.sha256(path) for path in paths}


@dataclass(frozen=True)
class Saver:
    """Writes folders into the cache: the ONNX files, and a recipe if the original has a `spec`."""

    loaded: LoadedModel
    network: OriginalModel
    folds: Mapping[str, Any]
    cache: Cache
    plan: ExportPlan

    def architecture(self) -> tuple[Path, dict[str, Any]]:
        """Save the original's architecture once. That builds it again, so no variant may exist meanwhile."""
        if self.loaded.spec is None:
            return self.cache.path("architecture"), {}
        folder, record = self._folder("architecture", lambda staging: save_architecture(staging, self.loaded))
        return folder.path, record

    def save(
        self, variant: Variant, deployed: Callable[[], Runnable], in_float32: Callable[[], nn.Module], **key: Any
    ) -> SavedFolder:
        """Return the folder of a variant, and write it unless the cache has it intact.

        Args:
            variant: The variant.
            deployed: Returns it as it is handed over.
            in_float32: Returns it on the CPU, without any change of precision.
            **key: What the files depend on.

        Raises:
            ExportError: If a graph that the model runs on does not compute what its module does.
        """

        def write(staging: Path) -> dict[str, Any]:
            self._save_model(staging, variant, deployed())
            runs_on_graph = (staging / MODEL_FILE).exists()
            try:
                if self.plan.whole:
                    self._save_float_graph(staging, in_float32())
            except ExportError as error:
                if runs_on_graph or is_out_of_memory(error):
                    raise
                return {"no_graph": f"the reduced network does not export ({error})"}
            return {}

        folder, record = self._folder("model", write, **key)
        return replace(folder, no_graph=record.get("no_graph", ""))

    def extend(self, folder: SavedFolder, change: Callable[[Path], object], **key: Any) -> SavedFolder:
        """Return a copy of a folder after a change, which depends on `key`."""

        def write(staging: Path) -> dict[str, Any]:
            copy_folder(folder.checked_path(), staging)
            change(staging)
            return {}

        return replace(self._folder("model", write, source=folder.hashes, **key)[0], no_graph=folder.no_graph)

    def _folder(
        self, stage: str, write: Callable[[Path], Mapping[str, Any]], **key: Any
    ) -> tuple[SavedFolder, dict[str, Any]]:
        path = self.cache.path(stage, **key)
        record = self.cache.get(stage, hashes=hash_files(path), **key) if path.is_dir() else None
        if record is None:
            shutil.rmtree(path, ignore_errors=True)
            with files.replacing_folder(path) as staging:
                written = write(staging)
            record = self.cache.record(stage, lambda: written, hashes=hash_files(path), **key)
        return SavedFolder(path, hash_files(path)), record

    def _save_model(self, folder: Path, variant: Variant, runnable: Runnable) -> None:
        """Write the recipe, and the graphs that the model runs on."""
        if runnable.deployment.graphs:
            check_graphs(self.network, runnable)
        for graph in runnable.deployment.graphs:
            (folder / graph.file).parent.mkdir(exist_ok=True)
            (folder / graph.file).write_bytes(graph.content)
        if self.loaded.spec is not None:
            source, architecture = self.architecture()
            copy_folder(source, folder)
            options: dict[str, Any] = {"deployment": runnable.deployment, "architecture": architecture}
            recipe.save_reduced(folder, self.loaded, runnable.model, variant.steps, folds=self.folds, **options)

    def _save_float_graph(self, folder: Path, model: nn.Module) -> None:
        """Write the float graph, which is also the main file of a model that runs in PyTorch."""
        content = exporting.export_frame(model)
        check_graph(content, [exporting.frame_call(self.network, model, size) for size in exporting.PROBES])
        (folder / FLOAT_FILE).write_bytes(content)
        if not (folder / MODEL_FILE).exists():
            (folder / MODEL_FILE).write_bytes(content)


def probe_of(network: OriginalModel) -> Tensor:
    """Return a clip on which graphs are compared with their module, at another size than that of their trace."""
    return clip_of_size(network.example, exporting.PROBES[1])


def check_graphs(network: OriginalModel, runnable: Runnable) -> None:
    """Raise RuntimeError unless a model on the CPU computes with its graphs what it does without them."""
    lq = probe_of(network).cpu()
    exact = forward_clip(runnable.model, lq)
    with runnable.deployment.installed(runnable.model), without_fallback("cpu"):
        output = forward_clip(runnable.model, lq)
    _check_rounding(output, exact if runnable.simulated is None else runnable.simulated, exact)


def checked_clip_graph(network: OriginalModel, model: nn.Module, size: tuple[int, int, int]) -> bytes:
    """Return a model's graph for clips of one size; raise ExportError unless it computes what the module does."""
    model = model.cpu().float()
    graph = exporting.export_clip(model, torch.full((1, size[0], 3, *size[1:]), 0.5))
    lq = clip_of_size(network.example.cpu(), size)
    simulated = forward_clip(model, lq)
    static_int8.detach_int8(model)
    frames = [(clip.transpose(1, 2) + 1) / 2 for clip in (lq, simulated, forward_clip(model, lq))]
    _check_rounding(Session(graph)(frames[0])[0], frames[1], frames[2])
    return graph


def _check_rounding(output: Tensor, simulated: Tensor, exact: Tensor) -> None:
    limit = INT8_ERROR * (simulated - exact).norm() + FLOAT_ERROR * exact.norm()
    if output.shape != exact.shape or not (output - exact).norm() <= limit:
        raise ExportError("its graph gives another result than its module")
