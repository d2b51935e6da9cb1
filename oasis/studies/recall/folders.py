"""The folder of `oasis recall`, which holds the results of one run: an engine must never read those of another."""

import contextlib
import itertools
import sys
from collections.abc import Iterator
from pathlib import Path

from tqdm import tqdm

from oasis import files
from oasis.studies.recall import budgets

EARLIER = "earlier"
"""The folder in which the results of earlier runs lie, by number."""
PICTURES = ("choices", "heads", "steps")
FILES = (
    "recall.csv",
    "engines.csv",
    "chapter.json",
    "index.html",
    *(f"{name}.{kind}" for name in PICTURES for kind in ("png", "svg")),
)
"""All that a run may write, beside the settings for engines."""


@contextlib.contextmanager
def replacing_results(folder: Path) -> Iterator[Path]:
    """Yield an empty folder, whose files become the results in `folder` if the block succeeds.

    Results that were there and differ are moved to earlier/NUMBER, and a line on stderr says so. Other files stay.
    """
    with files.replacing_folder(folder) as new:
        yield new
        names = {*FILES, *budgets.ENGINES, *(file.name for file in new.iterdir())}
        old = _read_files(folder, names)
        if old and old != _read_files(new, names):
            places = (folder / EARLIER / str(number) for number in itertools.count(1))
            place = next(place for place in places if not place.exists())
            place.mkdir(parents=True)
            for name in old:
                (folder / name).replace(place / name)
            tqdm.write(f"{folder}: held the results of another run, which now lie in {place}", file=sys.stderr)


def _read_files(folder: Path, names: set[str]) -> dict[str, bytes]:
    return {name: (folder / name).read_bytes() for name in sorted(names) if (folder / name).is_file()}
