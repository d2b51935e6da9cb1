"""Load a pipeline's text encoder and tokenizer from local transformers folders. Nothing is downloaded."""

import contextlib
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import torch
from jaxtyping import Float, Int
from safetensors import SafetensorError
from torch import Tensor

from oasis.errors import UserError


@dataclass(frozen=True)
class TextEncoder:
    """A tokenizer and its network. `unexpected`: names of tensors in the files that the network does not use."""

    tokenizer: Any
    network: Any
    unexpected: frozenset[str]

    @torch.no_grad()
    def embed(self, ids: Int[Tensor, "1 l"], mask: Int[Tensor, "1 l"] | None = None) -> Float[Tensor, "1 l e"]:
        """Return the last hidden states in float32; tokens where `mask` is 0 are hidden from all.

        It runs on the CPU: one prompt takes seconds there, and UMT5's 23 GB in float32 would not fit on many GPUs.
        """
        return self.network(input_ids=ids, attention_mask=mask).last_hidden_state.float()


def folders_of_text_encoder(folder: Path) -> tuple[Path, Path]:
    """Return the folders of network and tokenizer: text_encoder/ and tokenizer/ of a pipeline, or the folder itself."""
    if (folder / "text_encoder").is_dir():
        return folder / "text_encoder", folder / "tokenizer"
    return folder, folder


def load_text_encoder(
    folder: Path, class_name: str, *, variant: str | None = None, title: str = "text encoder"
) -> TextEncoder:
    """Load an encoder of a class of transformers in the dtype of its files; errors call it `title`.

    ImportError without transformers. UserError if a file or a tensor is missing, for which transformers would take
    random values.
    """
    import transformers

    network_folder, tokenizer_folder = folders_of_text_encoder(folder)
    options = {"local_files_only": True, "use_safetensors": True, "output_loading_info": True, "variant": variant}
    options["attn_implementation"] = "eager"  # config.json could name a kernel to download from the Hub and run
    try:
        tokenizer = transformers.AutoTokenizer.from_pretrained(
            tokenizer_folder, local_files_only=True, trust_remote_code=False
        )
        with errors_only(transformers.logging):
            network, info = getattr(transformers, class_name).from_pretrained(network_folder, dtype="auto", **options)
    except (OSError, ValueError, RuntimeError, KeyError, SafetensorError) as error:
        raise UserError(
            f"{folder}: cannot load the {title} and its tokenizer ({str(error).splitlines()[0]}); check that the "
            "download is complete"
        ) from error
    if info["missing_keys"]:
        raise UserError(
            f"{network_folder}: the weights do not match the model: missing tensor {min(info['missing_keys'])!r}; "
            "check that the download is complete"
        )
    return TextEncoder(tokenizer, network.eval(), frozenset(info["unexpected_keys"]))


@contextlib.contextmanager
def errors_only(logging: Any) -> Iterator[None]:
    """Silence the warnings of a Hugging Face library, such as its table of mismatched tensors, for a block."""
    verbosity = logging.get_verbosity()
    logging.set_verbosity_error()
    try:
        yield
    finally:
        logging.set_verbosity(verbosity)
