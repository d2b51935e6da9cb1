"""Read and write state dicts: .safetensors, single or sharded, and .pth. No code in a file is ever run."""

import errno
import json
import os
import pickle
import re
from collections.abc import Mapping
from pathlib import Path

import torch
from safetensors import SafetensorError
from safetensors.torch import load_file, save_file
from torch import Tensor

from oasis.attention.capture.weights import sha256_of_files
from oasis.core import files
from oasis.core.files.pth import read_pth
from oasis.core.files.records import Field, parse_file
from oasis.errors import UserError

WEIGHTS, INDEX = "model.safetensors", "model.safetensors.index.json"
SHARD_BYTES = 5 * 10**9
"""Largest file that is written; some file systems and model hosts refuse larger ones."""
_INDICES = "*.safetensors.index.json"
_SHARDS = re.compile(r"model-\d{5}-of-\d{5}\.safetensors")
_KINDS = ("*.safetensors", "*.pth", "*.pt")
_READABLE = ".safetensors, .safetensors.index.json or .pth"


def weight_files(path: Path) -> list[Path]:
    """Return the files that `read` reads, an index first; UserError if a folder has several candidates."""
    path = Path(path)
    if path.is_dir():
        path = _single_weights_file(path)
    if not path.is_file():
        raise FileNotFoundError(f"{path}: no such file")
    if ".safetensors.index." in path.name:  # diffusers puts the name of a variant before .json
        return [path, *(path.parent / name for name in sorted(set(parse_file(path, _parse_index)[0].values())))]
    if path.suffix not in (".safetensors", ".pth", ".pt"):
        raise UserError(f"{path}: weights can only be read from {_READABLE} files, because other formats can run code")
    return [path]


def read(path: Path) -> dict[str, Tensor]:
    """Read the tensors of a file, of the shards behind an index, or of a folder that holds one of these, by name.

    Tensors are mapped, so a file enters memory as far as it is used. A shard must hold exactly what its index says, and
    where the index names a SHA-256 (those that `write` makes), have it. FileNotFoundError and UserError name the file.
    """
    first, *shards = weight_files(path)
    if not shards:
        return _read_safetensors(first) if first.suffix == ".safetensors" else _read_pth(first)
    file_of_tensor, hashes = parse_file(first, _parse_index)
    state: dict[str, Tensor] = {}
    for shard in shards:
        expected = {name for name, file in file_of_tensor.items() if file == shard.name}
        state |= _read_shard(shard, first.name, expected, hashes.get(shard.name))
    return state


def _read_shard(shard: Path, index: str, expected: set[str], named_sha256: str | None) -> dict[str, Tensor]:
    """Read a shard, which must have the tensors, and the hash if any, that the file `index` names."""
    if not shard.is_file():
        raise FileNotFoundError(f"{shard}: no such file, although {index} lists it; download the missing shard")
    if named_sha256 is not None and (digest := files.sha256(shard)) != named_sha256:
        raise UserError(
            f"{shard}: its sha256 is {digest}, but {index} records {named_sha256}; download or copy the shard again"
        )
    tensors = _read_safetensors(shard)
    if missing := expected - set(tensors):
        raise UserError(
            f"{shard}: tensor {min(missing)!r} is missing, although {index} lists it in this shard; download or copy "
            "the checkpoint again"
        )
    if unexpected := set(tensors) - expected:
        raise UserError(
            f"{shard}: tensor {min(unexpected)!r} is unexpected, because {index} does not list it in this shard; "
            "download or copy the checkpoint again"
        )
    return tensors


def sha256(path: Path) -> str:
    """Return one SHA-256 for all that `read` reads: that of the file, or of the list of files with theirs."""
    return sha256_of_files({file.name: files.sha256(file) for file in weight_files(path)})


def write(folder: Path, state: Mapping[str, Tensor], dtype: torch.dtype, *, shard_bytes: int = SHARD_BYTES) -> Path:
    """Write tensors as `dtype` into a folder, above `shard_bytes` as shards; return the file to read.

    That is model.safetensors or the index, which holds the SHA-256 of every shard, so that its own hash vouches for
    all. One shard at a time is converted. UserError names a tensor that is not finite as `dtype`.
    """
    from huggingface_hub import split_state_dict_into_shards_factory  # takes time, and only writing needs it

    sizes = {name: tensor.numel() * dtype.itemsize for name, tensor in state.items()}
    split = split_state_dict_into_shards_factory(
        sizes, get_storage_size=int, filename_pattern="model{suffix}.safetensors", max_shard_size=shard_bytes
    )
    for file, names in split.filename_to_tensors.items():
        write_file(folder / file, {name: state[name] for name in names}, dtype)
    if not split.is_sharded:
        return folder / WEIGHTS
    hashes = {file: files.sha256(folder / file) for file in split.filename_to_tensors}
    index = {"metadata": split.metadata | {"sha256": hashes}, "weight_map": split.tensor_to_filename}
    files.write_text(folder / INDEX, json.dumps(index, indent=2) + "\n")
    return folder / INDEX


def main_file(folder: Path) -> Path:
    """Return the file to read in a folder that `write` made: the index if there is one."""
    return folder / (INDEX if (folder / INDEX).is_file() else WEIGHTS)


def remove_stale_files(folder: Path, main: Path) -> None:
    """Remove the files of an earlier `write` from a folder; `main` is the file to read now."""
    current = {main.name, *(parse_file(main, _parse_index)[0].values() if main.name == INDEX else ())}
    for path in folder.iterdir():
        if path.name not in current and (path.name in (WEIGHTS, INDEX) or _SHARDS.fullmatch(path.name)):
            path.unlink()


def check_finite(state: Mapping[str, Tensor], where: str) -> None:
    """Raise UserError naming a tensor with NaN or infinity."""
    for name, tensor in state.items():
        if not bool(torch.isfinite(tensor).all()):
            raise UserError(
                f"{where}: tensor {name!r} contains NaN or infinity as {str(tensor.dtype).removeprefix('torch.')}; "
                "use a wider dtype, or check the source of the weights"
            )


def _single_weights_file(folder: Path) -> Path:
    for pattern in (_INDICES, *_KINDS):
        paths = sorted(folder.glob(pattern))
        if len(paths) == 1:
            return paths[0]
        if paths:
            raise UserError(
                f"{folder}: contains several weights files ({', '.join(path.name for path in paths)}); pass the path "
                "of one"
            )
    raise FileNotFoundError(f"{folder}: contains no weights; expected a {_READABLE} file")


def _parse_index(file: Field) -> tuple[dict[str, str], dict[str, str]]:
    """Return which file holds which tensor, and the SHA-256 of files where the index names them."""
    fields = file.mapping()
    names = fields.get("weight_map", Field("weight_map", None))
    if not names.mapping():
        names.refuse("a file for every tensor")
    metadata = fields.get("metadata", Field("metadata", {})).mapping()
    hashes = metadata.get("sha256", Field("metadata.sha256", {})).mapping()
    file_of_tensor = {
        name: file.text(r"[^/\\]+\.safetensors", "the name of a .safetensors file in the same folder")
        for name, file in names.mapping().items()
    }
    return file_of_tensor, {name: sha256.text() for name, sha256 in hashes.items()}


def _read_safetensors(path: Path) -> dict[str, Tensor]:
    try:
        return load_file(path)
    except SafetensorError as error:
        raise UserError(
            f"{path}: not a valid safetensors file, or truncated ({error}); download or copy it again"
        ) from error


def _read_pth(path: Path) -> dict[str, Tensor]:
    try:
        state = read_pth(path, mmap=True)
    except (pickle.UnpicklingError, RuntimeError, EOFError, ValueError, LookupError, TypeError) as error:
        raise UserError(
            f"{path}: the file is truncated or contains objects other than tensors (no code in it was run); download "
            "it again, or save only the state_dict()"
        ) from error
    if not isinstance(state, dict) or not all(
        isinstance(name, str)
        and isinstance(value, Tensor)
        and (value.layout, value.device.type) == (torch.strided, "cpu")
        for name, value in state.items()
    ):
        raise UserError(f"{path}: the file must be a plain state_dict, which maps names to dense tensors")
    return state


def write_file(path: Path, state: Mapping[str, Tensor], dtype: torch.dtype) -> None:
    """Write tensors as `dtype` into one .safetensors file; UserError names a tensor that is not finite as `dtype`."""
    converted = {name: tensor.to("cpu", dtype).contiguous() for name, tensor in state.items()}
    check_finite(converted, path.name)
    try:
        with files.replacing_file(path) as temporary:
            save_file(converted, temporary)
    except SafetensorError as error:  # it reports errors of the system, such as a full disk, as text only
        code = re.search(r"\(os error (\d+)\)", str(error))
        number = int(code[1]) if code else errno.EIO
        raise OSError(number, os.strerror(number), str(path)) from error
