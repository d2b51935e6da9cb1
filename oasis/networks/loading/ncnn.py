"""Read weights in ncnn's format, in which many upscalers are distributed at half the usual size.

The file stores the layers in order. A convolution is a tag, its kernel in half precision, and its bias in single
precision; other parameters are in single precision. ncnn lists the layers in a second file, which is not needed here:
for the wrong network, the sizes or the tags do not match.
"""

import io
from pathlib import Path

import numpy as np
import torch
from torch import Tensor, nn

from oasis.errors import UserError

SUFFIX = ".bin"
HALF = (0x01306B47).to_bytes(4, "little")
"""The tag before a kernel in half precision."""


def read_weights(path: Path, network: nn.Module) -> dict[str, Tensor]:
    """Return the state dict of `network` from an ncnn file. Raises UserError if the file does not fit."""
    content = io.BytesIO(path.read_bytes())
    state = {}

    def read_tensor(tensor: Tensor, kind: str) -> Tensor:
        numbers = content.read(tensor.numel() * np.dtype(kind).itemsize)
        if len(numbers) < tensor.numel() * np.dtype(kind).itemsize:
            raise UserError(f"{path} does not contain the weights of this network: the file is truncated")
        return torch.from_numpy(np.frombuffer(numbers, kind).astype(np.float32)).view(tensor.shape)

    for name, layer in network.named_modules():
        if isinstance(layer, nn.Conv2d):
            start = content.tell()
            if content.read(len(HALF)) != HALF:
                raise UserError(
                    f"{path} does not contain the weights of this network: expected a half-precision convolution at "
                    f"byte {start}"
                )
            state[f"{name}.weight"] = read_tensor(layer.weight, "<f2")
            content.seek(-content.tell() % 4, io.SEEK_CUR)
            assert layer.bias is not None
            state[f"{name}.bias"] = read_tensor(layer.bias, "<f4")
        else:  # slopes of an activation, or constants
            for key, tensor in layer.named_parameters(name, recurse=False):
                state[key] = read_tensor(tensor, "<f4")
    if rest := content.read():
        raise UserError(f"{path} does not contain the weights of this network: {len(rest)} bytes are left over")
    return state
