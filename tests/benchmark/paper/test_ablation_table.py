"""Sweeps of routings and their random controls, for models and scripts."""

import shutil
import sys
from pathlib import Path

import mini_models
import numpy as np
import pandas as pd
import pytest
from messages import raises_about

import oasis
from oasis.benchmark.leaderboard.cells import BoardTable, Column, Line, TableCell
from oasis.benchmark.leaderboard.latex_table import Float, latex_file
from oasis.benchmark.row_routings import RoutingReader
from oasis.cli import main
from oasis.data.video.reading import read_clip
from oasis.data.video.target import write_clip
from oasis.routing import RoutingTable

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("only_tables", "no_alignment_check")]
BENCH = ["bench", "--data", "data", "--metrics", "psnr", "--no-timing", "--workers", "1"]
SCRIPT = """
import sys
from pathlib import Path
import numpy as np, torch
from PIL import Image

class Net(torch.nn.Module):
    def __init__(self):
        super().__init__()
        self.qkv, self.out = torch.nn.Linear(3, 96), torch.nn.Linear(32, 3)
    def forward(self, x):
        q, k, v = self.qkv(x.flatten(2).mT).unflatten(2, (3, 8, 4)).permute(2, 0, 3, 1, 4)
        mixed = torch.nn.functional.scaled_dot_product_attention(q, k, v).transpose(1, 2).flatten(2)
        return torch.nn.functional.interpolate(x + 0.3 * self.out(mixed).mT.reshape(x.shape), scale_factor=4)

torch.manual_seed(0)
net = Net().requires_grad_(False)
for path in sorted(Path(sys.argv[1]).glob("*.png")):
    frame = net(torch.from_numpy(np.array(Image.open(path))).permute(2, 0, 1)[None] / 255)[0]
    Image.fromarray((255 * frame.clamp(0, 1)).byte().permute(1, 2, 0).numpy()).save(Path(sys.argv[2], path.name))
"""


@pytest.fixture(scope="module")
def folder(tmp_path_factory):
    folder = tmp_path_factory.mktemp("ablation")
    frames = mini_models.moving(5, 32, 32)
    for role, scale in (("lq", 1), ("gt", 4)):
        (folder / "data" / role).mkdir(parents=True)
        write_clip(folder / "data" / role / "a", frames.repeat_interleave(scale, 2).repeat_interleave(scale, 3), 25)
    mini_models.checkpoint(folder / "little")
    arguments = ["--model", folder / "little", "--data", folder / "data/lq", "--out", folder / "heads"]
    assert main(["profile", *map(str, arguments), "--crop", "32x32", "--explorer-detail", "0"]) == 0
    return folder


@pytest.fixture(autouse=True)
def in_folder(folder, monkeypatch):
    monkeypatch.chdir(folder)


def psnr_between(out, *names):
    outputs = (
        next(path for path in Path(out, "work/outputs/data", name).glob("a*") if path.suffix != ".log")
        for name in names
    )
    one, other = (read_clip(path).frames for path in outputs)
    return 10 * np.log10(255**2 / (one.double() - other.double()).square().mean().item())


def test_a_sweep_has_its_values_costs_fidelity_and_controls():
    sweep = [
        "--routing",
        "heads/heads.csv:budget:ratio={R},statistic={S}",
        "--vary",
        "R=0.60,0.8",
        "--vary",
        "S=out_err",
    ]
    assert main([*BENCH, "--method", "Ours=little", *sweep, "--controls", "2", "--out", "sweep"]) == 0
    table = pd.read_csv("sweep/ablation.csv", dtype={"R": str})
    assert table["routing"].tolist() == ["dense", "routed", "random", "routed", "random"]
    assert table["R"].tolist()[1:] == ["0.60", "0.60", "0.8", "0.8"] and table["controls"].tolist() == [0, 0, 2, 0, 2]
    dense, routed, random = (table.iloc[index] for index in range(3))
    rule = ["--rule", "budget:ratio=0.6", "--statistic", "out_err", "--out", "expected.json"]
    assert main(["route", "heads/heads.csv", *rule]) == 0
    expected = RoutingTable.load(Path("expected.json"))
    assert routed["attention_flops"] == random["attention_flops"] == pytest.approx(expected.ratio)
    assert routed["global_heads"] == expected.counts()["G"] / len(expected.pattern_by_head)
    assert routed["flops_g"] == pytest.approx(random["flops_g"]) and routed["flops_g"] < dense["flops_g"]
    assert routed["psnr_to_dense"] == pytest.approx(psnr_between("sweep", dense["row"], routed["row"]))
    controls = [psnr_between("sweep", dense["row"], f"{routed['row']}-random-{number}") for number in (1, 2)]
    assert (random["psnr_to_dense"], random["psnr_to_dense_std"]) == pytest.approx(
        (np.mean(controls), np.std(controls, ddof=1))
    )
    assert f"{np.mean(controls):.1f} ± {np.std(controls, ddof=1):.1f}" in Path("sweep/ablation.md").read_text()
    main_table = Path("sweep/table.md").read_text().partition("## Notes")[0]
    assert "| Ours (R=0.60, S=out\\_err) |" in main_table and "random" not in main_table


def test_two_named_methods_are_an_ablation_that_outlives_their_outputs():
    methods = {"Dense": "little", "Ours": "little"}
    options = {"routing": {"Ours": "heads/routing.json"}, "data": "data", "metrics": "psnr", "timing": False}
    values = []
    for _ in range(2):
        result = oasis.bench(methods, **options, out="named", delete_outputs=True)
        values.append(pd.read_csv("named/ablation.csv")["psnr_to_dense"][1])
    assert [line.title for line in result.tables[0].lines] == ["Dense", "Ours"]
    assert values[0] == values[1] > 20 and not list(Path("named/work/outputs").rglob("*.mkv"))


@pytest.mark.parametrize(
    ("rule", "facts"),
    [
        ("budget:ratio=0.001", "ratio 0.001"),
        ("budget:ratio=0.5,statistic=kl", "statistic kl_mean"),
        ("bugdet", "bugdet"),
    ],
)
def test_a_rule_that_cannot_be_met_is_refused_before_any_work(rule, facts):
    with raises_about(f"--routing {facts}"):
        oasis.bench("little", routing=f"heads/heads.csv:{rule}", data="data", out="refused")
    assert not Path("refused").exists()


def test_controls_have_the_patterns_of_the_routing_on_other_heads():
    reader = RoutingReader()
    routing = reader.read("heads/heads.csv:budget:ratio=0.7", 1)
    controls = [reader.control(routing, routing.value, seed) for seed in range(4)]
    assert all(control.counts() == routing.value.counts() for control in controls)
    assert len({control.layers for control in controls}) == 4


def test_a_script_gets_an_ablation(warm_processes):
    Path("infer.py").write_text(SCRIPT)
    command = f"{sys.executable} infer.py {{input}} {{output}}"
    assert (
        main(["profile", "--model", command, "--data", "data/lq", "--explorer-detail", "0", "--out", "script-heads"])
        == 0
    )
    routing = ["--routing", "script-heads/heads.csv:budget:ratio=0.6", "--controls", "1"]
    assert main([*BENCH, "--method", f"Script={command}", *routing, "--out", "script"]) == 0
    table = pd.read_csv("script/ablation.csv")
    assert table["routing"].tolist() == ["dense", "routed", "random"]
    assert table["attention_flops"][1] == table["attention_flops"][2] <= 0.6
    assert table["psnr_to_dense"][1] == pytest.approx(psnr_between("script", *table["row"][:2]))
    assert table["psnr_to_dense"][2] != table["psnr_to_dense"][1]


def test_each_part_of_a_split_table_has_the_settings_and_its_own_marks():
    columns = (Column("R"), *(Column(f"Score {number}") for number in range(14)))
    line = Line("ours", "Ours", "", "", (TableCell("0.45"), *[TableCell("0.8953 ± 0.0016")] * 14))
    table = BoardTable(name="clips", title="Ablation", columns=columns, lines=(line,))
    text = latex_file([Float(table, "Ablation.", ["tab:a"], key_columns=1, marks=["Deviations"])], {})
    assert text.count("Ours & 0.45 &") == text.count(r"\begin{tabular}") > 1
    assert text.count("0.8953") == 14 and "(continued). Deviations." in text and "sampling" not in text


def test_runs_on_two_datasets_join_in_one_ablation_that_runs_without_them():
    shutil.copytree("data", "other")
    sweep = ["--method", "Ours=little", "--routing", "heads/heads.csv:budget:ratio={R}", "--vary", "R=0.6"]
    for name in ("data", "other"):
        assert main(["bench", "--data", name, *BENCH[3:], *sweep, "--out", f"of-{name}"]) == 0
    assert main(["report", "--folder", "of-data", "--folder", "of-other", "--out", "both"]) == 0
    table = Path("both/ablation.tex").read_text()
    assert table.count(r"\begin{tabular}") == 1 and all(f"{{c}}{{{name}}}" in table for name in ("data", "other"))
    values = pd.read_csv("both/ablation.csv")
    shutil.rmtree("of-data"), shutil.rmtree("of-other")
    assert main(["bench", "--config", "both/experiment.yaml", "--workers", "1"]) == 0
    pd.testing.assert_frame_equal(pd.read_csv("both/ablation.csv"), values)
