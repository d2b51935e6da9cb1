"""Resumable optimiser loop for short CPU runs: Muon for matrices, Adam for other parameters."""

import time
from collections.abc import Callable, Iterable
from pathlib import Path

import torch
from jaxtyping import Float
from torch import Tensor, nn
from tqdm import tqdm

from oasis.core import files
from oasis.errors import UserError

SAVE_SECONDS = 60.0
WARMUP = 30
_MOMENTUM = 0.9
_NEWTON_SCHULZ = (3.4445, -4.7750, 2.0315)  # Jordan et al. 2024, "Muon"
_ADAM_STEP = 0.2  # root mean square of a usual step of Adam, in learning rates (arXiv 2502.16982)


def descend(
    network: nn.Module, loss_of_step: Callable[[int], Tensor], steps: int, learning_rate: float, state_file: Path
) -> list[float]:
    """Train a network and return the loss of every step; `state_file` is written every minute, and resumed from.

    The learning rate warms up, stays, and falls to 0 over the second half. ValueError if the loss is not finite.
    """
    matrices = [weight for weight in network.parameters() if _is_matrix(weight)]
    momenta = [torch.zeros_like(weight) for weight in matrices]
    adam = torch.optim.Adam([weight for weight in network.parameters() if not _is_matrix(weight)], betas=(0.9, 0.98))
    losses: list[float] = []
    if state_file.exists():
        state = torch.load(state_file, weights_only=True)
        network.load_state_dict(state["network"])
        adam.load_state_dict(state["adam"])
        momenta = state["momenta"]
        losses = state["losses"]
    last_save = time.monotonic()
    for step in tqdm(range(len(losses), steps), desc=state_file.stem, initial=len(losses), total=steps, unit="step"):
        network.zero_grad()
        loss = loss_of_step(step)
        if not bool(loss.isfinite()):
            raise UserError(
                f"{state_file.stem}, step {step}: the loss is {loss.item()}; training stopped, and the last good "
                "checkpoint is kept"
            )
        torch.autograd.backward(loss)
        nn.utils.clip_grad_norm_(network.parameters(), 1.0)
        rate = learning_rate * min((step + 1) / WARMUP, 1.0, 2 * (1 - step / steps))
        adam.param_groups[0]["lr"] = rate
        adam.step()
        _muon_step(matrices, momenta, rate)
        losses.append(loss.item())
        if time.monotonic() - last_save > SAVE_SECONDS or len(losses) == steps:
            state = {"network": network.state_dict(), "adam": adam.state_dict(), "momenta": momenta, "losses": losses}
            with files.replacing_file(state_file, durable=True) as temporary, open(temporary, "wb") as file:
                torch.save(state, file)
            last_save = time.monotonic()
    return losses


def _is_matrix(weight: Tensor) -> bool:
    return 1 < len(weight) < weight.numel()


@torch.no_grad()
def _muon_step(matrices: Iterable[Tensor], momenta: Iterable[Tensor], rate: float) -> None:
    """Move along the orthogonalised momentum; torch's Muon takes no convolutions, and its bfloat16 is slow here."""
    for weight, momentum in zip(matrices, momenta, strict=True):
        if weight.grad is None:
            continue
        momentum.lerp_(weight.grad, 1 - _MOMENTUM)
        direction = _orthogonalised(weight.grad.lerp(momentum, _MOMENTUM).flatten(1))
        weight.sub_(direction.reshape_as(weight), alpha=rate * _ADAM_STEP * max(direction.shape) ** 0.5)


def _orthogonalised(matrix: Float[Tensor, "rows columns"]) -> Float[Tensor, "rows columns"]:
    """Return the matrix with all singular values near 1."""
    if matrix.shape[0] > matrix.shape[1]:
        return _orthogonalised(matrix.T).T
    linear, cubic, quintic = _NEWTON_SCHULZ
    matrix = matrix / matrix.norm().clamp(min=1e-12)
    for _ in range(5):
        gram = matrix @ matrix.T
        matrix = linear * matrix + (cubic * gram + quintic * gram @ gram) @ matrix
    return matrix
