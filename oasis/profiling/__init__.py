"""The profilers: FLOPs, latency and memory of any model or script.

`api` is the way in for a module, and `scripts` for a script. `recording` turns a run into a `trace`, from which `gpu`
estimates time and memory, and `idle` finds the memory that is not needed.
"""
