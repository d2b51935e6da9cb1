from collections import Counter
from pathlib import Path

import pytest

from oasis.core.files import tables
from oasis.data import cards
from oasis.data.cards import reported
from oasis.score import registry

ROWS = Path(__file__).parents[2] / "reports" / "results" / "reported"
HEADER = "method,venue,dataset,metric,value,higher_is_better,protocol,source\n"


def test_the_committed_tables_are_read_whole() -> None:
    rows = tables.read_rows(ROWS / "published.csv", reported.Reported)[0]
    assert len(rows) == len((ROWS / "published.csv").read_text(encoding="utf-8").splitlines()) - 1
    assert all(row.source for row in rows)
    assert any(row.runtime_s is None for row in tables.read_rows(ROWS / "efficiency.csv", reported.Efficiency)[0])


def test_every_named_metric_and_card_exists_and_directions_agree() -> None:
    rows = tables.read_rows(ROWS / "published.csv", reported.Reported)[0]
    result = [reported.metric_of_reported_column(row.metric, row.protocol) for row in rows]
    for row, one in zip(rows, result, strict=True):
        assert not one.measure or (registry.find(one.measure).better == "higher") == row.higher_is_better, row
    assert {one.status for one in result} == {"same", "inferred", "unknown", "irreproducible"}
    names = {reported.card_of_reported_dataset(row.dataset)[0] for row in rows} - {None}
    assert names <= {*cards.card_names(), *cards.cards_of_lq_inputs()}


def test_every_reported_dover_says_its_scale_and_keeps_to_it() -> None:
    rows = [
        row for row in tables.read_rows(ROWS / "published.csv", reported.Reported)[0] if row.metric.startswith("DOVER")
    ]
    scales = {"0 to 1": 1, "0 to 100": 100}
    assert {reported.metric_of_reported_column(row.metric, row.protocol).scale for row in rows} == set(scales)
    for row in rows:
        assert 0 < row.value < scales[reported.metric_of_reported_column(row.metric, row.protocol).scale], row


def test_the_column_that_nobody_can_reproduce_has_no_metric() -> None:
    for protocol in ("DOVE", "OASIS"):
        result = reported.metric_of_reported_column("DOVER", protocol)
        assert (result.measure, result.status) == (None, "irreproducible")
    assert Counter(reported.metric_of_reported_column("PSNR", p).status for p in ("DOVE", "SEEDVR")) == {
        "same": 1,
        "unknown": 1,
    }


@pytest.mark.parametrize(
    ("line", "message"),
    [
        ("A,x,UDM10,PSNR,high,true,DOVE,paper", "line 2: value is 'high'"),
        ("A,x,UDM10,PSNR,nan,true,DOVE,paper", "line 2: value is 'nan'"),
        ("A,x,UDM10,PSNR,,true,DOVE,paper", "line 2: value is ''"),
        ("A,x,UDM10,PSNR,24,yes,DOVE,paper", "line 2: higher_is_better is 'yes'"),
        ("A,x,UDM10,PSNR,24,true,DOVE,", "line 2: source is empty"),
        ("A,x,UDM10,PSNR,24,true,DOVE", "line 2 .*fields"),
    ],
)
def test_bad_lines_are_named(tmp_path: Path, line: str, message: str) -> None:
    (tmp_path / "r.csv").write_text(HEADER + line + "\n", encoding="utf-8")
    with pytest.raises(ValueError, match=message):
        tables.read_rows(tmp_path / "r.csv", reported.Reported)[0]
