"""Evaluate sparse attention (`oasis recall`): the attention mass a mask retains, and the density a head needs."""
