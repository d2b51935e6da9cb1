"""Rules and files for layers that differ in their heads and costs. Trying every choice is the oracle."""

import itertools
from dataclasses import replace

import numpy as np
import pandas as pd
import pytest

from oasis.core import files
from oasis.errors import UserError
from oasis.routing import RoutingTable, decide, rules
from oasis.routing.heads import COLUMNS, check_heads, read_heads
from oasis.routing.layers import joined_rows
from oasis.routing.rules import parse_rule


def table_of(heads=(2, 1, 3), masked=(), seed=0):
    generator = np.random.default_rng(seed)
    rows = []
    for layer, count in enumerate(heads):
        dense = int(generator.integers(10**11, 10**12))
        flops = {"frame": dense // (layer % 5 + 3), "window-8x8": dense // 7}
        for clip, head, pattern in itertools.product("ab"[: 1 + layer % 2], range(count), flops):
            row = dict.fromkeys(COLUMNS, 1) | {"model": "Net", "weights_sha256": "a" if layer else "b", "clip": clip}
            row |= {"layer": layer, "head": head, "pattern": pattern, "kl_mean": generator.random(), "T": 2 + layer}
            row |= {"part": "unet" if layer else "control", "module": f"up.{layer}", "saves_nothing": layer in masked}
            rows.append(row | {"dense_flops": dense, "flops": flops[pattern]})
    return joined_rows(pd.DataFrame(rows), COLUMNS)


def share_of(table, heads):
    chosen = [table.pattern_by_head[key].name for key in zip(heads["layer"], heads["head"], strict=True)]
    saved = (heads["dense_flops"] - heads["flops"])[heads["pattern"] == chosen].sum()
    return 1 - saved / (heads["dense_flops"].sum() / 2)


@pytest.mark.parametrize("ratio", [0.2, 0.5, 0.9])
def test_the_budget_has_the_least_loss_of_all_choices(ratio):
    choices = rules.Choices.of(table_of())
    every = map(choices.placed, np.array(list(itertools.product(range(3), repeat=6))))
    least = min(choices.total(chosen) for chosen in every if choices.ratio(chosen) <= ratio)
    assert choices.total(rules.budget(choices, ratio)) == pytest.approx(least)


def test_thinned_states_keep_the_budget_and_nearly_the_least_loss(monkeypatch):
    choices = rules.Choices.of(table_of([3, 5] * 10))
    least = choices.total(rules.budget(choices, 0.4))
    monkeypatch.setattr(rules, "MAX_STATES", 256)
    chosen = rules.budget(choices, 0.4)
    assert choices.ratio(chosen) <= 0.4 and choices.total(chosen) == pytest.approx(least, rel=0.01)


@pytest.mark.parametrize(
    "rule",
    [
        "budget:ratio=0.5",
        "greedy:ratio=0.5",
        "random-within:seed=0,ratio=0.5",
        "threshold:tau=0.5",
        "quota:global=2,frame=2,window=2",
        "quota:global=0.5,frame=0.5,per_layer=true",
        "random:seed=0,global=3,frame=3",
        "uniform:pattern=frame",
    ],
)
def test_every_rule_states_its_true_share_and_is_stored_whole(rule, tmp_path):
    files.write_csv(tmp_path / "heads.csv", heads := table_of(), 9)
    choices = rules.Choices.of(read_heads(tmp_path / "heads.csv"))
    table = decide.route(choices, parse_rule(rule))
    assert list(map(len, table.layers)) == [2, 1, 3]
    assert table.layer_names == ["control.up.0", "unet.up.1", "unet.up.2"]
    for routing in (table, decide.random_of_equal_cost(choices, table, seed=1)):
        assert share_of(routing, heads) == pytest.approx(table.ratio)
    table.save(tmp_path / "routing.json")
    assert RoutingTable.load(tmp_path / "routing.json") == table
    with pytest.raises(UserError, match="3 layers"):
        replace(table, layers=table.layers[1:])


def test_a_layer_that_cannot_save_stays_dense_unless_all_are_like_it():
    for masked, restricted in [((2,), [True, True, False]), ((0, 1, 2), [True] * 3)]:
        choices = rules.Choices.of(table_of(masked=masked))
        assert rules.budget(choices, choices.min_ratio).any(axis=1).tolist() == restricted


def test_flops_that_a_spreadsheet_has_rounded(tmp_path):
    heads = table_of()
    heads.assign(flops=heads["flops"].map("{:.5E}".format)).to_csv(tmp_path / "heads.csv", index=False)
    assert read_heads(tmp_path / "heads.csv")["flops"].tolist() == pytest.approx(heads["flops"].tolist(), rel=1e-5)


@pytest.mark.parametrize(
    ("damage", "message"),
    [
        (lambda rows: rows.iloc[1:], "layer 0"),
        (lambda rows: pd.concat([rows, rows.tail(1)]), "layer 2"),
        (lambda rows: rows.query("layer != 1"), "layer 1"),
        (lambda rows: rows.drop(columns="part"), "'part'"),
        (lambda rows: rows.assign(module=rows["pattern"]), "'module'"),
    ],
)
def test_a_damaged_table_is_refused(damage, message):
    with pytest.raises(UserError, match=message):
        check_heads(damage(table_of()))
