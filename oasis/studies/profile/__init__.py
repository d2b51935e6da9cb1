"""Profiling of attention heads: where each head attends, and which local pattern fits it."""
