"""The parts of `oasis.networks.loader`: research code with its calling conventions, checkpoints, ONNX and ncnn."""
