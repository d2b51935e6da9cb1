import numpy as np
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from oasis.data.degrade import stages
from oasis.data.degrade.stages import KERNELS, blur_kernel

ROUND = ("iso", "generalised_iso", "plateau_iso")
SIZES = st.sampled_from([7, 9, 11, 13, 15, 17, 19, 21])
SIGMA = st.floats(0.2, 3)


def parameters(family, draw):
    if family == "sinc":
        return {"omega": draw(st.floats(np.pi / 5, np.pi))}
    result = {"sigma_x": draw(SIGMA)}
    if family not in ROUND:
        result |= {"sigma_y": draw(SIGMA), "angle": draw(st.floats(-np.pi, np.pi))}
    if "generalised" in family:
        result["beta"] = draw(st.floats(0.5, 4))
    if "plateau" in family:
        result["beta"] = draw(st.floats(1, 2))
    return result


@settings(max_examples=100, deadline=None)
@given(data=st.data(), size=SIZES, family=st.sampled_from(sorted(KERNELS)))
def test_every_kernel_sums_to_one_and_is_symmetric_about_its_middle(data, size, family):
    result = blur_kernel(family, size, **parameters(family, data.draw))
    assert result.shape == (size, size)
    assert result.sum() == pytest.approx(1, abs=1e-12)
    np.testing.assert_allclose(result, result[::-1, ::-1], atol=1e-12)
    if family in (*ROUND, "sinc"):
        np.testing.assert_allclose(result, result.T, atol=1e-12)
        np.testing.assert_allclose(result, result[::-1], atol=1e-12)
    if family != "sinc":
        assert result.min() >= 0
        assert result.argmax() == size**2 // 2


@settings(max_examples=30, deadline=None)
@given(size=SIZES, sigma_x=SIGMA, sigma_y=SIGMA, angle=st.floats(-np.pi, np.pi), beta=st.floats(0.5, 4))
def test_elliptic_kernels_are_the_formula_with_a_covariance(size, sigma_x, sigma_y, angle, beta):
    turn = np.array([[np.cos(angle), -np.sin(angle)], [np.sin(angle), np.cos(angle)]])
    inverse = np.linalg.inv(turn @ np.diag([sigma_x**2, sigma_y**2]) @ turn.T)
    middle = size // 2
    distance = np.empty((size, size))
    for row in range(size):
        for column in range(size):
            offset = np.array([column - middle, row - middle])
            distance[row, column] = offset @ inverse @ offset
    for family, values, extra in (
        ("aniso", np.exp(-distance / 2), {}),
        ("generalised_aniso", np.exp(-(distance**beta) / 2), {"beta": beta}),
        ("plateau_aniso", 1 / (1 + distance**beta), {"beta": beta}),
    ):
        result = blur_kernel(family, size, sigma_x=sigma_x, sigma_y=sigma_y, angle=angle, **extra)
        np.testing.assert_allclose(result, values / values.sum(), atol=1e-9)


def test_round_kernels_are_elliptic_ones_with_equal_axes():
    for family, extra in (("iso", {}), ("generalised_iso", {"beta": 0.7}), ("plateau_iso", {"beta": 1.6})):
        elliptic = blur_kernel(family.replace("iso", "aniso"), 13, sigma_x=1.3, sigma_y=1.3, angle=0.7, **extra)
        np.testing.assert_allclose(blur_kernel(family, 13, sigma_x=1.3, **extra), elliptic, atol=1e-12)


@pytest.mark.parametrize("omega", [np.pi / 3, np.pi / 2, 2.2])
def test_sinc_passes_low_frequencies_in_all_directions_and_stops_high_ones(omega):
    result = blur_kernel("sinc", 101, omega=omega)  # 21 taps ripple by 0.15
    offsets = np.arange(101) - 50
    for direction in np.linspace(0, np.pi / 2, 5):
        phase = np.cos(direction) * offsets[None] + np.sin(direction) * offsets[:, None]
        passed, stopped = ((result * np.cos(share * omega * phase)).sum() for share in (0.6, 1.4))
        assert passed == pytest.approx(1, abs=0.06)
        assert stopped == pytest.approx(0, abs=0.06)


def half_ramp(level):
    """Every grey level occurs in the left half; the right half is `level`."""
    frame = np.full((256, 512, 3), level, np.float32)
    frame[:, :256] = np.arange(256)[:, None, None]
    return frame


def test_gaussian_noise_has_its_strength():
    frame = np.full((200, 200, 3), 100, np.float32)
    added = stages.add_gaussian_noise(frame, 7.0, grey=False, generator=np.random.default_rng(0)) - frame
    assert added.dtype == np.float32
    assert added.std() == pytest.approx(7, rel=0.02)
    assert abs(added.mean()) < 0.1
    assert abs(np.corrcoef(added[..., 0].ravel(), added[..., 1].ravel())[0, 1]) < 0.03


@pytest.mark.parametrize(("domain", "deviation"), [("unit", 11.3), ("byte", 0.704)])
@pytest.mark.parametrize("grey", [False, True])
def test_poisson_noise_at_middle_grey_is_strong_or_weak_by_its_domain(domain, deviation, grey):
    frame = half_ramp(127)
    result = stages.add_poisson_noise(frame, 1.0, grey=grey, domain=domain, generator=np.random.default_rng(0))
    added = (result - frame)[:, 256:]
    assert added.dtype == np.float32
    assert added.std() == pytest.approx(deviation, rel=0.02)
    assert abs(added.mean()) < deviation / 50
    twice = stages.add_poisson_noise(frame, 2.0, grey=grey, domain=domain, generator=np.random.default_rng(0)) - frame
    np.testing.assert_allclose(twice[:, 256:], 2 * added, atol=1e-3)


def test_few_levels_mean_few_photons():
    frame = np.full((200, 300, 3), 64, np.float32)
    frame[:50], frame[50:100] = 10, 200  # three levels count as four
    result = stages.add_poisson_noise(frame, 1.0, grey=False, domain="unit", generator=np.random.default_rng(0))
    assert (result - frame)[100:].std() == pytest.approx(np.sqrt(255 * 64 / 4), rel=0.02)


def test_grey_noise_is_the_same_in_all_channels():
    frame = np.random.default_rng(1).uniform(20, 230, (64, 64, 3)).astype(np.float32)
    for grey in (True, False):
        for result in (
            stages.add_gaussian_noise(frame, 9.0, grey=grey, generator=np.random.default_rng(0)),
            stages.add_poisson_noise(frame, 1.0, grey=grey, domain="unit", generator=np.random.default_rng(0)),
        ):
            added = result - frame
            assert (np.abs(added[..., 0] - added[..., 1]).max() < 1e-3) == grey
            assert np.abs(added).max() > 5
