"""Run a network on key frames only, and transfer its detail to the frames between them.

`matching` follows the LQ frames to two key frames by their `flow`. From what is left unexplained, and from
`amplification`, `artefacts` and `fences`, `selection` decides which frames and `cells` get the network; `covering`
joins those cells into regions. `transfer` makes the rest by `resampling`, and `stream` runs the steps in order.
`overhead` measures what all that costs. `oasis.networks.stack.key_frames` applies it to a model.
"""
