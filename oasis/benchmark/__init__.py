"""Benchmark harness: run VSR methods on test sets and compare their quality and cost (`oasis bench`).

Start at `runner`, which takes a `request` (from `api` or the command line) through these steps to a `result`:

1. Data. `datasets` finds the test sets; `inputs` shortens their clips and generates missing low-quality inputs.
2. Methods. `method_selection` turns each argument into a method, whose interface is in `method_types`: a network that
   OASIS loads (`network_choices`), a folder of outputs, Python code (`python_method`) or a command (`command_method`).
   `isolation` runs Python files in fresh processes, and `method_hashes` detects changes to it.
3. Plan. `required_weights` downloads weights, `forecast` estimates the run, `folder_checks` protects the user's files.
4. Measurements. `scores` has the metrics, `timing` the timing protocol (with `stopwatch`), `method_profiling` the
   parameters and FLOPs (with `fvcore_count`) and the time of user models. `routing_fidelity` compares head routings.
5. Output. `output_folder` writes rows and tables, `previews` the report's images, and `paper_outputs` the PDFs, with
   crops from `qualitative_regions`.

A new kind of method subclasses `method_types.UserCodeMethod`, as `command_method` does, and gets a branch in
`method_selection`. A new network or model file format belongs in `oasis.networks`, whose loader the benchmark uses.
"""
