"""The repository around the package: layout, pinned dependencies, entry points, README and versions."""

import builtins
import importlib.metadata
import re
import subprocess
import symtable
import sys
import tomllib
import zipfile
from pathlib import Path

import pytest
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name
from packaging.version import Version

import oasis
from oasis import cli

ROOT = Path(__file__).parents[2]
PROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))["project"]
README = (ROOT / "README.md").read_text(encoding="utf-8")
MANUAL = ["README.md", "benchmarks/README.md", *sorted(f"docs/{path.name}" for path in (ROOT / "docs").glob("*.md"))]
PAGES = [
    *MANUAL,
    "CONTRIBUTING.md",
    "THIRD_PARTY.md",
    "CHANGELOG.md",
    "reports/README.md",
    "reports/studies/noise.md",
    "reports/paper.md",
]
JOBS = ("profilers", "studies", "checks", "experiments", "pytest_benchmarks")
FOLDERS = ("analysis", "benchmarks", *(f"benchmarks/{job}" for job in JOBS))
FILES = sorted(path.relative_to(ROOT) for folder in FOLDERS for path in (ROOT / folder).glob("*.py"))
SCRIPTS = [path for path in FILES if "__main__" in (ROOT / path).read_text(encoding="utf-8")]
ENTRY_POINTS = SCRIPTS + [path for path in FILES if path.name.startswith("test_")]
HELP = """
import contextlib, io, pathlib, runpy, sys
for script in sys.argv[1:]:
    sys.argv = [script, "--help"]
    sys.path[0] = str(pathlib.Path(script).parent)
    with contextlib.redirect_stdout(io.StringIO()) as output, contextlib.suppress(SystemExit):
        runpy.run_path(script, run_name="__main__")
    print(script, output.getvalue().startswith("usage:"), "torch" in sys.modules)
"""
TORCH_FREE = [
    "benchmark.leaderboard.checks",
    "benchmark.leaderboard.site",
    "benchmark.leaderboard.terminal",
    "benchmark.leaderboard.writing",
    "benchmark.store.aggregate",
    "benchmark.store.store",
    "cli.heads",
    "core.files.tables",
    "core.pages.sections",
    "data.cards",
    "data.weights",
    "heads.profile.page",
    "heads.studies.frontier.page",
    "heads.studies.stability.page",
    "model.configs",
    "model.cost",
    "model.tiling",
    "routing.decide",
    "score.registry",
]


def _requirements() -> list[Requirement]:
    extras = PROJECT["optional-dependencies"].values()
    return [Requirement(line) for lines in (PROJECT["dependencies"], *extras) for line in lines]


def _python(*arguments: str) -> str:
    done = subprocess.run([sys.executable, *arguments], capture_output=True, text=True, cwd=ROOT)
    assert done.returncode == 0, done.stderr
    return done.stdout


@pytest.mark.parametrize("folder", ["datasets", "analysis", "benchmarks", "tests"])
def test_folders_around_the_package_are_no_packages(folder: str) -> None:
    assert (ROOT / folder).is_dir()
    assert not list((ROOT / folder).rglob("__init__.py"))


def test_no_script_is_a_symbolic_link() -> None:
    assert [path for path in FILES if (ROOT / path).is_symlink()] == []


def test_no_two_files_of_tests_share_a_name() -> None:
    """Python imports the first for both, and pytest then runs nothing at all."""
    found_by_folder = ("conftest.py", "sitecustomize.py")
    names = [path.name for path in (ROOT / "tests").rglob("*.py") if path.name not in found_by_folder]
    assert sorted(names) == sorted(set(names))


def test_constraints_are_names_and_versions_only() -> None:
    folder, *lines = (ROOT / "constraints.txt").read_text(encoding="utf-8").splitlines()
    assert folder == "--find-links packages/headless-opencv"  # in this repository; no address of an index
    assert [line for line in lines if not re.fullmatch(r"[A-Za-z0-9._-]+==[0-9][0-9A-Za-z.]*", line)] == []
    names = [canonicalize_name(line.split("==")[0]) for line in lines]
    assert names == sorted(set(names))
    assert [name for name in names if name.startswith(("nvidia-", "cuda-"))] == []


def test_constraints_pin_every_dependency_within_its_bounds() -> None:
    _, *lines = (ROOT / "constraints.txt").read_text(encoding="utf-8").splitlines()
    pins = {canonicalize_name(name): version for name, version in (line.split("==") for line in lines)}
    misfits = {str(r): pins.get(canonicalize_name(r.name)) for r in _requirements()}
    misfits = {r: pin for r, pin in misfits.items() if pin is None or not Requirement(r).specifier.contains(pin)}
    assert misfits == {}


def test_the_placeholder_of_opencv_is_empty_and_matches_the_pin() -> None:
    (wheel,) = (ROOT / "packages/headless-opencv").glob("*.whl")
    (folder,) = zipfile.Path(wheel).iterdir()
    package = importlib.metadata.PathDistribution(folder)
    assert package.requires == ["opencv-python-headless"]
    pin = f"{package.name}=={package.version.removesuffix('+headless')}"
    assert pin in (ROOT / "constraints.txt").read_text(encoding="utf-8").splitlines()


def test_every_dependency_is_listed_with_its_licence() -> None:
    listed = (ROOT / "THIRD_PARTY.md").read_text(encoding="utf-8")
    assert [r.name for r in _requirements() if not re.search(rf"\b{re.escape(r.name)}\b", listed)] == []


@pytest.mark.slow
def test_every_script_prints_help_and_those_to_analyses_need_no_torch_for_it() -> None:
    analysis = [script for script in SCRIPTS if script.parts[0] == "analysis"]
    benchmarks = [script for script in SCRIPTS if script not in analysis]  # these are about torch
    output = [line.split() for line in _python("-c", HELP, *map(str, analysis + benchmarks)).splitlines()]
    assert [(script, usage) for script, usage, _ in output] == [
        (str(script), "True") for script in analysis + benchmarks
    ]
    assert {torch for _, _, torch in output[: len(analysis)]} == {"False"}


def test_no_script_hides_a_standard_module() -> None:
    assert SCRIPTS
    assert [path for path in FILES if path.stem in sys.stdlib_module_names] == []


@pytest.mark.slow
def test_deciding_and_reporting_need_no_torch() -> None:
    imports = "; ".join(f"import oasis.{name}" for name in TORCH_FREE)
    heavy = "{'torch', 'torchvision', 'diffusers', 'pyiqa', 'lpips', 'ray'}"
    assert _python("-c", f"import sys; {imports}; print(sorted({heavy} & set(sys.modules)))") == "[]\n"


def test_the_manual_names_every_script_and_command() -> None:
    text = "".join((ROOT / page).read_text(encoding="utf-8") for page in [*MANUAL, "reports/README.md"])
    expected = [f"`{script.as_posix()}`" for script in ENTRY_POINTS] + [
        f"`oasis {command}`" for command in cli._MainParser().commands
    ]
    assert [name for name in expected if name not in text] == []


@pytest.mark.parametrize("mark", ["main", "tests"])
def test_the_readme_holds_a_command_of_one_line_for_ci(mark: str) -> None:
    result = re.findall(rf"^<!-- ci: {mark} -->\n```bash\n(.*)\n```$", README, flags=re.MULTILINE)
    assert len(result) == 1
    assert result[0].startswith("python3 -m venv .venv && ")
    installations = [command for command in result[0].split(" && ") if "pip install" in command]
    assert installations and all("-c constraints.txt" in command for command in installations)


def test_links_between_pages_lead_somewhere() -> None:
    links = [
        (page, target)
        for page in PAGES
        for target in re.findall(r"\]\(([^)#\s]+)[#)]", (ROOT / page).read_text(encoding="utf-8"))
        if "://" not in target
    ]
    assert len(links) > 100
    assert [(page, target) for page, target in links if not (ROOT / page).parent.joinpath(target).exists()] == []


def test_the_version_tells_unreleased_code_from_the_newest_release() -> None:
    changelog = (ROOT / "CHANGELOG.md").read_text(encoding="utf-8")
    newest, *older = re.findall(r"^## \[?([^] \n]+)", changelog, flags=re.M)
    assert older == sorted(older, key=Version, reverse=True)  # any other heading is an invalid version
    released = older[0] if newest == "Unreleased" else newest
    version = Version(oasis.__version__)
    if newest == "Unreleased":
        assert version.is_devrelease and version > Version(released)
    else:
        assert version == Version(released) > Version(older[0])
    assert f"\nversion: {released}\n" in (ROOT / "CITATION.cff").read_text(encoding="utf-8")


def test_callers_ask_for_capabilities_and_not_for_the_class_of_a_model() -> None:
    wrappers = "SingleImage|Recurrent|CustomNetwork|PublishedNetwork|Oasis|SpandrelNetwork|FunctionModule|Wrapped|Dove"
    callers = [path for path in (ROOT / "oasis").rglob("*.py") if "networks" not in path.relative_to(ROOT).parts]
    assert len(callers) > 100
    checks = [
        line for path in callers for line in re.findall(rf"isinstance\(.*\b(?:{wrappers})\b", path.read_text("utf-8"))
    ]
    assert len(checks) <= 10, checks


def scopes(table):
    yield table
    for child in table.get_children():
        yield from scopes(child)


@pytest.mark.slow
@pytest.mark.parametrize("folder", ["oasis", "pytest_oasis", "analysis", "benchmarks"])
def test_every_global_name_is_defined(folder):
    """Ruff and mypy do not check this here, because they take the shapes of jaxtyping for names."""
    undefined, paths = {}, list((ROOT / folder).rglob("*.py"))
    assert paths
    for path in paths:
        module = symtable.symtable(path.read_text(encoding="utf-8"), str(path), "exec")
        used = {name.get_name() for scope in scopes(module) for name in scope.get_symbols() if name.is_global()}
        defined = {name.get_name() for name in module.get_symbols() if name.is_local() or name.is_declared_global()}
        if missing := [name for name in used - defined - vars(builtins).keys() if not name.startswith("__")]:
            undefined[path] = missing
    assert not undefined
