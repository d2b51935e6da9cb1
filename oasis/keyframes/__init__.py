"""Run a network on key frames only, and transfer its detail to the frames between them.

`matching` follows the LQ frames to two key frames by their `flow`. From what is left unexplained, also of `fences`,
`selection` decides which frames and regions get the network. `transfer` makes the others by `resampling`, and `stream`
runs the steps in order. `oasis.stack.key_frames` applies this to a model.
"""
