"""Single-process, DDP and FSDP2 training under `torchrun`, with results that agree up to rounding."""

import contextlib
import datetime
import os
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from typing import Literal, Self, cast

import torch
import torch.distributed as dist
from torch import Tensor, nn
from torch.distributed.device_mesh import init_device_mesh
from torch.distributed.fsdp import FSDPModule, fully_shard, register_fsdp_forward_method
from torch.distributed.tensor import DTensor
from torch.nn.parallel import DistributedDataParallel

from oasis.core.runs.torchrun import local_process_count, process_count, process_group
from oasis.errors import UserError
from oasis.train.losses import Objective
from oasis.train.stages import Stage, check_batch_sizes

Parallel = Literal["ddp", "fsdp"]
TIMEOUT = datetime.timedelta(hours=1)
"""How long a process waits for the others. NCCL's 10 minutes may be too short to save 23 GB on a network drive."""


@dataclass(frozen=True, kw_only=True)
class Processes:
    """The rank, world size, device and parallelism strategy of this process, and the number of hosts."""

    rank: int = 0
    world: int = 1
    device: str = "cpu"
    parallel: Parallel = "ddp"
    hosts: int = 1

    @classmethod
    def from_environment(cls, device: str, parallel: Parallel) -> Self:
        """Return what `torchrun` started, if it did, without joining the process group."""
        return cls(
            rank=int(os.environ.get("RANK", "0")) if process_count() > 1 else 0,
            world=process_count(),
            device=device_of_process(device),
            parallel=parallel,
            hosts=max(1, process_count() // local_process_count()),
        )

    @property
    def per_host(self) -> int:
        """The number of processes that share the cores and the memory of a host."""
        return self.world // self.hosts

    @property
    def shards(self) -> int:
        """The number of processes over which each trained tensor is split."""
        return self.world if self.parallel == "fsdp" else 1

    @property
    def is_first(self) -> bool:
        """Whether this process writes the files."""
        return self.rank == 0

    def check_stages(self, stages: Iterable[Stage]) -> None:
        """Raise UserError if a stage trains a part that FSDP does not shard, or its batch cannot be split."""
        for stage in stages:
            check_batch_sizes(stage.sizes, self.world)
            if self.shards > 1 and stage.trains != "transformer":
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
        """Return a context in which DDP exchanges gradients only with the last part of a batch.

        FSDP always exchanges them, because until then each process would hold them unsharded.
        """
        if isinstance(module, DistributedDataParallel) and not last:
            return cast("contextlib.AbstractContextManager[None]", module.no_sync())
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

    def wait_for_all(self) -> None:
        """Return when all processes have called this."""
        if self.world > 1:
            dist.barrier(device_ids=None if self.device == "cpu" else [torch.device(self.device).index])


SINGLE_PROCESS = Processes()


def device_of_process(device: str) -> str:
    """Return the device of this process; under `torchrun` every process takes the CUDA device of its local number."""
    return f"cuda:{os.environ['LOCAL_RANK']}" if device == "cuda" and "LOCAL_RANK" in os.environ else device


@contextlib.contextmanager
def join_processes(device: str, parallel: Parallel) -> Iterator[Processes]:
    """Join the processes that `torchrun` started, if it did; each computes at its `device_of_process`."""
    processes = Processes.from_environment(device, parallel)
    if processes.world > 1 and device != "cpu":
        torch.cuda.set_device(processes.device)
    with process_group("gloo" if device == "cpu" else "nccl", TIMEOUT):
        yield processes


def gather_tensor(tensor: Tensor) -> Tensor:
    """Gather a tensor unsharded on the CPU. All processes must call this."""
    whole = tensor.full_tensor() if isinstance(tensor, DTensor) else tensor
    return whole.detach().cpu()


def shards_on_first(tensor: Tensor) -> Iterator[Tensor]:
    """In the first process, yield the shards of a tensor in the order of its rows. In the others, send them to it."""
    if dist.get_rank() > 0:
        if isinstance(tensor, DTensor) and tensor.to_local().numel():
            dist.send(tensor.to_local().contiguous(), 0)
    elif isinstance(tensor, DTensor):
        yield tensor.to_local()
        for rank, shard in enumerate(torch.empty(tensor.shape, device="meta").chunk(dist.get_world_size())[1:], 1):
            received = tensor.to_local().new_empty(shard.shape)
            dist.recv(received, rank)
            yield received
    else:
        yield tensor


@torch.no_grad()
def copy_shard(target: Tensor, value: Tensor) -> Tensor:
    """Copy a full tensor into `target` and return that. If FSDP has sharded it, only this process's rows are read."""
    if not isinstance(target, DTensor) or isinstance(value, DTensor):
        return target.copy_(value)
    shards = value.chunk(target.device_mesh.size())
    if (rank := target.device_mesh.get_local_rank()) < len(shards):
        target.to_local().copy_(shards[rank])
    return target
