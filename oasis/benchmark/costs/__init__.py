"""Parameters, FLOPs and runtime of models. Start at `method_profiling`."""
