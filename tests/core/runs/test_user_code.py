"""User code gets its own imports and argv, even within one process."""

import sys
from pathlib import Path

import pytest

from oasis.core.runs import user_code


def write(folder: Path, files: dict[str, str]) -> None:
    for name, text in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(text)


def test_two_repositories_with_the_same_module_names(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sys, "argv", ["oasis", "--unknown"])
    infer = "import argparse, model\nargparse.ArgumentParser().parse_args()\ndef names():\n    from utils import late\n"
    path, loaded = sys.path[:], {}
    for name in "ab":
        files = {"model.py": f"NAME = {name!r}", "utils/late.py": f"NAME = {name!r}"}
        write(tmp_path / name, files | {"infer.py": infer + "    return model.NAME + late.NAME"})
        loaded[name] = user_code.import_source(str(tmp_path / name / "infer.py"))
    for name in "abab":
        module, scope = loaded[name]
        with scope.entered():
            assert module.names() == 2 * name
    assert [file.name for file in scope.source_files()] == ["infer.py", "model.py", "late.py"]
    assert sys.path == path and sys.argv == ["oasis", "--unknown"]
    scope.withdraw()


def test_a_file_in_a_package_whose_init_needs_more_than_is_installed(tmp_path: Path) -> None:
    files = {
        "framework/__init__.py": "import a_training_only_dependency",
        "framework/archs/__init__.py": "",
        "framework/archs/net.py": "from .blocks import A\nfrom framework.registry import B\n"
        "def build(c): return A + B + c",
        "framework/archs/blocks.py": "A = 1",
        "framework/registry.py": "B = 2",
    }
    write(tmp_path, files)
    module, scope = user_code.import_source(str(tmp_path / "framework/archs/net.py"))
    assert user_code.evaluate(module, "build(c=4)") == 7
    scope.withdraw()


def test_a_vendored_package_does_not_replace_the_installed_one(tmp_path: Path) -> None:
    import yaml

    write(tmp_path, {"yaml/__init__.py": "VENDORED = True", "net.py": "from yaml import VENDORED"})
    module, scope = user_code.import_source(str(tmp_path / "net.py"))
    assert module.VENDORED and sys.modules["yaml"] is yaml
    scope.withdraw()
