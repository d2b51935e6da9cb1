"""The one way to run a model on video: a stream of frames in, a stream of outputs out.

`interface` defines the stream, and `capabilities` what a model declares. `network` turns a model into a stream. Every
other step is a wrapper that takes a stream and gives one, and `build` stacks them.
"""
