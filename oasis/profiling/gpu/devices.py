"""The data sheets of GPUs, which are YAML files."""

import math
import re
from dataclasses import MISSING, fields
from pathlib import Path

from oasis.core.files.records import Field, parse_file
from oasis.errors import UserError
from oasis.profiling.data_sheet import Gpu

CARDS = {path.stem: path for path in sorted(Path(__file__).with_name("cards").glob("*.yaml"))}
_OPTIONAL = tuple(field.name for field in fields(Gpu) if field.default is not MISSING)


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


def load_gpus(names: str) -> list[Gpu]:
    """Return the GPUs of a comma-separated list. Raises UserError if one is unknown."""
    listed = [names] if Path(names).expanduser().is_file() else [name.strip() for name in names.split(",")]
    return list(dict.fromkeys(map(load_gpu, filter(None, listed) if any(listed) else [names])))


def _parse(content: Field) -> Gpu:
    gpu = content.as_dataclass(Gpu, optional=_OPTIONAL)
    for field in fields(Gpu)[1:]:
        value = getattr(gpu, field.name)
        if value is not None and not 0 < value < math.inf:
            Field(field.name, value).refuse("a positive number")
    return gpu
