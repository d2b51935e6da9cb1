"""Estimate a model's time and memory on a GPU from the record of its operators, without a GPU.

simulation  runs a module on tensors without values, as it would run on CUDA
recording   notes the kernels and the memory of a module or a script; `autocast` follows CUDA's casts
kernels     turns each operator into the kernels that CUDA would launch, whichever GPU it has
rates       gives a kernel its time on one of the GPUs of `devices`, whose data sheets are in cards/
api         `oasis.forecast`; `clips` does the same for `oasis flops --gpu`
accuracy    the range of an estimate, from the errors on held-out models
"""
