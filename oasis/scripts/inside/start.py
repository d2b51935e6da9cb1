"""Set up a job in a script's process. Each imports only what it needs, because that delays the script."""

import atexit
import contextlib

from oasis.scripts.inside.calls import Handler, OutermostCalls
from oasis.scripts.inside.reporting import Settings
from oasis.scripts.inside.spans import Meter

_UNTIL_EXIT = contextlib.ExitStack()
"""Holds what stays in place for the life of the process."""


def start(settings: Settings) -> None:
    """Observe the modules of this process from now on."""
    atexit.register(_UNTIL_EXIT.close)  # before the interpreter is taken apart
    if settings["on_cpu"]:
        from oasis.scripts.inside.cpu import without_cuda

        _UNTIL_EXIT.enter_context(without_cuda())
    calls = OutermostCalls(settings)
    if settings["job"] in ("count", "time", "kinds"):
        calls.meter = _meter_of_job(settings, calls)
    else:
        calls.handlers.append(_handler_of_job(settings))
    if settings["routing"]:
        from oasis.scripts.inside.routing import Router

        calls.handlers.insert(0, Router(settings, calls.meter))
    if settings["job"] == "count" or settings.get("has_loose_kernels"):
        from oasis.attention.capture.fused.interception import intercepting_kernels

        _UNTIL_EXIT.enter_context(intercepting_kernels())
    calls.install(_UNTIL_EXIT)


def _meter_of_job(settings: Settings, calls: OutermostCalls) -> Meter:
    if settings["job"] == "time":
        from oasis.scripts.inside.timing import PartTimer

        return PartTimer(settings)
    if settings["job"] == "kinds":
        from oasis.scripts.inside.kinds import KindMeter

        return KindMeter(settings, _UNTIL_EXIT)
    if settings["gpu"]:
        from oasis.scripts.inside.forecasting import PartForecaster

        return PartForecaster(settings, calls.parts, _UNTIL_EXIT)
    from oasis.scripts.inside.counting import PartCounter

    return PartCounter(settings, calls.parts)


def _handler_of_job(settings: Settings) -> Handler:
    if settings["job"] == "summaries":
        from oasis.scripts.inside.summaries import SummaryMeter

        return SummaryMeter(settings)
    from oasis.scripts.inside.statistics import HeadMeter

    return HeadMeter(settings)
