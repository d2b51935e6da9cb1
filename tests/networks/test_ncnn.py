"""A network's weights come back from ncnn's format, and a file of another network is refused."""

from pathlib import Path

import pytest
import torch
from spandrel.architectures.Compact import Compact
from torch import Tensor, nn

from oasis.networks.loading import ncnn


def stored(state: dict[str, Tensor]) -> bytes:
    """Return weights as ncnn's converter writes them: kernels in half precision behind a tag."""
    parts = []
    for tensor in state.values():
        kernel = tensor.ndim == 4
        parts.append(b"\x47\x6b\x30\x01" + tensor.half().numpy().tobytes() if kernel else tensor.numpy().tobytes())
        parts.append(b"\0" * (-len(parts[-1]) % 4))
    return b"".join(parts)


def compact(convolutions: int) -> nn.Module:
    with torch.random.fork_rng():
        torch.manual_seed(convolutions)
        return Compact(num_feat=3, num_conv=convolutions, upscale=1)  # 81 numbers in a kernel: its end is filled up


def test_weights_come_back_in_half_precision(tmp_path: Path) -> None:
    (tmp_path / "a.bin").write_bytes(stored(compact(2).state_dict()))
    result = ncnn.read_weights(tmp_path / "a.bin", compact(2))
    assert result.keys() == compact(2).state_dict().keys()
    for name, tensor in compact(2).state_dict().items():
        assert torch.equal(result[name], tensor.half().float() if tensor.ndim == 4 else tensor)


@pytest.mark.parametrize(
    ("content", "reason"),
    [
        (stored(compact(3).state_dict()), r"\d+ bytes are left over"),
        (stored(compact(1).state_dict()), "truncated"),
        (stored(compact(2).state_dict())[4:], "convolution.*byte 0"),
    ],
)
def test_other_layers_are_refused(tmp_path: Path, content: bytes, reason: str) -> None:
    (tmp_path / "b.bin").write_bytes(content)
    with pytest.raises(ValueError, match=rf"b\.bin .*{reason}$"):
        ncnn.read_weights(tmp_path / "b.bin", compact(2))
