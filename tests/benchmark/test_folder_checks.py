"""The output and work folders of a benchmark may hold the user's files, which are never replaced or removed."""

from pathlib import Path

import pytest

import oasis
from oasis.benchmark import folder_checks
from oasis.cli import main
from oasis.core.files.legacy import holds_results
from oasis.core.runs.store import Store
from oasis.errors import UserError


def create(folder: Path, *names: str, text: str = "mine\n") -> Path:
    for name in names:
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(text)
    return folder


@pytest.mark.parametrize("name", ["outputs/a.png", "sets/reds4/a.png", "first-10/a", "speeds.json", "pictures/a.json"])
def test_a_work_folder_with_a_name_that_the_benchmark_writes_is_rejected(tmp_path: Path, name: str) -> None:
    scratch = create(tmp_path / "scratch", name, "notes.txt", ".lock")
    with pytest.raises(UserError, match=rf"scratch/{Path(name).parts[0]}.*--work"):
        folder_checks.check_folders(tmp_path / "out", scratch)


@pytest.mark.parametrize("name", ["methods/net.py", "work/notes.txt", "leaderboard.csv", "results/measured/a.csv"])
def test_a_project_is_not_taken_for_an_output_folder(tmp_path: Path, name: str) -> None:
    paper = create(tmp_path / "paper", name, "table.tex", "index.html")
    with pytest.raises(UserError, match="--out"):
        folder_checks.check_folders(paper, paper / "work")


def test_the_table_of_a_paper_beside_a_report_is_protected(tmp_path: Path) -> None:
    create(tmp_path, "leaderboard.csv", text="kind,dataset,measure,protocol\n")
    folder_checks.check_folders(tmp_path, tmp_path / "work")
    with pytest.raises(UserError, match=r"table\.tex"):
        folder_checks.check_folders(create(tmp_path, "table.tex"), tmp_path / "work")


def test_an_interrupted_run_resumes_on_a_scratch_disk_that_is_in_use(tmp_path: Path) -> None:
    out, scratch = tmp_path / "out", create(tmp_path / "scratch", "features/vgg.npy", "index.html")
    folder_checks.check_folders(out, scratch)
    with folder_checks.using_folders(out, scratch):
        create(scratch, "sets/reds4/a.png")
        create(out, "frames/a.png")
    folder_checks.check_folders(out, scratch)
    with pytest.raises(UserError, match="--out"):
        folder_checks.check_folders(scratch, tmp_path / "elsewhere")


def test_a_work_folder_without_hidden_files_is_recognised_by_its_records(tmp_path: Path) -> None:
    scratch = create(tmp_path / "scratch", "outputs/reds4/mine/000.mkv")
    Store(scratch / "pictures").put("frame", {"sha256": "0"})
    folder_checks.check_folders(tmp_path / "out", scratch)


@pytest.mark.parametrize(
    ("names", "expected"),
    [
        (["work/chunks/run.json"], True),
        (["work/notes.txt", "index.html"], False),
        (["profiles.csv", "run.json"], True),
        (["profiles.csv", "index.html"], False),
        (["similarity/chapter.json"], True),
        (["similarity/cosine.py"], False),
    ],
)
def test_a_common_name_alone_does_not_mark_a_result_folder(tmp_path: Path, names: list[str], expected: bool) -> None:
    assert holds_results(create(tmp_path, *names), "redundancy", ["profiles.csv"]) == expected


@pytest.mark.slow
@pytest.mark.parametrize(
    "again", ["bench --methods bicubic --clips 1 --limit 2 --metrics psnr --no-timing --out", "report --folder"]
)
@pytest.mark.sampled(2)
def test_an_edited_table_is_kept_when_it_is_written_again(tmp_path, again, undrawn, capsys):
    out = tmp_path / "out"
    oasis.bench(["bicubic"], clips=1, limit=2, metrics="psnr", timing=False, out=out)
    generated = (out / "table.tex").read_text()
    (out / "table.tex").write_text(f"% my caption\n{generated}")
    (out / "notes.md").write_text("mine")
    for _ in range(2):
        assert main([*again.split(), str(out)]) == 0
    assert capsys.readouterr().err.count("replaced-1") == 1
    assert (out / "table.tex").read_text() == generated
    assert [path.relative_to(out).as_posix() for path in out.glob("replaced-*/*")] == ["replaced-1/table.tex"]
    assert (out / "replaced-1/table.tex").read_text().startswith("% my caption")


def test_a_second_run_into_an_output_folder_is_refused_whatever_its_work_folder(tmp_path: Path) -> None:
    out = tmp_path / "out"
    with folder_checks.using_folders(out, tmp_path / "one"), pytest.raises(UserError, match="out: another process"):
        folder_checks.using_folders(out, tmp_path / "two").__enter__()
    with folder_checks.using_folders(out, out):
        folder_checks.check_folders(out, out)
