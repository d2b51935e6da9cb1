from pathlib import Path

import pytest
from messages import raises_about

from oasis.core.files import tables
from oasis.core.files.tables import Routing


def _row(**changes: object) -> Routing:
    fields: dict[str, object] = dict(
        model="m",
        rule="quota:global=1,frame=1",
        control=0,
        heads="G=1,F=1",
        attention_flops_ratio=0.4,
        kl_total=1.5,
        seconds_ratio=1.25,
        measure="psnr@y",
        quality=30.0,
        quality_dense=30.1,
        clips=4,
    )
    return Routing(**{**fields, **changes})  # type: ignore[arg-type]


def test_rows_come_back_as_they_were(tmp_path: Path) -> None:
    rows = [_row(), _row(control=1, seconds_ratio=1 / 3)]
    tables.write_rows(tmp_path / "rows.csv", Routing, rows, {"machine": "x"})
    assert tables.read_rows(tmp_path / "rows.csv", Routing) == (rows, {"format": 1, "kind": "routings", "machine": "x"})


@pytest.mark.parametrize(
    "wrong", [{"control": 2}, {"attention_flops_ratio": 1.1}, {"seconds_ratio": 0.0}, {"kl_total": -1.0}, {"clips": 0}]
)
def test_rows_that_nothing_measured_has_are_refused(wrong: dict[str, float]) -> None:
    with pytest.raises(ValueError, match="allowed"):
        _row(**wrong)


def test_a_file_of_another_kind_is_refused(tmp_path: Path) -> None:
    tables.write_rows(tmp_path / "rows.csv", Routing, [_row()], {})
    text = (tmp_path / "rows.csv").read_text().replace('""kind"": ""routings""', '""kind"": ""costs""')
    (tmp_path / "rows.csv").write_text(text)
    with raises_about("routings format 1"):
        tables.read_rows(tmp_path / "rows.csv", Routing)
