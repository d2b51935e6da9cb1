"""The training loop: step, log, checkpoint and resume."""

import math
import time
from collections.abc import Callable, Sequence
from dataclasses import asdict, dataclass
from functools import partial
from pathlib import Path
from typing import Any

import numpy as np
import torch
from torch import Tensor, nn

from oasis.core.runs import limits
from oasis.core.runs.store import log_cached
from oasis.model.oasis import Oasis
from oasis.train import memory_estimate
from oasis.train import state as states
from oasis.train.dataset import Batch, Corpus, CropSource
from oasis.train.encoder import WanEncoder
from oasis.train.losses import Objective
from oasis.train.parallel import SINGLE_PROCESS, Processes, copy_shard, gather_tensor
from oasis.train.perceptual import Features
from oasis.train.shards import Shards
from oasis.train.stages import Schedule, Stage

EMA_DECAY = 0.998
CLIP_NORM = 1.0
SAVE_SECONDS = 60.0
"""Minimum seconds between checkpoints; multiplied by the duration of a save if that exceeds one second."""
# Only the gains of the query and key norms determine how sharp a head's attention can be. At the base learning rate
# they grew by 5 % in 570 steps, and attention stayed nearly uniform.
GAIN_RATE_FACTOR = 15.0


@dataclass(frozen=True, kw_only=True)
class TrainingRun:
    """Settings that all stages share. `bf16`: matrix products in bfloat16, weights and optimiser in float32.

    `after_stage` is called with each finished stage and the model with its averaged weights. It runs before the
    checkpoint is saved, so its files exist whenever the checkpoint marks the stage as finished.
    """

    source: CropSource
    schedule: Schedule
    stages: tuple[Stage, ...]
    folder: Path
    seed: int
    bf16: bool = False
    features: Features | None = None
    encoder: WanEncoder | None = None
    processes: Processes = SINGLE_PROCESS
    after_stage: Callable[[Stage, Oasis], object] | None = None


def inconsistent_probability(schedule: Schedule, stages: Sequence[Stage], index: int, step: int) -> float:
    """Return the probability of inconsistent degradation at a step of a stage; only steps that see LQ clips count."""
    steps = [0 if stage.trains == "decoder" else stage.steps for stage in stages]
    if not steps[index]:
        return schedule.probability(0)
    return schedule.probability((sum(steps[:index]) + step) / sum(steps))


def train(model: Oasis, run: TrainingRun) -> Oasis:
    """Run the stages in order and return the model with the averaged weights of the last one.

    `run.folder` receives state.pt (resumed from if it exists), log.csv and tensorboard/. A non-finite or diverging loss
    raises UserError, and the last good checkpoint is kept.
    """
    run.folder.mkdir(parents=True, exist_ok=True)
    model.to(run.processes.device).train()
    state = states.load(run.folder, mmap=True)  # the processes of a host share its pages
    if state is not None:
        states.restore_weights(model, state.model)
        if run.processes.is_first:
            log_cached(run.folder, state.stage, len(run.stages))
    for index, stage in enumerate(run.stages):  # validate all stages before hours of training
        Objective(model, stage, run.features, run.encoder)
        make_corpus(run, index)
    for index, stage in enumerate(run.stages):
        if state is None or index >= state.stage:
            trainer = Trainer(model, run, index, stage, state if state is not None and state.step else None)
            state = None
            trainer.run_stage()
            del trainer
            limits.release_memory()  # the optimiser's state must go before the next stage allocates its own
    return model.eval()


def make_corpus(run: TrainingRun, index: int, start: int = 0) -> Corpus:
    """Return a stage's batches from number `start` on; raise UserError if the source lacks suitable crops."""
    return Corpus(
        run.source,
        run.stages[index].sizes,
        seed=run.seed + index,
        # No lambda: the loader's process gets it pickled, because Python 3.14 does not fork.
        probability=partial(inconsistent_probability, run.schedule, run.stages, index),
        start=start,
        rank=run.processes.rank,
        world=run.processes.world,
        pixels=run.stages[index].compares_pixels,
    )


class Trainer:
    """Trains one stage, from its first step or from a checkpoint."""

    def __init__(
        self, model: Oasis, run: TrainingRun, index: int, stage: Stage, state: states.TrainingState | None
    ) -> None:
        self.model = model
        self.run = run
        self.index, self.stage = index, stage
        self.processes = run.processes
        self.objective = Objective(model, stage, run.features, run.encoder).to(self.processes.device)
        self.module = self.processes.wrap_for_training(self.objective)
        self.trained = nn.ModuleDict(self.objective.trained_parts())
        self.optimiser = torch.optim.AdamW(
            _parameter_groups(self.trained), lr=stage.learning_rate, betas=(0.9, 0.98), weight_decay=0.01
        )
        self.average = {name: value.detach().clone() for name, value in self.trained.state_dict().items()}
        self.monitor, self.first_step = states.DivergenceMonitor(), 0
        self.started = time.monotonic()
        if state is not None:
            assert state.optimiser is not None
            states.restore_optimiser(self.optimiser, state.optimiser)
            for name, value in self.average.items():
                copy_shard(value, state.average[name])
            self.monitor = states.DivergenceMonitor(**state.watch)  # type: ignore[arg-type]
            self.first_step = state.step
            self.started -= state.seconds  # continue the elapsed time

    def run_stage(self) -> None:
        """Run all steps, then put the averaged weights into the model and save."""
        base = sum(stage.steps for stage in self.run.stages[: self.index])
        log = states.Log(self.run.folder, self.stage, self.first_step, base=base) if self.processes.is_first else None
        last_save, save_interval = time.monotonic(), SAVE_SECONDS
        corpus = make_corpus(self.run, self.index, self.first_step)
        workers = self._loader_processes(corpus)
        for step, batch in zip(range(self.first_step, self.stage.steps), corpus.loader(workers), strict=False):
            row = self.train_step(step, batch)
            self.monitor.check_step(row["loss"], row["norm"], f"stage {self.stage.name}, step {step}")
            if log is not None:
                log.write_step(step, {"seconds": round(time.monotonic() - self.started, 1), **row})
            save_is_due = time.monotonic() - last_save > save_interval and self.monitor.is_healthy
            if self.processes.broadcast_decision(save_is_due) and step + 1 < self.stage.steps:
                started = time.monotonic()
                self._save(step + 1)
                last_save = time.monotonic()
                save_interval = SAVE_SECONDS * max(1.0, last_save - started)
        if log is not None:
            log.close()
        self.optimiser.zero_grad()
        states.restore_weights(self.trained, self.average)
        if self.run.after_stage is not None:
            self.run.after_stage(self.stage, self.model)
        self._save(None)

    def _loader_processes(self, corpus: Corpus) -> int:
        if not memory_estimate.may_fork_loader(self.model.config, self.stage, self.processes.device):
            return 0
        stored_latents = isinstance(corpus.source, Shards) and corpus.source.index["latents"]
        batch = memory_estimate.batch_bytes(self.model.config, self.stage, stored_latents=stored_latents)
        count = memory_estimate.loader_processes(batch, self.processes)
        if not count:
            memory_estimate.warn_of_shared_memory(self.stage, batch)
        return count

    def train_step(self, step: int, batch: Batch) -> dict[str, float]:
        """Run one optimiser step on a batch, and return the row for the log."""
        learning_rate = self.stage.learning_rate * learning_rate_factor(step, self.stage)
        for group in self.optimiser.param_groups:
            group["lr"] = learning_rate * group["pace"]
        self.optimiser.zero_grad(set_to_none=True)
        parts = split_batch(batch, self.stage.accumulate, self.processes.device)
        sums: dict[str, Tensor] = {}
        for number, part in enumerate(parts):
            with self.processes.synchronise_gradients(self.module, last=number + 1 == len(parts)):
                with torch.autocast(part.lq.device.type, torch.bfloat16, enabled=self.run.bf16):
                    losses = self.module(part, self._noise_seeds(step, number, len(part.lq)))
                losses["loss"] = self.objective.weighted_sum(losses)
                (losses["loss"] / len(parts)).backward()
            for name, loss in losses.items():
                sums[name] = sums.get(name, 0) + loss.detach() / len(parts)
        norm = nn.utils.clip_grad_norm_(self.trained.parameters(), self.stage.clip_norm or CLIP_NORM)
        self.optimiser.step()
        self._update_average(min(EMA_DECAY, (step + 1) / (step + 10)))
        means = self.processes.average_losses(sums)
        share = inconsistent_probability(self.run.schedule, self.run.stages, self.index, step)
        return means | {"norm": float(gather_tensor(norm)), "learning_rate": learning_rate, "inconsistent": share}

    def _noise_seeds(self, step: int, part: int, crops: int) -> list[int]:
        """Return a noise seed for each crop of a micro-batch, independent of the number of processes."""
        rank, world = self.processes.rank, self.processes.world
        numbers = (rank + (part * crops + index) * world for index in range(crops))
        sequences = (np.random.SeedSequence((self.run.seed, self.index, step, number)) for number in numbers)
        return [int(sequence.generate_state(1)[0]) for sequence in sequences]

    @torch.no_grad()
    def _update_average(self, decay: float) -> None:
        for name, value in self.trained.state_dict().items():
            self.average[name].lerp_(value, 1 - decay)

    def _save(self, step: int | None) -> None:
        """Save before `step`, or with None the finished stage. All processes must call this."""
        model = dict(self.model.state_dict())
        if step is None:
            state = states.TrainingState(stage=self.index + 1, step=0, seconds=0.0, model=model)
        else:
            state = states.TrainingState(
                stage=self.index,
                step=step,
                seconds=time.monotonic() - self.started,
                model=model,
                optimiser=self.optimiser.state_dict(),
                average=self.average,
                watch=asdict(self.monitor),
            )
        states.save(self.run.folder, state, self.processes)


def learning_rate_factor(step: int, stage: Stage) -> float:
    """Return the learning rate's factor: linear warm-up, then a cosine from 1 to 0.1."""
    if step < stage.warmup:
        return (step + 1) / stage.warmup
    progress = (step - stage.warmup) / max(1, stage.steps - stage.warmup)
    return 0.1 + 0.45 * (1 + math.cos(math.pi * progress))


def _parameter_groups(module: nn.Module) -> list[dict[str, Any]]:
    """Group trained weights: matrices, which decay, vectors, and gains of query and key norms, which learn faster."""
    trained = {name: p for name, p in module.named_parameters() if p.requires_grad}
    gains = {name: p for name, p in trained.items() if name.endswith(("query_norm.weight", "key_norm.weight"))}
    matrices = [p for p in trained.values() if p.ndim >= 2]
    vectors = [p for name, p in trained.items() if p.ndim < 2 and name not in gains]
    groups: list[dict[str, Any]] = [
        {"params": matrices, "pace": 1.0},
        {"params": vectors, "pace": 1.0, "weight_decay": 0.0},
        {"params": list(gains.values()), "pace": GAIN_RATE_FACTOR, "weight_decay": 0.0},
    ]
    return [group for group in groups if group["params"]]


def micro_batch_count(crops: int, parts: int) -> int:
    """Return into how many parts `split_batch` splits a process's share of a batch."""
    return next(count for count in range(min(parts, crops), crops + 1) if crops % count == 0)


def split_batch(batch: Batch, parts: int, device: str) -> list[Batch]:
    """Split a batch into at least `parts` equal micro-batches, or into single crops if there are fewer."""
    count = micro_batch_count(len(batch.lq), parts)
    sides = [[None] * count if side is None else side.to(device, non_blocking=True).chunk(count) for side in batch]
    return [Batch(*part) for part in zip(*sides, strict=True)]
