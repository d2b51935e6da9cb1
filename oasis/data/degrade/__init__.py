"""Degradations of clean clips: the individual steps (`stages`), and the `recipes` that sample their strengths."""

from oasis.data.degrade.strengths import Recipe, degrade_array, draw_recipe

__all__ = ["Recipe", "degrade_array", "draw_recipe"]
