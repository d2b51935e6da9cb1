"""Input files for the examples of docs/repair.md."""

import functools

from user_files import film

FILES = {"clip.mp4": functools.partial(film, count=24)}
