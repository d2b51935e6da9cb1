"""Single-process, DDP and FSDP2 training under `torchrun`, with results that agree up to rounding."""

import contextlib
import os
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from typing import Any, Literal, cast

import torch
import torch.distributed as dist
from torch import Tensor, nn
from torch.distributed.device_mesh import init_device_mesh
from torch.distributed.fsdp import FSDPModule, fully_shard, register_fsdp_forward_method
from torch.distributed.tensor import DTensor, distribute_tensor
from torch.nn.parallel import DistributedDataParallel
from torch.utils._pytree import tree_map_only

from oasis.errors import UserError
from oasis.runs.torchrun import process_count, process_group
from oasis.train.losses import Objective
from oasis.train.stages import Stage

Parallel = Literal["ddp", "fsdp"]


@dataclass(frozen=True, kw_only=True)
class Processes:
    """The rank, world size, device and parallelism strategy of this process."""

    rank: int = 0
    world: int = 1
    device: str = "cpu"
    parallel: Parallel = "ddp"

    @property
    def is_first(self) -> bool:
        """Whether this process writes the files."""
        return self.rank == 0

    def check_stages(self, stages: Iterable[Stage]) -> None:
        """Raise UserError if a stage trains a part that FSDP does not shard."""
        for stage in stages:
            if self.world > 1 and self.parallel == "fsdp" and stage.trains != "transformer":
                raise UserError(
                    f"stage {stage.name} trains {stage.trains!r}, but --parallel fsdp only shards the transformer; "
                    "use --parallel ddp for this stage"
                )

    def wrap_for_training(self, objective: Objective) -> nn.Module:
        """Return the module to call for `objective`; FSDP2 shards the transformer in place, once for all stages."""
        if self.world == 1:
            return objective
        if self.parallel == "ddp":
            device_ids = None if self.device == "cpu" else [torch.device(self.device)]
            return DistributedDataParallel(objective, device_ids=device_ids)
        self.check_stages([objective.stage])
        model = objective.model
        if not isinstance(model, FSDPModule):
            mesh = init_device_mesh(torch.device(self.device).type, (self.world,))  # the default would be CUDA
            # Not whole blocks: their modulation, and keys and values of the prompt, are read before any block runs.
            for block in model.dit.blocks:
                for attention in (block.self_attention, block.cross_attention):
                    for linear in (attention.query, attention.key, attention.value, attention.output):
                        fully_shard(linear, mesh=mesh)
                fully_shard(block.mlp, mesh=mesh)
            frozen = {parameter for parameter in model.parameters() if not parameter.requires_grad}
            fully_shard(model, mesh=mesh, ignored_params=frozen)
            register_fsdp_forward_method(model, "latents")
        return objective

    def synchronise_gradients(self, module: nn.Module, last: bool) -> contextlib.AbstractContextManager[None]:
        """Return a context in which gradients are exchanged only with the last part of a batch."""
        if isinstance(module, DistributedDataParallel):
            return (
                contextlib.nullcontext() if last else cast("contextlib.AbstractContextManager[None]", module.no_sync())
            )
        model = cast("Objective", module).model
        if isinstance(model, FSDPModule):
            model.set_requires_gradient_sync(last)
        return contextlib.nullcontext()

    def average_losses(self, losses: dict[str, Tensor]) -> dict[str, float]:
        """Return losses averaged over the processes."""
        values = torch.stack([loss.detach().float() for loss in losses.values()])
        if self.world > 1:
            dist.all_reduce(values)
            values /= self.world
        return dict(zip(losses, values.tolist(), strict=True))

    def broadcast_decision(self, decision: bool) -> bool:
        """Return the first process's decision: all must save a sharded network together, and their clocks differ."""
        if self.world == 1:
            return decision
        flag = torch.tensor([int(decision)], device=self.device)
        dist.broadcast(flag, 0)
        return bool(flag)


SINGLE_PROCESS = Processes()


def device_of_process(device: str) -> str:
    """Return the device of this process; under `torchrun` every process takes the CUDA device of its local number."""
    return f"cuda:{os.environ['LOCAL_RANK']}" if device == "cuda" and "LOCAL_RANK" in os.environ else device


@contextlib.contextmanager
def join_processes(device: str, parallel: Parallel) -> Iterator[Processes]:
    """Join the processes that `torchrun` started, if it did; each computes at its `device_of_process`."""
    world, device = process_count(), device_of_process(device)
    if world > 1 and device != "cpu":
        torch.cuda.set_device(device)
    with process_group("gloo" if device == "cpu" else "nccl") as rank:
        yield Processes(rank=rank, world=world, device=device, parallel=parallel)


def gather_tensors(values: Any) -> Any:
    """Gather a tensor, or nested containers of tensors, unsharded on the CPU. All processes must call this."""

    def gather(tensor: Tensor) -> Tensor:
        whole = tensor.full_tensor() if isinstance(tensor, DTensor) else tensor
        return whole.detach().cpu()

    return tree_map_only(Tensor, gather, values)


def shard_like(value: Tensor, model: Tensor) -> Tensor:
    """Give a full tensor the device and sharding of the tensor `model`."""
    if isinstance(model, DTensor):
        return distribute_tensor(value.to(model.device), model.device_mesh, model.placements)
    return value.to(model.device)
