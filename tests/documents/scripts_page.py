"""Input files for the examples of docs/scripts.md."""

import functools

from user_files import from_the_clone, write_video

FILES = {"docs": from_the_clone, "frames": functools.partial(write_video, count=5)}
