"""PSNR, SSIM and MS-SSIM of a clip under the protocols of `oasis.score.registry`: means over frames."""

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import replace
from operator import attrgetter
from typing import Any, Literal, NamedTuple

import numpy as np
import torch
from einops import reduce
from jaxtyping import Float, Float32, Shaped, UInt8
from numpy import ndarray
from numpy.typing import NDArray
from torch import Tensor

from oasis.core.luma import BT601, BT601_LIMITED
from oasis.data.video import pixels
from oasis.errors import UserError
from oasis.score.metrics.meter import Frame, Framewise, Result, Setting, known, scored_region
from oasis.score.metrics.psnr import MAX_PSNR, MAX_PSNR_OF_16_BITS, pool_psnr, psnr_from_mse
from oasis.score.registry import split_name

DOVE_LUMA = np.array([0.257, 0.504, 0.098])
"""Weights of R, G and B in DOVE's rgb_to_y (zhengchen1999/DOVE@ad649cc)."""
GAUSSIAN_WINDOW = pixels.gaussian_weights(1.5, reach=5)
FLAT_WINDOW = np.full(7, 1 / 7)
SCALE_WEIGHTS = (0.0448, 0.2856, 0.3001, 0.2363, 0.1333)
"""Weights of MS-SSIM's scales, finest first (Wang et al. 2003)."""
_STRIPE_ROWS = 64  # a stripe fits into the cache, and the 10 rows that neighbouring stripes share matter little


class Pixels(Framewise):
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


def make(names: Sequence[str], setting: Setting) -> Pixels:
    """Return the PSNR and SSIM called `names` for one clip. Raises ValueError for a clip too short for one of them."""
    return Pixels({name: _make_score(name, setting) for name in names}, setting)


def _make_score(name: str, setting: Setting) -> Callable[[Frame, Frame | None], float]:
    inside = scored_region(name, setting)
    protocol = PROTOCOLS[split_name(name).base]

    def score(output: Frame, reference: Frame | None) -> float:
        output_view, gt_view = (protocol.view(frame)[inside] for frame in (output, known(reference)))
        return float(protocol.compare(output_view, gt_view, **protocol.options))

    return score


def psnr(
    output: UInt8[ndarray, "h w *c"],
    reference: UInt8[ndarray, "h w *c"],
    *,
    weights: NDArray[np.float64] | None = None,
    eps: float = 0,
) -> float:
    """Return the PSNR in dB against a peak of 255: over all channels, or of the luma that `weights` of R, G and B make.

    `eps` is added to the squared error of values in [0, 1]; without it equal images are infinitely good.
    """
    difference = np.subtract(output, reference, dtype=np.float64)
    if weights is not None:
        difference = difference @ weights  # luma is linear; in float64, because differences in luma can be tiny
    squares = np.square(difference, out=difference)  # not np.vdot, whose sum depends on the number of BLAS threads
    return psnr_from_mse(float(squares.sum()) / squares.size / 255**2 + eps, data_range=1)


def ssim(output: Shaped[ndarray, "h w *c"], reference: Shaped[ndarray, "h w *c"], **options: Any) -> float:
    """Return the mean SSIM of two images; options are those of `ssim_and_contrast`."""
    return ssim_and_contrast(output, reference, **options)[0]


def ms_ssim(output: Shaped[ndarray, "h w"], reference: Shaped[ndarray, "h w"]) -> float:
    """Return MS-SSIM (Wang et al. 2003) of uint8 images, sides of at least 161 pixels, by pyiqa's definition.

    The product of the contrasts of the four finer scales and the SSIM of the coarsest, raised to their weights;
    negative contrast counts as 0. Each scale averages 2x2 pixels of the one before; an odd side is padded with a line
    of zeros in front.
    """
    product = 1.0
    for weight in SCALE_WEIGHTS[:-1]:
        product *= ssim_and_contrast(output, reference, clamp=True)[1] ** weight
        output, reference = _halve(output), _halve(reference)
    return product * ssim(output, reference, clamp=True) ** SCALE_WEIGHTS[-1]


def _halve(image: Shaped[ndarray, "h w"]) -> Shaped[ndarray, "h2 w2"]:
    even = np.pad(image.astype(np.float32), [(side % 2, 0) for side in image.shape])
    return reduce(even, "(h i) (w j) -> h w", "mean", i=2, j=2)


def ssim_and_contrast(
    output: Shaped[ndarray, "h w *c"],
    reference: Shaped[ndarray, "h w *c"],
    *,
    taps: NDArray[np.float64] = GAUSSIAN_WINDOW,
    peak: float = 255.0,
    sample: bool = False,
    clamp: bool = False,
    beyond: Literal["", "reflect", "constant"] = "",
) -> tuple[float, float]:
    """Return SSIM (Wang et al. 2004, equation 13) of uint8 or float32 images, and its contrast term.

    Both are means over all complete windows and channels; the window is the outer product of `taps`. `sample` uses
    sample variances (a factor of n / (n - 1)), as scikit-image does by default. `clamp` sets negative contrast to 0, as
    in pyiqa. `beyond` is a `numpy.pad` mode that lets windows extend past the border.

    For s = x + y and d = x - y, 4 m_x m_y is m_s^2 - m_d^2, the same holds for covariance and variances, and equation
    13 becomes (m_s^2 - m_d^2 + 2 C1) (v_s - v_d + 2 C2) / ((m_s^2 + m_d^2 + 2 C1) (v_s + v_d + 2 C2)). This needs four
    filtered maps instead of five, and only float32: rounding errors of v_s appear in numerator and denominator alike.
    """
    total, contrasts, count = 0.0, 0.0, 0
    variants = [{"sample": sample, "clamp": clamp}]
    for luminance, (contrast,) in ssim_stripes(output, reference, variants, taps=taps, peak=peak, beyond=beyond):
        total += float((luminance * contrast).sum(dtype=np.float64))
        contrasts += float(contrast.sum(dtype=np.float64))
        count += contrast.size
    return total / count, contrasts / count


def ssim_stripes(
    output: Shaped[ndarray, "h w *c"],
    reference: Shaped[ndarray, "h w *c"],
    variants: Sequence[Mapping[str, Any]],
    *,
    taps: NDArray[np.float64] = GAUSSIAN_WINDOW,
    peak: float = 255.0,
    beyond: Literal["", "reflect", "constant"] = "",
    blur: Callable[[ndarray, NDArray[np.float64]], ndarray] = pixels.filter_rows_and_columns,
) -> Iterator[tuple[Float32[ndarray, "c v u"], list[Float32[ndarray, "c v u"]]]]:
    """Yield SSIM's luminance term for stripes of rows, and its contrast term for each of the `variants`.

    Each variant holds the options `sample` and `clamp`; see `ssim_and_contrast` for these and the other options. `blur`
    must be equivalent to `pixels.filter_rows_and_columns`.
    """
    windows, reach = len(taps) ** 2, len(taps) // 2
    if beyond:
        around = [(reach, reach)] * 2 + [(0, 0)] * (output.ndim - 2)
        output, reference = (np.pad(image, around, mode=beyond) for image in (output, reference))
    for top in range(0, len(output) - 2 * reach, _STRIPE_ROWS):
        stripes = (np.atleast_3d(image[top : top + _STRIPE_ROWS + 2 * reach]) for image in (output, reference))
        x, y = (np.moveaxis(stripe, -1, 0) for stripe in stripes)
        s, d = np.add(x, y, dtype=np.float32), np.subtract(x, y, dtype=np.float32)
        # Without the stripe's mean the squares are small, and float32 loses less.
        middle = s.mean()
        s -= middle
        mean_s, mean_d, square_s, square_d = blur(np.stack([s, d, s * s, d * d]), taps)
        variances = square_s - mean_s**2, square_d - mean_d**2
        contrasts = []
        for variant in variants:
            constant = (0.03 * peak) ** 2 * ((windows - 1) / windows if variant.get("sample") else 1)
            contrast = _similarity(*variances, 2 * constant)
            contrasts.append(np.maximum(contrast, 0) if variant.get("clamp") else contrast)
        yield _similarity((mean_s + middle) ** 2, mean_d**2, 2 * (0.01 * peak) ** 2), contrasts


def _similarity(sums: Shaped[ndarray, "h w *c"], differences: Shaped[ndarray, "h w *c"], constant: float) -> ndarray:
    sums = sums + constant
    return (sums - differences) / (sums + differences)


def _y_rounded(frame: Frame) -> UInt8[ndarray, "h w"]:
    """Return limited-range luma, halves rounded up.

    In integers, because it is a multiple of 1/255000 and often ends in .5.
    """
    parts = frame.rounded.rgb @ np.rint(255000 * BT601_LIMITED).astype(np.int32)
    return ((parts + (16 * 255000 + 127500)) // 255000).astype(np.uint8)


def _y_pyiqa(frame: Frame) -> UInt8[ndarray, "h w"]:
    """Return full-range luma, rounded, with the float32 operations of pyiqa, which decide how halves are rounded."""
    rgb = frame.rounded.rgb
    r, g, b = (rgb[..., channel].astype(np.float32) / 255 * np.float32(BT601[channel]) for channel in range(3))
    return np.rint((r + g + b) * 255).astype(np.uint8)


def _ssim_tecogan(output: Float[ndarray, "h w"], reference: Float[ndarray, "h w"]) -> float:
    peak = float(output.max() - output.min())
    if not peak:
        return np.nan  # its constants scale with the output's range
    return ssim(output, reference, taps=FLAT_WINDOW, peak=peak, sample=True)


def _y_dove(frame: Frame) -> UInt8[ndarray, "h w"]:
    """Return DOVE's luma as pyiqa's SSIM takes it, rounded to whole grey levels."""
    return np.rint(frame.rounded.rgb @ DOVE_LUMA + 0.0625 * 255).astype(np.uint8)


class Protocol(NamedTuple):
    """The view of a frame that a protocol takes, and how it compares two of them."""

    view: Callable[[Frame], ndarray]
    compare: Callable[..., float]
    options: Mapping[str, Any] = {}


_rgb, _y, _grey = attrgetter("rgb"), attrgetter("y"), attrgetter("grey")
PROTOCOLS = {
    "psnr@rgb": Protocol(_rgb, psnr),
    "psnr@y": Protocol(_rgb, psnr, {"weights": BT601_LIMITED}),
    "psnr@y-rounded": Protocol(_y_rounded, psnr),
    "psnr@y-full": Protocol(_rgb, psnr, {"weights": BT601}),
    "psnr@y-bgr": Protocol(_rgb, psnr, {"weights": BT601_LIMITED[::-1]}),
    "psnr@grey": Protocol(_grey, psnr),
    "psnr@pyiqa": Protocol(_rgb, psnr, {"eps": 1e-8}),
    "psnr@pyiqa-y": Protocol(_rgb, psnr, {"weights": BT601, "eps": 1e-8}),
    "psnr@dove-y": Protocol(_rgb, psnr, {"weights": DOVE_LUMA, "eps": 1e-8}),
    "psnr@vsreval": Protocol(attrgetter("stored.rgb"), psnr, {"eps": 1e-8}),
    "psnr@tecogan": Protocol(_rgb, psnr, {"weights": BT601_LIMITED}),
    "ssim@rgb": Protocol(_rgb, ssim),
    "ssim@y": Protocol(_y, ssim),
    "ssim@y-bgr": Protocol(lambda frame: Frame(frame.rgb[..., ::-1]).y, ssim),
    "ssim@pyiqa": Protocol(_y_pyiqa, ssim, {"clamp": True}),
    "ssim@pyiqa-rgb": Protocol(_rgb, ssim, {"clamp": True}),
    "ssim@dove-y": Protocol(_y_dove, ssim, {"clamp": True}),
    "ssim@vsreval": Protocol(lambda frame: _y_pyiqa(frame.stored), ssim, {"clamp": True}),
    "ssim@skimage": Protocol(_rgb, ssim, {"taps": FLAT_WINDOW, "sample": True}),
    "ssim@skimage-grey": Protocol(_grey, ssim, {"taps": FLAT_WINDOW, "sample": True}),
    "ssim@torchmetrics": Protocol(_rgb, ssim, {"beyond": "reflect"}),
    "ssim@pytorch-ssim": Protocol(_rgb, ssim, {"beyond": "constant"}),
    "ssim@tecogan": Protocol(_y, _ssim_tecogan),
    "ms_ssim@pyiqa": Protocol(_y_pyiqa, ms_ssim),
}


def luma(frames: UInt8[Tensor, "t 3 h w"]) -> Float[Tensor, "t h w"]:
    """Return Y of BT.601 in limited range, 16..235, as MATLAB's rgb2ycbcr and BasicSR compute it."""
    weights = torch.tensor(255 * BT601_LIMITED, dtype=torch.float64, device=frames.device)
    return 16 + torch.einsum("tchw,c->thw", frames.double() / 255, weights)


def psnr_y(frames: UInt8[Tensor, "t 3 h w"], reference: UInt8[Tensor, "t 3 h w"]) -> float:
    """Return the mean over frames of the PSNR of limited-range luma in dB, against a peak of 255."""
    if frames.shape != reference.shape:
        raise UserError(f"clips of shapes {tuple(frames.shape)} and {tuple(reference.shape)} cannot be compared")
    mse = (luma(frames) - luma(reference)).square().mean(dim=(1, 2))
    return float(psnr_from_mse(mse.numpy(force=True), data_range=255).mean())
