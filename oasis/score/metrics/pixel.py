"""PSNR, SSIM and MS-SSIM of a clip under the protocols of `oasis.score.registry`: means over frames."""

import functools
import math
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import replace
from typing import Any, Literal, NamedTuple

import numpy as np
import torch
from jaxtyping import Float, Float32, Float64, Shaped, UInt8
from numpy.typing import NDArray
from torch import Tensor
from torch.nn import functional

from oasis.core.luma import BT601, BT601_LIMITED
from oasis.data.video import pixels
from oasis.score.metrics import sharing
from oasis.score.metrics.batch import Pixels, grey, row_strips, unit_range, weighted_sum
from oasis.score.metrics.meter import Frame, Framewise, Result, Score, Setting, batched, known, scored_region
from oasis.score.metrics.psnr import MAX_PSNR, MAX_PSNR_OF_16_BITS, pool_psnr
from oasis.score.registry import find, split_name

DOVE_LUMA = np.array([0.257, 0.504, 0.098])
"""Weights of R, G and B in DOVE's rgb_to_y (zhengchen1999/DOVE@ad649cc)."""
GAUSSIAN_WINDOW = pixels.gaussian_weights(1.5, reach=5)
FLAT_WINDOW = np.full(7, 1 / 7)
SCALE_WEIGHTS = (0.0448, 0.2856, 0.3001, 0.2363, 0.1333)
"""Weights of MS-SSIM's scales, finest first (Wang et al. 2003)."""
Images = Shaped[Tensor, "n h w *c"]
Reference = Shaped[Tensor, "1 h w *c"]
_BLOCK = 16  # filtered rows per matrix product, which is faster than a convolution


class PixelMeter(Framewise):
    """PSNR and SSIM, framewise."""

    _max_psnr = MAX_PSNR
    _allows_infinity = True  # the PSNR of equal frames, which is capped later

    def add(self, output: Frame, reference: Frame | None) -> None:
        """Score the next frame."""
        if reference and reference.rgb.dtype != np.uint8 and (reference.rgb % 1).any():
            self._max_psnr = MAX_PSNR_OF_16_BITS
        super().add(output, reference)

    def _mean(self, values: list[float]) -> float:
        return float(np.mean(values))

    def result(self) -> dict[str, Result]:
        """Return the means; of metrics with `-pooled` the PSNR of the mean squared error."""
        results = super().result()
        for name, result in results.items():
            if split_name(name).pooled:
                results[name] = replace(result, value=pool_psnr(result.series, max_psnr=self._max_psnr))
        return results


def make(names: Sequence[str], setting: Setting) -> PixelMeter:
    """Return the PSNR and SSIM called `names` for one clip. Raises ValueError for a clip too short for one of them."""
    return PixelMeter({name: _make_score(name, setting) for name in names}, setting)


def _make_score(name: str, setting: Setting) -> Score:
    rows, columns = scored_region(name, setting)
    protocol = PROTOCOLS[split_name(name).base]

    def compare(outputs: Pixels, reference: Frame | None) -> Tensor:
        gt = sharing.once(name, reference, lambda: protocol.view(known(reference).pixels[:, rows, columns]))
        return protocol.compare(protocol.view(outputs[:, rows, columns]), gt, **protocol.options)

    def score(output: Frame, reference: Frame | None) -> float | Tensor:
        value = batched(name, compare)(*(as_defined(name, frame) for frame in (output, known(reference))))
        return float(value) if protocol.compare is _ssim_tecogan else value

    return score


def as_defined(name: str, frame: Frame) -> Frame:
    """Return a frame as a protocol reads it: as it is, in 8 bits, or after VSREval has stored it."""
    if "@vsreval" in name:
        return frame.stored
    return frame.rounded if frame.rgb.dtype != np.uint8 and find(name).rounds else frame


def psnr(
    outputs: Images, reference: Reference, *, weights: NDArray[np.float64] | None = None, eps: float = 0
) -> Float64[Tensor, "n"]:
    """Return the PSNR in dB against a peak of 255: over all channels, or of the luma that `weights` of R, G and B make.

    The weights are multiples of 1/255000, as those of all protocols are. `eps` is added to the squared error of values
    in [0, 1]; without it equal images are infinitely good.
    """
    parts = () if weights is None else np.rint(255000 * weights).astype(int).tolist()
    unit = math.gcd(*parts)
    integers = tuple(part // unit for part in parts)
    strips = row_strips(outputs.shape[1], outputs.shape[2], outputs.device)
    sums = [_squared_error(outputs[:, rows], reference[:, rows], integers) for rows in strips]
    scale = ((unit / 255000) ** 2 * 3 if parts else 1) / (reference.numel() * 255**2)
    return -10 * torch.log10(torch.stack(sums).sum(dim=0) * scale + eps)


def _squared_error(outputs: Images, reference: Reference, weights: tuple[int, ...]) -> Float64[Tensor, "n"]:
    """For 8 bits, every value in float32 is an integer below 2**24. So it is exact, at half the time of float64."""
    if outputs.dtype == reference.dtype == torch.uint8:
        difference = outputs.short().sub_(reference).float()
    else:
        difference = outputs.double() - reference
    if not weights:
        groups = difference.square_().reshape(len(outputs), -1, math.gcd(reference.numel(), 256))
        return groups.sum(dim=2).double().sum(dim=1)
    count = math.gcd(reference.numel(), 4)  # a product for each single pixel is slower, and so is one for many
    matrix = _luma_matrix(weights, count, difference.dtype, difference.device)
    lumas = matrix @ difference.reshape(-1, 3 * count).T
    return lumas.double().square_().view(count, outputs.shape[0], -1).sum(dim=(0, 2))


@functools.cache
def _luma_matrix(
    weights: tuple[int, ...], count: int, dtype: torch.dtype, device: torch.device
) -> Float[Tensor, "count 3*count"]:
    return torch.tensor(np.kron(np.eye(count), weights), dtype=dtype, device=device)


def ssim(outputs: Images, reference: Reference, **options: Any) -> Float64[Tensor, "n"]:
    """Return the mean SSIM of each image; options are those of `ssim_and_contrast`."""
    return ssim_and_contrast(outputs, reference, **options)[0]


def ms_ssim(outputs: Float32[Tensor, "n h w"], reference: Float32[Tensor, "1 h w"]) -> Float64[Tensor, "n"]:
    """Return MS-SSIM (Wang et al. 2003) of images in 0..255, sides of at least 161 pixels, by pyiqa's definition.

    The product of the contrasts of the four finer scales and the SSIM of the coarsest, raised to their weights;
    negative contrast counts as 0. Each scale averages 2x2 pixels of the one before; an odd side is padded with a line
    of zeros in front.
    """
    factors = []
    for weight in SCALE_WEIGHTS[:-1]:
        factors.append(ssim_and_contrast(outputs, reference, clamp=True)[1] ** weight)
        padding = [side % 2 for side in outputs.shape[1:]]
        outputs, reference = (functional.avg_pool2d(images, 2, padding=padding) for images in (outputs, reference))
    return math.prod(factors, start=ssim(outputs, reference, clamp=True) ** SCALE_WEIGHTS[-1])


def ssim_and_contrast(
    outputs: Images, reference: Reference, *, sample: bool = False, clamp: bool = False, **window: Any
) -> Float64[Tensor, "2 n"]:
    """Return SSIM (Wang et al. 2004, equation 13) of each image, and its contrast term.

    Both are means over all complete windows and channels. `sample` uses sample variances (a factor of n / (n - 1)), as
    scikit-image does by default. `clamp` sets negative contrast to 0, as in pyiqa. See `ssim_strips` for the `window`.
    """
    sums, count = [], 0
    for luminance, (contrast,) in ssim_strips(outputs, reference, [{"sample": sample, "clamp": clamp}], **window):
        terms = luminance.mul_(contrast), contrast
        sums.append(torch.stack([term.sum(dim=0).sum(dim=(0, 2), dtype=torch.float64) for term in terms]))
        count += contrast.numel() // len(outputs)
    return torch.stack(sums).sum(dim=0) / count


def ssim_strips(
    outputs: Images,
    reference: Reference,
    variants: Sequence[Mapping[str, Any]],
    *,
    taps: NDArray[np.float64] = GAUSSIAN_WINDOW,
    peak: float | Tensor = 255.0,
    beyond: Literal["", "reflect", "constant"] = "",
) -> Iterator[tuple[Float32[Tensor, "u v n c"], list[Float32[Tensor, "u v n c"]]]]:
    """Yield SSIM's luminance term for strips of rows, transposed, and its contrast term for each of the `variants`.

    Each variant holds the options `sample` and `clamp`. The window is the outer product of `taps`, and `beyond` is a
    mode of padding that lets it extend past the border.

    For s = x + y and d = x - y, 4 m_x m_y is m_s^2 - m_d^2, the same holds for covariance and variances, and equation
    13 becomes (m_s^2 - m_d^2 + 2 C1) (v_s - v_d + 2 C2) / ((m_s^2 + m_d^2 + 2 C1) (v_s + v_d + 2 C2)). This needs four
    filtered maps instead of five, and only float32: rounding errors of v_s appear in numerator and denominator alike.
    """
    windows, extra = len(taps) ** 2, len(taps) - 1
    band = _band_matrix(tuple(taps), outputs.device)
    planes = [images[:, None] if images.ndim == 3 else images.movedim(3, 1) for images in (outputs, reference)]
    if beyond:
        planes = [functional.pad(images.float(), [extra // 2] * 4, beyond) for images in planes]
    for rows in row_strips(planes[0].shape[2] - extra, planes[0].shape[3], outputs.device):
        x, y = (images[:, :, rows.start : rows.stop + extra].movedim(2, 0).float().contiguous() for images in planes)
        s, d = x + y, x - y
        middle = s.mean(dim=(0, 3))
        s -= middle[..., None]  # without the strip's mean the squares are small, and float32 loses less
        mean_s, mean_d, square_s, square_d = (_blur(values, band) for values in (s, d, s * s, d * d))
        variances = square_s.addcmul_(mean_s, mean_s, value=-1), square_d.addcmul_(mean_d, mean_d, value=-1)
        contrasts = []
        for variant in variants:
            constant = (0.03 * peak) ** 2 * ((windows - 1) / windows if variant.get("sample") else 1)
            contrast = _similarity(*variances, 2 * constant)
            contrasts.append(contrast.relu_() if variant.get("clamp") else contrast)
        yield _similarity(mean_s.add_(middle).square_(), mean_d.square_(), 2 * (0.01 * peak) ** 2), contrasts


def _similarity(sums: Tensor, differences: Tensor, constant: float | Tensor) -> Tensor:
    sums = sums + constant
    return (sums - differences).div_(sums.add_(differences))


@functools.cache
def _band_matrix(taps: tuple[float, ...], device: torch.device) -> Float32[Tensor, "outputs inputs"]:
    rows = [[0] * row + list(taps) + [0] * (_BLOCK - 1 - row) for row in range(_BLOCK)]
    return torch.tensor(rows, dtype=torch.float32, device=device)


def _blur(images: Float32[Tensor, "h n c w"], band: Tensor) -> Float32[Tensor, "u v n c"]:
    down = _filter_columns(images.flatten(1), band)
    return _filter_columns(down.view(-1, images.shape[-1]).T, band).unflatten(1, (-1, *images.shape[1:3]))


def _filter_columns(image: Float32[Tensor, "h w"], band: Tensor) -> Float32[Tensor, "v w"]:
    """Filter without padding. The blocks are overlapping views, which the matrix product reads in place."""
    extra = band.shape[1] - _BLOCK
    blocks, rest = divmod(len(image) - extra, _BLOCK)
    filtered = image.new_empty(len(image) - extra, image.shape[1])
    if blocks:
        windows = image.unfold(0, band.shape[1], _BLOCK).mT
        torch.bmm(band.expand(blocks, -1, -1), windows, out=filtered[: blocks * _BLOCK].view(blocks, _BLOCK, -1))
    if rest:
        torch.mm(band[:rest, : rest + extra], image[blocks * _BLOCK :], out=filtered[blocks * _BLOCK :])
    return filtered


def _rgb(frames: Pixels) -> Pixels:
    return frames


def _y(frames: Pixels, weights: NDArray[np.float64] = BT601_LIMITED) -> Float32[Tensor, "n h w"]:
    return weighted_sum(frames.float(), weights).add_(16)


def _y_rounded(frames: Pixels) -> UInt8[Tensor, "n h w"]:
    """Return limited-range luma, halves rounded up.

    In integers, because it is a multiple of 1/255000 and often ends in .5.
    """
    parts = weighted_sum(frames.int(), np.rint(255000 * BT601_LIMITED).astype(int))
    return ((parts + (16 * 255000 + 127500)) // 255000).byte()


def _y_pyiqa(frames: Pixels) -> Float32[Tensor, "n h w"]:
    """Return full-range luma, rounded, with the float32 operations of pyiqa, which decide how halves are rounded."""
    r, g, b = (channel * weight for channel, weight in zip(unit_range(frames).unbind(-1), BT601.tolist(), strict=True))
    return ((r + g + b) * 255).round_()


def _y_dove(frames: Pixels) -> Float64[Tensor, "n h w"]:
    """Return DOVE's luma as pyiqa's SSIM takes it, rounded to whole grey levels."""
    return weighted_sum(frames.double(), DOVE_LUMA).add_(0.0625 * 255).round_()


def _ssim_tecogan(outputs: Float32[Tensor, "n h w"], reference: Float32[Tensor, "1 h w"]) -> Float64[Tensor, "n"]:
    """Its constants scale with the output's range, so that it is undefined for a flat one."""
    peaks = outputs.amax(dim=(1, 2)) - outputs.amin(dim=(1, 2))
    return ssim(outputs, reference, taps=FLAT_WINDOW, peak=peaks[:, None], sample=True).where(peaks > 0, torch.nan)


class Protocol(NamedTuple):
    """The view of frames that a protocol takes, and how it compares those of outputs with that of their reference."""

    view: Callable[[Pixels], Images]
    compare: Callable[..., Tensor]
    options: Mapping[str, Any] = {}


PROTOCOLS = {
    "psnr@rgb": Protocol(_rgb, psnr),
    "psnr@y": Protocol(_rgb, psnr, {"weights": BT601_LIMITED}),
    "psnr@y-rounded": Protocol(_y_rounded, psnr),
    "psnr@y-full": Protocol(_rgb, psnr, {"weights": BT601}),
    "psnr@y-bgr": Protocol(_rgb, psnr, {"weights": BT601_LIMITED[::-1]}),
    "psnr@grey": Protocol(grey, psnr),
    "psnr@pyiqa": Protocol(_rgb, psnr, {"eps": 1e-8}),
    "psnr@pyiqa-y": Protocol(_rgb, psnr, {"weights": BT601, "eps": 1e-8}),
    "psnr@dove-y": Protocol(_rgb, psnr, {"weights": DOVE_LUMA, "eps": 1e-8}),
    "psnr@vsreval": Protocol(_rgb, psnr, {"eps": 1e-8}),
    "psnr@tecogan": Protocol(_rgb, psnr, {"weights": BT601_LIMITED}),
    "ssim@rgb": Protocol(_rgb, ssim),
    "ssim@y": Protocol(_y, ssim),
    "ssim@y-bgr": Protocol(functools.partial(_y, weights=BT601_LIMITED[::-1]), ssim),
    "ssim@pyiqa": Protocol(_y_pyiqa, ssim, {"clamp": True}),
    "ssim@pyiqa-rgb": Protocol(_rgb, ssim, {"clamp": True}),
    "ssim@dove-y": Protocol(_y_dove, ssim, {"clamp": True}),
    "ssim@vsreval": Protocol(_y_pyiqa, ssim, {"clamp": True}),
    "ssim@skimage": Protocol(_rgb, ssim, {"taps": FLAT_WINDOW, "sample": True}),
    "ssim@skimage-grey": Protocol(grey, ssim, {"taps": FLAT_WINDOW, "sample": True}),
    "ssim@torchmetrics": Protocol(_rgb, ssim, {"beyond": "reflect"}),
    "ssim@pytorch-ssim": Protocol(_rgb, ssim, {"beyond": "constant"}),
    "ssim@tecogan": Protocol(_y, _ssim_tecogan),
    "ms_ssim@pyiqa": Protocol(_y_pyiqa, ms_ssim),
}


def luma(frames: UInt8[Tensor, "t 3 h w"]) -> Float[Tensor, "t h w"]:
    """Return Y of BT.601 in limited range, 16..235, as MATLAB's rgb2ycbcr and BasicSR compute it."""
    weights = torch.tensor(255 * BT601_LIMITED, dtype=torch.float64, device=frames.device)
    return 16 + torch.einsum("tchw,c->thw", frames.double() / 255, weights)
