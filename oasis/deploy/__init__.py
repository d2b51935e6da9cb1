"""Deployment: static int8, export to ONNX, and inference in OpenVINO.

`quantization` turns layers into int8 layers, `export` writes ONNX graphs, `runtime` runs them, and `compiled` puts them
in the place of a model's modules. What to quantise is decided by `oasis.redundancy`.
"""
