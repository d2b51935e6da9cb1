"""The trace of a run, from which all costs are computed. Nothing here needs torch.

records   what `oasis.profiling.recording` writes, and the journal that takes it
steps     the steps and storages of one process; `reading` makes them from its records
model     a `Trace`: the runs of a module or a script, and their metadata
file      saves and loads a trace, and has `legacy` upgrade it
totals    what tells whether two runs do the same work
dataflow  which steps lead to which; `multiply_adds` finds the convolutions that are written as products and sums
counts    its parameters, FLOPs and bytes
"""
