"""FP8 (E4M3) linear layers with row-wise scales: one matrix product in fp8 hardware."""

import functools
from collections.abc import Callable
from typing import NamedTuple

import torch
from jaxtyping import Float
from torch import Tensor, nn

from oasis.errors import UserError
from oasis.model.oasis import Oasis

E4M3_MAX = 448.0
"""The largest number of float8_e4m3fn."""
CAPABILITY = (8, 9)
"""Lowest compute capability of CUDA devices that multiply fp8."""
MULTIPLE = 16
"""`torch._scaled_mm` needs weights whose sides are multiples of this."""
LAYERS = (
    *(f"self_attention.{name}" for name in ("query", "key", "value", "output")),
    *(f"cross_attention.{name}" for name in ("query", "output")),  # its keys and values are constants
    "mlp.up",
    "mlp.down",
)
"""Linear layers of a block that read tokens."""


class Quantised(NamedTuple):
    """Numbers in fp8, and a factor for each row (the last axis)."""

    values: Float[Tensor, "*rows c"]
    scale: Float[Tensor, "*rows 1"]


def quantise_rows(x: Float[Tensor, "*rows c"]) -> Quantised:
    """Round to fp8, with float32 scales that map the largest number of each row to the largest of fp8."""
    values = x.to(torch.float32)
    scale = (values.abs().amax(dim=-1, keepdim=True) / E4M3_MAX).clamp(min=torch.finfo(torch.float32).tiny)
    return Quantised((values / scale).to(torch.float8_e4m3fn), scale)


class Fp8Linear(nn.Module):
    """The parameters of a layer: weights in fp8 with a scale for each output, and the unchanged bias."""

    weight: Float[Tensor, "o i"]
    scale: Float[Tensor, "o 1"]

    def __init__(self, linear: nn.Linear) -> None:
        super().__init__()
        weight, scale = quantise_rows(linear.weight.detach())
        self.register_buffer("weight", weight)
        self.register_buffer("scale", scale)
        self.bias = linear.bias


class Scaled(Fp8Linear):
    """Multiplies through `torch._scaled_mm`; for inference in bfloat16."""

    def forward(self, x: Float[Tensor, "*rows i"]) -> Float[Tensor, "*rows o"]:
        """Map the last axis; the output is bfloat16."""
        quantise = _compiled_quantise_rows() if x.is_cuda else quantise_rows
        rows = quantise(x.flatten(0, -2))
        product = torch._scaled_mm(
            rows.values,
            self.weight.t(),  # column-major, as the hardware needs it
            scale_a=rows.scale,
            scale_b=self.scale.t(),
            bias=self.bias,
            out_dtype=torch.bfloat16,
        )
        return product.unflatten(0, x.shape[:-1])


@functools.cache
def _compiled_quantise_rows() -> Callable[[Tensor], Quantised]:
    """Return `quantise_rows` as one kernel: separate steps move 31 bytes per number, and take longer than fp8 saves."""
    return torch.compile(quantise_rows, fullgraph=True)


def use_fp8(model: Oasis) -> Oasis:
    """Put the linear layers of every block into fp8, and return `model`, which must then stay where it is.

    UserError without fp8 hardware, in other dtypes than bfloat16, and for sides that are no multiples of 16.
    """
    device, dtype = model.prompt.device, model.prompt.dtype
    if device.type != "cuda" or torch.cuda.get_device_capability(device) < CAPABILITY:
        device_name = device.type if device.type != "cuda" else torch.cuda.get_device_name(device)
        capability = ".".join(map(str, CAPABILITY))
        raise UserError(
            f"FP8 needs a CUDA device with compute capability {capability} or higher, but this model is on "
            f"{device_name}; run it without FP8"
        )
    if dtype != torch.bfloat16:
        name = str(dtype).removeprefix("torch.")
        raise UserError(f"FP8 layers output bfloat16, but this model runs in {name}; convert it to bfloat16 first")
    sides = {model.config.dit.dim, model.config.dit.ffn_dim}
    if any(side % MULTIPLE for side in sides):
        raise UserError(
            f"model {model.config.name!r} has layers with {', '.join(map(str, sorted(sides)))} channels, but FP8 "
            f"needs multiples of {MULTIPLE}; run it without FP8"
        )
    return replace_linear_layers(model, Scaled)


def replace_linear_layers(model: Oasis, kind: Callable[[nn.Linear], Fp8Linear]) -> Oasis:
    """Replace the linear layers of every block, and return `model`."""
    for block in model.dit.blocks:
        for name in LAYERS:
            block.set_submodule(name, kind(block.get_submodule(name)))  # type: ignore[arg-type]
    return model


def uses_fp8(model: Oasis) -> bool:
    """Return whether a model's layers are in fp8."""
    return any(isinstance(module, Fp8Linear) for module in model.dit.modules())
