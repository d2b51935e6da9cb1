"""Record a compact trace of a run's attention outputs, for regression tests of generated videos."""

import functools
from pathlib import Path

import numpy as np
import torch
from jaxtyping import Float
from torch import Tensor

from oasis.attention.calls import AttentionCall
from oasis.core import files
from oasis.errors import UserError

SIGNS = 8
"""Each attention output is projected to SIGNS x SIGNS values."""
STEPS = 4
"""The number of steps traced; later steps mostly reflect accumulated differences."""


class AttentionTrace:
    """An observer for `watch` that writes a trace, which `oasis verify --references` compares.

        trace = heads.AttentionTrace()
        with heads.watch(pipe.transformer, trace):
            video = pipe(prompt, generator=seeded).frames[0]
        trace.write("new/PROMPT.attention.npz")

    Outputs are projected onto fixed random signs, which approximately preserves the distance between them.
    Only the first `STEPS` timesteps are kept.
    """

    def __init__(self) -> None:
        self.names: list[str] = []
        self.values: list[Float[np.ndarray, "numbers"]] = []

    @torch.no_grad()
    def __call__(self, call: AttentionCall) -> Tensor | None:
        """Trace one attention call over the video; the model's output is unchanged."""
        if call.layer is None or call.step >= STEPS:
            return None
        output = call.output()
        tokens, channels = output.shape[2], output.shape[1] * output.shape[3]
        flat = output.transpose(1, 2).reshape(-1, tokens, channels).float()
        left, right = _random_signs(tokens, flat.device), _random_signs(channels, flat.device)
        projected = (left.T @ flat @ right).flatten() / SIGNS
        self.names.append(f"step {call.step}, layer {call.layer} ({call.module})")
        self.values.append(projected.cpu().numpy())
        return None

    def write(self, path: Path | str) -> None:
        """Write the trace atomically.

        Args:
            path: The .npz file.

        Raises:
            UserError: If no attention over a video was recorded.
        """
        if not self.values:
            raise UserError(
                f"cannot write {path}, because no attention over a video was recorded; run the model inside `with "
                "heads.watch(model, trace):` first"
            )
        with files.replacing_file(Path(path)) as temporary, temporary.open("wb") as file:
            np.savez_compressed(file, names=np.array(self.names), values=np.stack(self.values))


@functools.lru_cache(maxsize=16)
def _random_signs(count: int, device: torch.device) -> Float[Tensor, "count signs"]:
    bits = np.random.PCG64(count).random_raw(count)  # equal in all versions of NumPy
    signs = (bits[:, None] >> np.arange(SIGNS, dtype=np.uint64)) & np.uint64(1)
    return torch.from_numpy(signs.astype(np.float32) * 2 - 1).to(device)
