"""What a command changes or deletes is kept, and nothing else."""

from unittest import mock

import pytest

from oasis.core import files
from oasis.core.files import backups, manifest
from oasis.errors import UserError


def contents(folder):
    return {str(path.relative_to(folder)): path.read_text() for path in folder.rglob("*") if path.is_file()}


@pytest.mark.parametrize("has_links", [False, True])
def test_changed_and_deleted_files_are_kept_even_after_an_error(has_links, tmp_path, monkeypatch):
    if not has_links:
        monkeypatch.setattr("os.link", mock.Mock(side_effect=PermissionError))
    (model := tmp_path / "model").mkdir()
    for name in ("changed", "deleted", "same", "untouched"):
        (model / name).write_text("old")
    with pytest.warns(match="model/changed.*replaced-1"), pytest.raises(KeyboardInterrupt):  # noqa: SIM117
        with backups.keeping_replaced(tmp_path, [model, tmp_path / "missing"]):
            files.write_text(model / "changed", "new")
            files.write_text(model / "same", "old")
            (model / "deleted").unlink()
            raise KeyboardInterrupt
    assert contents(tmp_path / "replaced-1") == {"model/changed": "old", "model/deleted": "old"}
    assert contents(model) == {"changed": "new", "same": "old", "untouched": "old"}


def test_an_equal_result_leaves_no_backup(tmp_path):
    (path := tmp_path / "a/b/c").parent.mkdir(parents=True)
    path.write_text("same")
    with backups.keeping_replaced(tmp_path, [tmp_path / "a"]):
        files.write_text(path, "same")
    assert [entry.name for entry in tmp_path.iterdir()] == ["a"]


@pytest.mark.filterwarnings("ignore:the previous")
def test_generated_files_are_kept_only_if_they_were_edited(tmp_path):
    def generate(text, names=("index.html", "table.tex")):
        with manifest.keeping_edits(tmp_path, manifest.ALL):
            for name in names:
                files.write_text(tmp_path / name, text)

    generate("first")
    generate("second")
    assert not list(tmp_path.glob("replaced-*"))
    (tmp_path / "table.tex").write_text("edited")
    generate("third", ["index.html"])  # the edit must not pass for generated after this
    generate("fourth")
    assert [contents(folder) for folder in tmp_path.glob("replaced-*")] == [{"table.tex": "edited"}]


def test_a_folder_belongs_to_the_command_in_its_manifest_while_it_has_files(tmp_path):
    with manifest.keeping_edits(tmp_path, manifest.ALL, owner="stability"):
        (tmp_path / "index.html").write_text("generated")
    assert manifest.command_of(tmp_path) == "stability"
    assert manifest.check_result_folder(tmp_path, "stability") == tmp_path
    with pytest.raises(UserError, match="oasis stability"):
        manifest.check_result_folder(tmp_path, "harm")
    (tmp_path / "index.html").unlink()
    assert manifest.check_result_folder(tmp_path, "harm") == tmp_path
