"""The OASIS network. `configs` and `tiling` can be imported without torch; `loading` needs it.

Pitfalls:

- Wan normalises queries and keys across all heads, so reordering heads must also reorder the norm's weights.
- diffusers silently initialises missing tensors at random, and its UniPC scheduler uses the last noise level for an
  unknown timestep.
"""
