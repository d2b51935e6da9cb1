"""What the benchmark knows about a model. A large model is not loaded again just to find that out."""

import os
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import asdict, dataclass, field, replace
from pathlib import Path
from typing import Any, Self

from oasis.benchmark.methods.protocol import InferenceProtocol, Overrides, protocol_of
from oasis.benchmark.store.store import ResultStore
from oasis.core import runs
from oasis.core.provenance import code_version, dependencies, file_hashes
from oasis.data.cards.methods import MethodCard
from oasis.model.tiling import Tiling
from oasis.networks.deploy.dispatch import GraphCall
from oasis.networks.loader import LoadedModel
from oasis.networks.loading.custom import FunctionModule
from oasis.networks.spec import ModelSpec
from oasis.profiling.recording.recorder import is_external

LARGE_BYTES = 200e6
"""A model with more bytes in its files is not loaded just to be identified."""


@dataclass(frozen=True, kw_only=True)
class ModelSummary:
    """What the benchmark needs to know about a model that may live in another process.

    Attributes:
        parts: What its identity has besides weights, routing and protocol.
        files: The states of all dependencies of loading it.
        hashes: What `file_hashes` remembers of them, so that no other process reads large weights again.
        listed: The folders that the user's code has listed while it was loaded.
    """

    spec: ModelSpec | None
    name: str
    weights_sha256: str
    protocol: InferenceProtocol
    scale: int
    parameters: int | None
    assumed: tuple[str, ...]
    has_key_frames: bool
    gives_single_frames: bool
    is_user_code: bool
    reads_single_frames: bool = False
    has_graphs: bool = False
    has_int8_layers: bool = False
    card: MethodCard | None = None
    parts: Mapping[str, str] = field(default_factory=dict)
    files: Mapping[str, str] = field(default_factory=dict)
    hashes: Mapping[str, list[str]] = field(default_factory=dict)
    listed: Sequence[str] = ()
    legacy_identity: str | None = None

    @classmethod
    def of(cls, loaded: LoadedModel, overrides: Overrides) -> Self:
        """Summarise a model."""
        is_function = isinstance(getattr(loaded.model, "network", None), FunctionModule)
        counts_parameters = not is_function and not any(map(is_external, loaded.model.modules()))
        attributes = (value for module in loaded.model.modules() for value in vars(module).values())
        sessions = [value.session for value in attributes if isinstance(value, GraphCall)]
        return cls(
            spec=loaded.spec,
            name=loaded.model.name,
            weights_sha256=loaded.weights_sha256,
            protocol=protocol_of(loaded, overrides.tile),
            scale=loaded.model.scale,
            parameters=sum(weight.numel() for weight in loaded.model.parameters()) if counts_parameters else None,
            assumed=loaded.assumed,
            has_key_frames=bool(loaded.capabilities.key_frames),
            gives_single_frames=loaded.capabilities.gives_single_frames,
            is_user_code=loaded.capabilities.is_user_code,
            reads_single_frames=loaded.capabilities.is_frame_wise and not loaded.capabilities.key_frames,
            has_graphs=bool(sessions),
            has_int8_layers=any(session.has_int8_layers for session in sessions),
        )

    def with_dependencies(self, names: Iterable[str | Path], root: Path) -> Self:
        """Add dependencies to its identity, with files named from the folder `root`. Folders are only watched."""
        states = dependencies.states_of(os.path.abspath(name) if isinstance(name, Path) else name for name in names)
        present = {name: state for name, state in states.items() if state and not os.path.isdir(name)}
        parts = {dependencies.portable_name(name, root): state for name, state in present.items()}
        hashes = {name: file_hashes.remembered[name] for name in states if name in file_hashes.remembered}
        return replace(self, files=states, hashes=hashes, parts={**self.parts, **parts})

    def changed_dependencies(self) -> list[str]:
        """Return those of its `files` that are no longer the same."""
        for name, known in self.hashes.items():
            file_hashes.remembered.setdefault(name, known)
        return dependencies.changed(self.files)


def cached_summary(results: ResultStore, topic: object, inspect: Callable[[], ModelSummary]) -> ModelSummary:
    """Return `inspect()`, or for a model with large files its last result, while all that it used is unchanged."""
    context = runs.hash_of_values(code=code_version.current(), folder=os.getcwd())
    if (stored := results.recall(topic)) and stored["environment"] == context:
        summary = _from_json(stored["summary"])
        if not summary.changed_dependencies():
            return summary
    summary = inspect()
    if sum(map(os.path.getsize, filter(os.path.isfile, summary.files))) > LARGE_BYTES:
        results.note(topic, {"summary": asdict(summary), "environment": context})
    return summary


def _from_json(stored: dict[str, Any]) -> ModelSummary:
    tiling = stored["protocol"]["tiling"]
    objects = {
        "protocol": InferenceProtocol(**stored["protocol"] | {"tiling": tiling and Tiling(**tiling)}),
        "spec": stored["spec"] and ModelSpec(**stored["spec"]),
        "card": stored["card"] and MethodCard(**stored["card"]),
    }
    return ModelSummary(**stored | objects)
