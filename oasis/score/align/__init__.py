"""The alignment check, which decides whether two clips can be compared pixel by pixel, and the `--align` policies."""

NOT_ALIGNED = "not aligned with its reference, so only no-reference metrics apply"
"""The note on the scores of an output that shows the right frames, but in another place."""
