"""What the reader of benchmarks/README.md brings."""

import functools

from brought import clips, reduced_clips

FILES = {
    "clean": functools.partial(clips, count=9),
    "clips": functools.partial(clips, count=17),
    "training-lq": reduced_clips,
}
