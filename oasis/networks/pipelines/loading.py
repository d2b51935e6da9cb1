"""Load the folder of a diffusers pipeline, strictly and offline."""

import contextlib
import re
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, NamedTuple

import torch
import torch.nn.functional as F
from jaxtyping import Float
from torch import Tensor

from oasis.core import files
from oasis.core.files import records
from oasis.core.files.records import Field
from oasis.core.progress import logger
from oasis.errors import UserError, prefixed
from oasis.model import tensors
from oasis.model.text_encoder import errors_only, load_text_encoder
from oasis.networks.pipelines.families import Family, find_family

DTYPES = {"float32": torch.float32, "bfloat16": torch.bfloat16, "float16": torch.float16}
_WEIGHTS = re.compile(
    r"(?:diffusion_pytorch_)?model(?:(?:\.(\w+))?\.safetensors|\.safetensors\.index(?:\.(\w+))?\.json)"
)
SCHEDULE = "scheduler/scheduler_config.json"


@dataclass(frozen=True, kw_only=True)
class DiffusersOptions:
    """Options for running a diffusers pipeline.

    Attributes:
        timestep: The timestep of its schedule, at which the latents are noised.
        clean: Add no noise. One-step upscalers take clean latents at the timestep that they were trained for.
        prompt_embeds: A .safetensors file with the prompt embedding; see `load_prompt`.
        dtype: The dtype of the transformer. The VAE always runs in float32.
        variant: The weight variant, such as `fp16`, if the folder has several.
        enlarge: Analyse low-quality clips that are enlarged fourfold, which upscalers read, instead of clean clips.
    """

    timestep: float = 500.0
    clean: bool = False
    prompt_embeds: Path | None = None
    dtype: str = "float32"
    variant: str | None = field(default=None, repr=False)  # runs are told apart by the hash of the weights
    enlarge: bool = field(default=False, repr=False)  # runs are told apart by the adapter's description


class PromptEmbedding(NamedTuple):
    """A prompt's embedding, padded as the model reads it, and a description of its source."""

    embedding: Float[Tensor, "1 l e"]
    source: str


@dataclass(frozen=True, kw_only=True)
class Pipeline:
    """The loaded parts of a pipeline. `part` is the transformer's folder, and `family` holds the VAE."""

    name: str
    part: Path
    weights_sha256: str
    transformer: Any
    family: Family
    prompt: PromptEmbedding
    options: DiffusersOptions


def load_pipeline(folder: Path, options: DiffusersOptions, device: str = "cpu") -> Pipeline:
    """Load a pipeline's folder with transformer/, vae/, scheduler/ and perhaps text_encoder/ and tokenizer/.

    It may also be the pipeline's folder in the Hugging Face cache.

    If there are two transformers, the one for the timestep is loaded. UserError and FileNotFoundError name the file
    that is missing or does not fit; nothing is downloaded.
    """
    if options.dtype not in DTYPES:
        raise UserError(f"--dtype is {options.dtype!r}; choose from {', '.join(DTYPES)}")
    name, folder = folder.resolve().name, find_snapshot(folder)
    if (folder / "config.json").is_file() and not any(folder.glob("transformer*/")):
        raise UserError(
            f"{folder} holds a transformer without a VAE, so it cannot encode clips; pass the pipeline's folder, "
            "which contains transformer/ and vae/"
        )
    part = find_transformer_folder(folder, options.timestep)
    config = read_config(part / "config.json")
    family_class = find_family(str(config.get("_class_name")), str(part))
    vae_class = read_config(folder / "vae" / "config.json").get("_class_name")
    if vae_class != family_class.vae_class:
        raise UserError(
            f"{folder / 'vae'}: the VAE is {vae_class}, but this transformer needs {family_class.vae_class}"
        )
    schedule = folder / SCHEDULE
    scheduler = {} if options.clean and not schedule.exists() else read_config(schedule)
    weights, variant = find_weights(part, options.variant)
    if options.variant not in (None, variant):
        raise UserError(
            f"{part} has no weights for --variant {options.variant!r}, only {weights.name}; remove or correct --variant"
        )
    vae = _load_model(vae_class, folder / "vae", torch.float32, options.variant)
    transformer = _load_model(config["_class_name"], part, DTYPES[options.dtype], options.variant)
    with prefixed(folder):
        family = family_class(transformer.to(device), vae.to(device), scheduler)
        family.check_timestep(options.timestep)
        if not options.clean:
            family.add_noise(torch.zeros(1, 1, 1, 1, 1), torch.zeros(1, 1, 1, 1, 1), options.timestep)
    embedding, prompt_source = load_prompt(folder, family, options.prompt_embeds, options.variant)
    return Pipeline(
        name=name,
        part=part,
        weights_sha256=tensors.sha256(weights),
        transformer=transformer,
        family=family,
        prompt=PromptEmbedding(embedding.to(device, DTYPES[options.dtype]), prompt_source),
        options=options,
    )


def find_snapshot(folder: Path) -> Path:
    """Return the snapshot of the main branch if `folder` is in the Hugging Face cache, and otherwise `folder`.

    Raises UserError if the snapshot is ambiguous.
    """
    snapshots, main = folder / "snapshots", folder / "refs" / "main"
    if not snapshots.is_dir():
        return folder
    commits = sorted(path for path in snapshots.iterdir() if path.is_dir())
    if main.is_file() and (snapshot := snapshots / main.read_text().strip()) in commits:
        return snapshot
    if len(commits) != 1:
        names = ", ".join(path.name for path in commits) or "nothing"
        raise UserError(
            f"{folder} is a Hugging Face cache without a unique snapshot (found: {names}); pass the folder of one "
            "snapshot"
        )
    return commits[0]


def find_transformer_folder(folder: Path, timestep: float) -> Path:
    """Return the folder of the transformer that runs at a timestep: Wan2.2 has a second one for the last steps."""
    index_file = folder / "model_index.json"
    boundary_ratio = read_config(index_file).get("boundary_ratio") if index_file.is_file() else None
    if boundary_ratio is None:
        return folder / "transformer"
    schedule = read_config(folder / SCHEDULE) if (folder / SCHEDULE).is_file() else {}
    name = "transformer_2" if timestep < boundary_ratio * schedule.get("num_train_timesteps", 1000) else "transformer"
    logger.info(f"{folder}: this pipeline uses {name} at timestep {timestep:g}, so {name} is measured")
    return folder / name


def find_weights(folder: Path, variant: str | None) -> tuple[Path, str | None]:
    """Return the weights of a part (a file, or the index of shards) and their variant.

    That is `variant` if the folder has it, else the weights without a variant, else the first.

    FileNotFoundError if there are no weights.
    """
    weights_by_variant = {
        match[1] or match[2]: path for path in sorted(folder.iterdir()) if (match := _WEIGHTS.fullmatch(path.name))
    }
    if not weights_by_variant:
        return tensors.weight_files(folder)[0], None
    first = min(filter(None, weights_by_variant), default=None)
    chosen = next(name for name in (variant, None, first) if name in weights_by_variant)
    return weights_by_variant[chosen], chosen


def read_config(path: Path) -> dict[str, Any]:
    """Read the configuration of a part of a pipeline; UserError and FileNotFoundError name the file."""
    if not path.is_file():
        raise FileNotFoundError(
            f"{path} does not exist; a pipeline folder must contain transformer/, vae/ and scheduler/"
        )

    def parse(file: Field) -> dict[str, Any]:
        file.mapping().get("_class_name", Field("_class_name", None)).text()
        return file.value

    return records.parse_file(path, parse)


def _load_model(name: str, folder: Path, dtype: torch.dtype, variant: str | None) -> Any:
    """Load a model of diffusers; UserError for missing or unexpected tensors, for which diffusers only warns."""
    import diffusers

    _, variant = find_weights(folder, variant)
    options = {"local_files_only": True, "use_safetensors": True, "output_loading_info": True, "variant": variant}
    try:
        with _silence_diffusers():
            model, loading_info = getattr(diffusers, name).from_pretrained(folder, torch_dtype=dtype, **options)
    except (OSError, ValueError, RuntimeError, TypeError, KeyError) as error:
        raise UserError(
            f"{folder} cannot be loaded as {name} ({str(error).strip().splitlines()[0]}); check that the download is "
            "complete"
        ) from error
    computed = {name for name, _ in model.named_buffers()}  # the model computes these, whether or not a file has them
    for problem in ("missing", "unexpected", "mismatched"):
        if names := set(map(str, loading_info[f"{problem}_keys"])) - computed:
            raise UserError(
                f"the weights in {folder} do not match its config.json ({problem} tensor {min(names)}); check that "
                "both come from the same model"
            )
    return model.eval().requires_grad_(False)


@contextlib.contextmanager
def _silence_diffusers() -> Iterator[None]:
    """Keep diffusers' warnings and progress bars off the screen."""
    from diffusers.utils import logging

    bars = logging.is_progress_bar_enabled()
    logging.disable_progress_bar()
    try:
        with errors_only(logging):
            yield
    finally:
        if bars:
            logging.enable_progress_bar()


def load_prompt(folder: Path, family: Family, file: Path | None, variant: str | None) -> PromptEmbedding:
    """Return the prompt in `file`, else the empty prompt as the folder's text encoder embeds it, else zeros.

    `file`: a .safetensors with one tensor "l e" or "1 l e". UserError names what does not fit.
    """
    tokens, width = family.prompt
    if file is not None:
        embedding, source = _read_embedding(file), f"{file} (sha256 {files.sha256(file)})"
    elif (folder / "text_encoder").is_dir():
        embedding = _embed_empty_prompt(folder, family, tokens, variant)
        source = "the empty prompt, by the folder's text encoder"
    else:
        return PromptEmbedding(torch.zeros(1, tokens, width), "no prompt: zeros")
    length_fits = embedding.shape[1] <= tokens if family.padding_is_zero else embedding.shape[1] == tokens
    if embedding.shape[2] != width or not length_fits:
        qualifier = "at most " if family.padding_is_zero else ""
        raise UserError(
            f"{file or folder}: the prompt embedding has shape {tuple(embedding.shape[1:])}, but this model needs "
            f"{qualifier}{tokens} tokens of width {width}"
        )
    return PromptEmbedding(F.pad(embedding, (0, 0, 0, tokens - embedding.shape[1])), source)


def _read_embedding(file: Path) -> Float[Tensor, "1 l e"]:
    if file.suffix != ".safetensors":
        raise UserError(f"--prompt-embeds must be a .safetensors file with one tensor, got {file}")
    stored_tensors = list(tensors.read(file).values())
    shape = stored_tensors[0].shape if len(stored_tensors) == 1 else ()
    if len(shape) < 2 or shape[:-2] not in ((), (1,)):
        shapes = ", ".join(str(tuple(tensor.shape)) for tensor in stored_tensors) or "nothing"
        raise UserError(
            f"{file} must contain exactly one tensor of shape (tokens, width) or (1, tokens, width), but contains "
            f"{shapes}"
        )
    embedding = stored_tensors[0].float()
    if not bool(torch.isfinite(embedding).all()):
        raise UserError(
            f"the prompt embedding in {file} contains NaN or infinity; compute it again, for example in float32"
        )
    return embedding if embedding.ndim == 3 else embedding[None]


def _embed_empty_prompt(folder: Path, family: Family, length: int, variant: str | None) -> Float[Tensor, "1 l e"]:
    """Return the text encoder's embedding of an empty prompt, computed on the CPU in the dtype of its files."""
    with contextlib.suppress(OSError, ValueError):  # loading says what is missing
        _, variant = find_weights(folder / "text_encoder", variant)
    try:
        encoder = load_text_encoder(folder, family.encoder, variant=variant)
    except ImportError as error:
        raise UserError(
            f"{folder / 'text_encoder'} needs the transformers package; run `pip install transformers`"
        ) from error
    padded = encoder.tokenizer("", padding="max_length", max_length=length, truncation=True, return_tensors="pt")
    if not family.padding_is_zero:
        return encoder.embed(padded.input_ids)
    return encoder.embed(padded.input_ids, padded.attention_mask) * padded.attention_mask[..., None]
