"""Step 2: build variants, score them on crops, and time them in their runtime.

`execution` scores them, in `workers`, and `aggregation` makes rows of the scores. `exporting` turns a variant into ONNX
for `timing`. `breakdown` measures where the cost lies.

A new runtime gets a session and a mode in `oasis.networks.deploy`, a name in `options.RUNTIMES`, and its graphs from
`exporting.deploy`. `timing.Timer` chooses between runtimes. Wherever the code says `openvino`, it assumes that this is
the only runtime for graphs and int8: also in `axes.precision`, `reduction` and the findings.
"""
