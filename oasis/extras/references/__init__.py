"""Regression test of generated videos, with a noise level estimated from known-good runs of the same prompts.

It needs neither PyTorch nor pandas. `runs` finds and reads videos, `sketch` summarizes them, `distances` compares two
sketches, `noise` is the decision rule, and `regression` applies it to all prompts and compares their metadata.
`localisation` and `figure` show where a change begins, `faults` measures the test's sensitivity, and `checker` is the
pytest integration.
"""
