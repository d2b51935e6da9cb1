"""A command's outputs depend on the files that it was seen to use, and not on those that it wrote."""

import json
import os
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from unittest import mock

import numpy as np
import pytest
from safetensors.numpy import save_file

from oasis import ScriptSpec
from oasis.benchmark.methods import source_search
from oasis.benchmark.methods.script_files import ScriptFiles
from oasis.benchmark.methods.script_process import Script
from oasis.benchmark.store.store import ResultStore
from oasis.core.observer import launch

OTHER_PROGRAM = """
import os, time
def change(path, text):  # as another program would, unseen by the probe
    time.sleep(0.02)
    assert os.system(f"printf {text} | dd status=none of=./{path[:1]}''{path[1:]}") == 0
"""


class Project:
    """A folder with a command, which is called as one run of the benchmark would."""

    def __init__(self, root: Path, contents: dict[str, str], command: str = "main.py", **options: str) -> None:
        self.root, self.store = root, ResultStore(root / "work")
        for name, text in contents.items():
            write(name, text)
        self.script = Script(ScriptSpec(f"{command} {{input}} {{output}}", python=sys.executable, **options))

    def files(self) -> ScriptFiles:
        return ScriptFiles(self.script, self.store, "command")

    def run(self, calls: int = 1) -> ScriptFiles:
        self.used = self.files()
        for _ in range(calls):
            scratch = Path(tempfile.mkdtemp(dir=self.root))
            with self.used.observing(scratch):
                assert self.script.run(scratch, {}, scratch / "log") == 0, (scratch / "log").read_text()
        return self.used

    def is_current(self) -> bool:
        return self.files().are_unchanged(self.used.of_last_call, is_observed=self.used.is_observed)


def write(name: str, text: str) -> None:
    Path(name).parent.mkdir(parents=True, exist_ok=True)
    Path(name).write_text(text)


@pytest.fixture(autouse=True)
def project_folder(tmp_path, monkeypatch) -> None:
    (tmp_path / "project").mkdir()
    monkeypatch.chdir(tmp_path / "project")
    monkeypatch.delenv("PYTHONPATH", raising=False)


READERS = {
    "a package": ({"main.py": "import pkg", "pkg/__init__.py": "open('w/' + 'best')", "w/best": "0"}, "w/best"),
    "an import": ({"main.py": "__import__('pa' + 'rts')", "parts.py": ""}, "parts.py"),
    "an optional import": ({"main.py": "try: import color_fix\nexcept ImportError: pass"}, "color_fix.py"),
    "an optional file": ({"main.py": "import pathlib; pathlib.Path('ema.pth').exists()"}, "ema.pth"),
    "a listing": ({"main.py": "import glob; glob.glob('ckpt/*')", "ckpt/1000": ""}, "ckpt/2000"),
    "a child": ({"main.py": "import os; os.system('python child.py')", "child.py": "open('w')", "w": ""}, "w"),
    "a program": ({"main.py": "import subprocess; subprocess.run(['cat', 'w.lut'])", "w.lut": ""}, "w.lut"),
    "an open update": ({"main.py": "open('w.npy', 'r+b')", "w.npy": ""}, "w.npy"),
}


VARIABLE_READERS = {
    "by name": ({"main.py": "import os; os.getenv('MO' + 'DE')"}, "main.py", False),
    "in a child": (
        {"main.py": "import os; os.system('python b.py')", "b.py": "import os; os.getenv('MODE')"},
        "main.py",
        False,
    ),
    "through a library": ({"main.py": "import os, tqdm; os.path.expandvars('$MODE')"}, "main.py", False),
    "from a copy": ({"main.py": "import os; dict(os.environ).get('MODE')"}, "main.py", True),
    "in a program": ({"main.py": "import subprocess; subprocess.run(['printenv', 'MODE'])"}, "main.py", True),
    "in a shell": ({"main.sh": "true"}, "main.sh", True),
}


@pytest.mark.slow
@pytest.mark.parametrize("reader", VARIABLE_READERS)
def test_a_variable_counts_if_it_was_read_or_may_have_been(tmp_path, monkeypatch, reader: str) -> None:
    contents, command, is_unobserved = VARIABLE_READERS[reader]
    project = Project(tmp_path, contents, command)
    project.run()
    for name in ("SLURM_JOB_ID", "SSH_CONNECTION", "VSCODE_IPC_HOOK_CLI", "TERM_PROGRAM", "CUDA_VISIBLE_DEVICES"):
        monkeypatch.setenv(name, "7")
    assert project.is_current()
    with monkeypatch.context() as patch:
        patch.setenv("OTHER", "1")
        assert project.is_current() != is_unobserved
    monkeypatch.setenv("MODE", "1")
    assert not project.is_current()


@pytest.mark.slow
def test_what_a_script_reads_by_name_counts_whatever_it_is_called(tmp_path, monkeypatch) -> None:
    names = ("WINDOW_SIZE", "PROMPT", "TEMP", "RAY_STEPS")
    script = f"import os, shutil; shutil.get_terminal_size(); [os.getenv(name) for name in {(*names, 'TMPDIR')}]"
    project = Project(tmp_path, {"main.py": script})
    project.run()
    for name in (*names, "COLUMNS", "TMPDIR"):
        with monkeypatch.context() as patch:
            patch.setenv(name, "7")
            assert project.is_current() == (name not in names)


@pytest.mark.slow
def test_an_optional_package_counts_once_it_is_installed(tmp_path, monkeypatch) -> None:
    (site := tmp_path / "site-packages").mkdir()
    monkeypatch.setenv("PYTHONPATH", str(site))
    project = Project(tmp_path, {"main.py": "import outer", site / "outer.py": "try: import fast\nexcept: pass"})
    project.run()
    write(site / "other.py", "")
    assert project.is_current()
    write(site / "fast/__init__.py", "")
    assert not project.is_current()


@pytest.mark.slow
def test_another_program_on_the_path_counts(tmp_path, monkeypatch) -> None:
    project = Project(tmp_path, {"main.py": "import os; os.system('ffprobe || true')"})
    project.run()
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    assert project.is_current()
    write(tmp_path / "ffprobe", "")
    (tmp_path / "ffprobe").chmod(0o755)
    assert not project.is_current()


@pytest.mark.slow
@pytest.mark.parametrize("reader", READERS)
def test_what_a_script_uses_counts_and_nothing_else(tmp_path, reader: str) -> None:
    contents, used = READERS[reader]
    project = Project(tmp_path, contents | {"unused.py": "", "unused.pth": ""})
    assert project.run(calls=2).edited == []  # the second call imports from __pycache__
    for name in ("unused.py", "unused.pth", "new.py"):
        write(name, "# edited")
    assert project.is_current()
    write(used, "# edited")
    assert not project.is_current()


def test_an_import_counts_if_its_bytecode_is_kept_elsewhere(tmp_path, monkeypatch) -> None:
    monkeypatch.setenv("PYTHONPYCACHEPREFIX", str(tmp_path / "bytecode"))
    project = Project(tmp_path, READERS["an import"][0])
    subprocess.run([sys.executable, "-m", "py_compile", os.path.abspath("parts.py")], check=True)
    project.run()
    assert project.is_current()
    write("parts.py", "edited = True")
    assert not project.is_current()


def test_files_that_native_code_opens_count(tmp_path) -> None:
    code = """
import cv2, safetensors, safetensors.numpy
assert isinstance(cv2.VideoCapture(), cv2.VideoCapture)
cv2.imwrite("given/debug.tif", safetensors.numpy.load_file("w.safetensors")["w"])
"""
    save_file({"w": np.zeros((2, 2), np.uint8)}, "w.safetensors")
    project = Project(tmp_path, {"main.py": code, "given/notes": ""}, "main.py given")
    assert project.run().edited == [] and project.is_current()
    save_file({"w": np.ones((2, 2), np.uint8)}, "w.safetensors")
    assert not project.is_current()


def test_a_link_that_points_elsewhere_counts(tmp_path) -> None:
    project = Project(tmp_path, {"main.py": "open('best/w')", "1000/w": "1", "2000/w": "2"})
    os.symlink("1000", "best")
    project.run()
    os.unlink("best")
    os.symlink("2000", "best")
    assert not project.is_current()


def test_what_a_script_writes_is_left_out_until_the_user_changes_it(tmp_path) -> None:
    code = """
import os, time
os.makedirs("given/cache", exist_ok=True)
if not os.path.exists("given/cache/w.pth"):
    open("download", "w").write("1")
    os.rename("download", "given/cache/w.pth")
open("given/cache/w.pth").read(), os.listdir("given"), os.listdir("."), open("stats.json").read()
for name in ("stats.json", f"given/{time.time_ns()}.txt"):
    open(name, "w").write(str(time.time_ns()))
"""
    project = Project(tmp_path, {"main.py": code, "stats.json": "0", "given/notes": ""}, "main.py given")
    first = project.run(calls=2)
    assert first.edited == [] and project.is_current()
    project.run()
    assert project.files().are_unchanged(first.of_last_call, is_observed=True)
    write("stats.json", "edited")
    assert not project.is_current()
    project.run()
    assert not project.files().are_unchanged(first.of_last_call, is_observed=True)
    write("given/cache/w.pth", "2")
    assert not project.is_current()


@pytest.mark.parametrize(
    ("reading", "changed", "command", "edited"),
    [
        ("open('ckpt/1000')", "ckpt/1000", "main.py", ["ckpt/1000"]),
        ("os.listdir('ckpt')", "ckpt/2000", "main.py", ["ckpt/"]),
        ("", "ckpt/2000", "main.py ckpt", ["ckpt/2000"]),
        ("", "ckpt/2000", "python -I main.py ckpt", ["ckpt/2000"]),
        ("open('ckpt/1000')", "ckpt/2000", "main.py", []),
    ],
)
def test_another_programs_writes_are_not_the_scripts(tmp_path, reading, changed, command, edited) -> None:
    code = f"{OTHER_PROGRAM}\n{reading}\nchange({changed!r}, 'new')"
    assert Project(tmp_path, {"main.py": code, "ckpt/1000": ""}, command).run().edited == edited


def test_reports_in_the_arguments_and_a_touched_file_are_no_edits(tmp_path) -> None:
    shell = 'sleep 0.02; date +%N > "$1"; date +%N > "$2"/times.csv; touch "$2"/weights'
    project = Project(tmp_path, {"run.sh": shell, "given/weights": "1"}, "run.sh stats given")
    for _ in range(2):
        assert project.run(calls=2).edited == [] and project.is_current()


def test_the_log_of_a_training_job_is_no_edit_unless_the_script_reads_it(tmp_path) -> None:
    project = Project(tmp_path, {"main.py": "", "ckpt/loss.csv": ""}, "main.py ckpt")
    for code, edited in (("", []), ("open('ckpt/loss.csv')", ["ckpt/loss.csv"])):
        write("main.py", code)
        used, scratch = project.files(), Path(tempfile.mkdtemp(dir=tmp_path))
        with used.observing(scratch):
            project.script.run(scratch, {}, scratch / "log")
            write("ckpt/loss.csv", f"loss {code}")
        assert used.edited == edited


def test_a_shell_scripts_logs_and_frames_are_its_own(tmp_path) -> None:
    shell = ". settings.env; sleep 0.02; date +%N | tee -a calls.txt >> list; cp list frame.png; python main.py"
    contents = {"run.sh": shell, "settings.env": "", "main.py": "open('frame.png'), open('list')", "calls.txt": ""}
    project = Project(tmp_path, contents, "run.sh")
    assert project.run(calls=2).edited == [] and project.is_current()
    write("settings.env", "GAIN=2")
    assert not project.is_current()


@pytest.mark.parametrize("changed", ["pkg/__init__.py", "w/best.pth", "new.py"])
def test_without_the_probe_all_code_and_what_it_names_counts(tmp_path, changed: str) -> None:
    contents = {"run.sh": "python -c pass; PYTHONPATH=. python main.py", "main.py": "import pkg", "w/best.pth": ""}
    project = Project(tmp_path, contents | {"pkg/__init__.py": "open('w/best.pth')"}, "run.sh")
    assert not project.run().is_observed and project.is_current()
    write(changed, "# edited")
    assert not project.is_current()


def test_without_the_probe_a_file_that_the_command_creates_is_its_own(tmp_path) -> None:
    code = "import time; time.sleep(0.02); open('gain.txt'); print(time.time(), file=open('calls.txt', 'a'))"
    project = Project(tmp_path, {"main.py": code, "gain.txt": "1"}, "python -I main.py")
    used = project.run(calls=2)
    assert not used.is_observed and used.edited == [] and project.is_current()
    Path("calls.txt").unlink()
    assert project.is_current()
    write("gain.txt", "2")
    assert not project.is_current()


def test_without_the_probe_the_code_is_searched_again_only_if_a_file_is_added(tmp_path) -> None:
    project = Project(tmp_path, {"main.py": "open('calls.log', 'a')", "pkg/one.py": ""}, "python -I main.py")
    search = source_search.files_of_unobserved_command
    with mock.patch.object(source_search, "files_of_unobserved_command", wraps=search) as searching:
        used = project.run(calls=3)
    assert searching.call_count == 1
    scratch = Path(tempfile.mkdtemp(dir=tmp_path))
    with used.observing(scratch):
        time.sleep(0.02)
        write("pkg/two.py", "")
    assert used.edited == ["pkg/two.py"]


def test_the_script_keeps_its_own_sitecustomize_and_packages(tmp_path) -> None:
    write("sitecustomize.py", "WHOSE = 'theirs'")
    write("oasis/__init__.py", "WHOSE = 'theirs'")
    code = "import json, oasis, sitecustomize, sys; print(json.dumps([oasis.WHOSE, sitecustomize.WHOSE, sys.path]))"
    plain = {**os.environ, "PYTHONPATH": os.getcwd()}
    probed = launch.environment(plain, tmp_path / "out", ["file_access"])
    results = [subprocess.run([sys.executable, "-c", code], env=env, capture_output=True) for env in (plain, probed)]
    assert results[1].stderr == b"" and results[1].stdout == results[0].stdout
    assert json.loads(results[1].stdout)[:2] == ["theirs", "theirs"]
    read = {entry["path"] for entry in launch.read_reports(tmp_path / "out", "files") if entry["kind"] == "read"}
    assert read == {os.path.abspath(name) for name in ("sitecustomize.py", "oasis/__init__.py")}
