"""Measure the heads of a script's model. Each layer is reported at once, so nothing accumulates in the script."""

from __future__ import annotations

import os
from collections import Counter
from dataclasses import asdict, astuple

import torch
import torch.distributed as dist
from torch import nn

from ....attention.calls import AttentionCall, Observer
from ....attention.capture.watching import Watcher
from ....attention.capture.weights import hashes_of
from ....attention.costs import layer_name, why_routing_saves_nothing, with_costs
from ....attention.map_format import Placement
from ....attention.maps import items_of, layer_maps
from ....attention.patterns import parse_pattern
from ....attention.statistics import head_statistics
from ....errors import UserError
from .reporting import Settings, report
from .watching import WatchingHandler

RECORDED_FORWARDS = (0, 1, 7, 31)
"""The forward passes of each layer whose maps are kept. How many there will be is not known."""


class HeadMeter(WatchingHandler):
    """Reports the statistics of every layer in every forward pass."""

    def observer_for(self, name: str, module: nn.Module) -> Observer:
        """Return an observer that reports layers. Raises UserError if the script runs on several ranks."""
        if dist.is_available() and dist.is_initialized() and dist.get_world_size() > 1:
            raise UserError(
                f"the script runs on {dist.get_world_size()} ranks, each of which may see only some heads or tokens; "
                "profile it on one rank, with a smaller input if needed"
            )
        model = {"model": type(module).__name__, "weights_sha256": next(hashes_of(module))}
        report(self.settings, "watched", part=name, torch=str(torch.__version__), **model)
        return _LayerReporter(self.settings, name)

    def after_call(self, name: str, watcher: Watcher) -> None:
        """Report which attention calls are not layers."""
        for reason, modules in watcher.omissions.calls.items():
            self.report_once("left out", part=name, reason=reason, module=next(iter(modules)))


class _LayerReporter:
    """The observer of one part. As in `HeadTable`, a layer that attends again without a cache begins a forward pass."""

    whole_layers = True
    axial_layers = True

    def __init__(self, settings: Settings, part: str) -> None:
        self._settings = settings
        self._part = part
        self._patterns = [parse_pattern(name) for name in settings["patterns"]]
        self._source = f"{os.getpid()} {os.urandom(4).hex()}"
        self._forward = -1
        self._forward_of_watcher = -1
        self._chunks = Counter[int]()
        self._passes = Counter[int]()

    def __call__(self, call: AttentionCall) -> None:
        if call.layer is None or call.is_masked_text:
            return
        if call.forward != self._forward_of_watcher or (call.layer in self._chunks and call.cache is None):
            self._forward += 1
            self._forward_of_watcher = call.forward
            self._chunks.clear()
        where = {"part": self._part, "source": self._source, "forward": self._forward, "layer": call.layer}
        where |= {"module": layer_name(call), "chunk": self._chunks[call.layer]}
        where |= {"timestep": call.timestep or 0.0, "extent": call.located.extent}
        statistics = head_statistics(call, self._patterns, queries=self._settings["queries"])
        report(
            self._settings,
            "layer",
            **where,
            grid=astuple(call.key_tokens.grid),
            has_cache=call.cache is not None,
            is_ragged=any(part.grid != call.grid for part in call.rest),
            device=call.query.device.type,
            saves_nothing=why_routing_saves_nothing(call),
            heads=with_costs(call, statistics.heads),
            profiles=statistics.profiles,
            text=statistics.text,
        )
        if self._settings["detail"] and self._passes[call.layer] in RECORDED_FORWARDS and not self._chunks[call.layer]:
            report(self._settings, "maps", **where, maps=self._maps(call))
        self._passes[call.layer] += not self._chunks[call.layer]
        self._chunks[call.layer] += 1

    def _maps(self, call: AttentionCall) -> dict[str, object]:
        items = items_of(call)
        placement = Placement(item=items[len(items) // 2])  # under guidance, the second half has the prompt
        return asdict(layer_maps(call, self._patterns, placement, self._settings["detail"]))
