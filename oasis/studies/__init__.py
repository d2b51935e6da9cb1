"""Experiments on attention heads, one per subpackage; `report` runs all of them on one model."""
