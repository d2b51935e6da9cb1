"""Fine-tune a reduced model to imitate the original on the calibration clips."""

import copy

import torch
from torch import Tensor, nn
from tqdm import tqdm

from oasis.core.runs.gradients import NoGradient
from oasis.core.runs.seeding import seeded
from oasis.networks.inference import forward_clip
from oasis.redundancy.inputs.original_model import OriginalModel

LEARNING_RATE = 2e-3
"""As a share of each tensor's root mean square, because published networks scale their layers very differently."""
SIDE, FRAMES = 32, 3


def distil(network: OriginalModel, student: nn.Module, steps: int) -> None:
    """Train `student` in place, on flipped crops; its weights stay as they were if that does not lower its error.

    Raises:
        NoGradient: If the student cannot be trained.
    """
    inputs = network.inputs()
    targets = [forward_clip(network.model, lq) for lq in inputs]

    def error() -> float:
        return sum(
            float((forward_clip(student, lq) - target).square().mean())
            for lq, target in zip(inputs, targets, strict=True)
        )

    before, initial = error(), copy.deepcopy(student.state_dict())
    weights = [weight for weight in student.parameters() if weight.is_floating_point()]
    groups = [{"params": [weight], "lr": LEARNING_RATE * float(weight.square().mean().sqrt())} for weight in weights]
    optimizer = torch.optim.Adam(groups)
    schedule = torch.optim.lr_scheduler.LambdaLR(optimizer, lambda step: min((step + 1) / 10, 1 - step / steps))
    with seeded(network.options.seed), torch.enable_grad():
        student.requires_grad_(True)
        for step in tqdm(range(steps), desc="distilling", unit="step", leave=False):
            lq = _augmented(inputs[step % len(inputs)])
            with seeded():
                loss = (student(lq) - forward_clip(network.model, lq)).square().mean().add(1e-12).sqrt()
            if not loss.requires_grad:
                raise NoGradient("--finetune needs gradients; remove torch.no_grad() from the model's forward")
            loss.backward()
            optimizer.step()
            optimizer.zero_grad()
            schedule.step()
        student.requires_grad_(False)
    if not error() < before:
        student.load_state_dict(initial)


def _augmented(lq: Tensor) -> Tensor:
    """Return a random crop, flipped at random in time and space, sometimes transposed."""
    for dim, max_size in ((2, FRAMES), (3, SIDE), (4, SIDE)):
        size = min(max_size, lq.shape[dim])
        lq = lq.narrow(dim, int(torch.randint(lq.shape[dim] - size + 1, ())), size)
        lq = lq.flip(dim) if torch.rand(()) < 0.5 else lq
    return (lq.mT if torch.rand(()) < 0.5 else lq).contiguous()
