"""The alignment check, which decides whether two clips can be compared pixel by pixel, and the `--align` policies."""
