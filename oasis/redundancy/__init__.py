"""Redundancy analysis of any super-resolution network. `api.analyze` is the entry point; the folders are its steps.

`analysis` takes the `inputs` through `ranking` and `executing`. `outcome` does the `reducing` for one tolerance, and
`result` the `reporting`. All steps share the `options`, one measure of `quality`, and one `cache`.
"""
