"""Conditions of the study: what they probe, what is kept, and what each of them changes."""

from pathlib import Path

import mini_models
import numpy as np
import pandas as pd
import pytest
import torch
from messages import raises_about

import oasis
from oasis.attention.patterns import GLOBAL, parse_pattern
from oasis.data import builtin
from oasis.data.degrade import recipes
from oasis.data.video.tensors import frames_to_tensor
from oasis.heads import probe
from oasis.heads.models.dit import OasisAdapter
from oasis.heads.studies.stability import conditions
from oasis.model import checkpoint
from oasis.model.loading import load_model
from oasis.routing.heads import read_heads

pytestmark = pytest.mark.usefixtures("quick")
PATTERNS = ("frame", "window-4x4")
CLIPS = ("china-pan", "coffee-turn", "ihc-pan")
SMALL = conditions.Condition(axis="reference", name="small", frames=5, crop=(16, 16), clips=CLIPS)


def other(axis: str, name: str, **changes: object) -> conditions.Condition:
    return conditions.Condition(**{**vars(SMALL), "axis": axis, "name": name, **changes})


@pytest.fixture(scope="module")
def model(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return mini_models.checkpoint(tmp_path_factory.mktemp("model") / "little")


def test_a_condition_profiles_the_clips_that_it_specifies(model: Path, tmp_path: Path) -> None:
    condition = other("timestep", "200", timestep=200.0, degradation="bi", seed=3)
    path = conditions.probe_conditions(str(model), tmp_path, [condition], patterns=PATTERNS)["timestep/200"]
    loaded = load_model(model)
    loaded.model.config = conditions.replace(loaded.model.config, timestep=200.0)
    loaded.model.fold_constants()
    taken = []
    for name in CLIPS:
        generator, noise = recipes.generator_and_noise_seed(name, 3)
        recipe = recipes.draw_recipe("bi", generator, 9, 96, 144)
        lq = np.stack(list(recipes.apply_recipe(recipe, builtin.render_clip(name).hr, noise)))
        taken.append((name, frames_to_tensor(lq[:5, 4:20, 10:26])))
    expected = probe.measure_heads(OasisAdapter(loaded), taken, [parse_pattern(name) for name in PATTERNS]).heads
    result = read_heads(path)
    assert result["timestep"].unique() == [200.0]
    pd.testing.assert_frame_equal(result, expected, check_dtype=False, rtol=1e-5, atol=1e-6)


def test_each_condition_changes_what_it_says_and_nothing_else(model: Path, tmp_path: Path) -> None:
    mini_models.checkpoint(tmp_path / "other", seed=1)
    tried = [
        SMALL,
        other("content", "two", clips=CLIPS[:2], part_of="reference/small"),
        other("degradation", "bi", degradation="bi"),
        other("resolution", "12x20", crop=(12, 20)),
        other("length", "9", frames=9),
        other("seed", "1", seed=1),
        other("timestep", "0", timestep=0.0),
        other("training", "other", weights=str(tmp_path / "other")),
    ]
    measured = conditions.probe_conditions(str(model), tmp_path, tried, patterns=PATTERNS)
    tables = {name: read_heads(path) for name, path in measured.items()}
    whole = tables["reference/small"]
    assert list(tables) == [condition.table for condition in tried]
    grids = {name: tuple(table[["T", "H", "W"]].iloc[0]) for name, table in tables.items()}
    assert grids.pop("resolution/12x20") == (2, 6, 10) and grids.pop("length/9") == (3, 8, 8)
    assert set(grids.values()) == {(2, 8, 8)}
    pd.testing.assert_frame_equal(tables["content/two"], whole[whole["clip"].isin(CLIPS[:2])].reset_index(drop=True))
    for name in ("degradation/bi", "seed/1", "timestep/0", "training/other"):
        assert not np.allclose(tables[name]["kl_mean"], whole["kl_mean"], rtol=1e-3), name
    weights = {name: table["weights_sha256"].iloc[0] for name, table in tables.items()}
    assert weights.pop("training/other") not in set(weights.values()) and len(set(weights.values())) == 1
    assert measured == {name: tmp_path / "conditions" / name / "heads.csv" for name in tables}


def test_cached_tables_are_reused_and_other_conditions_are_refused(
    model: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    calls: list[str] = []
    run = probe.measure_heads
    monkeypatch.setattr(probe, "measure_heads", lambda *args, **options: calls.append("") or run(*args, **options))
    both = [SMALL, other("seed", "1", seed=1)]
    first = conditions.probe_conditions(str(model), tmp_path, both, patterns=PATTERNS)
    before = {name: path.read_bytes() for name, path in first.items()}
    assert len(calls) == 2
    first["seed/1"].unlink()
    first[SMALL.table].with_name("key.json").write_text("{}")  # a table of 0.1.0, perhaps of another model
    for _ in range(2):
        again = conditions.probe_conditions(str(model), tmp_path, both, patterns=PATTERNS)
    assert len(calls) == 4 and {name: path.read_bytes() for name, path in again.items()} == before
    with raises_about(f"{tmp_path} conditions"):
        conditions.probe_conditions(str(model), tmp_path, [SMALL, other("seed", "1", seed=2)], patterns=PATTERNS)


def test_weights_that_come_with_a_routing_are_probed_dense() -> None:
    result, routed = conditions._load_dense("tiny-routed", "cpu", None).loaded, load_model("tiny-routed")
    assert all(pattern == GLOBAL for layer in result.model.dit.patterns for pattern in layer)
    assert result.weights_sha256 == routed.weights_sha256
    dense = checkpoint.load(Path(oasis.__file__).parent / "assets" / "tiny-routed").model.eval()
    lq = mini_models.moving(5, 12, 12).transpose(0, 1)[None] / 127.5 - 1
    with torch.inference_mode():
        one, other, another = (item(lq) for item in (result.model, dense, routed.model))
    assert torch.allclose(one, other, atol=1e-5) and not torch.allclose(one, another, atol=1e-3)


def test_a_crop_that_no_clip_has_is_refused(model: Path, tmp_path: Path) -> None:
    with pytest.raises(ValueError, match=r"'length/99' takes 99x16x16 .* of 9x24x36"):
        conditions.probe_conditions(str(model), tmp_path, [other("length", "99", frames=99)], patterns=PATTERNS)
    assert not list((tmp_path / "conditions").rglob("heads.csv"))


def test_the_conditions_of_the_study_are_one_change_each_on_training_clips() -> None:
    names = [condition.table for condition in conditions.conditions_for_model("tiny")]
    assert len(set(names)) == len(names) and names[0] == conditions.REFERENCE.table
    training = set(builtin.builtin_clip_names("train"))
    for condition in conditions.conditions_for_model("tiny")[1:]:
        changed = {name for name, value in vars(condition).items() if value != vars(conditions.REFERENCE)[name]} - {
            "axis",
            "name",
        }
        assert len(changed - {"part_of"}) == 1, condition
        assert set(condition.clips) <= training
    content = [set(condition.clips) for condition in conditions.CONDITIONS if condition.axis == "content"]
    assert set.union(*content) == training and not set.intersection(*content)
    assert len(conditions.conditions_for_model("some-folder")) == len(conditions.CONDITIONS)
