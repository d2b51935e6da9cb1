"""The format in which a script's processes log their calls: one fixed-size row each, written at once."""

from __future__ import annotations

import struct

FIELDS = {"entry": "q", "start": "d", "end": "d", "untimed": "d", "peak": "q", "compiled": "?", "peak_before": "q"}
"""The entry that describes a call, its start and end in seconds since 1970, the seconds in it that are not the
model's, its peak memory in bytes, whether it compiled code or captured a graph, and the peak since the last call."""
ROW = struct.Struct("=" + "".join(FIELDS.values()))
FILE = "calls-{}.bin"
"""The file of a process, by its name."""
