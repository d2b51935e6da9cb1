"""Which operator of one forward pass reads the result of which, and which ones the output does not need."""

import math
from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import Any

from torch import Tensor, nn

from oasis.attention.tensors import tensors_in
from oasis.core.runs.seeding import seeded
from oasis.networks.inference import root_of
from oasis.profiling.flops import record_call
from oasis.profiling.recording.device import Device
from oasis.profiling.recording.meta_device import is_view
from oasis.profiling.recording.recorder import Recorder
from oasis.profiling.trace import dataflow
from oasis.profiling.trace.steps import ModuleCall


class _Poisoning(Device):
    """Replaces the results of some steps by NaN."""

    def __init__(self, steps: Collection[int]) -> None:
        super().__init__()
        self._steps = steps
        self.recorder = Recorder(self)

    def execute(self, func: Any, args: Sequence[Any], kwargs: Mapping[str, Any]) -> Any:
        result = func(*args, **kwargs)
        if self.recorder.steps in self._steps and not is_view(func):
            for tensor in tensors_in([result]):
                tensor.fill_(math.nan if tensor.is_floating_point() else 0)
        return result


class OperatorGraph:
    """Records one call of a model. The results of the steps in `poisoned` are replaced by NaN.

    Attributes:
        steps: All steps of the trace.
        calls: The calls of every module, by its name relative to `root_of`.
        output: The model's output.
        total: Its FLOPs.
        unused: The indices of the steps on which the output does not depend.
        reads_values: Whether Python code reads values that depend on the input, and so may take other paths for others.
    """

    def __init__(self, model: nn.Module, lq: Tensor, poisoned: Collection[int] = ()) -> None:
        recorder = _Poisoning(poisoned).recorder
        recorder.track([lq])
        outputs: list[Tensor] = []
        with seeded(), model.register_forward_hook(lambda _, __, output: outputs.append(output)):
            run = record_call(recorder, model, [lq]).run
        self.steps = run.steps
        self.output = outputs[-1]
        self.total = sum(step.flops for step in run.steps)
        self.unused = {step.index for step in dataflow.unused_steps(run)}
        read = dataflow.with_sources(filter(dataflow.leaves_torch, run.steps))
        self.reads_values = any(run.storages[0] in step.operands for step in read)
        names = {module: name for name, module in root_of(model).named_modules()}
        modules = recorder.modules_by_name(model)  # a layer has a further name in a slice of a `Sequential`
        self.calls = defaultdict[str, list[ModuleCall]](list)
        for call in sorted(run.calls[0].module_calls, key=lambda call: (call.steps.stop, -call.name.count("."))):
            if call.name in modules and (name := names.get(modules[call.name])):
                self.calls[name].append(call)

    def flops(self, steps: Iterable[int]) -> int:
        """Return the FLOPs of some steps."""
        return sum(self.steps[index].flops for index in steps)

    def operators_of(self, names: Iterable[str]) -> set[int]:
        """Return the steps in all calls of some modules."""
        return {index for name in names for call in self.calls[name] for index in call.steps}

    def operator_names(self, call: ModuleCall) -> list[str]:
        """Return the names of the operators in a call of a module."""
        return [self.steps[index].operator.name.strip("_") for index in call.steps]
