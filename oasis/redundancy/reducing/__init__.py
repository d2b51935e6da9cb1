"""Step 3: combine variants into the fastest model within a tolerance, and verify its folder.

`reduction` leads. `search` proposes combinations, `distillation` may train them, and `saving` writes the folder, which
`verification` runs in a `fresh_process` and compares in `tiles`. `key_frames` and `tensorrt` add to the winner.
`oasis.networks.reduced` loads the folder.
"""
