"""Input files for the examples of docs/equivalence-tests.md."""

import functools

from metrics_page import scores
from user_files import clips

WEIGHTS = ("alexnet", "vgg16")
FILES = {
    **dict.fromkeys(("dense", "sparse", "routed"), functools.partial(clips, noise=1)),
    "dense2": functools.partial(clips, noise=2),
    "dense/scores.csv": scores,
    "routed/scores.csv": functools.partial(scores, noise=2),
}
