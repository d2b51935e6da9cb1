"""Write the records of `oasis.profiling.trace` while a module or a script runs. This needs only torch.

recorder     the `Recorder`; `journaling` is the half that does not look at operators, and `arguments` describes them
storages     numbers the memory of tensors; `weights` knows the weights, `modules` the names, `lines` the source lines
threads      follows the work that a module hands to other threads
masks        the FLOPs of fused attention kernels under their masks
device       runs operators for real; `meta_device` runs them on shapes, and `oasis.profiling.gpu.device` as on CUDA
"""
