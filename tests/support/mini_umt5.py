"""A miniature of Wan2.1's text encoder."""

from pathlib import Path

import torch
from tokenizers import Tokenizer, models, pre_tokenizers, processors
from transformers import PreTrainedTokenizerFast, UMT5Config, UMT5EncoderModel

WORDS = ("<pad>", "</s>", "<unk>", "sharp", "video", "high", "quality")


def write_text_encoder(folder: Path, *, width: int, vocabulary: int = 16, dtype: torch.dtype = torch.float32) -> Path:
    """Write a UMT5 of a few hundred random weights and a tokenizer of seven words, as diffusers does."""
    torch.manual_seed(3)
    sizes = UMT5Config(vocab_size=vocabulary, d_model=width, d_kv=4, d_ff=16, num_layers=2, num_heads=3)
    encoder = UMT5EncoderModel(sizes)
    for tensor in encoder.state_dict().values():
        tensor.add_(0.3 * torch.randn(tensor.shape))
    encoder.to(dtype).save_pretrained(folder / "text_encoder")
    word_tokenizer = Tokenizer(models.WordLevel({word: number for number, word in enumerate(WORDS)}, unk_token="<unk>"))
    word_tokenizer.pre_tokenizer = pre_tokenizers.Whitespace()
    word_tokenizer.post_processor = processors.TemplateProcessing(single="$A </s>", special_tokens=[("</s>", 1)])
    fast = PreTrainedTokenizerFast(
        tokenizer_object=word_tokenizer, pad_token="<pad>", eos_token="</s>", unk_token="<unk>"
    )
    fast.save_pretrained(folder / "tokenizer")
    return folder
