"""A two-column paper takes the tables and figures of a run on three datasets as they are."""

import re
import shutil
import subprocess
from functools import partial
from pathlib import Path

import mini_models
import pytest
import torch.nn.functional as F
from PIL import Image
from skimage import data

from oasis import bench
from oasis.benchmark.leaderboard.paper_table import as_latex
from oasis.cli import main

pytestmark = [
    pytest.mark.slow,
    pytest.mark.usefixtures("no_alignment_check"),
    pytest.mark.usefixtures("latex"),
]
NAMES = (
    *("RealBasicVSR", "Upscale-A-Video", "MGLD-VSR", "VEnhancer", "STAR", "SeedVR2", 'R&D "100%" #1 $x^2$ {a}~b'),
    *("checkpoint_epoch_0120_ema_finetuned_on_reds_v2", "WWWWMMMMWWWWMMMMWWWW", "DOVE (routed 25%)"),
    *("Ours without the attention routing and the temporal loss", "Ours"),
)
CLIPS = {"REDS4/GT/000": (0, 96), "UDM10/archpeople/truth": (150, 96), "VideoLQ/000": (300, 32)}
REFERENCES = r"See Table~\ref{tab:reds4-bi}, \ref{tab:videolq}, \ref{tab:bench-scores} and \ref{tab:bench-costs}."
PAPER = r"""\documentclass[10pt,twocolumn]{article}
\usepackage{booktabs,graphicx}
\setlength{\textwidth}{6.875in}\setlength{\columnsep}{0.3125in}\setlength{\textheight}{8.875in}
\setlength{\oddsidemargin}{-0.19in}\setlength{\topmargin}{-0.5in}
\begin{document}
%s
\begin{thebibliography}{9}\bibitem{keys1981} Keys.\bibitem{chan2021} Chan et al.\end{thebibliography}
\end{document}
"""
EXPERIMENT = """
version: 1
data: data
metrics: [psnr@rgb, sharpness]
cost_size: 2x16x16
methods:
  - {title: Bicubic, model: bicubic, cite: keys1981}
  - {title: Ours, model: little, routing: "heads/heads.csv:budget:ratio={BUDGET}"}
vary: {BUDGET: [0.6, 0.8]}
controls: 2
reported: theirs.csv
tables:
  main: {caption: 100% of our results, label: "tab:main", methods: [BasicVSR, Bicubic, Ours (BUDGET=0.6)]}
figures:
  teaser: {dataset: REDS4, metric: psnr}
"""


def blended(frames, share):
    nearest, smooth = (F.interpolate(frames, scale_factor=4, mode=mode) for mode in ("nearest", "bilinear"))
    return share * nearest + (1 - share) * smooth


@pytest.fixture(scope="module")
def folder(tmp_path_factory):
    folder = tmp_path_factory.mktemp("paper")
    for name, (top, side) in CLIPS.items():
        (folder / "data" / name).mkdir(parents=True)
        for index in range(3):
            frame = data.astronaut()[top : top + side, 2 * index : 2 * index + side]
            Image.fromarray(frame).save(folder / "data" / name / f"{index:08}.png")
    return folder


def run(folder, names):
    methods = {name: partial(blended, share=NAMES.index(name) / len(NAMES)) for name in names}
    options = {
        "metrics": "psnr@rgb,ssim@y,sharpness",
        "cost_size": "2x16x16",
        "workers": 1,
        "device": "cpu",
        "version": "1",
    }
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("oasis.benchmark.steps.publishing.write_leaderboard", lambda *_: [])
        return bench(methods, data=folder / "data", out=folder / "run", **options)


def compile_paper(folder, result, tables=(r"\input{run/table}", REFERENCES)):
    """Compile a paper with some tables and all figures at their own size, and check that LaTeX has no complaint."""
    floats = []
    for path in result.figures:
        width = float(re.search(r"Page size: +([\d.]+)", output_of("pdfinfo", path))[1])
        kind = "figure*" if width > 300 else "figure"
        floats.append(rf"\begin{{{kind}}}\includegraphics{{{path.resolve()}}}\caption{{A figure.}}\end{{{kind}}}")
    paper = folder / "paper.tex"
    paper.write_text(PAPER % "\n".join([*tables, *floats]))
    for _ in range(2):
        subprocess.run(["pdflatex", "-halt-on-error", paper.name], cwd=folder, check=True, capture_output=True)
    log = paper.with_suffix(".log").read_text(errors="replace")
    assert not re.findall("Overfull.*|.*undefined.*|.*multiply.*|Float too large.*", log)
    return str(paper.with_suffix(".pdf"))


def output_of(*command):
    return subprocess.run(command, check=True, capture_output=True, text=True).stdout


@pytest.mark.sampled(2)
@pytest.mark.parametrize("names", [NAMES[-2:], NAMES], ids=["2 methods", "12 methods"])
def test_the_paper_compiles_with_legible_and_whole_labels(folder, names, unclipped):
    result = run(folder, names)
    assert len(result.figures) >= 9
    pdf = compile_paper(folder, result)
    fonts = output_of("pdffonts", pdf).splitlines()[2:]
    assert fonts and all("Type 3" not in font and font.split()[-5] == "yes" for font in fonts)
    page = output_of("pdftohtml", "-xml", "-i", "-stdout", "-zoom", "3", pdf)
    assert min(map(int, re.findall(r'<fontspec [^>]*size="(\d+)"', page))) >= 3 * 6
    source = (result.out / "table.tex").read_text()
    assert source.count(r"\begin{tabular}") == 2 and "@" not in re.sub(r"(?m)^%.*|@nodocument|@ [\d.]+GHz", "", source)
    subprocess.run(["pdflatex", "-halt-on-error", "table.tex"], cwd=result.out, check=True, capture_output=True)


def test_one_experiment_gives_the_main_table_the_costs_the_ablation_and_all_figures(folder, unclipped, monkeypatch):
    monkeypatch.chdir(folder)
    mini_models.checkpoint(Path("little"))
    profile = "profile --model little --data data/VideoLQ --frames 3 --crop 32x32 --explorer-detail 0 --out heads"
    assert main(profile.split()) == 0
    Path("paper.yaml").write_text(EXPERIMENT)
    Path("theirs.csv").write_text("method,dataset,psnr,params_m,s/frame,cite\nBasicVSR,REDS4,31.42,6.3,0.06,chan2021\n")
    monkeypatch.setattr("oasis.benchmark.steps.publishing.write_leaderboard", lambda *_: [])
    result = bench(config="paper.yaml", sets="reds4,videolq", out="all")
    assert {"teaser", "comparison", "temporal", "ablation"} < {path.stem for path in result.figures}
    other = run(folder, NAMES[-2:]).out  # the tables of a second run have labels of their own
    tables = ["all/tables/main", "all/tables/costs", "all/ablation", f"{other.name}/table"]
    pdf = compile_paper(folder, result, [*(rf"\input{{{name}}}" for name in tables), r"\ref{tab:main}", REFERENCES])
    text = " ".join(output_of("pdftotext", pdf, "-").split())
    for words in ("100% of our results", "Bicubic [1]", "BasicVSR§ [2]", "PSNR to dense", "BasicVSR§ (6.30M)"):
        assert words in text


def test_the_tables_of_single_datasets_have_no_overfull_box(folder, undrawn):
    boards = run(folder, NAMES[-2:]).tables
    for board in boards:
        (folder / "single.tex").write_text(as_latex([board]))
        assert "Overfull" not in output_of(
            "pdflatex", "-halt-on-error", f"-output-directory={folder}", folder / "single.tex"
        )


def test_a_stored_run_gets_its_tables_again_without_computing(folder, undrawn):
    out = run(folder, NAMES[:-3:-1]).out
    tables = {path: path.read_text() for path in (out / "table.md", out / "table.csv", out / "table.tex")}
    shutil.move(out / "work", folder / "moved")
    (out / "table.tex").unlink()
    assert main(["report", "--folder", str(out)]) == 0
    assert {path: path.read_text() for path in tables} == tables
    Path(folder / "theirs.csv").write_text("method,dataset,psnr\nTheirs,REDS4,31.4\n")
    assert main(["report", "--folder", str(out), "--reported", str(folder / "theirs.csv")]) == 0
    assert "31.4" in (out / "table.tex").read_text()
    assert main(["report", "--folder", str(out)]) == 0
    assert "31.4" in (out / "table.tex").read_text()  # it is not lost without its file
