"""Benchmark harness: run VSR methods on test sets and compare their quality and cost (`oasis bench`).

Start at `runner`, which takes a `request` (from `api` or the command line) through these steps to a `result`:

1. Data. `datasets` finds the test sets; `inputs` shortens their clips and generates missing low-quality inputs.
2. Methods. `method_selection` turns each argument into a method, whose interface is in `method_types`: a built-in
   network (`builtin_methods`), a folder of outputs, Python code (`python_method`) or a command (`command_method`).
   `isolation` runs user code in fresh processes, and `method_hashes` detects changes to it.
3. Plan. `required_weights` downloads weights, `forecast` estimates the run, `work_folder` protects the user's files.
4. Measurements. `scores` has the metrics, `timing` the run time (with `stopwatch`), `costs` parameters and FLOPs (with
   `fvcore_count`), and `routing_fidelity` compares head routings of an OASIS model.
5. Output. `results_folder` writes rows and tables, `previews` the report's images, `paper` and `figures` the PDFs.

A new kind of method subclasses `method_types.UserCodeMethod`, as `command_method` does, and gets a branch in
`method_selection`. A new network or model file format belongs in `oasis.networks`, whose loader the benchmark uses.
"""
