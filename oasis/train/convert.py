"""Convert Wan2.1's published weights into a model folder that can be loaded, profiled and trained further."""

import json
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any, Literal, NamedTuple

import torch
from jaxtyping import Float
from torch import Tensor

from oasis import __version__
from oasis.core import files
from oasis.core.files.records import Field, parse_file
from oasis.core.options import WHOLE
from oasis.core.pages.html import render_template
from oasis.errors import UserError
from oasis.model import tensors
from oasis.model.checkpoint import Naming, read_published, save
from oasis.model.configs import DiTConfig, OasisConfig
from oasis.model.loading import route
from oasis.model.oasis import Oasis, network_without_values
from oasis.model.text_encoder import TextEncoder, folders_of_text_encoder, load_text_encoder
from oasis.model.wan_decoder import WAN_MEAN, WAN_STD
from oasis.routing import RoutingTable
from oasis.train.dataset import ClipCrops, training_clips
from oasis.train.encoder import read_encoder
from oasis.train.initialisation import FIT_BATCHES, load_backbone, load_vae
from oasis.train.stages import PRESETS, CropSize
from oasis.train.videos import hashes_of_videos

CROP = CropSize(batch=1, frames=9, height=128, width=128)
"""One of `FIT_BATCHES` crops for fitting the patch embedding; each has 192 patches of 192 numbers."""
PRESET, RECORD = "wan-1.3b", "conversion.json"
SMALL_PRESET = "wan-small"
_VAE_NAMES = ("vae", "Wan2.1_VAE.pth", "Wan2.1_VAE.safetensors")
"""Names of the VAE beside a transformer: in diffusers' folders, and in the official one."""
_TOKENIZER = ("tokenizer.json", "spiece.model", "tokenizer_config.json")


@dataclass(frozen=True, kw_only=True)
class ConversionRequest:
    """The inputs and options of a conversion.

    See `find_networks` for `source` and `vae`, and `OasisConfig` for `colours`. `text_encoder` embeds the `prompt`.
    `embedding` initialises the patch embedding randomly, or fits it to the clips in `videos` and, `with_builtin`, the
    built-in ones. `routing` is a table made for these weights, or one without a weights hash.
    """

    source: Path
    vae: Path | None = None
    names: Naming | None = None
    text_encoder: Path | None = None
    prompt: str | None = None
    embedding: Literal["least-squares", "random"] = "least-squares"
    videos: Path | None = None
    routing: Path | None = None
    colours: Literal["own", "input"] = "own"
    dtype: torch.dtype = torch.float32
    seed: int = 2026
    device: str = "cpu"
    with_builtin: bool = True

    def __post_init__(self) -> None:
        if self.prompt is not None and self.text_encoder is None:
            raise UserError("--prompt needs --text-encoder, the folder of the text encoder that embeds it")
        if self.videos is not None and self.embedding == "random":
            raise UserError(
                "--videos is only used to fit the patch embedding, so it cannot be combined with --embedding random; "
                "remove one of them"
            )
        WHOLE.check(seed=self.seed)


def convert(request: ConversionRequest, out: Path) -> dict[str, Any]:
    """Write the folder of a model and return its record, conversion.json; equal files and seeds give equal weights.

    Every source tensor must have the expected name and shape and be finite. On a mismatch, ValueError or OSError is
    raised and nothing is written to `out`, which must not exist yet.
    """
    preset = _preset_of(request.source)
    config = replace(PRESETS[preset].config, colours=request.colours)
    family = PRESETS[preset].family
    if out.exists():
        raise UserError(f"{out} already exists; choose a new folder for the converted model")
    table = None if request.routing is None else _read_routing(request.routing, config)
    transformer, vae = find_networks(request.source, request.vae, config)
    sources = {name: _source_record(path, request.names) for name, path in (("transformer", transformer), ("vae", vae))}
    encoder = read_encoder(vae, config.vae, request.names)
    clips, crops = ClipCrops({}, family), None
    if request.embedding == "least-squares":
        clips = training_clips(request.videos, family, sizes=(CROP,), with_builtin=request.with_builtin)
        videos = hashes_of_videos(request.videos) if request.videos else {}
        crops = {"count": FIT_BATCHES * CROP.batch, "size": CROP.name, "family": family, "videos": videos}
        crops["built-in"] = request.with_builtin
    prompt = prompt_record = None
    if request.text_encoder is not None:
        prompt = embed_prompt(request.text_encoder, request.prompt or "", config.dit)
        config = replace(config, prompt_tokens=prompt.embedding.shape[1])
        prompt_record = {"text": prompt.text, "tokens": config.prompt_tokens, "files": prompt.files}
    model = _model_of_nan(config)
    model.prompt.copy_(torch.zeros_like(model.prompt) if prompt is None else prompt.embedding)
    load_vae(model, vae, request.names)
    explained = load_backbone(
        model,
        transformer,
        clips,
        (CROP,),
        request.seed,
        embedding=request.embedding,
        names=request.names,
        encoder=encoder.to(request.device),
    )
    with files.replacing_folder(out) as folder:
        digest = save(model, folder, trained=False, dtype=request.dtype)
        if table is not None:
            if table.weights_sha256 not in ("", digest):
                raise UserError(
                    f"--routing is for weights {table.weights_sha256}, but the converted model has {digest}; convert "
                    "it without --routing, then run `oasis profile` on it"
                )
            replace(table, weights_sha256=digest).save(folder / "routing.json")
        record = {
            "made_with": f"oasis-vsr {__version__}",
            "weights_sha256": digest,
            "dtype": str(request.dtype).removeprefix("torch."),
            **sources,
            "embedding": {
                "start": request.embedding,
                "seed": request.seed,
                "r_squared_by_latent": None if explained is None else explained.tolist(),
                "crops": crops,
            },
            "prompt": prompt_record,
            "routing": table is not None,
        }
        files.write_text(folder / RECORD, json.dumps(record, indent=2, ensure_ascii=False) + "\n")
        card = render_template("train/converted.md.j2", str, config=config, preset=preset, **record)
        files.write_text(folder / "README.md", card)
    return record


def _transformer_in(source: Path) -> Path:
    return source / "transformer" if (source / "transformer").is_dir() else source


def _preset_of(source: Path) -> str:
    """Return the small preset if the transformer has its width, and otherwise the full-size preset."""
    bias = tensors.read(_transformer_in(source)).get("patch_embedding.bias")
    return SMALL_PRESET if bias is not None and bias.shape == (PRESETS[SMALL_PRESET].config.dit.dim,) else PRESET


def _model_of_nan(config: OasisConfig) -> Oasis:
    """Return a network whose weights are all NaN, so that one with a missing tensor cannot be saved."""
    model = network_without_values(config)
    state = {name: torch.full(tensor.shape, torch.nan) for name, tensor in model.state_dict().items()}
    model.load_state_dict(state, assign=True)
    return model.requires_grad_(False)


def _read_routing(path: Path, config: OasisConfig) -> RoutingTable:
    """Read a routing table and check that it fits the network, before any expensive work."""
    table = RoutingTable.load(path)
    route(network_without_values(config), table, None)
    return table


class Prompt(NamedTuple):
    """A prompt, its embedding, and the SHA-256 of the files that made it."""

    text: str
    embedding: Float[Tensor, "1 l e"]
    files: dict[str, str]


def find_networks(source: Path, vae: Path | None, config: OasisConfig) -> tuple[Path, Path]:
    """Return the paths of transformer and VAE, for `tensors.read`.

    `source`: the transformer's file, index or folder, or a folder with both: diffusers' (transformer/, vae/) or the
    official one (Wan2.1_VAE.pth). ValueError or FileNotFoundError if one is missing, ambiguous or configured otherwise.
    """
    transformer = _transformer_in(source)
    if vae is None:
        candidates = [source / name for name in _VAE_NAMES if (source / name).exists()]
        if not candidates:
            raise UserError(
                f"{source}: no VAE was found next to the transformer (looked for {', '.join(_VAE_NAMES)}); pass one "
                "with --vae"
            )
        vae = candidates[0]
    elif (vae / "vae").is_dir():
        vae = vae / "vae"
    for path in (transformer, vae):
        _check_config(tensors.weight_files(path)[0].parent / "config.json", config)
    return transformer, vae


def _hashes_of_files(path: Path) -> dict[str, str]:
    return {file.name: files.sha256(file) for file in tensors.weight_files(path)}


def _source_record(path: Path, names: Naming | None) -> dict[str, Any]:
    """Return the naming scheme of a network's tensors (detected by default) and the SHA-256 of its files."""
    return read_published(path, names, lambda _, naming: {"names": naming, "files": _hashes_of_files(path)})


def _check_config(path: Path, config: OasisConfig) -> None:
    """Check the config fields that tensor shapes do not reveal, such as the number of heads."""
    dit = config.dit
    expected: dict[str, dict[str, Any]] = {
        "WanModel": {"model_type": "t2v", "num_heads": dit.heads, "eps": dit.eps, "text_len": dit.text_len},
        "WanTransformer3DModel": {
            "num_attention_heads": dit.heads,
            "eps": dit.eps,
            "patch_size": list(dit.patch),
            "cross_attn_norm": True,
            "qk_norm": "rms_norm_across_heads",
        },
        "AutoencoderKLWan": {"latents_mean": list(WAN_MEAN), "latents_std": list(WAN_STD)},
    }

    def check_fields(file: Field) -> None:
        fields = file.mapping()
        kind = fields.pop("_class_name", Field("", None)).value
        for name, value in expected.get(str(kind), {}).items():
            if name in fields:
                fields[name].require(value)

    if path.is_file():
        parse_file(path, check_fields)


def embed_prompt(folder: Path, text: str, config: DiTConfig) -> Prompt:
    """Return the last hidden states of UMT5's encoder at the prompt's tokens, its end token included, in float32.

    `folder` has text_encoder/ and tokenizer/, as diffusers' pipelines do, or holds both itself. Wan2.1 pads tokens to
    `text_len`, hides the padding from the encoder and puts zeros in its place afterwards; so the padding changes no
    token and needs no computing, and `DiT.condition` adds the zeros. White space counts once, as in Wan2.1. ValueError
    and FileNotFoundError say what is missing or does not fit; nothing is downloaded.
    """
    encoder_folder, tokenizer_folder = folders_of_text_encoder(folder)
    encoder = _load_umt5(folder, encoder_folder)
    text = " ".join(text.split())
    ids: Tensor = encoder.tokenizer(text, return_tensors="pt").input_ids
    if ids.shape[1] > config.text_len:
        raise UserError(
            f"--prompt has {ids.shape[1]} tokens, but the model supports at most {config.text_len}; shorten it"
        )
    sizes = encoder.network.config
    if int(ids.max()) >= sizes.vocab_size or sizes.d_model != config.text_dim:
        raise UserError(
            f"{encoder_folder}: this text encoder does not fit the model. It has {sizes.vocab_size} tokens of width "
            f"{sizes.d_model}, but the tokenizer produced token {int(ids.max())} and the transformer expects width "
            f"{config.text_dim}; use Wan2.1's UMT5 encoder and tokenizer"
        )
    embedding = encoder.embed(ids)
    if not bool(torch.isfinite(embedding).all()):
        raise UserError(
            f"{encoder_folder}: the prompt embedding contains NaN or infinity; check the weights of the text encoder"
        )
    tokenizer_files = (tokenizer_folder / name for name in _TOKENIZER)
    tokenizer_hashes = {path.name: files.sha256(path) for path in tokenizer_files if path.is_file()}
    return Prompt(text, embedding, _hashes_of_files(encoder_folder) | tokenizer_hashes)


def _load_umt5(folder: Path, encoder_folder: Path) -> TextEncoder:
    path = encoder_folder / "config.json"
    if not path.is_file():
        raise FileNotFoundError(
            f"{path}: no such file; --text-encoder must be a folder with UMT5, or with text_encoder/ and tokenizer/"
        )
    parse_file(path, lambda file: file.mapping().get("model_type", Field("model_type", None)).one_of("umt5"))
    try:
        encoder = load_text_encoder(folder, "UMT5EncoderModel", title="UMT5")
    except ImportError as error:
        raise UserError(
            "--text-encoder needs the transformers package; run `pip install transformers sentencepiece`"
        ) from error
    if encoder.unexpected:
        raise UserError(
            f"{encoder_folder}: the weights do not match the model: unexpected tensor {min(encoder.unexpected)!r}; "
            "use Wan2.1's UMT5 encoder"
        )
    return encoder
