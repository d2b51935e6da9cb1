"""Implementations of the metrics that `oasis.score.registry` defines, one module per family."""
