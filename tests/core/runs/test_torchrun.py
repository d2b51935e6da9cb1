"""A rank that fails must not wait for the others, as NCCL does when its process group is destroyed."""

from unittest import mock

import pytest

from oasis.core.runs import torchrun


def test_only_a_rank_that_succeeds_destroys_the_group(monkeypatch):
    monkeypatch.setenv("WORLD_SIZE", "2")
    monkeypatch.setattr("torch.distributed", distributed := mock.Mock())
    with pytest.raises(ValueError, match="of one rank"), torchrun.process_group("nccl"):
        raise ValueError("an error of one rank")
    assert not distributed.destroy_process_group.called
    with torchrun.process_group("nccl"):
        pass
    assert distributed.destroy_process_group.call_count == 1
