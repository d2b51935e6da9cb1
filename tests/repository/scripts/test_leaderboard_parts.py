"""The script behind the leaderboard's fragments, on a small stand-in for REDS4 and a published network."""

from dataclasses import replace
from pathlib import Path

import board_of_parts
import pytest
from bench_methods import use_cost_size
from messages import raises_about
from mini_models import moving

from oasis import cli
from oasis.benchmark.leaderboard import rows
from oasis.benchmark.leaderboard.measured import measured_tables
from oasis.data.video.target import write_clip
from oasis.networks import loader
from oasis.networks.keyframes.settings import KeyFrameSettings
from oasis.networks.reduced.recipe import add_key_frames, save_reduced


@pytest.mark.exhaustive
def test_a_main_part_has_the_costs_of_a_network_and_of_its_reduced_copy(published, tmp_path, monkeypatch):
    monkeypatch.setenv("OASIS_WEIGHTS", str(published("rlfn")))
    monkeypatch.setattr("oasis.benchmark.leaderboard.figures.write_plots", lambda *_: [])
    use_cost_size(monkeypatch, "6x48x64")
    monkeypatch.chdir(tmp_path)
    Path("data/testsets/vid4").mkdir(parents=True)
    for path in ("data/011.mkv", "data/testsets/vid4/city.mkv"):
        write_clip(path, moving(1, 192, 256).expand(6, -1, -1, -1), 25)
    small = {"files": {"REDS4/GT/011.mkv": "011.mkv"}, "networks": ["rlfn"], "metrics": "psnr", "outputs": {}}
    known = board_of_parts.PARTS | board_of_parts.SMALLER_PARTS
    parts = {name: replace(known[name], **small) for name in ("reds4-bi", "reds4-real")}
    monkeypatch.setattr(board_of_parts, "PARTS", parts)
    monkeypatch.setattr(board_of_parts, "SMALLER_PARTS", {})
    analysed = []

    def analyse(commands):
        if commands[0][0] == "bench":
            return study_tools.run_commands(commands)
        args = cli._MainParser().parse_args(list(map(str, commands[-1])))
        analysed.append(args.model)
        original = loader.load(args.model)
        save_reduced(args.out / "reduced", original, original.model, [], {})
        add_key_frames(args.out / "reduced", KeyFrameSettings())
        (args.out / "redundancy.json").touch()
        return None

    monkeypatch.setattr(board_of_parts, "run_commands", analyse)
    board_of_parts.benchmark_parts(None, Path("work"), Path("out"), Path("data"))
    stored = rows.load(Path("out/results"), Path("out/methods"))
    tables = measured_tables(stored)
    assert analysed == ["rlfn"] and [table.name for table in tables] == list(parts)
    for table in tables:
        keys = [column.key for column in table.columns]
        cells = {line.method: dict(zip(keys, line.cells, strict=True)) for line in table.lines}
        assert all(cell.value > 0 for row in cells.values() for cell in row.values())
        assert cells["rlfn-reduced"]["flops"].value < 0.6 * cells["rlfn"]["flops"].value
    assert stored.conditions["results/measured/rlfn-reduced-reds4-bi.csv"].computed < 0.6


@pytest.mark.parametrize(("part", "facts"), [("reds5", "reds5 reds4-real"), ("videolq-044", "044.mkv exist")])
def test_an_unknown_part_or_a_missing_file_is_rejected_before_any_work(part, facts, tmp_path):
    with raises_about(facts):
        board_of_parts.benchmark_parts([part], tmp_path / "work", tmp_path / "out", tmp_path)
    assert not list(tmp_path.iterdir())
