"""The PSNR formula. NumPy only, so that code without torch or PyAV can use it."""

import math
from typing import Any, overload

import numpy as np
from numpy.typing import ArrayLike, NDArray

MAX_PSNR, MAX_PSNR_OF_16_BITS = 60.0, 108.0
"""The caps of libvmaf, 6 dB per bit plus 12. The ground truth decides which applies, so all methods share it."""


@overload
def psnr_from_mse(mse: float, *, data_range: float, max_psnr: float = ...) -> float: ...
@overload
def psnr_from_mse(mse: NDArray[Any], *, data_range: float, max_psnr: float = ...) -> NDArray[Any]: ...
def psnr_from_mse(mse: Any, *, data_range: float, max_psnr: float = math.inf) -> Any:
    """Convert a mean squared error, or an array of them, to PSNR in dB.

    Args:
        mse: The mean squared error. NaN gives NaN, and infinity gives minus infinity.
        data_range: The distance between black and white, such as 1 or 255.
        max_psnr: An upper limit. Without one, identical frames give infinity.
    """
    if np.ndim(mse):
        with np.errstate(divide="ignore"):
            return np.minimum(-10 * np.log10(mse / data_range**2), max_psnr)
    relative_mse = mse / data_range**2
    return min(-10 * math.log10(relative_mse), max_psnr) if relative_mse else max_psnr


def pool_psnr(psnrs: ArrayLike, *, max_psnr: float = math.inf) -> Any:
    """Return the PSNR of the mean squared error over the first axis, given the PSNR of every frame."""
    mse = np.mean(10 ** (-np.asarray(psnrs) / 10), axis=0)
    return psnr_from_mse(mse, data_range=1, max_psnr=max_psnr)
