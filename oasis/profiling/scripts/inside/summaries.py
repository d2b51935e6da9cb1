"""Try candidate patterns with summary keys on the heads of a script's model. A script runs without gradients."""

from __future__ import annotations

import functools
from dataclasses import replace
from typing import Any

import torch
from torch import nn
from torch.nn.modules.module import register_module_forward_pre_hook

from ....attention.calls import AttentionCall, Observer
from ....attention.candidates import DENSE, ChangeProbe, candidate_calls
from ....attention.capture.watching import Watcher
from ....attention.costs import layer_name, with_costs
from ....attention.kernels.timing import median_seconds
from ....attention.patterns import parse_pattern
from ....errors import UserError
from .reporting import Settings, report
from .watching import WatchingHandler


class SummaryMeter(WatchingHandler):
    """Reports the output change, the FLOPs and the time of every head under each candidate."""

    def __init__(self, settings: Settings) -> None:
        super().__init__(settings)
        self._probe = ChangeProbe([parse_pattern(name) for name in settings["patterns"]])
        self._times: dict[object, dict[str, float]] = {}
        self._waiting: list[dict[str, Any]] = []
        """The entries of the calls whose errors the probe has under their index."""
        register_module_forward_pre_hook(self._probe.before_module)

    def observer_for(self, name: str, module: nn.Module) -> Observer:
        """Return the observer."""
        observer: Any = functools.partial(self._observe, name)
        observer.axial_layers = True
        return observer

    @torch.no_grad()
    def _observe(self, part: str, call: AttentionCall) -> None:
        if call.layer is None:
            return
        names, heads = self.settings["patterns"], range(call.query.shape[1])
        rows = with_costs(call, [{"pattern": name, "head": head} for name in names for head in heads])
        try:
            call.check_summary()
        except UserError as refusal:  # this layer stays dense
            rows = [{**row, "saves_nothing": str(refusal), "error": 0.0, "time": 1.0} for row in rows]
        else:
            rows = [{**row, "time": self._times_of(call)[row["pattern"]]} for row in rows]
            self._probe(replace(call, layer=len(self._waiting)))
        self._waiting.append({"part": part, "module": layer_name(call), "rows": rows})

    def _times_of(self, call: AttentionCall) -> dict[str, float]:
        if (key := (call.query.shape, call.grid)) not in self._times:
            with torch.autocast(call.query.device.type, enabled=False):
                calls = candidate_calls(call, self._probe.patterns, call.grid)
                seconds = {name: median_seconds(attend, call.query.device) for name, attend in calls.items()}
            self._times[key] = {name: value / seconds[DENSE] for name, value in seconds.items()}
        return self._times[key]

    def after_call(self, name: str, watcher: Watcher) -> None:
        """Report the layers that have run."""
        self._probe.project(None)
        for index, entry in enumerate(self._waiting):
            for errors in self._probe.changes.pop(index, ()):
                entry["rows"] = [{**row, "error": x} for row, x in zip(entry["rows"], errors.flatten().tolist())]
            report(self.settings, "changes", **entry)
        self._waiting.clear()
