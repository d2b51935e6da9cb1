"""Estimate a network's peak memory from its trace, without running any computation."""

from collections.abc import Iterable

import torch
from torch import nn

from oasis.profiling.flops import record_call
from oasis.profiling.gpu.api import record_on_gpu
from oasis.profiling.gpu.device import SimulatedGpu
from oasis.profiling.gpu.devices import load_gpu
from oasis.profiling.gpu.estimate import Launches
from oasis.profiling.gpu.kernels import has_channels_last
from oasis.profiling.recording.recorder import Recorder
from oasis.profiling.routed import copy_with_routing
from oasis.profiling.trace.records import Operator
from oasis.profiling.trace.steps import Run, Storage


def cpu_peak_bytes(run: Run, storages: Iterable[Storage] | None = None) -> int:
    """Return the peak memory of a run's storages, or of some of them, with the workspace of a CPU's convolutions."""
    steps = zip(run.steps, run.live_bytes(storages), strict=True)
    return max((live + _cpu_workspace(step.operator) for step, live in steps), default=0)


def _cpu_workspace(operator: Operator) -> int:
    """CPUs convolve channels-last copies of the input and the output, unless the weight has that layout."""
    if operator.name != "convolution":
        return 0
    image, weight = operator.operands[:2]
    is_pointwise = weight.ndim == 4 and (weight.shape[1] == 1 or weight.shape[2:] == (1, 1))  # both layouts are equal
    has_layout = is_pointwise or (weight.ndim == 4 and has_channels_last(weight))
    return 0 if has_layout else image.bytes + operator.results[0].bytes


def peak_bytes(network: nn.Module, *sizes: int) -> int:
    """Return the peak tensor memory of one call on an input of these sizes, including the input but not the weights.

    The call runs on torch's meta device, so nothing is computed. On a GPU, the kernels are those of an A100.
    """
    weight = next(iter(network.parameters()), torch.empty(0))
    clip = torch.empty(sizes, device="meta", dtype=weight.dtype)
    recorder = Recorder(SimulatedGpu(load_gpu("a100")) if weight.is_cuda else None)
    recorder.allows_other_operators = True
    if weight.is_cuda:
        run = record_on_gpu(recorder, network, [clip]).run
        peak = max(Launches(run=run).bytes_in_use(run, (x for x in run.storages if x.device == run.device)))
    else:
        without_values = {id(tensor): nn.Parameter(tensor.to("meta"), False) for tensor in network.parameters()}
        twin = copy_with_routing(network, without_values).to("meta")
        peak = cpu_peak_bytes(record_call(recorder, twin, [clip]).run)
    held = {id(tensor): tensor.nbytes for tensor in (*network.parameters(), *network.buffers())}
    return max(peak - sum(held.values()), 0)
