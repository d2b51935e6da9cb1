"""Networks that see one image: their published weights, and any file that spandrel knows."""

import itertools
from collections.abc import Callable
from pathlib import Path

import numpy as np
import pytest
import torch
from einops import rearrange
from messages import raises_about
from plain_psnr import psnr_y
from torch import Tensor

from oasis import networks
from oasis.data import weights
from oasis.data.degrade import stages
from oasis.data.video.reading import frame_tensors
from oasis.networks.base import PublishedNetwork
from oasis.networks.upscaling import upscale

# Y-PSNR gains over bicubic on one frame of Vid4 calendar (BI x4) and parameters, as the manifest of the weights states
# them.
STATED = {"imdn": (22.16 - 20.43, 893_936), "rlfn": (22.09 - 20.43, 317_218)}


@pytest.fixture
def published(shared: Callable[[str], Path], monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("OASIS_WEIGHTS", str(shared("data/weights")))


def enlarged(network: PublishedNetwork, frames: Tensor) -> Tensor:
    return torch.stack(list(upscale(network, frames, network.tiling(*frames.shape[2:]))))


def test_missing_and_wrong_weights_are_reported(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("OASIS_WEIGHTS", str(tmp_path))
    with pytest.raises(weights.MissingWeights, match=r"imdn_x4_ntire\.pth.*oasis fetch imdn$"):
        networks.load("imdn")
    (tmp_path / "rlfn_x4_ntire.pth").write_bytes(b"something else")
    with raises_about("rlfn sha256"):
        networks.load("rlfn")


@pytest.mark.slow
@pytest.mark.sampled(3)
@pytest.mark.parametrize("name", [name for name in networks.NAMES if name != "dat-light"])  # spandrel's
def test_any_size_comes_back_four_times_as_large(name: str) -> None:
    network = networks.build(name).eval()
    assert enlarged(network, torch.zeros((2, 3, 15, 22), dtype=torch.uint8)).shape == (2, 3, 60, 88)


def test_a_folder_called_like_a_network_is_not_taken_for_it(
    published: None, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "imdn").mkdir()
    monkeypatch.chdir(tmp_path)
    assert networks.load("imdn").model.name == "imdn"


def test_an_image_too_small_for_rlfn_is_rejected() -> None:
    with pytest.raises(ValueError, match="at least 15x15 pixels, got 30x14"):
        networks.build("rlfn")(torch.zeros(1, 3, 1, 14, 30))


@pytest.mark.slow
def test_published_weights_gain_on_bicubic_what_is_stated(published: None, shared: Callable[[str], Path]) -> None:
    for frame in itertools.islice(frame_tensors(shared("data/peers/vid4_calendar/gt.mkv")), 0, 9, 8):
        small = _tensor(
            stages.downscale_bicubic(np.ascontiguousarray(rearrange(frame, "c h w -> h w c").numpy()), "double")
        )[None]
        bicubic = enlarged(networks.load("bicubic").model, small)
        for name, (gain, parameters) in STATED.items():
            network = networks.load(name).model
            assert sum(parameter.numel() for parameter in network.parameters()) == parameters
            # 0.15 dB: which frame was taken is not stated, and frames differ by that much.
            assert _psnr(enlarged(network, small), frame) - _psnr(bicubic, frame) == pytest.approx(gain, abs=0.15)


def compact() -> dict[str, Tensor]:
    """Return random weights of the smallest network that public upscalers have."""
    from spandrel.architectures.Compact import Compact

    with torch.random.fork_rng():
        torch.manual_seed(0)
        return Compact(num_feat=8, num_conv=2, upscale=2).state_dict()


@pytest.mark.parametrize("suffix", [".pth", ".safetensors"])
def test_files_of_other_upscalers_run(tmp_path: Path, suffix: str) -> None:
    path = tmp_path / f"2x_Someone{suffix}"
    if suffix == ".pth":
        torch.save({"params_ema": compact()}, path)
    else:
        from safetensors.torch import save_file

        save_file(compact(), path)
    loaded = networks.load(str(path))
    assert loaded.model.name == "2x_Someone" and loaded.model.scale == 2
    assert enlarged(loaded.model, torch.zeros((1, 3, 9, 7), dtype=torch.uint8)).shape == (1, 3, 18, 14)


class Code:
    def __reduce__(self) -> tuple[object, ...]:
        return (print, ("run",))


def test_files_of_something_else_are_refused(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    torch.save({"weight": torch.zeros(3)}, tmp_path / "odd.pth")
    with raises_about("odd.pth spandrel"):
        networks.load(str(tmp_path / "odd.pth"))
    torch.save(compact() | {"body.0.weight": torch.zeros(8, 3, 5, 5)}, tmp_path / "misfit.pth")
    with raises_about("misfit.pth mismatch"):
        networks.load(str(tmp_path / "misfit.pth"))
    torch.save(Code(), tmp_path / "code.pth")
    with raises_about("code.pth tensors"):
        networks.load(str(tmp_path / "code.pth"))
    (tmp_path / "empty.pth").touch()
    with raises_about("empty.pth truncated"):
        networks.load(str(tmp_path / "empty.pth"))
    assert "run" not in capsys.readouterr().out
    with pytest.raises(FileNotFoundError):
        networks.load(str(tmp_path / "absent.pth"))


def _tensor(pixels: np.ndarray) -> Tensor:
    return rearrange(torch.from_numpy(pixels.copy()), "h w c -> c h w")


def _psnr(output: Tensor, reference: Tensor) -> float:
    border = (..., slice(4, -4), slice(4, -4))
    return float(psnr_y(output[border], reference[None][border]))
