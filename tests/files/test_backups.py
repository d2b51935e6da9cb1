"""What a command changes or deletes is kept, and nothing else."""

import pytest

from oasis import files
from oasis.files import backups


def contents(folder):
    return {str(path.relative_to(folder)): path.read_text() for path in folder.rglob("*") if path.is_file()}


@pytest.mark.parametrize("linked_bytes", [0, 100])
def test_changed_and_deleted_files_are_kept_even_after_an_error(linked_bytes, tmp_path, monkeypatch):
    monkeypatch.setattr(backups, "_LINKED_BYTES", linked_bytes)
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
