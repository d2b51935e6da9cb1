"""The steps that a reduced model stores."""

import pytest
import torch
from torch import nn
from torch.jit._trace import trace  # torch 2.16 has taken it out of torch.jit

from oasis.networks.reduced.steps import Step, apply_stored_steps


@pytest.mark.filterwarnings("ignore:.*torch.jit")  # it is deprecated, but published code still uses it
def test_a_shared_block_is_removed_beside_a_torchscript_module() -> None:
    block, traced = nn.Linear(2, 2), trace(nn.ReLU(), torch.zeros(2))
    model = apply_stored_steps(nn.Sequential(block, traced, block), [Step("blocks", {"0": []})])
    assert model(torch.tensor([-1.0, 3.0])).tolist() == [0.0, 3.0]
