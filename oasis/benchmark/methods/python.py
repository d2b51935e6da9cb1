"""Python functions and torch modules as benchmark methods, named by path or given in memory."""

import contextlib
import hashlib
import os
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any, TypeVar

import torch

from oasis.benchmark.datasets.discovery import Dataset, InputSize
from oasis.benchmark.methods import exclusive_gpus, inference, isolation, legacy, source_search
from oasis.benchmark.methods.model import ModelMethod
from oasis.benchmark.methods.model_summary import ModelSummary
from oasis.benchmark.methods.protocol import Overrides, diffusion_dtype, is_diffusion_model, protocol_of
from oasis.benchmark.store.store import ResultStore
from oasis.core import runs
from oasis.core.provenance.observation import Observation
from oasis.core.runs.user_code import split_reference
from oasis.data.cards.methods import MethodCard
from oasis.heads.loaded_routing import route_loaded
from oasis.networks import loader
from oasis.networks.base import SCALE
from oasis.networks.inference import convention_of
from oasis.networks.loader import LoadedModel
from oasis.networks.loading import detection
from oasis.networks.loading.trial import NoConventionError, trial_clip
from oasis.networks.spec import ModelSpec
from oasis.networks.state import copy_module
from oasis.routing import RoutingTable

T = TypeVar("T")
_loaded: list[LoadedModel] = []
"""The model of an isolated process."""
_used = Observation()
"""What it has used while it upscaled clips."""


class _PythonMethod(ModelMethod):
    """A model that the user's code builds."""

    def prepare(self, sets: Sequence[Dataset]) -> Iterator[str]:
        yield from self.skip_other_scales(self.summary.scale, sets, may_downscale=not self.summary.is_user_code)
        yield from self.summary.assumed

    def card(self) -> MethodCard:
        return replace(super().card(), parameters=self.summary.parameters)


class FunctionMethod(_PythonMethod):
    """A callable in memory. Nothing reliably shows that one has changed, so its outputs are cached by `version`."""

    runs_in_caller = True

    def __init__(
        self, title: str, function: Any, device: str, version: str | None, overrides: Overrides, results: ResultStore
    ) -> None:
        super().__init__(title, device, overrides, results)
        if self.routing and isinstance(function, LoadedModel):  # routing changes a model
            function = replace(function, model=copy_module(function.model))
        self.loaded = _load(function, title, device, overrides.dtype, self.routing, isolated=False)
        summary = ModelSummary.of(self.loaded, overrides)
        label = "its version" if version is not None else "perhaps its code (pass version= to reuse its results)"
        key = runs.hash_of_values(
            version=self.run if version is None else version,
            weights=self.loaded.weights_sha256,
            convention=convention_of(self.loaded.model),
        )
        parts = {**summary.parts, label: key, "its name": self.name}  # several functions may share a version
        self.summary = replace(summary, parts=parts, legacy_identity=key)

    def call(self, context: str, function: Callable[..., T], *arguments: Any) -> T:
        """Call a function with the model, in this process."""
        return function(self.loaded, *arguments)

    def requirements(self, sizes: set[InputSize]) -> dict[InputSize, tuple[int, int]]:
        """Count only the output of user code: a trace could leave meta tensors in its global caches."""
        if not self.summary.is_user_code:
            return super().requirements(sizes)
        return {size: (self._output_bytes(size), 0) for size in sizes}

    def _output_bytes(self, size: InputSize) -> int:
        chunk = max(call[0] for call in self.protocol.calls(size[:3]))
        frames = min(chunk, self.loaded.capabilities.max_frames or chunk)
        return 4 * 3 * frames * size.height * size.width * self.summary.scale**2


class IsolatedMethod(_PythonMethod):
    """Code named by path. Every clip runs in a fresh process, unless the model was declared stateless."""

    def __init__(
        self,
        title: str,
        spec: ModelSpec,
        device: str,
        overrides: Overrides,
        results: ResultStore,
        time_limit: float | None,
    ) -> None:
        super().__init__(title, device, overrides, results)
        exclusive_gpus.check_free(device, title)
        self.spec = spec
        self._isolated = partial(isolation.call_isolated, time_limit=time_limit)
        arguments = (f"{title} cannot be loaded", _inspect, spec, title, device, overrides, self.routing)
        self.summary = self._summarise(spec.to_text(), lambda: self._isolated(*arguments))

    def call(self, context: str, function: Callable[..., T], *arguments: Any) -> T:
        """Call a function with the model, in another process."""
        # By the user's spec, because `summary.spec` also calls a model that leaks state stateless.
        may_stay = self.spec.stateful is False and not exclusive_gpus.is_exclusive(self.device)
        keep = (self.name, self.identity) if may_stay else None
        settings = (self.summary.spec, self.title, self.device, self.overrides.dtype, self.routing)
        return self._isolated(context, _load_and_call, settings, function, arguments, keep=keep)

    def edited_files(self) -> list[str]:
        """Also return the new code and weights in the folders that it lists, because each clip loads it again."""
        added = []
        for folder in filter(os.path.isdir, self.summary.files.keys() & self.summary.listed):
            names = set(os.listdir(folder)).difference(self.summary.files[folder].split("/"))
            added += [name for name in sorted(names) if source_search.holds_sources(Path(folder, name))]
        return [*super().edited_files(), *added]

    def input_files(self) -> list[Path]:
        """Return its code and its weights."""
        location = (split_reference(self.spec.source) or [self.spec.source])[0]
        return [Path(name) for name in (location, self.spec.weights) if name and Path(name).exists()]


def _load(
    model: loader.Model, title: str, device: str, dtype: str | None, routing: RoutingTable | None, *, isolated: bool
) -> LoadedModel:
    loaded = _load_leniently(model, {"device": device, "name": title, "dtype": dtype}, isolated=isolated)
    if dtype is None and device != "cpu" and is_diffusion_model(loaded):
        loaded = replace(loaded, model=loader.load(loaded, device=device, dtype=diffusion_dtype(device)).model)
    return route_loaded(loaded, routing) if routing else loaded


def _load_leniently(model: loader.Model, options: dict[str, Any], *, isolated: bool) -> LoadedModel:
    """Load a model. One that fails on every trial clip still gets the real clips, in the default convention."""
    try:
        return loader.load(model, **options)
    except detection.StateLeakError:
        if not isolated:
            raise
        return loader.load(model, stateful=False, **options)  # a fresh process resets any state
    except NoConventionError as error:
        if isinstance(model, ModelSpec) and model.declared():
            raise
        options |= {"layout": "tchw", "value_range": "0..1", "size_multiple": 1, "min_size": 1, "stateful": False}
        loaded = loader.load(model, scale=SCALE, **options)
        return replace(loaded, assumed=(f"{error}. Trying the real clips as (t, c, h, w) in 0..1",))


def _inspect(
    spec: ModelSpec, title: str, device: str, overrides: Overrides, routing: RoutingTable | None
) -> ModelSummary:
    """Load a model, and identify it by its code, its weights, all that it uses, and its output."""
    started = time.time_ns()
    with Observation().observing() as used, source_search.files_read() as read:
        loaded = _load(spec, title, device, overrides.dtype, routing, isolated=True)
        sample = _sample_output(loaded)
    sample = sample if device == "cpu" else ""  # CUDA kernels are not deterministic
    scope = getattr(loaded.model, "scope", None) or loaded.scope
    sources = scope.source_files() if scope else []
    named = source_search.named_files(map(str, sources))
    named -= source_search.files_written_since(started, named)  # those that it also reads still count
    key = legacy.identity_of_code(loaded, sources, read, sample)
    location, expression = split_reference(spec.source) or (spec.source, "")
    given = [path for name in (location, spec.weights) if name for path in source_search.files_below(Path(name), None)]
    imported = [path for path, _ in scope.sources.values()] if scope else []
    searched = {Path(entry).absolute() for entry in (*sys.path, *(scope.folders if scope else ()))}
    summary = ModelSummary.of(loaded, overrides)
    names = {*sources, *imported, *named, *given, *read - searched, *used.states}
    summary = summary.with_dependencies(names, Path(location).parent)
    parts = {"how it is called": f"{expression} {convention_of(loaded.model)}", "its output on a trial clip": sample}
    return replace(summary, listed=sorted(used.listed), parts={**summary.parts, **parts}, legacy_identity=key)


def _sample_output(loaded: LoadedModel) -> str:
    """Hash the output for a tiny clip, which also reflects what could not be observed."""
    frames = (255 * trial_clip(2, 32, 32)).byte()
    with contextlib.suppress(Exception, SystemExit):
        output = torch.stack([frame.pixels for frame in inference.upscale(loaded, protocol_of(loaded), frames)])
        return hashlib.sha256(output.numpy().tobytes()).hexdigest()
    return ""


def _load_and_call(settings: Sequence[Any], function: Callable[..., Any], arguments: Sequence[Any]) -> Any:
    if not _loaded:
        _loaded.append(_load(*settings, isolated=True))
    if function is not inference.write_output:
        return function(_loaded[0], *arguments)
    with _used.observing():  # a real clip may reach code that the trial did not
        written = function(_loaded[0], *arguments)
    return written._replace(record=replace(written.record, files=_used.states))
