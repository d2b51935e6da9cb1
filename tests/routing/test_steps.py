"""One routing serves all steps of a sampler, so a head's worst step decides."""

import head_tables
import numpy as np
import pytest

from oasis.routing.decide import route_heads
from oasis.routing.heads import read_heads
from oasis.routing.needs import Needs
from oasis.routing.rules import parse_rule

PASSES = [f"{clip}, forward {number}" for clip in "ab" for number in range(4)]


def table_of(tmp_path, timesteps, *, named):
    """Head 0 is local in its frame, head 1 in all passes but the first, and head 2 never."""
    head_tables.write(tmp_path / "heads.csv", head_tables.drawn(0, len(PASSES), layers=1, heads=3), PASSES)
    rows = read_heads(tmp_path / "heads.csv")
    number = rows["clip"].str[-1].astype(int)
    is_local = (rows["pattern"] == "frame") & ((rows["head"] == 0) | ((rows["head"] == 1) & (number > 0)))
    rows["kl_mean"] = np.where(is_local, 0.1, np.where(rows["head"] == 2, 1.0, 1.4))
    rows["mass_mean"] = np.exp(-rows["kl_mean"])
    rows["timestep"] = number.map(dict(enumerate(timesteps)))
    return rows.assign(part="", module="attention", dense_flops=1000, flops=100) if named else rows


@pytest.mark.parametrize("named", [False, True])
def test_a_head_is_local_only_if_it_is_so_at_every_step(tmp_path, named):
    rows = table_of(tmp_path, [999.0, 750.0, 500.0, 0.0], named=named)
    needs = Needs.of(rows)
    assert (needs.needed > 0).tolist() == [[True, False, False]]
    assert needs.kept[0, 1, 1] == pytest.approx(np.exp(-1.4))
    table = route_heads(rows, parse_rule("threshold:tau=0.5"), heads_csv_sha256="")
    assert table.layers == ("FGG",)
    assert "4 steps differ" in needs.step_note and "head 1 " in needs.step_note
    assert needs.step_note in str(needs) and needs.step_note in needs.cost_of(table).sentences()
    assert not Needs.of(rows[rows["timestep"] < 999]).step_note


@pytest.mark.parametrize(("timestep", "is_told"), [(0.0, True), (399.0, False)])
def test_passes_of_one_step_are_averaged_with_a_warning_if_they_might_be_steps(tmp_path, timestep, is_told):
    needs = Needs.of(table_of(tmp_path, [timestep] * 4, named=True))
    assert (needs.needed > 0).tolist() == [[True, True, False]]
    assert ("passes differ" in needs.step_note) == is_told
