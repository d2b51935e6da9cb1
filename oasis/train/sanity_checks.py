"""Sanity checks before a long run from pretrained weights. They leave the weights unchanged."""

import contextlib
import itertools
import json
import shutil
from collections.abc import Iterator, Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path
from statistics import fmean
from typing import Any

import torch
from einops import reduce

from oasis.core import files
from oasis.core.progress import logger
from oasis.core.runs import limits
from oasis.core.runs.timing.rounds import wall_clock
from oasis.errors import UserError
from oasis.model.oasis import Oasis
from oasis.model.wan_decoder import WanDecoder
from oasis.train import state
from oasis.train.dataset import Batch
from oasis.train.loop import Trainer, TrainingRun, make_corpus
from oasis.train.parallel import SINGLE_PROCESS
from oasis.train.stages import Stage

RECORD = "trial.json"
_BACKUP = ".trial-weights"
CROPS, STEPS = 8, 200
MAX_DECODING_ERROR = 0.5
"""Maximum MSE of decoded latents at LQ resolution, relative to the variance of the LQ crops."""
MAX_INITIAL_LOSS = 1.5
"""Maximum initial loss, relative to the linear estimate's error. Mistaking velocity for latents gives 2 or more."""
LEARNED = 0.8
"""The loss on `CROPS` crops must fall to this fraction of its initial value and of the linear estimate's error."""
_ADVICE = "Nothing was trained; pass --no-trial to train anyway"


def run_sanity_checks(model: Oasis, run: TrainingRun) -> dict[str, Any]:
    """Run the sanity checks and write trial.json; raise UserError if one fails. All processes must call this."""
    model.to(run.processes.device).train()
    record: dict[str, Any] = {}
    with _restoring_weights(model, run):
        latent_stages = [index for index, stage in enumerate(run.stages) if "latent" in stage.losses]
        if latent_stages:
            record |= _check_latent_training(model, run, latent_stages[0])
        record["seconds_of_step"] = {
            stage.name: _time_step(model, run, index) for index, stage in enumerate(run.stages)
        }
    hours = sum(stage.steps * record["seconds_of_step"][stage.name] for stage in run.stages) / 3600
    _log(f"every stage fits in memory; at the measured step times, the run will take {hours:.2g} hours")
    if run.processes.is_first:
        files.write_text(run.folder / RECORD, json.dumps(record, indent=2) + "\n")
    return record


@contextlib.contextmanager
def _restoring_weights(model: Oasis, run: TrainingRun) -> Iterator[None]:
    """Undo a block's training. The weights wait in a file, because in memory each process would hold a copy."""
    folder = run.folder / _BACKUP
    folder.mkdir(parents=True, exist_ok=True)
    state.save(folder, state.TrainingState(stage=0, step=0, seconds=0.0, model=model.state_dict()), run.processes)
    try:
        yield
    except BaseException:
        if run.processes.world == 1:  # several may have failed at different points, and all of them end
            _restore_from(folder, model)
        raise
    else:
        _restore_from(folder, model)
        run.processes.wait_for_all()
    finally:
        if run.processes.is_first:
            shutil.rmtree(folder, ignore_errors=True)


def _restore_from(folder: Path, model: Oasis) -> None:
    backup = state.load(folder, mmap=True)
    if backup is None:
        raise UserError(f"{folder.parent} differs between the hosts; pass a folder on shared storage as --out")
    state.restore_weights(model, backup.model)
    model.zero_grad()
    limits.release_memory()


def _check_latent_training(model: Oasis, run: TrainingRun, index: int) -> dict[str, float]:
    stage = run.stages[index]
    corpus = make_corpus(run, index)
    batches = [corpus.batch(number) for number in range(-(-CROPS // stage.sizes[0].batch))]
    whole_batch = make_corpus(replace(run, processes=SINGLE_PROCESS), index).batch(0)  # so all processes agree
    record = {"decoding_error": _check_decoding(model, run, whole_batch)} if isinstance(model.vae, WanDecoder) else {}
    short_stage = replace(stage, steps=STEPS, warmup=min(stage.warmup, 10), losses={"latent": 1.0})
    with _reporting_out_of_memory(stage):
        return record | _overfit(Trainer(model, run, index, short_stage, None), batches)


@torch.no_grad()
def _check_decoding(model: Oasis, run: TrainingRun, batch: Batch) -> float:
    """Return the error of decoded latents; the first frame of each crop tells enough."""
    lq = batch.lq[:, :, :1].to(model.device)
    if batch.latents is not None:
        latents = batch.latents[:, :, :1].to(model.device)
    else:
        assert run.encoder is not None  # a run with neither latents nor encoder was rejected earlier
        latents = run.encoder.encode(batch.clean[:, :, :1].to(model.device))
    decoded = model.run_decoder(latents, lq)
    small = reduce(decoded, "b c t (h fh) (w fw) -> b c t h w", "mean", fh=model.scale, fw=model.scale)
    error = float((small - lq).square().mean() / lq.var())
    if not error <= MAX_DECODING_ERROR:
        raise UserError(
            f"trial: the latents do not decode to their crops (the error is {error:.2g} times their variance, and the "
            f"limit is {MAX_DECODING_ERROR}). Check that --encoder is the VAE of this model. {_ADVICE}"
        )
    _log(f"the latents decode to their crops with an error of {error:.1%} of their variance")
    return error


def _overfit(trainer: Trainer, batches: Sequence[Batch]) -> dict[str, float]:
    """Check the first loss, then train on the same batches until the loss has fallen."""
    errors: list[float] = []  # relative to the linear estimate's error
    for step, batch in zip(range(STEPS), itertools.cycle(batches)):
        errors.append(1 - trainer.train_step(step, batch)["explained"])
        if len(errors) < len(batches):
            continue
        first, last = (sum(part) / len(batches) for part in (errors[: len(batches)], errors[-len(batches) :]))
        if len(errors) == len(batches):
            _check_start(first)
        if last <= LEARNED * min(first, 1):
            _log(
                f"the model can overfit {CROPS} crops: after {step + 1} steps, the loss is {last:.2f} times the error "
                "of the linear estimate"
            )
            return {"first_loss": first, "last_loss": last, "steps": step + 1}
    raise UserError(
        f"trial: the model failed to overfit {CROPS} crops in {STEPS} steps (the loss is {last:.2f} times the error "
        f"of the linear estimate, and the limit is {LEARNED * min(first, 1):.2f}). Check the learning rate. {_ADVICE}"
    )


def _check_start(first: float) -> None:
    if not first <= MAX_INITIAL_LOSS:
        raise UserError(
            f"trial: the initial loss is {first:.2f} times the error of the linear estimate, and the limit is "
            f"{MAX_INITIAL_LOSS:g}. Check that these are text-to-video Wan2.1 weights and that the routing is not too "
            f"aggressive. {_ADVICE}"
        )
    _log(f"the initial loss is {first:.2f} times the error of the linear estimate")


def _time_step(model: Oasis, run: TrainingRun, index: int) -> float:
    """Return the mean seconds per step of a stage, after a warm-up step."""
    stage = run.stages[index]
    corpus = make_corpus(run, index)
    batches = [corpus.batch(number) for number in range(len(stage.sizes))]
    limits.release_memory()  # of the previous check's optimiser
    with _reporting_out_of_memory(stage):
        trainer = Trainer(model, run, index, stage, None)
        trainer.train_step(0, batches[0])
        clock = wall_clock(run.processes.device)  # not `measure`, which turns off the TF32 that training uses
        return fmean(clock(partial(trainer.train_step, 0, batch)) for batch in batches)


@contextlib.contextmanager
def _reporting_out_of_memory(stage: Stage) -> Iterator[None]:
    try:
        yield
    except torch.OutOfMemoryError as error:
        raise UserError(
            f"trial: stage {stage.name} does not fit in device memory with 'accumulate' {stage.accumulate}; increase "
            "it in a copy of stages.json, and pass that copy as --stages with a new --out. Nothing was trained"
        ) from error


def _log(text: str) -> None:
    if not torch.distributed.is_initialized() or torch.distributed.get_rank() == 0:
        logger.info(f"trial: {text}")
