"""Estimate a network's peak memory from the record of its operators, without running any computation."""

import copy

import torch
from torch import nn

from oasis.profiling.gpu.devices import load_gpu
from oasis.profiling.gpu.simulation import GpuCounter
from oasis.profiling.operators import Operator, OperatorRecorder


class MemoryRecorder(OperatorRecorder):
    """Adds the workspace of a CPU's convolutions to `memory.peak`."""

    allows_other_operators = True
    """See `oasis.model.memory.is_plain_inference`."""

    def record(self, operator: Operator) -> None:
        """Receive an operator. CPUs convolve channels-last copies of the input and the output."""
        super().record(operator)
        if operator.name == "convolution" and not operator.args[1].is_contiguous(memory_format=torch.channels_last):
            copies = sum(image.untyped_storage().nbytes() for image in (operator.args[0], *operator.results))
            self.memory.peak = max(self.memory.peak, self.memory.now + copies)


def peak_bytes(network: nn.Module, *sizes: int) -> int:
    """Return the peak tensor memory of one call on an input of these sizes, including the input but not the weights.

    The call runs on torch's meta device, so nothing is computed. For a network on a GPU, this is the forecast's memory.
    """
    weight = next(iter(network.parameters()), torch.empty(0))
    if weight.is_cuda:
        counter = GpuCounter(network, gpu=load_gpu("a100"))  # the memory is the same on every GPU
        counter.allows_other_operators = True
        weights = counter.memory.now
        return max(counter.run(torch.empty(sizes, device="meta", dtype=weight.dtype)).peak_by_module[""] - weights, 0)
    without_values = {id(tensor): nn.Parameter(tensor.to("meta"), False) for tensor in network.parameters()}
    on_meta = copy.deepcopy(network, without_values).to("meta")
    recorder = MemoryRecorder()
    with torch.no_grad(), recorder.recording():
        on_meta(torch.empty(sizes, device="meta", dtype=weight.dtype))
    return recorder.memory.peak
