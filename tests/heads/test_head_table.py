"""A table of heads belongs to one model, shows and draws itself, and `oasis route` says what its choice costs."""

import copy
import re
from pathlib import Path

import pytest
import torch
import torch.nn.functional as F
from PIL import Image
from torch import Tensor, nn

from oasis import heads
from oasis.cli import main
from oasis.heads.weight_hash import weights_sha256
from oasis.routing import FRAME, RoutingTable

CLIP = torch.randn(1, 4, 4, 4, 4, generator=torch.Generator().manual_seed(0))


class Planted(nn.Module):
    """Heads that add `pulls` to the scores of their own frame, and else look everywhere equally."""

    def __init__(self, *pulls: float) -> None:
        super().__init__()
        self.pulls = nn.Parameter(torch.tensor(pulls))

    def forward(self, clip: Tensor) -> Tensor:
        x = clip.flatten(2).mT[:, None].expand(-1, len(self.pulls), -1, -1)
        frame = torch.arange(clip.shape[2]).repeat_interleave(clip.shape[3] * clip.shape[4])
        return F.scaled_dot_product_attention(0 * x, x, x, self.pulls[:, None, None] * (frame[:, None] == frame))


def watched(model: nn.Module, table: heads.HeadTable | None = None, clip: Tensor = CLIP) -> heads.HeadTable:
    table = table or heads.HeadTable(model, "frame,window-2x2")
    with heads.watch(model, table), torch.no_grad():
        model(clip)
    return table


@pytest.fixture(autouse=True)
def empty_folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


def test_route_warns_if_no_head_is_local(capsys) -> None:
    watched(Planted(0.0, 0.0, 0.0, 0.0)).save("heads.csv")
    assert main(["route", "heads.csv"]) == 0
    out, err = capsys.readouterr()
    assert re.search(r"3 of 4 heads .* 75%", out)
    assert len(re.findall(r" [FW]75", out)) == 3
    assert re.search("warning: .*Planted", err) and "--rule threshold:tau=0.5" in err
    assert main(["route", "heads.csv", "--rule", "threshold:tau=0.5", "--out", "new/routing.json"]) == 0
    assert capsys.readouterr()[0].count("no head is restricted") == 1
    assert RoutingTable.load(Path("new/routing.json")).layers == ("GGGG",)


def test_route_names_the_rule_for_the_heads_that_can(capsys) -> None:
    watched(Planted(0.0, 30.0, float(torch.tensor(27.0).log()), 0.0)).save("heads.csv")  # 27 to 3: nine tenths
    assert main(["route", "heads.csv"]) == 0
    out, err = capsys.readouterr()
    assert re.search(r"layer  0 +(\.|[FW]75) +F0 +F10 +(\.|[FW]75)  \S+\n", out) and not err
    assert re.search(r"1 of them .*--rule threshold:tau=0.5 .* 2 .* 0\.6250", out)


def test_a_table_shows_itself() -> None:
    model = type("<b>", (Planted,), {})(0.0, 30.0)
    table = heads.HeadTable(model, "frame")
    assert table._repr_html_() is None and "no rows" in repr(table)
    watched(model, table)
    assert re.match(r"<b>: 1 of 2 heads .*\(1 frame\).* 62%", repr(table))
    page = table._repr_html_() or ""
    assert re.findall(r'title="(\w+)">(\d*)<', page) == [("global", ""), ("frame", "100")] and "<b>" not in page


@pytest.mark.slow
def test_a_table_draws_itself_as_the_command_does(capsys) -> None:
    table = watched(Planted(0.0, 30.0))
    needed, frame, window = (axes.images[0].get_array() for axes in table.draw().axes[:3])
    assert frame[0].tolist() == pytest.approx([0.25, 1]) and window[0].tolist() == pytest.approx([0.25, 0.25])
    assert needed[0, 0].tolist() != needed[0, 1].tolist()
    table.save("new/folder/heads.csv")
    table.save("talk/heads.svg")
    for name in ("heads.svg", "heads.pdf", "heads.svg", "heads.pdf"):
        assert main(["plot", "new/folder/heads.csv", "--out", name]) == 0
    assert Path("heads.svg").read_bytes() == Path("talk/heads.svg").read_bytes()
    assert Path("heads.pdf").read_bytes().startswith(b"%PDF")
    assert main(["plot", "new/folder/heads.csv"]) == main(["plot", "new/folder/heads.csv"]) == 0
    assert Image.open("new/folder/heads.png").size == (1920, 1080)
    Image.new("RGB", (2, 2)).save("mine.png")
    for out, message in (("mine.png", "already"), ("heads.jpg", ".svg")):
        assert main(["plot", "new/folder/heads.csv", "--out", out]) == 2 and message in capsys.readouterr().err


def test_other_weights_of_the_same_class_are_refused() -> None:
    first, second = Planted(0.0, 1.0), Planted(0.0, 2.0)
    table = watched(first)
    with pytest.raises(ValueError, match=r"Planted with weights .* per model"):
        watched(second, table)
    assert len(watched(copy.deepcopy(first), table).rows) == 8
    with pytest.raises(ValueError, match=r"2x4x4.* 4x4x4"):
        watched(first, table, CLIP[:, :, :2])
    first.load_state_dict(second.state_dict(), assign=True)
    with pytest.raises(ValueError, match=r"weights .* changed"):
        watched(first, table)


def test_a_model_that_holds_two_is_refused_for_the_table_of_one() -> None:
    class Both(nn.ModuleDict):
        def forward(self, clip: Tensor) -> Tensor:
            return self["early"](clip) + self["late"](clip)

    both = Both({"early": Planted(1.0), "late": Planted(2.0)})
    with pytest.raises(ValueError, match="late is outside early"):
        watched(both, heads.HeadTable(both["early"]))


def test_several_tables_watch_one_run() -> None:
    model = Planted(0.0, 1.0)
    tables = [heads.HeadTable(model, "frame,window-2x2") for _ in range(2)]
    with heads.watch(model, tables), torch.no_grad():
        model(CLIP)
    assert tables[0].rows == tables[1].rows == watched(model).rows
    narrow = heads.change({(0, 0): FRAME})
    for observers, message in (
        ([tables[0], narrow], "cannot be combined"),
        ([narrow, narrow], "2 observers"),
        ([heads.HeadTable(Planted(3.0))], "per model"),
    ):
        with pytest.raises(ValueError, match=message), heads.watch(model, observers):
            model(CLIP)


@pytest.mark.filterwarnings("ignore")
def test_quantised_weights_are_told_apart() -> None:
    quantization = pytest.importorskip("torch.ao.quantization")

    def digest(factor: float) -> str:
        torch.manual_seed(0)
        model = nn.Sequential(nn.Linear(8, 8, bias=False))
        model[0].weight.data *= factor  # equal integers, another scale
        return weights_sha256(quantization.quantize_dynamic(model, {nn.Linear}))

    assert digest(1) == digest(1) != digest(2)
