import math

import numpy as np
import pytest

from oasis.score.metrics.psnr import pool_psnr, psnr_from_mse


@pytest.mark.parametrize(
    ("mse", "max_psnr", "expected"),
    [(6.5025, math.inf, 40), (6.5025, 30, 30), (0, math.inf, math.inf), (0, 60, 60), (math.inf, 60, -math.inf)],
)
def test_floats_and_arrays_give_the_same_psnr(mse: float, max_psnr: float, expected: float) -> None:
    assert psnr_from_mse(mse, data_range=255, max_psnr=max_psnr) == pytest.approx(expected)
    assert psnr_from_mse(np.array([mse]), data_range=255, max_psnr=max_psnr).tolist() == pytest.approx([expected])


def test_a_limit_does_not_hide_nan() -> None:
    assert math.isnan(psnr_from_mse(math.nan, data_range=1, max_psnr=60))


def test_pooling_averages_errors_over_the_first_axis() -> None:
    assert pool_psnr([30, math.inf]) == pytest.approx(30 + 10 * math.log10(2))
    assert pool_psnr([[20, math.inf], [20, math.inf]], max_psnr=60).tolist() == pytest.approx([20, 60])
