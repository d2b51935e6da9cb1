"""Degradations of clean clips: the individual steps (`stages`), and the `recipes` that sample their strengths."""
