import pytest

from oasis.profiling.flops import count_flops
from oasis.redundancy import execution, quality, timing, verification


@pytest.fixture(scope="module")
def counted_time():
    """Let time be FLOPs, so that no test depends on the machine's load, and leave LPIPS out."""
    import torch

    class Call(torch.nn.Module):
        def forward(self, function):
            function()

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(execution, "seconds_of", lambda function, device: 1.0 + count_flops(Call(), function).total)
        patch.setattr(quality, "lpips_function", lambda device: None)
        patch.setattr(timing, "MIN_ROUNDS", 1)
        patch.setattr(verification, "GENERATED_SIZE", (20, 28))
        patch.setattr(verification, "FRAMES", 5)
        yield
