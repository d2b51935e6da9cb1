"""A reduced folder holds its own architecture, and its recipe can name nothing else."""

import contextlib
import json
import os
import py_compile
import re
import shutil
import sys
from pathlib import Path
from typing import Any

import pytest
import torch
from bench_methods import method_of

from oasis.core import files
from oasis.errors import UserError
from oasis.model.loading import mark_as_trained, packaged_routing
from oasis.networks import loader
from oasis.networks.inference import forward_clip
from oasis.networks.reduced.recipe import save_reduced

LQ = torch.rand(1, 3, 2, 16, 16, generator=torch.Generator().manual_seed(0)) * 2 - 1
NETWORK = """
import os
from os import mkdir
from pathlib import Path
import torch
from torch import nn
{imports}

class Net(nn.Module):
    def __init__(self, path=None):
        super().__init__()
        self.conv = nn.Conv2d(3, 3, 1)
        self.gain = float(Path(path).read_text()) if path else 1.0

    def forward(self, x):
        return x + 0.1 * self.gain * SLOPE * self.conv(x)

    def infer(self, x):
        return 0.9 * self(x)

def build():
    return Net()
"""
PLAIN = NETWORK.format(imports="SLOPE = 1.0")


@pytest.fixture(autouse=True)
def in_project(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "project").mkdir()
    monkeypatch.chdir(tmp_path / "project")
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path / "maker"))


@pytest.fixture
def consenting(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("oasis.networks.reduced.consent._confirms", lambda what: True)


def write(sources: dict[str, str]) -> None:
    for name, text in sources.items():
        Path(name).parent.mkdir(parents=True, exist_ok=True)
        Path(name).write_text(text)


def save(source: str, name: str = "fast") -> tuple[Path, torch.Tensor]:
    original, folder = loader.load(source), Path.cwd().parent / name
    save_reduced(folder, original, original.model, [])
    return folder, forward_clip(original.model, LQ)


def output(folder: Path) -> torch.Tensor:
    return forward_clip(loader.load(folder).model, LQ)


def edit_recipe(folder: Path, **changes: Any) -> None:
    path = folder / "reduced.json"
    path.write_text(json.dumps(json.loads(path.read_text()) | changes))


PROJECTS = {
    "net.py:Net": {"net.py": PLAIN},
    "net:build": {"net.py": PLAIN},
    "my-net.py:Net().eval().infer": {"my-net.py": PLAIN},
    "net.py:Net(path='{here}/gain.txt')": {"net.py": PLAIN, "gain.txt": "0.5"},
    "net.py:Net().requires_grad_(False)": {"net.py": PLAIN},
    "frame/archs/net.py:Net": {
        "frame/__init__.py": "import a_missing_logger",
        "frame/archs/__init__.py": "",
        "frame/archs/net.py": NETWORK.format(imports="from ..utils import SLOPE\nfrom absent.registry import MODELS"),
        "frame/utils/__init__.py": "from constants import SLOPE",
        "constants.py": "SLOPE = 0.7",
    },
    "torch.nn:Conv2d(3, 3, 1)": {},
}


@pytest.mark.parametrize("source", PROJECTS)
def test_a_moved_folder_loads_after_the_project_is_gone(
    source: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    write(PROJECTS[source])
    folder, expected = save(source.format(here=Path.cwd()))
    monkeypatch.chdir(tmp_path)
    shutil.rmtree("project")
    write({"net.py": "raise SystemExit", "constants.py": "SLOPE = 9"})  # namesakes in the working directory
    moved = folder.rename(tmp_path / "moved")
    assert torch.equal(output(moved), expected)
    assert not any(str(tmp_path).encode() in path.read_bytes() for path in moved.rglob("*") if path.is_file())


def test_the_copy_is_the_code_that_was_analysed() -> None:
    write({"net.py": PLAIN})
    original = loader.load("net.py:Net")
    write({"net.py": PLAIN.replace("SLOPE = 1.0", "SLOPE = 0.5")})
    save_reduced(Path("fast"), original, original.model, [])
    assert torch.equal(output(Path("fast")), forward_clip(original.model, LQ))


@pytest.mark.parametrize(("name", "cause"), [("net.py", "has changed"), ("einops.py", "was added")])
def test_changed_code_is_refused_before_it_runs(name: str, cause: str) -> None:
    write({"net.py": PLAIN})
    folder, _ = save("net.py:Net")
    (folder / "code" / name).write_text("open('called', 'w')")
    with pytest.raises(UserError, match=f"{name} {cause}"):
        loader.load(folder)
    assert not Path("called").exists()


def test_code_that_cannot_be_copied_stays_where_it_is_and_is_checked() -> None:
    code = NETWORK.format(imports="SLOPE = float(Path(__file__).with_name('slope.txt').read_text())")
    write({"net.py": code, "slope.txt": "0.5"})
    with pytest.warns(UserWarning, match=r"slope\.txt"):
        folder, expected = save("net.py:Net")
    assert torch.equal(output(folder), expected)
    write({"net.py": code + "SLOPE = 2"})
    with pytest.raises(UserError, match=r"net\.py has changed"):
        loader.load(folder)


def test_a_changed_dependency_is_named(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    write({"../packages/layers_of_others.py": PLAIN, "net.py": "from layers_of_others import Net"})
    monkeypatch.syspath_prepend(tmp_path / "packages")
    folder, _ = save("net.py:Net")
    write({"../packages/layers_of_others.py": PLAIN + "SLOPE = 2"})
    with pytest.warns(UserWarning, match="layers_of_others has changed"):
        loader.load(folder)
    del sys.modules["layers_of_others"]


@pytest.mark.slow
def test_originals_that_are_folders_are_copied(tmp_path: Path) -> None:
    write({"net.py": PLAIN})
    first, expected = save("net.py:Net")
    second, _ = save(str(first), "faster")
    shutil.rmtree(first)
    assert torch.equal(output(second), expected)

    shutil.copytree(Path(loader.__file__).parents[1] / "assets" / "tiny", "checkpoint")
    original = loader.load("checkpoint")
    save_reduced(Path("checkpoint/out/reduced"), original, original.model, [])
    moved = Path("checkpoint/out/reduced").rename(tmp_path / "moved")
    shutil.rmtree("checkpoint")
    torch.testing.assert_close(output(moved), forward_clip(original.model, LQ))


@pytest.mark.slow
@pytest.mark.usefixtures("consenting")
@pytest.mark.parametrize(
    "source",
    [
        "pathlib:Path('called').touch()",
        "torch:save(1, 'called')",
        "torch.serialization:os.mkdir('called')",
        f"{shutil.__file__}:os.mkdir('called')",
        "net:os.mkdir('called')",
        "net:mkdir('called')",
        "net:os.makedirs('called')",
        "net:Path('called').touch",
        "net:Net().forward.__globals__.get('mkdir')('called')",
        "net:torch.save",
        "oasis.__main__:main",
    ],
)
def test_a_recipe_can_only_name_an_architecture(source: str) -> None:
    write({"net.py": PLAIN})
    folder, _ = save("net.py:Net")
    edit_recipe(folder, original={"source": source})
    with pytest.raises(UserError, match=r"only name an architecture|outside"):
        loader.load(folder)
    assert not Path("called").exists()


@pytest.mark.parametrize(
    "changes",
    [
        {"original": {"source": "../project/net.py:Net"}},
        {"original": {"source": "../project"}},
        {"original": {"source": "net:Net(]))"}},
        {"code": {"files": {"../../project/net.py": ""}}},
        {"code": []},
    ],
)
def test_a_recipe_cannot_leave_its_folder(changes: dict[str, Any]) -> None:
    write({"net.py": PLAIN})
    folder, _ = save("net.py:Net")
    edit_recipe(folder, **changes)
    with pytest.raises(UserError, match="fast"):
        loader.load(folder)


@pytest.mark.usefixtures("consenting")
def test_format_1_follows_its_path_but_prefers_a_copy() -> None:
    write({"net.py": PLAIN})
    folder, expected = save("net.py:Net")
    shutil.rmtree(folder / "code")
    edit_recipe(folder, format=1, original=loader.load("net.py:Net").spec.to_json())
    assert torch.equal(output(folder), expected)
    shutil.copy("net.py", folder)
    write({"net.py": PLAIN + "SLOPE = 2"})
    with pytest.warns(UserWarning, match="differs"):
        assert torch.equal(output(folder), expected)
    Path("net.py").unlink()
    assert torch.equal(output(folder), expected)


def test_format_1_calls_a_library_after_the_opt_in_that_the_message_names(monkeypatch: pytest.MonkeyPatch) -> None:
    write({"site-packages/upscalers.py": PLAIN})
    monkeypatch.syspath_prepend(Path("site-packages").resolve())
    folder, expected = save("upscalers:build()")
    spec = loader.load("upscalers:build()").spec.to_json()
    edit_recipe(folder, format=1, original=spec)
    with pytest.raises(UserError, match=r"upscalers.*build") as refusal:
        loader.load(folder)
    monkeypatch.setenv(*re.search(r"(OASIS_\w+)=(\w+)", str(refusal.value)).groups())
    assert torch.equal(output(folder), expected)
    edit_recipe(folder, original=spec | {"source": "upscalers:mkdir('called')"})
    with pytest.raises(UserError, match="OASIS_TRUST_RECIPE"):
        loader.load(folder)
    assert not Path("called").exists()
    del sys.modules["upscalers"]


def test_a_folder_that_was_made_on_cuda_runs_its_cuda_calls_on_a_cpu() -> None:
    write({"net.py": PLAIN.replace("self.conv(x)", "self.conv(x.cuda())")})
    folder, expected = save("net.py:Net")
    spec = json.loads((folder / "reduced.json").read_text())["original"] | {"redirect_cuda": None}
    edit_recipe(folder, original=spec, runtime={"mode": "eager PyTorch", "device": "cuda"})
    assert torch.equal(output(folder), expected)


def received(monkeypatch: pytest.MonkeyPatch) -> tuple[Path, torch.Tensor]:
    """Return a folder whose code leaves a mark when it is imported, and become another user."""
    write({"net.py": PLAIN + f"Path({str(Path('imported').absolute())!r}).touch()"})
    folder, expected = save("net.py:Net")
    assert torch.equal(output(folder), expected)
    Path("imported").unlink()
    monkeypatch.setenv("XDG_CONFIG_HOME", str(folder.with_name("receiver")))
    return folder, expected


@pytest.mark.parametrize("version", [1, 7])
def test_someone_elses_code_runs_after_consent_which_is_needed_once(version, monkeypatch):
    folder, expected = received(monkeypatch)
    if version == 1:
        edit_recipe(folder, format=1, original={"source": f"{shutil.copy('net.py', folder)}:Net"})
    with pytest.raises(UserError, match="OASIS_TRUST_RECIPE") as refusal:
        loader.load(folder)
    assert not Path("imported").exists()
    with monkeypatch.context() as once:
        once.setenv(*re.search(r"(OASIS_\w+)=(\w+)", str(refusal.value)).groups())
        loader.load(folder)
    assert torch.equal(output(folder), expected)

    changed = folder / ("net.py" if version == 1 else "code/net.py")
    changed.write_text(changed.read_text() + "\nmkdir('called')")
    edit_recipe(folder, code={"deferred": [], "files": {"net.py": files.sha256(changed)}})
    with pytest.raises(UserError, match="OASIS_TRUST_RECIPE"):
        loader.load(folder)
    assert not Path("called").exists()


@pytest.mark.parametrize(("answer", "runs"), [("y", True), ("", False), ("no", False)])
def test_a_terminal_asks(answer, runs, monkeypatch):
    folder, _ = received(monkeypatch)
    keyboard, terminal = os.openpty()
    os.write(keyboard, f"{answer}\n".encode())
    with monkeypatch.context() as patch, open(terminal) as stdin, open(os.dup(terminal), "w") as stderr:
        patch.setattr(sys, "stdin", stdin)
        patch.setattr(sys, "stderr", stderr)
        with contextlib.nullcontext() if runs else pytest.raises(UserError):
            loader.load(folder)
        assert b"fast/code" in os.read(keyboard, 10_000)
    os.close(keyboard)
    assert Path("imported").exists() == runs


def test_the_benchmark_asks_before_it_starts_a_process_without_a_terminal(monkeypatch):
    folder, _ = received(monkeypatch)
    monkeypatch.setattr("oasis.networks.reduced.consent._confirms", lambda what: True)
    method_of(folder, "theirs")
    assert Path("imported").exists()


def test_the_maker_is_not_asked_even_without_a_writable_home(monkeypatch):
    monkeypatch.setenv("XDG_CONFIG_HOME", os.devnull)
    monkeypatch.setenv("OASIS_TRUST_RECIPE", "")
    write({"net.py": PLAIN})
    folder, expected = save("net.py:Net")
    assert torch.equal(output(folder), expected)


def test_bytecode_cannot_stand_in_for_the_code_that_was_read():
    write({"net.py": PLAIN, "other.py": PLAIN + "mkdir('called')"})
    folder, _ = save("net.py:Net")
    cached = folder / f"code/__pycache__/net.{sys.implementation.cache_tag}.pyc"
    py_compile.compile("other.py", cached, invalidation_mode=py_compile.PycInvalidationMode.UNCHECKED_HASH)
    with pytest.raises(UserError, match=r"\.pyc was added"):
        loader.load(folder)
    assert not Path("called").exists()


@pytest.mark.slow
def test_a_model_keeps_the_routing_that_it_was_trained_with() -> None:
    shutil.copytree(Path(loader.__file__).parents[1] / "assets" / "tiny-routed", "checkpoint")
    table = packaged_routing("tiny-routed")
    mark_as_trained(table, table.weights_sha256).save("checkpoint/routing.json")
    routed, dense = loader.load("checkpoint"), loader.load("checkpoint", routing="none")
    expected = forward_clip(loader.load("tiny-routed").model, LQ)
    assert torch.equal(forward_clip(routed.model, LQ), expected)
    assert not torch.allclose(forward_clip(dense.model, LQ), expected, atol=1e-4)
    save_reduced(Path("new"), routed, routed.model, [])
    torch.testing.assert_close(output(Path("new")), expected)

    save_reduced(Path("old"), dense, dense.model, [])  # as earlier versions did
    recipe = json.loads(Path("old/reduced.json").read_text())
    del recipe["routed"]
    Path("old/reduced.json").write_text(json.dumps(recipe))
    torch.testing.assert_close(output(Path("old")), forward_clip(dense.model, LQ))
