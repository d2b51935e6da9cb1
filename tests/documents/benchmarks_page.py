"""What the reader of benchmarks/README.md brings."""

import functools

from brought import clips

FILES = {
    "clean": functools.partial(clips, count=9),
    "clips": functools.partial(clips, count=17),
}
