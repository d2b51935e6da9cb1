"""`oasis flops`: readable, and one sentence for bad input."""

from pathlib import Path

import pytest

from oasis.attention.patterns import GLOBAL
from oasis.cli import main
from oasis.core.files import tables
from oasis.model import cost
from oasis.model.configs import TINY, WAN_1_3B
from oasis.model.cost.operations import SumLevel, cost_rows, sums_by_level
from oasis.model.tiling import Tiling
from oasis.routing import FRAME, RoutingTable


@pytest.mark.slow
@pytest.mark.exhaustive
def test_the_full_size_is_counted_without_its_weights(capsys: pytest.CaptureFixture[str]) -> None:
    command = "flops --model wan-1.3b --rule uniform:pattern=window-8x8 --backend flex"
    assert main(command.split()) == 0
    lines = capsys.readouterr().out.splitlines()
    assert any(line.startswith("oasis-wan-1.3b, routed by uniform:pattern=window-8x8; LQ 33x180x320") for line in lines)
    recorded, total = (line.split() for line in lines if line.startswith("total"))
    work = sums_by_level(cost.operations(WAN_1_3B, (33, 180, 320)))[SumLevel("total")]
    assert float(total[1]) == pytest.approx(work.dense / 1e12, abs=1e-4)
    assert float(total[2]) < float(total[3]) < float(total[1])
    assert total[4] == recorded[1] == "1,492,758,099"


@pytest.mark.slow
def test_rows_are_written_as_they_were_counted(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    path = tmp_path / "costs.csv"
    table = RoutingTable(
        model="oasis-tiny", weights_sha256="0", patterns={"G": GLOBAL, "F": FRAME}, layers=("GGFFFFFF",) * 8
    )
    table.save(tmp_path / "half.json")
    command = (
        f"flops --size 20x50x90 --tile 17x48x80 --routing {tmp_path}/half.json --dtype float32 --per-layer --csv {path}"
    )
    assert main(command.split()) == 0
    rows, fingerprint = tables.read_rows(path, tables.Cost)
    operations = cost.operations(TINY, (20, 50, 90), table, tiling=Tiling())
    assert rows == cost_rows(operations, subject="tiny/half", case="20x50x90", itemsize=4)
    assert fingerprint["tile"] == "17x48x80" and fingerprint["dtype"] == "float32"
    before = path.read_bytes()
    assert main(command.split()) == 0 and path.read_bytes() == before
    output = capsys.readouterr().out
    assert (
        "    layer 7\n" not in output and "\n    layer 7 " in output and "trunk.3.mix" in output and str(path) in output
    )


@pytest.mark.slow
def test_a_random_routing_has_its_shares(tmp_path: Path) -> None:
    path = tmp_path / "costs.csv"
    rule = "random:seed=3,frame=0.5,global=0.25,window-4x4=0.25"
    assert main(["flops", "--size", "9x16x24", "--rule", rule, "--csv", str(path)]) == 0
    dense = {
        row.part: row.flops for row in tables.read_rows(path, tables.Cost)[0] if row.kind == "dense" and row.layer < 0
    }
    attention = "self-attention scores and values"
    assert dense[f"{attention}: frame"] == 2 * dense[f"{attention}: window-4x4"] == dense[attention] // 2


@pytest.mark.parametrize(
    ("arguments", "output"),
    [
        ("--size 33x180", "--size is '33x180'"),
        ("--size 0x180x320", "--size is '0x180x320'"),
        ("--tile 17x48", "--tile is '17x48'"),
        ("--kernel-tile 64", "--kernel-tile is '64'"),
        ("--rule budget:ratio=0.5", "--rule is 'budget:ratio=0.5'"),
        ("--rule uniform:pattern=window", "pattern 'window'"),
        ("--rule uniform:pattern=3", "parameter 'pattern'"),
        ("--rule random:seed=0,frame=0.5", "shares add up to 0.5"),
        ("--routing missing.json", "missing.json"),
        ("--model huge", "'huge'"),
        ("--csv .", "folder"),
        ("--routing other.json", "'other'"),
    ],
)
def test_bad_input_gets_one_sentence(
    arguments: str, output: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.chdir(tmp_path)
    table = RoutingTable(model="other", weights_sha256="0", patterns={"G": GLOBAL}, layers=("G" * 8,) * 8)
    table.save(tmp_path / "other.json")
    assert main(["flops", *arguments.split()]) == 2
    result = capsys.readouterr()
    assert result.out == "" and len(result.err.splitlines()) == 1 and output in result.err
    assert [path.name for path in tmp_path.iterdir()] == ["other.json"]
