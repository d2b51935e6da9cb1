"""Regression test of generated videos, with a noise level estimated from known-good runs of the same prompts.

It needs neither PyTorch nor pandas. `runs` finds and reads videos, `sketch` summarizes them, `distances` compares two
sketches, `noise` is the decision rule, `metadata` compares metadata, and `regression` applies both checks to all
prompts. `localisation` and `figure` show where a change begins, `faults` measures the test's sensitivity, and `fixture`
is the pytest integration.
"""
