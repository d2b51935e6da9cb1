"""A run's folder: settings and sources that must agree."""

import json
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import pytest
from messages import raises_about

from oasis.core.runs.code_hashes import hash_sources, library_versions
from oasis.core.runs.store import Store

PACKAGE = {
    "__init__.py": "",
    "work.py": "from scratch.parts import used\nfrom scratch.values import NUMBER\nfrom json import dumps\n",
    "values.py": "NUMBER = 1\n",
    "parts/__init__.py": "import scratch.around\n",
    "parts/used.py": "def late():\n    import scratch.lazy\n",
    "parts/beside.py": "",
    "around.py": "from importlib import import_module\n",
    "lazy.py": "import scratch.work\n",
    "other.py": "import scratch.work\n",
    "named/__init__.py": "import importlib\nimportlib.import_module('scratch.named.' + 'one')\n",
    "named/one.py": "",
}
USED = {"__init__.py", "work.py", "values.py", "parts/__init__.py", "parts/used.py", "around.py", "lazy.py"}


@pytest.fixture
def package(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """A package in a folder of its own; nothing of it is ever imported."""
    for name, text in PACKAGE.items():
        path = tmp_path / "scratch" / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(text)
    monkeypatch.syspath_prepend(tmp_path)
    return tmp_path / "scratch"


def test_sources_are_what_a_module_imports_directly_or_not(package: Path) -> None:
    assert set(hash_sources("scratch.work")) == {f"scratch/{name}" for name in USED}
    assert "scratch/named/one.py" in hash_sources("scratch.named")  # imported by a name that is made at run time
    assert "scratch.work" not in sys.modules


CODE = '''"""Module."""
def f(x, y=None):
    """Function."""
    return {"a": [x, 1], **y}  # comment
LIMIT = 2
"""Attribute."""
'''


@pytest.mark.parametrize(
    ("old", "new", "matters"),
    [
        *((word, "Edited", False) for word in ("Module", "Function", "comment", "Attribute")),
        ('    """Function."""\n', "", False),
        ("[x, 1]", "[\n x,\n 1,\n]", False),
        ('"a"', "'a'", False),
        ('"a"', '"b"', True),
        ("1]", "1.0]", True),
        ("[x, 1]", "[1, x]", True),
        ("[x, 1]", "[[x], 1]", True),
        ("y=None", "y=0", True),
        ("LIMIT", "    LIMIT", True),
    ],
)
def test_only_code_changes_a_hash(package: Path, old: str, new: str, matters: bool) -> None:
    hashes = []
    for text in (CODE, CODE.replace(old, new)):
        (package / "values.py").write_text(text)
        hashes.append(hash_sources("scratch.work"))
    assert (hashes[0] != hashes[1]) == matters


def test_only_data_changes_the_hash_of_a_yaml_file(package: Path) -> None:
    hashes = []
    for text in ("a: [1, 2]", "# comment\na:\n  - 1\n  - 2\n", "a: [1, 3]"):
        (package / "values.yaml").write_text(text)
        hashes.append(hash_sources("scratch.work"))
    assert hashes[0] == hashes[1] != hashes[2]


@pytest.mark.parametrize("name", PACKAGE)
def test_results_are_set_aside_if_a_source_that_made_them_has_changed(
    package: Path, tmp_path: Path, name: str, capsys
) -> None:
    store = Store(tmp_path / "run")
    store.check_settings({"seed": 0}, "scratch.work")
    store.put("clip", {"value": 1})
    (package / name).write_text(PACKAGE[name] + "CHANGED = 1\n")
    store.check_settings({"seed": 0}, "scratch.work")
    assert (f"scratch/{name} changed" in capsys.readouterr().err) == (name in USED)
    assert (store.get("clip") is None) == (name in USED)
    assert Store(store.folder / "replaced-1" if name in USED else store.folder).get("clip") == {"value": 1}
    store.put("clip", {"value": 2})
    store.check_settings({"seed": 0}, "scratch.work")
    assert store.get("clip") == {"value": 2}


def test_an_update_of_a_library_sets_aside_only_the_named_results(package: Path, tmp_path: Path, monkeypatch) -> None:
    store = Store(tmp_path / "run")
    store.check_settings({"seed": 0}, "scratch.work")
    for name in ("clip", "notes"):
        store.put(name, {"value": 1})
    monkeypatch.setitem(library_versions(), "numpy", "0.1")
    store.check_settings({"seed": 0}, "scratch.work", results=["clip.json"])
    assert (store.get("clip"), store.get("notes")) == (None, {"value": 1})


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


SCRIPT = """
from pathlib import Path
from oasis.core.runs import Store
with Store(Path("work")).opened({"seed": 0}, __name__) as store:
    print(store.record("made", lambda: {"value": %d}))
"""


def test_a_script_is_a_source_of_its_own(tmp_path: Path) -> None:
    script = tmp_path / "keep.py"
    for value in (1, 2):
        script.write_text(SCRIPT % value)
        done = subprocess.run([sys.executable, script], cwd=tmp_path, capture_output=True, text=True, check=True)
        assert done.stdout == f"{ {'value': value} }\n"
        assert ("keep.py changed" in done.stderr) == (value == 2)


@pytest.mark.slow
def test_the_studies_hash_all_that_decides_their_numbers() -> None:
    needed = {"routing", "model/cost", "attention/kernels", "data", "data/video"}
    for module in ("oasis.heads.studies.harm.measure", "oasis.benchmark.runner"):
        result = {
            parent.as_posix() for name in hash_sources(module) for parent in Path(name).relative_to("oasis").parents
        }
        assert needed <= result and not {"cli", "train"} & result
    assert {"oasis/score/metrics/vmaf.py", "oasis/score/registry/measures.yaml"} <= set(
        hash_sources("oasis.score.clip")
    )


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
    Store(work).check_settings(settings)
    Store(work).check_settings({"network": "one"}, earlier_settings=settings)
    for _ in range(2):
        with raises_about("model 'one' 'other'"):
            Store(work).check_settings(settings | {"model": "other"})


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
