"""Every format shows the same cells under the same names, and agrees on which leads are significant."""

import csv
import html
import io
import random
import re
from dataclasses import asdict

import board_rows
import pytest

from oasis.benchmark.leaderboard import datasets, paper_table, rows, table_csv, writing
from oasis.benchmark.leaderboard.cells import SIGNS
from oasis.benchmark.leaderboard.reported_rows import ReportedRow
from oasis.benchmark.leaderboard.site import write_site
from oasis.benchmark.leaderboard.text_table import text_board
from oasis.core.files import tables
from oasis.core.files.cells import unescape_cell
from oasis.core.pages.escaping import escape_latex, escape_markdown
from oasis.score import registry

SUFFIXED = ("psnr@y-crop4", "psnr@y-pooled", "niqe@basicsr-3f", "ssim@y-skip2", "boundary@chunk-5", "niqe@own-blind")
METRICS = (*registry.METRICS, *SUFFIXED, "dists@pyiqa-every10")
TITLES = {"one": "One", "two": "=2+2 & <b>_{x}%", "three": "Three, the third"}
CLIPS = {"reds4-bi": ("000", "011", "015", "020"), "own-set": ("a", "b", "c"), "videolq": ("000", "001", "002")}


def write_folder(root, metrics, seed):
    """Score three methods on datasets with and without ground truth; return the mean of every cell."""
    generator, means = random.Random(seed), {}
    for number, (method, title) in enumerate(TITLES.items()):
        board_rows.card(root, method, title=title, parameters=1000 * 7**number)
        for dataset, clips in CLIPS.items():
            scores = []
            for metric in map(registry.find, metrics):
                if metric.needs_gt and dataset == "videolq":
                    continue
                level, noise = generator.uniform(0.2, 0.8), generator.choice((0.001, 0.2))
                values = [level + generator.uniform(-noise, noise) for _ in clips]
                fields = {"method": method, "dataset": dataset, "measure": metric.name, "version": metric.version}
                scores += [board_rows.score(clip=c, value=v, **fields) for c, v in zip(clips, values, strict=True)]
                means[dataset, metric.name, method] = sum(map(metric.folded, values)) / len(values)
            stated = {"seconds": 1.5**number, "size": "64x48"}
            board_rows.scores(root, f"{method}-{dataset}.csv", scores, fingerprint={"bench": stated})
    return means


def number_in(cell):
    return re.search(r"\d+\.\d+", cell)[0]


def main_table(lines, split, escape):
    """Return the cells of tables with datasets and metrics as rows, by the dataset's, metric's and method's title."""
    found, dataset = {}, ""
    for first, metric, *cells in (cells for cells in map(split, lines) if len(cells) == 2 + len(TITLES)):
        dataset = first or dataset
        found |= {(dataset, metric, escape(title)): cell for title, cell in zip(TITLES.values(), cells, strict=True)}
    return found


def markdown_cells(line):
    return [cell.strip() for cell in re.split(r"(?<!\\)\|", line)[1:-1]]


def latex_cells(line):
    boxes = r"\\smash|\\vtop|\\hbox|\\strut |[{}]"
    line = line.replace("~", " ").replace(r"}\hbox", " ")  # a wrapped heading may break before its arrow
    return [re.sub(boxes, "", cell).strip() for cell in re.split(r"(?<!\\)&", line.removesuffix(r"\\"))]


def by_method(header, body):
    return {(head, row[0]): cell for row in body for head, cell in zip(header[1:], row[1:], strict=True)}


def test_no_two_metrics_share_a_heading_and_none_is_an_internal_name():
    titles = [registry.find(name).title for name in (*registry.METRICS, *SUFFIXED)]
    assert len({title.casefold() for title in titles}) == len(titles)
    assert not [title for title in titles if not title or re.search("[@_]", title)]


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(2))
@pytest.mark.sampled(9)
def test_every_requested_cell_has_the_same_value_in_every_format(tmp_path, seed):
    metrics = [*random.Random(0).sample(METRICS, len(METRICS))[seed::2], "dists@pyiqa", "dists@pyiqa-every10"]
    means = write_folder(tmp_path, list(dict.fromkeys(metrics)), seed)
    loaded = rows.load(tmp_path / "results", tmp_path / "methods")
    boards = paper_table.paper_tables(loaded, order=list(TITLES))
    markdown = main_table(paper_table.as_markdown(boards).splitlines(), markdown_cells, escape_markdown)
    latex = main_table(paper_table.as_latex(boards).splitlines(), latex_cells, str)
    values = list(csv.DictReader(io.StringIO(table_csv.as_csv(loaded, boards))))
    summary = csv.DictReader(io.StringIO(writing._values_csv(loaded)))
    summary = {(row["dataset"], row["measure"], row["method"]): row for row in summary}
    write_site(loaded, tmp_path / "site", tmp_path / "frames", tmp_path / "site")
    page = (tmp_path / "site" / "index.html").read_text()
    assert "<b>_" not in page
    screens = {}
    for board, section in zip(
        writing.measured_tables(loaded), writing.markdown(loaded).split("\n## ")[1:], strict=False
    ):
        header, _, *body = (markdown_cells(line) for line in section.splitlines() if line.startswith("|"))
        screens[board.name, "leaderboard"] = by_method(header, body)
        table = re.search(rf'id="set-{board.name}".*?</table>', page, re.DOTALL)[0]
        header, *body = (
            [
                html.unescape(re.sub("<small>.*?</small>|<.*?>", "", cell))
                for cell in re.findall("<t[hd][ >].*?</t[hd]>", row)
            ]
            for row in re.findall("<tr.*", table)
        )
        screens[board.name, "html"] = by_method(header, body)
        header, *body = (re.split(" {2,}", line) for line in text_board(board, 10_000).splitlines()[1:5])
        screens[board.name, "terminal"] = by_method(header, body)
    assert len(values) == len(means)
    for row in values:
        dataset = "-".join(filter(None, (row["set"], row["input"])))
        key = dataset, f"{row['measure']}@{row['protocol']}", row["method"]
        text, title = row["text"], TITLES[row["method"]]
        assert text == f"{means[key]:.{len(text.partition('.')[2])}f}" and float(row["value"]) == pytest.approx(
            means[key]
        )
        assert row["method_title"][0] != "=" and unescape_cell(row["method_title"]) == title
        assert all(summary[key][name] == row[name] for name in table_csv.PRINTED_COLUMNS)
        (board,) = (board for board in boards if board.name == dataset)
        (head,) = (column.head for column in board.columns if column.name == row["metric_title"])
        label = datasets.title(dataset) + ("*" if dataset == "videolq" else "")
        cells = [
            markdown[escape_markdown(label), escape_markdown(head), escape_markdown(title)],
            latex[latex_cells(escape_latex(label))[0], latex_cells(escape_latex(head))[0], title],
            screens[dataset, "leaderboard"][escape_markdown(head), escape_markdown(title)],
            screens[dataset, "html"][head, title],
            screens[dataset, "terminal"][" ".join(head.split()), title],
        ]
        assert [number_in(cell) for cell in cells] == [text] * 5
        assert ("**" in cells[0]) == ("textbf" in cells[1]) == ("**" in cells[2]) == (row["mark"] == "best")
        is_marked = row["significant"] == "False"
        assert ("†" in cells[0]) == ("dagger" in cells[1]) == ("†" in cells[2]) == ("†" in cells[3]) == is_marked
        if row["mark"] == "best":
            pairs = loaded.comparisons.query("dataset == @key[0] and measure == @key[1]").to_dict("records")
            wins = [pair for pair in pairs if pair.get(f"method_{pair['better']}") == row["method"]]
            assert (len(wins) < 2) == is_marked and {pair["test"] for pair in pairs} == {row["test"]}
    assert {row["significant"] for row in values} == {"", "True", "False"}


def test_times_that_0_7_0_took_on_each_dataset_get_a_column_each(tmp_path):
    write_folder(tmp_path, ["niqe@pyiqa"], 0)
    boards = paper_table.paper_tables(rows.load(tmp_path / "results", tmp_path / "methods"), order=list(TITLES))
    scores, costs = paper_table.printed_tables(boards)
    assert {column.name for column in scores.columns} == {"NIQE"}
    assert [[cell.text for cell in line.cells] for line in costs.lines][1][0] == "0.00700"
    slower = board_rows.of_values("one", [0.5] * 3, dataset="videolq", measure="niqe@pyiqa")
    board_rows.scores(tmp_path, "one-videolq.csv", slower, fingerprint={"bench": {"seconds": 9.0}})
    boards = paper_table.paper_tables(rows.load(tmp_path / "results", tmp_path / "methods"), order=list(TITLES))
    costs = paper_table.cost_table(boards)
    cells = {column.name: cell.text for column, cell in zip(costs.columns, costs.lines[0].cells, strict=True)}
    assert (cells["Runtime (s/frame) on VideoLQ"], cells["Runtime (s/frame) on REDS4 (BI)"]) == ("9.00", "1.00")


@pytest.mark.parametrize(("clips", "best"), [(4, ["Theirs§"]), (3, ["Theirs§", "Two"])])
def test_reported_values_compete_only_with_scores_of_the_whole_dataset(tmp_path, clips, best):
    for method, psnr in {"one": 28.0, "two": 30.0}.items():
        board_rows.card(tmp_path, method)
        names = CLIPS["reds4-bi"][:clips]
        scores = [board_rows.score(method=method, dataset="reds4-bi", clip=clip, value=psnr) for clip in names]
        board_rows.scores(tmp_path, f"{method}.csv", scores)
    reported = [
        ReportedRow(method=name, dataset="REDS4", source="", values={"psnr@y": text})
        for name, text in {"Theirs": "31.5", "Old": "25"}.items()
    ]
    (table,) = paper_table.paper_tables(rows.load(tmp_path / "results", tmp_path / "methods"), reported=reported)
    assert [line.title for line in table.lines if line.cells[0].best] == best
    assert ("separately" in paper_table.as_latex([table]).partition("caption")[2]) == (clips == 3)


def test_samples_are_compared_alike_in_the_table_and_in_the_pairs(tmp_path):
    spreads = {"one": (30.0, 0.01), "two": (29.0, 0.02), "noisy": (29.9, 8.0)}
    for method, (level, spread) in spreads.items():
        board_rows.card(tmp_path, method)
        estimates = []
        for index, clip in enumerate(board_rows.CLIPS):
            score = board_rows.score(method=method, clip=clip, value=level + index / 100, frames=4)
            sample = " ".join(f"{8 * n}={score.value + spread * (-1) ** n}" for n in range(4))
            estimates.append(tables.Estimate(**asdict(score), population=32, sample=sample))
        (tmp_path / "results" / "estimates").mkdir(parents=True, exist_ok=True)
        fingerprint = {"method": method, "dataset": "own-set"}
        tables.write_rows(tmp_path / "results" / "estimates" / f"{method}.csv", tables.Estimate, estimates, fingerprint)
    loaded = rows.load(tmp_path / "results", tmp_path / "methods")
    better = {(pair.method_a, pair.method_b): pair.better for pair in loaded.comparisons.itertuples()}
    assert (better["one", "two"], better["noisy", "one"]) == ("a", "neither")
    assert paper_table.paper_tables(loaded)[0].lines[0].cells[0].sign == "◊"


def test_a_caption_with_every_mark_is_short(tmp_path):
    write_folder(tmp_path, ["dists@pyiqa-every10", "niqe@pyiqa-every10", "ewarp@dis-output-full-occ-x1000"], 0)
    reported = [ReportedRow(method="Theirs", dataset="", source="a long title " * 20, values={"niqe": "3"})]
    boards = paper_table.paper_tables(rows.load(tmp_path / "results", tmp_path / "methods"), reported=reported)
    marked = []
    for board in boards:
        line = board.lines[-1]
        cells = tuple(cell._replace(sign="".join(SIGNS)) for cell in line.cells)
        marked.append(type(board)(**vars(board) | {"lines": (*board.lines[:-1], line._replace(cells=cells))}))
    for some in (marked, marked[-1:]):
        for caption in re.findall(r"\\caption\{(.*)\}\n\\label", paper_table.as_latex(some)):
            sentences = caption.split(". ")
            assert 10 < len(caption.replace("~", " ").split()) <= 90 and len(set(sentences)) == len(sentences)
            assert "@" not in caption
