"""The data sheets of GPUs, which are YAML files."""

import math
import re
from dataclasses import dataclass, fields
from pathlib import Path

from oasis.errors import UserError
from oasis.files.records import Field, parse_file

CARDS = {path.stem: path for path in sorted(Path(__file__).with_name("cards").glob("*.yaml"))}
RESERVED_BYTES = 2**30
"""What the driver, the CUDA context and the libraries are assumed to take of a GPU's memory."""


@dataclass(frozen=True, kw_only=True)
class Gpu:
    """A GPU's data sheet. Tensor rates are dense, and accumulate in float32.

    Attributes:
        bandwidth_gb: Of its memory, in GB/s.
        cache_mib: Its L2 cache.
        product_share: The share of the tensor rates that large convolutions and matrix products reach.
        attention_share: The share of `half_tflops` that FlashAttention-2 reaches.
    """

    title: str
    memory_gib: float
    bandwidth_gb: float
    cache_mib: float
    multiprocessors: int
    clock_ghz: float
    half_tflops: float
    tf32_tflops: float
    float32_tflops: float
    product_share: float = 0.75
    attention_share: float = 0.62

    def holds(self, peak_bytes: float) -> bool:
        """Return whether tensors of this size fit."""
        return peak_bytes + RESERVED_BYTES <= self.memory_gib * 2**30


def load_gpu(name: "str | Path | Gpu") -> Gpu:
    """Return a known GPU, such as "RTX 4090" or "a100", or that of a YAML file. Raises UserError for any other."""
    if isinstance(name, Gpu):
        return name
    if str(name).lower().endswith((".yaml", ".yml")):
        return parse_file(Path(name).expanduser(), _parse)
    key = re.sub(r"[\s_-]", "", str(name).lower())
    if path := CARDS.get(key) or CARDS.get(f"rtx{key}"):
        return parse_file(path, _parse)
    raise UserError(f"the GPU {name!r} is unknown; choose from {', '.join(CARDS)}, or pass a YAML file like theirs")


def _parse(content: Field) -> Gpu:
    gpu = content.as_dataclass(Gpu, optional=("product_share", "attention_share"))
    for field in fields(Gpu)[1:]:
        if not 0 < (value := getattr(gpu, field.name)) < math.inf:
            Field(field.name, value).refuse("a positive number")
    return gpu
