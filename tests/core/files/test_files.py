"""Files are whole or absent."""

import errno
import fcntl
import hashlib
import os
import signal
import stat
import subprocess
import sys

import pytest
from disks import other_disk as other_disk
from messages import raises_about

from oasis.core import files


def test_failure_leaves_the_old_file_and_nothing_else(tmp_path):
    path = tmp_path / "table.json"
    path.write_text("old")
    with pytest.raises(RuntimeError), files.replacing_file(path) as temporary:
        temporary.write_text("half")
        raise RuntimeError
    assert path.read_text() == "old"
    assert list(tmp_path.iterdir()) == [path]


def test_the_name_appears_only_when_the_block_ends(tmp_path):
    path = tmp_path / "clip.mp4"
    with files.replacing_file(path) as temporary:
        assert temporary.suffix == ".mp4"
        assert temporary.parent == tmp_path
        assert not path.exists()
        temporary.write_bytes(b"whole")
    assert path.read_bytes() == b"whole"
    assert list(tmp_path.iterdir()) == [path]


def test_a_name_may_be_as_long_as_the_disk_allows(tmp_path):
    files.write_text(tmp_path / ("日" * 83 + ".txt"), "whole")
    with files.replacing_folder(tmp_path / ("a" * 255)) as temporary:
        (temporary / "b").touch()
    assert [len(os.fsencode(path.name)) for path in sorted(tmp_path.iterdir())] == [255, 253]


def test_text_is_utf8_without_translation(tmp_path):
    path = tmp_path / "text.txt"
    files.write_text(path, "Grüße\n")
    assert path.read_bytes() == "Grüße\n".encode()
    files.write_text(path, "")
    assert path.read_bytes() == b""


@pytest.mark.skipif(os.name != "posix", reason="permission bits of POSIX")
def test_permissions_are_those_of_any_new_file(tmp_path):
    plain, ours = tmp_path / "plain", tmp_path / "ours"
    plain.write_text("x")
    with files.replacing_file(ours) as temporary:
        temporary.chmod(0o600)  # as some libraries do
    assert stat.S_IMODE(ours.stat().st_mode) == stat.S_IMODE(plain.stat().st_mode)


def test_a_drive_without_permissions_is_written(tmp_path, monkeypatch):
    monkeypatch.setattr(os, "chmod", lambda *_, **__: (_ for _ in ()).throw(OSError(errno.ENOTSUP, "not supported")))
    files.write_text(tmp_path / "a", "written")
    assert (tmp_path / "a").read_text() == "written"


def test_errors_name_the_path_that_was_asked_for(tmp_path):
    missing = tmp_path / "nowhere" / "table.json"
    with pytest.raises(FileNotFoundError) as caught:
        files.write_text(missing, "x")
    assert caught.value.filename == str(missing)
    with pytest.raises(IsADirectoryError) as caught:
        files.write_text(tmp_path, "x")
    assert caught.value.filename == str(tmp_path)
    with pytest.raises(OSError, match="No space left") as caught, files.replacing_folder(tmp_path / "run"):
        raise OSError(errno.ENOSPC, "No space left on device")
    assert caught.value.filename == str(tmp_path / "run")
    with pytest.raises(FileNotFoundError) as caught, files.replacing_file(tmp_path / "table.json"):
        (tmp_path / "other").read_text()
    assert caught.value.filename == str(tmp_path / "other")


def test_no_file_of_a_user_is_replaced_and_no_input_lost(tmp_path):
    mine, clip, full, empty = (tmp_path / name for name in ("mine.csv", "clip", "full", "empty"))
    mine.write_text("mine")
    for folder in (clip, full, empty):
        folder.mkdir()
    (full / "0.png").write_text("mine")
    (tmp_path / "link").symlink_to(clip)
    files.check_overwrite([empty, tmp_path / "new.csv"], [clip])
    files.check_overwrite([mine, full], [clip], may_replace=lambda path: True)
    for output, message in (
        (mine, "already exists"),
        (full, "already exists"),
        (clip / "new.csv", "inside"),
    ):
        with pytest.raises(ValueError, match=message):
            files.check_overwrite([output], [clip])
    for output, message in ((tmp_path / "link", "lost"), (tmp_path, "contains")):
        with pytest.raises(ValueError, match=message):
            files.check_overwrite([output], [clip], may_replace=lambda path: True)
    with pytest.raises(ValueError, match="would be written twice"):
        files.check_overwrite([empty / "a", empty / "a"])


def test_folder_appears_atomically(tmp_path):
    target = tmp_path / "runs" / "first"
    with files.replacing_folder(target) as temporary:
        (temporary / "heads.csv").write_text("rows")
        (temporary / "pictures").mkdir()
        (temporary / "pictures" / "a.png").write_text("a")
        assert not target.exists()
    assert (target / "heads.csv").read_text() == "rows"
    assert (target / "pictures" / "a.png").read_text() == "a"
    assert list(target.parent.iterdir()) == [target]


def test_folder_entries_are_replaced_and_others_stay(tmp_path):
    target = tmp_path / "run"
    (target / "pictures").mkdir(parents=True)
    (target / "pictures" / "old.png").write_text("old")
    (target / "heads.csv").write_text("old")
    (target / "notes.txt").write_text("mine")
    with files.replacing_folder(target) as temporary:
        (temporary / "heads.csv").write_text("new")
        (temporary / "pictures").mkdir()
        (temporary / "pictures" / "new.png").write_text("new")
    assert (target / "heads.csv").read_text() == "new"
    assert (target / "notes.txt").read_text() == "mine"
    assert [entry.name for entry in (target / "pictures").iterdir()] == ["new.png"]


def test_a_users_files_inside_a_replaced_subfolder_stay(tmp_path):
    data = tmp_path / "site" / "data"
    (data / "REDS4").mkdir(parents=True)
    (data / "REDS4" / "0.png").write_text("mine")
    (data / "stale.js").write_text("old")
    with files.replacing_folder(data.parent) as temporary:
        (temporary / "data").mkdir()
        (temporary / "data" / "reds4.js").write_text("new")
    result = {str(path.relative_to(data)): path.read_text() for path in data.rglob("*.*")}
    assert result == {"REDS4/0.png": "mine", "reds4.js": "new"}


def test_locking_keeps_the_contents_of_another_programs_lock_file(tmp_path):
    (tmp_path / ".lock").write_text("4711")
    with files.locked_folder(tmp_path):
        assert (tmp_path / ".lock").read_text() == "4711"


def test_failure_in_a_folder_leaves_the_old_one(tmp_path):
    target = tmp_path / "run"
    target.mkdir()
    (target / "heads.csv").write_text("old")
    with pytest.raises(RuntimeError), files.replacing_folder(target) as temporary:
        (temporary / "heads.csv").write_text("half")
        raise RuntimeError
    assert (target / "heads.csv").read_text() == "old"
    assert list(tmp_path.iterdir()) == [target]


def test_failure_before_a_folder_exists_leaves_none(tmp_path):
    with pytest.raises(RuntimeError), files.replacing_folder(tmp_path / "run"):
        raise RuntimeError
    assert list(tmp_path.iterdir()) == []


def test_what_is_no_folder_is_kept(tmp_path):
    target = tmp_path / "run"
    target.write_text("a file")
    with pytest.raises(FileExistsError), files.replacing_folder(target) as temporary:
        (temporary / "heads.csv").write_text("rows")
    assert target.read_text() == "a file"
    assert list(tmp_path.iterdir()) == [target]


def test_a_folder_is_for_one_program_until_it_ends(tmp_path):
    output = (
        f"from pathlib import Path; from oasis.core import files; hold = files.locked_folder(Path({str(tmp_path)!r})); "
    )
    output += "hold.__enter__(); "
    holder = subprocess.Popen(
        [sys.executable, "-c", output + "print(1, flush=True); input()"], stdin=subprocess.PIPE, stdout=subprocess.PIPE
    )
    assert holder.stdout.readline() == b"1\n"
    with raises_about("another process"), files.locked_folder(tmp_path):
        pass
    holder.kill()
    holder.communicate()
    for _ in range(2):
        with (
            files.locked_folder(tmp_path),
            raises_about("another process"),
            files.locked_folder(tmp_path),
        ):
            pass


def test_a_folder_is_free_when_its_program_was_killed_though_a_forked_worker_lives(tmp_path):
    code = (
        "import os, sys, time; from pathlib import Path; from oasis.core import files\n"
        f"with files.locked_folder(Path({str(tmp_path)!r})):\n"
        "    if not os.fork(): print(os.getpid(), flush=True)\n"  # the worker says that it runs
        "    time.sleep(60)\n"
    )
    holder = subprocess.Popen([sys.executable, "-c", code], stdout=subprocess.PIPE)
    worker = int(holder.stdout.readline())
    try:
        with raises_about("another process"), files.locked_folder(tmp_path):
            pass
        holder.kill()
        holder.wait()
        os.kill(worker, 0)  # it lives
        with files.locked_folder(tmp_path):
            pass
    finally:
        os.kill(worker, signal.SIGKILL)
        holder.stdout.close()


def test_sha256_of_known_bytes(tmp_path):
    path = tmp_path / "data"
    path.write_bytes(b"abc")
    assert files.sha256(path) == hashlib.sha256(b"abc").hexdigest()
    assert files.sha256(path).startswith("ba7816bf")


@pytest.mark.parametrize("code", [errno.ENOLCK, errno.ENOSYS, errno.EOPNOTSUPP])
def test_a_disk_without_locks_is_written_with_a_warning(tmp_path, monkeypatch, code):
    def lockless(file, what):
        raise OSError(code, os.strerror(code))

    monkeypatch.setattr(fcntl, "flock", lockless)
    with pytest.warns(UserWarning, match=f"{tmp_path}.*locks"), files.locked_folder(tmp_path):
        files.write_text(tmp_path / "a", "written")
    assert (tmp_path / "a").read_text() == "written"
    monkeypatch.setattr("fcntl.flock", lambda *_: (_ for _ in ()).throw(OSError(errno.EIO, "broken")))
    with pytest.raises(OSError, match="broken"), files.locked_folder(tmp_path):
        pass


def test_results_are_set_aside_with_their_relative_paths(tmp_path) -> None:
    table = tmp_path / "results" / "scores.csv"
    table.parent.mkdir()
    for number in (1, 2):
        table.write_text(f"run {number}")
        assert files.set_aside(tmp_path, [table, tmp_path / "missing"]) == tmp_path / f"replaced-{number}"
    assert [path.read_text() for path in sorted(tmp_path.rglob("*.csv"))] == ["run 1", "run 2"]
    assert (tmp_path / "replaced-1" / "results" / "scores.csv").is_file() and not table.exists()


@pytest.mark.parametrize(("size", "durable", "is_flushed"), [(1, False, False), (1, True, True), (2**22, False, True)])
@pytest.mark.parametrize("in_folder", [False, True])
def test_a_costly_file_reaches_the_disk_before_it_replaces_another(
    tmp_path, monkeypatch, size, durable, is_flushed, in_folder
):
    (path := tmp_path / "model" / "state").parent.mkdir()
    path.write_text("old")
    flushed = []
    monkeypatch.setattr(os, "fsync", lambda file: flushed.append((os.fstat(file).st_ino, path.read_bytes() == b"old")))
    replacing = files.replacing_folder if in_folder else files.replacing_file
    with replacing(path.parent if in_folder else path, durable=durable) as temporary:
        (temporary / path.name if in_folder else temporary).write_bytes(bytes(size))
    expected = [(path.stat().st_ino, True), (path.parent.stat().st_ino, False)]
    assert flushed[:2] == expected * is_flushed


@pytest.mark.parametrize("linked", ["out", "out/results"])
def test_results_are_written_and_set_aside_through_a_link_to_another_disk(linked, tmp_path, other_disk):
    (tmp_path / linked).parent.mkdir(exist_ok=True)
    (tmp_path / linked).symlink_to(other_disk)
    results = tmp_path / "out/results"
    for text in ("first", "second"):
        with files.replacing_folder(tmp_path / linked) as temporary:
            (temporary / "results").mkdir()
            (temporary / "results/a.csv").write_text(text)
    (table,) = results.rglob("a.csv")
    backup = files.set_aside(tmp_path / "out", [table])
    assert [path.read_text() for path in backup.rglob("a.csv")] == ["second"]
    assert (tmp_path / linked).is_symlink() and not list(other_disk.glob(".*"))


def test_the_current_folder_is_written_without_touching_its_parent(tmp_path, monkeypatch):
    (tmp_path / "out").mkdir()
    monkeypatch.chdir(tmp_path / "out")
    with files.replacing_folder(".") as temporary:
        (temporary / "a").touch()
        assert os.listdir(tmp_path) == ["out"]
    assert os.listdir() == ["a"]
