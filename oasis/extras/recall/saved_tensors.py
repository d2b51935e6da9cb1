"""Read attention calls from files of saved queries, keys and values."""

import re
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Literal, TypeAlias

import torch.nn.functional as F
from torch import Tensor

from oasis.attention.positions.tokens import Tokens
from oasis.errors import UserError
from oasis.heads import AttentionCall
from oasis.model import tensors

Layout: TypeAlias = Literal["hnd", "nhd"]
SUFFIXES = (".safetensors", ".pt", ".pth")
_NAME = re.compile(r"(?i)(.*?)(?:^|(?<=[^a-z]))(q|k|v|query|key|value)$")
_STEP, _LAYER = re.compile(r"(?i)step\D?(\d+)"), re.compile(r"(?i)(?:layer|block)s?\D?(\d+)")


def read_calls(
    path: Path, tokens: Tokens | None = None, layout: Layout = "hnd", device: str = "cpu"
) -> Iterator[AttentionCall]:
    """Yield the attention calls in a file or folder, ordered by step and layer, loading one file at a time.

    A file holds tensors q, k and v, or several such triples with names like `step3.layer7.q`. Step and layer numbers
    are parsed from the tensor and file names; unnumbered layers are counted in order. `layout` is the order of the
    head, token and channel axes, which may follow a batch axis. Raises `UserError` for an invalid file.
    """
    paths = [path] if path.is_file() else [file for file in sorted(path.iterdir()) if file.suffix in SUFFIXES]
    if not paths:
        raise UserError(
            f"{path}: contains no file of queries, keys and values; supported formats are {', '.join(SUFFIXES)}"
        )
    numbered = sorted((_numbers_in(file.stem), file) for file in paths)
    counts: dict[int, int] = {}
    for _, file in numbered:
        triples = _read_triples(file)
        for prefix in sorted(triples, key=_numbers_in):
            where = f"{file}: {prefix}".rstrip(": .")
            step, layer = _numbers_in(f"{file.stem}.{prefix}")
            query, key, value = (_arrange(triples[prefix][name], layout, where).to(device) for name in "qkv")
            layer = counts.get(step, 0) if layer < 0 else layer
            yield _make_call(query, key, value, where, max(step, 0), layer, tokens)
            counts[step] = counts.get(step, 0) + 1


def _read_triples(file: Path) -> dict[str, dict[str, Tensor]]:
    """Return q, k and v grouped by name prefix. Raises `UserError` if there is no triple or one is incomplete."""
    triples: dict[str, dict[str, Tensor]] = {}
    for name, tensor in tensors.read(file).items():
        if match := _NAME.match(name):
            triples.setdefault(match[1], {})[match[2][0].lower()] = tensor
    if not triples or any(len(triple) < 3 for triple in triples.values()):
        raise UserError(
            f"{file}: must contain tensors named q, k and v, or several such triples, named like step3.layer7.q"
        )
    return triples


def _numbers_in(name: str) -> tuple[int, int]:
    """Parse the step and layer numbers from a name; a missing number is -1."""
    step, layer = _STEP.search(name), _LAYER.search(name)
    return int(step[1]) if step else -1, int(layer[1]) if layer else -1


def _arrange(tensor: Tensor, layout: Layout, where: str) -> Tensor:
    """Return a tensor as "b heads n d"."""
    if tensor.ndim not in (3, 4) or not tensor.is_floating_point():
        raise UserError(
            f"{where} has a {tensor.dtype} tensor of shape {tuple(tensor.shape)}; expected floats with the axes "
            "heads, tokens and channels, optionally after a batch axis"
        )
    tensor = tensor if tensor.ndim == 4 else tensor[None]
    return tensor if layout == "hnd" else tensor.transpose(1, 2)


def _make_call(
    query: Tensor, key: Tensor, value: Tensor, where: str, step: int, layer: int, tokens: Tokens | None
) -> AttentionCall:
    """Build an attention call, repeating keys and values for grouped-query attention."""
    groups, rest = divmod(query.shape[1], key.shape[1])
    key, value = (x.repeat_interleave(max(groups, 1), dim=1) if groups != 1 else x for x in (key, value))
    count = query.shape[2]
    if rest or query.shape != key.shape or value.shape[:3] != key.shape[:3]:
        shapes = ", ".join(str(tuple(x.shape)) for x in (query, key, value))
        raise UserError(
            f"{where}: q, k and v have the shapes {shapes} (batch, heads, tokens, channels), but self-attention needs "
            "equal sizes; if tokens come before heads, pass --layout nhd"
        )
    if tokens is not None and tokens.count != count:
        raise UserError(f"{where}: has {count} tokens, but --tokens describes {tokens.count}")
    return AttentionCall(
        module=where,
        layer=layer,
        forward=step,
        step=step,
        query=query,
        key=key,
        value=value,
        tokens=tokens,
        scale=query.shape[-1] ** -0.5,
        compute=partial(F.scaled_dot_product_attention, query, key, value),
    )


def parse_tokens(text: str) -> Tokens:
    """Parse a sequence layout such as `text=256,video=13x30x45`. Raises `UserError` if it is malformed."""
    parts = dict(part.partition("=")[::2] for part in text.split(","))
    if not all(re.fullmatch(r"\d+(x\d+x\d+)?", size) for size in parts.values()):
        raise UserError(
            f"--tokens is {text!r}; list the parts of the sequence in order, such as text=256,video=13x30x45"
        )
    sizes = {kind: tuple(map(int, size.split("x"))) for kind, size in parts.items()}
    return Tokens.of({kind: size if len(size) == 3 else size[0] for kind, size in sizes.items()})
