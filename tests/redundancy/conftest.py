import weakref

import pytest

from oasis.deploy.dispatch import GraphCall
from oasis.profiling.flops import count_flops
from oasis.redundancy import quality
from oasis.redundancy.executing import execution
from oasis.redundancy.ranking import module_times
from oasis.redundancy.reducing import verification


@pytest.fixture(scope="module")
def counted_time():
    """Let time be FLOPs, so that no test depends on the machine's load, and leave LPIPS out."""
    import torch

    class Call(torch.nn.Module):
        def forward(self, function):
            function()

    counts = weakref.WeakKeyDictionary()

    def seconds_of(function, device):
        model, lq = (function.func, *function.args)[-2:]
        is_model = isinstance(model, torch.nn.Module) and not function.keywords
        known, key = (counts.setdefault(model, {}), lq.shape) if is_model else (vars(function), "flops")
        if key not in known:
            known[key] = count_flops(Call(), function).total
        return 1.0 + known[key]

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(execution, "seconds_of", seconds_of)
        patch.setattr(module_times, "time_shares", lambda *_: {})
        patch.setattr(quality, "lpips_function", lambda device: None)
        patch.setattr(verification, "GENERATED_SIZE", (20, 28))
        patch.setattr(verification, "FRAMES", 5)
        yield


@pytest.fixture(scope="module")
def favour_openvino(counted_time):
    """Return a function that lets OpenVINO save a tenth of the counted time, for as long as a patch lasts."""
    counted = execution.seconds_of

    def seconds_of(function, device):
        models = [value for value in (function.func, *function.args) if hasattr(value, "modules")]
        values = (value for model in models for module in model.modules() for value in vars(module).values())
        return counted(function, device) * (0.9 if any(isinstance(value, GraphCall) for value in values) else 1)

    return lambda patch: patch.setattr(execution, "seconds_of", seconds_of)
