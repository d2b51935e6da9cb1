"""Let the pytest-benchmark files import the profilers that they time."""

import sys
from pathlib import Path

sys.path.append(str(Path(__file__).parent / "profilers"))

collect_ignore_glob = ["test_*.py"]  # links into pytest_benchmarks/, which run only if they are named
