"""Input files for the examples of docs/quick-start.md."""

WORDS = {"rlfn": "span-48"}  # RLFN's weights are on GitHub alone, which tests do not reach
WEIGHTS = ("span-48",)
