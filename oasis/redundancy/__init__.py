"""Redundancy analysis of any super-resolution network.

`analysis` runs the steps: `planning` ranks the units of every axis in `axes`, `execution` builds, scores and times
variants on held-out clips, and `reduction` combines axes into a model that `recipe` saves. `report` holds the result.
`head_importance` and `head_ablation` rank and ablate attention heads, also for `oasis profile`, `harm` and `frontier`.
"""
