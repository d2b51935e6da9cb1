"""What the reader of reports/README.md brings."""

import functools

from brought import clips

FILES = {"clean": functools.partial(clips, count=9, size=128), "VID4": clips, "lq": None}
