"""Networks that OASIS loads without user code, as benchmark methods."""

from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from functools import cached_property, partial
from pathlib import Path
from typing import Any, TypeVar

import torch

from oasis.benchmark.datasets.discovery import Dataset
from oasis.benchmark.methods import exclusive_gpus, isolation, legacy, source_search
from oasis.benchmark.methods.model import ModelMethod
from oasis.benchmark.methods.model_summary import ModelSummary
from oasis.benchmark.methods.network_choices import NetworkChoice
from oasis.benchmark.methods.protocol import Overrides
from oasis.benchmark.store.store import ResultStore
from oasis.core.pages.html import file_name
from oasis.core.runs import limits
from oasis.data.cards.methods import MethodCard
from oasis.model.loading import NO_ROUTING, select_routing
from oasis.networks.loader import LoadedModel
from oasis.networks.loading.sources import DIFFUSERS_PREFIX, kind_of
from oasis.networks.published import dove
from oasis.routing import RoutingTable

T = TypeVar("T")
_resident: dict[str, LoadedModel] = {}
"""The network that this process used last. Only one is kept, so that memory does not grow with the methods."""


def release_models() -> None:
    """Free the models that this process holds between clips."""
    isolation.release()
    if _resident:
        _resident.clear()
        limits.release_memory()
    if torch.cuda.is_initialized():
        torch.cuda.empty_cache()


class NetworkMethod(ModelMethod):
    """A network that OASIS loads without user code."""

    def __init__(self, choice: NetworkChoice, device: str, overrides: Overrides, results: ResultStore) -> None:
        overrides = replace(overrides, routing=choice.routing or overrides.routing)
        super().__init__(choice.title, device, overrides, results)
        self.name = file_name(choice.name)
        self.choice = choice

    @cached_property
    def routing(self) -> RoutingTable | None:  # type: ignore[override]
        """The routing that was chosen, or the one that it was trained with. A head profile may still owe it."""
        is_pending = isinstance(self.choice.routing, Path) and not self.choice.routing.exists()
        return None if is_pending else select_routing(self.choice.model, self.overrides.routing)

    @property
    def loaded(self) -> LoadedModel:
        """The network."""
        if self.run not in _resident:
            release_models()
            choice = replace(self.choice, routing=self.routing or NO_ROUTING)
            _resident[self.run] = choice.load(self.device, self.overrides.dtype)
        return _resident[self.run]

    @cached_property
    def summary(self) -> ModelSummary:  # type: ignore[override]
        """What is known about the network. Its weights may have to be downloaded before this is read."""
        return self._summarise(self.choice.model, partial(self.call, f"{self.title} cannot be loaded", self._inspect))

    def _inspect(self, loaded: LoadedModel) -> ModelSummary:
        summary = ModelSummary.of(loaded, self.overrides)
        path = Path(self.choice.model.removeprefix(DIFFUSERS_PREFIX))
        is_folder = self.choice.is_path and path.is_dir()
        is_reduced = kind_of(self.choice.model) == "reduced"
        return replace(
            summary,
            card=self.choice.card(loaded),
            parts={**summary.parts, "the configuration": str(getattr(loaded.model, "config", summary.name))},
            legacy_identity=legacy.identity_of_network(loaded, path, is_folder=is_folder, is_reduced=is_reduced),
        ).with_dependencies(self._files(path), path if is_folder else path.parent)

    def _files(self, path: Path) -> list[Path]:
        """Return the files that loading reads, and a folder to which more could be added."""
        if not self.choice.is_path:
            return []
        if self.choice.ours:
            return [path / "config.json", *path.glob("model*.safetensors*")]
        if not path.is_dir():  # ONNX and ncnn keep weights beside the graph
            return [path, *filter(Path.exists, (path.with_suffix(".bin"), Path(f"{path}.data"), Path(f"{path}_data")))]
        prompt = [path.absolute().parent / dove.PROMPT] if kind_of(self.choice.model) == "diffusers" else []
        return [path, *prompt, *source_search.files_below(path, source_search.SOURCES)]

    def release(self) -> None:
        """Free the network."""
        release_models()

    def call(self, context: str, function: Callable[..., T], *arguments: Any) -> T:
        """Call a function with the network: in this process, unless the GPU is exclusive."""
        return exclusive_gpus.call_on(self.device, context, self._call_here, function, arguments)

    def _call_here(self, function: Callable[..., T], arguments: Sequence[Any]) -> T:
        return function(self.loaded, *arguments)

    def prepare(self, sets: Sequence[Dataset]) -> Iterator[str]:
        """Load a file or folder now, so that one that does not fit is rejected before any work."""
        if self.choice.is_path and self.choice.routing is None:
            yield from self.skip_other_scales(self.summary.scale, sets, may_downscale=True)
            yield from self.summary.assumed

    def card(self) -> MethodCard:
        """Return the method card."""
        assert self.summary.card is not None
        return replace(self.summary.card, name=self.name, title=self.title)

    def input_files(self) -> list[Path]:
        """Return its file or folder."""
        return [Path(self.choice.model.removeprefix(DIFFUSERS_PREFIX))] if self.choice.is_path else []
