"""Benchmark harness: run VSR methods on test sets and compare their quality and cost (`oasis bench`).

Start at `runner`, which takes a `request` (from `api` or the command line) through these steps to a `result`:

1. Data. `datasets` finds the test sets; `inputs` shortens their clips and generates missing low-quality inputs.
2. Methods. `method_selection` turns each argument into a method, whose interface is in `method_types`: a network that
   OASIS loads (`network_choices`), a folder (`outputs_method`), Python code (`python_method`) or a command
   (`command_method`, with `script_spec` and `script_process`). `output_matching` finds outputs by their names.
   `isolation` runs Python files in fresh processes, and `method_hashes` detects changes to it.
   Every model runs through `inference`, by its `protocol`.
3. Costs. `method_profiling` counts (with `content_flops` and `fvcore_count`) and times (`timing`) the models.
4. Plan. `rows` finds what is cached, `planner` estimates the methods, `plan` makes the jobs, and `forecast` estimates
   them. `required_weights`, `folder_checks` and `cluster` check what the run needs.
5. Execute. `execution` gives the jobs to an executor of `oasis.runs`; `scores` and `previews` are what workers call.
   `sampling` repeats 4 and 5 for a growing sample. `sample_plan` chooses each round, and `frame_scores` caches it.
6. Tabulate. `tabulation` writes finished rows into the `output_folder`, and `paper_outputs` the PDFs, with crops from
   `qualitative_regions`. `routing_fidelity` compares head routings.

A new kind of method subclasses `method_types.Method`, as `command_method` does, and gets a branch in
`method_selection`. A new network or model file format belongs in `oasis.networks`, whose loader the benchmark uses.
"""
