import math
from dataclasses import replace

import numpy as np
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from oasis.data.degrade import second_order
from oasis.data.degrade.second_order import VARIANTS

cv2 = pytest.importorskip("cv2", exc_type=ImportError)

# Table 1.3 of the published walks: the largest step between frames, and the range.
STEPS = {
    "sigma_x": 0.02,
    "sigma_y": 0.02,
    "angle": 0.31416,
    "omega": 0.0628,
    "sigma": 0.1,
    "scale": 0.005,
    "quality": 3.5,  # 3 and the rounding
}
FIRST, SECOND = (
    {"sigma_x": (0.2, 3), "sigma_y": (0.2, 3), "factor": (0.15, 1.5), "sigma": (1, 30), "scale": (0.05, 3)},
    {"sigma_x": (0.2, 1.5), "sigma_y": (0.2, 1.5), "factor": (0.3, 1.2), "sigma": (1, 25), "scale": (0.05, 2.5)},
)
ALWAYS = {"angle": (-math.pi, math.pi), "omega": (math.pi / 5, math.pi), "beta": (0.5, 4), "quality": (30, 95)}


def drawn(seed, variant, frames=6, height=48, width=64):
    return second_order.draw_second_order_recipe(np.random.default_rng(seed), frames, height, width, variant)


def values(recipe):
    """Every list of the recipe with the step that it belongs to."""
    for stage in recipe["stages"]:
        for name, result in (stage | stage.get("parameters", {})).items():
            if isinstance(result, list):
                yield stage, name, result


def rounds(recipe):
    """The steps up to the first video codec, and the others."""
    end = 1 + [stage["op"] for stage in recipe["stages"]].index("video")
    return recipe["stages"][:end], recipe["stages"][end:]


@pytest.mark.slow
@settings(max_examples=40, deadline=None)
@given(seed=st.integers(0, 2**32))
def test_walks_stay_in_their_ranges_and_take_small_steps(seed):
    recipe = drawn(seed, VARIANTS["realbasicvsr"], frames=60)
    for stages, ranges, factor_step in zip(rounds(recipe), (FIRST, SECOND), (0.015, 0.03), strict=True):
        for _, name, result in values({"stages": stages}):
            assert len(result) == 60
            if name in ("height", "width"):
                continue
            low, high = (ranges | ALWAYS)[name]
            assert low - 1e-9 <= min(result) <= max(result) <= high + 1e-9
            if name != "beta":  # is drawn again in every frame
                assert np.abs(np.diff(result)).max() <= (STEPS | {"factor": factor_step})[name] + 1e-9
                assert len(set(result)) > 1


@settings(max_examples=60, deadline=None)
@given(seed=st.integers(0, 2**32))
def test_what_is_consistent_does_not_change_from_frame_to_frame(seed):
    assert all(len(set(result)) == 1 for _, _, result in values(drawn(seed, VARIANTS["consistent"])))
    changing = {name for _, name, result in values(drawn(seed, VARIANTS["dove"], frames=40)) if len(set(result)) > 1}
    assert changing - {"beta"} == {"quality"}


@pytest.mark.slow
def test_betas_lie_between_one_and_a_bound():
    for variant, lists in ((VARIANTS["dove"], 8), (VARIANTS["consistent"], 1)):
        result = [drawn(seed, variant, frames=8)["stages"] for seed in range(200)]
        betas = [
            stage["parameters"]["beta"]
            for stages in result
            for stage in stages
            if "beta" in stage.get("parameters", {})
        ]
        assert len(betas) > 50
        assert all(min(beta) >= 1 or max(beta) <= 1 for beta in betas)
        assert all(len(set(beta)) == lists for beta in betas)


@pytest.mark.slow
def test_a_thousand_draws_have_the_published_probabilities():
    recipes = [drawn(seed, VARIANTS["realbasicvsr"], frames=1) for seed in range(1000)]

    def share(probability, hits, n=1000):
        assert abs(sum(hits) - n * probability) < 3 * math.sqrt(n * probability * (1 - probability))

    def uniform(low, high, result):
        assert abs(np.mean(result) - (low + high) / 2) < 3 * (high - low) / math.sqrt(12 * len(result))

    parts = [rounds(recipe) for recipe in recipes]
    first = [{stage["op"].split("_")[-1]: stage for stage in part[0]} for part in parts]
    assert all(list(stages) == ["blur", "resize", "noise", "jpeg", "video"] for stages in first)
    published = (0.405, 0.225, 0.108, 0.027, 0.108, 0.027, 0.1)
    for family, probability in zip(second_order.FAMILIES, published, strict=True):
        share(probability, [stages["blur"]["family"] == family for stages in first])
    for size in range(7, 22, 2):
        share(1 / 8, [stages["blur"]["size"] == size for stages in first])
    for mode, probability in (("up", 0.2), ("down", 0.7), ("keep", 0.1)):
        share(probability, [stages["resize"]["mode"] == mode for stages in first])
    for name in ("bilinear", "area", "bicubic"):
        share(1 / 3, [stages["resize"]["interpolation"] == name for stages in first])
        share(
            1 / 3,
            [[stage for stage in part[1] if stage["op"] == "resize"][1]["interpolation"] == name for part in parts],
        )
    share(0.5, [stages["noise"]["op"] == "gaussian_noise" for stages in first])
    share(0.4, [stages["noise"]["grey"] for stages in first])
    share(2 / 3, [stages["video"]["codec"] == "libx264" for stages in first])
    uniform(10_000, 100_000, [stages["video"]["bitrate"] for stages in first])
    uniform(30, 95, [stages["jpeg"]["quality"][0] for stages in first])
    uniform(0.15, 1, [stages["resize"]["factor"][0] for stages in first if stages["resize"]["mode"] == "down"])
    uniform(1, 1.5, [stages["resize"]["factor"][0] for stages in first if stages["resize"]["mode"] == "up"])
    small = [stages["blur"] for stages in first if stages["blur"]["family"] == "sinc" and stages["blur"]["size"] < 13]
    uniform(math.pi / 3, math.pi, [stage["parameters"]["omega"][0] for stage in small])

    operations = [[stage["op"] for stage in part[1]] for part in parts]
    share(0.8, [result[0] == "blur" for result in operations])
    share(0.5, [result[-1] == "video" for result in operations])
    last = [result.index("resize", result.index("jpeg")) + 1 for result in operations]
    share(0.8, [result[index : index + 1] == ["blur"] for result, index in zip(operations, last, strict=True)])
    second = [next(stage for stage in part[1] if "mode" in stage) for part in parts]
    for mode, probability in (("up", 0.3), ("down", 0.4), ("keep", 0.3)):
        share(probability, [stage["mode"] == mode for stage in second])


def test_noise_depends_on_the_seed_and_on_the_frame():
    recipe = drawn(0, VARIANTS["consistent"])
    still = np.full((6, 48, 64, 3), 120, np.uint8)
    noisy = recipe | {
        "stages": [stage for stage in recipe["stages"] if stage["op"] in ("gaussian_noise", "poisson_noise")]
    }
    one, other = (np.stack(list(second_order.degrade_frames(noisy, still, seed))) for seed in (1, 2))
    assert not np.array_equal(one, other)
    assert not np.array_equal(one[0], one[1])


def test_sharpness_of_a_still_clip_walks_within_what_the_kernels_allow():
    steep = replace(VARIANTS["realbasicvsr"], walk=replace(VARIANTS["realbasicvsr"].walk, sigma=0.2))
    recipes = (drawn(seed, steep, frames=40) for seed in range(100))
    recipe = next(recipe for recipe in recipes if recipe["stages"][0]["family"] == "iso")
    blur = recipe["stages"][0]

    still = np.repeat(np.random.default_rng(0).integers(0, 256, (1, 48, 64, 3), dtype=np.uint8), 40, axis=0)

    def sharpness(sigmas):
        stage = blur | {"parameters": {"sigma_x": sigmas}}
        frames = second_order.degrade_frames(recipe | {"stages": [stage]}, still, 0)
        return np.array([cv2.Laplacian(frame, cv2.CV_64F).var() for frame in frames])

    walked = sharpness(blur["parameters"]["sigma_x"])
    assert len(set(walked)) > 20
    assert sharpness([3.0] * 40)[0] <= walked.min() < walked.max() <= sharpness([0.2] * 40)[0]
