"""Let Python collect garbage less often. `.ci/run` installs this module into the environments of its tests.

With Python's defaults, importing torch takes a tenth longer, and the last collection at exit takes a second.
"""

import atexit
import gc
import os
import sys

YOUNG_OBJECTS = 20_000


def skip_last_collection() -> None:
    """Hide all objects from the garbage collector. As the first exit handler to be registered, this runs last."""
    gc.freeze()
    if "triton" in sys.modules:  # it would report its objects as leaks
        os.dup2(os.open(os.devnull, os.O_WRONLY), 2)


gc.set_threshold(YOUNG_OBJECTS)
atexit.register(skip_last_collection)
