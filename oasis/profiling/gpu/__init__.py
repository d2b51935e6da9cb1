"""Estimate a model's time and memory on a GPU from its trace, without a GPU.

One simulated GPU runs modules and scripts. It needs only torch:

simulation   makes torch answer as if it had a GPU; `redirection` sends tensors there
device       runs operators on its tensors, which have no values; `autocast` follows CUDA's casts
conditions   answers the checks that a script makes on those values; `invented_values` answers its other reads

The estimate is a function of the trace, and needs no torch:

support      says which backends torch has on a GPU, and what it refuses there
kernels      turns each operator into the kernels that CUDA would launch
rates        gives a kernel its time on one of the GPUs of `devices`, whose data sheets are in cards/
estimate     adds up the time and the memory of a trace; `verdict` puts them into words
other_gpus   checks that a trace holds for another GPU than the one that its code saw
accuracy     the range of an estimate, from the errors on other models

`module_costs` makes the table of a module from its trace, and `api` has `oasis.forecast`.
"""
