"""Quality that comes and goes, and damage that begins anywhere: which frames are bad, and what is left of them."""

import json
import re

import numpy as np
import pytest

from oasis.data.degrade import recipes, strengths


def degraded(recipe):
    detail = np.random.default_rng(0).integers(0, 256, (8, 8, 3), dtype=np.uint8).repeat(8, 0).repeat(8, 1)
    clip = np.stack([np.roll(detail, 4 * number, axis=1) for number in range(recipe["frames"])])
    return np.stack(list(recipes.apply_recipe(recipe, clip, seed=0)))


def undamaged(name, frames):
    """Return a recipe that reduces the clip and does nothing else."""
    recipe = recipes.draw_recipe(name, np.random.default_rng(0), frames, 64, 64)
    whole = {"jpeg_quality": None, "bits": 0, "shown": list(range(frames)), "torn": [[0, 0]] * frames}
    whole |= dict.fromkeys(("blended", "noise_sigma"), [0.0] * frames) | {"blur_sigma": [0.5] * frames}
    recipe["drawn"] |= {field: value for field, value in whole.items() if field in recipe["drawn"]}
    return recipe


def test_frames_are_bad_in_the_groups_of_a_latent_frame_and_never_all():
    for seed in range(200):
        bad = strengths.draw_uneven_strengths(np.random.default_rng(seed), 17, 64, 64)["bad"]
        assert not all(bad) and all(len(set(bad[start : start + 4])) == 1 for start in range(1, 17, 4))


def test_damage_begins_anywhere_in_stretches_of_many_lengths_and_leaves_a_good_frame():
    flags = [strengths.draw_damaged_strengths(np.random.default_rng(seed), 17, 64, 64)["bad"] for seed in range(300)]
    begins = {number for bad in flags for number in range(1, 17) if bad[number] and not bad[number - 1]}
    assert begins == set(range(1, 17)) and not any(map(all, flags))


def test_bad_frames_lose_the_detail_that_good_ones_keep():
    recipe = recipes.draw_recipe("uneven", np.random.default_rng(1), 17, 64, 64)
    recipe["drawn"] |= {"bits": 0, "shown": list(range(17)), "noise_sigma": [0.0] * 17}
    bad, left = np.array(recipe["drawn"]["bad"]), degraded(recipe).std(axis=(1, 2, 3))
    assert bad.any() and left[bad].max() < 0.8 * left[~bad].min()


@pytest.mark.parametrize("frames", [1, 2, 6])
def test_damage_of_any_kind_leaves_every_frame_there(frames):
    for seed in range(8):
        recipe = recipes.draw_recipe("damaged", np.random.default_rng(seed), frames, 64, 64)
        assert degraded(recipe).shape == (frames, 16, 16, 3)


def test_a_dropped_frame_shows_the_one_before():
    recipe = undamaged("uneven", 6)
    recipe["drawn"] |= {"shown": [0, 1, 1, 3, 3, 3], "light": [1.0] * 6}
    result = degraded(recipe)
    assert (result[1] == result[2]).all() and (result[3] == result[5]).all() and (result[2] != result[3]).any()


def test_a_torn_frame_shows_the_frame_before_in_its_lost_rows_alone():
    recipe = undamaged("damaged", 3)
    whole = degraded(recipe)
    recipe["drawn"]["torn"] = [[0, 0], [4, 6], [0, 0]]
    torn = degraded(recipe)
    np.testing.assert_array_equal(torn[1, 4:10], whole[0, 4:10])
    torn[1, 4:10] = whole[1, 4:10]
    np.testing.assert_array_equal(torn, whole)


def test_a_blended_frame_lies_between_its_neighbours():
    recipe = undamaged("damaged", 3)
    whole = degraded(recipe).astype(float)
    recipe["drawn"]["blended"] = [0.0, 0.5, 0.0]
    blended = degraded(recipe).astype(float)
    assert np.abs(blended[1] - (whole[1] + whole[2]) / 2).max() <= 1.5
    np.testing.assert_array_equal(blended[[0, 2]], whole[[0, 2]])


@pytest.mark.parametrize(
    ("name", "field", "value", "message"),
    [
        ("damaged", "blended", [0, 2, 0], "[1]' is 2"),
        ("damaged", "torn", [[0, 0], [0, 17], [0, 0]], "[1][1]' is 17"),
        ("damaged", "torn", [0, 0, 0], "[0]' is 0"),
        ("uneven", "shown", [0, 2, 2], "[1]' is 2"),
        ("uneven", "bad", [0, 1, 0], "[0]' is 0"),
        ("uneven", "bits", -1, "' is -1"),
        ("standard", "noise_sigma", [0, 300, 0], "[1]' is 300"),
    ],
)
def test_a_recipe_that_cannot_have_been_drawn_is_refused(tmp_path, name, field, value, message):
    recipe = undamaged(name, 3)
    recipe["drawn"][field] = value
    (tmp_path / "recipe.json").write_text(json.dumps(recipe))
    with pytest.raises(ValueError, match=re.escape(f"recipe.json: field 'drawn.{field}{message};")):
        recipes.load_recipe(tmp_path / "recipe.json")
