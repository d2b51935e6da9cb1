"""Training checkpoints and logs, and the check that stops a run when the loss diverges."""

import csv
import io
import math
import pickle
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, BinaryIO

import pandas as pd
import torch
from torch import Tensor, nn
from torch._subclasses.fake_tensor import FakeTensorMode
from torch.distributed.tensor import DTensor
from torch.utils._pytree import tree_leaves, tree_map_only
from tqdm import tqdm

from oasis.core import files
from oasis.errors import UserError
from oasis.train.parallel import SINGLE_PROCESS, Processes, copy_shard, shards_on_first
from oasis.train.stages import LOSSES, Stage

FILE = "state.pt"
COLUMNS = ("stage", "step", "seconds", "learning_rate", "norm", "inconsistent", "loss", *LOSSES, "explained")
LOG_EVERY = 10
SMOOTHING = 0.05
SETTLING_STEPS = 50  # steps before the average is trusted
DIVERGENCE_FACTOR, UNHEALTHY_FACTOR = 4.0, 1.5


@dataclass(kw_only=True)
class TrainingState:
    """A checkpoint; its file holds unsharded tensors. Between stages it has no optimiser state or weight average."""

    stage: int
    step: int
    seconds: float
    model: dict[str, Tensor]
    optimiser: dict[str, Any] | None = None
    average: dict[str, Tensor] = field(default_factory=dict)
    watch: dict[str, float] = field(default_factory=dict)


def save(folder: Path, state: TrainingState, processes: Processes = SINGLE_PROCESS) -> None:
    """Write the state atomically: a full disk, a killed process or a power failure leaves the one before.

    All processes must call this. The tensors stay on their devices, and the first process writes one at a time.
    """
    content = vars(state)
    if processes.is_first:
        _write(folder, content)
    elif _is_sharded(content):
        for tensor in _tensors_in(content):
            list(shards_on_first(tensor))
    processes.wait_for_all()


def _write(folder: Path, content: dict[str, Any]) -> None:
    try:
        with files.replacing_file(folder / FILE, durable=True) as temporary, open(temporary, "wb") as file:
            if _is_sharded(content):
                _write_sharded(content, file)
            else:
                torch.save(content, file)
    except RuntimeError as error:  # torch raises this in place of the file's OSError
        raise OSError(
            f"{folder / FILE}: the checkpoint could not be written ({error}); the previous one is kept"
        ) from error


def _tensors_in(content: dict[str, Any]) -> list[Tensor]:
    return [leaf for leaf in tree_leaves(content) if isinstance(leaf, Tensor)]


def _is_sharded(content: dict[str, Any]) -> bool:
    return any(isinstance(tensor, DTensor) for tensor in _tensors_in(content))


def _write_sharded(content: dict[str, Any], file: BinaryIO) -> None:
    """Let `torch.save` leave gaps for the full tensors, and fill them shard by shard.

    `torch.distributed.checkpoint` would write a second format, whose metadata can run code when it is read.
    """
    with FakeTensorMode():
        outline = tree_map_only(Tensor, lambda tensor: torch.empty(tensor.shape, dtype=tensor.dtype), content)
    with torch.serialization.skip_data(materialize_fake_tensors=True):
        torch.save(outline, file)
    file.flush()
    with FakeTensorMode():
        gaps: list[Any] = _tensors_in(torch.load(file.name, weights_only=True))
    for tensor, gap in zip(_tensors_in(content), gaps, strict=True):
        file.seek(gap.untyped_storage()._checkpoint_offset)
        for shard in shards_on_first(tensor):
            file.write(shard.cpu().contiguous().view(-1).view(torch.uint8).numpy().data)


def remove_unfinished(folder: Path) -> None:
    """Remove what a process that was killed during `save` left behind. The caller must hold the folder's lock."""
    for path in folder.glob(f".state.{'[0-9a-f]' * 8}.pt"):
        path.unlink()


def load(folder: Path, *, mmap: bool = False) -> TrainingState | None:
    """Read the state of a run that was interrupted, if there is one; never runs code from the file."""
    path = folder / FILE
    if not path.exists():
        return None
    try:
        return TrainingState(**torch.load(path, weights_only=True, map_location="cpu", mmap=mmap))
    except (RuntimeError, EOFError, TypeError, pickle.UnpicklingError) as error:
        raise UserError(
            f"{path}: not a training checkpoint, or damaged ({error}); restore it from a backup, or start again with "
            "another --out"
        ) from error


def restore_optimiser(optimiser: torch.optim.Optimizer, state: dict[str, Any]) -> None:
    """Load an optimiser's state of whole tensors, sharded as the parameters are."""
    parameters = [parameter for group in optimiser.param_groups for parameter in group["params"]]
    numbers = [number for group in state["param_groups"] for number in group["params"]]
    parameter_of_number = dict(zip(numbers, parameters, strict=True))
    values_of_number = {number: dict(values) for number, values in state["state"].items()}
    for number, values in values_of_number.items():
        parameter = parameter_of_number[number]
        for name, value in values.items():
            if isinstance(value, Tensor):  # always a copy: a mapped file occupies the disk even after it is replaced
                is_moment = value.shape == parameter.shape
                values[name] = copy_shard(torch.empty_like(parameter), value) if is_moment else value.clone()
    optimiser.load_state_dict(state | {"state": values_of_number})


@torch.no_grad()
def restore_weights(module: nn.Module, state: dict[str, Tensor]) -> None:
    """Copy whole tensors into a module's, which may be sharded; names must be the same."""
    tensors = module.state_dict()
    if tensors.keys() != state.keys():
        raise UserError("the checkpoint of this run belongs to a different network; use another --out")
    for name, tensor in tensors.items():
        copy_shard(tensor, state[name])


class Log:
    """Writes every tenth step of a stage.

    `step` is the next one; an interrupted run may have logged later ones, whose rows are dropped.
    """

    def __init__(self, folder: Path, stage: Stage, step: int, *, base: int) -> None:
        from torch.utils.tensorboard import SummaryWriter  # slow to import

        self.path, self.stage, self.base = folder / "log.csv", stage, base
        self._drop_rows_from(step)
        self.board = SummaryWriter(str(folder / "tensorboard"), purge_step=base + step)
        self.progress = tqdm(total=stage.steps, initial=step, desc=stage.name, unit="step", dynamic_ncols=True)

    def write_step(self, number: int, row: Mapping[str, float]) -> None:
        """Update the progress bar, and log every `LOG_EVERY`-th step."""
        if number % LOG_EVERY == 0:
            try:
                self._write_row(number, row)
            except OSError as error:  # a full disk's error has no file name
                raise OSError(error.errno, error.strerror, str(self.path)) from error
            self.progress.set_postfix(loss=f"{row['loss']:.4f}")
        self.progress.update()

    def close(self) -> None:
        """Finish the files."""
        self.progress.close()
        self.board.close()

    def _write_row(self, number: int, row: Mapping[str, float]) -> None:
        values = {"stage": self.stage.name, "step": number, **row}
        texts = {name: f"{value:.6g}" if isinstance(value, float) else value for name, value in values.items()}
        with open(self.path, "a", newline="", encoding="utf-8") as file:
            csv.DictWriter(file, COLUMNS, lineterminator="\n").writerow(texts)
        for name, value in row.items():
            self.board.add_scalar(f"{self.stage.name}/{name}", value, self.base + number)

    def _drop_rows_from(self, step: int) -> None:
        text = self.path.read_text(encoding="utf-8") if self.path.exists() else "stage,step\n"
        whole_lines = io.StringIO(text[: text.rfind("\n") + 1])  # a full disk cuts the last one off
        rows = pd.read_csv(whole_lines, dtype=str, keep_default_na=False)
        dropped = (rows["stage"] == self.stage.name) & (rows["step"].astype(int) >= step)
        with files.replacing_file(self.path) as temporary:
            rows[~dropped].reindex(columns=COLUMNS, fill_value="").to_csv(temporary, index=False, lineterminator="\n")


@dataclass
class DivergenceMonitor:
    """A running average of a stage's loss and its lowest value.

    A loss that is not finite, or an average `DIVERGENCE_FACTOR` times the lowest, ends the run; above
    `UNHEALTHY_FACTOR` times no state is saved.
    """

    average: float = 0.0
    lowest: float = math.inf
    steps: int = 0

    def check_step(self, loss: float, norm: float, where: str) -> None:
        """Add a step's loss and norm of gradients; ValueError if the run must stop."""
        for name, value in (("loss", loss), ("gradient norm", norm)):
            if not math.isfinite(value):
                raise UserError(
                    f"{where}: the {name} is {value}; training stopped, and the last good checkpoint is kept"
                )
        self.steps += 1
        self.average += max(SMOOTHING, 1 / self.steps) * (loss - self.average)
        if self.steps < SETTLING_STEPS:
            return
        self.lowest = min(self.lowest, self.average)
        if self.average > DIVERGENCE_FACTOR * self.lowest:
            raise UserError(
                f"{where}: the loss has risen to {self.average:.3g}, {DIVERGENCE_FACTOR:g} times its lowest average, "
                "so training has diverged; the last good checkpoint is kept. Try a lower learning rate"
            )

    @property
    def is_healthy(self) -> bool:
        """Whether the current weights are good enough to checkpoint."""
        return self.steps < SETTLING_STEPS or self.average <= UNHEALTHY_FACTOR * self.lowest
