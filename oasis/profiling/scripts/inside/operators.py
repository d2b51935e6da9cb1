"""Record the operators within the spans of a script, on real tensors or on the simulated GPU."""

from __future__ import annotations

import contextlib
import functools
import os
import sys
from collections.abc import Callable, Iterator
from types import ModuleType
from typing import Any

import torch
from torch.utils._python_dispatch import _disable_current_modes

from ....attention.positions.state import reachable_tensors
from ....core.observer.imports import after_import
from ....core.observer.loaders import observed_loaders
from ....core.observer.patching import patched
from ...formulas import load_formulas
from ...recording.arguments import UNKNOWN_ARGUMENTS
from ...recording.device import Device
from ...recording.journaling import Frame
from ...recording.modes import TRITON, above_other_modes, recording_dlpack, recording_thread, recording_triton
from ...recording.recorder import Recorder
from ...trace.records import CHECKPOINT, Saving
from .parts import PartFinder
from .recording import SpanRecorder, WeightDescriber
from .reporting import Settings, report
from .spans import Call, Span, current_caller


class OperatorRecorder(SpanRecorder):
    """Records each span with its operators. What it replaces in torch stays until `undo` is closed."""

    recorder: Recorder

    def __init__(self, settings: Settings, parts: PartFinder, undo: contextlib.ExitStack) -> None:
        describer = WeightDescriber(parts)
        device = _simulated_gpu(settings) if settings["gpu"] else Device(counts_meta=False)
        recorder = Recorder(device, settings["out"], describer, parts.original, finds_holders="trial" not in settings)
        self._simulation = _simulate(recorder, settings, undo) if settings["gpu"] else None
        self._formulas = settings["formulas"]
        super().__init__(settings, parts, recorder, describer)
        undo.callback(recorder.finish)
        undo.enter_context(recorder.following_modules())
        undo.enter_context(_unrecorded_tracing(recorder))
        undo.enter_context(recording_dlpack(recorder))
        undo.enter_context(observed_loaders(lambda loaded: recorder.track(reachable_tensors([loaded]), CHECKPOINT)))
        after_import("PIL.Image", lambda module: undo.enter_context(_recording_images(recorder, module)))
        after_import(TRITON, lambda _: undo.enter_context(recording_triton(recorder, self._call_for_operator)))

    @contextlib.contextmanager
    def in_thread(self) -> Iterator[None]:
        """Record a thread. These modes lie below all others, so they see what a routing makes of an operator."""
        simulated = self._simulation.in_thread() if self._simulation else contextlib.nullcontext()
        with simulated, recording_thread(self.recorder, self._call_for_operator):
            yield

    @contextlib.contextmanager
    def replacing(self, flops: int) -> Iterator[None]:
        """Record what a routing saves in a block. It saves nothing where it leaves the layer to the model."""
        before = self.recorder.thread.flops
        yield
        if routed := self.recorder.thread.flops - before:
            self.recorder.journal.add(Saving(flops - routed))

    def _call_for_operator(self, name: str) -> contextlib.AbstractContextManager[Any]:
        """Make a span of an operator that no torch function has called, as with indexing on torch 2.0."""
        caller = current_caller(name)
        return contextlib.nullcontext() if caller is None else self._recording(Span("function", name, caller, ""))

    def __call__(self, span: Span, call: Call) -> Any:
        """Record one span. What a CUDA graph holds is unknown if a module captured it within its own call."""
        if span.kind == "graph" and span.is_nested:
            with self.recorder.hidden():
                self.recorder.record("the kernels of a CUDA graph", None, UNKNOWN_ARGUMENTS)
            return call()
        with contextlib.nullcontext() if self._simulation or span.is_nested else above_other_modes(self.recorder):
            return super().__call__(span, call)

    def before_call(self, span: Span, frame: Frame) -> None:
        """Load the user's formulas, which may import what the script has installed by now."""
        if self._formulas:
            path, self._formulas = self._formulas, None
            with self.recorder.hidden():
                load_formulas(path)


def _recording_images(recorder: Recorder, module: ModuleType) -> contextlib.AbstractContextManager[None]:
    """Record the images that PIL makes from arrays, as a script's outputs often are after its last operator."""
    from_array = module.fromarray

    @functools.wraps(from_array)
    def call(*args: Any, **kwargs: Any) -> Any:
        image = from_array(*args, **kwargs)
        if recorder.snapshots and recorder.is_in_program:
            with recorder.hidden(), recorder.journal.lock:
                recorder.snapshots.at_new_image(image)
        return image

    return patched(module, {"fromarray": call})


@contextlib.contextmanager
def _unrecorded_tracing(recorder: Recorder) -> Iterator[None]:
    """Let `torch.jit.trace` run unseen, because it fails under any dispatch mode."""

    def unseen(function: Callable[..., Any]) -> Callable[..., Any]:
        def call(*args: Any, **kwargs: Any) -> Any:
            with recorder.in_phase("hidden"), _disable_current_modes():
                return function(*args, **kwargs)

        return call

    owners = (torch.jit, sys.modules.get("torch.jit._trace"), torch._C)
    with contextlib.ExitStack() as undo:
        for owner in filter(None, owners):
            names = [name for name in ("trace_module", "_create_function_from_trace") if name in vars(owner)]
            undo.enter_context(patched(owner, {name: unseen(getattr(owner, name)) for name in names}))
        yield


def _simulated_gpu(settings: Settings) -> Device:
    from ...data_sheet import Gpu
    from ...gpu.device import SimulatedGpu

    return SimulatedGpu(Gpu(**settings["gpu"]), is_script=True)


def _simulate(recorder: Any, settings: Settings, undo: contextlib.ExitStack) -> Any:
    from ...gpu.invented_values import InventedValues
    from ...gpu.simulation import Simulation
    from .cpu import without_libraries

    os.environ["PYTORCH_DDP_USE_SIDE_STREAM"] = "0"  # torch 2.0 would ask the driver for that stream
    trial = settings.get("trial", {})
    recorder.max_steps = trial.get("max_steps", recorder.max_steps)
    recorder.device.invented = InventedValues(
        trial.get("level", 0.0),
        trial.get("sites"),
        lambda site, is_number: report(settings, "invented", site=site, is_number=is_number),
    )
    simulation = Simulation(recorder.device, recorder)
    undo.enter_context(without_libraries(settings))
    undo.enter_context(simulation.installed())
    return simulation
