"""Temporary changes to a module or to torch are undone, in whichever order their blocks end."""

import torch
from torch import nn
from torch._dynamo import eval_frame

from oasis.attention.capture.hooks import eager_mode
from oasis.core.observer.patching import patched


def test_eager_mode_lasts_until_the_last_of_overlapping_blocks_ends() -> None:
    before, first, second = eval_frame._stance.stance, eager_mode(), eager_mode()
    first.__enter__(), second.__enter__(), first.__exit__(None, None, None)
    during = eval_frame._stance.stance
    second.__exit__(None, None, None)
    assert (during, eval_frame._stance.stance) == ("force_eager", before)


def test_a_patched_method_leaves_the_instance_as_it_was() -> None:
    plain, replaced, one = nn.Identity(), nn.Identity(), torch.ones(1)
    replaced.forward = torch.neg
    with patched(plain, {"forward": torch.zeros_like}), patched(replaced, {"forward": torch.zeros_like}):
        assert plain(one) == replaced(one) == 0
    assert "forward" not in vars(plain) and replaced.forward is torch.neg
