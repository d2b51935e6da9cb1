"""The author chooses the layout of each table in the experiment."""

import re
import shutil
import subprocess
from pathlib import Path

import pytest
from messages import assert_mentions, raises_about

from oasis.benchmark.leaderboard.cells import BoardTable, Column, Line, TableCell
from oasis.benchmark.leaderboard.latex_table import Float, latex_file
from oasis.benchmark.leaderboard.reported_rows import read_reported
from oasis.benchmark.presentation import TableStyle
from oasis.cli import main

EXPERIMENT = r"""
version: 2
datasets:
  - sets/REDS4
  - sets/Vid4
  - {path: clips, title: My faces, metrics: [psnr, ssim, sharpness]}
metrics: [psnr, ssim]
cost_size: 2x16x16
methods: [{title: Bicubic, model: bicubic, cite: keys}, {title: Ours, model: "mine.py:linear"}]
reported: theirs.csv
tables:
  main:
    latex_caption: '\textbf{Comparison} for $\times 4$, 100\% of it'
    methods_as: rows
    datasets: [My faces, REDS4]
    columns: [params, runtime, psnr/ssim]
  others:
    turned: {caption: $x$ & y, datasets: [My faces], columns: [sharpness, ssim], methods_as: columns, methods: [Ours]}
"""
PAPER = r"""\documentclass[twocolumn]{article}\usepackage[margin=2cm]{geometry}\usepackage{booktabs,graphicx}
\begin{document}x\input{%s}\begin{thebibliography}{9}\bibitem{keys}a\end{thebibliography}\end{document}"""


def compiled_text(source, engine="pdflatex"):
    Path("paper.tex").write_text(source)
    for _ in range(2):
        subprocess.run([engine, "-halt-on-error", "paper.tex"], check=True, capture_output=True)
    assert not re.findall("Overfull.*|Missing character.*", Path("paper.log").read_text(errors="replace"))
    return subprocess.run(["pdftotext", "-layout", "paper.pdf", "-"], check=True, capture_output=True, text=True).stdout


def table_of(titles, heads):
    lines = tuple(Line(title, title, "", "", (TableCell("1.0"),) * len(heads)) for title in titles)
    return BoardTable(name="a", title="A", columns=tuple(Column(head, dataset="Set") for head in heads), lines=lines)


@pytest.mark.slow
@pytest.mark.usefixtures("project", "only_tables", "no_alignment_check", "latex")
def test_the_file_chooses_orientation_cells_datasets_columns_and_caption(capsys):
    for name, clip in (("REDS4", "011"), ("Vid4", "city")):
        shutil.copytree("clips/011", f"sets/{name}/GT/{clip}")
    Path("theirs.csv").write_text(
        "method,dataset,psnr,ssim,params_m\nA,REDS4,31.42,0.8909,6.3\nB,Vid4,27.24,0.8251,1\n"
    )
    Path("paper.yaml").write_text(EXPERIMENT)
    assert main(["bench", "--config", "paper.yaml", "--workers", "1", "--out", "out"]) == 0
    head, _, *rows = Path("out/table.md").read_text().split("\n\n")[1].replace("\xa0", " ").splitlines()
    assert head.split(" | ")[1:] == [
        *("Params (M) ↓", "Runtime (s/frame) ↓"),
        *("My faces: PSNR/SSIM (Y) ↑", r"REDS4 (BI)\*: PSNR/SSIM (RGB) ↑ |"),
    ]
    assert rows[0] == "| A§ | 6.3 | - | - | 31.42/0.8909 |" and len(rows) == 3
    text = " ".join(compiled_text(PAPER % "out/table").split())
    assert "Comparison for ×4, 100% of it." in text and "31.42/0.8909" in text and "$x$ & y." in text  # noqa: RUF001
    turned = Path("out/tables/turned.tex").read_text()
    assert re.findall(r"(?m)^(\w+).* & ", turned) == ["Metric", "Sharpness", "SSIM"] and "Metric & Ours" in turned
    stored = Path("out/experiment.yaml")
    stored.write_text(stored.read_text().replace("turned:", "other:").replace("psnr/ssim", "psnr/lpips"))
    capsys.readouterr()
    assert main(["report", "--folder", "out"]) == 0
    assert_mentions(capsys.readouterr().err, "tables.main lpips")
    assert sorted(path.stem for path in Path("out/tables").iterdir()) == ["costs", "main", "other"]


@pytest.mark.slow
@pytest.mark.usefixtures("project", "only_tables", "no_alignment_check")
def test_reported_methods_join_a_chosen_main_table_or_are_named(capsys):
    Path("paper.yaml").write_text(
        "version: 2\ndatasets: clips\nmethods: [bicubic]\ntables: {main: {methods: [Bicubic]}}"
    )
    Path("theirs.csv").write_text("method,psnr\nBaseline,27.50\n")
    assert main(["bench", "--config", "paper.yaml", "--metrics", "psnr", "--no-timing", "--workers", "1"]) == 0
    for extra in (["--reported", "theirs.csv"], []):
        assert main(["report", "--folder", "runs/bench", *extra]) == 0
        assert "Baseline" in Path("runs/bench/tables/main.tex").read_text()
    stored = Path("runs/bench/experiment.yaml")
    stored.write_text(stored.read_text().replace(", Baseline", ""))
    assert main(["report", "--folder", "runs/bench"]) == 0
    assert_mentions(capsys.readouterr().err, "Baseline tables.main.methods")


@pytest.mark.parametrize(
    ("options", "facts"),
    [
        ({"columns": ["psrn"]}, "columns psrn"),
        ({"columns": ["params/psnr"]}, "params/psnr cell"),
        ({"methods_as": "across"}, "across rows columns"),
        *(({"latex_caption": text}, "latex_caption close") for text in ("50% off", r"\textbf{a", "a}{", "$x", "a\\")),
    ],
)
def test_a_layout_that_cannot_be_printed_is_refused(options, facts):
    with raises_about(facts):
        TableStyle(**options)


@pytest.mark.parametrize(("column", "value"), [("ssim", "89.09"), ("lpips", "-0.2"), ("params_m", "-3")])
def test_a_reported_value_outside_its_range_is_refused(tmp_path, column, value):
    (tmp_path / "theirs.csv").write_text(f"method,{column}\nA,{value}\n")
    with raises_about(f"line 2 {column} {value} unit"):
        read_reported(tmp_path / "theirs.csv")


@pytest.mark.slow
@pytest.mark.usefixtures("latex")
def test_headings_of_any_width_keep_apart(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    titles = ["BasicVSR++§", "RealBasicVSR§", "HHHHHHHHHHHHHH", "nnnnnnnnnnnnnn", "Ours-R (dense)", "a b c d e f g h"]
    table = table_of(titles, ["PSNR", "Excess warping error"])
    Path("table.tex").write_text(latex_file([Float(table, "A.", ["a"])], {}, citations=dict.fromkeys(titles, "keys")))
    assert "BasicVSR++" in compiled_text(PAPER % "table")


@pytest.mark.parametrize(
    ("title", "font"),
    [("Метод", "DejaVu Sans"), ("Μέθοδος", "DejaVu Sans"), ("定量比较", "Noto"), ("Qualität α", "")],  # noqa: RUF001
)
def test_other_scripts_stay_as_written_and_a_comment_names_their_engine(title, font):
    text = latex_file([Float(table_of([title], ["PSNR"]), title, ["a"])], {"Notes": ["Метод"]})
    assert "U+" not in text and ("XeLaTeX" in text) == bool(font)
    assert not font or (rf"\caption{{{title}}}" in text and rf"\setmainfont{{{font}" in text)


@pytest.mark.exhaustive
@pytest.mark.skipif(not shutil.which("xelatex"), reason="needs XeLaTeX and the font Noto Serif CJK")
def test_xelatex_prints_other_scripts(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    titles = ["Метод", "方法", "Dąbrowski «2»"]
    text = compiled_text(latex_file([Float(table_of(titles, ["PSNR"]), "定量比较" * 30, ["a"])], {}), "xelatex")
    assert all(word in text for word in ("Метод", "方法", "定量比较"))
