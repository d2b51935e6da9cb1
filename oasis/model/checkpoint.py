"""Save and load checkpoints: a folder with safetensors weights and a config, validated strictly, without pickle."""

import copy
import dataclasses
import json
import re
from collections.abc import Callable, Iterable, Mapping
from functools import partial
from pathlib import Path
from typing import Any, Literal, NamedTuple, get_args

import torch
from torch import Tensor, nn

from oasis.core import files
from oasis.core.files.records import parse_file
from oasis.errors import UserError, prefixed
from oasis.model import tensors
from oasis.model.configs import OasisConfig
from oasis.model.dit import DiT
from oasis.model.oasis import Oasis, network_without_values
from oasis.model.wan_decoder import WanDecoder

FORMAT = 1
CONFIG = "config.json"
_DTYPES = (torch.float64, torch.float32, torch.bfloat16, torch.float16)
_MAX_LISTED = 3
_OPTIONAL = ("velocity", "colours", "tile")
"""Fields that config.json may leave out."""
Naming = Literal["official", "diffusers"]
"""The naming scheme of the tensors in a published file."""
VAE_HALVES = {
    "encoder": {"official": ("encoder.", "conv1."), "diffusers": ("encoder.", "quant_conv.")},
    "decoder": {"official": ("decoder.", "conv2."), "diffusers": ("decoder.", "post_quant_conv.")},
}
"""Prefixes of the tensors of each half of Wan2.1's VAE in its file, by naming."""


class LoadedWeights(NamedTuple):
    """An OASIS network, the SHA-256 of its weights, and whether they come from training."""

    model: Oasis
    weights_sha256: str
    trained: bool = True


@dataclasses.dataclass(frozen=True, kw_only=True)
class StoredConfig(OasisConfig):
    """What config.json holds: the network, whether its weights come from training, and their SHA-256."""

    trained: bool
    weights_sha256: str


def save(
    model: Oasis,
    folder: Path,
    *,
    trained: bool,
    dtype: torch.dtype = torch.float32,
    shard_bytes: int = tensors.SHARD_BYTES,
) -> str:
    """Write config.json and model.safetensors into `folder`; return the weights' SHA-256.

    A routed model is written with its heads in checkpoint order, so that any routing can be applied later. Weights of
    more than `shard_bytes` are written as shards; then the SHA-256 is that of their index, which holds those of all
    shards.
    """
    with files.replacing_folder(folder, durable=True) as temporary:
        path = tensors.write(temporary, _state_in_checkpoint_order(model), dtype, shard_bytes=shard_bytes)
        digest = files.sha256(path)
        content = {"format": FORMAT, "trained": trained, "weights_sha256": digest, **dataclasses.asdict(model.config)}
        (temporary / CONFIG).write_text(json.dumps(content, indent=2, allow_nan=False) + "\n", encoding="utf-8")
    tensors.remove_stale_files(folder, folder / path.name)
    return digest


def load(folder: Path, *, dtype: torch.dtype = torch.float32) -> LoadedWeights:
    """Load a checkpoint that `save` wrote, converted to `dtype`; UserError on any mismatch."""
    stored, config = read_config(Path(folder) / CONFIG)
    path = tensors.main_file(Path(folder))
    state = tensors.read(path)
    sha256 = files.sha256(path)
    if sha256 != stored.weights_sha256:
        raise UserError(
            f"{path}: its sha256 is {sha256}, but config.json records {stored.weights_sha256}; the weights are "
            "corrupt or belong to another checkpoint, so copy the folder again"
        )
    model = network_without_values(config)
    _check_state_matches(model.state_dict(), state, str(path))
    state = {name: tensor.to(dtype) for name, tensor in state.items()}
    tensors.check_finite(state, str(path))
    model.load_state_dict(state, assign=True)
    return LoadedWeights(model, sha256, stored.trained)


def read_published(path: Path, names: Naming | None, use: Callable[[dict[str, Tensor], Naming], Any]) -> Any:
    """Return what `use` makes of a published file's tensors and of their naming, which is detected by default.

    UserError names the file where the tensors do not fit.
    """
    state = tensors.read(path)
    with prefixed(path):
        return use(state, names or detect_naming(state))


def convert_dit_state(dit: DiT, state: Mapping[str, Tensor], names: Naming) -> dict[str, Tensor]:
    """Return a transformer's tensors under our names; UserError unless they fit the shapes of `dit` exactly."""
    return _convert_state(dit, lambda name: translate_dit_name(name, names), state, f"transformer with {names} names")


def load_decoder(decoder: WanDecoder, state: Mapping[str, Tensor], names: Naming) -> None:
    """Fill a Wan decoder from the tensors of a VAE's file, as `load_vae_half` does."""
    load_vae_half(decoder, "decoder", state, names, decoder.config.blocks)


def load_vae_half(
    module: nn.Module, half: Literal["encoder", "decoder"], state: Mapping[str, Tensor], names: Naming, blocks: int = 0
) -> None:
    """Fill the encoder or the decoder of Wan2.1's VAE; tensors of the other half are ignored, unexpected ones refused.

    `blocks`: residual blocks of a level, which the names in a decoder depend on. UserError says what does not fit.
    """
    other_half = VAE_HALVES["decoder" if half == "encoder" else "encoder"]
    state = {name: tensor for name, tensor in state.items() if not name.startswith(other_half[names])}
    translate = partial(official_vae_name, blocks=blocks) if names == "official" else str
    module.load_state_dict(_convert_state(module, translate, state, f"Wan {half} with {names} names"))


def read_config(path: Path) -> tuple[StoredConfig, OasisConfig]:
    """Read config.json, and return the network's part of it, too.

    UserError names the file and the field that is unknown, missing or of another type.
    """
    if not path.is_file():
        raise FileNotFoundError(
            f"{path}: no such file; an OASIS checkpoint is a folder with {CONFIG} and {tensors.WEIGHTS}"
        )
    stored = parse_file(path, lambda file: file.as_dataclass(StoredConfig, _OPTIONAL), FORMAT)
    return stored, OasisConfig(**{field.name: getattr(stored, field.name) for field in dataclasses.fields(OasisConfig)})


@torch.no_grad()
def _state_in_checkpoint_order(model: Oasis) -> dict[str, Tensor]:
    """Return the state with the heads of every layer in checkpoint order; the model stays as it is."""
    state = model.state_dict()
    for layer, (block, order) in enumerate(zip(model.dit.blocks, model.dit.head_order, strict=True)):
        if order == tuple(sorted(order)):
            continue
        attention = copy.deepcopy(block.self_attention)
        attention.permute_heads(tuple(order.index(head) for head in range(len(order))))
        state |= attention.state_dict(prefix=f"dit.blocks.{layer}.self_attention.")
    return state


def _convert_state(
    module: nn.Module, translate: Callable[[str], str], state: Mapping[str, Tensor], where: str
) -> dict[str, Tensor]:
    """Return `state` under our names; UserError, with the names of `state`, unless it fits the module exactly."""
    expected = module.state_dict()
    _check_state_matches({translate(name): tensor for name, tensor in expected.items()}, state, where)
    tensors.check_finite(state, where)
    return {name: state[translate(name)] for name in expected}


def _check_state_matches(expected: Mapping[str, Tensor], state: Mapping[str, Tensor], where: str) -> None:
    common = [name for name in expected if name in state]
    problems = {
        "missing": [name for name in expected if name not in state],
        "unexpected": [name for name in state if name not in expected],
        "misshapen": [
            f"{name} is {tuple(state[name].shape)}, expected {tuple(expected[name].shape)}"
            for name in common
            if state[name].shape != expected[name].shape
        ],
        "not of a float type": [f"{name} {state[name].dtype}" for name in common if state[name].dtype not in _DTYPES],
    }
    descriptions = [
        f"{len(names)} {problem} ({', '.join(names[:_MAX_LISTED])}{', ...' if len(names) > _MAX_LISTED else ''})"
        for problem, names in problems.items()
        if names
    ]
    if descriptions:
        raise UserError(f"{where}: the weights do not match the model: {'; '.join(descriptions)}")


# Our names as patterns, the official ones and diffusers', in this order. The norm before the cross-attention is the
# official norm3 and diffusers' norm2; the other norms have no weights.
_DIT = (
    (r"^text_embedding\.up\.", "text_embedding.0.", "condition_embedder.text_embedder.linear_1."),
    (r"^text_embedding\.down\.", "text_embedding.2.", "condition_embedder.text_embedder.linear_2."),
    (r"^time_embedding\.up\.", "time_embedding.0.", "condition_embedder.time_embedder.linear_1."),
    (r"^time_embedding\.down\.", "time_embedding.2.", "condition_embedder.time_embedder.linear_2."),
    (r"^time_embedding\.projection\.", "time_projection.1.", "condition_embedder.time_proj."),
    (r"^head\.modulation$", "head.modulation", "scale_shift_table"),
    (r"^head\.projection\.", "head.head.", "proj_out."),
    (r"\.modulation$", ".modulation", ".scale_shift_table"),
    (r"\.cross_norm\.", ".norm3.", ".norm2."),
    (r"\.mlp\.up\.", ".ffn.0.", ".ffn.net.0.proj."),
    (r"\.mlp\.down\.", ".ffn.2.", ".ffn.net.2."),
    (r"\.self_attention\.", ".self_attn.", ".attn1."),
    (r"\.cross_attention\.", ".cross_attn.", ".attn2."),
    (r"\.(q|k|v)(uery|ey|alue)\.", r".\1.", r".to_\1."),
    (r"\.output\.", ".o.", ".to_out.0."),
    (r"\.(q|k)(uery|ey)_norm\.", r".norm_\1.", r".norm_\1."),
)
_UNIQUE_TENSORS = {
    "official": ("head.head.weight", "conv2.weight"),
    "diffusers": ("proj_out.weight", "post_quant_conv.weight"),
}
"""A tensor of the transformer and one of the VAE that only this naming has."""


def detect_naming(keys: Iterable[str]) -> Naming:
    """Return whose names a transformer's or a VAE's tensors have; UserError if the naming is unknown."""
    keys = set(keys)
    for naming in get_args(Naming):
        if not keys.isdisjoint(_UNIQUE_TENSORS[naming]):
            return naming
    expected = ", ".join(name for names in _UNIQUE_TENSORS.values() for name in names)
    raise UserError(
        f"the {len(keys)} tensors use neither the official Wan2.1 names nor those of diffusers (none of {expected} is "
        "present); pass a Wan2.1 transformer or VAE"
    )


def translate_dit_name(name: str, names: Naming) -> str:
    """Translate our name of a transformer's tensor into that of `names`."""
    for ours, official, diffusers in _DIT:
        name = re.sub(ours, official if names == "official" else diffusers, name)
    return name


def official_vae_name(name: str, blocks: int) -> str:
    """Translate a name of a tensor in Wan2.1's VAE from diffusers', which our decoder uses, to the official one.

    Official files number the parts of all levels of the decoder in one run: `blocks` + 1 residual blocks and an
    upsampler each.
    """
    if match := re.match(r"decoder\.up_blocks\.(\d)\.(resnets|upsamplers)\.(\d)\.", name):
        index = int(match[3]) if match[2] == "resnets" else blocks + 1
        name = f"decoder.upsamples.{int(match[1]) * (blocks + 2) + index}.{name[match.end() :]}"
    for pattern, replacement in _VAE:
        name = re.sub(pattern, replacement, name)
    return name


# In this order: a block's conv1 must be renamed before others get that name.
_VAE = (
    (r"\.norm1\.", ".residual.0."),
    (r"\.conv1\.", ".residual.2."),
    (r"\.norm2\.", ".residual.3."),
    (r"\.conv2\.", ".residual.6."),
    (r"\.conv_shortcut\.", ".shortcut."),
    (r"\.down_blocks\.", ".downsamples."),
    (r"\.mid_block\.resnets\.0\.", ".middle.0."),
    (r"\.mid_block\.attentions\.0\.", ".middle.1."),
    (r"\.mid_block\.resnets\.1\.", ".middle.2."),
    (r"\.conv_in\.", ".conv1."),
    (r"\.norm_out\.", ".head.0."),
    (r"\.conv_out\.", ".head.2."),
    (r"^quant_conv\.", "conv1."),
    (r"^post_quant_conv\.", "conv2."),
)
