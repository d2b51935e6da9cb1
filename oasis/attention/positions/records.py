"""Keep the locations of a traced forward pass, so that later passes of the same shapes can replay them."""

from __future__ import annotations

import contextlib
import weakref
from collections.abc import Hashable, Iterator, MutableMapping

from torch import nn

from .locate import Location

MAX_RECORDS = 1024
ALWAYS_TRACED = "always traced"
"""The key of an empty record. It tells all who share the records that no pass of this model can be replayed."""
Record = dict[Hashable, Location]
"""The calls of one pass, by module, index among its calls, and shapes."""
KEPT_RECORDS = weakref.WeakKeyDictionary[nn.Module, MutableMapping[Hashable, Record]]()


def keep_positions(model: nn.Module) -> None:
    """Let all later `watch` blocks and routings of a model share their traces. Its code must not change after this.

    This is for timing and ablation: even the windows of a model are then taken to stay where they are.
    """
    KEPT_RECORDS.setdefault(model, {})


@contextlib.contextmanager
def keeping_positions(model: nn.Module) -> Iterator[None]:
    """Apply `keep_positions` for a block."""
    was_kept = model in KEPT_RECORDS
    keep_positions(model)
    try:
        yield
    finally:
        if not was_kept:
            del KEPT_RECORDS[model]


def store(records: MutableMapping[Hashable, Record], key: Hashable, record: Record) -> None:
    """Add a record, in place of the oldest if there are too many."""
    if len(records) >= MAX_RECORDS:
        del records[next(iter(records))]
    records[key] = record
