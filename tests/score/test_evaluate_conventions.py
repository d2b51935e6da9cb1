"""Tensors and metric modules given to `oasis.evaluate` may follow other conventions than RGB in 0..1."""

import pytest
import torch
from mini_models import moving

import oasis
from oasis.errors import UserError
from oasis.score import metric_conventions

GT = moving(3, 32, 40)
OUTPUT = (GT + 6 * torch.randn(GT.shape, generator=torch.Generator().manual_seed(0))).clamp(0, 255).round().byte()
LUMA = torch.tensor([65.481, 128.553, 24.966])[:, None, None] / 255


def psnr(output: torch.Tensor, gt: torch.Tensor) -> float:
    return float((10 * torch.log10(255**2 / (output - gt).square().mean(dim=(1, 2, 3)))).mean())


def luma(frames: torch.Tensor) -> torch.Tensor:
    return 16 + (frames * LUMA).sum(dim=1, keepdim=True)


@pytest.mark.parametrize(
    ("convert", "declared"),
    [
        (lambda x: x / 127.5 - 1, {"value_range": (-1, 1)}),
        (lambda x: x.float().flip(1), {"value_range": "0..255", "channels": "bgr"}),
        (lambda x: x.transpose(0, 1)[None], {"layout": "bcthw"}),
    ],
)
def test_declared_conventions_give_the_same_psnr(convert, declared: dict) -> None:
    table = oasis.evaluate(convert(OUTPUT), gt=convert(GT), metrics="psnr@y", **declared)
    assert table["mean"][0] == pytest.approx(psnr(luma(OUTPUT), luma(GT)), abs=1e-3)


def test_luma_planes_are_questioned_or_scored_as_luma() -> None:
    output, gt = luma(OUTPUT).round(), luma(GT).round()
    with pytest.raises(UserError, match="channels='y'"):
        oasis.evaluate(output / 255, gt / 255, "psnr")
    table = oasis.evaluate(output / 255, gt / 255, "psnr", channels="y")
    assert table["mean"][0] == pytest.approx(psnr(output, gt), abs=0.01)


def test_suspicious_ranges_and_axes_are_refused() -> None:
    with pytest.raises(UserError, match=r"value_range='-1\.\.1'"):
        oasis.evaluate(GT / 200 - 0.45, GT, "psnr")
    bright = GT / 255 * 0.9 + 0.1
    bright[0, :, 0, 0] = -0.2
    with pytest.raises(UserError, match=r"ground truth .*value_range='-1\.\.1'"):
        oasis.evaluate(bright.abs(), bright, "psnr")
    with pytest.raises(UserError, match="layout='cthw'"):
        oasis.evaluate(*[(GT / 255 * LUMA).transpose(0, 1)] * 2, "psnr")


@pytest.mark.parametrize("white", [255, 1023, 4095, 16383])
def test_uint16_of_fewer_bits_needs_its_range_and_then_has_the_psnr_of_numpy(white: int) -> None:
    output, gt = ((frames / 255 * white).round() for frames in (OUTPUT, GT))
    arrays = [frames.numpy().astype("uint16") for frames in (output, gt)]
    with pytest.raises(UserError, match=f"value_range='0..{white}'"):
        oasis.evaluate(*arrays, "psnr@rgb")
    table = oasis.evaluate(*arrays, "psnr@rgb", value_range=(0, white))
    assert table["mean"][0] == pytest.approx(psnr(output * 255 / white, gt * 255 / white), abs=1e-3)
    with pytest.raises(UserError, match=f"up to {4 * int(output.max())}"):
        oasis.evaluate(4 * arrays[0], arrays[1], "psnr@rgb", value_range=(0, white))


def test_a_dark_frame_in_a_list_of_16_bit_frames_needs_no_range() -> None:
    output, gt = (frames.permute(0, 2, 3, 1).numpy().astype("uint16") * 257 for frames in (OUTPUT, GT))
    output[0] //= 100
    gt[0] //= 100
    table = oasis.evaluate(list(output), list(gt), "psnr@rgb", align="as-is", per="frame")
    assert table["value"][1:].mean() == pytest.approx(psnr(OUTPUT[1:].float(), GT[1:].float()), abs=1e-3)


def test_methods_are_named_by_method_and_baselines() -> None:
    table = oasis.evaluate(OUTPUT, gt=GT, metrics="psnr", method="mine", baselines={"other": OUTPUT})
    assert list(table["method"]) == ["mine", "other"]


@pytest.mark.filterwarnings("ignore")
def test_metrics_get_the_range_that_they_expect_and_stay_unchanged() -> None:
    import lpips

    def error(output: torch.Tensor, gt: torch.Tensor, data_range: int = 255) -> torch.Tensor:
        return (output - gt).abs().mean()

    network = lpips.LPIPS(net="squeeze", pretrained=False, pnet_rand=True, verbose=False)
    expected = [float(network(OUTPUT / 255, GT / 255, normalize=True).mean()), float(error(OUTPUT.float(), GT))]
    table = oasis.evaluate(OUTPUT, GT, {"lpips": network.train(), "error": error})
    assert list(table["mean"]) == pytest.approx(expected, rel=1e-4)
    assert table["better"][0] == "lower" and network.training
    error.data_range = 100
    with pytest.raises(UserError, match="data_range=100"):
        metric_conventions.expected_range(error)
