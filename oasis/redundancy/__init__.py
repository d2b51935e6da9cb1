"""Redundancy analysis of any super-resolution network. `api.analyze` is the entry point.

1. Inputs: `options` has the settings, `samples` and `generated_clips` the clips, and `original_model` the network.
2. `analysis` finds what can go. `planning` has every axis in `axes` rank its units by `gradients`, and `execution`
   builds variants and scores their `quality` on crops, in `workers`. The axes use `coupling`, `channel_order` and
   `refit` for channels, `dataflow` and `removable_modules` for blocks, `static_int8` for precision, and
   `head_importance` for heads. `temporal` measures which frames matter, and `breakdown` where the cost lies.
3. `reduction` makes the reduced model. `search` proposes combinations, `distillation` may train them, `exporting` turns
   them into ONNX, `timing` times them, and `verification` tests the saved folder in a `fresh_process`.
4. `result` is what users get: rows from `aggregation`, sentences from the two `*_findings`, and a `figure` of `panels`.

`head_ablation` and `head_effect` serve `oasis harm` and `oasis frontier`. `oasis.networks.reduced` loads a saved model.

`axes` says how to add an `axis`. A new runtime gets a session and a mode in `oasis.deploy`, a name in
`options.RUNTIMES`, and its graphs from `exporting.deploy`. `timing.Timer` chooses between runtimes. Wherever the code
says `openvino`, it assumes that this is the only runtime for graphs and int8: also in `axes.precision`, `reduction` and
the findings.
"""
