"""Nothing fails for want of a call that only Linux has. macOS is simulated by taking those calls away."""

import re
import subprocess
import sys
from pathlib import Path

import numpy as np
import pytest
from PIL import Image

import oasis

WITHOUT_LINUX = """
import builtins, ctypes, io, os, resource, sys, types, psutil
for name in dir(os):
    if name.startswith(("sched_", "posix_fa", "memfd_", "pidfd_", "eventfd", "copy_file")) or name.endswith("xattr"):
        delattr(os, name)
del os.fdatasync, os.pipe2, os.splice, psutil.cpu_freq

def hiding(function):
    def call(path=".", *args, **kwargs):
        frame = sys._getframe(1)
        while frame.f_globals["__name__"].partition(".")[0] in sys.stdlib_module_names:
            frame = frame.f_back or types.SimpleNamespace(f_globals={"__name__": "?"})
        if str(path).startswith(("/proc", "/sys", "/dev/shm")) and frame.f_globals["__name__"].startswith("oasis"):
            raise FileNotFoundError(2, "No such file or directory", str(path))
        return function(path, *args, **kwargs)
    return call

builtins.open = io.open = hiding(io.open)
os.stat, os.scandir = hiding(os.stat), hiding(os.scandir)
usage = resource.getrusage
resource.getrusage = lambda who: types.SimpleNamespace(ru_maxrss=usage(who).ru_maxrss * 1024)
from oasis.core.runs import allocator, limits
limits.sys = types.SimpleNamespace(platform="darwin")
allocator.ctypes = types.SimpleNamespace(CDLL=lambda name: object())
allocator.platform = types.SimpleNamespace(libc_ver=lambda: ("", ""))
from oasis.cli import main
"""


def run_without_linux(code: str, folder: Path) -> str:
    done = subprocess.run([sys.executable, "-c", WITHOUT_LINUX + code], capture_output=True, text=True, cwd=folder)
    assert done.returncode == 0, done.stderr
    return done.stdout


def test_limits_are_known_and_the_help_is_printed(tmp_path):
    code = """
assert limits.available_cpus() == os.cpu_count() and limits.available_memory() > 0
assert limits.peak_memory() // 1024 <= usage(resource.RUSAGE_SELF).ru_maxrss < limits.peak_memory() // 512
limits.release_memory()
sys.exit(main(["--help"]))
"""
    assert "redundancy" in run_without_linux(code, tmp_path)


def test_only_the_modules_with_a_fallback_use_such_calls():
    package = Path(oasis.__file__).parent
    calls = re.compile(r"sched_[gs]et|posix_fa|ru_maxrss|malloc_trim|cpu_freq|cpu_affinity|memfd_|\"/(proc|sys)/\w")
    users = {
        path.relative_to(package).as_posix() for path in package.rglob("*.py") if calls.search(path.read_text("utf-8"))
    }
    assert users == {
        "core/observer/file_attributes.py",  # only beside Landlock
        "core/runs/allocator.py",
        "core/runs/limits.py",
        "core/runs/timing/load.py",
        "core/runs/timing/machine.py",
        "score/devices.py",
        "train/shards.py",
    }


@pytest.mark.slow
@pytest.mark.exhaustive
def test_upscaling_timing_and_writing_shards_work(tmp_path):
    (tmp_path / "gt" / "clip").mkdir(parents=True)
    for number, frame in enumerate(np.random.default_rng(0).integers(0, 256, (2, 64, 64, 3), np.uint8)):
        Image.fromarray(frame).save(tmp_path / "gt" / "clip" / f"{number:08d}.png")
    code = """
import numpy as np, pathlib, torch
from oasis.train import shards
from oasis.upscaling.run import peak_memory_mib
assert not main("upscale gt/clip large --model bicubic".split())
assert not main("bench --data gt --methods bicubic --metrics psnr --out bench".split())
assert 50 < peak_memory_mib(torch.device("cpu"))["host"] < 50_000
for row in (1, 2, 0):
    shards._write_row(pathlib.Path("a.npy"), 3, row, np.full((100, 100), row % 2, np.float32))
"""
    run_without_linux(code, tmp_path)
    assert len(list((tmp_path / "large").glob("*.png"))) == 2
    assert "bicubic" in (tmp_path / "bench" / "table.md").read_text(encoding="utf-8").lower()
    assert np.load(tmp_path / "a.npy").sum((1, 2)).tolist() == [0, 10_000, 0]
