"""A run's folder: settings and sources that must agree."""

import json
from collections.abc import Callable
from pathlib import Path

import pytest
from code_edits import edited_code, with_statement
from messages import raises_about

from oasis.core.provenance import code_version
from oasis.core.runs import legacy
from oasis.core.runs.store import Store


def test_results_are_set_aside_if_the_code_has_changed(tmp_path: Path, capsys) -> None:
    store = Store(tmp_path / "run")
    store.check_settings({"seed": 0}, code_version.current())
    store.put("clip", {"value": 1})
    store.check_settings({"seed": 0}, code_version.current())
    assert store.get("clip") == {"value": 1}
    with edited_code({"routing/rules.py": with_statement}):
        store.check_settings({"seed": 0}, code_version.current())
        assert "replaced-1" in capsys.readouterr().err
        assert (store.get("clip"), Store(store.folder / "replaced-1").get("clip")) == (None, {"value": 1})
        store.put("clip", {"value": 2})
        store.check_settings({"seed": 0}, code_version.current())
        assert store.get("clip") == {"value": 2}


def test_an_update_of_a_library_sets_aside_only_the_named_results(tmp_path: Path, monkeypatch) -> None:
    store = Store(tmp_path / "run")
    store.check_settings({"seed": 0}, code_version.current())
    for name in ("clip", "notes"):
        store.put(name, {"value": 1})
    monkeypatch.setitem(code_version.library_versions(), "numpy", "0.1")
    store.check_settings({"seed": 0}, code_version.current(), results=["clip.json"])
    assert (store.get("clip"), store.get("notes")) == (None, {"value": 1})


def test_a_list_of_paths_that_matches_no_code_is_an_error() -> None:
    with pytest.raises(LookupError, match="video/"):
        code_version.hash_of_package(("score/", "video/"))


@pytest.mark.parametrize("updated", ["oasis", "torch"])
def test_a_run_without_modules_resumes_after_an_update(updated: str, tmp_path: Path) -> None:
    store = Store(tmp_path)
    store.check_settings({"seed": 0, updated: "1.0"})
    store.put("clip", {"value": 1})
    with store.opened({"seed": 0, updated: "2.0"}):
        assert store.get("clip") == {"value": 1}
    with raises_about("settings seed 0 1"):
        store.check_settings({"seed": 1, updated: "2.0"})


def test_refresh_makes_files_only_if_an_input_or_output_changed(tmp_path: Path) -> None:
    store, source, copy = Store(tmp_path / "checked"), tmp_path / "source", tmp_path / "copy"
    versions = iter(range(9))

    def make() -> dict[str, int]:
        copy.write_text(source.read_text())
        return {"version": next(versions)}

    def version(force: bool = False) -> int:
        record = store.refresh("a", make, lambda _: {"of": source.read_text(), "made": copy.read_text()}, force=force)
        return record["version"]

    source.write_text("first")
    assert (version(), version(), version(force=True)) == (0, 0, 1)
    source.write_text("second")
    assert (version(), version()) == (2, 2)
    copy.write_text("damaged")
    assert version() == 3 and store.get("a") == {"version": 3, "of": "second", "made": "second"}


def test_a_file_is_made_again_if_it_or_its_record_is_damaged(tmp_path: Path) -> None:
    def cached() -> str:
        return Store(tmp_path).file("a.csv", lambda path: path.write_text("whole")).read_text()

    file, record = tmp_path / "a.csv", tmp_path / "a.csv.json"
    file.write_text("of a version that wrote no record")
    assert cached() == "of a version that wrote no record"
    file.unlink()
    assert cached() == "whole"
    for damaged in ([file], [file, record]):
        for path in damaged:
            path.write_text("")
        assert cached() == "whole"


def test_other_settings_are_refused_by_name_and_value(tmp_path: Path) -> None:
    Store(tmp_path).check_settings({"seed": 0, "crop": (32, 48), "new": None}, "oasis.core.files")
    Store(tmp_path).check_settings({"seed": 0, "crop": [32, 48]}, "oasis.core.files")
    with pytest.raises(ValueError, match=r"seed 0, not 1; clips None, not 'a+\.\.\."):
        Store(tmp_path).check_settings({"seed": 1, "crop": [32, 48], "clips": "a" * 99}, "oasis.core.files")
    for text in ("{", "[]", '{"settings": 1}'):
        (tmp_path / "run.json").write_text(text)
        with raises_about("run.json settings"):
            Store(tmp_path).check_settings({}, "oasis.core.files")


@pytest.mark.parametrize(
    ("folder", "note"),
    [("chunks", "request.json"), ("frontier-chunks", "frontier.json"), (".", "study.json"), (".", "request.json")],
)
def test_the_settings_that_0_1_0_noted_elsewhere_hold(tmp_path: Path, folder: str, note: str) -> None:
    work = tmp_path / folder
    work.mkdir(exist_ok=True)
    settings = {"model": "one", "weights_sha256": "0", "crop": (32, 48)}
    (tmp_path / note).write_text(json.dumps(settings))
    for _ in range(2):  # before and after the upgrade
        with raises_about("model 'one' 'other'"):
            Store(work).check_settings(settings | {"model": "other"})
        Store(work).check_settings(settings)
    kept = note if folder == "." else f"{note}.old"
    assert json.loads((tmp_path / kept).read_text())["model"] == "one"


def test_settings_that_0_1_0_named_otherwise_are_upgraded(tmp_path: Path) -> None:
    (tmp_path / "request.json").write_text('{"model": "one"}')
    with raises_about("model 'one' 'other'"):
        legacy.upgrade_settings(tmp_path / "run.json", {"network": "other"}, {"model": "other"})
    legacy.upgrade_settings(tmp_path / "run.json", {"network": "one"}, {"model": "one"})
    Store(tmp_path).check_settings({"network": "one"})
    with raises_about("network 'one' 'other'"):
        Store(tmp_path).check_settings({"network": "other"})


def test_a_note_beside_a_folder_goes_with_the_folder(tmp_path: Path) -> None:
    (tmp_path / "request.json").write_text('{"weights_sha256": "0"}')
    for _ in range(2):  # its chunks were removed, as the refusal advises
        Store(tmp_path / "chunks").check_settings({"model": "other"})
    assert (tmp_path / "request.json.old").read_text() == '{"weights_sha256": "0"}'


@pytest.mark.parametrize(
    "nest",
    [
        lambda value: {**dict.fromkeys("abcdefg", 1), "videos": {"a.mp4": value}},
        lambda value: [*range(30), {"name": value}],
        lambda value: f"{'folder/' * 20}{value}{'/folder' * 20}",
    ],
)
def test_a_refusal_shows_the_values_that_differ(nest: Callable[[str], object], tmp_path: Path) -> None:
    Store(tmp_path).check_settings({"crops": nest("before")})
    with pytest.raises(ValueError, match=r"crops .{,50}before.{,60}after"):
        Store(tmp_path).check_settings({"crops": nest("after")})
