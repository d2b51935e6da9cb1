r"""CSV that pandas, R and spreadsheets open directly: the header comes first, and text is never read as a formula.

Unsafe text is escaped reversibly. Text that a spreadsheet would evaluate gets a leading apostrophe. Line breaks, and
bytes that are not UTF-8 (as in file names from old archives), are written like \x0a.
"""

import csv
import io
import itertools
import json
import re
from collections.abc import Iterable, Mapping, Sequence
from typing import Any

# The last column, which records a table's provenance as JSON: in the first row, or split over rows if it is long.
FINGERPRINT = "fingerprint"
_MAX_CELL = 32_000  # characters; spreadsheets cut off what is longer
_NUMBER = r"[+-]?(\d+\.?\d*|\.\d+)(e[+-]?\d+)?"
_FORMULA = re.compile(rf"'*(?!({_NUMBER}|[+-]?inf|[+-])$)[=+\-@\uff1d\uff0b\uff0d\uff20]", re.IGNORECASE)
_UNWRITABLE = re.compile(r"[\x00-\x1f\x7f\udc80-\udcff]|\\(?=x[0-9a-f]{2})")
_ESCAPED = re.compile(r"\\x([0-9a-f]{2})")


def csv_of_rows(
    columns: Sequence[str], rows: Iterable[Sequence[Any]], fingerprint: Mapping[str, Any] | None = None
) -> str:
    """Return a table as CSV. Cells are strings, None (empty), or numbers, which are written at full precision."""
    text_of_fingerprint = "" if fingerprint is None else json.dumps(fingerprint, sort_keys=True)
    parts = [text_of_fingerprint[start : start + _MAX_CELL] for start in range(0, len(text_of_fingerprint), _MAX_CELL)]
    output = io.StringIO(newline="")
    writer = csv.writer(output, lineterminator="\n")
    writer.writerow(map(_escape_cell, [*columns, FINGERPRINT] if parts else columns))
    for row, part in itertools.zip_longest(rows, parts):
        cells = [""] * len(columns) if row is None else row
        writer.writerow(map(_escape_cell, [*cells, part] if parts else cells))
    return output.getvalue()


def _escape_cell(cell: Any) -> Any:
    if not isinstance(cell, str):
        return cell
    text = _UNWRITABLE.sub(lambda match: f"\\x{ord(match[0]) & 255:02x}", cell)
    return f"'{text}" if _FORMULA.match(text) else text


def unescape_cell(text: Any) -> Any:
    """Return the value that was escaped."""
    if not isinstance(text, str) or not (text[:1] == "'" or "\\" in text):
        return text
    if text[:1] == "'" and _FORMULA.match(text[1:]):
        text = text[1:]
    return _ESCAPED.sub(lambda match: bytes.fromhex(match[1]).decode("ascii", "surrogateescape"), text)
