"""Regression test of generated videos, with a noise level estimated from known-good runs of the same prompts.

It needs neither PyTorch nor pandas. `runs` finds and reads videos, `sketch` makes numbers and small images of them,
`distances` says in which ways two differ, `noise` is the rule, `forms` compares what is no image, `gate` applies both
to all prompts, `places` and `picture` show where a change begins, `faults` tries a gate, and `fixture` is the plugin
for pytest.
"""
