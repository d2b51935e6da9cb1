"""The code that runs in a script's process, from Python 3.10 and torch 2.4 on.

    start      sets up the job
    calls      passes every call that the script makes to torch to the job; `spans` names these calls
    parts      names the part of the model that a module belongs to
    cpu        runs a script that assumes CUDA on the CPU
    meta_cuda  runs it on tensors without values instead
    counting, forecasting, timing, kinds, statistics, summaries, routing    the jobs
    watching   finds the parts that may attend, and watches them
    positions  keeps traced token positions for a timed run

`oasis.probe.private_imports` says which packages these modules, and all that they import, may use.
"""
