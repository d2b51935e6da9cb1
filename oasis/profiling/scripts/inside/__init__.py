"""The code that runs in a script's process, down to the floors of `oasis.core.versions`.

    start      sets up the job
    calls      passes every call that the script makes to torch to the job; `spans` names these calls
    parts      names the part of the model that a module belongs to
    cpu        runs a script that assumes CUDA on the CPU
    recording  writes the calls to a trace; `operators` adds what runs within them, also on the simulated GPU
    timing, kinds, statistics, summaries, routing    the other jobs
    watching   finds the parts that may attend, and watches them
    positions  keeps traced token positions for a timed run

These modules, and all that they import, use relative imports and need only torch and einops; see `oasis.core.observer`.
"""
