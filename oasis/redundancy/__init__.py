"""Redundancy analysis of any super-resolution network.

`analysis` runs the steps: `planning` ranks the units of every axis in `axes`, and `execution` scores
variants on held-out clips. `reduction` takes combinations from `search`, has `timing` time them as `exporting` deploys
them, `recipe` save one, and `verification` judge it. `report` holds the result.
`head_importance` and `head_ablation` rank and ablate attention heads, also for `oasis profile`, `harm` and `frontier`.
"""
