"""Latency measurement in interleaved rounds, relative to a baseline, with a record of the machine."""
