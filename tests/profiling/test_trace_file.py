"""A saved trace stands for its model, and a bad one is refused."""

import json
import lzma
from pathlib import Path

import pandas as pd
import pytest
from messages import assert_mentions, raises_about

from oasis.cli import main
from oasis.errors import UserError
from oasis.profiling.trace import file
from oasis.profiling.trace.file import load_trace, save_trace

pytestmark = pytest.mark.usefixtures("undrawn", "default_tf32")
NET = """
from torch import nn

class Net(nn.Module):
    def __init__(self):
        super().__init__()
        self.body = nn.Sequential(nn.Conv2d(3, 48, 3, padding=1), nn.PixelShuffle(4))

    def forward(self, x):
        return self.body(x.flatten(0, 1)).unflatten(0, x.shape[:2]) * 0.987654
"""
OUTPUTS = ["--csv", "cost.csv", "--plot", "cards.png"]
RECORD = ["flops", "--size", "40x720x1280", "--layout", "btchw", "--value-range", "0..1", "--save-trace", "net.trace"]


@pytest.fixture(scope="module")
def recorded(tmp_path_factory):
    folder = tmp_path_factory.mktemp("trace")
    (folder / "net.py").write_text(NET)
    with pytest.MonkeyPatch.context() as patch:
        patch.chdir(folder)
        assert main([*RECORD, "--model", f"{folder}/net.py:Net"]) == 0
    return folder / "net.trace"


@pytest.fixture(autouse=True)
def in_empty_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


@pytest.mark.slow
def test_a_trace_gives_the_table_of_its_run_and_a_row_for_each_gpu(capsys):
    Path("net.py").write_text(NET)
    assert main([*RECORD, "--model", "net.py:Net", "--gpu", "a100,rtx3060"]) == 0
    table = capsys.readouterr().out
    Path("net.py").unlink()
    assert main(["flops", "--model", "net.trace", "--plot", "again.png"]) == 0
    assert capsys.readouterr().out == table and len(table.splitlines()) < 20
    assert_mentions(table, "A100 3060 frames")
    assert main(["flops", "--model", "net.trace", "--gpu", "h200,v100,rtx3060", *OUTPUTS]) == 0
    cards = pd.read_csv("cost.csv").dropna(subset="gpu")
    assert cards["fits"].tolist() == [True, True, False] and cards["estimated_seconds"].is_monotonic_increasing
    assert cards["estimated_frames_per_second"].tolist() == pytest.approx((40 / cards["estimated_seconds"]).tolist())


def test_a_trace_holds_neither_paths_nor_values(recorded):
    content = lzma.decompress(recorded.read_bytes()).decode()
    assert "net.py" in content and '"/' not in content and str(recorded.parent) not in content
    assert "987654" not in content


@pytest.mark.parametrize(
    ("options", "facts"),
    [(["--gpu", "a100"], "--gpu again"), (["--size", "1x8x8"], "--size"), (["--exclude", "body"], "--exclude module")],
)
def test_a_question_that_needs_another_run_is_refused(recorded, options, facts, capsys):
    assert main(["flops", "--model", str(recorded), *options]) == 2
    assert_mentions(capsys.readouterr().err, facts)


def test_only_a_trace_is_overwritten(recorded):
    Path("mine.trace").write_text("notes")
    assert main(["flops", "--model", str(recorded), "--save-trace", "mine.trace"]) == 2
    assert Path("mine.trace").read_text() == "notes"


def with_header(position, value):
    def change(content):
        header, rest = lzma.decompress(content).split(b"\n", 1)
        fields = json.loads(header)
        fields[position] = value
        return lzma.compress(json.dumps(fields, separators=(",", ":")).encode() + b"\n" + rest)

    return change


def replacing(old, new):
    return lambda content: lzma.compress(lzma.decompress(content).replace(old, new))


@pytest.mark.parametrize(
    ("change", "facts"),
    [
        (lambda content: b"", "--save-trace"),
        (lambda content: lzma.compress(b"a list of frames"), "--save-trace"),
        (lambda content: content[:-40], "damaged"),
        (lambda content: content[:300] + bytes([content[300] ^ 1]) + content[301:], "damaged"),
        (with_header(2, file.VERSION + 1), "version update"),
        (with_header(3, file.MAX_RECORDS + 1), "20,000,001 limits"),
        (with_header(4, 10), "damaged"),
        (replacing(b'["Execute",0,', b'["Execute",9,'), "damaged"),
        (replacing(b'["Allocate",0,', b'["Allocate",{,'), "damaged"),
        (replacing(b'["Call"', b'["Cell"'), "damaged"),
    ],
)
def test_a_bad_trace_is_refused(recorded, change, facts):
    Path("bad.trace").write_bytes(change(recorded.read_bytes()))
    with pytest.raises(UserError) as error:
        load_trace("bad.trace")
    assert_mentions(str(error.value), f"bad.trace {facts}")


def test_a_trace_that_exhausts_the_memory_is_not_called_a_bug(recorded, monkeypatch):
    def exhaust(lines):
        raise MemoryError

    monkeypatch.setattr(file, "decode", exhaust)
    with raises_about("net.trace memory fewer"):
        load_trace(recorded)


def test_names_reach_the_terminal_and_a_spreadsheet_as_text(recorded, capsys):
    save_trace(load_trace(recorded).with_metadata(title="\x1b[2Jmine", prefix=""), Path("odd.trace"))
    content = Path("odd.trace").read_bytes()
    Path("odd.trace").write_bytes(replacing(b'"network"', b'"=1+cmd1"')(content))
    assert main(["flops", "--model", "odd.trace", "--csv", "cost.csv"]) == 0
    assert "\x1b" not in capsys.readouterr().out
    assert "'=1+cmd1" in Path("cost.csv").read_text()


@pytest.mark.slow
def test_a_trace_of_version_1_gives_its_figures_and_the_idle_memory_of_version_2(shared):
    idle = {}
    for release in ("98705e1", "16e2529"):
        stored = shared(f"compat/stored/{release}/dove-720p.trace")
        plot = ["--plot", f"{release}.png"]
        assert main(["flops", "--model", str(stored), "--gpu", "a100", "--csv", f"{release}.csv", *plot]) == 0
        then, now = (pd.read_csv(path).iloc[0] for path in (f"{stored}.csv", f"{release}.csv"))
        for column in ("parameters", "flops", "estimated_peak_bytes"):
            assert now[column] == pytest.approx(then[column], rel=0.02)
        assert main(["memory", "--model", str(stored), "--gpu", "a100", "--out", release]) == 0
        idle[release] = pd.read_csv(f"{release}/memory.csv")["peak_after_bytes"].min()
    assert idle["98705e1"] == pytest.approx(idle["16e2529"], rel=0.02)
