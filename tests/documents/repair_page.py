"""Input files for the examples of docs/repair.md."""

import functools

from user_files import write_video

FILES = {"clip.mp4": functools.partial(write_video, count=24)}
