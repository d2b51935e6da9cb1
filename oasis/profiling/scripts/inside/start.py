"""Set up a job in a script's process. Each imports only what it needs, because that delays the script."""

from __future__ import annotations

import atexit
import contextlib

from ....core.versions.pytorch import SEES_OPERATORS
from .calls import Handler, OutermostCalls
from .reporting import Settings
from .spans import Meter

_UNTIL_EXIT = contextlib.ExitStack()
"""Holds what stays in place for the life of the process."""


def start(settings: Settings) -> None:
    """Observe the modules of this process from now on."""
    atexit.register(_UNTIL_EXIT.close)  # before the interpreter is taken apart
    if settings["on_cpu"]:
        from .cpu import without_cuda

        _UNTIL_EXIT.enter_context(without_cuda(settings))
    calls = OutermostCalls(settings)
    if settings["job"] in ("count", "time", "kinds"):
        calls.meter = _meter_of_job(settings, calls)
    else:
        calls.handlers.append(_handler_of_job(settings))
    if settings["routing"]:
        from .routing import Router

        calls.handlers.insert(0, Router(settings, calls.meter))
    if (settings["job"] == "count" and SEES_OPERATORS) or settings.get("has_loose_kernels"):
        from ....attention.capture.fused.interception import intercepting_kernels

        _UNTIL_EXIT.enter_context(intercepting_kernels())
    calls.install(_UNTIL_EXIT)


def _meter_of_job(settings: Settings, calls: OutermostCalls) -> Meter:
    if settings["job"] == "time":
        from .timing import PartTimer

        return PartTimer(settings)
    if not SEES_OPERATORS:
        from ...recording.journaling import CallRecorder
        from .recording import SpanRecorder, WeightDescriber

        describer = WeightDescriber(calls.parts)
        return SpanRecorder(settings, calls.parts, CallRecorder(settings["out"], describer), describer)
    if settings["job"] == "kinds":
        from .kinds import KindMeter

        return KindMeter(settings, _UNTIL_EXIT)
    from .operators import OperatorRecorder

    return OperatorRecorder(settings, calls.parts, _UNTIL_EXIT)


def _handler_of_job(settings: Settings) -> Handler:
    if settings["job"] == "summaries":
        from .summaries import SummaryMeter

        return SummaryMeter(settings)
    from .statistics import HeadMeter

    return HeadMeter(settings)
