"""Tell the user which frames had more than 8 bits, and which metrics saw only 8 of them."""

from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from oasis.core.files.tables import Score

BY_METRIC = "frames were rounded to 8 bits, on which the metric is defined"
BY_DECODER = "the decoder reduced frames to 8 bits; to keep their depth, use neither --opencv nor tiled TIFF"
NOTES = (BY_METRIC, BY_DECODER)
"""What the `reason` of a row with a value may say."""


def describe(rows: Sequence[Score], fingerprint: Mapping[str, Any]) -> Iterator[str]:
    """Yield a line about the clips that were scored with more than 8 bits, and one for each cause of rounding."""
    if roles := fingerprint.get("high_bit_depth"):
        yield f"Frames of more than 8 bits ({roles}) were scored as 16-bit RGB"
    for note in NOTES:
        if metrics := {row.measure for row in rows if note in row.reason}:
            yield f"{', '.join(sorted(metrics))}: {note}"
