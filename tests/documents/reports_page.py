"""Input files for the examples of reports/README.md."""

import functools

from user_files import clips

FILES = {"clean": functools.partial(clips, count=9, size=128), "lq": None}
