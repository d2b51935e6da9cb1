"""Python functions and torch modules as benchmark methods, named by path or given in memory."""

import contextlib
import functools
import hashlib
import secrets
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from statistics import fmean
from typing import Any

import torch
from jaxtyping import Float, UInt8
from torch import Tensor

from oasis import runs, video
from oasis.benchmark import isolation, method_hashes
from oasis.benchmark.datasets import Dataset
from oasis.benchmark.drift_check import record_drift
from oasis.benchmark.inputs import Clip
from oasis.benchmark.method_types import UserCodeMethod, Written
from oasis.benchmark.stopwatch import Stopwatch
from oasis.data.cards.methods import MethodCard
from oasis.errors import UserError
from oasis.model.oasis import Oasis
from oasis.networks import loader
from oasis.networks.base import SCALE, PublishedNetwork
from oasis.networks.inference import convention_of
from oasis.networks.loader import LoadedModel, ModelSpec
from oasis.networks.loading import detection
from oasis.networks.loading.custom import FunctionModule
from oasis.networks.state import preserved_state, seeded
from oasis.profiling.flops import is_external
from oasis.runs import limits, user_code
from oasis.runs.precision import exact_float32
from oasis.stack.build import build_stack, upscale_frames
from oasis.stack.capabilities import capabilities_of
from oasis.stack.interface import numbered

PLAUSIBLE_MEAN = (-0.25, 1.5)
"""Networks overshoot, but frames with a mean outside these bounds are not in 0..1."""


@dataclass(frozen=True, kw_only=True)
class _Summary:
    """What the benchmark needs to know about a model that may live in another process."""

    spec: ModelSpec | None
    identity: str
    scale: int
    parameters: int | None
    assumed: tuple[str, ...]


class _ModelMethod(UserCodeMethod):
    """A model that gets each clip whole, in eval mode, without gradients, and with the same random seed."""

    summary: _Summary

    @functools.cached_property
    def identity(self) -> str:
        return self.summary.identity

    def prepare(self, sets: Sequence[Dataset]) -> Iterator[str]:
        yield from self.skip_other_scales(self.summary.scale, sets, may_downscale=False)
        yield from self.summary.assumed

    def caveats(self, dataset: Dataset) -> list[str]:
        doubts = [line.removeprefix("warning: ") for line in self.summary.assumed if line.startswith("warning: ")]
        return [doubt.partition("; ")[0] for doubt in doubts]

    def card(self) -> MethodCard:
        return replace(super().card(), parameters=self.summary.parameters)


class FunctionMethod(_ModelMethod):
    """A callable in memory. Nothing reliably shows that one has changed, so its outputs are cached by `version`."""

    def __init__(self, name: str, title: str, function: Any, device: str, version: str | None = None) -> None:
        super().__init__(name, title)
        self.loaded = _load(function, title, device, isolated=False)
        self.profiled = self.loaded
        key = secrets.token_hex(16) if version is None else version
        weights = self.loaded.weights_sha256
        convention = convention_of(self.loaded.model)
        self.summary = _summarize(self.loaded, runs.hash_of_values(version=key, weights=weights, convention=convention))

    def write_output(self, clip: Clip) -> Written:
        """Upscale a clip in this process."""
        return _write_output(self.loaded, clip, clip.output_path(self.name), self.title)


class IsolatedMethod(_ModelMethod):
    """Code named by path. Every clip runs in a fresh process, unless the model was declared stateless."""

    def __init__(self, name: str, title: str, spec: ModelSpec, device: str) -> None:
        super().__init__(name, title)
        # By the user's spec, because `summary.spec` also calls a model that leaks state stateless.
        self.device, self.stays_loaded = device, spec.stateful is False
        self.summary = isolation.call_isolated(f"{title} cannot be loaded", _inspect, spec, title, device)
        self.profiled = self.summary.spec

    def write_output(self, clip: Clip) -> Written:
        """Upscale a clip in another process; the time excludes loading."""
        arguments = (self.summary.spec, self.device, clip, clip.output_path(self.name), self.title)
        keep = (self.name, self.identity) if self.stays_loaded else None
        return isolation.call_isolated(f"{self.title} failed on {clip.name}", _load_and_write, *arguments, keep=keep)

    def release(self) -> None:
        """End the process of a stateless model."""
        isolation.release()


def _load(model: loader.Model, title: str, device: str, *, isolated: bool) -> LoadedModel:
    """Load a model. One that fails on every trial clip still gets the real clips, in the default convention."""
    options: dict[str, Any] = {"device": device, "name": title}
    try:
        return loader.load(model, **options)
    except detection.StateLeakError:
        if not isolated:
            raise
        return loader.load(model, stateful=False, **options)  # a fresh process resets any state
    except detection.NoConventionError as error:
        if isinstance(model, ModelSpec) and model.declared():
            raise
        options |= {"layout": "tchw", "value_range": "0..1", "size_multiple": 1, "min_size": 1, "stateful": False}
        loaded = loader.load(model, scale=SCALE, **options)
        return replace(loaded, assumed=(f"{error}. Trying the real clips as (t, c, h, w) in 0..1",))


def _summarize(loaded: LoadedModel, model_identity: str) -> _Summary:
    is_function = isinstance(getattr(loaded.model, "network", None), FunctionModule)
    counts_parameters = not is_function and not any(map(is_external, loaded.model.modules()))
    return _Summary(
        spec=loaded.spec,
        identity=model_identity,
        scale=loaded.model.scale,
        parameters=sum(weight.numel() for weight in loaded.model.parameters()) if counts_parameters else None,
        assumed=loaded.assumed,
    )


def _inspect(spec: ModelSpec, title: str, device: str) -> _Summary:
    """Load a model, and identify it by its code, its weights, the files that it reads, and its output."""
    with method_hashes.files_read() as read:
        loaded = _load(spec, title, device, isolated=True)
        sample = _sample_output(loaded.model) if device == "cpu" else ""  # CUDA kernels are not deterministic
    sources = scope.source_files() if (scope := getattr(loaded.model, "scope", None)) else []
    files = method_hashes.hashes_of_files([*sources, *read]) + method_hashes.hashes_of_named_files(map(str, sources))
    identity = runs.hash_of_values(code=loaded.code_sha256, weights=loaded.weights_sha256, files=files, sample=sample)
    return _summarize(loaded, identity)


def _sample_output(model: Oasis | PublishedNetwork) -> str:
    """Hash the output for a tiny clip, which also reflects environment variables and installed packages."""
    frames = (255 * detection.trial_clip(2, 32, 32)).byte()
    with contextlib.suppress(Exception, SystemExit), torch.no_grad(), seeded():
        output = _to_8_bits(torch.stack([frame for frame, _ in _unrounded_output(model, frames)]))
        return hashlib.sha256(output.numpy().tobytes()).hexdigest()
    return ""


@functools.cache  # within one process
def _load_once(spec: ModelSpec, title: str, device: str) -> LoadedModel:
    return loader.load(spec, device=device, name=title)


def _load_and_write(spec: ModelSpec, device: str, clip: Clip, out: Path, title: str) -> Written:
    return _write_output(_load_once(spec, title, device), clip, out, title)


@exact_float32()
def _write_output(loaded: LoadedModel, clip: Clip, out: Path, title: str) -> Written:
    _check_memory(loaded.model, clip, title)
    shares = []

    def frames(lq: UInt8[Tensor, "t 3 h w"]) -> Iterator[UInt8[Tensor, "3 y x"]]:
        with user_code.reporting_errors(f"{title} failed on {clip.name}"):
            for frame, computed in _unrounded_output(loaded.model, lq):
                shares.append(computed)
                yield _to_8_bits(_checked(frame))

    with torch.no_grad(), seeded():
        stopwatch = Stopwatch()
        lq = video.read_clip(clip.lq)
        with contextlib.closing(frames(lq.frames)) as outputs:  # type: ignore[type-var]
            video.write_clip(out, outputs, lq.fps)
        elapsed = stopwatch.elapsed()
    record_drift(loaded.model, clip, out)
    return out, elapsed, fmean(shares) if loaded.capabilities.key_frames else None


def _unrounded_output(model: Any, frames: UInt8[Tensor, "t 3 h w"]) -> Iterator[tuple[Float[Tensor, "3 y x"], float]]:
    """Yield each output frame in 0..1, not clamped, so that a wrong value range shows, with its computed share.

    As in papers, a state is never restarted, and a user's model computes every pixel of the whole clip.
    """
    capabilities, options = capabilities_of(model), dict[str, Any](restarts=False, find_cuts=False)
    if capabilities.is_user_code and not capabilities.key_frames:
        # In float64, the way to [-1, 1] and back changes no bit of what the model gets and gives.
        outputs = build_stack(model, None, check=False, **options)(numbered(frames.double() / 127.5 - 1))
        with preserved_state(model.network):  # also state that the trial did not reveal
            yield from ((output.pixels.add_(1).float().div_(2), 1.0) for output in outputs)  # no wrapper shares them
    else:
        yield from (((output.pixels + 1) / 2, output.computed) for output in upscale_frames(model, frames, **options))


def _checked(frame: Float[Tensor, "3 y x"]) -> Float[Tensor, "3 y x"]:
    if not frame.isfinite().all():
        raise UserError("it returned NaN or infinity")
    if not PLAUSIBLE_MEAN[0] < float(frame.mean()) < PLAUSIBLE_MEAN[1]:
        raise UserError(
            f"it returned values from {float(frame.min()):.3g} to {float(frame.max()):.3g} where 0..1 was expected; "
            "check its weights, or declare --value-range and --output-range"
        )
    return frame


def _to_8_bits(frames: Tensor) -> Tensor:
    return (255 * frames.float()).clamp(0, 255).round().byte().cpu()


def _check_memory(model: Oasis | PublishedNetwork, clip: Clip, title: str) -> None:
    size = clip.size
    if not (capabilities := capabilities_of(model)).is_user_code:
        return
    frames = min(size.frames, capabilities.max_frames or size.frames)
    needed, free = 4 * 3 * frames * size.height * size.width * size.scale**2, limits.available_memory()
    if needed > free:
        raise UserError(
            f"{title}: its output for {clip.name} needs {needed / 1e9:.0f} GB of memory, but {free / 1e9:.0f} GB are "
            "free; split clips with --max-frames, or shorten them with --limit"
        )
