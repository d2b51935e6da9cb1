"""Run a model outside eager PyTorch: static int8 (`calibration`, `quantization`), ONNX (`export`, `parts`), OpenVINO.

A `deployment` is one way to run a model; it lets `dispatch` send calls to a session of the `runtime`. A new runtime
needs a session class in `runtime`, a mode in `deployment`, and an entry among the alternatives that
`oasis.redundancy.executing.timing` times and that `oasis.networks.reduced.recipe` loads.

`import openvino` sends telemetry through its converter; use `runtime`. OpenVINO computes in bfloat16 by default where
the CPU has it, and has no fast transposed or linear kernel with a zero point.
"""
