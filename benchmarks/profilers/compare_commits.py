"""Compare the speed of two commits of OASIS with pytest-benchmark, on one thread.

Both run today's benchmarks/pytest_benchmarks/test_analysis.py. The exit status is 1 if the second is slower.
Use an idle machine, because other work can slow a benchmark by more than the tolerance.

Arguments:
    base COMMIT          the earlier commit
    --new COMMIT=HEAD    the later one
    --select EXPRESSION  run only these benchmarks, as with pytest's -k
    --tolerance N=25     the percentage by which the fastest round of a benchmark may get slower
"""

import os
import subprocess
import sys
import tempfile
from pathlib import Path

from scripts import run_script

from oasis.errors import UserError

ROOT = Path(__file__).resolve().parents[2]
BENCHMARKS = ROOT / "benchmarks" / "pytest_benchmarks" / "test_analysis.py"


def export(commit: str, folder: Path) -> None:
    """Write the package of a commit into a new folder, with today's benchmarks beside it."""
    command = ["git", "-C", str(ROOT), "archive", "--end-of-options", commit, "oasis", "datasets"]
    archive = subprocess.run(command, capture_output=True)
    if archive.returncode:
        raise UserError(f"{commit} cannot be read ({archive.stderr.decode().strip()}); pass a commit of this clone")
    folder.mkdir()
    subprocess.run(["tar", "-x", "-C", folder], input=archive.stdout, check=True)
    (folder / BENCHMARKS.name).write_bytes(BENCHMARKS.read_bytes())
    # pytest-benchmark ends a failed comparison with an exception, whose traceback would bury the table.
    (folder / "conftest.py").write_text("import sys\n\nsys.tracebacklimit = 0\n", encoding="utf-8")


def compare_commits(base: str, new: str, select: str | None, tolerance: int) -> None:
    with tempfile.TemporaryDirectory() as work:
        options = {
            "base": ["--benchmark-save=base", "--benchmark-quiet"],
            "new": ["--benchmark-compare", f"--benchmark-compare-fail=min:{tolerance}%"],
        }
        export(base, Path(work, "base"))
        export(new, Path(work, "new"))
        command = [sys.executable, "-m", "pytest", "-q", BENCHMARKS.name, "-k", select or "", "-p", "no:oasis"]
        command += [f"--benchmark-storage={work}/times", "--benchmark-group-by=name", "--benchmark-columns=min,median"]
        for name, own in options.items():
            run = subprocess.run([*command, *own], cwd=Path(work, name), env=os.environ | {"OMP_NUM_THREADS": "1"})
            if run.returncode:
                raise SystemExit(run.returncode)


if __name__ == "__main__":
    raise SystemExit(run_script(__doc__, compare_commits))
