"""The probe: code that observes a script from inside its own process, and reports in JSON.

    launch        our side: the environment variables that start the probe, and the reports that it wrote
    startup/      the only folder on the script's PYTHONPATH; its `sitecustomize` loads this package
    reports       the settings of the probe, and how an observer writes a report
    imports       runs a function as soon as the script has imported a module, such as torch
    file_access   an observer: which files, packages and variables the script uses; `variables` has its hook
    models        an observer: starts `oasis.profiling.scripts.inside` once torch is imported
    cuda_answers  pretends a GPU, on the CPU or on shapes; `cuda_calls` redirects its tensors, and `loaders` its files
    patching      replaces attributes for a block

An observer is a module with a function `install(settings)`; `launch.environment` takes their names.

The script may have a package of its own named `oasis`, so ours is imported there as `_oasis`. The modules that run
there therefore use relative imports, and need only torch and einops. The import contract "in-script" lists them.
"""
